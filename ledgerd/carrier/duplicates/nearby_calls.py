"""Reads the remembered CDRs that a step's CDRs may repeat.

Each CDR is looked up by its Call-ID. It is also looked up by its called number, but only if another source has calls
of the same time, so that a carrier with one source pays nothing for that.

Source: docs/operate/duplicates.md.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from msgspec.structs import replace

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls, Wanted
from ledgerd.carrier.duplicates.fingerprints import Digits, Numbers, digits_of, hash_lrn_of, hash_numbers
from ledgerd.carrier.duplicates.same_call import (
    LONG_CALL_MS,
    NEAR_MS,
    START_TOLERANCE_MS,
    ZONE_MARGIN_MS,
    ZONE_SHIFTS_MS,
    ZONE_STEP_MS,
    apart_ms,
)
from ledgerd.carrier.duplicates.sightings import CdrName, Sighting
from ledgerd.carrier.routed_calls.fingerprint import (
    CALL_ID_BITS,
    CALL_ID_MASK,
    KEY_SLOT_BITS,
    NUMBER_SLOT_BITS,
    NUMBER_SLOT_SHIFT,
    Fingerprint,
    first_key_at,
    layout_of,
    slots_around,
    source_of,
)
from ledgerd.intake.cdr.platforms.parsed_calls import SourceCall

_ZONE_SLOTS: Final = (max(ZONE_SHIFTS_MS) >> NUMBER_SLOT_BITS) + 2
_KEY_SLOT_MS: Final = 1 << KEY_SLOT_BITS


def keys_of_copies(cdr: Fingerprint) -> tuple[int, ...]:
    """Return the keys that another CDR with the same Call-ID and start may have."""
    if cdr.offset_ms < START_TOLERANCE_MS:
        return cdr.key, cdr.key - (1 << CALL_ID_BITS)
    if cdr.offset_ms >= _KEY_SLOT_MS - START_TOLERANCE_MS:
        return cdr.key, cdr.key + (1 << CALL_ID_BITS)
    return (cdr.key,)


def _group_by_writer(cdrs: Sequence[Fingerprint]) -> dict[int, list[int]]:
    if len({(cdr.source, cdr.platform) for cdr in cdrs}) == 1:
        return {cdrs[0].writer: list(range(len(cdrs)))}
    by_writer: dict[int, list[int]] = {}
    for index, cdr in enumerate(cdrs):
        by_writer.setdefault(cdr.writer, []).append(index)
    return by_writer


class NearbyCalls:
    """The earlier CDRs around those of a step, which are given by their index. Creating it raises StoreError.

    Attributes:
        indexes_by_writer: the step's CDRs, by ``Fingerprint.writer``.
        has_several_sources: whether any of the step's CDRs may be in another source too.
        slots_by_writer: the slots within reach in which other writers have calls. If the step has several, its own too.
    """

    def __init__(self, delivered: DeliveredCalls, calls: Sequence[SourceCall], cdrs: Sequence[Fingerprint]) -> None:
        self._delivered, self._keys, self._calls, self._cdrs = delivered, delivered.keys, calls, cdrs
        self._numbers: dict[tuple[int, int], Numbers] = {}
        """By a CDR's index and a slot."""
        self._digits: dict[int, Digits] = {}
        self._by_name: dict[CdrName, Sighting] = {}
        self._by_key: dict[int, list[Sighting]] = {}
        self._by_called: dict[tuple[int, int], list[Sighting]] = {}
        """By slot and hash."""
        self._copies = defaultdict[tuple[CdrName, str], list[Sighting]](list)
        self.indexes_by_writer = _group_by_writer(cdrs)
        self.slots_by_writer = self._read_writers()
        self._sources = self._sources_by_slot()
        self._keys_of_copies = list(map(keys_of_copies, cdrs))
        wanted = Counter(chain.from_iterable(self._keys_of_copies))
        self._repeated_keys, keys = {key for key, count in wanted.items() if count > 1}, set(wanted)
        if self._sources:
            keys.update(self._keys_in_other_zones(), self._keys_of_parts())
            keys.update(
                delivered.keys_of_long_calls({cdr.call_id for cdr in cdrs if cdr.is_answered and cdr.call_id_form})
            )
        for sighting in delivered.find(keys, self._wanted_by_slot() if self._sources else {}).values():
            self.add(sighting)
        if self._sources and (shifted := set(self._keys_of_shifted_attempts())):
            self.read(shifted)
        self.has_several_sources = (
            len({each.cdr.source for each in self._by_name.values()}.union(cdr.source for cdr in cdrs)) > 1
        )

    def _read_writers(self) -> dict[int, set[int]]:
        own = {
            (slot, writer)
            for writer, indexes in self.indexes_by_writer.items()
            for slot in {self._cdrs[index].key >> NUMBER_SLOT_SHIFT for index in indexes}
        }
        if not own:
            return {}
        first, last, writers = min(own)[0], max(own)[0], {writer for _, writer in own}
        sole_writer = min(writers) if len(writers) == 1 else None
        stored = self._delivered.sources_between(first - _ZONE_SLOTS, last + _ZONE_SLOTS, other_than=sole_writer)
        slots: dict[int, set[int]] = {}
        for slot, writer in (*stored, *own) if sole_writer is None else stored:
            slots.setdefault(writer, set()).add(slot)
        return slots

    def _sources_by_slot(self) -> dict[int, set[int]]:
        """Return the sources that have calls in each slot; nothing if there is only one."""
        if not self.slots_by_writer:
            return {}
        own_slots, own_sources = {cdr.number_slot for cdr in self._cdrs}, {cdr.source for cdr in self._cdrs}
        reach = range(min(own_slots) - _ZONE_SLOTS, max(own_slots) + _ZONE_SLOTS + 1)
        sources: dict[int, set[int]] = {}
        for writer, slots in self.slots_by_writer.items():
            for slot in slots if own_sources != {source_of(writer)} else ():
                if slot in reach:
                    sources.setdefault(slot, set()).add(source_of(writer))
        return sources

    def _wanted_by_slot(self) -> dict[int, Wanted]:
        by_place = defaultdict[tuple[int, int], list[int]](list)
        for index, cdr in enumerate(self._cdrs):
            by_place[cdr.key >> NUMBER_SLOT_SHIFT, cdr.source].append(index)
        wanted = defaultdict[int, Wanted](lambda: Wanted(set(), set(), set()))
        for (_, source), indexes in by_place.items():
            cdrs = [self._cdrs[index] for index in indexes]
            for slot in slots_around(cdrs[0]):
                if self._sources.get(slot, set()) - {source}:
                    numbers = self.numbers_at([(index, slot) for index in indexes])
                    pairs = zip(cdrs, numbers, strict=True)
                    wanted[slot].call_ids.update([cdr.key & CALL_ID_MASK for cdr in cdrs])
                    wanted[slot].called.update([called for called, _ in numbers if called])
                    wanted[slot].answered_callers.update(
                        [caller for cdr, (_, caller) in pairs if caller and cdr.talk_ms >= 0]
                    )
        return wanted

    def numbers_at(self, places: Sequence[tuple[int, int]]) -> list[Numbers]:
        """Return the hashes of numbers, each by a CDR's index and a slot."""
        known, digits, missing = self._numbers, self._digits, list[tuple[int, int]]()
        for place in places:
            if place not in known:
                index, slot = place
                if (cdr := self._cdrs[index]).key >> NUMBER_SLOT_SHIFT == slot:
                    known[place] = cdr.called, cdr.caller
                else:
                    missing.append(place)
        if missing:
            digits |= {index: digits_of(self._calls[index]) for index, _ in missing if index not in digits}
            known |= zip(missing, hash_numbers(self._keys, [(digits[at], slot) for at, slot in missing]), strict=True)
        return [known[place] for place in places]

    def _keys_in_other_zones(self) -> Iterator[int]:
        """Yield the keys that answered calls would have if another kind of source was read in another time zone."""
        layouts = {slot: set(map(layout_of, sources)) for slot, sources in self._sources.items()}
        for layout in {cdr.layout for cdr in self._cdrs}:
            slots = {slot for slot, present in layouts.items() if present != {layout}}
            for cdr in self._cdrs if slots else ():
                if cdr.is_answered and cdr.call_id_form and cdr.layout == layout:
                    setup_ms, call_id = cdr.setup_ms, cdr.call_id
                    for shift_ms in ZONE_SHIFTS_MS:
                        for time_ms in (setup_ms + shift_ms - ZONE_MARGIN_MS, setup_ms + shift_ms + ZONE_MARGIN_MS):
                            if time_ms >> NUMBER_SLOT_BITS in slots:
                                yield first_key_at(time_ms) + call_id

    def _keys_of_shifted_attempts(self) -> Iterator[int]:
        """Yield the keys that unanswered calls have in the time zones in which answered ones were found."""
        setups_ms = {cdr.call_id: cdr.setup_ms for cdr in self._cdrs if cdr.is_answered}
        earlier = (sighting.cdr for sighting in self._by_name.values())
        halves = {
            round((cdr.setup_ms - setups_ms[cdr.call_id]) / ZONE_STEP_MS) for cdr in earlier if cdr.call_id in setups_ms
        }
        for shift_ms in (ZONE_STEP_MS * count for count in halves - {0}):
            for cdr in self._cdrs:
                for margin_ms in () if cdr.is_answered else (-ZONE_MARGIN_MS, ZONE_MARGIN_MS):
                    yield first_key_at(cdr.setup_ms + shift_ms + margin_ms) + cdr.call_id

    def _keys_of_parts(self) -> Iterator[int]:
        """Yield the keys that the later parts of long calls would have in another source."""
        for cdr in self._cdrs:
            if cdr.talk_ms > LONG_CALL_MS and cdr.call_id_form:
                end_ms = cdr.setup_ms + 1000 * cdr.ring_s + min(cdr.talk_ms, DAY_MS)
                for time_ms in range(cdr.setup_ms, end_ms + _KEY_SLOT_MS, _KEY_SLOT_MS):
                    if time_ms >> NUMBER_SLOT_BITS in self._sources:
                        yield first_key_at(time_ms) + cdr.call_id

    def read(self, keys: Iterable[int]) -> None:
        """Add the stored CDRs that have one of some keys. Raises StoreError."""
        for name, sighting in self._delivered.find(keys, {}).items():
            if name not in self._by_name:
                self.add(sighting)

    def read_by_called_number(self, key_slots: Collection[int], hashes: Collection[int]) -> int:
        """Add the stored CDRs of some minutes that have one of some hashes of a called number.

        Returns how many CDRs these minutes have. Raises StoreError.
        """
        found = self._delivered.keys_with_called_number(key_slots, hashes)
        self.read(found.keys)
        return found.rows_read

    def with_called_number(self, slot: int, called: int) -> Sequence[Sighting]:
        """Return the CDRs of a slot that have a hash of a called number."""
        return self._by_called.get((slot, called), ())

    def number_tag(self, index: int) -> int:
        """Return a hash of a CDR's called number that is equal at all times. It must not be stored."""
        ((called, _),) = self.numbers_at([(index, 0)])
        return called

    def add(self, sighting: Sighting) -> None:
        """Let the step's later CDRs find one, or what has been added to it."""
        known = self._by_name.setdefault(sighting.name, sighting)
        if known is sighting:
            self._by_key.setdefault(sighting.cdr.key, []).append(sighting)
            self._by_called.setdefault((sighting.cdr.number_slot, sighting.cdr.called), []).append(sighting)
        else:
            known.passages += sighting.passages
            known.originals = known.originals | sighting.originals
        for direction, name in sighting.originals.items():
            if known not in self._copies[name, direction]:
                self._copies[name, direction].append(known)

    def may_repeat_in_step(self, index: int) -> bool:
        """Return whether another of the step's CDRs has the Call-ID of one, and about its start."""
        return bool(self._repeated_keys) and not self._repeated_keys.isdisjoint(self._keys_of_copies[index])

    def with_key(self, key: int) -> Sequence[Sighting]:
        """Return the CDRs with a key."""
        return self._by_key.get(key, ())

    def with_call_id(self, index: int) -> list[Sighting]:
        """Return the CDRs with the Call-ID of one, and about its start."""
        keys = self._keys_of_copies[index]
        if self._by_key.keys().isdisjoint(keys):
            return []
        return [each for key in keys for each in self._by_key.get(key, ())]

    def similar_in_other_sources(self, source: int, indexes: Sequence[int]) -> dict[int, list[Sighting]]:
        """Return, for those CDRs of a source that have any, the other sources' CDRs with their Call-ID or numbers."""
        by_call_id = defaultdict[int, list[Sighting]](list)
        by_numbers = defaultdict[tuple[int, int], dict[int, list[Sighting]]](dict)
        by_called_and_duration = defaultdict[tuple[int, int, int], list[Sighting]](list)
        by_caller_and_duration = defaultdict[tuple[int, int, int], list[Sighting]](list)
        for sighting in self._by_name.values():
            if (cdr := sighting.cdr).source != source:
                by_call_id[cdr.call_id].append(sighting)
                slot, seconds = cdr.number_slot, cdr.talk_ms // 1000
                by_numbers[slot, cdr.called].setdefault(cdr.caller, []).append(sighting)
                by_called_and_duration[slot, cdr.called, seconds].append(sighting)
                by_caller_and_duration[slot, cdr.caller, seconds].append(sighting)
        similar, callers = {}, {key[:2] for key in by_caller_and_duration}
        for index in indexes if by_call_id else ():
            cdr = self._cdrs[index]
            sightings, seconds = list(by_call_id.get(cdr.call_id, ())), cdr.talk_ms // 1000
            with_call_id = len(sightings)
            for slot in slots_around(cdr):
                called, caller = self._numbers.get((index, slot), (0, 0))
                if by_caller := called and by_numbers.get((slot, called)):
                    for other in (caller, 0) if caller else by_caller:
                        sightings += by_caller.get(other, ())
                # One of the numbers may have been rewritten.
                if caller and cdr.talk_ms >= 0 and (by_caller or (slot, caller) in callers):
                    for duration_s in range(seconds - 1, seconds + 2):
                        sightings += by_caller_and_duration.get((slot, caller, duration_s), ())
                        sightings += by_called_and_duration.get((slot, called, duration_s), ())
            if sightings:
                near = [each for each in sightings[with_call_id:] if apart_ms(cdr, each.cdr) <= NEAR_MS]
                similar[index] = list(dict.fromkeys(sightings[:with_call_id] + near))
        return similar

    def as_in_slot_of(self, index: int, other: Fingerprint) -> Fingerprint:
        """Return a CDR with the hashes that its numbers have at the time of another."""
        cdr, slot = self._cdrs[index], other.number_slot
        if slot == cdr.number_slot:
            return cdr
        ((called, caller),) = self.numbers_at([(index, slot)])
        lrn = hash_lrn_of(self._keys, self._calls[index], slot) if cdr.lrn else 0
        return replace(cdr, called=called, caller=caller, lrn=lrn)

    def originals_of(self, copy: Sighting) -> dict[str, Sighting]:
        """Return, by direction, the CDRs whose sides another repeats. Those of an import that was undone are gone."""
        return {direction: self._by_name[name] for direction, name in copy.originals.items() if name in self._by_name}

    def cdrs_of_side(self, original: Sighting, direction: str) -> list[Sighting]:
        """Return the CDR from which a side was first delivered, and its copies."""
        return [original, *self._copies.get((original.name, direction), ())]
