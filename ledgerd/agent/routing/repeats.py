"""Recognises repeated CDRs for the whole carrier, before the present trunks can give them another partner.

A repeat goes only where its call went. That chain's agent records it if the first CDR was lost or rejected there, and
otherwise counts a duplicate. A copy that would get a record of its own, as under another From tag, goes nowhere.

Source: docs/operate/service.md, "Repeated CDRs".
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from ledger.errors import LedgerError
from ledgerd.agent.routing.chain_vaults import ChainVaults, RecordedSide
from ledgerd.agent.routing.delivered_calls import DeliveredCalls, Remembered
from ledgerd.agent.routing.examination import ReadCall
from ledgerd.agent.routing.export_overlap import AnsweredCall, AnsweredCalls, Candidate, find_candidates
from ledgerd.agent.routing.fingerprints import (
    Fingerprint,
    make_fingerprints,
)
from ledgerd.agent.routing.held_calls import RoutedCall
from ledgerd.agent.routing.interrupted_steps import InterruptedSteps
from ledgerd.agent.routing.table import Delivery, Route, RoutingTable
from ledgerd.agent.routing.trunks import trunks_of_call
from ledgerd.cdr.call_routes import CallRoute, talk_seconds
from ledgerd.cdr.platforms.leg_direction import INCOMING
from ledgerd.cdr.platforms.parsed_calls import SourceCall


@dataclass(frozen=True, slots=True)
class EarlierCalls:
    """Where the router finds the calls that it has passed on."""

    delivered: DeliveredCalls
    answered: AnsweredCalls
    interrupted: InterruptedSteps
    vaults: ChainVaults
    recover: Callable[[bytes, Callable[[SourceCall], bool]], object | None]
    """As ``CdrRecovery.recover``."""


class RepeatFinder:
    """Finds the repeats among the calls of one step. Methods block, and raise StoreError.

    Attributes:
        unreadable: why the vault of a chain could not be searched, by chain.
    """

    def __init__(self, earlier: EarlierCalls, table: RoutingTable, running: Collection[str], now_ms: int) -> None:
        """running: the chains that can take calls."""
        self._earlier, self._table, self._running, self._now_ms = earlier, table, running, now_ms
        self._key = earlier.delivered.fingerprint_key
        self.unreadable: dict[str, str] = {}
        self._calls: Sequence[tuple[RoutedCall, ReadCall]] = ()
        self._fingerprints: list[Fingerprint] = []
        self._remembered = defaultdict[int, list[Remembered]](list)
        self._copies: list[Fingerprint] = []
        self._recorded: dict[int, list[CallRoute]] = {}
        """By a call's index, the routes of its records in the vaults that were searched."""
        self._undecided: set[int] = set()
        self._answered: dict[int, AnsweredCall] = {}
        self._candidates = defaultdict[int, list[Candidate]](list)
        self._planned: list[tuple[Fingerprint, Delivery]] = []

    def look_up(self, calls: Sequence[tuple[RoutedCall, ReadCall]]) -> None:
        """Read what is known of the step's calls. Other methods take an index into them."""
        if not calls:
            return
        vaults, self._calls = self._earlier.vaults, calls
        unprepared = [read for routed, read in calls if routed.fingerprint is None]
        made = iter(
            make_fingerprints(self._key, [read.call for read in unprepared], [read.trunks for read in unprepared])
        )
        self._fingerprints = [routed.fingerprint or next(made) for routed, _ in calls]
        self._earlier.interrupted.refresh()
        self._remembered = self._earlier.delivered.find(self._fingerprints, self._look_up_overlap())
        wanted = defaultdict[str, list[int]](list)
        for index, (routed, read) in enumerate(calls):
            chains = vaults.earlier_chains(read.call)
            if self._remembered:
                used = (delivery.chain for _, delivery in self._with_call_id(index) if delivery)
                chains = chains.union(filter(self._is_retired, used))
            if interrupted := self._earlier.interrupted.deliveries_of(self._fingerprints[index]):
                chains = chains.union(each.chain for each in interrupted if self._is_retired(each.chain))
            if chains and (read.route.deliveries or not routed.sent):
                for chain in chains:
                    wanted[chain].append(index)
        for chain, indexes in wanted.items():
            self._search_vault(chain, indexes)

    def _look_up_overlap(self) -> list[int]:
        """Find the calls that another kind of source may have sent; return the keys of that source's CDRs."""
        calls = {
            index: (read.call, cdr)
            for index, ((_, read), cdr) in enumerate(zip(self._calls, self._fingerprints, strict=True))
            if cdr.talk_ms > 0 and not read.call.is_sensitive
        }
        self._answered = self._earlier.answered.describe(calls)
        for index, candidate in find_candidates(self._earlier.answered, calls, self._answered):
            self._candidates[index].append(candidate)
        return [candidate.cdr_key for candidates in self._candidates.values() for candidate in candidates]

    def _routes_from_other_source(self, index: int) -> Iterator[CallRoute]:
        """Yield the sides of a call that were delivered from an export or, if it is from one, from a platform."""
        read = self._calls[index][1]
        sides = self._sides_of(read.route.routes, read.call)
        for candidate in self._candidates[index]:
            routes = [
                route
                for cdr, delivery in self._remembered.get(candidate.cdr_key, ())
                if delivery and candidate.has_times_of(read.call, cdr)
                for route in delivery.routes
                if route.partner not in self._earlier.delivered.withdrawn_from(cdr.setup_ms, -(-cdr.talk_ms // 1000))
            ]
            if candidate.has_same_caller or sides & self._sides_of(routes, read.call):
                yield from routes

    def _search_vault(self, chain: str, indexes: Sequence[int]) -> None:
        calls = [self._calls[index][1].call for index in indexes]
        try:
            records = self._earlier.vaults.find(chain, self._table, calls)
        except LedgerError as error:
            self.unreadable[chain] = error.sentence()
            self._undecided.update(indexes)
            return
        for index, sides in zip(indexes, records, strict=True):
            for side in sides:
                if side.routes and (not side.other_cdr or self._is_copy_of_record(index, side)):
                    self._recorded.setdefault(index, []).extend(side.routes)

    def _is_copy_of_record(self, index: int, side: RecordedSide) -> bool:
        read = self._calls[index][1]
        has_side = self._sides_of(side.routes, read.call) <= self._sides_of(read.route.routes, read.call)

        def is_copy(recorded: SourceCall) -> bool:
            (cdr,) = make_fingerprints(self._key, [recorded], [trunks_of_call(recorded)])
            return cdr.resembles(self._fingerprints[index]) and (has_side or self._has_same_trunks(index, cdr))

        return self._earlier.recover(side.other_cdr, is_copy) is not None

    def _has_same_trunks(self, index: int, cdr: Fingerprint) -> bool:
        """Return whether a call and an earlier CDR agree in all that decides the call's partners."""
        read = self._calls[index][1]
        rules, compared = [trunk.rule for trunk in read.route.matched.trunks], {trunk.field for trunk in read.trunks}
        deciding = {".".join(field.path) for rule in rules for field in rule.fields}
        is_comparable = bool(compared) and deciding <= compared and not any(rule.tech_prefix for rule in rules)
        return is_comparable and cdr.trunks == self._fingerprints[index].trunks

    def route_of(self, index: int) -> Route | None:
        """Return the route of a call that was, or may have been, passed on before; None for any other."""
        candidates = self._with_call_id(index)
        interrupted = self._earlier.interrupted.deliveries_of(self._fingerprints[index])
        if index in self._candidates and (routes := list(self._routes_from_other_source(index))):
            self._recorded.setdefault(index, []).extend(routes)
        if not candidates and not interrupted and index not in self._recorded and index not in self._undecided:
            return None
        (routed, read), own = self._calls[index], self._fingerprints[index]
        if read.call.stream is not None:
            return None
        same_call = self._of_same_call(index, candidates)
        deliveries = [delivery for cdr, delivery in same_call if delivery and cdr.identity == own.identity]
        if same_call and not deliveries and not routed.sent:
            self._copies.append(own)
            routed.is_repeat = True
            return read.route._replace(deliveries=(), waits_for=frozenset(), is_open=False, unknown_side="")
        had_it = {partner for delivery in deliveries for partner in delivery.partners}
        is_resumed = bool(interrupted) and had_it <= routed.sent and index not in self._recorded
        route = self._route_of_repeat(index, [*deliveries, *interrupted], is_resumed=is_resumed)
        if index in self._undecided:
            route = route or read.route
            return route.held_for({partner for delivery in route.deliveries for partner in delivery.partners})
        return route

    def _with_call_id(self, index: int) -> list[Remembered]:
        return [each for key in self._fingerprints[index].keys_of_copies() for each in self._remembered.get(key, ())]

    def _of_same_call(self, index: int, candidates: Sequence[Remembered]) -> list[Remembered]:
        """Return the same CDR, and those that resemble it and have its partners or its trunks.

        A call that passes the carrier twice resembles itself, but has another partner or direction each time.
        """
        own, read = self._fingerprints[index], self._calls[index][1]
        sides = self._sides_of(read.route.routes, read.call)
        delivered = defaultdict[Fingerprint, list[CallRoute]](list)
        for cdr, delivery in candidates:
            if delivery and cdr != own and cdr.resembles(own):
                delivered[cdr] += delivery.routes
        copies = set()
        for cdr, routes in delivered.items():
            earlier_sides = self._sides_of(routes, read.call)
            # Under the same identity, the rest of the call is still routed.
            is_partly_delivered = cdr.identity == own.identity and bool(earlier_sides) and earlier_sides < sides
            if sides and (sides <= earlier_sides or is_partly_delivered or self._has_same_trunks(index, cdr)):
                copies.add(cdr)
        return [(cdr, delivery) for cdr, delivery in candidates if cdr == own or cdr in copies]

    def _route_of_repeat(self, index: int, deliveries: Iterable[Delivery], *, is_resumed: bool) -> Route | None:
        """Return a route that repeats the deliveries, and follows the present trunks only at the other side.

        is_resumed: an interrupted step made them, so the call has not been counted or held yet.
        """
        (routed, read), table = self._calls[index], self._table
        withdrawn = self._earlier.delivered.withdrawn_from(read.call.setup_ms, talk_seconds(read.call))
        recorded = [route for route in self._recorded.get(index, ()) if route.partner not in withdrawn]
        # Two steps may have delivered one side each, and the second delivery then has both routes.
        distinct = {
            _with_trunks(each, read.route.routes): None for each in deliveries if not self._is_retired(each.chain)
        }
        kept = sorted((each for each in distinct if set(each.partners) - withdrawn), key=lambda each: len(each.routes))
        earlier = [*recorded, *(route for each in kept for route in each.routes if route.partner not in withdrawn)]
        served = {route.partner for route in recorded}.union(*(each.partners for each in kept)) - withdrawn
        if served <= routed.sent:
            return None
        by_direction = {self._direction_of(route, read.call): route for route in earlier}
        ends = [by_direction[side] for side in sorted(by_direction, key=lambda side: side != INCOMING)]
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
        # A held CDR is the first even if its repeat has overtaken it, because that one was not held as well.
        routed.is_repeat, is_first = not is_resumed, is_resumed or bool(routed.sent or routed.number)
        routed.repeated_for = frozenset(served)
        stopped = [each for each in again if each.chain not in self._running]
        return route._replace(
            deliveries=(*(each for each in again if each not in stopped), *route.deliveries),
            waits_for=route.waits_for.union(*(each.partners for each in stopped)),
            # The first CDR is held for its unknown side.
            is_open=route.is_open and is_first,
            unknown_side=route.unknown_side if is_first else "",
        )

    def _is_retired(self, chain: str) -> bool:
        return chain not in self._running and self._earlier.vaults.is_retired(chain)

    def _direction_of(self, route: CallRoute, call: SourceCall) -> str:
        return route.direction(self._table.leg if call.leg is None else call.leg)

    def _sides_of(self, routes: Iterable[CallRoute], call: SourceCall) -> set[tuple[str, str]]:
        return {(route.partner, self._direction_of(route, call)) for route in routes}

    def note(self, index: int, deliveries: Iterable[Delivery]) -> None:
        """Let the later calls of this step find one that is about to be delivered."""
        cdr = self._fingerprints[index]
        for delivery in deliveries:
            self._remembered[cdr.key].append((cdr, delivery))
            self._planned.append((cdr, delivery))

    def begin_deliveries(self) -> None:
        """Durably note where the step's calls are about to go."""
        self._earlier.interrupted.begin(self._planned, self._now_ms)

    def save(self, db: sqlite3.Connection) -> None:
        """Remember what the step has delivered or dropped, in the open transaction of ``db``."""
        delivered = [
            (cdr, routed.delivered, self._answered[index].pack() if index in self._answered else 0)
            for index, (cdr, (routed, _)) in enumerate(zip(self._fingerprints, self._calls, strict=True))
            if routed.delivered
        ]
        self._earlier.delivered.save(db, delivered + [(cdr, [], 0) for cdr in self._copies])
        self._earlier.answered.save_sources(db, self._answered.values())


def _with_trunks(delivery: Delivery, present: Sequence[CallRoute]) -> Delivery:
    """Return a remembered delivery with the names of those of its trunks that the call still matches."""
    by_rest = {replace(route, trunk=""): route for route in present}
    return delivery._replace(routes=tuple(by_rest.get(route, route) for route in delivery.routes), unreferenced=())
