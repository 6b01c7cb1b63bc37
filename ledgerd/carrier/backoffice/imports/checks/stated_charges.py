"""Finds the sides of a file's calls for which the switch states a charge or a billed duration.

Source: docs/connect/import.md, "The switch's own charges".
"""

from __future__ import annotations

from typing import Final

from ledgerd.carrier.backoffice.imports.checks.source_messages import StatedCharge, StatedCharges, UnpricedCharge
from ledgerd.carrier.mediation.routed_calls.examination import ReadCall
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.sources.waiting_charges import WaitingCharge
from ledgerd.intake.agent.inputs.file_summary import StatedRow, StatedSample
from ledgerd.intake.cdr.call_routes import talk_seconds
from ledgerd.intake.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.intake.cdr.trunks.assigned import trunks_of_call
from ledgerd.intake.cdr.trunks.call_numbers import NumberReader

_FIELD_PREFIX: Final = {INCOMING: "", OUTGOING: "supplier_"}


def route_charges(sample: StatedSample, table: RoutingTable, region: str) -> StatedCharges:
    """Return each side of the calls with its partner, and with what the switch states for it."""
    numbers = NumberReader(region)
    charges = list[StatedCharge]()
    unrouted = 0
    waiting = list[UnpricedCharge]()
    prefixes = {"supplier_" if field.startswith("supplier_") else "" for field in sample.columns}
    for row in sample.rows:
        call = row.call
        route = table.route(call, trunks_of_call(call), call.end_ms, (), ())
        read = ReadCall.of(call, route, numbers)
        sides = [(own, direction) for own, direction, called in read.sides() if called.number]
        is_side_stated = route.unknown_side and _FIELD_PREFIX[route.unknown_side] in prefixes
        unrouted += bool(is_side_stated or not sides)
        # If a file has the columns of one side, they are those of a call's only partner.
        is_only_side = len(prefixes) == len(route.routes) == 1 and not route.unknown_side
        without_side = set(prefixes)
        for own, direction in sides:
            prefix = min(prefixes) if is_only_side else _FIELD_PREFIX[direction]
            without_side.discard(prefix)
            if stated := _stated_for(row, prefix, direction, sample.step):
                fields = f"{prefix}charge", f"{prefix}billed"
                names = tuple(sample.columns[field] for field in fields if field in sample.columns)
                quoted = read.to_price(own, direction)[0]
                charges.append(
                    StatedCharge(quoted, stated.amount, stated.billed_s, names, UnpricedCharge(call.call_id, stated))
                )
        if route.is_open or route.unknown_side or len(sides) < len(route.routes):
            may_be_other_side = len(prefixes) == 1 and not route.unknown_side
            for direction, prefix in _FIELD_PREFIX.items():
                if prefix in without_side and (stated := _stated_for(row, prefix, direction, sample.step)):
                    waiting.append(UnpricedCharge(call.call_id, stated._replace(may_be_other_side=may_be_other_side)))
    return StatedCharges(charges, unrouted, sample.step, waiting)


def _stated_for(row: StatedRow, prefix: str, direction: str, step: int) -> WaitingCharge | None:
    """Return a row's figures in the fields with a prefix; None if it has none."""
    call = row.call
    amount = row.amounts.get(f"{prefix}charge", "")
    billed_s = row.billed_s.get(f"{prefix}billed")
    if not amount and billed_s is None:
        return None
    return WaitingCharge(
        setup_ms=call.setup_ms or call.end_ms,
        seconds=talk_seconds(call),
        direction=direction,
        may_be_other_side=False,
        amount=amount,
        billed_s=billed_s,
        step=step,
    )
