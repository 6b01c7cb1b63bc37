"""Finds the sides of a file's calls for which the switch states a charge or a billed duration.

Source: docs/connect/import.md, "The switch's own charges".
"""

from __future__ import annotations

from typing import Final

from ledgerd.agent.intake.file_summary import StatedSample
from ledgerd.agent.routing.examination import ReadCall
from ledgerd.agent.routing.table import RoutingTable
from ledgerd.agent.routing.trunks import trunks_of_call
from ledgerd.carrier_service.source_checks.source_messages import StatedCharge, StatedCharges
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.trunks.call_numbers import NumberReader

_FIELD_PREFIX: Final = {INCOMING: "", OUTGOING: "supplier_"}


def route_charges(sample: StatedSample, table: RoutingTable, region: str) -> StatedCharges:
    """Return each side of the calls with its partner, and with what the switch states for it."""
    numbers, charges, unrouted = NumberReader(region), list[StatedCharge](), 0
    prefixes = {"supplier_" if field.startswith("supplier_") else "" for field in sample.columns}
    for call, amounts, billed in sample.rows:
        route = table.route(call, trunks_of_call(call), call.end_ms, (), ())
        read = ReadCall.of(call, route, numbers)
        sides = [(own, direction) for own, direction, called in read.sides() if called.number]
        is_side_stated = route.unknown_side and _FIELD_PREFIX[route.unknown_side] in prefixes
        unrouted += bool(is_side_stated or not sides)
        # If a file has the columns of one side, they are those of a call's only partner.
        is_only_side = len(prefixes) == len(route.routes) == 1 and not route.unknown_side
        for own, direction in sides:
            prefix = min(prefixes) if is_only_side else _FIELD_PREFIX[direction]
            fields = f"{prefix}charge", f"{prefix}billed"
            amount, billed_s = amounts.get(fields[0], ""), billed.get(fields[1])
            if amount or billed_s is not None:
                names = tuple(sample.columns[field] for field in fields if field in sample.columns)
                charges.append(StatedCharge(read.to_price(own, direction)[0], amount, billed_s, names))
    return StatedCharges(charges, unrouted, sample.step)
