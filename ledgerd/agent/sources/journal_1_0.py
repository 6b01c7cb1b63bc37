"""Converts the calls in a journal of plain JSON into legs."""

import msgspec

from ledgerd.cdr.sip.legs import Dialog, Leg, party_key
from ledgerd.cdr.sip.messages import Audio, Endpoint, branch_checksum, digest
from ledgerd.cdr.sip.reports import Reports
from ledgerd.cdr.sip.transactions import Parties, Response, Transaction


class ReleasedCall(msgspec.Struct, array_like=True):
    """A line of such a journal."""

    call_id: str
    from_tag: str
    cseq: int
    branch: bytes
    source: Endpoint
    server: Endpoint
    setup_ms: int
    last_ms: int
    touched_ms: int
    caller: str
    shown: str
    callee: str
    request_uri: str
    destination: Endpoint
    attempts: dict[bytes, tuple[str, Endpoint, bool]]
    """The Request-URI and destination of each INVITE by its branch, and whether it has no final response."""
    answered_by: int
    links: list[str]
    legs: list[tuple[str, str]]
    is_received: bool
    is_sent: bool
    number: int
    headers: dict[str, str]
    to_tag: str
    answer_ms: int
    end_ms: int
    sip_code: int
    sip_reason: str
    reason: str
    bye_tags: list[str]
    is_bye_from_end: bool
    cancelled: list[bytes]
    due_ms: int
    session_s: int
    codecs: tuple[str, str]
    media: tuple[tuple[str, int], tuple[str, int]]
    streams: dict[str, bytes]
    caller_ssrc: int | None
    reports: list[bytes]
    report_count: int


def to_leg(call: ReleasedCall) -> Leg:
    """Return the evidence from which the same record results."""
    leg = Leg(call.call_id, call.from_tag, touched_ms=call.touched_ms, last_ms=max(call.last_ms, call.end_ms))
    leg.invites = _invites(call)
    leg.ids = (digest(call.call_id.encode()),)
    leg.numbers = ((party_key(call.caller), party_key(call.callee)),) if party_key(call.callee) else ()
    cancelled = set(map(branch_checksum, call.cancelled))
    leg.cancels = [_request(hop.client, hop.server, hop.via, call) for hop in leg.invites if hop.branch in cancelled]
    if call.answer_ms:
        dialog = Dialog(call.to_tag, alive_ms=call.last_ms, refer_to=call.headers.get("Refer-To", ""))
        for tag in call.bye_tags[:1] if call.is_bye_from_end else call.bye_tags:
            party = call.source if tag == call.from_tag else call.destination
            bye = _request(party if call.is_bye_from_end else call.server, call.server, b"", call)
            bye.answers = (Response(200, call.end_ms, call.to_tag),)
            (dialog.caller_byes if tag == call.from_tag else dialog.callee_byes).append(bye)
        leg.dialogs = [dialog]
    if call.reports:
        caller = Endpoint(call.source.address, call.media[0][1])
        senders = [] if call.caller_ssrc is None else [(caller, call.caller_ssrc.to_bytes(4))]
        leg.reports = Reports(call.reports, call.report_count, call.last_ms, senders)
    return leg


def _invites(call: ReleasedCall) -> list[Transaction]:
    """Return the caller's INVITE, and those that were sent on: all while the call rings, or else the final one."""
    headers = tuple((name, value) for name, value in call.headers.items() if name != "Refer-To")
    parties = Parties(call.shown, call.callee, "" if call.caller == call.shown else call.caller, headers)
    offer, answer = (Audio(*media, codec) for media, codec in zip(call.media, call.codecs, strict=True))
    invites = []
    for branch, (uri, destination, _) in call.attempts.items():
        is_first = branch == call.branch
        if call.sip_code and not is_first and (uri, destination) != (call.request_uri, call.destination):
            continue
        via = branch_checksum(branch) + (b"" if is_first else branch_checksum(call.branch))
        invite = _request(call.source if is_first else call.server, destination, via, call)
        invite.time_ms = call.setup_ms
        invite.reason = ""
        invite.uri = uri
        invite.parties = parties
        invite.offer = offer
        if call.answer_ms:
            response = Response(
                code=call.sip_code,
                time_ms=call.answer_ms,
                tag=call.to_tag,
                phrase=call.sip_reason,
                reason="",
                audio=answer,
                session_s=call.session_s,
            )
            invite.answers = (response,)
        elif call.sip_code:
            invite.failure = Response(call.sip_code, call.end_ms, call.to_tag, call.sip_reason, call.reason)
        invites.append(invite)
    return invites


def _request(client: Endpoint, server: Endpoint, via: bytes, call: ReleasedCall) -> Transaction:
    return Transaction(
        cseq=call.cseq,
        via=via,
        client=client,
        server=server,
        from_server=client == call.server or (client == call.source and not call.is_received),
        to_server=server == call.server and call.is_received,
        time_ms=call.end_ms or call.last_ms,
        has_request=True,
        reason=call.reason,
    )
