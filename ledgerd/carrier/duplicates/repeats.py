"""Routes the CDRs of calls that were passed on before, so that the present trunks cannot give them another partner.

A repeat goes only where its call went. That chain's agent records it if the first CDR was lost or rejected there, and
otherwise counts a duplicate. A copy that would get a record of its own, as from an export, goes only to the sides that
its call lacks.

Source: docs/operate/duplicates.md.
"""

from __future__ import annotations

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
from ledgerd.carrier.duplicates.call_ends import CallEnds
from ledgerd.carrier.duplicates.call_matcher import CallMatch, CallMatcher
from ledgerd.carrier.duplicates.chain_vaults import ChainVaults
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.interrupted_steps import InterruptedSteps
from ledgerd.carrier.duplicates.same_call import Doubt
from ledgerd.carrier.duplicates.sightings import Sighting, name_of
from ledgerd.carrier.duplicates.vault_search import Recover, VaultSearch
from ledgerd.carrier.routed_calls.examination import ReadCall
from ledgerd.carrier.routed_calls.fingerprint import PLATFORM, Fingerprint
from ledgerd.carrier.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.routed_calls.table import Delivery, Route, RoutingTable
from ledgerd.intake.cdr.call_routes import CallRoute, talk_seconds
from ledgerd.intake.cdr.platforms.leg_direction import INCOMING


@dataclass(frozen=True, slots=True)
class EarlierCalls:
    """Where the router finds the calls that it has passed on."""

    delivered: DeliveredCalls
    interrupted: InterruptedSteps
    vaults: ChainVaults
    recover: Recover
    read_in_full: Callable[[Iterable[str]], None]
    """As ``ForgottenCalls.read_in_full``."""


class StepCall(msgspec.Struct, gc=False):
    """A new or held call of a step."""

    routed: RoutedCall
    read: ReadCall
    cdr: Fingerprint


class _History(NamedTuple):
    """Where a call has gone before."""

    deliveries: list[Delivery]
    """Those that its present CDR can repeat, because the chain will recognise it."""
    recorded: list[CallRoute]
    """The routes of its other records. The CDR must not go there, because it would be recorded again."""


class RepeatFinder:
    """Finds the repeats among the calls of one step, given by their index. Methods block, and raise StoreError.

    Attributes:
        vaults: the searches in the chains' vaults.
    """

    def __init__(self, earlier: EarlierCalls, table: RoutingTable, running: Collection[str], now_ms: int) -> None:
        """running: the chains that can take calls."""
        self._earlier = earlier
        self._table = table
        self._running = running
        self._now_ms = now_ms
        self._ends = CallEnds(table, earlier.delivered.keys.cdrs)
        self.vaults = VaultSearch(earlier.vaults, earlier.recover, earlier.delivered.keys, self._ends)
        self._calls: Sequence[StepCall] = ()
        self._matcher: CallMatcher
        self._findings: dict[int, CallMatch] = {}
        self._repeated: dict[int, set[str]] = {}
        """By a call's index, the partners that get it again."""
        self._planned: list[tuple[Fingerprint, Delivery]] = []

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
        """Look for the calls in the vaults of chains that cannot recognise them any more, or that came before."""
        wanted = defaultdict[str, dict[int, tuple[ReadCall, Fingerprint]]](dict)
        for index, call in enumerate(self._calls):
            chains = self._earlier.vaults.earlier_chains(call.read.call)
            if sightings := self._matcher.nearby.with_call_id(index):
                used = (passage.delivery.chain for sighting in sightings for passage in sighting.passages)
                chains = chains.union(filter(self._is_retired, used))
            if interrupted := self._earlier.interrupted.deliveries_of(call.cdr):
                chains = chains.union(delivery.chain for delivery in interrupted if self._is_retired(delivery.chain))
            # A held call that was delivered before needs no search unless it now goes somewhere else too.
            if chains and (call.read.route.deliveries or not call.routed.sent):
                for chain in chains:
                    wanted[chain][index] = call.read, call.cdr
        for chain, calls in wanted.items():
            self.vaults.search(chain, self._table, calls)

    def _wait_for_earlier_releases(self) -> None:
        """Hold the calls that release 1.2.0 may have recorded from another source, until its records have been read."""
        vaults = self._earlier.vaults
        chains_by_index = dict[int, frozenset[str]]()
        for index in self.vaults.searched.difference(self.vaults.recorded):
            call = self._calls[index]
            # Platforms send the calls that were in progress during the upgrade. These are new.
            is_late = call.cdr.source != PLATFORM or call.read.call.end_ms < vaults.began_ms
            if is_late and call.cdr.is_answered and not (call.routed.sent or self._matcher.nearby.with_call_id(index)):
                chains_by_index[index] = vaults.chains_before_beginning(call.read.call)
        self._earlier.read_in_full(frozenset[str]().union(*chains_by_index.values()))
        for index, chains in chains_by_index.items():
            if not chains.isdisjoint(vaults.unread):
                self.vaults.undecided.add(index)

    def route_of(self, index: int) -> Route | Doubt | None:
        """Return the route of a call that has to do with an earlier one, or the doubt about it; None for any other."""
        call = self._calls[index]
        finding = self._matcher.find(index)
        if index in self.vaults.doubts and not (finding and finding.cdrs):
            finding = CallMatch(doubt=self.vaults.doubts[index])
        interrupted = self._earlier.interrupted.deliveries_of(call.cdr)
        is_in_vault = index in self.vaults.recorded or index in self.vaults.undecided
        if not (finding or interrupted or is_in_vault) or call.read.call.stream is not None:
            return None

        finding = finding or CallMatch()
        # If a chain may already have this very CDR, it is too late to ask about it.
        is_decided = bool(interrupted) or is_in_vault
        _, first_document = call.routed.documents[0]
        if finding.doubt and not is_decided and not self._earlier.delivered.is_separate(first_document):
            return finding.doubt
        self._findings[index] = finding

        history = self._history_of(index, finding)
        had_it = _partners_in(history.deliveries)
        is_resumed = bool(interrupted) and had_it <= call.routed.sent and not history.recorded
        history.deliveries.extend(interrupted)
        route = self._route_of_repeat(index, history, is_resumed=is_resumed)
        if route is not None and not is_resumed:
            self._repeated[index] = had_it & call.routed.repeated_for
        route = self._with_generations(index, route, finding)
        if index in self.vaults.undecided:
            # It waits until the vault that may have it can be searched.
            route = route or call.read.route
            return route.held_for(_partners_in(route.deliveries))
        return route

    def _history_of(self, index: int, finding: CallMatch) -> _History:
        call = self._calls[index]
        history = _History(deliveries=[], recorded=list(self.vaults.recorded.get(index, ())))
        for earlier in finding.cdrs:
            has_same_key = call.cdr.has_record_key_of(earlier.cdr)
            for passage in earlier.passages:
                delivery = passage.delivery
                ends = self._ends.routes_in(passage, call.read.call)
                routes = [route for route, end in ends if end.direction in finding.directions]
                # A vault is searched by the record key of the first generation only.
                is_untraceable = delivery.generation and self._is_retired(delivery.chain)
                if has_same_key and (routes or not ends) and not is_untraceable:
                    history.deliveries.append(delivery)
                elif routes:
                    withdrawn = self._withdrawn_from(earlier.cdr.setup_ms, earlier.cdr.seconds)
                    history.recorded.extend(route for route in routes if route.partner not in withdrawn)
        if not call.cdr.is_attempt and any(earlier.cdr.is_attempt for earlier in finding.cdrs):
            # The row does not show that another attempt followed. The customer's call has a CDR of its own.
            history.recorded.extend(call.read.route.routes)
        return history

    def _route_of_repeat(self, index: int, history: _History, *, is_resumed: bool) -> Route | None:
        """Return a route that repeats the deliveries, and follows the present trunks only at the other side.

        is_resumed: an interrupted step made them, so the call has not been counted or held yet.
        """
        routed = self._calls[index].routed
        read = self._calls[index].read
        distinct = dict.fromkeys(
            _with_trunks(delivery, read.route.routes)
            for delivery in history.deliveries
            if not self._is_retired(delivery.chain)
        )
        if not distinct and not history.recorded:
            return None

        # A partner from which the call was withdrawn counts as if it had never had it.
        withdrawn = self._withdrawn_from(read.call.setup_ms, talk_seconds(read.call))
        recorded = [route for route in history.recorded if route.partner not in withdrawn]
        kept = [delivery for delivery in distinct if not withdrawn.issuperset(delivery.partners)]
        # Two steps may have delivered one side each, and the second delivery then has both routes.
        kept.sort(key=lambda delivery: len(delivery.routes))
        recorded_for = {route.partner for route in recorded}
        served = (recorded_for | _partners_in(kept)) - withdrawn
        if served <= routed.sent:
            return None

        kept_routes = [route for delivery in kept for route in delivery.routes if route.partner not in withdrawn]
        known_ends = self._one_for_each_side([*recorded, *kept_routes], read)
        route = self._route_of_other_side(read, known_ends, served | routed.sent)
        again = _to_repeat(kept, routed.sent | recorded_for)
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
        """Return whether a repeat waits for its unassigned trunk. One CDR of the call is enough for each trunk."""
        routed = self._calls[index].routed
        cdr = self._calls[index].cdr
        finding = self._findings[index]
        if not finding.originals:
            # A held CDR is the first even if its repeat has overtaken it, because that one was not held as well.
            return bool(routed.sent or routed.number)
        # A held CDR may have been remembered itself.
        others = [earlier.cdr for earlier in finding.cdrs if not (routed.number and earlier.name == name_of(cdr))]
        is_only_witness = all(other.source != cdr.source and other.trunks != cdr.trunks for other in others)
        return known_sides < 2 and cdr.is_answered and is_only_witness

    def _with_generations(self, index: int, route: Route | None, finding: CallMatch) -> Route | None:
        """Return a call's route with a generation for each new record that needs one; None if nothing is special."""
        call = self._calls[index]
        planned = route or call.read.route
        deliveries = tuple(
            delivery
            if call.routed.repeated_for.issuperset(delivery.partners)
            else delivery._replace(generation=self._matcher.generation_for(index, delivery, finding))
            for delivery in planned.deliveries
        )
        return route if deliveries == planned.deliveries else planned._replace(deliveries=deliveries)

    def _withdrawn_from(self, setup_ms: int, seconds: int) -> set[str]:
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
        if index in self._findings or self._matcher.is_wanted_later(index):
            sighting = self._sighting_of(index, deliveries)
            if sighting is not None:
                self._matcher.nearby.add(sighting)
        self._planned += zip(repeat(self._calls[index].cdr), deliveries)

    def _sighting_of(self, index: int, deliveries: Sequence[Delivery]) -> Sighting | None:
        """Return what there is to remember of a CDR, without the deliveries that it only repeats."""
        if repeated := self._repeated.get(index):
            deliveries = [delivery for delivery in deliveries if not repeated.issuperset(delivery.partners)]
        return self._matcher.sighting_of(index, deliveries, self._findings.get(index))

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
    """Return earlier deliveries in such a way that each partner is in one at most, and some partners in none."""
    again = []
    covered = set(left_out)
    for delivery in deliveries:
        partners = tuple(partner for partner in delivery.partners if partner not in covered)
        if partners and not delivery.is_recorded:
            again.append(delivery._replace(partners=partners))
            covered.update(partners)
    return again


def _with_trunks(delivery: Delivery, present: Sequence[CallRoute]) -> Delivery:
    """Return a remembered delivery with the names of those of its trunks that the call still matches."""
    by_rest = {replace(route, trunk=""): route for route in present}
    return delivery._replace(routes=tuple(by_rest.get(route, route) for route in delivery.routes), unreferenced=())
