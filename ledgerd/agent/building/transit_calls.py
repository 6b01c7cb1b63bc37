"""Splits a transit call into its two legs, because a record can have only one partner reference.

The first record is the same as for any other call, and refers to the partner that the call came from. The second, the
onward record, refers to the partner that it went to.

Source: docs/settle/traffic.md, "Transit calls".
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from ledger.cdr import Leg
from ledgerd.cdr.platforms.leg_direction import OUTGOING
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.records.partners.call_routes import LOOP_SUFFIX, CallRoute, decide_routes
from ledgerd.records.partners.partner_references import PartnerReferences

AMBIGUOUS_PARTNERS: Final = (
    "the call matches two partners and is linked only to the first: set the incoming and outgoing options"
)


def route_by_present_trunks(call: SourceCall, linking: PartnerReferences) -> tuple[SourceCall, tuple[CallRoute, ...]]:
    """Return a call that no router has passed on, with a note if its partners are ambiguous, and its routes."""
    found = linking.partners_of(call)
    if found.is_ambiguous:
        call = replace(call, notes=(*call.notes, AMBIGUOUS_PARTNERS))
    return call, decide_routes(linking, CallSides.of_call(call), [name for name in found[:2] if name])


def split_transit_call(call: SourceCall, routes: Sequence[CallRoute], leg: Leg) -> tuple[SourceCall, SourceCall | None]:
    """Return a call with its partner, and its onward leg; None unless it is a transit call.

    leg: the leg of the call's first record.
    """
    if not routes:
        return call, None
    if len(routes) == 1:
        side = _outgoing_side(call) if routes[0].direction(leg) == OUTGOING else call
        return replace(side, partner=routes[0].partner), None
    first, onward = (route.partner for route in routes)
    # Media figures are only in the first record, so that totals count them once.
    onward_leg = replace(
        call,
        partner=onward,
        # In one account, a second record with the same Call-ID would be a duplicate.
        call_id=call.call_id + LOOP_SUFFIX if onward == first else call.call_id,
        # Another leg gives another record key. It is never TERMINATING, which settlement treats as incoming.
        leg=Leg.ORIGINATING if leg is Leg.TRANSIT else Leg.TRANSIT,
        caller_packets=None,
        caller_octets=None,
        callee_packets=None,
        callee_octets=None,
        qualities=(),
        relayed=None,
        levels=None,
    )
    return replace(call, partner=first), _outgoing_side(onward_leg)


def _outgoing_side(call: SourceCall) -> SourceCall:
    """Return a call with the cause and the quality of its outgoing side. Its numbers are in the routing slip."""
    if (side := call.outgoing) is None:
        return call
    # Both sides have the same times, so a status that contradicts them would make the record invalid.
    has_status = side.sip_code and (200 <= side.sip_code < 300) == bool(call.answer_ms)
    return replace(
        call,
        sip_code=side.sip_code if has_status else call.sip_code,
        q850_cause=side.q850_cause or call.q850_cause,
        qualities=side.qualities or call.qualities,
    )
