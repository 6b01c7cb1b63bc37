"""Decides when an answered dialog ended, and who ended it (RFC 3261, 15)."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ledgerd.cdr.sip import timers
from ledgerd.cdr.sip.calls import SIMULTANEOUS_MS, Doubt, Side
from ledgerd.cdr.sip.legs import Dialog, Leg
from ledgerd.cdr.sip.messages import Endpoint
from ledgerd.cdr.sip.timeline import Span
from ledgerd.cdr.sip.transactions import Transaction

CHALLENGES: Final = frozenset({401, 407})
GONE: Final = frozenset({408, 481})
"""Responses to a BYE that end the dialog as a 2xx does (RFC 3261, 15.1.1)."""
UNREACHABLE: Final = frozenset({410, 430, 477, 478, 480, *range(500, 700)})
"""Responses by which a proxy says that it could not deliver a request."""
SILENT_MEDIA_MS: Final = 15_000
"""Three times the usual interval of RTCP reports (RFC 3550, 6.2)."""
LONG_SILENCE_MS: Final = 120_000
"""Nobody waits this long on a dead line before hanging up, so a timer probably sent the BYE."""


class Hangup(NamedTuple):
    """The end of a dialog."""

    time_ms: int
    side: Side
    wait_ms: int
    """How long the leg must be quiet before this end is accepted."""
    doubt: Doubt | None = None
    reason: str = ""
    is_accepted: bool = False
    """The BYE got a response that ends the dialog."""
    is_from_party: bool = False
    """The BYE came from the caller or callee, not from a server between them."""
    silence: Span | None = None
    """The last RTCP report and the BYE, if they are far apart."""


def find_hangup(
    leg: Leg, dialogs: Sequence[Dialog], path: Sequence[Transaction], *, answer_ms: int, session_s: int
) -> Hangup:
    """Return the end of a call, or the best guess.

    Args:
        leg: the call's leg.
        dialogs: the call's dialog; more than one if a server changed the tag.
        path: the hops from the caller to the callee.
        answer_ms: the time of the answer.
        session_s: the session interval in the answer.
    """
    report_ms = leg.reports.last_ms if leg.reports else 0
    alive_ms = max([answer_ms, report_ms, *(dialog.alive_ms for dialog in dialogs)])
    refresh = max(dialogs, key=lambda dialog: dialog.refreshed_ms, default=Dialog(""))
    # After a re-INVITE, the media may bypass the relay that sent the reports.
    expects_reports = report_ms > (refresh.refreshed_ms and refresh.refreshed_ms + SILENT_MEDIA_MS)
    byes = [
        bye
        for dialog in dialogs
        for bye in read_byes(leg, dialog, path)
        # A BYE that was not accepted yields to any later sign of life.
        if (bye.is_accepted or alive_ms <= bye.time_ms + SIMULTANEOUS_MS)
        # An earlier call may have had the same Call-ID and tags.
        and bye.time_ms >= path[0].time_ms - (0 if path[0].has_request else timers.RINGING_MS)
    ]
    gone_ms = max((dialog.gone_ms for dialog in dialogs), default=0)
    if not byes and gone_ms > alive_ms:
        return Hangup(gone_ms, Side.UNKNOWN, timers.UNCONFIRMED_MS, Doubt.NO_BYE)
    if not byes:
        if refresh.refreshed_ms > answer_ms:
            session_s = refresh.session_s
        has_guess = session_s or expects_reports
        wait_ms = min(session_s * 1000 + timers.GUESS_MS, timers.LOST_MS) if has_guess else timers.LOST_MS
        return Hangup(alive_ms, Side.UNKNOWN, wait_ms, Doubt.NO_BYE)
    # A rejected BYE did end the call if a party no longer knows the dialog, or if the reports stopped with it.
    byes = [
        bye._replace(wait_ms=min(bye.wait_ms, timers.UNCONFIRMED_MS))
        if gone_ms >= bye.time_ms or (expects_reports and report_ms + SILENT_MEDIA_MS >= bye.time_ms)
        else bye
        for bye in byes
    ]
    # A certain end counts before a doubtful one; a BYE without a response only if no other was accepted much later.
    accepted_ms = min((bye.time_ms for bye in byes if bye.is_accepted), default=0)
    byes = [bye for bye in byes if bye.is_accepted or bye.time_ms + timers.RETRY_MS >= accepted_ms]
    first = min(byes, key=lambda bye: (bye.doubt is not None, bye.wait_ms, bye.time_ms))
    for bye in byes:
        # One party hung up in vain, and the other noticed a little later.
        is_probable = bye.wait_ms == timers.UNCONFIRMED_MS and bye.side is not first.side
        if is_probable and SIMULTANEOUS_MS < first.time_ms - bye.time_ms <= timers.RETRY_MS:
            first = bye
    # Of two BYEs that cross, the earlier one shows who hung up, whatever became of it.
    crossing = [bye for bye in byes if abs(bye.time_ms - first.time_ms) <= SIMULTANEOUS_MS]
    first = first._replace(side=min(crossing, key=lambda bye: bye.time_ms).side)
    silence = alive_ms, first.time_ms
    if len({bye.side for bye in byes}) == 1 or any(bye.is_from_party for bye in byes):
        is_timer = expects_reports and not any(bye.is_from_party for bye in byes)
        if is_timer and first.doubt is None and alive_ms + LONG_SILENCE_MS < first.time_ms:
            return first._replace(doubt=Doubt.BYE_AFTER_SILENCE, silence=silence)
        return first
    if expects_reports and alive_ms + SILENT_MEDIA_MS < first.time_ms:
        # The server sent a BYE to both sides because it no longer received media.
        return first._replace(time_ms=alive_ms, side=Side.UNKNOWN, doubt=Doubt.SILENT_MEDIA, silence=silence)
    return first._replace(side=Side.NETWORK)


def read_byes(leg: Leg, dialog: Dialog, path: Sequence[Transaction]) -> Iterator[Hangup]:
    """Yield each credible BYE of a dialog, judged by all hops on which it was seen."""
    for side, transactions in ((Side.CALLER, dialog.caller_byes), (Side.CALLEE, dialog.callee_byes)):
        for cseq in {transaction.cseq for transaction in transactions}:
            hangup = _read_bye(leg, [hop for hop in transactions if hop.cseq == cseq], side, path)
            if hangup is not None:
                yield hangup


def _read_bye(leg: Leg, hops: list[Transaction], side: Side, path: Sequence[Transaction]) -> Hangup | None:
    requests = [hop for hop in hops if hop.has_request]
    senders = {hop.client for hop in requests}
    responded = [
        hop
        for hop in hops
        if hop.has_request or (hop.server not in senders and (hop.to_server or leg.has_party(hop.server)))
    ]
    codes = {hop.failure.code for hop in responded if hop.failure}
    is_from_member = any(hop.from_server or leg.has_party(hop.client) for hop in responded)
    is_accepted = any(hop.answers for hop in responded) or (is_from_member and not codes.isdisjoint(GONE))
    if not is_accepted and not (is_from_member and (requests or codes)):
        return None
    # The hop next to the caller is timed by the same clock as the answer.
    caller = path[0].client.address
    first = min(
        requests or responded, key=lambda hop: (caller not in {hop.client.address, hop.server.address}, hop.time_ms)
    )
    wait_ms = timers.LINGER_MS
    doubt = None
    if not requests and not any(hop.to_server for hop in responded):
        # Either party could invent a response to a BYE that nobody sent.
        wait_ms = timers.UNCONFIRMED_MS
        doubt = Doubt.UNCONFIRMED_BYE
        is_accepted = False
    elif codes and not is_accepted:
        # If a proxy rejects the caller's BYE, the callee is still in the call, and will send its own.
        is_rejected = side is Side.CALLER and len(path) > 1 and not any(hop.from_server for hop in requests)
        is_probable = not codes.isdisjoint(UNREACHABLE) or (codes.isdisjoint(CHALLENGES) and not is_rejected)
        wait_ms = timers.UNCONFIRMED_MS if is_probable else timers.GUESS_MS
        doubt = Doubt.UNCONFIRMED_BYE
    is_from_party = any(_is_party(hop.client, path) for hop in responded)
    return Hangup(
        time_ms=first.time_ms,
        side=side,
        wait_ms=wait_ms,
        doubt=doubt,
        reason=first.reason,
        is_accepted=is_accepted,
        is_from_party=is_from_party,
    )


def _is_party(endpoint: Endpoint, path: Sequence[Transaction]) -> bool:
    """Return whether an endpoint is the caller or the callee, and not a server between them."""
    caller = path[0].client
    server = path[0].server
    callee = path[-1].server
    return endpoint in {caller, callee} or server.address != endpoint.address in {caller.address, callee.address}
