"""Checks whether a step's matches with another source can be trusted.

Source: docs/operate/duplicates.md, "Busy numbers".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from ledgerd.carrier.duplicates.doubts.doubtful_cdrs import Suspect
from ledgerd.carrier.duplicates.nearby_calls import NearbyCalls
from ledgerd.carrier.duplicates.overlaps.call_search import CallSearch, spread
from ledgerd.carrier.duplicates.rules.chance_matches import CONCLUSIVE_MATCHES, MatchTally, NumberLoad
from ledgerd.carrier.duplicates.rules.look_alikes import Row, SideName
from ledgerd.carrier.duplicates.rules.overlap_evidence import WITNESSES_MIN
from ledgerd.carrier.duplicates.rules.same_call import Verdict
from ledgerd.carrier.routed_calls.fingerprint import Fingerprint

_SAMPLE_ROWS: Final = 100
_TALLIES_MAX: Final = 64
_SURE_PER_CHANCE: Final = 100
"""Sources that share only some calls are trusted if their sure matches outnumber the chance ones by so much."""


class Match(NamedTuple):
    """A CDR that the rule takes for an earlier one."""

    row: Row
    earlier: Fingerprint
    sides: list[SideName]

    @property
    def has_call_id(self) -> bool:
        """Whether a Call-ID proves it. A row without one has a hash of its numbers and times instead."""
        return bool(self.row.cdr.call_id_form) and self.row.cdr.call_id == self.earlier.call_id


class MatchCheck:
    """Checks the matches of one writer, which are given by the other writer. Methods block, and raise StoreError."""

    def __init__(
        self, nearby: NearbyCalls, search: CallSearch, tallies: dict[int, MatchTally], judged: Collection[int]
    ) -> None:
        """tallies: of earlier steps; this adds to them. judged: the rows that are no evidence."""
        self._nearby, self._search, self._tallies, self._judged = nearby, search, tallies, judged
        self._unmatched = defaultdict[int, list[Row]](list)
        """By slot."""
        self._answered = Counter[int]()
        self._matches = defaultdict[int, list[Match]](list)

    def add(self, unmatched: Sequence[Row], matches: Sequence[Match]) -> None:
        """Take the rows of the step."""
        for match in matches:
            self._matches[match.earlier.writer].append(match)
        excluded = {match.row.position for match in matches}.union(self._judged)
        for row in unmatched:
            if row.position not in excluded:
                self._unmatched[slot := row.cdr.number_slot].append(row)
                self._answered[slot] += row.cdr.is_answered

    def concerns(self, other: int, covered: Collection[int]) -> bool:
        """Return whether any row is at a time that another writer covers."""
        return other in self._matches or not self._unmatched.keys().isdisjoint(covered)

    def shows_same_traffic(self, other: int, covered: Collection[int], count_earlier: Callable[[], int]) -> bool:
        """Count the rows, and return whether the sources describe the same calls.

        count_earlier: returns the least number of earlier rows that did not match.
        """
        matches = [each for each in self._evidence(other) if each.row.cdr.is_answered]
        step = MatchTally(len(matches) + sum(count for slot, count in self._answered.items() if slot in covered))
        step.matches = len(matches)
        if by_numbers := [each for each in matches if not each.has_call_id]:
            sample = self._with_numbers(spread(by_numbers, _SAMPLE_ROWS))
            rows = [row for row in (*self._rows_in(covered), *(each.row for each in by_numbers)) if row.cdr.is_answered]
            load = self._read_load(other, sample, covered)
            step.chance = self._estimate_chance(load, rows)
            step.has_busy_number = any(load.is_busy(each.row, each.earlier) for each in sample)
        tally = self._tallies[other] = self._tallies.pop(other, MatchTally())
        tally.add(step)
        if len(self._tallies) > _TALLIES_MAX:
            del self._tallies[next(iter(self._tallies))]
        candidates = [tally, step] if step.beyond_chance >= CONCLUSIVE_MATCHES else [tally]
        return bool(matches) and any(each.shows_same_traffic(count_earlier()) for each in candidates)

    def find_doubts(self, other: int, covered: Collection[int]) -> dict[int, Suspect]:
        """Return, by position, the matches that may be chance, given that the sources otherwise have separate calls."""
        matches = self._with_numbers([each for each in self._matches.get(other, ()) if not each.has_call_id])
        if not matches:
            return {}
        load = self._read_load(other, matches, covered)
        weak = [each for each in matches if load.is_busy(each.row, each.earlier)]
        rare = {each.row.position for each in matches if load.has_rare_number(each.row, each.earlier)}
        sure = [each for each in self._evidence(other) if each.has_call_id or each.row.position in rare]
        durations = len({each.row.cdr.talk_ms // 1000 for each in sure if each.row.cdr.is_answered})
        if weak and durations >= WITNESSES_MIN:
            chance = self._estimate_chance(load, [*self._rows_in(covered), *(each.row for each in matches)])
            weak = [] if _SURE_PER_CHANCE * chance <= len(sure) else weak
        return {
            row.position: Suspect(
                Verdict.BUSY_NUMBER if row.cdr.caller and earlier.caller else Verdict.MISSING_NUMBER, earlier, sides
            )
            for row, earlier, sides in weak
        }

    def _evidence(self, other: int) -> list[Match]:
        return [each for each in self._matches.get(other, ()) if each.row.position not in self._judged]

    def _rows_in(self, covered: Collection[int]) -> list[Row]:
        return [row for slot, rows in self._unmatched.items() if slot in covered for row in rows]

    def _with_numbers(self, matches: Sequence[Match]) -> list[Match]:
        rows = self._search.with_numbers([each.row for each in matches])
        return [each._replace(row=row) for each, row in zip(matches, rows, strict=True)]

    def _read_load(self, other: int, matches: Sequence[Match], covered: Collection[int]) -> NumberLoad:
        """Return the load of the step's numbers. The calls of a caller have been read only for answered rows."""
        self._search.read_look_alikes([each.row for each in matches if not each.row.cdr.is_answered], covered)
        return NumberLoad(each.cdr for each in self._nearby.sightings if each.cdr.writer == other)

    def _estimate_chance(self, load: NumberLoad, rows: Sequence[Row]) -> float:
        sample = self._search.with_numbers(spread(rows, _SAMPLE_ROWS))
        return sum(map(load.chance_of, sample)) * len(rows) / len(sample)
