"""Decides where a CDR goes if the router has passed on its call before.

The obvious way, to route every CDR by the present trunks and let the chains drop duplicates, would bill calls twice.
A chain recognises a CDR only by its record key. It cannot know that another partner has the call, nor that a row of
an export describes a call that the platform has already reported.

Terms:

- A *step* is one batch of the router's work. Its calls are named by their index in that batch.
- A call has two *sides*: the customer's (incoming) and the supplier's (outgoing). Each has at most one partner.
- A ``Delivery`` gives a call to one chain, for some of its partners. A ``CallRoute`` is the partner, direction and
  trunk at one side. A ``Route`` is the plan for a whole call: its deliveries, and the partners that it waits for.
- A *repeat* is a CDR of a call that was delivered before. ``CallMatcher`` recognises it; this module routes it.
- A *held* call waits in the router, for example until its trunk is assigned, and takes part in later steps again.
- A *retired* chain takes no more calls, but its vault can still be searched.
- A *generation* is a number that is added to the Call-ID in a record key, so that a chain does not take a further
  call with the same Call-ID for a duplicate.

Example. The platform reports a call from customer A to supplier B, and it is delivered for both. B's trunk is then
assigned to C.

1. The platform sends the CDR again. It has the same record key, so it goes to A and B again, and not to C. Their
   chains record it if the first CDR was lost or rejected there, and otherwise count a duplicate.
2. An export has a row for the call. It has another record key, so the chains would record it. It goes nowhere.
3. Had the platform's CDR named only A, the row would go to the supplier's side alone, by the present trunks.

The router uses a new ``RepeatFinder`` for each step, in this order:

1. ``look_up`` reads what is known of all the step's calls.
2. For each call, ``route_of`` returns its route if it is a repeat, and ``note`` is told where it will go.
3. ``begin_deliveries`` stores these plans, before any chain gets a call.
4. ``save`` remembers the deliveries, in the commit that ends the step.

Invariants:

- A side that a partner has keeps that partner, unless the call was withdrawn from it.
- A call that may be in a vault which cannot be searched is held, not delivered.

After a crash between 3 and 4, a chain may or may not have the calls. The router reads the same CDRs again, finds the
plans of the *interrupted* step, and sends the calls to the same chains.

Source: docs/operate/duplicates.md.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import repeat
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.duplicates.call_ends import CallEnds
from ledgerd.carrier.mediation.duplicates.call_matcher import CallMatch, CallMatcher
from ledgerd.carrier.mediation.duplicates.chain_vaults import ChainVaults
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.duplicates.interrupted_steps import InterruptedSteps
from ledgerd.carrier.mediation.duplicates.same_call import Doubt, Sameness
from ledgerd.carrier.mediation.duplicates.sightings import Sighting, name_of
from ledgerd.carrier.mediation.duplicates.vault_search import Recover, VaultSearch
from ledgerd.carrier.mediation.routed_calls.examination import ReadCall
from ledgerd.carrier.mediation.routed_calls.fingerprint import PLATFORM, Fingerprint
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.mediation.routed_calls.table import Delivery, Route, RoutingTable
from ledgerd.cdr.platforms.leg_direction import INCOMING
from ledgerd.cdr.rows.export_ids import is_identical_row
from ledgerd.records.partners.call_routes import CallRoute, talk_seconds


@dataclass(frozen=True, slots=True)
class EarlierCalls:
    """Where the router finds the calls that it has passed on."""

    delivered: DeliveredCalls
    """The fingerprints of earlier CDRs, with the deliveries that were made for each."""
    interrupted: InterruptedSteps
    """The plans of steps that were begun but not committed."""
    vaults: ChainVaults
    """The chains' own vaults, which also have calls that the router does not remember."""
    recover: Recover
    """Reads a call from the CDR that a chain's vault has stored."""
    read_in_full: Callable[[Iterable[str]], None]
    """Asks for fingerprints of all calls of the named chains; see ``ForgottenCalls.read_in_full``."""


class StepCall(msgspec.Struct, gc=False):
    """A new or held call of a step."""

    routed: RoutedCall
    """The call's documents and its progress. ``sent`` has the partners that got it in earlier steps, and ``number``
    is its row if it is held, else 0."""
    read: ReadCall
    """The parsed call, with the route that the present trunks give it."""
    cdr: Fingerprint
    """The times and hashes by which the call is compared with earlier ones."""


class _History(NamedTuple):
    """Where a call has gone before."""

    deliveries: list[Delivery]
    """The earlier deliveries that are safe to make again, because the chain will recognise the present CDR."""
    recorded: list[CallRoute]
    """The routes of its other records. The CDR must not go there, because it would be recorded again."""


class RepeatFinder:
    """Finds the repeats among the calls of one step, given by their index. Methods block, and raise StoreError.

    Attributes:
        vaults: the searches in the chains' vaults.
    """

    def __init__(self, earlier: EarlierCalls, table: RoutingTable, running: Collection[str], now_ms: int) -> None:
        """Prepare for one step. ``running`` has the names of the chains that can take calls."""
        self._earlier = earlier
        self._table = table
        self._running = running
        self._now_ms = now_ms
        self._ends = CallEnds(table, earlier.delivered.keys.cdrs)
        self.vaults = VaultSearch(earlier.vaults, earlier.recover, earlier.delivered.keys, self._ends)
        self._calls: Sequence[StepCall] = ()
        self._matcher: CallMatcher
        """``look_up`` creates the matcher, unless the step has no calls."""
        self._matches: dict[int, CallMatch] = {}
        """What the matcher knows of each call that ``route_of`` has treated as a possible repeat, by index."""
        self._repeated: dict[int, set[str]] = {}
        """The partners that get a call again, by the call's index."""
        self._planned: list[tuple[Fingerprint, Delivery]] = []
        """The deliveries that the step is about to make, each with its CDR."""

    def look_up(self, calls: Sequence[StepCall]) -> Iterable[int]:
        """Read what is known of the step's calls; return their indexes in the order in which to route them."""
        if not calls:
            return ()
        self._calls = calls
        self._earlier.interrupted.refresh()
        self._matcher = CallMatcher(
            self._earlier.delivered,
            self._ends,
            reads=[call.read for call in calls],
            cdrs=[call.cdr for call in calls],
            # Not a method, because that cycle would keep the step's calls in memory.
            documents_of=partial(_documents_of, calls),
        )
        self._search_vaults()
        self._wait_for_earlier_releases()
        return self._matcher.in_order()

    def _search_vaults(self) -> None:
        """Look for the calls in the vaults of retired chains, and of chains whose calls the router may not remember."""
        calls_by_chain = defaultdict[str, dict[int, tuple[ReadCall, Fingerprint]]](dict)
        for index, call in enumerate(self._calls):
            chains = self._earlier.vaults.earlier_chains(call.read.call)

            # A running chain recognises a repeat when it gets it. A retired one gets nothing, so its vault must tell.
            sightings = self._matcher.nearby.with_call_id(index)
            if sightings:
                used_chains = (passage.delivery.chain for sighting in sightings for passage in sighting.passages)
                chains = chains.union(filter(self._is_retired, used_chains))
            interrupted = self._earlier.interrupted.deliveries_of(call.cdr)
            if interrupted:
                chains = chains.union(delivery.chain for delivery in interrupted if self._is_retired(delivery.chain))

            # A held call that was delivered before needs no search unless it now goes somewhere else too.
            if chains and (call.read.route.deliveries or not call.routed.sent):
                for chain in chains:
                    calls_by_chain[chain][index] = call.read, call.cdr

        for chain, calls in calls_by_chain.items():
            self.vaults.search(chain, self._table, calls)

    def _wait_for_earlier_releases(self) -> None:
        """Hold the calls that a former chain may have from another source, until its records have been read.

        Its calls have no fingerprints, and a vault is searched by record key, which misses a copy from another
        source. The fingerprints are computed only when such a call arrives: most carriers never import so far back.
        """
        vaults = self._earlier.vaults
        chains_by_index = dict[int, frozenset[str]]()
        searched_in_vain = self.vaults.searched.difference(self.vaults.recorded)
        for index in searched_in_vain:
            call = self._calls[index]
            # Platforms send the calls that were in progress during the upgrade. These are new.
            may_be_copy = call.cdr.source != PLATFORM or call.read.call.end_ms < vaults.began_ms
            if not (may_be_copy and call.cdr.is_answered):
                continue
            is_known_to_router = call.routed.sent or self._matcher.nearby.with_call_id(index)
            if not is_known_to_router:
                chains_by_index[index] = vaults.chains_before_beginning(call.read.call)

        self._earlier.read_in_full(frozenset[str]().union(*chains_by_index.values()))
        for index, chains in chains_by_index.items():
            if not chains.isdisjoint(vaults.unread):
                self.vaults.undecided.add(index)

    def route_of(self, index: int) -> Route | Doubt | None:
        """Decide how a call is routed, in view of earlier ones.

        This is not only a query. For a repeat, it notes the match in ``_matches`` and the earlier partners in
        ``_repeated``, and ``_route_of_repeat`` sets ``is_repeat`` and ``repeated_for`` of the ``RoutedCall``.

        Returns:
            None if the route by the present trunks stands, as for any new call; a ``Doubt`` if a person has to decide
            whether the CDR is a duplicate; otherwise the route to use instead.
        """
        call = self._calls[index]

        # Three places may know the call: the router's memory, an interrupted step, and a chain's vault.
        match = self._matcher.find(index)
        if index in self.vaults.doubts and not (match and match.cdrs):
            # No remembered CDR matches, but the call resembles a record whose CDR was erased.
            match = CallMatch(doubt=self.vaults.doubts[index])
        interrupted = self._earlier.interrupted.deliveries_of(call.cdr)
        may_be_in_vault = index in self.vaults.recorded or index in self.vaults.undecided
        is_new = not (match or interrupted or may_be_in_vault)
        if is_new and self._is_unconfirmed_copy(call):
            return Doubt(Sameness.IDENTICAL_ROW, call.cdr, call.cdr)
        if is_new or call.read.call.stream is not None:
            return None

        match = match or CallMatch()
        # If a chain may already have this very CDR, it is too late to ask about it.
        is_too_late_to_ask = bool(interrupted) or may_be_in_vault
        _, first_document = call.routed.documents[0]
        # A CDR is "separate" once a person has chosen to record it as a further call.
        if match.doubt and not is_too_late_to_ask and not self._earlier.delivered.is_separate(first_document):
            return match.doubt
        self._matches[index] = match

        history = self._history_of(index, match)
        earlier_partners = _partners_in(history.deliveries)
        # If only an interrupted step is ahead of this CDR, it is no duplicate: its first delivery is being resumed.
        is_resumed = bool(interrupted) and earlier_partners <= call.routed.sent and not history.recorded
        history.deliveries.extend(interrupted)

        # From here on, None means that the earlier deliveries change nothing, and not that the call is new.
        route = self._route_of_repeat(index, history, is_resumed=is_resumed)
        if route is not None and not is_resumed:
            self._repeated[index] = earlier_partners & call.routed.repeated_for
        route = self._with_generations(index, route, match)

        if index in self.vaults.undecided:
            # It waits until the vault that may have it can be searched.
            route = route or call.read.route
            return route.held_for(_partners_in(route.deliveries))
        return route

    def _is_unconfirmed_copy(self, call: StepCall) -> bool:
        """Return whether a row is identical to an earlier one of its file, and nobody has said that it is a call."""
        if not (call.cdr.is_export and is_identical_row(call.read.call.raw)) or call.routed.number:
            return False
        delivered = self._earlier.delivered
        _, document = call.routed.documents[0]
        return not (delivered.is_separate(document) or delivered.has_identical_calls(call.cdr.layout))

    def _history_of(self, index: int, match: CallMatch) -> _History:
        """Sort a call's earlier deliveries into those that its present CDR may repeat, and those that it must avoid."""
        call = self._calls[index]
        history = _History(deliveries=[], recorded=list(self.vaults.recorded.get(index, ())))
        for earlier in match.cdrs:
            has_same_key = call.cdr.has_record_key_of(earlier.cdr)
            # A passage is a remembered delivery. Its ends say at which side of the call each of its routes was.
            for passage in earlier.passages:
                delivery = passage.delivery
                ends = self._ends.routes_in(passage, call.read.call)
                matched_routes = [route for route, end in ends if end.direction in match.directions]
                # A delivery without ends is that of a call without a partner.
                is_relevant = matched_routes or not ends
                # A vault is searched by the record key of the first generation only.
                is_untraceable = delivery.generation and self._is_retired(delivery.chain)
                if has_same_key and is_relevant and not is_untraceable:
                    history.deliveries.append(delivery)
                elif matched_routes:
                    withdrawn = self._withdrawn_from(earlier.cdr.setup_ms, earlier.cdr.seconds)
                    history.recorded.extend(route for route in matched_routes if route.partner not in withdrawn)

        # An attempt is a try that failed at one supplier, after which the switch tried another.
        if not call.cdr.is_attempt and any(earlier.cdr.is_attempt for earlier in match.cdrs):
            # The row does not show that another attempt followed. The customer's call has a CDR of its own.
            history.recorded.extend(call.read.route.routes)
        return history

    def _route_of_repeat(self, index: int, history: _History, *, is_resumed: bool) -> Route | None:
        """Return a route that repeats the earlier deliveries, and follows the present trunks only at the other side.

        Returns None if the history adds nothing to what the call itself knows. Otherwise this also sets ``is_repeat``
        and ``repeated_for`` of the ``RoutedCall``.

        is_resumed: whether an interrupted step made the deliveries, so that the call was not counted or held yet.
        """
        routed = self._calls[index].routed
        read = self._calls[index].read
        repeatable = dict.fromkeys(
            _with_trunks(delivery, read.route.routes)
            for delivery in history.deliveries
            if not self._is_retired(delivery.chain)
        )
        # No earlier delivery can be repeated, and none has to be avoided.
        if not repeatable and not history.recorded:
            return None

        # Who has the call? A partner from which it was withdrawn counts as if it had never had it.
        withdrawn = self._withdrawn_from(read.call.setup_ms, talk_seconds(read.call))
        recorded = [route for route in history.recorded if route.partner not in withdrawn]
        kept = [delivery for delivery in repeatable if not withdrawn.issuperset(delivery.partners)]
        # Two steps may have delivered one side each, and the second delivery then has both routes.
        kept.sort(key=lambda delivery: len(delivery.routes))
        recorded_for = {route.partner for route in recorded}
        served = (recorded_for | _partners_in(kept)) - withdrawn
        # The call itself already knows of all these partners, as a held one may, or none of them is left.
        if served <= routed.sent:
            return None

        # Those partners keep their sides. The present trunks decide only a side that has no partner yet.
        kept_routes = [route for delivery in kept for route in delivery.routes if route.partner not in withdrawn]
        known_ends = self._one_for_each_side([*recorded, *kept_routes], read)
        route = self._route_of_other_side(read, known_ends, served | routed.sent)

        # The earlier deliveries are made again. Where the chain does not run, the call waits for it.
        again = _to_repeat(kept, left_out=routed.sent | recorded_for)
        stopped = [delivery for delivery in again if delivery.chain not in self._running]
        running = [delivery for delivery in again if delivery.chain in self._running]

        routed.is_repeat = not is_resumed
        routed.repeated_for = frozenset(served)
        is_held = is_resumed or self._is_held_for_unknown_side(index, known_sides=len(known_ends))
        return route._replace(
            deliveries=(*running, *route.deliveries),
            waits_for=route.waits_for | _partners_in(stopped),
            is_open=route.is_open and is_held,
            unknown_side=route.unknown_side if is_held else "",
        )

    def _one_for_each_side(self, routes: Iterable[CallRoute], read: ReadCall) -> list[CallRoute]:
        """Return the last route at each side of a call, the customer's first."""
        by_direction = {self._ends.direction_of(route, read.call): route for route in routes}
        return [by_direction[side] for side in sorted(by_direction, key=lambda side: side != INCOMING)]

    def _route_of_other_side(self, read: ReadCall, known_ends: Sequence[CallRoute], served: set[str]) -> Route:
        """Return a route with a call's earlier partners, which delivers it only to a side that has none."""
        route = read.route
        has_both_ends = len(known_ends) == 2
        has_same_partners = [end.partner for end in known_ends] == [present.partner for present in route.routes]
        if not (has_both_ends and has_same_partners):
            route = self._table.route(read.call, read.trunks, self._now_ms, served, known_ends)
        return route._replace(deliveries=(), waits_for=frozenset()) if has_both_ends else route

    def _is_held_for_unknown_side(self, index: int, *, known_sides: int) -> bool:
        """Return whether a repeat is held until the trunk at its other side is assigned.

        One held CDR of a call is enough for each trunk. A copy is therefore held only if it may show a trunk that the
        call's other CDRs do not.
        """
        routed = self._calls[index].routed
        cdr = self._calls[index].cdr
        match = self._matches[index]
        if not match.originals:
            # The CDR repeats no other CDR, but was itself sent twice. The one that is already held stays held, even
            # if its repeat has overtaken it, because that one was not held as well.
            return bool(routed.sent or routed.number)

        # A held CDR may have been remembered itself, and must not be compared with that entry.
        others = [earlier.cdr for earlier in match.cdrs if not (routed.number and earlier.name == name_of(cdr))]
        is_only_witness = all(other.source != cdr.source and other.trunks != cdr.trunks for other in others)
        return known_sides < 2 and cdr.is_answered and is_only_witness

    def _with_generations(self, index: int, route: Route | None, match: CallMatch) -> Route | None:
        """Return a call's route with a generation for each new record that needs one; None if nothing is special."""
        call = self._calls[index]
        planned = route or call.read.route
        deliveries = list[Delivery]()
        for delivery in planned.deliveries:
            if call.routed.repeated_for.issuperset(delivery.partners):
                # A repeated delivery keeps its generation, so that the chain recognises its record key.
                deliveries.append(delivery)
            else:
                generation = self._matcher.generation_for(index, delivery, match)
                deliveries.append(delivery._replace(generation=generation))

        with_generations = tuple(deliveries)
        return route if with_generations == planned.deliveries else planned._replace(deliveries=with_generations)

    def _withdrawn_from(self, setup_ms: int, seconds: int) -> set[str]:
        """Return the partners from which a call was withdrawn, given its setup time and its duration."""
        return self._earlier.delivered.withdrawn_from(setup_ms, seconds) if self._has_withdrawals else set()

    @cached_property
    def _has_withdrawals(self) -> bool:
        """Whether any call around the step's was withdrawn. A copy may have been read in another time zone."""
        setups_ms = [call.cdr.setup_ms for call in self._calls]
        return self._earlier.delivered.has_withdrawn(min(setups_ms) - DAY_MS, max(setups_ms) + DAY_MS)

    def _is_retired(self, chain: str) -> bool:
        return chain not in self._running and self._earlier.vaults.is_retired(chain)

    def note(self, index: int, deliveries: Sequence[Delivery]) -> None:
        """Let the later calls of this step find one that is about to be delivered."""
        if index in self._matches or self._matcher.is_wanted_later(index):
            sighting = self._sighting_of(index, deliveries)
            if sighting is not None:
                self._matcher.nearby.add(sighting)
        self._planned += zip(repeat(self._calls[index].cdr), deliveries)

    def _sighting_of(self, index: int, deliveries: Sequence[Delivery]) -> Sighting | None:
        """Return what there is to remember of a CDR, without the deliveries that it only repeats."""
        repeated = self._repeated.get(index)
        if repeated:
            deliveries = [delivery for delivery in deliveries if not repeated.issuperset(delivery.partners)]
        return self._matcher.sighting_of(index, deliveries, self._matches.get(index))

    def begin_deliveries(self) -> None:
        """Durably note where the step's calls are about to go."""
        self._earlier.interrupted.begin(self._planned, self._now_ms)

    def save(self, db: sqlite3.Connection) -> None:
        """Remember what the step has delivered or dropped, in the open transaction of ``db``."""
        if self._calls:
            sightings = (self._sighting_of(index, call.routed.delivered) for index, call in enumerate(self._calls))
            self._matcher.save(db, list(filter(None, sightings)))


def _documents_of(calls: Sequence[StepCall], index: int) -> list[bytes]:
    return [document for _, document in calls[index].routed.documents]


def _partners_in(deliveries: Iterable[Delivery]) -> set[str]:
    return {partner for delivery in deliveries for partner in delivery.partners}


def _to_repeat(deliveries: Iterable[Delivery], left_out: Iterable[str]) -> list[Delivery]:
    """Return the deliveries to make again. Each partner is in one at most, and those of ``left_out`` are in none."""
    again = []
    covered = set(left_out)
    for delivery in deliveries:
        partners = tuple(partner for partner in delivery.partners if partner not in covered)
        if partners and not delivery.is_recorded:
            again.append(delivery._replace(partners=partners))
            covered.update(partners)
    return again


def _with_trunks(delivery: Delivery, present: Sequence[CallRoute]) -> Delivery:
    """Return a remembered delivery with the names of those of its trunks that the call still matches.

    Deliveries are stored without the names of their trunks, which may name a person.
    """
    named_by_nameless = {replace(route, trunk=""): route for route in present}
    routes = tuple(named_by_nameless.get(route, route) for route in delivery.routes)
    return delivery._replace(routes=routes, unreferenced=())
