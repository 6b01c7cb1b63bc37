"""Determines how a channel of FreeSWITCH ended: the final response to its INVITE, the cause, and who hung up.

If FreeSWITCH **received** the response, the channel's variables have it. If FreeSWITCH **sent** it, it is derived as in
mod_sofia: from the dialplan's ``respond`` or ``redirect``, else from the response on the other leg, else from the
hangup cause.

Source: FreeSWITCH 1.10, ``sofia_on_hangup`` and ``hangup_cause_to_sip`` of mod_sofia.c, the causes of switch_types.h.
"""

import re
from collections.abc import Mapping
from typing import Final

from ledger.cdr import ReleasedBy
from ledgerd.cdr.platforms.base import TIME_MS_MAX, U32_MAX
from ledgerd.cdr.platforms.fields import Values
from ledgerd.cdr.platforms.hangup_causes import released_by_code

CAUSES: Final[Mapping[str, int]] = {
    "UNALLOCATED_NUMBER": 1, "NO_ROUTE_TRANSIT_NET": 2, "NO_ROUTE_DESTINATION": 3, "CHANNEL_UNACCEPTABLE": 6,
    "CALL_AWARDED_DELIVERED": 7, "NORMAL_CLEARING": 16, "USER_BUSY": 17, "NO_USER_RESPONSE": 18, "NO_ANSWER": 19,
    "SUBSCRIBER_ABSENT": 20, "CALL_REJECTED": 21, "NUMBER_CHANGED": 22, "REDIRECTION_TO_NEW_DESTINATION": 23,
    "EXCHANGE_ROUTING_ERROR": 25, "DESTINATION_OUT_OF_ORDER": 27, "INVALID_NUMBER_FORMAT": 28, "FACILITY_REJECTED": 29,
    "RESPONSE_TO_STATUS_ENQUIRY": 30, "NORMAL_UNSPECIFIED": 31, "NORMAL_CIRCUIT_CONGESTION": 34,
    "NETWORK_OUT_OF_ORDER": 38, "NORMAL_TEMPORARY_FAILURE": 41, "SWITCH_CONGESTION": 42, "ACCESS_INFO_DISCARDED": 43,
    "REQUESTED_CHAN_UNAVAIL": 44, "PRE_EMPTED": 45, "FACILITY_NOT_SUBSCRIBED": 50, "OUTGOING_CALL_BARRED": 52,
    "INCOMING_CALL_BARRED": 54, "BEARERCAPABILITY_NOTAUTH": 57, "BEARERCAPABILITY_NOTAVAIL": 58,
    "SERVICE_UNAVAILABLE": 63, "BEARERCAPABILITY_NOTIMPL": 65, "CHAN_NOT_IMPLEMENTED": 66,
    "FACILITY_NOT_IMPLEMENTED": 69, "SERVICE_NOT_IMPLEMENTED": 79, "INVALID_CALL_REFERENCE": 81,
    "INCOMPATIBLE_DESTINATION": 88, "INVALID_MSG_UNSPECIFIED": 95, "MANDATORY_IE_MISSING": 96,
    "MESSAGE_TYPE_NONEXIST": 97, "WRONG_MESSAGE": 98, "IE_NONEXIST": 99, "INVALID_IE_CONTENTS": 100,
    "WRONG_CALL_STATE": 101, "RECOVERY_ON_TIMER_EXPIRE": 102, "MANDATORY_IE_LENGTH_ERROR": 103, "PROTOCOL_ERROR": 111,
    "INTERWORKING": 127,
}  # fmt: skip
"""The Q.850 cause for each of FreeSWITCH's names. For causes that are not listed here, FreeSWITCH writes 16."""

SIP_OF_CAUSE: Final[Mapping[str, int]] = {
    cause: response
    for response, causes in {
        403: "OUTGOING_CALL_BARRED INCOMING_CALL_BARRED BEARERCAPABILITY_NOTAUTH STALE_DATE",
        404: "UNALLOCATED_NUMBER NO_ROUTE_TRANSIT_NET NO_ROUTE_DESTINATION",
        408: "NO_USER_RESPONSE",
        410: "NUMBER_CHANGED REDIRECTION_TO_NEW_DESTINATION",
        428: "NO_IDENTITY",
        429: "BAD_IDENTITY_INFO",
        437: "UNSUPPORTED_CERTIFICATE",
        438: "INVALID_IDENTITY",
        483: "EXCHANGE_ROUTING_ERROR",
        484: "INVALID_NUMBER_FORMAT INVALID_URL INVALID_GATEWAY",
        486: "USER_BUSY",
        487: "ORIGINATOR_CANCEL",
        488: "BEARERCAPABILITY_NOTIMPL INCOMPATIBLE_DESTINATION",
        501: "FACILITY_REJECTED FACILITY_NOT_IMPLEMENTED SERVICE_NOT_IMPLEMENTED",
        502: "DESTINATION_OUT_OF_ORDER INVALID_PROFILE",
        503: "REQUESTED_CHAN_UNAVAIL NORMAL_CIRCUIT_CONGESTION NETWORK_OUT_OF_ORDER NORMAL_TEMPORARY_FAILURE "
        "SWITCH_CONGESTION GATEWAY_DOWN BEARERCAPABILITY_NOTAVAIL",
        504: "RECOVERY_ON_TIMER_EXPIRE",
        600: "BUSY_EVERYWHERE",
        603: "CALL_REJECTED DECLINE REJECT_ALL",
        604: "DOES_NOT_EXIST_ANYWHERE",
        606: "NOT_ACCEPTABLE",
        607: "UNWANTED",
    }.items()
    for cause in causes.split()
}
"""The SIP response that mod_sofia sends if it rejects a call with this cause; 480 for all other causes."""
SIP_OF_OTHER_CAUSES: Final = 480

_STATUS: Final = re.compile(r"\s*(?:sips?:)?([3-6][0-9][0-9])(?![0-9])", re.ASCII)
_TRUE: Final = frozenset({"yes", "on", "true", "t", "enabled", "active", "allow", "1"})


def failure_code(variables: Values) -> int:
    """Return the final SIP response to an unanswered INVITE, 0 if unknown."""
    disposition = variables.text("sip_hangup_disposition")
    code = _first_failure_code(variables, "sip_term_status", "proto_specific_hangup_cause")
    if code:
        return code
    if disposition == "send_refuse":
        return _code_sent(variables)
    # If FreeSWITCH refused the call, this variable has the response on the other leg, see ``_code_sent``.
    code = _first_failure_code(variables, "sip_invite_failure_status")
    return code or (487 if disposition in {"send_cancel", "recv_cancel"} else 0)


def _code_sent(variables: Values) -> int:
    """Return the SIP response with which FreeSWITCH itself rejected a call, 0 if unknown."""
    application = variables.text("last_app")
    if application == "respond":
        return _first_failure_code(variables, "last_arg") or 488
    if application == "redirect":
        return 300 if "," in variables.text("last_arg") else 302
    if variables.text("sip_ignore_remote_cause").lower() not in _TRUE:
        code = _first_failure_code(variables, "last_bridge_proto_specific_hangup_cause", "sip_invite_failure_status")
        if code:
            return code
    return SIP_OF_CAUSE.get(variables.text("hangup_cause"), SIP_OF_OTHER_CAUSES)


def _first_failure_code(variables: Values, *names: str) -> int:
    """Return the first SIP failure code in the variables, ``486``, ``sip:486`` or ``486 Busy Here``; 0 if none."""
    for name in names:
        found = _STATUS.match(variables.text(name))
        if found:
            return int(found[1])
    return 0


def q850_of_channel(variables: Values, sip_code: int) -> int:
    """Return the Q.850 cause, 0 if there is none.

    Some causes exist only in FreeSWITCH. It writes them as 16, normal clearing. If the call was refused, this 16 is
    ignored.
    """
    name = variables.text("hangup_cause")
    if name == "MEDIA_TIMEOUT":
        # FreeSWITCH's own cause for a call whose BYE was lost.
        return CAUSES["RECOVERY_ON_TIMER_EXPIRE"]
    cause = variables.optional_number("hangup_cause_q850", U32_MAX)
    if cause is None:
        return CAUSES.get(name, 0)
    is_stand_in = cause == CAUSES["NORMAL_CLEARING"] and name not in CAUSES
    return 0 if cause > 127 or (is_stand_in and sip_code >= 300 and sip_code != 487) else cause


def released_by(variables: Values, sip_code: int, *, is_inbound: bool) -> ReleasedBy:
    """Return who hung up. If FreeSWITCH sent the BYE, that is the party on the other leg, or the network."""
    remote = ReleasedBy.CALLER
    other = ReleasedBy.CALLEE
    if not is_inbound:
        remote, other = other, remote
    disposition = variables.text("sip_hangup_disposition")
    cause = variables.text("hangup_cause")
    if disposition == "recv_bye":
        return remote
    if disposition == "send_bye":
        was_bridged = bool(variables.optional_number("bridge_uepoch", TIME_MS_MAX * 1000))
        return other if was_bridged and cause == "NORMAL_CLEARING" else ReleasedBy.NETWORK
    if disposition == "recv_cancel":
        return ReleasedBy.CALLER
    if disposition == "send_cancel":
        return ReleasedBy.CALLER if cause == "ORIGINATOR_CANCEL" else ReleasedBy.NETWORK
    return released_by_code(sip_code) if sip_code >= 300 else ReleasedBy.UNKNOWN
