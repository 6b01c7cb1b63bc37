"""Counts by day the answered CDRs that describe one side of a call, to find the calls whose other CDR never came.

Such CDRs are a platform's single legs, the rows of a file for one partner, and sensitive calls. A day lacks a side if
it has more such calls in one direction than there are CDRs in the other, however sources round and translate.
The legs on the carrier's own trunks count alike, so that they hide no lost CDR.

Source: docs/operate/trunks.md, "Calls with only one side".
"""

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.duplicates.fingerprints import digits_of
from ledgerd.carrier.mediation.duplicates.same_call import NEAR_MS
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.mediation.routed_calls.open_sides import NUMBER_FORMAT, PROBLEM_AT, Problem
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.trunks.missing_sides import unpaired_legs
from ledgerd.carrier.mediation.trunks.missing_sides.leg_matching import UNKNOWN, SingleLeg
from ledgerd.carrier.mediation.trunks.missing_sides.unpaired_legs import OPPOSITE, LegCount
from ledgerd.cdr.platforms.leg_direction import is_unbridged_leg, leg_direction
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.assigned import IMPORTED
from ledgerd.cdr.trunks.call_sides import CallSides, parse_cdr
from ledgerd.records.partners.call_routes import CallRoute
from ledgerd.records.sensitive_calls import extent_of
from ledgerd.records.vault.vault import Vault

ANYONE: Final = ""
"""In place of a partner: all CDRs of a direction, which may be the other side of a partner's call."""
AFTER_MIDNIGHT: Final = "<"
BEFORE_MIDNIGHT: Final = ">"
"""With AFTER_MIDNIGHT, in place of a partner: those of these CDRs that another source may have on an adjacent day."""
_OFFERED: Final = (ANYONE, AFTER_MIDNIGHT, BEFORE_MIDNIGHT)
_OFFERS, _NEEDS = range(2)
_NAME_BYTES: Final = 4
_ADD: Final = """INSERT INTO single_leg VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
    calls = calls + excluded.calls, seconds = seconds + excluded.seconds,
    first_setup_ms = min(first_setup_ms, excluded.first_setup_ms),
    last_setup_ms = max(last_setup_ms, excluded.last_setup_ms)"""


class _Half(NamedTuple):
    """A CDR that may describe only one side of its call."""

    direction: str
    has_other_cdr: bool
    """Whether it may be the other side of another CDR."""
    lacks_side: bool


class LoneLegs(NamedTuple):
    """The calls of one day and direction that lack the CDR of their other side."""

    problem: Problem
    partners: list[str]
    """The calls are among theirs. The carrier's name stands for its own trunks."""
    calls: int
    seconds: int
    """By the average of these partners' calls."""
    from_ms: int
    until_ms: int


class SingleLegs:
    """The counts in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    def save(self, db: sqlite3.Connection, calls: Iterable[RoutedCall], table: RoutingTable) -> None:
        """Count the calls of a step, in the open transaction of ``db``."""
        groups = defaultdict[tuple[int, str, str], list[RoutedCall]](list)
        for routed in calls:
            is_whole = len(routed.routes) == len(OPPOSITE) and not routed.is_repeat
            if routed.seconds and not is_whole and routed.call is not None:
                counts = list(self._counts_of(db, routed, routed.call, table))
                for direction, partner in counts:
                    groups[routed.call.end_ms // DAY_MS, direction, partner].append(routed)
                if table.holds_one_sided and counts:
                    self._pair(db, routed, routed.call, counts)
        for key, own in groups.items():
            setups_ms = [routed.setup_ms for routed in own]
            db.execute(_ADD, (*key, len(own), sum(routed.seconds for routed in own), min(setups_ms), max(setups_ms)))

    def _pair(
        self, db: sqlite3.Connection, routed: RoutedCall, call: SourceCall, counts: Sequence[tuple[str, str]]
    ) -> None:
        """Look for the counterpart of a call that has just been counted, by direction and partner."""
        partners = {direction: partner for direction, partner in counts if partner not in _OFFERED}
        offered = [direction for direction, partner in counts if partner == ANYONE]
        called, caller = map(self._hash_number, ("", "") if call.is_sensitive else digits_of(call))
        for direction in dict.fromkeys([*offered, *partners]):
            leg = SingleLeg(
                end_ms=call.end_ms,
                direction=direction,
                setup_ms=routed.setup_ms,
                seconds=routed.seconds,
                partner=partners.get(direction, ""),
                called=called,
                caller=caller,
                bridge=UNKNOWN if call.is_sensitive else self._hash_bridge(parse_cdr(call.raw)),
            )
            if direction in offered:
                unpaired_legs.add_leg(db, leg)
            else:
                unpaired_legs.name_partner(db, leg)

    def _hash_number(self, digits: str) -> int:
        """Return one byte, which is too little to identify a number."""
        return (self._vault.content_hash(f"leg/{digits!a}".encode())[0] or 1) if digits else UNKNOWN

    def _hash_bridge(self, cdr: Mapping[str, object]) -> int:
        """Return what both legs of a call have in common: FreeSWITCH's two UUIDs, or a gateway's conference ID."""
        variables = cdr.get("variables")
        names = [cdr.get("h323-conf-id")]
        if isinstance(variables, Mapping):
            names = [variables.get("uuid"), variables.get("bridge_uuid")]
        if not all(names):
            return UNKNOWN
        return int.from_bytes(self._vault.content_hash(f"bridge/{sorted(map(str, names))!a}".encode())[:_NAME_BYTES])

    def _counts_of(
        self, db: sqlite3.Connection, routed: RoutedCall, call: SourceCall, table: RoutingTable
    ) -> Iterator[tuple[str, str]]:
        """Yield the direction and the partner of each count that an answered call adds to."""
        leg = table.leg if call.leg is None else call.leg
        delivered = {partner for delivery in routed.delivered for partner in delivery.partners}
        if routed.is_repeat and routed.routes:
            # It may supply the side that an earlier CDR lacked.
            added = delivered - routed.repeated_for
            for direction in (route.direction(leg) for route in routed.routes if route.partner in added):
                yield from _offers(direction, call)
            return
        route = routed.routes[0] if routed.routes else None
        if (half := _read_half(call, route, table)) is None:
            return
        direction = half.direction if route is None else route.direction(leg)
        if not direction:
            return
        name = self._vault.content_hash(f"leg/{direction}/{call.call_id!a}".encode())[:_NAME_BYTES]

        def is_new(role: int) -> bool:
            # The router recognises a CDR that is sent again only if it had a partner.
            if route is None:
                insert = "INSERT OR IGNORE INTO partnerless_leg VALUES (?, ?, ?)"
                return bool(db.execute(insert, (call.end_ms, name, role)).rowcount)
            query = "SELECT 1 FROM partnerless_leg WHERE (end_ms, name, role) = (?, ?, ?)"
            return db.execute(query, (call.end_ms, name, role)).fetchone() is None

        if half.has_other_cdr and not routed.number and not routed.is_held_twice and is_new(_OFFERS):
            yield from _offers(direction, call)
        is_task_already = any(side.problem != NUMBER_FORMAT for side in routed.open_sides)
        is_placed = not routed.is_open if route is None else routed.sent == delivered == {route.partner}
        is_counted = table.holds_one_sided and is_placed and not is_task_already
        if is_counted and half.lacks_side and is_new(_NEEDS):
            yield direction, table.carrier if route is None else route.partner

    def read(self, table: RoutingTable) -> list[LoneLegs]:
        """Return the calls that lack a side at which another partner may be."""
        with self._vault.read_connection() as db:
            counts = list(map(LegCount._make, db.execute("SELECT * FROM single_leg") if table.holds_one_sided else ()))
        ends = {(each.partner, each.direction) for each in counts if each.partner not in _OFFERED}
        in_transit = {end for end in ends if table.side_for_others(*end)}
        lone = []
        for lacking, known in OPPOSITE.items():
            by_day = defaultdict[int, list[LegCount]](list)
            for each in counts:
                if each.direction == known and (each.partner, known) in in_transit:
                    by_day[each.day].append(each)
            needed = {day: sum(each.calls for each in own) for day, own in by_day.items()}
            offers = (each for each in counts if each.direction == lacking and each.partner in _OFFERED)
            for day, calls in _find_shortfalls(needed, {(each.day, each.partner): each.calls for each in offers}):
                own = by_day[day]
                total = needed[day]
                legs = LoneLegs(
                    problem=PROBLEM_AT[lacking],
                    partners=sorted(each.partner for each in own),
                    calls=calls,
                    seconds=sum(each.seconds for each in own) * calls // total,
                    from_ms=min(each.first_setup_ms for each in own),
                    until_ms=max(each.last_setup_ms for each in own) + 1,
                )
                lone.append(legs)
        return lone

    def read_unpaired(self, table: RoutingTable, from_ms: int, until_ms: int) -> list[LoneLegs]:
        """Return further such calls of a span of time: those that ``read`` takes for each other's sides."""
        if not table.holds_one_sided:
            return []
        counts = unpaired_legs.count_unpaired(self._vault, from_ms - DAY_MS, until_ms + DAY_MS)
        unpaired = Counter[tuple[int, str]]()
        for each in counts:
            unpaired[each.day, each.direction] += each.calls
        ends = {(each.partner, each.direction) for each in counts if each.partner}
        in_transit = {end for end in ends if table.side_for_others(*end)}
        lone = []
        for each in (each for each in counts if (each.partner, each.direction) in in_transit):
            lacking = OPPOSITE[each.direction]
            # Any further ones show in the counts.
            if calls := min(each.calls, unpaired[each.day, lacking]):
                unpaired[each.day, lacking] -= calls
                legs = LoneLegs(
                    problem=PROBLEM_AT[lacking],
                    partners=[each.partner],
                    calls=calls,
                    seconds=each.seconds * calls // each.calls,
                    from_ms=each.first_setup_ms,
                    until_ms=each.last_setup_ms + 1,
                )
                lone.append(legs)
        return lone

    def prune(self, table: RoutingTable) -> None:
        """Forget the calls that were declared to be the carrier's own. Age alone ends no task."""
        with self._vault.transaction() as db:
            if not table.holds_one_sided:
                db.execute("DELETE FROM single_leg WHERE partner NOT IN (?, ?, ?)", _OFFERED)
                db.execute("DELETE FROM unpaired_leg")


def _find_shortfalls(needed: Mapping[int, int], offered: Mapping[tuple[int, str], int]) -> Iterator[tuple[int, int]]:
    """Yield each day that needs more CDRs of one direction than it has, with the difference.

    Sources may disagree on the day of a call that ends around midnight, so a day may use the CDRs from just across it.
    offered: by day, and ANYONE, AFTER_MIDNIGHT or BEFORE_MIDNIGHT.
    """
    days = sorted({*needed, *(day for day, _ in offered)})
    spare = dict[int, int]()
    # A day lends nothing that it needs itself, so that a lost CDR shows on its own day.
    for day in reversed(days):
        surplus = offered.get((day, ANYONE), 0) + spare.get(day + 1, 0) - needed.get(day, 0)
        spare[day] = max(min(surplus, offered.get((day, AFTER_MIDNIGHT), 0)), 0)
    left_over = Counter[int]()
    lent = Counter[int]()
    for day in days:
        lacking = max(needed.get(day, 0) - left_over[day - 1], 0) - (offered.get((day, ANYONE), 0) - lent[day])
        left_over[day] = min(max(-lacking, 0), offered.get((day, BEFORE_MIDNIGHT), 0))
        lent[day + 1] = max(min(lacking, spare.get(day + 1, 0)), 0)
        if lacking > lent[day + 1]:
            yield day, lacking - lent[day + 1]


def _offers(direction: str, call: SourceCall) -> Iterator[tuple[str, str]]:
    yield direction, ANYONE
    if call.end_ms % DAY_MS < NEAR_MS:
        yield direction, AFTER_MIDNIGHT
    elif call.end_ms % DAY_MS >= DAY_MS - NEAR_MS:
        yield direction, BEFORE_MIDNIGHT


def _read_half(call: SourceCall, route: CallRoute | None, table: RoutingTable) -> _Half | None:
    """Return what a CDR says of its call's other side; None if it is meant to describe the whole call."""
    is_imported = route is not None and route.trunk.startswith(f"{IMPORTED}_")
    if call.is_sensitive:
        if (extent := extent_of(call)) in OPPOSITE:
            return _Half(extent, has_other_cdr=True, lacks_side=True)
        if route is None:
            return None
        # A CDR that was reduced without the carrier's own trunks says nothing about them.
        direction = route.direction(table.leg if call.leg is None else call.leg)
        own = (rule for rule in table.references.matcher.rules if rule.partner == table.carrier)
        lacks_side = bool(extent) or is_imported or all(rule.direction == direction for rule in own)
        return _Half(direction, has_other_cdr=is_imported, lacks_side=lacks_side)
    cdr = parse_cdr(call.raw) if "variables" in call.raw or "h323-call-origin" in call.raw else {}
    if not (is_imported or leg_direction(cdr)) or is_unbridged_leg(cdr):
        return None
    has_one_trunk = len(table.references.match(CallSides.of_call(call)).trunks) == 1
    return _Half(leg_direction(cdr), has_other_cdr=True, lacks_side=has_one_trunk)
