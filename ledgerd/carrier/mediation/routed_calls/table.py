"""Decides which chains a call goes to. No I/O.

Source: docs/operate/service.md, "Where a call goes".
"""

from bisect import bisect_right
from collections.abc import Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import Any, ClassVar, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ledger.cdr import Leg
from ledger.util.time_units import DAY_MS
from ledgerd.cdr.platforms.amended_rows import has_side_removed
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING, leg_direction
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.assigned import IMPORTED, Trunk
from ledgerd.cdr.trunks.call_sides import CallSides, parse_cdr
from ledgerd.cdr.trunks.declarations import ADDRESS_FIELD, TrunkDeclaration
from ledgerd.cdr.trunks.matching import MatchedTrunks
from ledgerd.cdr.trunks.owners import find_owner
from ledgerd.records.partners.call_routes import (
    CallRoute,
    RoutingSlip,
    SideOfCall,
    decide_routes,
    leg_by_trunks,
    talk_seconds,
)
from ledgerd.records.partners.partner_references import CallPartners, PartnerReferences, parse_all_trunks

HOLD_MS: Final = 35 * DAY_MS
"""How long after its arrival any call is held for a trunk that is not assigned. One that may be billed stays longer."""
HISTORY_MS: Final = 365 * DAY_MS
"""The greatest age of calls that are read from files: the record window of the carrier's chain, less a day."""
KEEP_MS: Final = 400 * DAY_MS
"""How long the router remembers a call: longer than the record window of the carrier's chain."""
AGREEMENT_WAIT_MS: Final = HOLD_MS - DAY_MS
"""How long after its end a call waits for an agreement or a number format. Then it is recorded without them."""
_CACHED_TRUNKS_MAX: Final = 32_768
_UNREAD_SIDE: Final = SideOfCall()


@dataclass(frozen=True, slots=True, kw_only=True)
class ChainReferences(PartnerReferences):
    """Recognises the partners on one chain. To that chain, a call with anyone else looks like a customer's call.

    Attributes:
        everyone: recognises all partners, and the carrier's own trunks.
        sole_partner: the other member of a private chain, which receives no other calls; else empty.
        members: the other members, who keep their routed calls even if they no longer have a trunk.
    """

    everyone: PartnerReferences
    sole_partner: str = ""
    members: frozenset[str] = frozenset()
    do_trunks_decide: ClassVar[bool] = True

    def partners_of(self, call: SourceCall) -> CallPartners:
        """Return the partners on this chain at the ends of a call."""
        return CallPartners(self.sole_partner) if self.sole_partner else self._on_chain(self.everyone.partners_of(call))

    def find_partners(self, sides: CallSides) -> CallPartners:
        """Return the partners on this chain at the ends of a call."""
        if self.sole_partner:
            return CallPartners(self.sole_partner)
        return self._on_chain(self.everyone.find_partners(sides))

    def match(self, sides: CallSides) -> MatchedTrunks:
        """Return the trunks of a call, whichever chains their partners are on."""
        return self.everyone.match(sides)

    def _on_chain(self, found: CallPartners) -> CallPartners:
        members = self.members or {partner.member_id for partner in self.partners}
        first, onward, *_ = (*(name for name in found[:2] if name in members), "", "")
        return CallPartners(first, onward)


Cover = tuple[tuple[int, int], ...]
"""The times that agreements cover: from when, and until before when, a call must have been set up."""
ALWAYS: Final[Cover] = ((0, TIME_MS_MAX),)


class Destination(NamedTuple):
    """The running chain that receives a partner's calls."""

    chain: str
    cover: Cover
    earlier_chain: str = ""
    """If set, it receives the calls that were set up before ``since_ms``."""
    since_ms: int = 0
    history_until_ms: int = 0
    """Calls that were set up before this go to a chain that accepts ``HISTORY_MS``, so they can wait that long."""

    def is_overdue(self, setup_ms: int, end_ms: int, now_ms: int) -> bool:
        """Return whether a call has to be recorded as it is, because it will soon be too old."""
        return now_ms - end_ms >= (HISTORY_MS if setup_ms < self.history_until_ms else AGREEMENT_WAIT_MS)

    def chain_at(self, setup_ms: int) -> str:
        """Return the chain for a call."""
        return self.earlier_chain if self.earlier_chain and setup_ms < self.since_ms else self.chain

    def covers(self, setup_ms: int) -> bool:
        """Return whether an agreement covers a call."""
        return any(from_ms <= setup_ms < until_ms for from_ms, until_ms in self.cover)


class Delivery(NamedTuple):
    """A call for one chain."""

    chain: str
    routes: tuple[CallRoute, ...]
    """With all of the call's partners on that chain."""
    partners: tuple[str, ...]
    """Those that it is sent for."""
    unreferenced: tuple[str, ...]
    """Those of them that its record will not name, so that only a correction can settle it."""
    is_recorded: bool = False
    """The chain has the call with the partner that it went to. Sending it again would record that twice."""
    completes_loop: bool = False
    """Both routes are with one partner, which already has the first."""
    account: str = ""
    """With ``is_further_side``, as in ``RoutingSlip``."""
    is_further_side: bool = False
    generation: int = 0
    """As in ``RoutingSlip``."""


def make_slip(
    call: SourceCall, delivery: Delivery, sides: Mapping[tuple[str, str], SideOfCall], *, is_repeat: bool = False
) -> RoutingSlip:
    """Return the routing slip of a delivery. sides: by ``CallRoute.side``."""
    seconds = talk_seconds(call)
    routes = []
    called = []
    callers = []
    for route in delivery.routes:
        caller, number, delay_ms, gain_milli = sides.get(route.side, _UNREAD_SIDE)
        routes.append(replace(route, post_dial_ms=delay_ms, is_failover=call.is_attempt, mos_gain_milli=gain_milli))
        called.append(number)
        callers.append(caller)
    return RoutingSlip(
        routes=tuple(routes),
        setup_ms=call.setup_ms or call.end_ms,
        seconds=seconds,
        counted_for=tuple([each.partner for each in routes if each.partner in delivery.partners]) if seconds else (),
        called=tuple(called),
        caller=callers[0] if callers else "",
        onward_caller=callers[1] if len(callers) > 1 else "",
        account=delivery.account,
        is_further_side=delivery.is_further_side,
        is_repeat=is_repeat,
        generation=delivery.generation,
    )


class Route(NamedTuple):
    """What to do with a call now."""

    deliveries: tuple[Delivery, ...]
    routes: tuple[CallRoute, ...]
    """With each partner."""
    directions: tuple[str, ...]
    """Of each route."""
    waits_for: frozenset[str]
    """The partners whose chain is not running, or who have no agreement that covers the call."""
    is_open: bool
    """Whether assigning another trunk may give the call a further partner."""
    matched: MatchedTrunks
    unknown_side: str
    """INCOMING or OUTGOING if the call has a partner at one side, and nobody at this one; otherwise empty."""
    is_one_sided: bool = False
    """Whether the CDR names no trunk at all at ``unknown_side``."""

    def held_for(self, partners: Collection[str]) -> Route:
        """Return the route without its deliveries to some partners."""
        held = [each for each in self.deliveries if any(partner in partners for partner in each.partners)]
        kept = [each for each in self.deliveries if each not in held]
        if any(each.account and not each.is_further_side for each in held):
            kept = [each._replace(is_further_side=False) for each in kept]
        return self._replace(
            deliveries=tuple(kept),
            waits_for=self.waits_for.union(*(each.partners for each in held)),
        )


@dataclass(frozen=True)
class RoutingTable:
    """The trunks of all partners, and the chain of each.

    The carrier's own name stands for calls without a partner: its trunks are known not to be a partner's, and its
    destination is the chain for other calls.

    Attributes:
        carrier: the carrier's own name.
        tables: the table ``[partners.NAME]`` of each partner.
        destinations: by partner; a partner whose chain is not running has none.
        keeps_other_calls: whether calls without a partner go to a chain, which may not be running.
        leg: of calls whose CDR names none.
        declared: the declared trunks, by name.
        own_chain: the carrier's chain, on which each partner gets its own record of a call.
        holds_one_sided: whether a call whose CDR shows only a partner's side may be a transit call. If not, the
            carrier's own subscribers are at the other.
    """

    carrier: str
    tables: Mapping[str, Mapping[str, Any]]
    destinations: Mapping[str, Destination] = field(default_factory=dict)
    keeps_other_calls: bool = False
    leg: Leg = Leg.ORIGINATING
    declared: Mapping[str, TrunkDeclaration] = field(default_factory=dict)
    own_chain: str = ""
    holds_one_sided: bool = False
    references: PartnerReferences = field(init=False, compare=False)
    _directions: ChainReferences = field(init=False, compare=False)
    _owners: dict[Trunk, str] = field(init=False, compare=False, default_factory=dict)
    _routes: dict[Hashable, Route] = field(init=False, compare=False, default_factory=dict)
    _deliveries: dict[Delivery, Delivery] = field(init=False, compare=False, default_factory=dict)
    """Routes share equal deliveries, so that later steps do their work once for each trunk, not for each pair."""
    _cover_limits: list[int] = field(init=False, compare=False, default_factory=list)

    def __post_init__(self) -> None:
        """Parse the tables. Raises ConfigError."""
        everyone = parse_all_trunks(self.carrier, self.tables, self.declared)
        object.__setattr__(self, "references", everyone)
        object.__setattr__(self, "_directions", ChainReferences(everyone.partners, (), everyone=everyone))
        spans = (span for destination in self.destinations.values() for span in destination.cover)
        self._cover_limits.extend(sorted(time_ms for span in spans for time_ms in span))

    def __reduce__(self) -> tuple[type[RoutingTable], tuple[object, ...]]:
        """Pickle it without the caches, which another thread may be changing."""
        return RoutingTable, tuple(getattr(self, each.name) for each in fields(self) if each.init)

    @property
    def assignments(self) -> bytes:
        """A value that changes whenever a call may get other partners."""
        return msgspec.json.encode([self.tables, self.declared, self.holds_one_sided])

    @property
    def owners(self) -> set[str]:
        """The partners that have a trunk, and the carrier itself if it has one."""
        return {partner.member_id for partner in self.references.partners}

    def trunks_in_use(self, time_ms: int) -> dict[str, TrunkDeclaration]:
        """Return the partners' declared trunks that would carry a call at some time."""
        rules = (rule for rule in self.references.matcher.rules if rule.is_declared and rule.partner != self.carrier)
        return {rule.name: self.declared[rule.name] for rule in rules if rule.since_ms <= time_ms < rule.until_ms}

    def owner_of(self, trunk: Trunk) -> str:
        """Return the partner, or the carrier itself, that a trunk of a call is assigned to; empty if there is none."""
        if trunk.field == ADDRESS_FIELD:
            return find_owner(self.references.matcher, trunk)
        if (owner := self._owners.get(trunk)) is None:
            if len(self._owners) >= _CACHED_TRUNKS_MAX:
                self._owners.clear()
            owner = self._owners[trunk] = find_owner(self.references.matcher, trunk)
        return owner

    def accepts(self, partner: str, setup_ms: int, end_ms: int, now_ms: int) -> bool:
        """Return whether a partner's chain can take a call with these times."""
        destination = self.destinations.get(partner)
        return destination is not None and (
            destination.covers(setup_ms) or destination.is_overdue(setup_ms, end_ms, now_ms)
        )

    def route(
        self,
        call: SourceCall,
        trunks: Sequence[Trunk],
        now_ms: int,
        sent: Collection[str],
        earlier: Sequence[CallRoute],
    ) -> Route:
        """Return what to do with a call.

        trunks: from ``trunks_of_call``. sent: the partners that already have it. earlier: the routes of a held call.
        """
        matched = self.references.match(CallSides.of_call(call))
        if sent or earlier:
            return self._decide(call, trunks, matched, now_ms, sent=sent, earlier=earlier)
        return self.route_new(call, trunks, matched, now_ms)

    def route_new(self, call: SourceCall, trunks: Sequence[Trunk], matched: MatchedTrunks, now_ms: int) -> Route:
        """Return what to do with a call that has no earlier route, and whose trunks are already matched."""
        if call.is_sensitive:
            return self._decide(call, trunks, matched, now_ms)
        # Most calls come over a few trunks, and are decided alike as long as the same agreements cover them.
        age_ms = now_ms - call.end_ms
        times = bisect_right(self._cover_limits, call.setup_ms), age_ms >= AGREEMENT_WAIT_MS, age_ms >= HISTORY_MS
        # Once both ends have their partners, it does not matter which of a trunk's addresses the CDR names.
        named = () if matched.is_transit and not call.partner else trunks
        kind = matched, times, call.partner, call.leg, self._may_lack_side(call, matched), *named
        if (route := self._routes.get(kind)) is None:
            if len(self._routes) >= _CACHED_TRUNKS_MAX:
                self._routes.clear()
                self._deliveries.clear()
            route = self._routes[kind] = self._decide(call, trunks, matched, now_ms)
        return route

    def _decide(
        self,
        call: SourceCall,
        trunks: Sequence[Trunk],
        matched: MatchedTrunks,
        now_ms: int,
        *,
        sent: Collection[str] = (),
        earlier: Sequence[CallRoute] = (),
    ) -> Route:
        sides = CallSides.of_call(call)
        leg = self.leg if call.leg is None else call.leg
        untied = dict.fromkeys(trunk.rule.partner for trunk in matched.trunks if not trunk.rivals)
        ends = list(filter(None, self.references.partners_of(call)[:2]) if call.partner else untied)
        ends *= 2 if matched.is_loop and not call.partner else 1
        decided = decide_routes(self._directions, sides, ends, matched)
        if earlier:
            decided = _with_earlier_routes(decided, earlier, sent, leg)
        routes = tuple(route for route in decided if route.partner != self.carrier)
        if matched.is_loop and earlier and earlier[0].partner == ends[0] and ends[0] in sent:
            return self._complete_loop(call, matched, routes, earlier[0], now_ms)
        unassigned = set() if call.is_sensitive or len(ends) == 2 else self._unassigned_sides(call, matched, trunks)
        directions = tuple(route.direction(leg) for route in routes)
        unknown = unassigned - {"", *directions} if len(decided) == len(routes) == 1 else ()
        lacking = ""
        if not unknown and len(decided) == len(routes) == 1 and self._may_lack_side(call, matched):
            lacking = self.side_for_others(routes[0].partner, directions[0])
        routes = self._with_leg(routes, call, sent, earlier, is_open=bool(unassigned or lacking))
        partners = list(dict.fromkeys(route.partner for route in routes))
        if not partners and not sent and self.keeps_other_calls and not call.is_attempt:
            partners = [self.carrier]
        by_record: dict[tuple[str, str], list[str]] = {}
        for partner in partners:
            by_record.setdefault(self._place_of(partner, call.setup_ms), []).append(partner)
        has_own_record = any(self._place_of(partner, call.setup_ms)[1] for partner in sent)
        deliveries = list[Delivery]()
        waits_for = set[str]()
        for (chain, account), members in by_record.items():
            new = tuple(name for name in members if name not in sent)
            if not all(self.accepts(name, call.setup_ms, call.end_ms, now_ms) for name in new):
                waits_for.update(new)
            elif new:
                own_routes = tuple(route for route in routes if route.partner in members)
                delivery = self._delivery(chain, own_routes, new, () if account else sent, call.setup_ms)
                if account:
                    delivery = delivery._replace(account=account, is_further_side=has_own_record)
                    has_own_record = True
                if matched.has_energy_elsewhere:
                    delivery = delivery._replace(is_further_side=True)
                deliveries.append(self._deliveries.setdefault(delivery, delivery))
        return Route(
            deliveries=tuple(deliveries),
            routes=routes,
            directions=directions,
            waits_for=frozenset(waits_for),
            is_open=bool(unassigned or lacking) or not (ends or call.is_sensitive),
            matched=matched,
            unknown_side=min(unknown, default=lacking),
            is_one_sided=bool(lacking),
        )

    def _with_leg(
        self,
        routes: tuple[CallRoute, ...],
        call: SourceCall,
        sent: Collection[str],
        earlier: Sequence[CallRoute],
        *,
        is_open: bool,
    ) -> tuple[CallRoute, ...]:
        """Return a call's routes with the leg that its trunks show, or with which it has already been delivered."""
        if call.leg is not None or self.leg is not Leg.ORIGINATING:
            return routes
        leg = next((route.leg for route in earlier), None) if sent else leg_by_trunks(routes, is_open=is_open)
        return tuple(replace(route, leg=leg) for route in routes)

    def _may_lack_side(self, call: SourceCall, matched: MatchedTrunks) -> bool:
        """Return whether an answered call has one trunk, although its CDR is meant to describe both sides."""
        if len(matched.trunks) != 1 or not self.holds_one_sided or call.is_sensitive or not talk_seconds(call):
            return False
        if has_side_removed(call.raw):
            return False
        # The other side of a single leg, or of a file that was imported for one partner, has a CDR of its own.
        # ``SingleLegs`` counts those, and sensitive calls.
        return not (matched.trunks[0].rule.name.startswith(f"{IMPORTED}_") or leg_direction(parse_cdr(call.raw)))

    def side_for_others(self, partner: str, direction: str) -> str:
        """Return the side opposite a partner's, if any other partner may be there; else empty."""
        side = OUTGOING if direction == INCOMING else INCOMING
        others = {rule.partner for rule in self.references.matcher.rules if rule.direction in {"", side}}
        others |= self.destinations.keys() - self.owners
        return side if others - {partner, self.carrier} else ""

    def _place_of(self, partner: str, setup_ms: int) -> tuple[str, str]:
        """Return the running chain for a partner's call and, if that is the carrier's chain, the account."""
        destination = self.destinations.get(partner)
        chain = destination.chain_at(setup_ms) if destination else ""
        return chain, partner if chain and chain == self.own_chain else ""

    def _complete_loop(
        self, call: SourceCall, matched: MatchedTrunks, routes: Sequence[CallRoute], delivered: CallRoute, now_ms: int
    ) -> Route:
        """Return the route of a call whose partner has one side of it, and turns out to be at the other side too."""
        leg = self.leg if call.leg is None else call.leg
        partner = delivered.partner
        is_ready = self.accepts(partner, call.setup_ms, call.end_ms, now_ms)
        # The agent recognises the first record, and adds the second.
        own = delivered, *(route for route in routes if is_ready and route.direction(leg) != delivered.direction(leg))
        chain, account = self._place_of(partner, call.setup_ms)
        return Route(
            deliveries=(Delivery(chain, own, (partner,), (), completes_loop=True, account=account),)
            if is_ready
            else (),
            routes=own,
            directions=tuple(route.direction(leg) for route in own),
            waits_for=frozenset(() if is_ready else [partner]),
            is_open=False,
            matched=matched,
            unknown_side="",
        )

    def _delivery(
        self, chain: str, routes: tuple[CallRoute, ...], new: tuple[str, ...], sent: Collection[str], setup_ms: int
    ) -> Delivery:
        """Return the delivery of a call to a chain. A shared chain may already have its first record."""
        is_first_new = bool(routes) and routes[0].partner in new
        has_first = is_first_new and any(
            self.destinations[name].chain_at(setup_ms) == chain for name in sent if name in self.destinations
        )
        unreferenced = tuple(
            name for name in new if not self.destinations[name].covers(setup_ms) or (has_first and name == new[0])
        )
        return Delivery(chain, routes, new, unreferenced, is_recorded=has_first and len(new) == 1)

    def _unassigned_sides(self, call: SourceCall, matched: MatchedTrunks, trunks: Sequence[Trunk]) -> set[str]:
        """Return the sides at which the CDR names a trunk that is nobody's, or at which trunks tie."""
        known = {trunk.side for trunk in matched.trunks} | ({INCOMING} if call.is_attempt else set())
        matched_fields = {".".join(each.path) for trunk in matched.trunks for each in trunk.rule.fields}
        has_side = all(trunk.side for trunk in matched.trunks)
        known |= {trunk.direction for trunk in trunks if trunk.field in matched_fields and not has_side}
        named = {trunk.direction for trunk in trunks if trunk.direction or not self.owner_of(trunk)}
        return (named - (known - {""})) | {trunk.side for trunk in matched.trunks if trunk.rivals}


def _with_earlier_routes(
    decided: Sequence[CallRoute], earlier: Sequence[CallRoute], sent: Collection[str], leg: Leg
) -> tuple[CallRoute, ...]:
    """Return the routes of a held call, given those by the present trunks and those that it had.

    An end of the call stays with the partner that it was delivered to. One that is still waiting stays with its partner
    if the trunk was removed, and follows the trunk if that is now another carrier's.
    """
    lost = [route for route in earlier if all(route.partner != each.partner for each in decided)]
    if not lost:
        return tuple(decided)
    ends = {route.direction(leg): route for route in lost}
    for route in decided:
        former = ends.get(route.direction(leg))
        if former is None or former.partner not in sent:
            ends[route.direction(leg)] = route
    return tuple(ends[direction] for direction in (INCOMING, OUTGOING) if direction in ends)
