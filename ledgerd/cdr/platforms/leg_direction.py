"""Determines the direction of a CDR that describes only one leg of a call, as FreeSWITCH and gateways write them.

Such a CDR has one address: that of the leg's far end. If the platform placed the call, this is where the call went,
although it is stored as ``SourceCall.source_address``. The direction is what the platform reports. It does not follow
from the order of the legs: an originated call has only an outgoing leg, and a call that is picked up becomes a B leg.
"""

from collections.abc import Mapping
from typing import Final, Literal

INCOMING: Final = "incoming"
OUTGOING: Final = "outgoing"

Direction = Literal["", "incoming", "outgoing"]

_FREESWITCH_DIRECTIONS: Final[Mapping[str, Direction]] = {"inbound": INCOMING, "outbound": OUTGOING}
_RADIUS_DIRECTIONS: Final[Mapping[str, Direction]] = {"answer": INCOMING, "originate": OUTGOING}
_RADIUS_INGRESS_ADDRESSES: Final = ("Acme-Ingress-Remote-Addr", "NET-Ingress-Remote-Addr")
"""Attributes of session border controllers, whose requests describe both ends of a call."""
_BRIDGE_VARIABLES: Final = ("bridge_uuid", "signal_bond", "bridge_channel", "last_bridge_to")
"""FreeSWITCH sets these on a leg that was connected to another."""
_FAR_END_FIELDS: Final = frozenset({
    "channel_name", "chan_name", "network_addr", "sip_network_ip", "sip_received_ip", "sip_contact_host",
    "sip_acl_authed_by", "sip_auth_username", "sip_auth_realm", "sofia_profile_name", "sip_gateway", "sip_gateway_name",
    "h323-remote-address", "remote-media-address",
})  # fmt: skip
"""Fields that describe the far end of the CDR's own leg. Others, such as ``bridge_channel``, may describe the other."""


def is_b_leg(cdr: Mapping[str, object]) -> bool:
    """Return whether a FreeSWITCH CDR is of a leg that another leg has originated or picked up."""
    flows = cdr.get("callflow")
    flow = flows[0] if isinstance(flows, list) and flows else flows
    profile = flow.get("caller_profile") if isinstance(flow, dict) else None
    return _has_originator(profile) or _has_originator(cdr.get("variables"))


def _has_originator(fields: object) -> bool:
    return isinstance(fields, dict) and "originator" in fields


def reported_direction(cdr: Mapping[str, object]) -> Direction:
    """Return the direction of a FreeSWITCH channel; empty if the CDR has no valid one."""
    for fields in (cdr.get("channel_data"), cdr.get("variables")):
        if isinstance(fields, dict) and isinstance(word := fields.get("direction"), str) and word:
            return _FREESWITCH_DIRECTIONS.get(word.strip().lower(), "")
    return ""


def leg_direction(cdr: Mapping[str, object]) -> Direction:
    """Return INCOMING if the platform received the call on this leg, and OUTGOING if it placed it.

    Empty for a CDR that describes a whole call.
    """
    if "variables" in cdr and isinstance(cdr["variables"], Mapping):
        return reported_direction(cdr) or (OUTGOING if is_b_leg(cdr) else "")
    origin = cdr.get("h323-call-origin")
    if isinstance(origin, str) and not any(cdr.get(name) for name in _RADIUS_INGRESS_ADDRESSES):
        return _RADIUS_DIRECTIONS.get(origin.lower(), "")
    return ""


def is_unbridged_leg(cdr: Mapping[str, object]) -> bool:
    """Return whether a FreeSWITCH CDR is the only leg of its call, such as one to a voice menu."""
    variables = cdr.get("variables")
    return isinstance(variables, Mapping) and not (is_b_leg(cdr) or any(map(variables.get, _BRIDGE_VARIABLES)))


def may_be_outgoing_leg(raw: str) -> bool:
    """Return False if a CDR's text certainly is not that of an outgoing leg, so that it need not be parsed."""
    return "outbound" in raw or "originator" in raw or "h323-call-origin" in raw


def far_end_direction(cdr: Mapping[str, object], field_name: str) -> Direction:
    """Return the direction of a CDR's leg if the field describes that leg's far end; otherwise empty."""
    return leg_direction(cdr) if field_name in _FAR_END_FIELDS else ""
