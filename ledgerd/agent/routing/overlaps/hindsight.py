"""Finds the copies that were recorded before their source was known to repeat another, or itself.

Only fingerprints are left of them, so their numbers cannot be compared across a clock offset.

Source: docs/operate/duplicates.md, "Copies that are already recorded".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final

from ledgerd.agent.routing.delivered_calls import DeliveredCalls
from ledgerd.agent.routing.doubts.recorded_copies import RecordedCopy
from ledgerd.agent.routing.nearby_calls import NearbyCalls
from ledgerd.agent.routing.sightings import Sighting, name_of
from ledgerd.cdr.identity.clock_shifts import SHIFT_SLOTS
from ledgerd.cdr.identity.fingerprint import NUMBER_SLOT_BITS, Fingerprint, slots_around
from ledgerd.cdr.identity.look_alikes import CALLED, DURATION, Call, Counterpart, LookAlikes, Row, SideName
from ledgerd.cdr.identity.overlap_evidence import is_large_share
from ledgerd.cdr.identity.twins import pair_twins

CALLS_MAX: Final = 50_000
"""How many recorded calls are read at each end of an overlap, those nearest to the step first."""


class Hindsight:
    """Looks back from one step at the answered calls of a writer. Methods block, and raise StoreError."""

    def __init__(
        self, delivered: DeliveredCalls, nearby: NearbyCalls, writer: int, describe: Callable[[Sighting], Call]
    ) -> None:
        self._delivered, self._nearby, self._writer, self._describe = delivered, nearby, writer, describe

    def find_twins(self, slot: int, taken: set[SideName]) -> list[RecordedCopy]:
        """Return the recorded twins within a day of a slot. taken: the sides whose twin is doubtful instead."""
        rows, calls = self._read_rows(self._own_slots(slot))
        look_alikes = LookAlikes(calls.values(), taken)
        rows = [row for row in rows if look_alikes.is_free(row, calls[row.position])]
        return _as_copies(rows, calls, _where_frequent(rows, pair_twins(rows, look_alikes, calls)))

    def find_copies(
        self,
        slot: int,
        *,
        shift_ms: int,
        likeness: int,
        covered: Collection[int],
        is_other: Callable[[Fingerprint], bool],
        taken: set[SideName],
    ) -> list[RecordedCopy]:
        """Return the recorded calls within a day of a slot that have a counterpart in another source.

        covered: the slots in which that source has calls. taken: its sides that are accounted for; this adds to it.
        """
        shift = shift_ms >> NUMBER_SLOT_BITS
        rows, own = self._read_rows([at for at in self._own_slots(slot) if {at + shift, at + shift + 1} & {*covered}])
        if not rows:
            return []
        if shift_ms:
            rows = [Row(row.position, row.cdr.shifted(shift_ms), row.partners) for row in rows]
            likeness &= DURATION
        self._read(sorted({at for row in rows for at in slots_around(row.cdr)}, key=lambda at: abs(at - shift - slot)))
        others = (each for each in self._nearby.sightings if each.cdr.is_answered and is_other(each.cdr))
        own_names = {call.names for call in own.values()}
        calls = LookAlikes((call for call in map(self._describe, others) if call.names not in own_names), taken)
        pairs = calls.take([(row, calls.coinciding(row, likeness)) for row in rows])
        is_precise = likeness & CALLED and likeness != CALLED
        return _as_copies(rows, own, pairs if is_precise else _where_frequent(rows, pairs))

    def _own_slots(self, slot: int) -> list[int]:
        stored = self._delivered.sources_between(slot - SHIFT_SLOTS, slot + SHIFT_SLOTS, other_than=None)
        return sorted((at for at, writer in stored if writer == self._writer), key=lambda at: abs(at - slot))

    def _read(self, slots: Iterable[int]) -> set[int]:
        keys = list[int]()
        for slot in slots:
            if len(keys) < CALLS_MAX:
                keys += self._delivered.keys_in_slots([slot], "talk_ms > 0", ())
        self._nearby.read(wanted := set(keys[:CALLS_MAX]))
        return wanted

    def _read_rows(self, slots: Iterable[int]) -> tuple[list[Row], dict[int, Call]]:
        """Return the calls that were first delivered from the writer's CDRs, except those that a person has judged."""
        keys = self._read(slots)
        judged = {(side.key, side.content) for side in self._delivered.doubts.with_keys(keys)}
        sightings = (each for each in self._nearby.sightings if each.cdr.key in keys and each.name not in judged)
        recorded = [each for each in sightings if each.cdr.writer == self._writer and each.passages]
        calls = dict(enumerate(map(self._describe, sorted(recorded, key=lambda each: each.cdr.setup_ms))))
        return [_as_row(position, call) for position, call in calls.items() if call.cdr.talk_ms > 0], calls


def _as_row(position: int, call: Call) -> Row:
    cdr, name = call.cdr, name_of(call.cdr)
    customer, supplier = (
        partner if first == name else "" for partner, first in zip(call.partners, call.names, strict=True)
    )
    return Row(position, cdr, (customer, supplier), {cdr.number_slot: (cdr.called, cdr.caller)})


def _where_frequent(rows: Sequence[Row], pairs: Mapping[int, Counterpart]) -> dict[int, Counterpart]:
    """Return the pairs of those partners and minutes that have too many for chance."""
    places = {row.position: (row.cdr.number_slot, row.partners) for row in rows}
    totals, paired = Counter(places.values()), Counter(places[position] for position in pairs)
    frequent = {place for place, count in paired.items() if is_large_share(count, totals[place])}
    # An overlap may begin or end within a slot.
    frequent |= {(slot + step, partners) for slot, partners in frequent for step in (-1, 1)}
    return {position: pair for position, pair in pairs.items() if places[position] in frequent}


def _as_copies(rows: Sequence[Row], own: Mapping[int, Call], pairs: Mapping[int, Counterpart]) -> list[RecordedCopy]:
    return [
        RecordedCopy(*name_of(cdr), row.partners[side], cdr.setup_ms, -(-cdr.talk_ms // 1000), pair.cdr.setup_ms)
        for row in rows
        if (pair := pairs.get(row.position)) is not None
        for cdr in [own[row.position].cdr]
        for side, _ in pair.sides
    ]
