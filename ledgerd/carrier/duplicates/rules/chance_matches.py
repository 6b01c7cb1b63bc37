"""Decides whether the CDRs that match by their numbers and times may do so by chance. No I/O.

A call centre makes many calls at once, so two switches that share them often have equal CDRs of different calls.

Source: docs/operate/duplicates.md, "Busy numbers".
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.duplicates.rules.look_alikes import Row
from ledgerd.carrier.duplicates.rules.overlap_evidence import WITNESSES_MIN, is_large_share
from ledgerd.carrier.duplicates.rules.same_call import START_TOLERANCE_MS, are_simultaneous
from ledgerd.carrier.routed_calls.fingerprint import Fingerprint

_BUSY_CALLS: Final = 8
"""Redials explain fewer calls of one number in the surrounding minutes."""
_CROWD_CALLS: Final = 60
"""Among so many, the short hashes of other numbers collide too."""
CONCLUSIVE_MATCHES: Final = 10
"""So many in one step outweigh the separate traffic that came before."""
_CHANCE_MARGIN: Final = 1.5
_CONTROL_MS: Final = 2 * MINUTE_MS
"""Calls that are alike within this time, but do not begin together, show how often others do by chance."""
_REMEMBERED_ROWS: Final = 200
_ANY_CALLER: Final = -1


@dataclass(slots=True)
class MatchTally:
    """How many of a source's answered CDRs match those of another."""

    rows: int = 0
    """Those at times that the other source covers, including the matches."""
    matches: int = 0
    chance: float = 0.0
    """How many would match if the sources had no call in common."""
    has_busy_number: bool = False

    @property
    def beyond_chance(self) -> float:
        """The matches that chance does not explain."""
        return self.matches - _CHANCE_MARGIN * self.chance

    def shows_same_traffic(self, further_rows: int) -> bool:
        """Return whether the sources describe the same calls. further_rows: known not to match, but not counted."""
        is_enough = self.beyond_chance >= WITNESSES_MIN or not self.has_busy_number
        return is_enough and is_large_share(round(self.beyond_chance), self.rows + further_rows)

    def add(self, step: MatchTally) -> None:
        """Count the CDRs of a step. Earlier ones weigh less and less, because a source may begin to repeat another."""
        while self.rows > _REMEMBERED_ROWS:
            self.rows, self.matches, self.chance = self.rows // 2, self.matches // 2, self.chance / 2
        self.rows += step.rows
        self.matches += step.matches
        self.chance += step.chance
        self.has_busy_number |= step.has_busy_number


class NumberLoad:
    """How often the numbers of rows occur among the calls of another source."""

    def __init__(self, calls: Iterable[Fingerprint]) -> None:
        self._by_called = defaultdict[tuple[int, int], list[Fingerprint]](list)
        self._by_caller = defaultdict[tuple[int, int], list[Fingerprint]](list)
        self._setups_ms = defaultdict[tuple[int, int, int, int], list[int]](list)
        self._has_whole_minutes = False
        for cdr in sorted(calls, key=lambda cdr: cdr.setup_ms):
            slot = cdr.number_slot
            self._by_called[slot, cdr.called].append(cdr)
            self._by_caller[slot, cdr.caller].append(cdr)
            self._has_whole_minutes |= cdr.has_whole_minutes
            for caller in (cdr.caller, _ANY_CALLER):
                self._setups_ms[slot, cdr.called, caller, cdr.talk_ms // 1000].append(cdr.setup_ms)

    def is_busy(self, row: Row, earlier: Fingerprint) -> bool:
        """Return whether a row's numbers have so many calls that its match may be another one."""
        if not (row.cdr.caller and earlier.caller):
            return bool(self._others(row, is_caller=False, limit=1))
        return any(_may_coincide(self._others(row, is_caller=role, limit=_CROWD_CALLS)) for role in (False, True))

    def has_rare_number(self, row: Row, earlier: Fingerprint) -> bool:
        """Return whether a row and its match share a number that no other call has."""
        roles = (False, True) if row.cdr.caller and earlier.caller else (False,)
        return any(not self._others(row, is_caller=is_caller, limit=1) for is_caller in roles)

    def _others(self, row: Row, *, is_caller: bool, limit: int) -> list[Fingerprint]:
        """Return the first of the calls that have one of a row's numbers, but another start."""
        index = self._by_caller if is_caller else self._by_called
        calls = (cdr for slot, numbers in row.numbers.items() for cdr in index.get((slot, numbers[is_caller]), ()))
        return list(islice((cdr for cdr in calls if not are_simultaneous(row.cdr, cdr)), limit))

    def chance_of(self, row: Row) -> float:
        """Return how many calls a row would match on average, at a random time near its own."""
        tolerance_ms = START_TOLERANCE_MS + MINUTE_MS * (row.cdr.has_whole_minutes or self._has_whole_minutes)
        setup_ms, count = row.cdr.setup_ms, 0
        for setups_ms in self._alike(row):
            for first_ms in (setup_ms - tolerance_ms - _CONTROL_MS, setup_ms + tolerance_ms):
                count += bisect_left(setups_ms, first_ms + _CONTROL_MS) - bisect_right(setups_ms, first_ms)
        # Either the setups or the answers may coincide.
        return count * 2 * tolerance_ms / _CONTROL_MS

    def _alike(self, row: Row) -> Iterator[list[int]]:
        seconds = row.cdr.talk_ms // 1000
        for slot, (called, caller) in row.numbers.items():
            for other in (caller, 0) if caller else (_ANY_CALLER,):
                for talk_s in range(seconds - 1, seconds + 2) if row.cdr.is_answered else (seconds,):
                    if setups_ms := self._setups_ms.get((slot, called, other, talk_s)):
                        yield setups_ms


def _may_coincide(calls: Sequence[Fingerprint]) -> bool:
    """Return whether the calls of one number are very many, or are many and repeat their other numbers."""
    if len(calls) < _BUSY_CALLS:
        return False
    first_with = dict[tuple[int, int, int], Fingerprint]()
    pairs = ((cdr, first_with.setdefault((cdr.number_slot, cdr.called, cdr.caller), cdr)) for cdr in calls)
    return len(calls) >= _CROWD_CALLS or not all(are_simultaneous(cdr, first) for cdr, first in pairs)
