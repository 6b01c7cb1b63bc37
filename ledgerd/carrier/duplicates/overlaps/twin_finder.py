"""Finds the CDRs of a step that repeat a call of their own source under another Call-ID.

A source without twins pays for one count of its step's numbers, and a query for a sample of them. The review
finds the twins that this misses.

Source: docs/operate/duplicates.md, "Two servers".
"""

from __future__ import annotations

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Sequence
from itertools import combinations
from typing import Final

from ledger.cdr import Leg
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.doubts.doubtful_cdrs import Suspect
from ledgerd.carrier.duplicates.nearby_calls import NearbyCalls
from ledgerd.carrier.duplicates.overlaps.call_search import CallSearch, spread
from ledgerd.carrier.duplicates.rules.clock_shifts import SHIFT_MS_MAX, SHIFT_SLOTS
from ledgerd.carrier.duplicates.rules.look_alikes import (
    CALLED,
    CALLER,
    EVERYTHING,
    Call,
    LookAlikes,
    Partners,
    RecordedCall,
    Row,
)
from ledgerd.carrier.duplicates.rules.same_call import NEAR_MS
from ledgerd.carrier.duplicates.rules.twin_evidence import count_pairs, shows_two_servers
from ledgerd.carrier.duplicates.rules.twins import GROUP_MAX, may_be_twins, pair_twins
from ledgerd.carrier.duplicates.sightings import Sighting
from ledgerd.carrier.routed_calls.fingerprint import CALL_ID_BITS, Fingerprint, first_key_at

_PROBED_SLOTS: Final = 3
"""Of about a minute each. Searching all that a step touches would cost as much as the rest of the matching."""
_PROBES: Final = 32
_EARLIER_CALLS: Final = 500
_FRESH_SLOTS: Final = 16
"""Evidence is not counted again within so many slots of the last."""


class TwinFinder:
    """Examines the CDRs of one ``Fingerprint.writer`` in a step. Methods block, and raise StoreError.

    Attributes:
        is_known: whether the source reports calls twice around the time of the step's.
    """

    def __init__(
        self, delivered: DeliveredCalls, nearby: NearbyCalls, search: CallSearch, cdrs: dict[int, Fingerprint]
    ) -> None:
        """cdrs: by their index in the step."""
        self._delivered, self._nearby, self._search, self._cdrs = delivered, nearby, search, cdrs
        first = next(iter(cdrs.values()))
        self._writer, self._slot = first.writer, first.number_slot
        self.is_known = delivered.overlaps.has_twins(self._writer, self._slot - SHIFT_SLOTS, self._slot + SHIFT_SLOTS)
        self._is_shown = False

    def is_suspected(self, partners_of: Callable[[int], Partners], describe: Callable[[Sighting], Call]) -> bool:
        """Return whether the step's CDRs are worth examining."""
        if self.is_known:
            return True
        answered = {index: cdr for index, cdr in self._cdrs.items() if cdr.talk_ms > 0 and cdr.called}
        key_slots = {cdr.key >> CALL_ID_BITS for cdr in spread([*answered.values()], _PROBED_SLOTS)}
        probes = spread([index for index, cdr in answered.items() if cdr.key >> CALL_ID_BITS in key_slots], _PROBES)
        by_number = _group_by_number(answered, [answered[index] for index in {*probes, *spread([*answered], _PROBES)}])
        busy = {number for number, group in by_number.items() if len(group) > GROUP_MAX}
        return any(
            _are_twins(answered[one], answered[other], busy) and _share_partner(partners_of(one), partners_of(other))
            for group in (*_small_groups(answered), *(own for number, own in by_number.items() if number not in busy))
            for one, other in combinations(group, 2)
        ) or any(
            _are_twins(answered[index], twin.cdr, busy) and _share_partner(partners_of(index), describe(twin).partners)
            for twin in self._probe(key_slots, [answered[index] for index in probes])
            for index in probes
        )

    def _probe(self, key_slots: set[int], probes: Sequence[Fingerprint]) -> list[Sighting]:
        """Return the stored CDRs with the duration of a probe and one of its numbers, or both if those are many."""
        limit, keys = GROUP_MAX * len(probes), list[int]()
        for has_both in (False, True) if probes else ():
            if len(keys := self._delivered.keys_like(key_slots, probes, has_both=has_both, limit=limit + 1)) <= limit:
                break
        keys = [*set(keys) - {cdr.key for cdr in self._cdrs.values()}] if 0 < len(keys) <= limit else []
        if keys:
            self._nearby.read(keys)
        return [each for key in keys for each in self._nearby.with_key(key) if each.cdr.writer == self._writer]

    def find_doubts(
        self,
        rows: Sequence[Row],
        own: dict[int, Call],
        describe: Callable[[Sighting], Call],
        judged: Iterable[int],
    ) -> dict[int, Suspect]:
        """Return the doubtful rows by position.

        Args:
            rows: those that would be recorded.
            own: by index, the calls that are new in the step, including these.
            describe: returns a stored CDR; ``is_reported`` if it has a twin already.
            judged: the rows that were doubtful before, and so are no evidence.
        """
        if not self._delivered.overlaps.has_twins(self._writer, self._slot - _FRESH_SLOTS, self._slot + _FRESH_SLOTS):
            excluded = set(judged)
            new = [RecordedCall(*call[:2]) for at, call in own.items() if call.cdr.talk_ms > 0 and at not in excluded]
            self._is_shown = bool(new) and shows_two_servers(count_pairs([*self._read_earlier(new), *new]).items())
        if not (self._is_shown or self.is_known):
            return {}
        twins = pair_twins(*self._look_alikes(rows, own, describe), own)
        return {position: Suspect(verdict, *twin) for position, (verdict, twin) in twins.items()}

    def _read_earlier(self, new: Sequence[RecordedCall]) -> list[RecordedCall]:
        """Return the writer's latest stored calls around and before some new ones."""
        times_ms = [call.cdr.setup_ms for call in new]
        keys = range(first_key_at(min(times_ms) - SHIFT_MS_MAX), first_key_at(max(times_ms) + NEAR_MS))
        return self._delivered.recorded.read(
            keys, Leg.ORIGINATING, writer=self._writer, limit=_EARLIER_CALLS + len(new)
        )

    def _look_alikes(
        self, rows: Sequence[Row], own: dict[int, Call], describe: Callable[[Sighting], Call]
    ) -> tuple[list[Row], LookAlikes]:
        rows = self._search.with_numbers(rows)
        self._search.read_with_a_number(rows)
        called, callers = ({(slot, own[at]) for row in rows for slot, own in row.numbers.items()} for at in (0, 1))

        def is_wanted(cdr: Fingerprint) -> bool:
            has_number = (cdr.number_slot, cdr.called) in called or (cdr.number_slot, cdr.caller) in callers
            return has_number and cdr.writer == self._writer

        stored = [describe(each) for each in self._nearby.sightings if is_wanted(each.cdr)]
        return rows, LookAlikes([*stored, *(call for call in own.values() if is_wanted(call.cdr))], set())

    def save(self, db: sqlite3.Connection) -> None:
        """Remember what was found, in the open transaction of ``db``."""
        if self._is_shown:
            self._delivered.overlaps.save_twins(db, self._writer, self._slot, is_new=not self.is_known)


def _are_twins(cdr: Fingerprint, other: Fingerprint, busy: Container[tuple[int, int]]) -> bool:
    """Return whether two CDRs are twins. With a busy number, only those count that differ in nothing."""
    likeness = CALLED * (cdr.called == other.called) | CALLER * (cdr.caller == other.caller)
    if any(likeness & role and (role, number) in busy for role, number in ((CALLED, cdr.called), (CALLER, cdr.caller))):
        return likeness == CALLED | CALLER and may_be_twins(cdr, other, EVERYTHING)
    return bool(likeness & CALLED or (likeness and cdr.caller)) and may_be_twins(cdr, other, likeness)


def _group_by_number(cdrs: dict[int, Fingerprint], probes: Sequence[Fingerprint]) -> dict[tuple[int, int], list[int]]:
    """Return the CDRs that have each number of some probes, by CALLED or CALLER and that number."""
    groups = defaultdict[tuple[int, int], list[int]](list)
    called, callers = {cdr.called for cdr in probes}, {cdr.caller for cdr in probes} - {0}
    for index, cdr in cdrs.items():
        if cdr.called in called:
            groups[CALLED, cdr.called].append(index)
        if cdr.caller in callers:
            groups[CALLER, cdr.caller].append(index)
    return groups


def _small_groups(cdrs: dict[int, Fingerprint]) -> Iterable[list[int]]:
    """Return the groups of CDRs that have the same numbers and whole seconds."""
    keys = [(cdr.called, cdr.caller, cdr.talk_ms // 1000) for cdr in cdrs.values()]
    counts, groups = Counter(keys), defaultdict[tuple[int, int, int], list[int]](list)
    for index, key in zip(cdrs, keys, strict=True) if len(counts) < len(keys) else ():
        if 1 < counts[key] <= GROUP_MAX:
            groups[key].append(index)
    return groups.values()


def _share_partner(partners: Partners, others: Partners) -> bool:
    return any(partner and partner == other for partner, other in zip(partners, others, strict=True))
