"""Endpoints for settlement with partners: forward requests to the settlement service, ``ledger-settle run``.

Source: docs/operate/settlement-service.md, "In the browser"; docs/develop/api.md, "Read the chain".
"""

import asyncio
import gzip
import io
import re
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from http import HTTPStatus
from pathlib import Path
from typing import BinaryIO, Final, Literal

import msgspec
from aiohttp import web

from ledger.errors import ConfigError, FieldError, LedgerError
from ledger.texts import Setting, Text
from ledgerd.audit.statements.page import render_verifier_page
from ledgerd.base.http.errors import ChangeNotAllowed, NotConfigured, NotFound
from ledgerd.base.http.json_responses import json_response, raw_response
from ledgerd.base.http.request_bodies import read_body
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.sums.overview import ORDERS, CallQuery
from ledgerd.carrier.service.account_api.page_requests import (
    NO_DAYS,
    REQUEST_BYTES_MAX,
    SIGNING_WAIT_S,
    BalanceRequest,
    ClaimRequest,
    CorrectionRequest,
    DisputeStepRequest,
    MailboxRequest,
    NoteRequest,
    NoteStepRequest,
    OfferRequest,
    OfferStepRequest,
    RateNoticeRequest,
    RequestErrorDetails,
    RequestPage,
    RerouteRequest,
    SignatureRequest,
    WebPageRequest,
    WebPageResponse,
)
from ledgerd.carrier.service.account_api.page_responses import ServiceMember, Session, Task
from ledgerd.cdr.trunks.trunk_lists import Assignment, PartnerTrunks
from ledgerd.node.api.chain.streamed_responses import EXPORT_TIMEOUT_S, write_with_timeout
from ledgerd.node.api.context import CONTEXT, VIEWED_PARTNER
from ledgerd.rating.periods import parse_period_days

READING_ROLE: Final = "settle-read"
DISPUTING_ROLE: Final = "settle"
"""The role that a token needs for disputes and for agreeing on balances, because both may cost money."""
PRIVATE_ROLE: Final = "private"
PDF: Final = "application/pdf"
WORKBOOK: Final = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"
BODY_BYTES_MAX: Final = 128 * 1024
"""Maximum size of a request: a claim may name a thousand records."""
CHUNK_BYTES: Final = 2**20
EXPORT_WAIT_S: Final = 20.0
"""Time after which a download begins although its file is incomplete. Until then, an error is a problem document."""
EXPORT_POLL_S: Final = 1.0
DIFFERENCES_MAX: Final = 2_000
"""Maximum number of calls in a response."""
LATEST: Final = "latest"
"""As a sort order (the default): the latest calls first. As a period: the latest month that has calls."""
DIRECTIONS: Final = ("", "incoming", "outgoing")
_MEMBER: Final = re.compile(r"[a-z0-9-]{1,32}", re.ASCII)
_DIGEST: Final = re.compile(r"[0-9a-f]{4,64}", re.ASCII)
_ID: Final = re.compile(r"[0-9a-f]{64}", re.ASCII)
_PLACE: Final = re.compile(r"[0-9a-f]{64}/[0-9]{1,4}", re.ASCII)


async def get_session(request: web.Request) -> Session:
    """Return the name and roles of the request's token, and the member that it acts for."""
    reply = await _ask_service(_authorized_query(request), WebPageRequest("session"))
    bearer = request.app[CONTEXT].tokens.require(request, READING_ROLE)
    member = msgspec.json.decode(reply.document, type=ServiceMember)
    return Session(
        bearer.name,
        sorted(bearer.roles),
        member.member_id,
        request.get(VIEWED_PARTNER) or member.own_records,
        member.steps,
    )


async def get_accounts(request: web.Request) -> web.Response:
    """Return the running account with each partner."""
    return await _service_response(_authorized_query(request), WebPageRequest("accounts", _read_partner(request)))


async def get_statements(request: web.Request) -> web.Response:
    """Return the statements whose digest begins with ``?digest=``."""
    request_page = _authorized_query(request)
    digest = request.query.get("digest", "").lower()
    if not _DIGEST.fullmatch(digest):
        raise FieldError("invalid digest", where="digest", expected="4 to 64 hexadecimal digits", actual=digest)
    return await _service_response(request_page, WebPageRequest("statements", subject=digest))


async def get_statement(request: web.Request) -> web.Response:
    """Return the statement of a period with everything that is needed to review it."""
    return await _service_response(_authorized_query(request), _read_statement_request(request, "review"))


async def get_statement_pdf(request: web.Request) -> web.Response:
    """Return the statement of a period as a PDF, whether it is agreed or not."""
    request_page = _authorized_query(request)
    return await _service_response(request_page, _read_statement_request(request, "file", "statement"), PDF)


async def get_statement_calls(request: web.Request) -> web.StreamResponse:
    """Return every call of a statement as CSV."""
    return await _send_export(request, "calls", "text/csv; charset=utf-8")


async def get_statement_proof(request: web.Request) -> web.StreamResponse:
    """Return the statement of a period that was closed by this member's records alone, with its calls and proof."""
    return await _send_export(request, "proof", "application/zip")


async def _send_export(request: web.Request, kind: Literal["calls", "proof"], content_type: str) -> web.StreamResponse:
    """Send a file that the service writes, and delete it. A late error breaks the connection, which clients notice."""
    request_page = _authorized_query(request)
    asked = msgspec.structs.replace(_read_statement_request(request, "file", kind), wait_s=EXPORT_WAIT_S)
    reply = await _ask_service(request_page, asked)
    headers = {"Content-Type": content_type, "Content-Disposition": "attachment"}
    if reply.export:
        # aiohttp reads the file in a thread, and closes it.
        return web.Response(body=await asyncio.to_thread(_open_and_delete, Path(reply.export)), headers=headers)
    path = Path(reply.growing_export)
    response = web.StreamResponse(headers=headers)
    try:
        with await asyncio.to_thread(io.FileIO, path) as file:
            await response.prepare(request)
            while (chunk := await asyncio.to_thread(file.read, CHUNK_BYTES)) or reply.growing_export:
                if chunk:
                    await write_with_timeout(request, response, chunk, EXPORT_TIMEOUT_S)
                if reply.growing_export:
                    wait_s = 0 if len(chunk) == CHUNK_BYTES else EXPORT_POLL_S
                    again = msgspec.structs.replace(asked, task_id=path.name, wait_s=wait_s)
                    reply = await _ask_service(request_page, again)
    except (LedgerError, OSError) as error:
        get_log("api").warning("statement download interrupted", partner=asked.partner, error=str(error))
        # Otherwise the problem document would be appended to the file.
        if response.prepared and request.transport is not None:
            request.transport.abort()
        raise
    finally:
        await asyncio.to_thread(path.unlink, missing_ok=True)
    return response


async def get_statement_cdrs(request: web.Request) -> web.Response:
    """Return the calls of a statement in one direction as CSV, with their numbers. The token needs both roles."""
    request_page = _authorized_query(request)
    bearer = request.app[CONTEXT].tokens.require(request, PRIVATE_ROLE)
    direction = _read_direction(request) or "incoming"
    statement = _read_statement_request(request, "file", "cdrs")
    reply = await _ask_service(request_page, msgspec.structs.replace(statement, calls=CallQuery(direction=direction)))
    period = request.match_info["period"]
    get_log("api").info(
        "numbers exported", token=bearer.name, partner=statement.partner, period=period, direction=direction
    )
    headers = {"Content-Disposition": "attachment", "Cache-Control": "no-store"}
    return web.Response(body=_unpack(reply.file), content_type="text/csv", charset="utf-8", headers=headers)


async def _unpack(packed: bytes) -> AsyncIterator[bytes]:
    with gzip.open(io.BytesIO(packed)) as file:
        while chunk := await asyncio.to_thread(file.read, CHUNK_BYTES):
            yield chunk


async def get_statement_verifier(request: web.Request) -> web.Response:
    """Return the page with which a partner verifies statements offline."""
    _authorized_query(request)
    page = await asyncio.to_thread(render_verifier_page)
    return web.Response(body=page, content_type="text/html", headers={"Content-Disposition": "attachment"})


def _open_and_delete(path: Path) -> BinaryIO:
    file = path.open("rb")
    path.unlink()
    return file


def _read_statement_request(
    request: web.Request,
    view: Literal["review", "file"],
    file: Literal["", "balance", "statement", "calls", "cdrs", "proof"] = "",
) -> WebPageRequest:
    partner = _path_partner(request)
    days = _read_period(request.match_info["period"])
    names = request.query.get("ours", ""), request.query.get("theirs", "")
    is_draft = _read_flag(request, "draft")
    is_in_order = _read_flag(request, "in_order")
    return WebPageRequest(view, partner, days, file=file, names=names, is_draft=is_draft, is_in_order=is_in_order)


def _read_flag(request: web.Request, name: str) -> bool:
    text = request.query.get(name, "false")
    if text not in {"true", "false"}:
        raise FieldError("must be true or false", where=name, actual=text)
    return text == "true"


async def get_unpriced(request: web.Request) -> web.Response:
    """Return the calls without a price, by month and prefix."""
    return await _service_response(_authorized_query(request), WebPageRequest("unpriced", _read_partner(request)))


async def get_transit(request: web.Request) -> web.Response:
    """Return revenue, cost and margin of the calls that went from one partner to another."""
    request_page = _authorized_query(request)
    period = request.query.get("period", "")
    return await _service_response(
        request_page, WebPageRequest("transit", days=_read_period(period) if period else NO_DAYS)
    )


async def get_rate_notices(request: web.Request) -> web.Response:
    """Return the rate notices that this member has sent and received."""
    return await _service_response(_authorized_query(request), WebPageRequest("rates"))


async def get_rate_notice(request: web.Request) -> web.Response:
    """Return what a rate notice changes, and what that would have cost in the month before it."""
    request_page = _authorized_query(request)
    return await _service_response(request_page, WebPageRequest("rate-notice", subject=_read_id(request, "notice_id")))


async def post_rate_notice(request: web.Request) -> web.Response:
    """Send a rate notice, or preview it."""
    request_page = _authorized_signing(request)
    rates = await _read_body(request, RateNoticeRequest, REQUEST_BYTES_MAX - BODY_BYTES_MAX)
    _check_partner(rates.partner)
    return await _service_response(request_page, WebPageRequest("send-rates", rates=rates))


async def get_agreements(request: web.Request) -> web.Response:
    """Return the agreement and the offers with each other member."""
    partner = request.get(VIEWED_PARTNER, "")
    return await _service_response(_authorized_query(request), WebPageRequest("agreements", partner))


async def get_offer(request: web.Request) -> web.Response:
    """Return the terms and the rate decks of an offer."""
    request_page = _authorized_query(request)
    partner = _path_partner(request)
    subject = _read_id(request, "offer_id")
    return await _service_response(request_page, WebPageRequest("offer", partner, subject=subject))


async def get_offer_deck(request: web.Request) -> web.Response:
    """Return what one carrier charges in an offer, as CSV."""
    request_page = _authorized_query(request)
    partner = _path_partner(request)
    subject = _read_id(request, "offer_id")
    names = request.match_info["member_id"], request.query.get("product", "")
    deck = WebPageRequest("file", partner, subject=subject, file="deck", names=names)
    return await _service_response(request_page, deck, "text/csv")


async def post_offer(request: web.Request) -> web.Response:
    """Propose an agreement, or preview the offer."""
    request_page = _authorized_signing(request)
    offer = await _read_body(request, OfferRequest, REQUEST_BYTES_MAX - BODY_BYTES_MAX)
    _check_partner(offer.partner)
    return await _service_response(request_page, WebPageRequest("propose", offer=offer))


async def post_offer_step(request: web.Request) -> web.Response:
    """Accept or decline an offer, or end an agreement; return the offer once the step is final."""
    request_page = _authorized_signing(request)
    partner = _path_partner(request)
    subject = _read_id(request, "offer_id")
    step = await _read_body(request, OfferStepRequest)
    return await _service_response(
        request_page, WebPageRequest("offer-step", partner, subject=subject, offer_step=step)
    )


async def post_mailbox(request: web.Request) -> web.Response:
    """Publish the key with which partners encrypt their offers."""
    request_page = _authorized_signing(request)
    mailbox = await _read_body(request, MailboxRequest)
    return await _service_response(request_page, WebPageRequest("mailbox", mailbox=mailbox))


async def post_signature(request: web.Request) -> web.Response:
    """Take a signature from a client that holds the governance key; return the next message to sign."""
    request_page = _authorized_query(request, DISPUTING_ROLE)
    signature = await _read_body(request, SignatureRequest)
    return await _service_response(request_page, WebPageRequest("signature", signature=signature))


async def get_trunks(request: web.Request) -> web.Response:
    """Return the trunks that are assigned at this member's agents, and those of recent calls."""
    return await _service_response(_authorized_query(request), WebPageRequest("trunks"))


async def put_trunks(request: web.Request) -> web.Response:
    """Replace the trunks of a partner at this member's agents."""
    request_page = _authorized_signing(request)
    partner = _path_partner(request)
    assignment = Assignment((await _read_body(request, PartnerTrunks)).trunks, partner)
    return await _service_response(request_page, WebPageRequest("assign", assignment=assignment))


async def post_corrections(request: web.Request) -> web.Response:
    """Withdraw or correct our own records; return the corrections once they are final."""
    request_page = _authorized_signing(request)
    correction = await _read_body(request, CorrectionRequest, REQUEST_BYTES_MAX - BODY_BYTES_MAX)
    _check_partner(correction.partner)
    days = _read_period(correction.period)
    if correction.kind == "shift":
        if correction.changes or correction.file is not None:
            raise FieldError('"changes" and "file" are not allowed for a shift', where="body")
    elif correction.shift or correction.since or correction.until:
        raise FieldError('"shift", "since" and "until" are allowed only for a shift', where="body")
    elif bool(correction.changes) == (correction.file is not None):
        raise FieldError('exactly one of "changes" and "file" is required', where="body")
    return await _service_response(request_page, WebPageRequest("correct", days=days, correction=correction))


async def post_rerouting(request: web.Request) -> web.Response:
    """Apply the current trunks to the calls of a period, or count the calls that this would change."""
    request_page = _authorized_signing(request)
    reroute = await _read_body(request, RerouteRequest)
    _check_partner(reroute.partner)
    days = _read_period(reroute.period)
    return await _service_response(request_page, WebPageRequest("reroute", days=days, reroute=reroute))


async def get_correction_calls(request: web.Request) -> web.Response:
    """Return the calls of a correction, as they are now."""
    request_page = _authorized_query(request)
    partner = _path_partner(request)
    subject = _read_id(request, "correction_id")
    return await _service_response(request_page, WebPageRequest("correction-calls", partner, subject=subject))


async def post_note(request: web.Request) -> web.Response:
    """Propose a credit or debit note; return it once it is final."""
    request_page = _authorized_signing(request)
    note = await _read_body(request, NoteRequest)
    _check_partner(note.partner)
    return await _service_response(request_page, WebPageRequest("note", days=_read_period(note.period), note=note))


async def post_note_step(request: web.Request) -> web.Response:
    """Accept, reject or withdraw a note; return it once the step is final."""
    request_page = _authorized_signing(request)
    partner = _path_partner(request)
    subject = _read_id(request, "note_id")
    step = await _read_body(request, NoteStepRequest)
    return await _service_response(request_page, WebPageRequest("note-step", partner, subject=subject, note_step=step))


async def get_overview(request: web.Request) -> web.Response:
    """Return what partners and this member owe each other, and a summary of the differences in a period."""
    return await _service_response(_authorized_query(request), _read_page_request(request, "overview"))


async def get_differences(request: web.Request) -> web.Response:
    """Return a page of the calls of a period whose records differ."""
    return await _service_response(_authorized_query(request), _read_page_request(request, "differences"))


def _read_page_request(request: web.Request, view: Literal["overview", "differences"]) -> WebPageRequest:
    """Convert the query parameters to a request to the settlement service. Raises FieldError."""
    query = request.query
    today = datetime.fromtimestamp(request.app[CONTEXT].parts.now_ms() / 1000, UTC).strftime("%Y-%m-%d")
    period = query.get("period") or today
    partner = _read_partner(request)
    after = query.get("after", "")
    days = NO_DAYS if (period, view) == (LATEST, "overview") else _read_period(period)
    order = query.get("order", LATEST)
    direction = _read_direction(request)
    if order.removeprefix("-") not in ORDERS:
        raise FieldError("invalid sort order", where="order", expected=", ".join(ORDERS), actual=order)
    if after and not _PLACE.fullmatch(after):
        raise FieldError("invalid record position", where="after", expected="TXID/INDEX", actual=after)
    limit = _read_number(request, "limit", 0, (1, DIFFERENCES_MAX))
    names = query.get("trunk", ""), query.get("destination", ""), query.get("reason", "")
    has_closed = view == "overview" and _read_flag(request, "closed")
    return WebPageRequest(view, partner, days, CallQuery(*names, direction, order, after, limit), has_closed=has_closed)


def _read_direction(request: web.Request) -> str:
    direction = request.query.get("direction", "")
    if direction not in DIRECTIONS:
        raise FieldError("invalid direction", where="direction", expected=" or ".join(DIRECTIONS[1:]), actual=direction)
    return direction


def _read_number(request: web.Request, name: str, default: int, span: tuple[int, int]) -> int:
    """Return a number from the query, or ``default`` if it is missing. Raises FieldError."""
    text = request.query.get(name, "")
    if not text:
        return default
    least, most = span
    if not (text.isascii() and text.isdecimal() and len(text) < 10 and least <= int(text) <= most):
        raise FieldError("invalid number", where=name, expected=f"{least} to {most}", actual=text)
    return int(text)


async def get_call(request: web.Request) -> web.Response:
    """Return a call as both partners have recorded it, given the position of either record."""
    return await _service_response(_authorized_query(request), WebPageRequest("call", place=_read_place(request)))


async def get_call_parties(request: web.Request) -> web.Response:
    """Return the numbers and the Call-ID of our record of a call with a partner. The token needs both roles."""
    request_page = _authorized_query(request)
    request.app[CONTEXT].tokens.require(request, PRIVATE_ROLE)
    return await _service_response(request_page, WebPageRequest("parties", place=_read_place(request)))


async def get_call_rates(request: web.Request) -> web.Response:
    """Return the rates that priced a call."""
    return await _service_response(_authorized_query(request), WebPageRequest("call-rates", place=_read_place(request)))


def _read_place(request: web.Request) -> str:
    position = f"{request.match_info['tx_id']}/{request.match_info['index']}"
    if not _PLACE.fullmatch(position):
        raise FieldError("invalid record position", where="path", expected="TXID/INDEX", actual=position)
    return position


async def get_dispute_calls(request: web.Request) -> web.Response:
    """Return the calls of a dispute, compared with our own data."""
    request_page = _authorized_query(request)
    dispute_id = _read_id(request, "dispute_id")
    return await _service_response(request_page, WebPageRequest("dispute-calls", dispute_id=dispute_id))


async def get_disputes(request: web.Request) -> web.Response:
    """Return all disputes with partners, the latest first, and descriptions of the reasons."""
    return await _service_response(_authorized_query(request), WebPageRequest("disputes"))


async def get_balances(request: web.Request) -> web.Response:
    """Return the statements that partners and this member have sent and agreed to."""
    return await _service_response(_authorized_query(request), WebPageRequest("balances", _read_partner(request)))


async def post_balance_step(request: web.Request) -> web.Response:
    """Send a statement of what is owed, or agree to the partner's; return the balance once this is final."""
    request_page = _authorized_signing(request)
    balance = await _read_body(request, BalanceRequest)
    _check_partner(balance.partner)
    _read_period(balance.period)
    return await _service_response(request_page, WebPageRequest("state", balance=balance))


async def get_dispute_preview(request: web.Request) -> web.Response:
    """Return the calls that a dispute with these properties would include if it were opened now."""
    request_page = _authorized_query(request)
    query = request.query
    names = ("partner", "period", "reason", "outcome", "destination", "direction")
    claim = msgspec.convert({name: query.get(name, "") for name in names}, ClaimRequest)
    claim = msgspec.structs.replace(claim, records=[query["record"]] if "record" in query else [])
    _check_partner(claim.partner)
    _read_period(claim.period)
    return await _service_response(request_page, WebPageRequest("claim", claim=claim))


async def get_balance_pdf(request: web.Request) -> web.Response:
    """Return an agreed balance as a PDF."""
    return await _service_response(_authorized_query(request), _read_statement_request(request, "file", "balance"), PDF)


async def get_workbook(request: web.Request) -> web.Response:
    """Return the statement and the differences of a period as an Excel workbook."""
    request_page = _authorized_query(request)
    days = _read_period(request.query.get("period", ""))
    partner = _read_partner(request)
    is_draft = _read_flag(request, "draft")
    is_in_order = _read_flag(request, "in_order")
    return await _service_response(
        request_page,
        WebPageRequest("file", partner, days, file="workbook", is_draft=is_draft, is_in_order=is_in_order),
        WORKBOOK,
    )


async def get_dispute_evidence(request: web.Request) -> web.Response:
    """Return the evidence of a dispute, for its arbiter.

    It contains keys to private data, so the token needs the role for disputes.
    """
    request_page = _authorized_query(request, DISPUTING_ROLE)
    dispute_id = _read_id(request, "dispute_id")
    return await _service_response(
        request_page, WebPageRequest("file", dispute_id=dispute_id, file="evidence"), "application/json"
    )


async def post_dispute(request: web.Request) -> web.Response:
    """Open a dispute; return it once it is final."""
    request_page = _authorized_signing(request)
    claim = await _read_body(request, ClaimRequest)
    _check_partner(claim.partner)
    _read_period(claim.period)
    return await _service_response(request_page, WebPageRequest("open", claim=claim))


async def post_dispute_step(request: web.Request) -> web.Response:
    """Answer or withdraw a dispute; return it once the step is final."""
    request_page = _authorized_signing(request)
    dispute_id = _read_id(request, "dispute_id")
    step = await _read_body(request, DisputeStepRequest)
    return await _service_response(request_page, WebPageRequest("answer", dispute_id=dispute_id, step=step))


async def get_task(request: web.Request) -> web.Response:
    """Continue to wait for the change that an earlier request began; return what that request would have returned."""
    request_page = _authorized_query(request)
    return await _service_response(
        request_page, WebPageRequest("task", task_id=request.match_info["task_id"], wait_s=_read_wait(request))
    )


def _read_id(request: web.Request, name: str) -> str:
    """Return the id in the path. name: its parameter, such as ``dispute_id``."""
    text = request.match_info[name]
    if not _ID.fullmatch(text):
        what = f"invalid {name.removesuffix('_id')} id"
        raise FieldError(what, where="path", expected="64 hexadecimal digits", actual=text)
    return text


def _path_partner(request: web.Request) -> str:
    _check_partner(request.match_info["partner"])
    return request.match_info["partner"]


def _read_partner(request: web.Request) -> str:
    """Return the partner in the query, or that of the view; empty for all."""
    partner = request.query.get("partner") or request.get(VIEWED_PARTNER, "")
    if partner:
        _check_partner(partner)
    return partner


def _read_wait(request: web.Request) -> float:
    """Return for how many seconds the client wants to wait until a change is final.

    Clients can choose a short time, because a reverse proxy in between may have a short timeout.
    """
    return _read_number(request, "wait", int(SIGNING_WAIT_S), (0, int(SIGNING_WAIT_S)))


async def _read_body[T](request: web.Request, kind: type[T], bytes_max: int = BODY_BYTES_MAX) -> T:
    """Return the JSON body of a request as a ``kind``. Raises FieldError."""
    body = await read_body(request, content_type="application/json", bytes_max=bytes_max)
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise FieldError(f"invalid request: {error}", where="body") from None


def _read_period(period: str) -> tuple[int, int]:
    try:
        return parse_period_days(period)
    except ConfigError as error:
        raise FieldError.from_error(error, where="period") from None


def _check_partner(name: str) -> None:
    if not _MEMBER.fullmatch(name):
        raise FieldError("no such partner", where="partner", actual=name)


def _authorized_query(request: web.Request, role: str = READING_ROLE) -> RequestPage:
    """Check the token; return the function that queries the service. Raises NotConfigured, Unauthorized, Forbidden."""
    context = request.app[CONTEXT]
    if context.parts.settlement is None:
        hint = "Ask the node's operator to connect it to the settlement service"
        raise NotConfigured("settlement is not enabled on this node", hint=hint)
    context.tokens.require(request, role)
    return context.parts.settlement


def _authorized_signing(request: web.Request) -> RequestPage:
    """Like ``_authorized_query``, for requests that sign: the service is told who signs, and how long to wait."""
    request_page = _authorized_query(request, DISPUTING_ROLE)
    actor = request.app[CONTEXT].tokens.require(request, DISPUTING_ROLE).name
    return lambda change: request_page(msgspec.structs.replace(change, actor=actor, wait_s=_read_wait(request)))


async def _ask_service(request_page: RequestPage, page_request: WebPageRequest) -> WebPageResponse:
    """Return the response of the settlement service. Raises its error as NotFound or ChangeNotAllowed."""
    reply = await request_page(page_request)
    if reply.fault is not None:
        raise _to_api_error(reply.fault)
    return reply


def _to_api_error(fault: RequestErrorDetails) -> NotFound | ChangeNotAllowed:
    kind = NotFound if fault.is_missing else ChangeNotAllowed
    parts = [Setting(part.field, part.value) if part.field else part.text for part in fault.hint_parts]
    return kind(
        fault.what,
        where=fault.where if fault.reason is None else Setting(fault.where),
        expected=fault.expected,
        actual=fault.actual,
        hint=Text(*parts),
        reason=fault.reason or "invalid",
    )


async def _service_response(
    request_page: RequestPage, page_request: WebPageRequest, file_type: str = ""
) -> web.Response:
    """Send a request to the settlement service; return its response as JSON, or as a file of ``file_type``."""
    reply = await _ask_service(request_page, page_request)
    if reply.task_id:
        return json_response(Task(reply.task_id), status=HTTPStatus.ACCEPTED)
    if file_type:
        return web.Response(body=reply.file, content_type=file_type)
    return raw_response(bytes(reply.document))
