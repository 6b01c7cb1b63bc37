"""Joins the legs on either side of a back-to-back user agent, such as a PBX or a border controller, into calls.

The *inbound* leg ends at one of the carrier's servers, and the *outbound* leg begins at one. Telephones choose their
headers and numbers freely, so a leg from outside is never an outbound leg.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from msgspec.structs import replace

from ledgerd.cdr.sip import timers
from ledgerd.cdr.sip.calls import GUESSED_ENDS, SIMULTANEOUS_MS, Call, Doubt, Side
from ledgerd.cdr.sip.legs import Leg, party_key
from ledgerd.cdr.sip.messages import last_number_uri, number_in

_UNKNOWN_MS: Final = 2 * SIMULTANEOUS_MS
"""The distance between two events of which only one has happened."""
SAME_TIME_MS: Final = 1_000
"""How far the times of two legs may differ if they only share one party."""


class Link(IntEnum):
    """What two legs have in common, the strongest evidence first."""

    IDENTIFIER = 0
    """The Call-ID, a correlation header or similar."""
    BOTH_PARTIES = 1
    """Caller and callee. A withheld caller matches any."""
    ONE_PARTY = 2
    """A PBX replaces an extension with a user name, or with the company's number."""


def find_link(first: Leg, second: Leg) -> Link | None:
    """Return the strongest evidence that two legs belong to one call."""
    if any(identifier in first.ids for identifier in second.ids):
        return Link.IDENTIFIER
    link = None
    for caller, callee in first.numbers:
        for other_caller, other_callee in second.numbers:
            if callee == other_callee and (caller == other_caller or not caller or not other_caller):
                return Link.BOTH_PARTIES
            if callee == other_callee or (caller and caller == other_caller):
                link = Link.ONE_PARTY
    return link


def distance_ms(inbound: Call, outbound: Call, link: Link) -> int | None:
    """Return how far the times of two legs are apart; None if they cannot be legs of one call."""
    if link is Link.ONE_PARTY:
        is_prompt = abs(outbound.setup_ms - inbound.setup_ms) <= SAME_TIME_MS
        times_agree = are_simultaneous(inbound, outbound, SAME_TIME_MS) if outbound.answer_ms else is_prompt
        if not times_agree or not is_one_host(inbound, outbound):
            return None
    if not _may_feed(inbound, outbound):
        return None
    if not inbound.answer_ms and outbound.answer_ms and inbound.has_end and not outbound.is_brief:
        return None
    both_answered = inbound.answer_ms and outbound.answer_ms
    answer_ms = abs(inbound.answer_ms - outbound.answer_ms) if both_answered else 0
    end_ms = abs(inbound.end_ms - outbound.end_ms) if inbound.has_end and outbound.has_end else 0
    if link is Link.BOTH_PARTIES and not is_one_host(inbound, outbound):
        # Across the two addresses of a border controller, only the times show that the legs belong together.
        began_later = 0 < inbound.answer_ms < outbound.setup_ms
        are_parallel = inbound.server == outbound.server or inbound.destination == outbound.destination
        if began_later or are_parallel or (both_answered and max(answer_ms, end_ms) > SIMULTANEOUS_MS):
            return None
    mismatches = (bool(inbound.answer_ms) != bool(outbound.answer_ms)) + (inbound.has_end != outbound.has_end)
    return abs(outbound.setup_ms - inbound.setup_ms) + answer_ms + end_ms + mismatches * _UNKNOWN_MS


def are_simultaneous(first: Call, second: Call, tolerance_ms: int = SIMULTANEOUS_MS) -> bool:
    """Return whether two calls were answered, or not, and ended at the same times."""
    gap_ms = max(abs(first.answer_ms - second.answer_ms), abs(first.end_ms - second.end_ms))
    return first.has_end and second.has_end and gap_ms <= tolerance_ms


def join(inbound: Call, outbound: Sequence[Call], legs: str) -> list[Call]:
    """Return the calls that an inbound leg and its outbound legs amount to; the first has the inbound Call-ID.

    Refused outbound legs are attempts, not calls. Each further answered one, as after a transfer, is a call of its own.
    legs: ``all``, or whose times are billed: ``received`` or ``sent``.
    """
    if not outbound:
        return [inbound]
    answered = sorted((call for call in outbound if call.answer_ms), key=lambda call: call.answer_ms)
    # Of telephones that answer at once, the server hangs up all but one.
    answered = [call for call in answered if not _is_surplus(call, answered)]
    refusers = [call for call in outbound if call.sip_code == inbound.sip_code] or outbound
    first = answered[0] if answered else max(refusers, key=lambda call: call.setup_ms)
    if inbound.answer_ms and not answered and legs != "sent":
        # The server answered the call itself, for example with voicemail.
        return [replace(inbound, is_sent=True, failed_attempts=_failed_attempts(inbound, outbound, None))]
    call = replace(
        inbound,
        caller=_caller_of(inbound, first),
        request_uri=last_number_uri([inbound.request_uri, first.request_uri or first.callee]),
        destination=first.destination,
        post_dial_ms=first.post_dial_ms,
        failed_attempts=_failed_attempts(inbound, outbound, first),
        is_sent=True,
        callee_audio=tuple(dict.fromkeys(inbound.callee_audio + first.callee_audio)),
        caller_audio=tuple(dict.fromkeys(inbound.caller_audio + first.caller_audio)),
        late_codec=inbound.late_codec if inbound.callee_audio else first.late_codec,
        payload_types=inbound.payload_types + first.payload_types,
        fax_streams=inbound.fax_streams + first.fax_streams,
        receptions=inbound.receptions + first.receptions,
        pauses=inbound.pauses + first.pauses,
        moves_ms=inbound.moves_ms + first.moves_ms,
        headers=tuple((dict(first.headers) | dict(inbound.headers)).items()),
    )
    if legs == "received":
        return [call]
    lacks_answer = bool(answered) and not inbound.answer_ms and not inbound.has_end
    is_transferred = len(answered) > 1 or (
        first.has_end and first.end_ms + SIMULTANEOUS_MS < inbound.end_ms and was_referred(first)
    )
    if lacks_answer or is_transferred or (legs == "sent" and (answered or inbound.answer_ms)):
        return [_with_times_of(call, first), *answered[1:]]
    return [_with_both_ends(call, inbound, first) if answered and inbound.answer_ms else call]


def _failed_attempts(inbound: Call, outbound: Sequence[Call], outcome: Call | None) -> tuple[Call, ...]:
    """Return the unanswered outbound legs other than the call's outcome, and the attempts within the joined legs."""
    refused = [call for call in outbound if not call.answer_ms and call is not outcome]
    within = [attempt for call in (inbound, outcome, *refused) if call for attempt in call.failed_attempts]
    return tuple(sorted([*refused, *within], key=lambda attempt: attempt.setup_ms))


def _caller_of(inbound: Call, outbound: Call) -> str:
    """Return the inbound leg's caller, unless that is a user name for which the server asserts a number."""
    is_name = party_key(inbound.caller) and not number_in(inbound.caller)
    is_asserted = outbound.caller != outbound.shown and number_in(outbound.caller)
    return outbound.caller if is_name and is_asserted else inbound.caller


def _may_feed(inbound: Call, outbound: Call) -> bool:
    """Return whether a server was handling ``inbound`` when it began ``outbound``."""
    is_same_sender = outbound.source == inbound.source or (
        outbound.source.address == inbound.source.address != inbound.server.address
    )
    # The clocks of two servers may differ. Without the INVITE, the setup time is that of a response.
    tolerance_ms = timers.RINGING_MS if Doubt.NO_INVITE in inbound.doubts else SIMULTANEOUS_MS
    return (
        inbound.ends_at_server
        and not outbound.is_received
        and not is_same_sender
        and inbound.setup_ms - tolerance_ms <= outbound.setup_ms
        and (not inbound.has_end or outbound.setup_ms <= inbound.end_ms)
    )


def is_one_host(inbound: Call, outbound: Call) -> bool:
    """Return whether the outbound leg begins where the inbound leg ends. Within one address, the port decides."""
    return inbound.destination == outbound.source or (
        inbound.source.address != inbound.destination.address == outbound.source.address
    )


def was_referred(call: Call) -> bool:
    """Return whether a party asked to transfer the call."""
    return any(name == "Refer-To" for name, _ in call.headers)


def _is_surplus(call: Call, answered: Sequence[Call]) -> bool:
    return call.is_brief and any(
        abs(other.answer_ms - call.answer_ms) <= SIMULTANEOUS_MS and (other.end_ms > call.end_ms or not other.has_end)
        for other in answered
    )


def _with_times_of(call: Call, outbound: Call) -> Call:
    """Return a call with the outcome of its outbound leg."""
    if outbound.answer_ms and not outbound.has_end and call.answer_ms and call.has_end:
        outbound = replace(outbound, end_ms=max(call.end_ms, outbound.end_ms))
    return replace(
        call,
        to_tag=outbound.to_tag,
        setup_ms=min(call.setup_ms, outbound.setup_ms),
        answer_ms=outbound.answer_ms,
        end_ms=outbound.end_ms,
        sip_code=outbound.sip_code,
        sip_reason=outbound.sip_reason,
        reason=outbound.reason,
        ended_by=outbound.ended_by,
        silence=outbound.silence,
        doubts=outbound.doubts,
    )


def _with_both_ends(call: Call, inbound: Call, outbound: Call) -> Call:
    """Return a call that has the times of its inbound leg, unless the outbound leg shows that it lasted longer."""
    if outbound.has_end and outbound.end_ms > inbound.end_ms + (SIMULTANEOUS_MS if inbound.has_end else 0):
        doubts = [doubt for doubt in inbound.doubts if doubt not in GUESSED_ENDS or not inbound.has_end]
        doubts += [doubt for doubt in outbound.doubts if doubt in GUESSED_ENDS]
        return replace(call, end_ms=outbound.end_ms, ended_by=outbound.ended_by, doubts=tuple(dict.fromkeys(doubts)))
    if inbound.ended_by is Side.CALLEE and outbound.ended_by is Side.CALLER:
        # The server sent a BYE to both sides.
        call = replace(call, ended_by=Side.NETWORK)
    is_other_callee = party_key(inbound.request_uri or inbound.callee) != party_key(call.request_uri)
    if outbound.has_end:
        # A server often answers early, to play a ringing tone; that alone is no reason for doubt.
        differ = inbound.end_ms > outbound.end_ms + SIMULTANEOUS_MS or (
            is_other_callee and not are_simultaneous(inbound, outbound)
        )
    else:
        differ = was_referred(outbound)
    if differ:
        call = replace(call, doubts=(*call.doubts, Doubt.LEGS_DIFFER))
    return call
