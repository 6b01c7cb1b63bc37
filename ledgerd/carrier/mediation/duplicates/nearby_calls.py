"""Loads the remembered CDRs that a step's CDRs may repeat, and indexes them in memory.

This module only finds candidates. ``CallMatcher`` decides which of them describe the same call. Nothing is written
here, so a crash leaves nothing behind.

Terms:

- A *step* is one batch of the router's work. Its CDRs are named by their index in that batch.
- A ``Fingerprint`` is what is remembered of a CDR: its times, and short keyed hashes of its Call-ID and numbers.
  A ``Sighting`` is the fingerprint of an earlier CDR, with the deliveries that were made for it.
- A *source* is one export, all files in one built-in format, or all that platforms send. A *writer* is a source,
  except that each kind of platform counts separately. Exports with the same columns have the same *layout*.
- A *key* is the integer under which a fingerprint is stored. Its upper bits are the *key slot*, the span of about a
  minute in which the call was set up. Its lower bits are the hash of the Call-ID.
- A *slot* is a span of about four minutes. The hash of a number changes with each slot, so that the stored hashes do
  not link a person's calls. Numbers can therefore be compared only after they are hashed for the same slot.

The layout of a key, from its highest bits to its lowest::

    | setup_ms >> 18 | 2 more bits of the time | hash of the Call-ID, 31 bits |

    key >> NUMBER_SLOT_SHIFT    the slot (262 s): the first field
    key >> CALL_ID_BITS         the key slot (66 s): the first two fields
    key & CALL_ID_MASK          the hash of the Call-ID

Example. The platform reported a call that began at 10:00:00, and it was remembered.

1. The platform sends the CDR again. It has the same key, so one look-up finds the first. If the call began within two
   seconds of the edge of its key slot, the neighbouring key is tried too (``keys_of_copies``).
2. An export has the call at 10:00:01, without its Call-ID. Its numbers are hashed for its own slot and for the slot
   on either side, and the platform's CDRs with these hashes are read (``_wanted_by_slot``).
3. An export has the call with its Call-ID, but was read in the wrong time zone, as 12:00:00. Its key is computed for
   each possible shift (``_keys_in_other_zones``).

The searches of 2 and 3 are made only if another source has calls around that time, so a carrier with one source pays
nothing for them.

Every CDR is in memory as one ``Sighting`` object, however often it was read. The step's own CDRs are added as they are
routed, so that the later ones find the earlier ones.

Source: docs/operate/duplicates.md.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from msgspec.structs import replace

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls, Wanted
from ledgerd.carrier.mediation.duplicates.fingerprints import Digits, Numbers, digits_of, hash_lrn_of, hash_numbers
from ledgerd.carrier.mediation.duplicates.same_call import (
    LONG_CALL_MS,
    NEAR_MS,
    START_TOLERANCE_MS,
    ZONE_MARGIN_MS,
    ZONE_SHIFTS_MS,
    ZONE_STEP_MS,
    apart_ms,
)
from ledgerd.carrier.mediation.duplicates.sightings import CdrName, Sighting
from ledgerd.carrier.mediation.routed_calls.fingerprint import (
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
from ledgerd.cdr.platforms.parsed_calls import SourceCall

_ZONE_SLOTS: Final = (max(ZONE_SHIFTS_MS) >> NUMBER_SLOT_BITS) + 2
"""How many slots away a copy in another time zone may be."""
_ZONE_OFFSETS_MS: Final = [shift + margin for shift in ZONE_SHIFTS_MS for margin in (-ZONE_MARGIN_MS, ZONE_MARGIN_MS)]
"""The time offsets at which a copy in another time zone is looked for: both ends of the margin around each shift.

The ends are less than a key slot apart, so no key slot lies between them.
"""
_KEY_SLOT_MS: Final = 1 << KEY_SLOT_BITS
_KEYS_PER_KEY_SLOT: Final = 1 << CALL_ID_BITS
"""Adding this to a key gives the key of the same Call-ID in the next key slot."""


def keys_of_copies(cdr: Fingerprint) -> tuple[int, ...]:
    """Return the keys that another CDR with the same Call-ID and start may have."""
    # Near the edge of a key slot, a slightly different clock puts the copy into the neighbouring one.
    if cdr.offset_ms < START_TOLERANCE_MS:
        return cdr.key, cdr.key - _KEYS_PER_KEY_SLOT
    if cdr.offset_ms >= _KEY_SLOT_MS - START_TOLERANCE_MS:
        return cdr.key, cdr.key + _KEYS_PER_KEY_SLOT
    return (cdr.key,)


def _group_by_writer(cdrs: Sequence[Fingerprint]) -> dict[int, list[int]]:
    """Return the indexes of the CDRs by their writer."""
    # Most steps have one writer, which this finds faster.
    if len({(cdr.source, cdr.platform) for cdr in cdrs}) == 1:
        return {cdrs[0].writer: list(range(len(cdrs)))}
    by_writer: dict[int, list[int]] = {}
    for index, cdr in enumerate(cdrs):
        by_writer.setdefault(cdr.writer, []).append(index)
    return by_writer


class _OtherSources:
    """Indexes the CDRs of all sources but one by what a copy may have in common with them.

    In the keys of the indexes, a number is its hash in the slot, and a duration is in whole seconds.
    """

    def __init__(self, sightings: Iterable[Sighting], source: int) -> None:
        """Index the sightings that are not from ``source``."""
        self.by_call_id = defaultdict[int, list[Sighting]](list)
        self._by_called_and_caller = defaultdict[tuple[int, int], dict[int, list[Sighting]]](dict)
        """The key is the slot and the called number. The key of the inner dictionary is the caller."""
        self._by_called_and_duration = defaultdict[tuple[int, int, int], list[Sighting]](list)
        """The key is the slot, the called number and the duration."""
        self._by_caller_and_duration = defaultdict[tuple[int, int, int], list[Sighting]](list)
        """The key is the slot, the caller and the duration."""
        self._callers = set[tuple[int, int]]()
        """Each slot and caller that occurs. It saves the look-ups by duration for most CDRs without a copy."""

        for sighting in sightings:
            cdr = sighting.cdr
            if cdr.source == source:
                continue
            slot = cdr.number_slot
            duration_s = cdr.talk_ms // 1000
            self.by_call_id[cdr.call_id].append(sighting)
            self._by_called_and_caller[slot, cdr.called].setdefault(cdr.caller, []).append(sighting)
            self._by_called_and_duration[slot, cdr.called, duration_s].append(sighting)
            self._by_caller_and_duration[slot, cdr.caller, duration_s].append(sighting)
            self._callers.add((slot, cdr.caller))

    def with_numbers(self, cdr: Fingerprint, slot: int, numbers: Numbers) -> list[Sighting]:
        """Return the CDRs of a slot that have both numbers of ``cdr``, or one of them and its duration.

        numbers: the hashes that the numbers of ``cdr`` have in that slot; 0 stands for a missing number.
        """
        called, caller = numbers
        sightings = list[Sighting]()

        by_caller = self._by_called_and_caller.get((slot, called)) if called else None
        if by_caller:
            # A missing caller agrees with any other.
            agreeing_callers = (caller, 0) if caller else by_caller
            for other_caller in agreeing_callers:
                sightings += by_caller.get(other_caller, ())

        # One of the numbers may have been rewritten. The duration, within a second, then has to stand in for it.
        is_answered_with_caller = caller and cdr.talk_ms >= 0
        if is_answered_with_caller and (by_caller or (slot, caller) in self._callers):
            talk_s = cdr.talk_ms // 1000
            for duration_s in (talk_s - 1, talk_s, talk_s + 1):
                sightings += self._by_caller_and_duration.get((slot, caller, duration_s), ())
                sightings += self._by_called_and_duration.get((slot, called, duration_s), ())
        return sightings


class NearbyCalls:
    """The earlier CDRs around those of a step. Creating it reads them from the vault, and raises StoreError.

    Attributes:
        indexes_by_writer: the indexes of the step's CDRs, by ``Fingerprint.writer``.
        has_several_sources: whether the step's CDRs and those that were read come from more than one source.
        slots_by_writer: the slots in which each other writer has calls, as far away as a wrong time zone reaches. If
            the step has several writers, these are included. It is empty for a carrier with one writer.
    """

    def __init__(self, delivered: DeliveredCalls, calls: Sequence[SourceCall], cdrs: Sequence[Fingerprint]) -> None:
        self._delivered = delivered
        self._hash_keys = delivered.keys
        self._calls = calls
        self._cdrs = cdrs
        self._numbers: dict[tuple[int, int], Numbers] = {}
        """The hashes of called number and caller that have been computed, by a CDR's index and a slot."""
        self._digits: dict[int, Digits] = {}
        """The digits from which those hashes are computed, by a CDR's index."""

        # The CDRs that have been read or added. ``add`` keeps these four indexes in step.
        self._by_name: dict[CdrName, Sighting] = {}
        self._by_key: dict[int, list[Sighting]] = {}
        self._by_called: dict[tuple[int, int], list[Sighting]] = {}
        """The key is a slot and the hash of a called number."""
        self._copies = defaultdict[tuple[CdrName, str], list[Sighting]](list)
        """The CDRs that repeat a side of another, by the name of that CDR and the direction of the side."""

        # Who else has written calls at these times?
        self.indexes_by_writer = _group_by_writer(cdrs)
        self.slots_by_writer = self._read_writers()
        self._sources = self._sources_by_slot()

        # A key that occurs twice shows that two of the step's own CDRs may be one call.
        self._keys_of_copies = list(map(keys_of_copies, cdrs))
        key_counts = Counter(chain.from_iterable(self._keys_of_copies))
        self._repeated_keys = {key for key, count in key_counts.items() if count > 1}

        if self._sources:
            self._read_with_other_sources(set(key_counts))
        else:
            self.read(key_counts)
        sources = {cdr.source for cdr in cdrs} | {sighting.cdr.source for sighting in self._by_name.values()}
        self.has_several_sources = len(sources) > 1

    def _read_with_other_sources(self, keys: set[int]) -> None:
        """Read the CDRs with some keys, and those that another source may have written differently."""
        keys.update(self._keys_in_other_zones())
        keys.update(self._keys_of_parts())
        # The step may have a later part of a call that another source has whole.
        call_ids = {cdr.call_id for cdr in self._cdrs if cdr.is_answered and cdr.call_id_form}
        keys.update(self._delivered.keys_of_long_calls(call_ids))
        for sighting in self._delivered.find(keys, self._wanted_by_slot()).values():
            self.add(sighting)

        # Unanswered calls are many, so they are looked for only at the shifts that answered ones have shown.
        shifted_keys = set(self._keys_of_shifted_attempts())
        if shifted_keys:
            self.read(shifted_keys)

    def _read_writers(self) -> dict[int, set[int]]:
        """Return the value of ``slots_by_writer``."""
        # ``key >> NUMBER_SLOT_SHIFT`` is ``Fingerprint.number_slot``, here and below.
        step_slots = {
            writer: {self._cdrs[index].key >> NUMBER_SLOT_SHIFT for index in indexes}
            for writer, indexes in self.indexes_by_writer.items()
        }
        if not step_slots:
            return {}

        first_slot = min(map(min, step_slots.values())) - _ZONE_SLOTS
        last_slot = max(map(max, step_slots.values())) + _ZONE_SLOTS
        sole_writer = min(step_slots) if len(step_slots) == 1 else None
        # Several writers in one step may repeat each other.
        slots = step_slots if sole_writer is None else {}
        for slot, writer in self._delivered.sources_between(first_slot, last_slot, other_than=sole_writer):
            slots.setdefault(writer, set()).add(slot)
        return slots

    def _sources_by_slot(self) -> dict[int, set[int]]:
        """Return the sources that have calls in each slot; nothing if there is only one."""
        if not self.slots_by_writer:
            return {}

        step_sources = {cdr.source for cdr in self._cdrs}
        sources: dict[int, set[int]] = {}
        for writer, slots in self.slots_by_writer.items():
            # Another platform is another writer, but the same source.
            source = source_of(writer)
            if step_sources != {source}:
                for slot in slots:
                    sources.setdefault(slot, set()).add(source)
        return sources

    def _wanted_by_slot(self) -> dict[int, Wanted]:
        """Return the hashes that the step's CDRs have in each nearby slot with calls of another source."""
        by_slot_and_source = defaultdict[tuple[int, int], list[int]](list)
        for index, cdr in enumerate(self._cdrs):
            by_slot_and_source[cdr.key >> NUMBER_SLOT_SHIFT, cdr.source].append(index)

        wanted = defaultdict[int, Wanted](lambda: Wanted(set(), set(), set()))
        for (_, source), indexes in by_slot_and_source.items():
            cdrs = [self._cdrs[index] for index in indexes]
            # The CDRs of a group share their slot, so the first one stands for all.
            for slot in slots_around(cdrs[0]):
                has_no_other_source = self._sources.get(slot, set()) <= {source}
                if has_no_other_source:
                    continue
                hashes = wanted[slot]
                numbers = self.numbers_at([(index, slot) for index in indexes])
                for cdr, (called, caller) in zip(cdrs, numbers, strict=True):
                    hashes.call_ids.add(cdr.key & CALL_ID_MASK)
                    if called:
                        hashes.called.add(called)
                    if caller and cdr.talk_ms >= 0:
                        hashes.answered_callers.add(caller)
        return wanted

    def numbers_at(self, places: Sequence[tuple[int, int]]) -> list[Numbers]:
        """Return the hashes of called number and caller for each place, which is a CDR's index and a slot.

        The hashes that are not known yet are computed in one batch, and kept for the rest of the step.
        """
        missing = list[tuple[int, int]]()
        for place in places:
            if place in self._numbers:
                continue
            index, slot = place
            cdr = self._cdrs[index]
            if cdr.key >> NUMBER_SLOT_SHIFT == slot:
                # The fingerprint already has the hashes for its own slot.
                self._numbers[place] = cdr.called, cdr.caller
                continue
            missing.append(place)
            if index not in self._digits:
                self._digits[index] = digits_of(self._calls[index])

        if missing:
            hashes = hash_numbers(self._hash_keys, [(self._digits[index], slot) for index, slot in missing])
            self._numbers.update(zip(missing, hashes, strict=True))
        return [self._numbers[place] for place in places]

    def _keys_in_other_zones(self) -> Iterator[int]:
        """Yield the keys that answered calls would have if another kind of source was read in another time zone."""
        layouts_by_slot = {slot: set(map(layout_of, sources)) for slot, sources in self._sources.items()}
        for layout in {cdr.layout for cdr in self._cdrs}:
            slots_with_other_layout = {slot for slot, layouts in layouts_by_slot.items() if layouts != {layout}}
            if not slots_with_other_layout:
                continue
            for cdr in self._cdrs:
                # ``call_id_form`` is false for a row without a Call-ID, which no key of another source can match.
                if cdr.is_answered and cdr.call_id_form and cdr.layout == layout:
                    setup_ms = cdr.setup_ms
                    for offset_ms in _ZONE_OFFSETS_MS:
                        shifted_ms = setup_ms + offset_ms
                        if (shifted_ms >> NUMBER_SLOT_BITS) in slots_with_other_layout:
                            yield first_key_at(shifted_ms) + cdr.call_id

    def _keys_of_shifted_attempts(self) -> Iterator[int]:
        """Yield the keys that unanswered calls have in the time zones in which answered ones were found."""
        setup_ms_by_call_id = {cdr.call_id: cdr.setup_ms for cdr in self._cdrs if cdr.is_answered}
        shifts_ms = set[int]()
        for sighting in self._by_name.values():
            earlier = sighting.cdr
            if earlier.call_id in setup_ms_by_call_id:
                gap_ms = earlier.setup_ms - setup_ms_by_call_id[earlier.call_id]
                shifts_ms.add(ZONE_STEP_MS * round(gap_ms / ZONE_STEP_MS))

        for shift_ms in shifts_ms - {0}:
            for cdr in self._cdrs:
                if not cdr.is_answered:
                    yield first_key_at(cdr.setup_ms + shift_ms - ZONE_MARGIN_MS) + cdr.call_id
                    yield first_key_at(cdr.setup_ms + shift_ms + ZONE_MARGIN_MS) + cdr.call_id

    def _keys_of_parts(self) -> Iterator[int]:
        """Yield the keys that the later parts of long calls would have in another source.

        A source may write a long call as several CDRs with one Call-ID. A part may begin in any key slot of the call.
        """
        for cdr in self._cdrs:
            if cdr.talk_ms > LONG_CALL_MS and cdr.call_id_form:
                end_ms = cdr.setup_ms + 1000 * cdr.ring_s + min(cdr.talk_ms, DAY_MS)
                for time_ms in range(cdr.setup_ms, end_ms + _KEY_SLOT_MS, _KEY_SLOT_MS):
                    if (time_ms >> NUMBER_SLOT_BITS) in self._sources:
                        yield first_key_at(time_ms) + cdr.call_id

    def read(self, keys: Iterable[int]) -> None:
        """Load the stored CDRs that have any of the given keys. Raises StoreError."""
        for name, sighting in self._delivered.find(keys, {}).items():
            if name not in self._by_name:
                self.add(sighting)

    def read_by_called_number(self, key_slots: Collection[int], hashes: Collection[int]) -> int:
        """Load the stored CDRs of the given key slots whose called number has one of the given hashes.

        Returns how many CDRs these key slots have in all. Raises StoreError.
        """
        search = self._delivered.keys_with_called_number(key_slots, hashes)
        self.read(search.keys)
        return search.rows_read

    def with_called_number(self, slot: int, called: int) -> Sequence[Sighting]:
        """Return the loaded CDRs of a slot whose called number has the hash ``called``."""
        return self._by_called.get((slot, called), ())

    def number_tag(self, index: int) -> int:
        """Return a hash of a CDR's called number that is equal at all times. It must not be stored."""
        # Every CDR is hashed as if it were in slot 0.
        ((called, _),) = self.numbers_at([(index, 0)])
        return called

    def add(self, sighting: Sighting) -> None:
        """Add a CDR to the indexes. If it is there already, merge its deliveries and originals into that entry."""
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
        """Return whether another CDR of the step has the same Call-ID as this one, and about the same start."""
        return bool(self._repeated_keys) and not self._repeated_keys.isdisjoint(self._keys_of_copies[index])

    def with_key(self, key: int) -> Sequence[Sighting]:
        """Return the loaded CDRs that have the given key."""
        return self._by_key.get(key, ())

    def with_call_id(self, index: int) -> list[Sighting]:
        """Return the loaded CDRs that have the same Call-ID as a CDR of the step, and about the same start."""
        keys = self._keys_of_copies[index]
        if self._by_key.keys().isdisjoint(keys):
            return []
        return [sighting for key in keys for sighting in self._by_key.get(key, ())]

    def similar_in_other_sources(self, source: int, indexes: Sequence[int]) -> dict[int, list[Sighting]]:
        """Return, by index, the other sources' CDRs that share a CDR's Call-ID, or its numbers at about its time.

        indexes: CDRs of the step that come from ``source``. Those without a similar CDR are left out of the result.
        """
        others = _OtherSources(self._by_name.values(), source)
        if not others.by_call_id:
            return {}

        similar = {}
        for index in indexes:
            cdr = self._cdrs[index]
            with_numbers = list[Sighting]()
            for slot in slots_around(cdr):
                # The numbers were hashed for every slot in which another source has calls.
                numbers = self._numbers.get((index, slot))
                if numbers:
                    with_numbers += others.with_numbers(cdr, slot, numbers)
            with_call_id = others.by_call_id.get(cdr.call_id, ())
            if with_call_id or with_numbers:
                near = [sighting for sighting in with_numbers if apart_ms(cdr, sighting.cdr) <= NEAR_MS]
                similar[index] = list(dict.fromkeys([*with_call_id, *near]))
        return similar

    def as_in_slot_of(self, index: int, other: Fingerprint) -> Fingerprint:
        """Return a CDR of the step with its numbers hashed for the slot of ``other``, so that the two compare."""
        cdr = self._cdrs[index]
        slot = other.number_slot
        if slot == cdr.number_slot:
            return cdr
        ((called, caller),) = self.numbers_at([(index, slot)])
        lrn = hash_lrn_of(self._hash_keys, self._calls[index], slot) if cdr.lrn else 0
        return replace(cdr, called=called, caller=caller, lrn=lrn)

    def originals_of(self, copy: Sighting) -> dict[str, Sighting]:
        """Return, by direction, the CDR from which each side that ``copy`` repeats was first delivered.

        An original from an import that was undone is no longer there, and is left out.
        """
        return {direction: self._by_name[name] for direction, name in copy.originals.items() if name in self._by_name}

    def cdrs_of_side(self, original: Sighting, direction: str) -> list[Sighting]:
        """Return the CDR from which a side was first delivered, and its copies."""
        return [original, *self._copies.get((original.name, direction), ())]
