"""Finds, for CDRs that match no earlier call, the calls that resemble them in some respects. No I/O.

Source: docs/operate/duplicates.md, "Sources that overlap".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.duplicates.rules.one_to_one import Distance, match_one_to_one
from ledgerd.carrier.duplicates.rules.same_call import (
    START_TOLERANCE_MS,
    apart_ms,
    are_equally_long,
    are_simultaneous,
    may_be_same_duration,
)
from ledgerd.carrier.routed_calls.fingerprint import Fingerprint

CALLED: Final = 1
CALLER: Final = 2
"""Together with CALLED, this also holds if a CDR has no caller."""
DURATION: Final = 4
EVERYTHING: Final = CALLED | CALLER | DURATION
LIKENESSES: Final = (EVERYTHING, CALLED | DURATION, CALLER | DURATION, CALLED | CALLER, CALLED, DURATION, CALLER)
"""The respects in which two CDRs may agree, those first that are least likely to be chance."""
TIMES: Final = 8
"""A further likeness: the durations are equal, apart from billing increments or the ringing."""
_BUCKET_MS: Final = 2 * START_TOLERANCE_MS
_SIDES: Final = (0, 1)

Partners = tuple[str, str]
"""The customer and the supplier; empty where there is none."""
SideName = tuple[int, Hashable]
"""A position in ``Partners``, and that side's entry in ``Call.names``."""
_Key = tuple[int, int, int, int]


class Row(NamedTuple):
    """A new CDR, with its times on the clock of the source that it is compared with."""

    position: int
    cdr: Fingerprint
    partners: Partners
    numbers: Mapping[int, tuple[int, int]] = {}
    """The hashes of its called number and caller in each slot around it."""


class Call(NamedTuple):
    """An earlier CDR."""

    cdr: Fingerprint
    partners: Partners
    names: tuple[Hashable, Hashable]
    """For each side, a value that is equal in all CDRs of the call."""
    is_reported: bool
    """The source of the new CDRs has already reported this call."""
    changed_sides: Collection[int] = ()
    """Those whose trunk has been edited or has had another partner, so that a copy may name any."""


class RecordedCall(NamedTuple):
    """An answered CDR, with the partners that it was delivered to."""

    cdr: Fingerprint
    partners: Partners

    def shares_partner(self, other: RecordedCall) -> bool:
        """Return whether two calls have the same partner at a side, and differ at neither."""
        return share_partner(self.partners, other.partners)

    def has_partner_of(self, other: RecordedCall) -> bool:
        """Return whether two calls have the same partner at a side, whatever their other side."""
        return any(own and own == theirs for own, theirs in zip(self.partners, other.partners, strict=True))


class Counterpart(NamedTuple):
    """The earlier call that a row is paired with."""

    cdr: Fingerprint
    """One of its CDRs."""
    sides: list[SideName]


def share_partner(partners: Partners, others: Partners) -> bool:
    """Return whether the partners are the same at a side, and differ at neither."""
    both = [(own, theirs) for own, theirs in zip(partners, others, strict=True) if own and theirs]
    return bool(both) and all(own == theirs for own, theirs in both)


def shared_sides(row: Row, call: Call) -> list[SideName]:
    """Return the sides at which two CDRs have the same partner; none if they differ at an unchanged one."""
    sides = [side for side in _SIDES if row.partners[side] and call.partners[side]]
    if any(row.partners[side] != call.partners[side] and side not in call.changed_sides for side in sides):
        return []
    return [(side, call.names[side]) for side in sides]


def ring_alike(cdr: Fingerprint, other: Fingerprint) -> bool:
    """Return whether two calls rang equally long, or a CDR does not show it."""
    if not (cdr.ring_s and other.ring_s) or cdr.has_whole_minutes or other.has_whole_minutes:
        return True
    return 1000 * abs(cdr.ring_s - other.ring_s) <= START_TOLERANCE_MS


def coincide(cdr: Fingerprint, other: Fingerprint, likeness: int) -> bool:
    """Return whether the times of two CDRs with some likeness are those of one call."""
    if likeness == EVERYTHING and not (cdr.ring_s or other.ring_s) and cdr.layout != other.layout:
        # The only time of a row may be the setup in one kind of export, and the answer in another.
        return apart_ms(cdr, other) <= MINUTE_MS + START_TOLERANCE_MS
    return are_simultaneous(cdr, other) and (bool(likeness & CALLED) or ring_alike(cdr, other))


class LookAlikes:
    """The calls of one kind of source around some rows."""

    def __init__(self, calls: Iterable[Call], taken: set[SideName]) -> None:
        """taken: the sides that a new CDR stands for. ``take`` adds to it."""
        self._calls, self._taken = list({call.names: call for call in calls}.values()), taken
        self._indexes: dict[int, dict[_Key, list[Call]]] = {}

    def __len__(self) -> int:
        return len(self._calls)

    def sole(self, row: Row, likeness: int) -> list[Call] | None:
        """Return the answered call with some likeness to a row, as one CDR for each side; None if there are several."""
        calls, sides = list[Call](), set[int]()
        for call in self.answered_like(row, likeness):
            for side, _ in (shared := shared_sides(row, call)):
                if side in sides:
                    return None
                sides.add(side)
            if shared:
                calls.append(call)
        return calls

    def is_free(self, row: Row, call: Call) -> bool:
        """Return whether a row may stand for a call, because no other CDR of its source does."""
        return not call.is_reported and not self._taken.issuperset(shared_sides(row, call))

    def coinciding(self, row: Row, likeness: int) -> list[Call]:
        """Return the free calls that have the times and the result of a row, and some likeness to it."""
        return [
            call
            for call in self._near(row.cdr, likeness)
            if _has_likeness(row, call.cdr, likeness)
            and coincide(row.cdr, call.cdr, likeness)
            and self.is_free(row, call)
        ]

    def simultaneous(self, row: Row) -> list[Fingerprint]:
        """Return the free calls with the result of a row that began with it. Times without seconds do not show that."""
        return [
            call.cdr
            for call in self._near(row.cdr, TIMES)
            if not call.cdr.has_whole_minutes
            and apart_ms(row.cdr, call.cdr) <= START_TOLERANCE_MS
            and self.is_free(row, call)
        ]

    def count_near(self, rows: Iterable[Row]) -> Counter[int]:
        """Return, by likeness, an upper bound of the answered rows whose ``sole`` call has their times."""
        counts = Counter[int]()
        for row in rows:
            buckets = self._buckets_near(row.cdr, EVERYTHING)
            masks = {
                _likeness_of(row, call.cdr)
                for respect in (CALLED, CALLER, DURATION)
                for call in self.answered_like(row, respect)
                if call.cdr.setup_ms // _BUCKET_MS in buckets or call.cdr.answer_ms // _BUCKET_MS in buckets
            }
            counts.update(each for each in LIKENESSES if any(each & mask == each for mask in masks))
        return counts

    def _near(self, cdr: Fingerprint, likeness: int) -> Iterable[Call]:
        by_time, is_answered, buckets = self._by_time, cdr.is_answered, self._buckets_near(cdr, likeness)
        return {id(call): call for bucket in buckets for call in by_time.get((bucket, is_answered), ())}.values()

    def _buckets_near(self, cdr: Fingerprint, likeness: int) -> set[int]:
        is_coarse = cdr.has_whole_minutes or self._has_whole_minutes or (likeness == EVERYTHING and not cdr.ring_s)
        reach = 1 + is_coarse * MINUTE_MS // _BUCKET_MS
        return {at // _BUCKET_MS + step for at in (cdr.setup_ms, cdr.answer_ms) for step in range(-reach, reach + 1)}

    def take(self, candidates: Sequence[tuple[Row, Sequence[Call]]]) -> dict[int, Counterpart]:
        """Pair rows with free calls, one to one at each side; return the calls by the position of their row."""
        paired: dict[int, Counterpart] = {}
        for side in _SIDES:
            calls, distances = dict[tuple[int, SideName], Call](), defaultdict[int, dict[SideName, Distance]](dict)
            for row, own in candidates:
                for call in own:
                    if (name := (side, call.names[side])) not in self._taken and name in shared_sides(row, call):
                        calls[row.position, name], distances[row.position][name] = call, _distance(row, call.cdr)
            for position, name in match_one_to_one(distances).items():
                paired.setdefault(position, Counterpart(calls[position, name].cdr, [])).sides.append(name)
                self._taken.add(name)
        return paired

    def answered_like(self, row: Row, likeness: int) -> Iterator[Call]:
        """Yield the answered calls around a row that have some likeness to it, whatever their partners."""
        seconds = row.cdr.talk_ms // 1000
        for slot, (called, caller) in row.numbers.items():
            own = likeness & ~CALLER if likeness & CALLED and not caller else likeness
            if (own & CALLED and not called) or (own & CALLER and not caller):
                return
            index, callers = self._index(own), (caller, 0) if own & CALLER and own & CALLED else (caller,)
            for talk_s in range(seconds - 1, seconds + 2) if own & DURATION else (0,):
                for other in callers:
                    for call in index.get(_key(own, slot, (called, other), talk_s), ()):
                        if not own & DURATION or are_equally_long(row.cdr, call.cdr):
                            yield call

    def _index(self, likeness: int) -> dict[_Key, list[Call]]:
        if likeness not in self._indexes:
            index = self._indexes[likeness] = {}
            for call in self._calls:
                if (cdr := call.cdr).is_answered:
                    key = _key(likeness, cdr.number_slot, (cdr.called, cdr.caller), cdr.talk_ms // 1000)
                    index.setdefault(key, []).append(call)
        return self._indexes[likeness]

    @cached_property
    def _by_time(self) -> dict[tuple[int, bool], list[Call]]:
        by_time: dict[tuple[int, bool], list[Call]] = {}
        for call in self._calls:
            for bucket in {call.cdr.setup_ms // _BUCKET_MS, call.cdr.answer_ms // _BUCKET_MS}:
                by_time.setdefault((bucket, call.cdr.is_answered), []).append(call)
        return by_time

    @cached_property
    def _has_whole_minutes(self) -> bool:
        return any(call.cdr.has_whole_minutes for call in self._calls)


def _key(likeness: int, slot: int, numbers: tuple[int, int], talk_s: int) -> _Key:
    return slot, likeness & CALLED and numbers[0], likeness & CALLER and numbers[1], likeness & DURATION and talk_s


def _has_likeness(row: Row, cdr: Fingerprint, likeness: int) -> bool:
    if likeness == TIMES:
        return may_be_same_duration(row.cdr, cdr)
    called, caller = row.numbers.get(cdr.number_slot, (0, 0))
    if likeness & CALLED and not 0 != called == cdr.called:
        return False
    is_caller_excused = likeness & CALLED and not (caller and cdr.caller)
    if likeness & CALLER and not (0 != caller == cdr.caller or is_caller_excused):
        return False
    return not likeness & DURATION or are_equally_long(row.cdr, cdr)


def _likeness_of(row: Row, cdr: Fingerprint) -> int:
    """Return all the respects in which two CDRs may agree."""
    called, caller = row.numbers.get(cdr.number_slot, (0, 0))
    has_called = 0 != called == cdr.called
    has_caller = 0 != caller == cdr.caller or (has_called and not (caller and cdr.caller))
    return CALLED * has_called | CALLER * has_caller | DURATION * are_equally_long(row.cdr, cdr)


def _distance(row: Row, cdr: Fingerprint) -> Distance:
    called, caller = row.numbers.get(cdr.number_slot, (0, 0))
    return (
        row.cdr.call_id != cdr.call_id,
        (called != cdr.called) + (caller != cdr.caller),
        row.cdr.is_attempt != cdr.is_attempt,
        apart_ms(row.cdr, cdr) + abs(row.cdr.talk_ms - cdr.talk_ms),
    )
