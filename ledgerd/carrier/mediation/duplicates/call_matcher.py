"""Finds, for each CDR of a step, the earlier call that it describes.

``same_call.compare`` judges one pair of CDRs: they are the same call, different calls, or in *doubt*, which a person
has to resolve. That is not enough, because a call and its redial may both resemble one earlier CDR. This module
chooses among the pairs. ``NearbyCalls`` supplies the earlier CDRs, and ``RepeatFinder`` routes by the result.

Terms:

- A *step* is one batch of the router's work. Its CDRs are named by their index in that batch.
- A *source* is one export, all files in one built-in format, or all that platforms send. A *writer* is a source,
  except that each kind of platform counts separately. Exports with the same columns have the same *layout*.
- A call has two *sides*, named by their direction: the customer's (incoming) and the supplier's (outgoing).
- A ``Sighting`` is an earlier CDR. The *original* of a side is the CDR from which that side was first delivered.
- A *near miss* is a pair in doubt. A CDR that is held for it *claims* the earlier call's side, so that no weaker
  candidate is held for the same side.
- A claim's *rank* is lower if it is stronger. ``BY_CALL_ID`` (-2) rests on an equal Call-ID, and ``BY_SOURCE`` (-1) on
  a whole source that repeats another in a different time zone. From 0 up, it is the distance between the two CDRs in
  milliseconds, with a penalty for a likely redial (``NearMiss.rank``).
- A *leader* is the first of several CDRs of one call in the same step and source. Only it is matched with other
  sources; the rest find it later by its Call-ID.

Example. The platform reported two calls from customer A to one number, at 10:00:00 and 10:00:01, each of 30 s. An
export without Call-IDs then has three such rows, at 10:00:00, 10:00:01 and 10:00:02. Each row, taken alone, is the
same as either call. But each call can account for only one row, so the closest two are duplicates, and the third is a
further call, which is billed.

``_match`` takes the CDRs of one writer through these stages, each of which leaves the next only the free sides:

1. CDRs that a person has discarded as duplicates match the sides that they claimed.
2. CDRs are matched one to one with those of other sources.
3. CDRs that repeat another source in a different time zone are in doubt.
4. Near misses are in doubt, again one to one.

``find`` then combines this with the earlier CDRs of the same source, which are found by their Call-ID alone.

Invariant: a side of an earlier call accounts for at most one call of each other source. Sides are matched, and not
whole calls, because one source may have a CDR for each side where another has one for the call.

Nothing is stored before ``save``, which is part of the step's commit. After a crash, the CDRs are matched again.

Source: docs/spec/matching.md, "Duplicates".
"""

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from ledgerd.carrier.mediation.duplicates.call_ends import CallEnds, Holder, Holders
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.duplicates.doubtful_cdrs import BY_SOURCE, Claims, Fate, Suspect
from ledgerd.carrier.mediation.duplicates.near_misses import NearMiss, pair_near_misses
from ledgerd.carrier.mediation.duplicates.nearby_calls import NearbyCalls, keys_of_copies
from ledgerd.carrier.mediation.duplicates.one_to_one import Distance, match_one_to_one
from ledgerd.carrier.mediation.duplicates.same_call import (
    NEAR_MS,
    Doubt,
    Sameness,
    Side,
    Sides,
    compare,
    distance,
    is_other_branch,
    needs_generation,
)
from ledgerd.carrier.mediation.duplicates.sightings import CdrName, SideName, Sighting, name_of
from ledgerd.carrier.mediation.duplicates.zone_copies import ZoneCopyFinder
from ledgerd.carrier.mediation.routed_calls.examination import ReadCall
from ledgerd.carrier.mediation.routed_calls.fingerprint import UNNAMED_EXPORT, Fingerprint, layout_of
from ledgerd.carrier.mediation.routed_calls.table import Delivery
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING

_DIRECTIONS: Final = (INCOMING, OUTGOING)
"""The direction of each side, at the index that stands for it in a ``SideName``."""
_DECIDED: Final[Distance] = ()
"""The distance of a match that a person has made."""


@dataclass(slots=True)
class CallMatch:
    """What is known of the call that a CDR describes."""

    cdrs: list[Sighting] = field(default_factory=list)
    """The earlier CDRs of the call."""
    originals: dict[str, CdrName] = field(default_factory=dict)
    """The name of the original of each side that the CDR repeats, by direction."""
    directions: set[str] = field(default_factory=set)
    """The directions of the sides that have already been delivered."""
    doubt: Doubt | None = None
    """Set if the CDR may describe a further call, or an earlier one."""


class _Candidate(NamedTuple):
    """A side of an earlier call, from another source, that a CDR of the step may repeat."""

    earlier: Sighting
    """The earlier CDR with which the step's CDR was compared."""
    original: Sighting
    """The CDR from which the side was first delivered. It is ``earlier`` unless that is itself a copy."""
    verdict: Sameness
    """The result of the comparison: ``SAME`` or a doubt, but never ``DIFFERENT``."""
    distance: Distance
    """How unlike the two CDRs are. The candidate with the lowest value is preferred."""


class CallMatcher:
    """Matches the CDRs of one step, given by their index. Methods block, and raise StoreError.

    Attributes:
        nearby: the earlier CDRs that the step's may repeat.
    """

    def __init__(
        self,
        delivered: DeliveredCalls,
        ends: CallEnds,
        reads: Sequence[ReadCall],
        cdrs: Sequence[Fingerprint],
        documents_of: Callable[[int], Sequence[bytes]],
    ) -> None:
        self._delivered = delivered
        self._ends = ends
        self._reads = reads
        self._cdrs = cdrs
        self._documents_of = documents_of
        self.nearby = NearbyCalls(delivered, [read.call for read in reads], cdrs)
        self._shared_ids = delivered.layouts_with_shared_call_ids() if self.nearby.has_several_sources else set()
        """The pairs of layouts that are known to give a call the same Call-ID."""
        self._matches = defaultdict[int, dict[str, _Candidate]](dict)
        """The sides in other sources that the step's CDRs repeat, by a CDR's index and then by direction."""
        self._doubts: dict[int, Suspect] = {}
        """Why a CDR is in doubt, and which sides it claims, by its index."""
        self._claims: Claims
        """The stored claims of the writer that is being matched. ``_match`` replaces them for each writer."""
        self._savers: list[Callable[[sqlite3.Connection], None]] = []
        """The functions that store each writer's new claims when ``save`` is called."""

    def in_order(self) -> Iterator[int]:
        """Match the CDRs writer by writer, and yield their indexes.

        The caller must pass each to ``RepeatFinder.note`` before it takes the next, because a writer's CDRs are also
        matched with those that were yielded before them.
        """
        for writer, indexes in self.nearby.indexes_by_writer.items():
            self._match(writer, indexes)
            yield from indexes

    def _match(self, writer: int, indexes: Sequence[int]) -> None:
        """Find the matches and doubts of one writer's CDRs. Each stage leaves the next only the sides that are free."""
        self._claims = Claims(self._delivered.doubts, writer, self._cdrs, indexes)

        # The four stages that the module's docstring lists.
        self._match_discarded()
        misses = self._match_with_other_sources(indexes) if self.nearby.has_several_sources else []
        if self.nearby.slots_by_writer:
            self._doubts |= self._find_zone_copies(writer, indexes)
        if misses:
            self._doubts |= self._pair_near_misses(writer, indexes, misses)

        if self._doubts:
            # A CDR that was sent twice is in doubt both times.
            for index, leader in self._leaders_among(indexes).items():
                if leader in self._doubts:
                    self._doubts[index] = self._doubts[leader]

        if self._doubts or self._claims.has_any:
            self._note_claims(indexes)

    def _match_discarded(self) -> None:
        """Match the CDRs that a person has discarded as duplicates with the sides that they claimed.

        A discarded CDR is read again if it has a side that the recorded call lacks. Only that side is then recorded.
        """
        discarded = [
            (index, claim)
            for index, claims in self._claims.before.items()
            for claim in claims
            if claim.fate == Fate.MATCH
        ]
        if discarded:
            self.nearby.read({claim.earlier_key for _, claim in discarded})

        for index, claim in discarded:
            direction = _DIRECTIONS[claim.side]
            _, claimed_name = claim.claimed
            for earlier in self.nearby.with_key(claim.earlier_key):
                if earlier.name != claimed_name:
                    continue
                original = self._originals_of(index, earlier).get(direction)
                if original:
                    self._matches[index][direction] = _Candidate(earlier, original, Sameness.SAME, _DECIDED)

    def _pair_near_misses(self, writer: int, indexes: Sequence[int], misses: Iterable[NearMiss]) -> dict[int, Suspect]:
        """Return the doubts about the sides that have no match, but nearly had one."""
        unmatched = []
        for miss in misses:
            side_number, _ = miss.side
            if _DIRECTIONS[side_number] not in self._matches.get(miss.position, ()):
                unmatched.append(miss)

        # The rows of sensitive calls do not name their file, so several of them may repeat one call.
        claims = None if writer == UNNAMED_EXPORT else self._claims
        return pair_near_misses(unmatched, self._doubts, set(self._matched_sides(indexes)), claims)

    def _matched_sides(self, indexes: Iterable[int]) -> list[SideName]:
        """Return the sides of earlier calls that the given CDRs have been matched with."""
        return [
            _side_name(direction, match.original)
            for index in indexes
            for direction, match in self._matches.get(index, {}).items()
        ]

    def _note_claims(self, indexes: Sequence[int]) -> None:
        """Prepare to store which earlier side each doubtful CDR may repeat, so that no later CDR is held for it too."""
        claims = self._claims
        rows_by_index = {}
        taken_sides = self._matched_sides(indexes)
        for index in indexes:
            suspect = self._doubts.get(index)
            if suspect is None:
                continue
            call_match = self.find(index)
            if call_match is None or not call_match.doubt:
                # All its sides are accounted for, so it is not held after all.
                continue
            if index in claims.before and self._is_separate(index):
                # It was held before, and a person has decided that it is a further call.
                continue

            # If the CDR has a side that is neither delivered nor claimed, discarding it must still record that side.
            covered = call_match.directions.union(_DIRECTIONS[side_number] for side_number, _ in suspect.sides)
            has_other_side = not covered.issuperset(self._named_sides(index))
            documents = self._documents_of(index)
            rows_by_index[index] = claims.rows_of(index, suspect, documents, has_other_side=has_other_side)

            # A claim without a rank is not exclusive: the call may account for several such CDRs.
            if suspect.rank is not None:
                taken_sides += suspect.sides

        # Stored claims on the sides that this step has taken lapse, unless they rest on the Call-ID or have no rank.
        self._savers.append(partial(claims.save, held=rows_by_index, lapsed=claims.outranked_by(taken_sides)))

    def _named_sides(self, index: int) -> Holders:
        """Return, by direction, the partners that the present trunks give a CDR. A side without one is left out."""
        return self._ends.holders_of(self._reads[index].route)

    def _is_separate(self, index: int) -> bool:
        """Return whether a person has decided that a doubtful CDR is a further call."""
        first_document = self._documents_of(index)[0]
        return self._delivered.is_separate(first_document)

    def _find_zone_copies(self, writer: int, indexes: Sequence[int]) -> dict[int, Suspect]:
        """Return the doubts about a writer's CDRs if it repeats another source in a different time zone."""
        finder = ZoneCopyFinder(self.nearby, self._cdrs, writer, self._share_a_partner)
        new = [index for index in indexes if index not in self._matches and not self.nearby.with_call_id(index)]
        shifts = finder.find_shifts(new, self._delivered.zone_comparisons)
        if self._claims.has_any:
            # The last rows of a file may be too few to show the shift again.
            shifts |= self._delivered.doubts.zone_shifts(writer)
        if not shifts:
            return {}

        taken = set(self._matched_sides(indexes))
        leaders = self._leaders_among(new)
        suspects: dict[int, Suspect] = {}
        copies = finder.find_copies([index for index in new if index not in leaders], shifts)
        for copy in sorted(copies, key=lambda copy: copy.gap_ms):
            # A call accounts for only one CDR of a source, so the closest one claims it. ``position`` is its index.
            sides = [side for side in self._free_sides(copy.position, copy.earlier) if side not in taken]
            if sides and copy.position not in suspects:
                suspects[copy.position] = Suspect(Sameness.OTHER_CLOCK, copy.earlier.cdr, sides)
                taken.update(sides)
        return suspects

    def _share_a_partner(self, index: int, earlier: Sighting) -> bool:
        return Side.SAME in self._compare_sides(index, earlier)

    def _free_sides(self, index: int, earlier: Sighting) -> list[SideName]:
        """Return the sides of an earlier call that a CDR has too, and that no other CDR of its writer accounts for."""
        writer = self._cdrs[index].writer
        named = self._named_sides(index)
        sides = []
        for direction, original in self._originals_of(index, earlier).items():
            side = _side_name(direction, original)
            is_matched = any(other.cdr.writer == writer for other in self.nearby.cdrs_of_side(original, direction))
            # Only a claim by Call-ID or by time zone keeps the side. One by similar times is weaker, and gives way.
            if direction in named and not is_matched and not self._claims.is_claimed(side, BY_SOURCE):
                sides.append(side)
        return sides

    def _match_with_other_sources(self, indexes: Sequence[int]) -> list[NearMiss]:
        """Match a writer's CDRs one to one with other sources' calls, and return the pairs that are in doubt."""
        source = self._cdrs[indexes[0]].source
        similar = self.nearby.similar_in_other_sources(source, indexes)
        leaders = self._leaders_among(list(similar))
        self._learn_shared_call_ids(similar)
        # A CDR that has a leader is left out, so that it does not compete with it for the earlier call.
        candidates = {index: self._candidates_of(index, similar[index]) for index in similar if index not in leaders}

        # The supplier's side comes first, because its match can rule out one of the customer's side.
        for direction in (OUTGOING, INCOMING):
            same_by_index: dict[int, dict[Sighting, _Candidate]] = {}
            distances: dict[int, dict[Sighting, Distance]] = {}
            for index, by_direction in candidates.items():
                if direction == OUTGOING or not self._repeats_failed_attempt(index):
                    by_original = _closest_that_are_same(by_direction[direction])
                    same_by_index[index] = by_original
                    distances[index] = {original: candidate.distance for original, candidate in by_original.items()}

            for index, original in match_one_to_one(distances).items():
                self._matches[index][direction] = same_by_index[index][original]

        return [
            self._near_miss(index, direction, candidate)
            for index, by_direction in candidates.items()
            for direction in _DIRECTIONS
            for candidate in by_direction[direction]
            if candidate.verdict.is_doubt
        ]

    def _near_miss(self, index: int, direction: str, candidate: _Candidate) -> NearMiss:
        side = _side_name(direction, candidate.original)
        return NearMiss(index, self._cdrs[index], candidate.earlier.cdr, side, candidate.verdict, candidate.distance)

    def _repeats_failed_attempt(self, index: int) -> bool:
        """Return whether the supplier's side of a CDR shows that another CDR has the customer's call."""
        match = self._matches.get(index, {}).get(OUTGOING)
        return match is not None and match.earlier.cdr.is_attempt

    def _learn_shared_call_ids(self, similar: Mapping[int, Sequence[Sighting]]) -> None:
        """Note the pairs of layouts that have given a call the same Call-ID.

        Between such layouts, different Call-IDs are evidence of different calls.
        """
        for index, sightings in similar.items():
            cdr = self._cdrs[index]
            if not cdr.call_id_form:
                continue
            for earlier in sightings:
                if cdr.call_id == earlier.cdr.call_id and abs(cdr.setup_ms - earlier.cdr.setup_ms) <= NEAR_MS:
                    self._shared_ids.add(_pair_of_layouts(cdr, earlier.cdr))

    def _leaders_among(self, indexes: Sequence[int]) -> dict[int, int]:
        """Return the index of the leader of each CDR that repeats another of the given ones. Leaders are no keys."""
        leaders = dict[int, int]()
        firsts_by_key = defaultdict[int, list[int]](list)
        for index in filter(self.nearby.may_repeat_in_step, indexes):
            cdr = self._cdrs[index]
            with_same_call_id = (first for key in keys_of_copies(cdr) for first in firsts_by_key.get(key, ()))
            for first in with_same_call_id:
                if self._are_one_call(index, first):
                    leaders[index] = first
                    break
            else:
                firsts_by_key[cdr.key].append(index)
        return leaders

    def _are_one_call(self, index: int, earlier_index: int) -> bool:
        """Return whether two CDRs of the step describe the same call."""
        earlier = self._cdrs[earlier_index]
        sides = self._ends.compare(self._reads[index], self._cdrs[index], earlier, self._named_sides(earlier_index))
        return compare(self.nearby.as_in_slot_of(index, earlier), earlier, sides) is Sameness.SAME

    def _candidates_of(self, index: int, similar: Iterable[Sighting]) -> defaultdict[str, list[_Candidate]]:
        """Return, for each side of a CDR that its own source has not delivered, the calls that it may repeat."""
        candidates = defaultdict[str, list[_Candidate]](list)
        accounted_for = self._find_in_own_source(index).directions.union(self._matches.get(index, ()))
        wanted = self._named_sides(index).keys() - accounted_for
        if not wanted:
            return candidates

        ruled_out = self._ruled_out(index)
        for earlier in similar:
            cdr = self.nearby.as_in_slot_of(index, earlier.cdr)
            share_call_ids = _pair_of_layouts(cdr, earlier.cdr) in self._shared_ids
            verdict = compare(cdr, earlier.cdr, self._compare_sides(index, earlier), share_call_ids=share_call_ids)
            if verdict is Sameness.DIFFERENT:
                continue

            for direction, original in self._originals_of(index, earlier).items():
                # A source has each side once, so a second CDR like it is another call.
                is_taken = any(
                    other.cdr.source == cdr.source for other in self.nearby.cdrs_of_side(original, direction)
                )
                if direction in wanted and not is_taken and original.name not in ruled_out:
                    candidates[direction].append(_Candidate(earlier, original, verdict, distance(cdr, earlier.cdr)))
        return candidates

    def _ruled_out(self, index: int) -> set[CdrName]:
        """Return the earlier CDRs of which a person has decided that a CDR does not repeat them."""
        claimed = [claim.claimed for claim in self._claims.before.get(index, ())]
        return {name for _, name in claimed} if claimed and self._is_separate(index) else set()

    def find(self, index: int) -> CallMatch | None:
        """Return what is known of a CDR's call; None if no earlier CDR has anything to do with it."""
        if index not in self._matches and index not in self._doubts and not self.nearby.with_call_id(index):
            return None

        call_match = self._find_in_own_source(index)
        named = self._named_sides(index)

        # Add the sides that were matched in other sources.
        for direction, candidate in self._matches.get(index, {}).items():
            self._add_side(call_match, direction, candidate.original)
            call_match.originals[direction] = candidate.original.name
            # The earlier CDR may also have a side that this one leaves open. Another CDR may still repeat that side,
            # so it counts as delivered, but is not entered in ``originals``.
            for other_direction, original in self._originals_of(index, candidate.earlier).items():
                if other_direction not in named:
                    self._add_side(call_match, other_direction, original)

        if call_match.directions.issuperset(named):
            # Every side is accounted for, so nothing new could be billed.
            call_match.doubt = None
        elif index in self._doubts:
            suspect = self._doubts[index]
            call_match.doubt = Doubt(suspect.verdict, self._cdrs[index], suspect.earlier)
        return call_match

    def _find_in_own_source(self, index: int) -> CallMatch:
        """Return what the earlier CDRs of a CDR's own source show. Within a source, only the Call-ID links two CDRs."""
        call_match = CallMatch()
        cdr = self._cdrs[index]
        for earlier in self.nearby.with_call_id(index):
            if earlier.cdr.source != cdr.source:
                continue

            comparable = self.nearby.as_in_slot_of(index, earlier.cdr)
            sides = self._compare_sides(index, earlier)
            verdict = compare(comparable, earlier.cdr, sides)
            if verdict.is_doubt:
                call_match.doubt = Doubt(verdict, cdr, earlier.cdr)
            elif verdict is Sameness.SAME:
                if earlier not in call_match.cdrs:
                    call_match.cdrs.append(earlier)
                self._add_sides(call_match, index, earlier, _DIRECTIONS)
            elif is_other_branch(comparable, earlier.cdr, sides):
                # A forked call was answered twice. The partners that both branches have are billed for the first only.
                shared = [direction for direction, side in zip(_DIRECTIONS, sides, strict=True) if side is Side.SAME]
                self._add_sides(call_match, index, earlier, shared)
        return call_match

    def _add_sides(self, call_match: CallMatch, index: int, earlier: Sighting, directions: Sequence[str]) -> None:
        """Note that a CDR repeats those sides of an earlier one that are in ``directions``."""
        for direction, original in self._originals_of(index, earlier).items():
            if direction in directions:
                self._add_side(call_match, direction, original)
                # A CDR that was sent again finds itself, and is not its own copy.
                if original.name != name_of(self._cdrs[index]):
                    call_match.originals.setdefault(direction, original.name)

    def _add_side(self, call_match: CallMatch, direction: str, original: Sighting) -> None:
        """Note that a side has been delivered, and add its original and all its copies to the call's CDRs."""
        call_match.directions.add(direction)
        for sighting in self.nearby.cdrs_of_side(original, direction):
            if sighting not in call_match.cdrs:
                call_match.cdrs.append(sighting)

    def _originals_of(self, index: int, earlier: Sighting) -> dict[str, Sighting]:
        """Return, for each side of an earlier CDR, the CDR from which it was first delivered."""
        call = self._reads[index].call
        # It is the original of the sides that it delivered, except those at which it repeated another CDR.
        delivered = {
            end.direction: earlier for passage in earlier.passages for _, end in self._ends.routes_in(passage, call)
        }
        return delivered | self.nearby.originals_of(earlier)

    def _holders_of(self, index: int, earlier: Sighting) -> Holders:
        """Return, by direction, all who have had a side of an earlier call from any of its CDRs."""
        holders = defaultdict[str, list[Holder]](list)
        call = self._reads[index].call
        for direction, original in self._originals_of(index, earlier).items():
            for sighting in self.nearby.cdrs_of_side(original, direction):
                for passage in sighting.passages:
                    routes = self._ends.routes_in(passage, call)
                    holders[direction] += [
                        Holder(route.partner, end.trunk) for route, end in routes if end.direction == direction
                    ]
        return holders

    def _compare_sides(self, index: int, earlier: Sighting) -> Sides:
        """Return how the partners of a CDR compare with those of an earlier call, at each side."""
        return self._ends.compare(self._reads[index], self._cdrs[index], earlier.cdr, self._holders_of(index, earlier))

    def generation_for(self, index: int, delivery: Delivery, call_match: CallMatch) -> int:
        """Return the generation that keeps a new record from being taken for that of another call.

        A generation is added to the Call-ID in the record key. It is 0 unless the account has a different call with
        the same Call-ID that could be confused with this one. It is then one more than the highest of such calls.
        """
        if not delivery.routes:
            # Calls without a partner are not matched, so only their record keys can show that they are repeats.
            return 0

        used_generations = []
        for earlier in self.nearby.with_call_id(index):
            rivals = [passage.delivery for passage in earlier.passages if _have_one_account(passage.delivery, delivery)]
            if rivals and earlier not in call_match.cdrs:
                cdr = self.nearby.as_in_slot_of(index, earlier.cdr)
                sides = self._compare_sides(index, earlier)
                if needs_generation(cdr, earlier.cdr, sides, is_own_account=bool(delivery.account)):
                    used_generations += [rival.generation for rival in rivals]
        return max(used_generations, default=-1) + 1

    def is_wanted_later(self, index: int) -> bool:
        """Return whether a later CDR of the step may repeat this one, which must then be added to ``nearby``."""
        nearby = self.nearby
        return len(nearby.indexes_by_writer) > 1 or nearby.may_repeat_in_step(index)

    def sighting_of(self, index: int, deliveries: Iterable[Delivery], call_match: CallMatch | None) -> Sighting | None:
        """Return what there is to remember of a CDR, given the deliveries that were not made for its call before."""
        read = self._reads[index]
        passages = [self._ends.passage_of(delivery, read) for delivery in deliveries]
        originals = call_match.originals if call_match else {}
        return Sighting(self._cdrs[index], passages, originals) if passages or originals else None

    def save(self, db: sqlite3.Connection, sightings: Sequence[Sighting]) -> None:
        """Remember CDRs, in the open transaction of ``db``."""
        self._delivered.save(db, sightings, self._shared_ids)

        compared_layouts = {
            (layout_of(self._cdrs[index].writer), layout_of(candidate.earlier.cdr.writer))
            for index, by_direction in self._matches.items()
            for candidate in by_direction.values()
        }
        self._delivered.mark_compared(db, compared_layouts)

        # The savers refer to this object, and that cycle would keep the step's calls in memory.
        savers = self._savers
        self._savers = []
        for save in savers:
            save(db)


def _closest_that_are_same(candidates: Iterable[_Candidate]) -> dict[Sighting, _Candidate]:
    """Return the closest CDR of each earlier call that the rule takes for the same, by the call's first CDR."""
    # In the dictionary, a closer candidate overwrites a farther one with the same original.
    farthest_first = sorted(candidates, key=lambda candidate: candidate.distance, reverse=True)
    return {candidate.original: candidate for candidate in farthest_first if candidate.verdict is Sameness.SAME}


def _side_name(direction: str, original: Sighting) -> SideName:
    return _DIRECTIONS.index(direction), original.name


def _have_one_account(delivery: Delivery, other: Delivery) -> bool:
    """Return whether two deliveries go to the same chain, for at least one common partner."""
    return delivery.chain == other.chain and not set(delivery.partners).isdisjoint(other.partners)


def _pair_of_layouts(cdr: Fingerprint, other: Fingerprint) -> tuple[int, int]:
    return min(cdr.layout, other.layout), max(cdr.layout, other.layout)
