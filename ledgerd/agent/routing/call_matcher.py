"""Applies the rule of ``ledgerd.cdr.identity`` to a step's CDRs, and finds the earlier call of each.

Each side is matched by itself, because one source may have a CDR for each side where another has one for the call.

Source: docs/operate/duplicates.md.
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from ledgerd.agent.routing.call_ends import CallEnds, Holder, Holders
from ledgerd.agent.routing.delivered_calls import DeliveredCalls
from ledgerd.agent.routing.examination import ReadCall
from ledgerd.agent.routing.nearby_calls import NearbyCalls, keys_of_copies
from ledgerd.agent.routing.overlaps.source_judge import Match, SourceJudge, SourceRows
from ledgerd.agent.routing.sightings import CdrName, Sighting, name_of
from ledgerd.agent.routing.table import Delivery
from ledgerd.cdr.identity.fingerprint import PLATFORM, UNNAMED_EXPORT, Fingerprint
from ledgerd.cdr.identity.look_alikes import Call, Partners, Row
from ledgerd.cdr.identity.one_to_one import Distance, match_one_to_one
from ledgerd.cdr.identity.same_call import NEAR_MS, Doubt, Sides, Verdict, compare, distance, needs_generation
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING

_DIRECTIONS: Final = (INCOMING, OUTGOING)


@dataclass(slots=True)
class Finding:
    """What is known of the call that a CDR describes."""

    cdrs: list[Sighting] = field(default_factory=list)
    """Its earlier CDRs."""
    originals: dict[str, CdrName] = field(default_factory=dict)
    """As in ``Sighting``."""
    directions: set[str] = field(default_factory=set)
    """The sides at which it was delivered."""
    doubt: Doubt | None = None
    """Set if the CDR may describe a further call, or an earlier one."""


class _Candidate(NamedTuple):
    """An earlier CDR from another source, with the CDR from which one of its sides was delivered."""

    earlier: Sighting
    original: Sighting
    verdict: Verdict
    distance: Distance


class CallMatcher:
    """Matches the CDRs of one step, given by their index. Methods block, and raise StoreError."""

    def __init__(
        self, delivered: DeliveredCalls, ends: CallEnds, reads: Sequence[ReadCall], cdrs: Sequence[Fingerprint]
    ) -> None:
        self._delivered, self._ends, self._reads, self._cdrs = delivered, ends, reads, cdrs
        self.nearby = NearbyCalls(delivered, [read.call for read in reads], cdrs)
        self._shared_ids = delivered.layouts_with_shared_call_ids() if self.nearby.has_several_sources else set()
        self._matches = defaultdict[int, dict[str, _Candidate]](dict)
        self._doubts: dict[int, Doubt] = {}
        self._judges: list[SourceJudge] = []

    def in_order(self) -> Iterator[int]:
        """Yield the CDRs source by source. Each must be passed to ``note`` before the next one is taken."""
        by_writer = defaultdict[int, list[int]](list)
        for index, cdr in enumerate(self._cdrs):
            by_writer[cdr.writer].append(index)
        for writer, indexes in by_writer.items():
            if self.nearby.has_several_sources:
                self._match_with_other_sources(self._cdrs[indexes[0]].source, indexes)
            if self.nearby.slots_by_writer or writer == UNNAMED_EXPORT:
                self._judge_as_a_whole(writer, indexes)
            yield from indexes

    def _judge_as_a_whole(self, writer: int, indexes: Sequence[int]) -> None:
        """Add the doubts that only the CDRs of a source together give rise to."""
        judge = SourceJudge(self._delivered, self.nearby, [read.call for read in self._reads], writer)
        if not (judge.has_rivals and judge.admit(len(indexes))):
            return
        partners = {index: own for index in indexes if any(own := self._unmatched_partners(index))}
        leaders = self._leaders_among([index for index in indexes if index in partners or index in self._matches])
        rows = SourceRows(
            unmatched=[Row(index, self._cdrs[index], own) for index, own in partners.items() if index not in leaders],
            matches=[
                Match(Row(index, self._cdrs[index], self._partners_of(index)), match.earlier)
                for index in indexes
                for match in [*self._matches.get(index, {}).values()][:1]
            ],
            taken={
                (_DIRECTIONS.index(direction), match.original.name)
                for index in indexes
                for direction, match in self._matches.get(index, {}).items()
            },
            describe=partial(self._describe, indexes[0]),
        )
        for index, (verdict, earlier) in judge.find_doubts(rows).items():
            if verdict is Verdict.OTHER_CLOCK or index not in self._doubts:
                self._doubts[index] = Doubt(verdict, self._cdrs[index], earlier)
            if index not in partners:
                del self._matches[index]
        self._doubts |= {index: self._doubts[leader] for index, leader in leaders.items() if leader in self._doubts}
        self._judges.append(judge)

    def _partners_of(self, index: int) -> Partners:
        return _partners_in(self._ends.holders_of(self._reads[index].route))

    def _unmatched_partners(self, index: int) -> Partners:
        """Return a CDR's partners at the sides that no earlier CDR is known to have."""
        if self._cdrs[index].source == PLATFORM and any(
            earlier.cdr.source == PLATFORM for earlier in self.nearby.with_call_id(index)
        ):
            # Between platforms, a common Call-ID decides.
            return "", ""
        finding, (customer, supplier) = self.find(index), self._partners_of(index)
        known = finding.directions if finding else ()
        return "" if INCOMING in known else customer, "" if OUTGOING in known else supplier

    def _describe(self, index: int, earlier: Sighting) -> Call:
        """Return an earlier CDR as it is compared with those that have the writer of a CDR."""
        originals, writer = self._originals_of(index, earlier), self._cdrs[index].writer
        names = [originals[direction].name if direction in originals else None for direction in _DIRECTIONS]
        is_reported = any(
            each.cdr.writer == writer and each is not earlier
            for direction, original in originals.items()
            for each in self.nearby.cdrs_of_side(original, direction)
        )
        return Call(earlier.cdr, _partners_in(self._holders_of(index, earlier)), (names[0], names[1]), is_reported)

    def _match_with_other_sources(self, source: int, indexes: Sequence[int]) -> None:
        similar = self.nearby.similar_in_other_sources(source, indexes)
        leaders = self._leaders_among(list(similar))
        self._learn_shared_call_ids(similar)
        candidates = {index: self._candidates_of(index, similar[index]) for index in similar if index not in leaders}
        for direction in _DIRECTIONS:
            at_side = {index: by_direction[direction] for index, by_direction in candidates.items()}
            same = {index: _closest_that_are_same(own) for index, own in at_side.items()}
            matched = match_one_to_one(
                {index: {original: each.distance for original, each in own.items()} for index, own in same.items()}
            )
            taken = set(matched.values())
            for index, own in at_side.items():
                if index in matched:
                    self._matches[index][direction] = same[index][matched[index]]
                elif doubts := [each for each in own if each.verdict.is_doubt and each.original not in taken]:
                    closest = min(doubts, key=lambda each: each.distance)
                    self._doubts[index] = Doubt(closest.verdict, self._cdrs[index], closest.earlier.cdr)
        self._doubts |= {index: self._doubts[leader] for index, leader in leaders.items() if leader in self._doubts}

    def _learn_shared_call_ids(self, similar: Mapping[int, Sequence[Sighting]]) -> None:
        for index, sightings in similar.items():
            cdr = self._cdrs[index]
            for earlier in sightings if cdr.call_id_form else ():
                if cdr.call_id == earlier.cdr.call_id and abs(cdr.setup_ms - earlier.cdr.setup_ms) <= NEAR_MS:
                    self._shared_ids.add(_pair_of_layouts(cdr, earlier.cdr))

    def _leaders_among(self, indexes: Sequence[int]) -> dict[int, int]:
        """Return, for each CDR that repeats another of this step and source, the first of them."""
        leaders, by_key = dict[int, int](), defaultdict[int, list[int]](list)
        for index in indexes:
            cdr = self._cdrs[index]
            for other in (other for key in keys_of_copies(cdr) for other in by_key.get(key, ())):
                holders = self._ends.holders_of(self._reads[other].route)
                sides = self._ends.compare(self._reads[index], cdr, self._cdrs[other], holders)
                if (
                    compare(self.nearby.as_in_slot_of(index, self._cdrs[other]), self._cdrs[other], sides)
                    is Verdict.SAME
                ):
                    leaders[index] = other
                    break
            else:
                by_key[cdr.key].append(index)
        return leaders

    def _candidates_of(self, index: int, similar: Iterable[Sighting]) -> defaultdict[str, list[_Candidate]]:
        """Return, for each side of a CDR that its own source has not delivered, the calls that it may repeat."""
        candidates, source = defaultdict[str, list[_Candidate]](list), self._cdrs[index].source
        wanted = self._ends.holders_of(self._reads[index].route).keys() - self._find_in_own_source(index).directions
        for earlier in similar if wanted else ():
            cdr = self.nearby.as_in_slot_of(index, earlier.cdr)
            share_call_ids = _pair_of_layouts(cdr, earlier.cdr) in self._shared_ids
            verdict = compare(cdr, earlier.cdr, self._compare_sides(index, earlier), share_call_ids=share_call_ids)
            if verdict is Verdict.DIFFERENT:
                continue
            for direction, original in self._originals_of(index, earlier).items():
                is_taken = any(each.cdr.source == source for each in self.nearby.cdrs_of_side(original, direction))
                if direction in wanted and not is_taken:
                    candidates[direction].append(_Candidate(earlier, original, verdict, distance(cdr, earlier.cdr)))
        return candidates

    def find(self, index: int) -> Finding | None:
        """Return what is known of a CDR's call; None if no earlier CDR has anything to do with it."""
        if index not in self._matches and index not in self._doubts and not self.nearby.with_call_id(index):
            return None
        finding, named = self._find_in_own_source(index), self._ends.holders_of(self._reads[index].route)
        for direction, match in self._matches.get(index, {}).items():
            self._add_side(finding, direction, match.original)
            finding.originals[direction] = match.original.name
            # The earlier CDR may also have a side that this one leaves open. Another CDR may still repeat that side.
            for other, original in self._originals_of(index, match.earlier).items():
                if other not in named:
                    self._add_side(finding, other, original)
        finding.doubt = self._doubts.get(index, finding.doubt) if named.keys() - finding.directions else None
        return finding

    def _find_in_own_source(self, index: int) -> Finding:
        finding, cdr = Finding(), self._cdrs[index]
        for earlier in self.nearby.with_call_id(index):
            if earlier.cdr.source != cdr.source:
                continue
            own = self.nearby.as_in_slot_of(index, earlier.cdr)
            verdict = compare(own, earlier.cdr, self._compare_sides(index, earlier))
            if verdict.is_doubt:
                finding.doubt = Doubt(verdict, cdr, earlier.cdr)
            elif verdict is Verdict.SAME:
                finding.cdrs += [] if earlier in finding.cdrs else [earlier]
                for direction, original in self._originals_of(index, earlier).items():
                    self._add_side(finding, direction, original)
                    if original.name != name_of(cdr):
                        finding.originals.setdefault(direction, original.name)
        return finding

    def _add_side(self, finding: Finding, direction: str, original: Sighting) -> None:
        finding.directions.add(direction)
        finding.cdrs += [each for each in self.nearby.cdrs_of_side(original, direction) if each not in finding.cdrs]

    def _originals_of(self, index: int, earlier: Sighting) -> dict[str, Sighting]:
        """Return, for each side of an earlier CDR, the CDR from which it was first delivered."""
        call = self._reads[index].call
        own = {end.direction: earlier for each in earlier.passages for _, end in self._ends.routes_in(each, call)}
        return own | self.nearby.originals_of(earlier)

    def _holders_of(self, index: int, earlier: Sighting) -> Holders:
        holders, call = defaultdict[str, list[Holder]](list), self._reads[index].call
        for direction, original in self._originals_of(index, earlier).items():
            for passage in (
                passage for each in self.nearby.cdrs_of_side(original, direction) for passage in each.passages
            ):
                routes = self._ends.routes_in(passage, call)
                holders[direction] += [
                    Holder(route.partner, end.trunk) for route, end in routes if end.direction == direction
                ]
        return holders

    def _compare_sides(self, index: int, earlier: Sighting) -> Sides:
        return self._ends.compare(self._reads[index], self._cdrs[index], earlier.cdr, self._holders_of(index, earlier))

    def generation_for(self, index: int, delivery: Delivery, finding: Finding) -> int:
        """Return the generation that keeps a new record from being taken for that of another call."""
        taken = []
        # Calls without a partner are not matched, so only their record keys can show that they are repeats.
        for earlier in self.nearby.with_call_id(index) if delivery.routes else ():
            rivals = [each.delivery for each in earlier.passages if _have_one_account(each.delivery, delivery)]
            if rivals and earlier not in finding.cdrs:
                cdr = self.nearby.as_in_slot_of(index, earlier.cdr)
                if needs_generation(cdr, earlier.cdr, self._compare_sides(index, earlier)):
                    taken += [rival.generation for rival in rivals]
        return max(taken, default=-1) + 1

    def sighting_of(self, index: int, deliveries: Iterable[Delivery], finding: Finding | None) -> Sighting | None:
        """Return what there is to remember of a CDR, given the deliveries that were not made for its call before."""
        read = self._reads[index]
        passages = [self._ends.passage_of(delivery, read) for delivery in deliveries]
        originals = finding.originals if finding else {}
        return Sighting(self._cdrs[index], passages, originals) if passages or originals else None

    def save(self, db: sqlite3.Connection, sightings: Sequence[Sighting]) -> None:
        """Remember CDRs, in the open transaction of ``db``."""
        self._delivered.save(db, sightings, self._shared_ids)
        for judge in self._judges:
            judge.save(db)


def _partners_in(holders: Holders) -> Partners:
    customer, supplier = (max((holder.partner for holder in holders.get(side, ())), default="") for side in _DIRECTIONS)
    return customer, supplier


def _closest_that_are_same(candidates: Iterable[_Candidate]) -> dict[Sighting, _Candidate]:
    """Return the closest CDR of each earlier call that the rule takes for the same, by the call's first CDR."""
    farthest_first = sorted(candidates, key=lambda each: each.distance, reverse=True)
    return {each.original: each for each in farthest_first if each.verdict is Verdict.SAME}


def _have_one_account(delivery: Delivery, other: Delivery) -> bool:
    return delivery.chain == other.chain and not set(delivery.partners).isdisjoint(other.partners)


def _pair_of_layouts(cdr: Fingerprint, other: Fingerprint) -> tuple[int, int]:
    return min(cdr.layout, other.layout), max(cdr.layout, other.layout)
