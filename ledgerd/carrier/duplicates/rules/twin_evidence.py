"""Decides whether a source has more twins than chance explains. No I/O.

Real calls of one number that begin together, as in a conference or from a dialler, are far more often nearly equal than
equal. Such *near pairs* therefore show how many twins to expect in a source's own traffic.

Source: docs/operate/duplicates.md, "Two servers".
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from operator import attrgetter
from typing import Final, NamedTuple

from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.duplicates.rules.chance import chance_of_at_least
from ledgerd.carrier.duplicates.rules.look_alikes import CALLED, CALLER, DURATION, EVERYTHING, RecordedCall
from ledgerd.carrier.duplicates.rules.overlap_evidence import WITNESSES_MIN
from ledgerd.carrier.duplicates.rules.same_call import are_equally_long, are_simultaneous, overlap
from ledgerd.carrier.duplicates.rules.twins import BUSY_CALLS, NUMBERS, may_be_twins
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, NUMBER_SLOT_SHIFT, Fingerprint

_TWIN_SHARE: Final = 1 / 4
"""The greatest share of twins among the pairs of real calls."""
_CHANCE_MAX: Final = 1 / 60
"""Three twins without a near pair are less likely than this."""
_NEAR_MS: Final = 20_000
"""By how much the durations of a near pair may differ. The starts may differ by twice as much."""
_BUSY_NEAR_MS: Final = 6_000
"""Less, because the near pairs of a busy number would outnumber even a copy of every call."""
_CROWD_CALLS: Final = 1_000
_CALLS_PER_FORWARDING: Final = 10
"""A forwarded call may pass twice with one caller, so each so many calls count as a near pair of that kind."""
_SLOT_MS: Final = 1 << NUMBER_SLOT_BITS
_setup_of: Final = attrgetter("cdr.setup_ms")


class PairKind(NamedTuple):
    """Pairs that are counted together."""

    side: int
    partner: str
    likeness: int
    """DURATION if their numbers have hashes of different slots, and so cannot be compared."""
    is_busy: bool = False


@dataclass(slots=True)
class PairCount:
    """The pairs of one kind."""

    twins: int = 0
    """Calls of a fixed length count once in a slot."""
    near_pairs: int = 0
    durations: set[int] = field(default_factory=set)
    """Of some twins, in seconds."""

    def add(self, other: PairCount) -> None:
        """Count further pairs."""
        self.twins += other.twins
        self.near_pairs += other.near_pairs
        self.durations |= other.durations

    @property
    def exceeds_chance(self) -> bool:
        """Whether there are too many twins for real calls."""
        if len(self.durations) < WITNESSES_MIN:
            return False
        return chance_of_at_least(self.twins, self.twins + self.near_pairs, _TWIN_SHARE) < _CHANCE_MAX


def shows_two_servers(counts: Iterable[tuple[PairKind, PairCount]]) -> bool:
    """Return whether the twins of one kind exceed chance, for one partner or for all."""
    sums = defaultdict[PairKind, PairCount](PairCount)
    for kind, count in counts:
        # Equal twins may lie on either side of a change of hashes.
        is_equal = kind.likeness in {EVERYTHING, DURATION} and not kind.is_busy
        for likeness in (kind.likeness, 0) if is_equal else (kind.likeness,):
            for partner in (kind.partner, ""):
                sums[kind._replace(partner=partner, likeness=likeness)].add(count)
    return any(count.exceeds_chance for count in sums.values())


def surely_overlap(cdr: Fingerprint, other: Fingerprint) -> bool:
    """Return whether two calls were in progress together, whichever seconds their times lack."""
    if not (cdr.has_whole_minutes or other.has_whole_minutes):
        return overlap(cdr, other)
    # A duration in whole minutes may have been rounded up.
    ends_ms = (each.answer_ms + each.talk_ms - (each.talk_ms % MINUTE_MS == 0) * MINUTE_MS for each in (cdr, other))
    return max(cdr.setup_ms, other.setup_ms) + MINUTE_MS <= min(ends_ms)


def count_pairs(calls: Iterable[RecordedCall], since_ms: int = 0) -> dict[PairKind, PairCount]:
    """Count the twins and the near pairs among the answered calls of one source, unless both began before a time."""
    calls = [call for call in calls if call.cdr.called]
    counts, counted = defaultdict[PairKind, PairCount](PairCount), set[tuple[PairKind, int, int]]()
    for likeness, is_busy, (cdr, partners), (other, others) in _find_pairs(calls):
        sides = [side for side, partner in enumerate(partners) if partner and partner == others[side]]
        if not sides or cdr.call_id == other.call_id or max(cdr.setup_ms, other.setup_ms) < since_ms:
            continue
        is_twin, talk_ms = may_be_twins(cdr, other, likeness), min(cdr.talk_ms, other.talk_ms)
        # Durations in billed minutes are often equal.
        is_telling = talk_ms % MINUTE_MS != 0 or (likeness == EVERYTHING and not cdr.has_whole_minutes)
        for side in sides:
            count = counts[kind := PairKind(side, partners[side], likeness, is_busy)]
            if not is_twin:
                count.near_pairs += 1
            elif is_telling and (name := (kind, cdr.number_slot, talk_ms // 1000)) not in counted:
                counted.add(name)
                count.twins += 1
                count.durations.update([talk_ms // 1000][: WITNESSES_MIN - len(count.durations)])
    if any(kind.likeness == CALLER and count.twins for kind, count in counts.items()):
        for (side, partner), total in Counter(side for call in calls for side in enumerate(call.partners)).items():
            if partner:
                counts[PairKind(side, partner, CALLER)].near_pairs += total // _CALLS_PER_FORWARDING
    return counts


def _find_pairs(calls: Sequence[RecordedCall]) -> Iterator[tuple[int, bool, RecordedCall, RecordedCall]]:
    """Yield the twins and the near pairs, each after its likeness and whether its numbers are busy."""
    by_called, by_caller, by_edge = (defaultdict[tuple[int, int], list[RecordedCall]](list) for _ in range(3))
    for call in calls:
        cdr, slot = call.cdr, call.cdr.key >> NUMBER_SLOT_SHIFT
        by_called[slot, cdr.called].append(call)
        if cdr.caller:
            by_caller[slot, cdr.caller].append(call)
        edge, after_ms = divmod(cdr.setup_ms + _BUSY_NEAR_MS, _SLOT_MS)
        if after_ms < 2 * _BUSY_NEAR_MS:
            by_edge[edge, 0].append(call)
    for group in (group for group in by_called.values() if len(group) > 1):
        by_numbers = defaultdict[int, list[RecordedCall]](list)
        for call in group:
            by_numbers[call.cdr.caller].append(call)
        for own in by_numbers.values():
            yield from _pairs_with_both_numbers(own)
    for likeness, groups in ((CALLED, by_called), (CALLER, by_caller)):
        for group in (group for group in groups.values() if 1 < len(group) < BUSY_CALLS):
            for call, other in _near_pairs(group, _NEAR_MS):
                if (call.cdr.called, call.cdr.caller) != (other.cdr.called, other.cdr.caller):
                    yield likeness, False, call, other
    for group in (group for group in by_edge.values() if 1 < len(group) < BUSY_CALLS):
        for call, other in _near_pairs(group, _NEAR_MS):
            if call.cdr.number_slot != other.cdr.number_slot:
                yield DURATION, False, call, other


def _pairs_with_both_numbers(calls: Sequence[RecordedCall]) -> Iterator[tuple[int, bool, RecordedCall, RecordedCall]]:
    is_busy = len(calls) >= BUSY_CALLS
    if 1 < len(calls) < _CROWD_CALLS:
        for call, other in _near_pairs(calls, _BUSY_NEAR_MS if is_busy else _NEAR_MS):
            yield EVERYTHING, is_busy, call, other
    for call, other in () if is_busy else combinations(calls, 2):
        # A redial follows its call, so it shows nothing about calls that coincide.
        is_equal = are_simultaneous(call.cdr, other.cdr) and are_equally_long(call.cdr, other.cdr)
        if surely_overlap(call.cdr, other.cdr) and not is_equal:
            yield NUMBERS, False, call, other


def _near_pairs(calls: Sequence[RecordedCall], near_ms: int) -> Iterator[tuple[RecordedCall, RecordedCall]]:
    ordered = sorted(calls, key=_setup_of)
    setups_ms = list(map(_setup_of, ordered))
    for at, call in enumerate(ordered):
        until_ms = setups_ms[at] + (_SLOT_MS if call.cdr.has_whole_minutes else 2 * near_ms)
        for other in ordered[at + 1 : bisect_right(setups_ms, until_ms)]:
            if abs(call.cdr.talk_ms - other.cdr.talk_ms) <= near_ms:
                yield call, other
