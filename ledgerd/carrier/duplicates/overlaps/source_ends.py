"""Finds the copies where one source ends and another begins, which are too few for the evidence of a whole source.

These searches have no CPU budget, because they read only the minutes in which the other source begins or ends.

Source: docs/operate/duplicates.md, "Where a source ends".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from heapq import nlargest, nsmallest
from typing import Final

from ledgerd.carrier.duplicates.doubts.recorded_copies import RecordedCopy
from ledgerd.carrier.duplicates.nearby_calls import NearbyCalls
from ledgerd.carrier.duplicates.overlaps.call_search import CallSearch
from ledgerd.carrier.duplicates.rules.clock_shifts import SHIFT_SLOTS, Hits, propose_shifts
from ledgerd.carrier.duplicates.rules.later_parts import WHOLE_CALL_MS_MAX, select_parts
from ledgerd.carrier.duplicates.rules.look_alikes import DURATION, Call, Row, coincide, shared_sides
from ledgerd.carrier.duplicates.rules.same_call import are_equally_long
from ledgerd.carrier.duplicates.sightings import Sighting
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, Fingerprint
from ledgerd.intake.cdr.rows.parts import TIMER_STEP_MS

_OUTER_ROWS: Final = 2
"""So many of a step's first and last calls are looked for."""
_END_SLOTS: Final = 3
"""How near a source's end a call must begin. A file may be cut by the time at which its calls ended."""
_RINGING_MS: Final = 30_000
"""Most calls are answered within this time."""


class SourceEnds:
    """Compares the unmatched answered CDRs of one writer with one other layout. Methods block, and raise StoreError."""

    def __init__(
        self,
        nearby: NearbyCalls,
        search: CallSearch,
        covered: Collection[int],
        describe: Callable[[Sighting], Call | None],
    ) -> None:
        """covered: the slots in which the other layout has calls. describe: returns None for a CDR of another."""
        self._nearby, self._search, self._covered, self._describe = nearby, search, covered, describe

    def propose_shifts(self, rows: Sequence[Row], known: Collection[int]) -> list[int]:
        """Return the offsets at which the first or last rows have their number and duration at an end of the other."""
        outer = {
            row.position: row
            for select in (nsmallest, nlargest)
            for time_of in (_setup_of, _end_of)
            for row in select(_OUTER_ROWS, rows, key=time_of)
        }
        near = range(-_END_SLOTS, _END_SLOTS + 1)
        ends = [slot for slot in self._covered if any(slot + step not in self._covered for step in near)]
        places = {
            position: [slot for slot in ends if abs(slot - row.cdr.number_slot) <= SHIFT_SLOTS]
            for position, row in outer.items()
        }
        hits = []
        for position, sightings in self._search.find_with_called_number(places).items():
            cdr = outer[position].cdr
            alike = [each.cdr for each in sightings if are_equally_long(cdr, each.cdr) and self._describe(each)]
            # A call that is found at several times is a scheduled one.
            if len({other.number_slot for other in alike}) == 1:
                hits.append(Hits(cdr, alike, ()))
        return propose_shifts(hits, known)

    def without_repeated(self, rows: Sequence[Row]) -> list[Row]:
        """Return the rows whose called number and duration no other one has. Those may be scheduled calls."""
        numbers = self._nearby.numbers_at([(row.position, 0) for row in rows])
        names = [(called, row.cdr.talk_ms // 1000) for row, (called, _) in zip(rows, numbers, strict=True)]
        counts = Counter(names)
        return [
            row
            for row, (called, seconds) in zip(rows, names, strict=True)
            if sum(counts[called, seconds + step] for step in (-1, 0, 1)) == 1
        ]

    def count_other_calls(self, rows: Sequence[Row]) -> int:
        """Return how many calls the other source has in the time of some rows, and with their partners, but no row."""
        setups_ms = range(min(map(_setup_of, rows)), max(row.cdr.answer_ms for row in rows) + 1)
        ends_ms = range(min(map(_end_of, rows)), max(map(_end_of, rows)) + 1)
        by_partners, by_seconds = {row.partners: row for row in rows}, defaultdict[int, list[Fingerprint]](list)
        has_ringing = any(row.cdr.ring_s for row in rows)
        for row in rows:
            by_seconds[row.cdr.talk_ms // 1000].append(row.cdr)

        def is_other_call(call: Call) -> bool:
            cdr, seconds = call.cdr, call.cdr.talk_ms // 1000
            # The only time of a CDR may be its setup or its answer.
            margin_ms = 0 if cdr.ring_s and has_ringing else _RINGING_MS
            is_within = all(
                span.start + margin_ms <= time_ms < span.stop - margin_ms
                for time_ms, span in ((cdr.setup_ms, setups_ms), (cdr.answer_ms, setups_ms), (_end_ms(cdr), ends_ms))
            )
            if not (is_within and any(shared_sides(row, call) for row in by_partners.values())):
                return False
            alike = (own for step in (-1, 0, 1) for own in by_seconds.get(seconds + step, ()))
            return not any(are_equally_long(own, cdr) and coincide(own, cdr, DURATION) for own in alike)

        calls = map(self._describe, self._search.find_answered_between(setups_ms, ends_ms, self._covered))
        return sum(is_other_call(call) for call in calls if call is not None)

    def find_recorded_parts(self, rows: Sequence[Row], is_free: Callable[[Row, Call], bool]) -> Iterator[RecordedCopy]:
        """Yield the recorded later parts of long rows, where the other source began while they were in progress."""
        wholes, places = dict[int, Row](), dict[int, list[int]]()
        for row in (row for row in rows if row.cdr.talk_ms > TIMER_STEP_MS):
            first = row.cdr.number_slot
            if first not in self._covered or first - 1 not in self._covered:
                last = row.cdr.answer_ms + min(row.cdr.talk_ms, WHOLE_CALL_MS_MAX) >> NUMBER_SLOT_BITS
                wholes[row.position] = row
                places[row.position] = [slot for slot in range(first, last + 1) if slot in self._covered]
        for position, sightings in self._search.find_with_called_number(places).items():
            whole, calls = wholes[position], [self._describe(each) for each in sightings if each.passages]
            alike = [
                call
                for call in calls
                if call is not None and shared_sides(whole, call) and is_free(whole, call)
                if self._has_caller_of(position, call.cdr)
            ]
            for part in select_parts(alike, whole.cdr):
                for side, _ in shared_sides(whole, part):
                    yield RecordedCopy.of(part.cdr, part.partners[side], whole.cdr)

    def _has_caller_of(self, position: int, other: Fingerprint) -> bool:
        caller = self._nearby.as_in_slot_of(position, other).caller
        return caller == other.caller or 0 in {caller, other.caller}


def _end_ms(cdr: Fingerprint) -> int:
    return cdr.answer_ms + cdr.talk_ms


def _setup_of(row: Row) -> int:
    return row.cdr.setup_ms


def _end_of(row: Row) -> int:
    return _end_ms(row.cdr)
