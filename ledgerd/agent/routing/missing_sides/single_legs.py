"""Counts by day the answered CDRs that describe one side of a call, to find the calls whose other CDR never came.

Such CDRs are a platform's single legs, the rows of a file for one partner, and sensitive calls. They are not paired,
because sources round and translate differently. A day lacks a side if its partners have more calls in one direction
than there are such CDRs in the other. Every doubt makes that difference smaller, so complete traffic has none.

Source: docs/operate/trunks.md, "Calls with only one side".
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.agent.routing.delivered_calls import KEEP_MS
from ledgerd.agent.routing.held_calls import RoutedCall
from ledgerd.agent.routing.open_sides import NUMBER_FORMAT, PROBLEM_AT, Problem
from ledgerd.agent.routing.table import RoutingTable
from ledgerd.agent.routing.trunks import IMPORTED
from ledgerd.cdr.identity.same_call import NEAR_MS
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING, is_b_leg, leg_direction
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_sides import CallSides, parse_cdr
from ledgerd.vault.vault import Vault

ANYONE: Final = ""
"""In place of a partner: all CDRs of a direction, which may be the other side of a partner's call."""
_OPPOSITE: Final = {INCOMING: OUTGOING, OUTGOING: INCOMING}
_BRIDGE_VARIABLES: Final = ("bridge_uuid", "signal_bond", "bridge_channel", "last_bridge_to")
"""FreeSWITCH sets these on a leg that was connected to another."""
_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS single_leg (
    day INTEGER,  -- on which the calls ended, because both legs end together
    direction TEXT, partner TEXT, calls INTEGER, seconds INTEGER, first_setup_ms INTEGER, last_setup_ms INTEGER,
    PRIMARY KEY (day, direction, partner)
) WITHOUT ROWID"""
_ADD: Final = """INSERT INTO single_leg VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
    calls = calls + excluded.calls, seconds = seconds + excluded.seconds,
    first_setup_ms = min(first_setup_ms, excluded.first_setup_ms),
    last_setup_ms = max(last_setup_ms, excluded.last_setup_ms)"""


class _Count(NamedTuple):
    """A row of the table."""

    day: int
    direction: str
    partner: str
    calls: int
    seconds: int
    first_setup_ms: int
    last_setup_ms: int


class LoneLegs(NamedTuple):
    """The calls of one day and direction that lack the CDR of their other side."""

    problem: Problem
    partners: list[str]
    """The calls are among theirs."""
    calls: int
    seconds: int
    """By the average of these partners' calls."""
    from_ms: int
    until_ms: int


class SingleLegs:
    """The counts in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        with vault.transaction() as db:
            db.execute(_SCHEMA)

    @staticmethod
    def save(db: sqlite3.Connection, calls: Iterable[RoutedCall], table: RoutingTable) -> None:
        """Count the calls of a step, in the open transaction of ``db``."""
        groups = defaultdict[tuple[int, str, str], list[RoutedCall]](list)
        for routed in calls:
            is_whole = len(routed.routes) == len(_OPPOSITE) and not routed.is_repeat
            if routed.seconds and not is_whole and routed.call is not None:
                for direction, partner in _counts_of(routed, routed.call, table):
                    groups[routed.call.end_ms // DAY_MS, direction, partner].append(routed)
        for key, own in groups.items():
            setups_ms = [routed.setup_ms for routed in own]
            db.execute(_ADD, (*key, len(own), sum(routed.seconds for routed in own), min(setups_ms), max(setups_ms)))

    def read(self, table: RoutingTable) -> list[LoneLegs]:
        """Return the calls that lack a side at which another partner may be."""
        with self._vault.read_connection() as db:
            counts = list(map(_Count._make, db.execute("SELECT * FROM single_leg") if table.holds_one_sided else ()))
        offered = {(each.day, each.direction): each.calls for each in counts if each.partner == ANYONE}
        ends = {(each.partner, each.direction) for each in counts if each.partner != ANYONE}
        in_transit = {end for end in ends if table.side_for_others(*end)}
        groups = defaultdict[tuple[int, str], list[_Count]](list)
        for each in counts:
            if (each.partner, each.direction) in in_transit:
                groups[each.day, _OPPOSITE[each.direction]].append(each)
        lone = []
        for (day, lacking), own in groups.items():
            total = sum(each.calls for each in own)
            if (calls := total - offered.get((day, lacking), 0)) > 0:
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

    def prune(self, table: RoutingTable, now_ms: int) -> None:
        """Forget the calls that are too old to be recorded, and those that were declared to be the carrier's own."""
        with self._vault.transaction() as db:
            db.execute("DELETE FROM single_leg WHERE day < ?", ((now_ms - KEEP_MS) // DAY_MS,))
            if not table.holds_one_sided:
                db.execute("DELETE FROM single_leg WHERE partner != ?", (ANYONE,))


def _counts_of(routed: RoutedCall, call: SourceCall, table: RoutingTable) -> Iterator[tuple[str, str]]:
    """Yield the direction and the partner of each count that an answered call adds to."""
    leg = table.leg if call.leg is None else call.leg
    delivered = {partner for delivery in routed.delivered for partner in delivery.partners}
    if routed.is_repeat:
        # It may supply the side that an earlier CDR lacked.
        added = delivered - routed.repeated_for
        yield from ((route.direction(leg), ANYONE) for route in routed.routes if route.partner in added)
        return
    route = routed.routes[0] if routed.routes else None
    cdr = parse_cdr(call.raw) if "variables" in call.raw or "h323-call-origin" in call.raw else {}
    is_imported = route is not None and route.trunk.startswith(f"{IMPORTED}_")
    if not (call.is_sensitive or is_imported or leg_direction(cdr)):
        return
    direction = leg_direction(cdr) if route is None else route.direction(leg)
    if not routed.number:
        yield from ((each, ANYONE) for each in ([direction] if direction else _OPPOSITE))
    is_first_delivery = route is not None and routed.sent == delivered == {route.partner}
    # Sources may disagree on the day of a call that ends around midnight.
    is_within_day = NEAR_MS <= call.end_ms % DAY_MS < DAY_MS - NEAR_MS
    is_task_already = any(side.problem != NUMBER_FORMAT for side in routed.open_sides)
    is_counted = table.holds_one_sided and is_first_delivery and is_within_day and not is_task_already
    if route is not None and is_counted and _needs_other_cdr(call, cdr, direction, table):
        yield direction, route.partner


def _needs_other_cdr(call: SourceCall, cdr: Mapping[str, object], direction: str, table: RoutingTable) -> bool:
    """Return whether a call with one partner has another side that its CDR does not name."""
    if call.is_sensitive:
        # What is stored of it does not show a trunk of the carrier's own.
        rules = table.references.matcher.rules
        return not any(rule.partner == table.carrier and rule.direction != direction for rule in rules)
    if isinstance(variables := cdr.get("variables"), Mapping):
        # The platform itself answers or places a call that has only one leg, such as one to a voice menu.
        is_bridged = is_b_leg(cdr) or any(variables.get(name) for name in _BRIDGE_VARIABLES)
        if not is_bridged:
            return False
    return len(table.references.match(CallSides.of_call(call)).trunks) == 1
