"""Finds the copies that were recorded before their source was known to repeat another, or itself.

The router does this in pieces, between its steps. Only fingerprints are left of the calls, so their numbers cannot be
compared across a clock offset.

Source: docs/operate/duplicates.md, "Copies that are already recorded".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from ledger.cdr import Leg
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.doubts.doubtful_cdrs import BY_SOURCE, Claims
from ledgerd.carrier.duplicates.doubts.recorded_copies import RecordedCopy
from ledgerd.carrier.duplicates.known_overlaps import ITSELF, MATCHING, Alignment, LookBack
from ledgerd.carrier.duplicates.rules.clock_shifts import SHIFT_SLOTS
from ledgerd.carrier.duplicates.rules.look_alikes import (
    CALLED,
    DURATION,
    LIKENESSES,
    TIMES,
    Call,
    Counterpart,
    LookAlikes,
    Row,
)
from ledgerd.carrier.duplicates.rules.overlap_evidence import is_large_share
from ledgerd.carrier.duplicates.rules.same_call import START_TOLERANCE_MS
from ledgerd.carrier.duplicates.rules.twins import assume_numbers_at_edges, pair_twins
from ledgerd.carrier.duplicates.sightings import CdrName, Sighting, name_of
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, layout_of, source_of
from ledgerd.intake.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.intake.vault.vault import Vault

PIECE_CALLS: Final = 5_000
"""A piece ends with the slot in which it reaches so many answered calls."""
CLEAN_SLOTS_MAX: Final = SHIFT_SLOTS
"""After a day of a source's calls without a copy, the overlap has ended."""
_DIRECTIONS: Final = (INCOMING, OUTGOING)
_AROUND: Final = (-1, 0, 1)
_ANSWERED: Final = "talk_ms > 0"


class Hindsight:
    """Carries out the look-backs that steps have begun. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault, delivered: DeliveredCalls) -> None:
        self._vault, self._delivered, self._overlaps = vault, delivered, delivered.overlaps
        self._overlaps.may_have_look_backs = bool(self._overlaps.look_backs())

    def take_step(self, leg: Leg) -> None:
        """Compare the next piece of each look-back. leg: that of the calls whose sides release 1.3 did not store."""
        for look_back in self._overlaps.look_backs():
            slots, keys = list[int](), list[int]()
            for slot in (ahead := self._overlaps.slots_of(look_back, CLEAN_SLOTS_MAX + 1))[:CLEAN_SLOTS_MAX]:
                if len(keys) < PIECE_CALLS:
                    slots.append(slot)
                    keys += self._delivered.keys_in_slots([slot], _ANSWERED, ())
            copies = self._find_copies(look_back, slots, leg) if keys else []
            with_copies = {copy.setup_ms >> NUMBER_SLOT_BITS for copy in copies}
            for slot in slots:
                clean_slots = 0 if slot in with_copies else look_back.clean_slots + 1
                look_back = look_back._replace(slot=slot + look_back.direction, clean_slots=clean_slots)  # noqa: PLW2901
            is_finished = len(slots) == len(ahead) or look_back.clean_slots >= CLEAN_SLOTS_MAX
            with self._vault.transaction() as db:
                self._delivered.copies.save(db, copies)
                self._overlaps.save_look_back(db, look_back, is_finished=is_finished)
        self._overlaps.may_have_look_backs = bool(self._overlaps.look_backs())

    def asked_about(self, keys: Collection[int]) -> set[CdrName]:
        """Return the CDRs with one of some keys that were doubtful on arrival, or were listed afterwards."""
        doubtful = {(side.key, side.content) for side in self._delivered.doubts.with_keys(keys)}
        return doubtful | self._delivered.copies.names_among(keys)

    def find_twins(self, writer: int, slots: Collection[int], leg: Leg) -> list[RecordedCopy]:
        """Return the calls of a writer's source in some slots that follow a twin."""
        _, recorded = self._read(writer, {slot + step for slot in slots for step in (-1, 0)}, leg)
        own = dict(enumerate(call for call in recorded if call.cdr.source == source_of(writer)))
        rows = [_as_row(at, call) for at, call in own.items() if call.cdr.number_slot in slots and not call.is_reported]
        pairs = {at: twin for at, (_, twin) in pair_twins(rows, LookAlikes(own.values(), set()), own).items()}
        gaps_ms = (abs(own[at].cdr.setup_ms - twin.cdr.setup_ms) for at, twin in pairs.items())
        rows = assume_numbers_at_edges(rows, own.values(), max(gaps_ms, default=0) + START_TOLERANCE_MS)
        if any(len(row.numbers) > 1 for row in rows):
            pairs = {at: twin for at, (_, twin) in pair_twins(rows, LookAlikes(own.values(), set()), own).items()}
        return _as_copies(rows, own, pairs)

    def _find_copies(self, look_back: LookBack, slots: Collection[int], leg: Leg) -> list[RecordedCopy]:
        writer, other, shift_ms = look_back[:3]
        if other == ITSELF:
            return self.find_twins(writer, slots, leg)
        shift = shift_ms >> NUMBER_SLOT_BITS
        around = {slot + step for slot in slots for step in (*_AROUND, *(shift + step for step in (*_AROUND, 2)))}
        calls, recorded = self._read(writer, around, leg)
        own = dict(enumerate(call for call in recorded if call.cdr.writer == writer))
        rows = [_as_row(position, call) for position, call in own.items() if call.cdr.number_slot in slots]
        own_names = {call.names for call in own.values()}
        rivals = (call for call in calls if layout_of(call.cdr.writer) == other and call.cdr.writer != writer)
        look_alikes = LookAlikes((call for call in rivals if call.names not in own_names), set())
        # An overlap that the review has found is known only by its durations.
        likenesses = self._overlaps.read(writer).get(Alignment(other, shift_ms), set()) - {MATCHING} or {DURATION}
        return _as_copies(rows, own, _pair_with_calls(rows, look_alikes, likenesses, shift_ms))

    def _read(self, writer: int, slots: Collection[int], leg: Leg) -> tuple[list[Call], list[Call]]:
        """Return the answered CDRs of some slots and, by setup, the recorded ones that nobody was asked about."""
        keys = self._delivered.keys_in_slots(slots, _ANSWERED, ())
        sightings, asked = self._delivered.find(set(keys), {}), self.asked_about(keys)
        calls = dict(_describe(sightings, Claims(self._delivered.doubts, writer, (), ()), writer, leg))
        recorded = [call for each, call in calls.items() if each.passages and each.name not in asked]
        return [*calls.values()], sorted((each for each in recorded if each.cdr.talk_ms > 0), key=_setup_of)


def _setup_of(call: Call) -> int:
    return call.cdr.setup_ms


def _describe(
    sightings: Mapping[CdrName, Sighting], claims: Claims, writer: int, leg: Leg
) -> Iterator[tuple[Sighting, Call]]:
    """Yield stored CDRs as they are compared with those of a writer."""
    names: dict[Sighting, dict[str, CdrName]] = {}
    partners = defaultdict[tuple[str, CdrName | None], set[str]](set)
    reporters = defaultdict[tuple[str, CdrName], set[Sighting]](set)
    for each in sightings.values():
        delivered = [
            (passage.ends[at].direction if passage.ends else route.direction(leg), route.partner)
            for passage in each.passages
            for at, route in enumerate(passage.delivery.routes)
        ]
        originals = {direction: name for direction, name in each.originals.items() if name in sightings}
        names[each] = {direction: each.name for direction, _ in delivered} | originals
        for direction, partner in delivered:
            partners[direction, names[each][direction]].add(partner)
        for side in names[each].items() if each.cdr.writer == writer else ():
            reporters[side].add(each)
    for each, own in names.items():
        holders = [partners[direction, own.get(direction)] for direction in _DIRECTIONS]
        customer, supplier = (max(at_side, default="") for at_side in holders)
        moved = tuple(side for side, at_side in enumerate(holders) if len(at_side) > 1)
        sides = own.get(INCOMING), own.get(OUTGOING)
        is_claimed = any(claims.is_claimed(side, BY_SOURCE) for side in enumerate(sides))
        is_matched = any(reporters.get(side, set()) - {each} for side in own.items())
        yield (
            each,
            Call(each.cdr, (customer, supplier), sides, is_reported=is_claimed or is_matched, changed_sides=moved),
        )


def _pair_with_calls(
    rows: Sequence[Row], calls: LookAlikes, likenesses: Collection[int], shift_ms: int
) -> dict[int, Counterpart]:
    if shift_ms:
        rows = [Row(row.position, row.cdr.shifted(shift_ms), row.partners) for row in rows]
    pairs: dict[int, Counterpart] = {}
    for likeness in (each & DURATION if shift_ms else each for each in (*LIKENESSES, TIMES) if each in likenesses):
        own = calls.take([(row, calls.coinciding(row, likeness)) for row in rows if row.position not in pairs])
        is_precise = likeness & CALLED and likeness != CALLED
        pairs |= own if is_precise else _where_frequent(rows, own)
    return pairs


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
        RecordedCopy.of(own[row.position].cdr, row.partners[side], pair.cdr)
        for row in rows
        if (pair := pairs.get(row.position)) is not None
        for side, _ in pair.sides
    ]
