"""Looks for a few CDRs of each day on all other dates, because a source may have day and month swapped.

This only tells the judge of sources where to look. The search for a wrong clock covers the nearest day.

Source: docs/operate/duplicates.md, "Sources that overlap".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Container, Iterator, Sequence
from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.known_overlaps import Alignment
from ledgerd.carrier.duplicates.nearby_calls import NearbyCalls
from ledgerd.carrier.duplicates.overlaps.call_search import spread
from ledgerd.carrier.duplicates.rules.clock_shifts import SHIFT_MS_MAX
from ledgerd.carrier.duplicates.rules.look_alikes import EVERYTHING, coincide
from ledgerd.carrier.duplicates.rules.same_call import EXPORT_DURATION_TOLERANCE_MS
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, Fingerprint, layout_of
from ledgerd.carrier.routed_calls.table import KEEP_MS

_PERIOD_MS: Final = 6 * HOUR_MS
_PROBES_PER_PERIOD: Final = 6
_PROBES_PER_STEP: Final = 24
_SAMPLE_ROWS: Final = 100
_SUMMER_TIME_MS: Final = (0, -HOUR_MS, HOUR_MS)
_SHIFTS_MS: Final = tuple(
    days_ms + hour_ms for days_ms in range(-KEEP_MS, KEEP_MS + 1, DAY_MS) for hour_ms in _SUMMER_TIME_MS
)
_KEEP_SLOTS: Final = KEEP_MS >> NUMBER_SLOT_BITS


class OtherDates:
    """Searches for the CDRs that one writer has in a step. Methods block, and raise StoreError."""

    def __init__(
        self, delivered: DeliveredCalls, nearby: NearbyCalls, writer: int, cdrs: Sequence[Fingerprint]
    ) -> None:
        """cdrs: all those of the step."""
        self._delivered, self._nearby, self._writer, self._cdrs = delivered, nearby, writer, cdrs
        self._suspicions = delivered.overlaps.suspicions_of(writer)

    def propose(self, indexes: Sequence[int], matched: Container[int]) -> None:
        """Add the likely dates to the writer's suspicions, and their slots to those within reach."""
        if probes := self._choose_probes([index for index in spread(indexes, _SAMPLE_ROWS) if index not in matched]):
            slots = [self._cdrs[index].number_slot for index in probes]
            span = min(slots) - _KEEP_SLOTS, max(slots) + _KEEP_SLOTS
            covered = {slot for slot, _ in self._delivered.sources_between(*span, other_than=self._writer)}
            for index in probes if covered else ():
                alignments = set(self._find(index, covered))
                # A call that is found at several times is a scheduled one.
                if len({each.shift_ms for each in alignments}) == 1:
                    self._suspicions.tallies |= {
                        each: self._suspicions.tallies.get(each, {}) for each in alignments if _is_far(each)
                    }
        for alignment in filter(_is_far, (*self._delivered.overlaps.read(self._writer), *self._suspicions.tallies)):
            slots = [self._cdrs[index].setup_ms + alignment.shift_ms >> NUMBER_SLOT_BITS for index in indexes]
            for slot, other in self._delivered.sources_between(min(slots) - 1, max(slots) + 1, self._writer):
                self._nearby.slots_by_writer.setdefault(other, set()).add(slot)

    def _choose_probes(self, indexes: Sequence[int]) -> Sequence[int]:
        """Return some answered CDRs of each period that has not had its share."""
        probed, by_period = self._suspicions.date_probes, defaultdict[int, list[int]](list)
        for index in indexes:
            if (cdr := self._cdrs[index]).talk_ms > 0 and cdr.called:
                by_period[cdr.setup_ms // _PERIOD_MS].append(index)
        due = [own for period, own in by_period.items() if probed[period] < _PROBES_PER_PERIOD]
        probes = spread([index for own in due for index in spread(own, _PROBES_PER_PERIOD)], _PROBES_PER_STEP)
        probed.update(self._cdrs[index].setup_ms // _PERIOD_MS for index in probes)
        return probes

    def _find(self, index: int, covered: Collection[int]) -> Iterator[Alignment]:
        """Yield the alignments under which another source has a CDR's called number, time of day and duration."""
        cdr = self._cdrs[index]
        setup_ms = cdr.setup_ms
        shifts_ms = {
            slot: shift_ms
            for shift_ms in _SHIFTS_MS
            for margin_ms in (-MINUTE_MS, MINUTE_MS)
            if (slot := setup_ms + shift_ms + margin_ms >> NUMBER_SLOT_BITS) in covered
        }
        durations_ms = [cdr.talk_ms + sign * EXPORT_DURATION_TOLERANCE_MS for sign in (-1, 1)]
        keys = self._delivered.keys_in_slots(shifts_ms, "talk_ms BETWEEN ? AND ?", durations_ms) if shifts_ms else ()
        for other in (each.cdr for each in self._delivered.find(keys, {}).values()) if keys else ():
            shift_ms = shifts_ms.get(other.number_slot, 0)
            is_alike = other.writer != self._writer and coincide(cdr.shifted(shift_ms), other, EVERYTHING)
            if is_alike and self._nearby.as_in_slot_of(index, other).called == other.called:
                yield Alignment(layout_of(other.writer), shift_ms)


def _is_far(alignment: Alignment) -> bool:
    return abs(alignment.shift_ms) > SHIFT_MS_MAX
