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

from msgspec.structs import replace

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.duplicates.call_ends import CallEnds
from ledgerd.carrier.duplicates.call_matcher import CallMatcher, Finding
from ledgerd.carrier.duplicates.chain_vaults import ChainVaults
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.interrupted_steps import InterruptedSteps
from ledgerd.carrier.duplicates.same_call import Doubt
from ledgerd.carrier.duplicates.sightings import name_of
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


class RepeatFinder:
    """Finds the repeats among the calls of one step. Methods block, and raise StoreError.

    Attributes:
        vaults: the searches in the chains' vaults.
    """

    def __init__(self, earlier: EarlierCalls, table: RoutingTable, running: Collection[str], now_ms: int) -> None:
        """running: the chains that can take calls."""
        self._earlier, self._table, self._running, self._now_ms = earlier, table, running, now_ms
        self._ends = CallEnds(table, earlier.delivered.keys.cdrs)
        self.vaults = VaultSearch(earlier.vaults, earlier.recover, earlier.delivered.keys, self._ends)
        self._calls: Sequence[tuple[RoutedCall, ReadCall]] = ()
        self._fingerprints: list[Fingerprint] = []
        self._matcher: CallMatcher
        self._findings: dict[int, Finding] = {}
        self._repeated: dict[int, set[str]] = {}
        """By a call's index, the partners that get it again."""
        self._planned: list[tuple[Fingerprint, Delivery]] = []

    def look_up(self, calls: Sequence[tuple[RoutedCall, ReadCall]], fingerprints: list[Fingerprint]) -> Iterable[int]:
        """Read what is known of the step's calls; return their indexes in the order in which to route them."""
        if not calls:
            return ()
        self._calls, delivered = calls, self._earlier.delivered
        self._fingerprints = fingerprints
        self._earlier.interrupted.refresh()
        self._matcher = CallMatcher(
            delivered, self._ends, [read for _, read in calls], self._fingerprints, partial(_documents_of, calls)
        )
        self._search_vaults()
        self._wait_for_earlier_releases()
        return self._matcher.in_order()

    def _search_vaults(self) -> None:
        wanted = defaultdict[str, dict[int, tuple[ReadCall, Fingerprint]]](dict)
        for index, ((routed, read), cdr) in enumerate(zip(self._calls, self._fingerprints, strict=True)):
            chains = self._earlier.vaults.earlier_chains(read.call)
            if sightings := self._matcher.nearby.with_call_id(index):
                used = (passage.delivery.chain for sighting in sightings for passage in sighting.passages)
                chains = chains.union(filter(self._is_retired, used))
            if interrupted := self._earlier.interrupted.deliveries_of(cdr):
                chains = chains.union(each.chain for each in interrupted if self._is_retired(each.chain))
            if chains and (read.route.deliveries or not routed.sent):
                for chain in chains:
                    wanted[chain][index] = read, cdr
        for chain, calls in wanted.items():
            self.vaults.search(chain, self._table, calls)

    def _wait_for_earlier_releases(self) -> None:
        """Hold the calls that release 1.2.0 may have recorded from another source, until its records have been read."""
        vaults, wanted = self._earlier.vaults, dict[int, frozenset[str]]()
        for index in self.vaults.searched.difference(self.vaults.recorded):
            (routed, read), cdr = self._calls[index], self._fingerprints[index]
            # Platforms send the calls that were in progress during the upgrade. These are new.
            is_late = cdr.source != PLATFORM or read.call.end_ms < vaults.began_ms
            if is_late and cdr.is_answered and not (routed.sent or self._matcher.nearby.with_call_id(index)):
                wanted[index] = vaults.chains_before_beginning(read.call)
        self._earlier.read_in_full(frozenset[str]().union(*wanted.values()))
        self.vaults.undecided.update(index for index, chains in wanted.items() if not chains.isdisjoint(vaults.unread))

    def route_of(self, index: int) -> Route | Doubt | None:
        """Return the route of a call that has to do with an earlier one, or the doubt about it; None for any other."""
        (routed, read), vaults = self._calls[index], self.vaults
        finding = self._matcher.find(index)
        if index in vaults.doubts and not (finding and finding.cdrs):
            finding = Finding(doubt=vaults.doubts[index])
        interrupted = self._earlier.interrupted.deliveries_of(self._fingerprints[index])
        is_in_vault = index in vaults.recorded or index in vaults.undecided
        if not (finding or interrupted or is_in_vault) or read.call.stream is not None:
            return None
        finding = finding or Finding()
        is_decided = bool(interrupted) or is_in_vault
        if finding.doubt and not is_decided and not self._earlier.delivered.is_separate(routed.documents[0][1]):
            return finding.doubt
        self._findings[index] = finding
        deliveries, recorded = self._earlier_deliveries(index, finding)
        had_it = {partner for delivery in deliveries for partner in delivery.partners}
        is_resumed = bool(interrupted) and had_it <= routed.sent and not recorded
        route = self._route_of_repeat(index, [*deliveries, *interrupted], recorded, is_resumed=is_resumed)
        if route is not None and not is_resumed:
            self._repeated[index] = had_it & routed.repeated_for
        route = self._with_generations(index, route, finding)
        if index in vaults.undecided:
            route = route or read.route
            return route.held_for({partner for delivery in route.deliveries for partner in delivery.partners})
        return route

    def _earlier_deliveries(self, index: int, finding: Finding) -> tuple[list[Delivery], list[CallRoute]]:
        """Return the deliveries of a call that this CDR can repeat, and the routes of its other records."""
        own, read = self._fingerprints[index], self._calls[index][1]
        deliveries, recorded = list[Delivery](), list(self.vaults.recorded.get(index, ()))
        for earlier in finding.cdrs:
            has_same_key = own.has_record_key_of(earlier.cdr)
            for passage in earlier.passages:
                delivery, ends = passage.delivery, self._ends.routes_in(passage, read.call)
                routes = [route for route, end in ends if end.direction in finding.directions]
                # A vault is searched by the record key of the first generation only.
                is_untraceable = delivery.generation and self._is_retired(delivery.chain)
                if has_same_key and (routes or not ends) and not is_untraceable:
                    deliveries.append(delivery)
                elif routes:
                    seconds = -(-max(earlier.cdr.talk_ms, 0) // 1000)
                    withdrawn = self._withdrawn_from(earlier.cdr.setup_ms, seconds)
                    recorded += [route for route in routes if route.partner not in withdrawn]
        if not own.is_attempt and any(earlier.cdr.is_attempt for earlier in finding.cdrs):
            # The row does not show that another attempt followed. The customer's call has a CDR of its own.
            recorded += read.route.routes
        return deliveries, recorded

    def _route_of_repeat(
        self, index: int, deliveries: Iterable[Delivery], recorded: Iterable[CallRoute], *, is_resumed: bool
    ) -> Route | None:
        """Return a route that repeats the deliveries, and follows the present trunks only at the other side.

        is_resumed: an interrupted step made them, so the call has not been counted or held yet.
        """
        (routed, read), table = self._calls[index], self._table
        # Two steps may have delivered one side each, and the second delivery then has both routes.
        distinct = {
            _with_trunks(each, read.route.routes): None for each in deliveries if not self._is_retired(each.chain)
        }
        if not distinct and not recorded:
            return None
        withdrawn = self._withdrawn_from(read.call.setup_ms, talk_seconds(read.call))
        recorded = [route for route in recorded if route.partner not in withdrawn]
        kept = sorted((each for each in distinct if set(each.partners) - withdrawn), key=lambda each: len(each.routes))
        earlier = [*recorded, *(route for each in kept for route in each.routes if route.partner not in withdrawn)]
        served = {route.partner for route in recorded}.union(*(each.partners for each in kept)) - withdrawn
        if served <= routed.sent:
            return None
        by_direction = {self._ends.direction_of(route, read.call): route for route in earlier}
        ends = [by_direction[side] for side in sorted(by_direction, key=lambda side: side != INCOMING)]
        route = read.route
        if len(ends) < 2 or [end.partner for end in ends] != [each.partner for each in route.routes]:
            route = table.route(read.call, read.trunks, self._now_ms, served | routed.sent, ends)
        if len(ends) == 2:
            route = route._replace(deliveries=(), waits_for=frozenset())
        again, covered = list[Delivery](), routed.sent | {each.partner for each in recorded}
        for delivery in kept:
            if not delivery.is_recorded and (
                partners := tuple(name for name in delivery.partners if name not in covered)
            ):
                again.append(delivery._replace(partners=partners))
                covered |= set(partners)
        routed.is_repeat, routed.repeated_for = not is_resumed, frozenset(served)
        is_held = is_resumed or self._is_held_for_unknown_side(index, known_sides=len(ends))
        stopped = [each for each in again if each.chain not in self._running]
        return route._replace(
            deliveries=(*(each for each in again if each not in stopped), *route.deliveries),
            waits_for=route.waits_for.union(*(each.partners for each in stopped)),
            is_open=route.is_open and is_held,
            unknown_side=route.unknown_side if is_held else "",
        )

    def _is_held_for_unknown_side(self, index: int, *, known_sides: int) -> bool:
        """Return whether a repeat waits for its unassigned trunk. One CDR of the call is enough for each trunk."""
        routed, own, finding = self._calls[index][0], self._fingerprints[index], self._findings[index]
        if not finding.originals:
            # A held CDR is the first even if its repeat has overtaken it, because that one was not held as well.
            return bool(routed.sent or routed.number)
        others = [each.cdr for each in finding.cdrs if not (routed.number and each.name == name_of(own))]
        is_only_witness = all(cdr.source != own.source and cdr.trunks != own.trunks for cdr in others)
        return known_sides < 2 and own.is_answered and is_only_witness

    def _with_generations(self, index: int, route: Route | None, finding: Finding) -> Route | None:
        """Return a call's route with a generation for each new record that needs one; None if nothing is special."""
        routed, read = self._calls[index]
        planned = route or read.route
        deliveries = tuple(
            delivery
            if routed.repeated_for.issuperset(delivery.partners)
            else delivery._replace(generation=self._matcher.generation_for(index, delivery, finding))
            for delivery in planned.deliveries
        )
        return route if deliveries == planned.deliveries else planned._replace(deliveries=deliveries)

    def _withdrawn_from(self, setup_ms: int, seconds: int) -> set[str]:
        return self._earlier.delivered.withdrawn_from(setup_ms, seconds) if self._has_withdrawals else set()

    @cached_property
    def _has_withdrawals(self) -> bool:
        """Whether any call around the step's was withdrawn. A copy may have been read in another time zone."""
        setups_ms = [cdr.setup_ms for cdr in self._fingerprints]
        return self._earlier.delivered.has_withdrawn(min(setups_ms) - DAY_MS, max(setups_ms) + DAY_MS)

    def _is_retired(self, chain: str) -> bool:
        return chain not in self._running and self._earlier.vaults.is_retired(chain)

    def note(self, index: int, deliveries: Sequence[Delivery]) -> None:
        """Let the later calls of this step find one that is about to be delivered."""
        cdr, finding = self._fingerprints[index], self._findings.get(index)
        is_wanted = finding is not None or self._matcher.is_wanted_later(index)
        if is_wanted and (sighting := self._matcher.sighting_of(index, self._first_of(index, deliveries), finding)):
            self._matcher.nearby.add(sighting)
        self._planned += zip(repeat(cdr), deliveries)

    def _first_of(self, index: int, deliveries: Sequence[Delivery]) -> Sequence[Delivery]:
        """Return those of a call's deliveries that are not remembered yet."""
        repeated = self._repeated.get(index)
        return [each for each in deliveries if not repeated.issuperset(each.partners)] if repeated else deliveries

    def begin_deliveries(self) -> None:
        """Durably note where the step's calls are about to go."""
        self._earlier.interrupted.begin(self._planned, self._now_ms)

    def save(self, db: sqlite3.Connection) -> None:
        """Remember what the step has delivered or dropped, in the open transaction of ``db``."""
        if self._calls:
            sightings = (
                self._matcher.sighting_of(index, self._first_of(index, routed.delivered), self._findings.get(index))
                for index, (routed, _) in enumerate(self._calls)
            )
            self._matcher.save(db, list(filter(None, sightings)))


def _documents_of(calls: Sequence[tuple[RoutedCall, ReadCall]], index: int) -> list[bytes]:
    return [document for _, document in calls[index][0].documents]


def _with_trunks(delivery: Delivery, present: Sequence[CallRoute]) -> Delivery:
    """Return a remembered delivery with the names of those of its trunks that the call still matches."""
    by_rest = {replace(route, trunk=""): route for route in present}
    return delivery._replace(routes=tuple(by_rest.get(route, route) for route in delivery.routes), unreferenced=())
