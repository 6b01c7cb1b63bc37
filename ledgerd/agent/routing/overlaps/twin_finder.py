"""Finds the CDRs of a step that repeat a call of their own source under another Call-ID.

A source without twins pays for one count of its step's numbers, and one query.

Source: docs/operate/duplicates.md, "Two servers".
"""

from __future__ import annotations

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import combinations
from typing import Final

from ledgerd.agent.routing.delivered_calls import DeliveredCalls
from ledgerd.agent.routing.doubts.doubtful_cdrs import Suspect
from ledgerd.agent.routing.doubts.recorded_copies import RecordedCopy
from ledgerd.agent.routing.nearby_calls import NearbyCalls
from ledgerd.agent.routing.overlaps.call_search import CallSearch, spread
from ledgerd.agent.routing.overlaps.hindsight import Hindsight
from ledgerd.agent.routing.sightings import Sighting
from ledgerd.cdr.identity.clock_shifts import SHIFT_SLOTS
from ledgerd.cdr.identity.fingerprint import CALL_ID_BITS, Fingerprint
from ledgerd.cdr.identity.look_alikes import Call, LookAlikes, Partners, Row
from ledgerd.cdr.identity.same_call import Verdict
from ledgerd.cdr.identity.twins import GROUP_MAX, count_pairs, may_be_twins, pair_twins

_PROBED_SLOTS: Final = 3
"""Of about a minute each. Searching all that a step touches would cost as much as the rest of the matching."""
_PROBES: Final = 32
_SAMPLE_ROWS: Final = 100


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
        self._tallies = delivered.overlaps.suspicions_of(self._writer).pair_tallies
        self.is_known = delivered.overlaps.has_twins(self._writer, self._slot - SHIFT_SLOTS, self._slot + SHIFT_SLOTS)
        self._is_shown = False
        self._recorded: list[RecordedCopy] = []

    def is_suspected(self, partners_of: Callable[[int], Partners], describe: Callable[[Sighting], Call]) -> bool:
        """Return whether the step's CDRs are worth examining."""
        if self.is_known or self._tallies:
            return True
        answered = {index: cdr for index, cdr in self._cdrs.items() if cdr.talk_ms > 0 and cdr.called}
        return any(
            may_be_twins(answered[one], answered[other]) and _share_partner(partners_of(one), partners_of(other))
            for group in _small_groups(answered)
            for one, other in combinations(group, 2)
        ) or any(_share_partner(partners_of(index), describe(twin).partners) for index, twin in self._probe(answered))

    def _probe(self, answered: dict[int, Fingerprint]) -> Iterable[tuple[int, Sighting]]:
        """Yield stored twins of a sample of the step's CDRs."""
        key_slots = {cdr.key >> CALL_ID_BITS for cdr in spread([*answered.values()], _PROBED_SLOTS)}
        probes = spread([index for index, cdr in answered.items() if cdr.key >> CALL_ID_BITS in key_slots], _PROBES)
        by_numbers = {(answered[index].called, answered[index].caller): index for index in probes}
        keys = self._delivered.keys_with_numbers(key_slots, by_numbers, limit=GROUP_MAX * len(by_numbers) + 1)
        keys = [*set(keys) - {cdr.key for cdr in answered.values()}] if len(keys) <= GROUP_MAX * len(by_numbers) else []
        if keys:
            self._nearby.read(keys)
        for sighting in (each for key in keys for each in self._nearby.with_key(key)):
            index = by_numbers.get((sighting.cdr.called, sighting.cdr.caller))
            if (
                index is not None
                and sighting.cdr.writer == self._writer
                and may_be_twins(answered[index], sighting.cdr)
            ):
                yield index, sighting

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
        excluded = set(judged)
        answered = ((index, call) for index, call in own.items() if call.cdr.talk_ms > 0 and index not in excluded)
        new = [Row(index, call.cdr, call.partners) for index, call in answered]
        suspected = [row for row in new if not self._tallies.keys().isdisjoint(row.partners)]
        sample = {row.position: row for part in (suspected, new) for row in spread(part, _SAMPLE_ROWS)}
        count_pairs(*self._look_alikes([*sample.values()], own, describe), self._tallies)
        for partner, tally in list(self._tallies.items()):
            self._is_shown |= tally.shows_two_servers
            if tally.shows_two_servers or tally.is_refuted:
                del self._tallies[partner]
        if not (self._is_shown or self.is_known):
            return {}
        twins = pair_twins(*self._look_alikes(rows, own, describe), own)
        if not self.is_known:
            taken = {side for twin in twins.values() for side in twin.sides}
            self._recorded = Hindsight(self._delivered, self._nearby, self._writer, describe).find_twins(
                self._slot, taken
            )
        return {position: Suspect(Verdict.OTHER_CALL_ID, *twin) for position, twin in twins.items()}

    def _look_alikes(
        self, rows: Sequence[Row], own: dict[int, Call], describe: Callable[[Sighting], Call]
    ) -> tuple[list[Row], LookAlikes]:
        rows = self._search.with_numbers(rows)
        self._search.read_with_called_number(rows)
        wanted = {(slot, called) for row in rows for slot, (called, _) in row.numbers.items()}

        def is_wanted(cdr: Fingerprint) -> bool:
            return (cdr.number_slot, cdr.called) in wanted and cdr.writer == self._writer

        stored = [describe(each) for each in self._nearby.sightings if is_wanted(each.cdr)]
        return rows, LookAlikes([*stored, *(call for call in own.values() if is_wanted(call.cdr))], set())

    def save(self, db: sqlite3.Connection) -> None:
        """Remember what was found, in the open transaction of ``db``."""
        if self._is_shown:
            self._delivered.overlaps.save_twins(db, self._writer, self._slot)
            self._delivered.copies.save(db, self._recorded)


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
