"""Finds the CDRs of a source that repeats another in a different time zone.

It does so if, at one shift, a fifth of its answered calls in the common time have the called number and the duration of
a call of the other, with at least ten different numbers. The CDRs that match at that shift are held.

Source: docs/operate/duplicates.md, "A source in the wrong time zone".
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.mediation.duplicates.nearby_calls import NearbyCalls
from ledgerd.carrier.mediation.duplicates.same_call import (
    ZONE_MARGIN_MS,
    ZONE_SHIFTS_MS,
    apart_ms,
    are_equally_long,
)
from ledgerd.carrier.mediation.duplicates.sightings import Sighting
from ledgerd.carrier.mediation.duplicates.zone_comparisons import (
    BUDGET_ROWS_MAX,
    COMPARISON_ROWS,
    ROWS_PER_CALL,
    SAMPLE_CALLS,
    ShiftComparisons,
    ZoneComparisons,
)
from ledgerd.carrier.mediation.routed_calls.fingerprint import (
    KEY_SLOT_BITS,
    NUMBER_SLOT_BITS,
    UNDONE,
    Fingerprint,
    layout_of,
    slots_around,
)

ONE_IN: Final = 5
NUMBERS_MIN: Final = 10
COMMON_TIME_BITS: Final = 22
"""A call is in the common time if the other source has any call in the same span of 70 minutes."""


class ZoneCopy(NamedTuple):
    """A CDR of the step, with an earlier call that it may repeat."""

    position: int
    earlier: Sighting
    gap_ms: int
    """What remains between their starts after the shift."""


def is_repetition(comparisons: Collection[int | None]) -> bool:
    """Return whether enough of the compared calls have a counterpart."""
    numbers = [number for number in comparisons if number is not None]
    return ONE_IN * len(numbers) >= len(comparisons) and len(set(numbers)) >= NUMBERS_MIN


class ZoneCopyFinder:
    """Compares the CDRs that one writer has in a step with those of all others. Methods block, and raise StoreError."""

    def __init__(
        self,
        nearby: NearbyCalls,
        cdrs: Sequence[Fingerprint],
        writer: int,
        share_a_partner: Callable[[int, Sighting], bool],
    ) -> None:
        self._nearby = nearby
        self._cdrs = cdrs
        self._writer = writer
        self._share_a_partner = share_a_partner
        self._slots = {slot for other, slots in nearby.slots_by_writer.items() if other != writer for slot in slots}
        self._spans = {(slot << NUMBER_SLOT_BITS) >> COMMON_TIME_BITS for slot in self._slots}

    def find_shifts(self, indexes: Sequence[int], recent: ZoneComparisons) -> set[int]:
        """Return the shifts at which the source repeats another, and add this step's comparisons to ``recent``."""
        answered_by_span = defaultdict[int, list[int]](list)
        for index in indexes:
            cdr = self._cdrs[index]
            if cdr.is_answered and cdr.called:
                answered_by_span[cdr.setup_ms >> COMMON_TIME_BITS].append(index)
        earned_rows = ROWS_PER_CALL * sum(map(len, answered_by_span.values()))
        recent.budget_rows = min(recent.budget_rows + earned_rows, BUDGET_ROWS_MAX)
        has_budget = recent.budget_rows > 0
        earlier = {
            shift_ms: recent.by_layout_and_shift[layout_of(self._writer), shift_ms] for shift_ms in ZONE_SHIFTS_MS
        }
        samples = {
            shift_ms: sample
            for shift_ms in ZONE_SHIFTS_MS
            if has_budget or earlier[shift_ms].cleared_writer != self._writer
            if (sample := self._sample(answered_by_span, shift_ms))
        }
        places = [(index, shift_ms) for shift_ms, sample in samples.items() for index in sample]
        rows = self._read(places)
        # A new file or a suspect is compared in any case, which must not put off the next comparison of the others.
        if has_budget:
            recent.budget_rows -= rows + COMPARISON_ROWS * len(places)
        return {shift_ms for shift_ms, sample in samples.items() if self._repeats(sample, shift_ms, earlier[shift_ms])}

    def _repeats(self, sample: Sequence[int], shift_ms: int, earlier: ShiftComparisons) -> bool:
        """Return whether the source repeats another at a shift, and add the sample's comparisons to ``earlier``."""
        comparisons = [
            self._nearby.number_tag(index) if self._counterparts(index, shift_ms) else None for index in sample
        ]
        earlier.latest.extend(comparisons)
        repeats = is_repetition(comparisons) or is_repetition(earlier.latest)
        # A small step may be the beginning of a repetition, without enough different numbers to show it.
        may_begin = ONE_IN * (len(comparisons) - comparisons.count(None)) >= len(comparisons)
        is_cleared = len(earlier.latest) == SAMPLE_CALLS and not (repeats or may_begin)
        earlier.cleared_writer = self._writer if is_cleared else None
        return repeats

    def find_copies(self, indexes: Sequence[int], shifts: Collection[int]) -> list[ZoneCopy]:
        """Return all counterparts that some CDRs, answered or not, have at some shifts."""
        places = [(index, shift_ms) for shift_ms in shifts for index in indexes if self._cdrs[index].called]
        self._read(places)
        return [copy for index, shift_ms in places for copy in self._counterparts(index, shift_ms)]

    def _sample(self, indexes_by_span: dict[int, list[int]], shift_ms: int) -> list[int]:
        """Return CDRs from all over the common time."""
        common = []
        for span, indexes in indexes_by_span.items():
            # A shifted span lies in two others. Most spans can be passed over without looking at their CDRs.
            shifted_span = span + (shift_ms >> COMMON_TIME_BITS)
            if shifted_span in self._spans or shifted_span + 1 in self._spans:
                common += [
                    index
                    for index in indexes
                    if (self._cdrs[index].setup_ms + shift_ms) >> COMMON_TIME_BITS in self._spans
                ]
        return common[:: len(common) // SAMPLE_CALLS + 1]

    def _slots_at(self, index: int, shift_ms: int) -> list[int]:
        """Return the slots in which a counterpart of a CDR may be. A number has another hash in each."""
        return [slot for slot in slots_around(self._cdrs[index].shifted(shift_ms)) if slot in self._slots]

    def _read(self, places: Sequence[tuple[int, int]]) -> int:
        """Read the possible counterparts; return how many calls were searched. places: a CDR's index and a shift."""
        wanted = []
        key_slots = set[int]()
        for index, shift_ms in places:
            if slots := self._slots_at(index, shift_ms):
                wanted += [(index, slot) for slot in slots]
                key_slot = (self._cdrs[index].setup_ms + shift_ms) >> KEY_SLOT_BITS
                key_slots.update(range(key_slot - 2, key_slot + 3))
        if not wanted:
            return 0
        return self._nearby.read_by_called_number(key_slots, {called for called, _ in self._nearby.numbers_at(wanted)})

    def _counterparts(self, index: int, shift_ms: int) -> list[ZoneCopy]:
        slots = self._slots_at(index, shift_ms)
        numbers = self._nearby.numbers_at([(index, slot) for slot in slots])
        copies = []
        for slot, (called, _) in zip(slots, numbers, strict=True):
            for earlier in self._nearby.with_called_number(slot, called):
                shifted = self._cdrs[index].shifted(shift_ms)
                if self._may_repeat(shifted, earlier.cdr) and self._share_a_partner(index, earlier):
                    copies.append(ZoneCopy(index, earlier, apart_ms(shifted, earlier.cdr)))
        return copies

    def _may_repeat(self, shifted: Fingerprint, earlier: Fingerprint) -> bool:
        if earlier.writer == self._writer or earlier.source == UNDONE or earlier.is_answered != shifted.is_answered:
            return False
        rounding_ms = MINUTE_MS if shifted.has_whole_minutes or earlier.has_whole_minutes else 0
        return are_equally_long(shifted, earlier) and apart_ms(shifted, earlier) <= ZONE_MARGIN_MS + rounding_ms
