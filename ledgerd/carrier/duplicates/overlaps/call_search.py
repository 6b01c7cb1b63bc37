"""Reads the stored calls that may resemble a source's unmatched CDRs, at their own times or at others.

Source: docs/operate/duplicates.md, "Sources that overlap".
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import islice, zip_longest
from typing import Final, TypeVar

from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.fingerprints import CALLER_BITS, RING_BITS, hash_called_number
from ledgerd.carrier.duplicates.known_overlaps import Budget
from ledgerd.carrier.duplicates.nearby_calls import NearbyCalls
from ledgerd.carrier.duplicates.rules.clock_shifts import SHIFT_SLOTS, Hits
from ledgerd.carrier.duplicates.rules.look_alikes import Row
from ledgerd.carrier.duplicates.rules.same_call import NEAR_MS, START_TOLERANCE_MS, are_equally_long
from ledgerd.carrier.duplicates.sightings import CALLED_SHIFT, CALLER_SHIFT, RING_SHIFT, Sighting
from ledgerd.carrier.routed_calls.fingerprint import (
    CALL_ID_BITS,
    KEY_SLOT_BITS,
    NUMBER_SLOT_BITS,
    Fingerprint,
    slots_around,
)
from ledgerd.intake.cdr.platforms.parsed_calls import SourceCall
from ledgerd.intake.cdr.rows.parts import TIMER_STEP_MS

T = TypeVar("T")

_HASHES_MAX: Final = 20_000
"""In one search for other times. A called number has another hash in each slot."""
_ROWS_PER_HASH: Final = 15
"""The cost of a hash in the units of ``Budget``; the next is that of a row that is read in full."""
_ROWS_PER_HIT: Final = 200
_HITS_MAX: Final = 1_500
_DURATION_PROBES: Final = 12
_COUNTED_SLOTS: Final = 16
_LONG_CALL_SLOTS: Final = 12 * HOUR_MS >> NUMBER_SLOT_BITS
_AFTER_END_SLOTS: Final = 2 * HOUR_MS >> NUMBER_SLOT_BITS
_AMONG: Final = "IN (SELECT value FROM json_each(?))"
_CALLED: Final = f"identity >> {CALLED_SHIFT} {_AMONG}"
_CALLER: Final = f"(identity >> {CALLER_SHIFT}) % {1 << CALLER_BITS} {_AMONG}"
_SECONDS: Final = f"talk_ms / 1000 {_AMONG}"
_MINUTE: Final = f"call.key >> {CALL_ID_BITS}"
_SETUP_MS: Final = f"({_MINUTE} << {KEY_SLOT_BITS}) + offset_ms % {1 << KEY_SLOT_BITS}"
_ANSWER_MS: Final = f"{_SETUP_MS} + (identity >> {RING_SHIFT}) % {1 << RING_BITS} * 1000"


class CallSearch:
    """The searches of one step. What they find is added to ``nearby``. Methods block, and raise StoreError."""

    def __init__(self, delivered: DeliveredCalls, nearby: NearbyCalls, calls: Sequence[SourceCall]) -> None:
        """calls: those of the step, by ``Row.position``."""
        self._delivered, self._nearby, self._calls = delivered, nearby, calls

    def with_numbers(self, rows: Sequence[Row]) -> list[Row]:
        """Return rows with the hashes of their numbers in the slots around them."""
        hashes = iter(self._nearby.numbers_at([(row.position, slot) for row in rows for slot in slots_around(row.cdr)]))
        return [row._replace(numbers={slot: next(hashes) for slot in slots_around(row.cdr)}) for row in rows]

    def read_look_alikes(self, rows: Sequence[Row], covered: Collection[int]) -> None:
        """Read the answered calls around rows that have one of their numbers or their duration."""
        by_slot = defaultdict[int, list[Row]](list)
        for row in rows:
            for slot in row.numbers:
                if slot in covered:
                    by_slot[slot].append(row)
        keys, condition = list[int](), f"talk_ms >= 0 AND ({_CALLED} OR {_CALLER} OR {_SECONDS})"
        for slot, own in by_slot.items():
            called, callers = (str([*{row.numbers[slot][at] for row in own} - {0}]) for at in (0, 1))
            keys += self._delivered.keys_in_slots([slot], condition, (called, callers, _seconds_around(own)))
        self._nearby.read(set(keys))

    def read_simultaneous(self, rows: Sequence[Row], covered: Collection[int], *, is_sample: bool) -> bool:
        """Read the answered calls that began with some rows; return False if there are too many for a sample."""
        slots = {slot for row in rows for slot in slots_around(row.cdr) if slot in covered}
        setups = _seconds_near(row.cdr.setup_ms for row in rows)
        answers = _seconds_near(row.cdr.answer_ms for row in rows)
        condition = f"talk_ms >= 0 AND (({_SETUP_MS}) / 1000 {_AMONG} OR ({_ANSWER_MS}) / 1000 {_AMONG})"
        keys = set(self._delivered.keys_in_slots(slots, condition, (setups, answers)))
        if is_sample and len(keys) > _HITS_MAX:
            return False
        self._nearby.read(keys)
        return True

    def read_with_a_number(self, rows: Sequence[Row]) -> None:
        """Read the calls around rows that have one of their numbers."""
        slots = {slot for row in rows for slot in row.numbers}
        numbers = [str([*{own[at] for row in rows for own in row.numbers.values()} - {0}]) for at in (0, 1)]
        self._nearby.read(set(self._delivered.keys_in_slots(slots, f"{_CALLED} OR {_CALLER}", numbers)))

    def read_unanswered(self, rows: Sequence[Row], *, by_number: bool) -> None:
        """Read the unanswered calls around rows: all of them, or those with their called numbers."""
        slots = {slot for row in rows for slot in row.numbers}
        if by_number:
            called = str([*{numbers[0] for row in rows for numbers in row.numbers.values()} - {0}])
            keys = self._delivered.keys_in_slots(slots, f"talk_ms < 0 AND {_CALLED}", (called,))
        else:
            minutes = str([*{(row.cdr.setup_ms >> KEY_SLOT_BITS) + step for row in rows for step in (-2, -1, 0, 1)}])
            keys = self._delivered.keys_in_slots(slots, f"talk_ms < 0 AND {_MINUTE} {_AMONG}", (minutes,))
        self._nearby.read(set(keys))

    def find_at_other_times(self, rows: Sequence[Row], covered: Collection[int], budget: Budget) -> list[Hits]:
        """Return, for some answered rows, the calls within a day that have their called number or their duration."""
        ordered, rows = sorted(covered), sorted(rows, key=lambda row: row.cdr.key)
        reach = {row.position: _between(ordered, row.cdr.number_slot, SHIFT_SLOTS, SHIFT_SLOTS) for row in rows}
        rows = [row for row in rows if reach[row.position]]
        if not rows or budget.rows <= 0:
            return []
        probes = spread(rows, _HASHES_MAX * len(rows) // sum(map(len, reach.values())))
        longest = sorted({row.cdr.talk_ms // 2000: row for row in rows}.values(), key=lambda row: -row.cdr.talk_ms)
        longest = longest[:_DURATION_PROBES]
        wanted = defaultdict[tuple[int, int], list[int]](list)
        for row in probes:
            slots = reach[row.position]
            for place in zip(slots, hash_called_number(self._delivered.keys, self._calls[row.position], slots)):  # noqa: B905 - none without a number
                wanted[place].append(row.position)
        slots = sorted({slot for row in (*probes, *longest) for slot in reach[row.position]})
        budget.rows -= _ROWS_PER_HASH * len(wanted)
        self._read(slots, f"talk_ms >= 0 AND {_CALLED}", [str([called for _, called in wanted])], budget)
        self._read(slots, f"talk_ms >= 0 AND {_SECONDS}", [_seconds_around(longest)], budget)
        with_number, by_seconds = defaultdict[int, list[Fingerprint]](list), defaultdict[int, list[Fingerprint]](list)
        for cdr in (sighting.cdr for sighting in self._nearby.sightings if sighting.cdr.is_answered):
            by_seconds[cdr.talk_ms // 1000].append(cdr)
            for position in wanted.get((cdr.number_slot, cdr.called), ()):
                with_number[position].append(cdr)
        with_duration = {
            row.position: [cdr for at in _seconds_of(row) for cdr in by_seconds[at] if are_equally_long(row.cdr, cdr)]
            for row in longest
        }
        return [
            Hits(row.cdr, with_number[row.position], with_duration.get(row.position, ()))
            for row in rows
            if row.position in with_number or row.position in with_duration
        ]

    def find_with_called_number(self, slots: Mapping[int, Sequence[int]]) -> dict[int, list[Sighting]]:
        """Return the answered calls that have a row's called number in one of its slots, both by its position."""
        wanted, found = defaultdict[tuple[int, int], list[int]](list), defaultdict[int, list[Sighting]](list)
        for position, own in slots.items():
            hashes = hash_called_number(self._delivered.keys, self._calls[position], own) if own else ()
            for place in zip(own, hashes):  # noqa: B905 - none without a number
                wanted[place].append(position)
        if wanted:
            condition, called = f"talk_ms >= 0 AND {_CALLED}", str([called for _, called in wanted])
            for sighting in self._find({slot for slot, _ in wanted}, condition, [called]):
                for position in wanted.get((sighting.cdr.number_slot, sighting.cdr.called), ()):
                    found[position].append(sighting)
        return found

    def find_answered_between(self, setups_ms: range, ends_ms: range, covered: Collection[int]) -> list[Sighting]:
        """Return the answered calls that began in one span of time, and may have ended in another."""
        slots = [
            slot for slot in covered if setups_ms[0] >> NUMBER_SLOT_BITS <= slot <= setups_ms[-1] >> NUMBER_SLOT_BITS
        ]
        condition = f"talk_ms > 0 AND {_SETUP_MS} BETWEEN ? AND ? AND {_SETUP_MS} + talk_ms BETWEEN ? AND ?"
        return self._find(slots, condition, [setups_ms[0], setups_ms[-1], ends_ms[0] - NEAR_MS, ends_ms[-1]])

    def _find(self, slots: Collection[int], condition: str, values: Sequence[object]) -> list[Sighting]:
        keys = set(spread(self._delivered.keys_in_slots(slots, condition, values), _HITS_MAX))
        self._nearby.read(keys)
        return [sighting for key in keys for sighting in self._nearby.with_key(key) if sighting.cdr.is_answered]

    def find_long_calls(self, rows: Sequence[Row], covered: Collection[int], budget: Budget) -> list[Sighting]:
        """Return the calls that are long enough to have been cut, and may have been in progress when a row began."""
        ordered = sorted(covered)
        own_slots = {row.cdr.number_slot for row in rows}
        slots = sorted({slot for own in own_slots for slot in _between(ordered, own, _LONG_CALL_SLOTS, 0)})
        # Only just after the end of the other source can a call have later parts here without its first one.
        follows_end = any(own not in covered and _between(ordered, own, _AFTER_END_SLOTS, 0) for own in own_slots)
        if not slots or (budget.rows <= 0 and not follows_end):
            return []
        # The margin covers the ringing, and the setup time within its slot.
        condition = f"talk_ms > {TIMER_STEP_MS} AND ({_MINUTE} << {KEY_SLOT_BITS}) + talk_ms + {2 * TIMER_STEP_MS} > ?"
        self._read(slots, condition, [min(row.cdr.setup_ms for row in rows)], budget)
        return [sighting for sighting in self._nearby.sightings if sighting.cdr.talk_ms > TIMER_STEP_MS]

    def _read(self, slots: Sequence[int], condition: str, values: Sequence[object], budget: Budget) -> None:
        """Read the calls that meet a condition. If there are very many, they show nothing, and most are left out."""
        keys = spread(self._delivered.keys_in_slots(slots, condition, values), _HITS_MAX)
        counted = spread(slots, _COUNTED_SLOTS)
        budget.rows -= self._delivered.count_in_slots(counted) * len(slots) // len(counted) + _ROWS_PER_HIT * len(keys)
        self._nearby.read(set(keys))


def spread(items: Sequence[T], count: int) -> list[T]:
    """Return at most some items at equal distances, including the first and the last."""
    if len(items) <= max(count, 2):
        return list(items)
    return [items[step * (len(items) - 1) // (count - 1)] for step in range(count)]


def with_rare_durations(rows: Sequence[Row], count: int) -> list[Row]:
    """Return at most some answered rows, in their order: the longest, but with as many durations as possible.

    Few other calls have these durations, so the rows are cheap to compare, and seldom resemble a call by chance.
    """
    by_duration = defaultdict[int, list[Row]](list)
    for row in sorted(rows, key=lambda row: -row.cdr.talk_ms):
        by_duration[row.cdr.talk_ms // 2000].append(row)
    in_turns = (row for turn in zip_longest(*by_duration.values()) for row in turn if row is not None)
    return sorted(islice(in_turns, count), key=lambda row: row.position)


def _between(slots: Sequence[int], slot: int, before: int, after: int) -> Sequence[int]:
    return slots[bisect_left(slots, slot - before) : bisect_right(slots, slot + after)]


def _seconds_near(times_ms: Iterable[int]) -> str:
    reach = START_TOLERANCE_MS // 1000
    return str([*{time_ms // 1000 + step for time_ms in times_ms for step in range(-reach, reach + 1)}])


def _seconds_of(row: Row) -> range:
    return range(row.cdr.talk_ms // 1000 - 1, row.cdr.talk_ms // 1000 + 2)


def _seconds_around(rows: Sequence[Row]) -> str:
    return str([*{seconds for row in rows for seconds in _seconds_of(row)}])
