"""Compares the partners and trunks of a call with those that an earlier call was delivered for. No I/O.

Source: docs/operate/duplicates.md.
"""

from collections.abc import Collection, Mapping
from functools import cached_property
from hashlib import blake2b
from typing import Final, NamedTuple

from ledgerd.carrier.mediation.duplicates.same_call import Side, Sides
from ledgerd.carrier.mediation.duplicates.sightings import End, Passage
from ledgerd.carrier.mediation.routed_calls.examination import ReadCall
from ledgerd.carrier.mediation.routed_calls.fingerprint import Fingerprint
from ledgerd.carrier.mediation.routed_calls.table import Delivery, Route, RoutingTable
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.declarations import TrunkRule
from ledgerd.records.partners.call_routes import CallRoute

TRUNK_HASH_BYTES: Final = 2


class Holder(NamedTuple):
    """The partner at one side of a call."""

    partner: str
    trunk: int
    """As in ``End``; 0 if it is unknown."""


Holders = Mapping[str, Collection[Holder]]
"""By direction. A side that has moved has had several."""


class CallEnds:
    """The ends of one step's calls. Calls over the same trunks share their routes, and therefore these results."""

    def __init__(self, table: RoutingTable, key: bytes) -> None:
        self._table = table
        self._key = key
        self._trunk_hashes: dict[int, int] = {}
        self._holders: dict[int, tuple[Route, dict[str, list[Holder]]]] = {}
        self._passages: dict[tuple[int, tuple[End, ...]], Passage] = {}
        self._passages_by_route: dict[tuple[int, int], Passage] = {}

    def direction_of(self, route: CallRoute, call: SourceCall) -> str:
        """Return the side of a call at which a route is."""
        return route.direction(self._table.leg if call.leg is None else call.leg)

    def holders_of(self, route: Route) -> Holders:
        """Return the partners of a call by the present trunks."""
        if id(route) not in self._holders:
            holders: dict[str, list[Holder]] = {}
            for each, direction in zip(route.routes, route.directions, strict=True):
                trunk = route.matched.of_partner(each.partner, direction)
                holder = Holder(each.partner, self._hash_of(trunk.rule) if trunk else 0)
                holders.setdefault(direction, []).append(holder)
            # Keeping the route keeps its id from being reused.
            self._holders[id(route)] = route, holders
        return self._holders[id(route)][1]

    def passage_of(self, delivery: Delivery, read: ReadCall) -> Passage:
        """Return a call's delivery as it is remembered."""
        if (passage := self._passages_by_route.get((id(read.route), id(delivery)))) is None:
            passage = self._passages_by_route[id(read.route), id(delivery)] = self._make_passage(delivery, read)
        return passage

    def _make_passage(self, delivery: Delivery, read: ReadCall) -> Passage:
        holders = self.holders_of(read.route)
        ends = list[End]()
        for route in delivery.routes:
            direction = self.direction_of(route, read.call)
            trunks = [holder.trunk for holder in holders.get(direction, ()) if holder.partner == route.partner]
            ends.append(End(direction, trunks[0] if trunks else 0))
        name = id(delivery), tuple(ends)
        if name not in self._passages:
            self._passages[name] = Passage(delivery, name[1])
        return self._passages[name]

    def routes_in(self, passage: Passage, call: SourceCall) -> list[tuple[CallRoute, End]]:
        """Return the routes of a passage with their ends. call: decides the directions that were not stored."""
        routes = passage.delivery.routes
        ends = passage.ends or [End(self.direction_of(route, call), 0) for route in routes]
        return list(zip(routes, ends, strict=True))

    def compare(self, read: ReadCall, cdr: Fingerprint, earlier: Fingerprint, earlier_holders: Holders) -> Sides:
        """Return how the partners of a call, whose fingerprint is ``cdr``, compare with an earlier CDR's."""
        holders = self.holders_of(read.route)
        sides = Sides(
            customer=self._compare_side(holders.get(INCOMING, ()), earlier_holders.get(INCOMING, ())),
            supplier=self._compare_side(holders.get(OUTGOING, ()), earlier_holders.get(OUTGOING, ())),
        )
        if (
            not sides.agree
            and Side.OTHER not in sides
            and holders
            and earlier_holders
            and has_same_trunks(read, cdr, earlier)
        ):
            return Sides(Side.SAME, Side.SAME)
        return sides

    def _compare_side(self, new: Collection[Holder], earlier: Collection[Holder]) -> Side:
        if not (new and earlier):
            return Side.IN_ONE if new or earlier else Side.UNKNOWN
        for holder in new:
            if any(other.partner == holder.partner or 0 != other.trunk == holder.trunk for other in earlier):
                return Side.SAME
        return Side.CHANGED if self._present_holders.isdisjoint(earlier) else Side.OTHER

    @cached_property
    def _present_holders(self) -> set[Holder]:
        return {Holder(rule.partner, self._hash_of(rule)) for rule in self._table.references.matcher.rules}

    def _hash_of(self, rule: TrunkRule) -> int:
        if id(rule) not in self._trunk_hashes:
            conditions = str(rule.network), rule.port, rule.tech_prefix, sorted(field[:2] for field in rule.fields)
            digest = blake2b(ascii(conditions).encode(), digest_size=TRUNK_HASH_BYTES, key=self._key).digest()
            self._trunk_hashes[id(rule)] = int.from_bytes(digest) or 1
        return self._trunk_hashes[id(rule)]


def has_same_trunks(read: ReadCall, cdr: Fingerprint, earlier: Fingerprint) -> bool:
    """Return whether a call and an earlier CDR with its Call-ID agree in all that decides the call's partners."""
    if cdr.trunks != earlier.trunks or cdr.call_id != earlier.call_id:
        return False
    rules = [trunk.rule for trunk in read.route.matched.trunks]
    compared = {trunk.field for trunk in read.trunks}
    deciding = {".".join(field.path) for rule in rules for field in rule.fields}
    return bool(compared) and deciding <= compared and not any(rule.tech_prefix or rule.port for rule in rules)
