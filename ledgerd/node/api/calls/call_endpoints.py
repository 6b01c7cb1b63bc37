"""The endpoints under ``/v1/calls``, which SIP proxies use at the node's API or at an address of their own.

A caller's carrier announces each call: it reports the call to the called carrier before it arrives. That carrier then
asks for a verdict on the call, whether its caller is genuine. A proxy waits 50 ms at most for a response.

Proxies that cannot send POST may use GET for every request. But many proxies log the URLs that they request, and so the
phone numbers in them.

Source: docs/develop/api.md, "Call verification".
"""

import asyncio
import re
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from email.utils import formatdate
from typing import Any, Final, NamedTuple

import msgspec
from aiohttp import web

from ledger.errors import EncodingError, LedgerError
from ledgerd.base.http.errors import Internal, MethodNotAllowed, NotFound, problem_of
from ledgerd.base.http.json_responses import PROBLEM_TYPE, raw_response
from ledgerd.base.http.messages import FORM_TYPE, Head, Reply, TokenCheck, parse_form
from ledgerd.base.http.request_bodies import read_body
from ledgerd.base.http.request_log import log_request
from ledgerd.base.runtime.keyfile import Token
from ledgerd.base.runtime.logs import format_traceback, get_log, is_debugging, log_refusal
from ledgerd.base.schemas import numbers
from ledgerd.base.schemas.calls import (
    SIP_CODE_MAX,
    AnnounceRequest,
    AnnounceResponse,
    CallWarning,
    EventRequest,
    EventResponse,
    KeepAliveResponse,
    Response,
    VerdictRequest,
    VerdictResponse,
)
from ledgerd.call_verification import numbering
from ledgerd.call_verification.alarms import Alarm
from ledgerd.call_verification.announcements import ID_BYTES, IncomingCall
from ledgerd.call_verification.numbers import is_number_withheld, restore_plus
from ledgerd.call_verification.registrations import UserLocation
from ledgerd.call_verification.service.call_results import VERDICT_NAMES, VerdictResult
from ledgerd.call_verification.service.call_service import CallService
from ledgerd.call_verification.service.call_verification import CallVerification
from ledgerd.call_verification.service.proxy_monitor import ProxyMonitor
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.query_parameters import number_in

ROLE: Final = "calls"
"""The role that a proxy's token needs."""
ROOT: Final = "/v1/calls"
BODY_BYTES_MAX: Final = 16 * 1024
ALARMS_MAX: Final = 100
LATENESS_SAMPLES: Final = 8
"""Number of samples over which the lateness of this process is averaged."""
LOCATE_S: Final = 0.3
"""How long to wait for another carrier's answer where the called user is registered, if the proxy requested this."""
ID_DIGITS: Final = 2 * ID_BYTES
_PROXY: Final = re.compile(r"[A-Za-z0-9._-]{1,64}", re.ASCII)


_FIELDS: Final[dict[type, frozenset[str]]] = {
    kind: frozenset(kind.__struct_fields__) for kind in (AnnounceRequest, VerdictRequest, EventRequest)
}
QUERY_FIELDS: Final = {
    "announce": _FIELDS[AnnounceRequest] - {"locate", "late"},
    "verdict": _FIELDS[VerdictRequest],
    "answered": frozenset[str](),
    "ended": _FIELDS[EventRequest] - {"event", "duration_ms"},
}
"""The query parameters of GET requests, by the last part of the path."""


class CallAlarms(msgspec.Struct):
    """The latest alarms about calls, newest first."""

    alarms: list[Alarm]
    counts: dict[str, int]
    """Number of alarms since the node started, by kind."""


class ApiReply(NamedTuple):
    """A response of the call service, in a form that the node's API can send."""

    status: int
    body: bytes
    content_type: str


Answer = Response | Coroutine[Any, Any, Response]


class CallEndpoints:
    """Processes the requests of SIP proxies about calls.

    It runs in ``ledgerd.base.http.http_server.HttpServer``.
    """

    body_bytes_max: Final = BODY_BYTES_MAX

    def __init__(
        self,
        verification: CallVerification,
        tokens: Sequence[Token],
        find_user: Callable[[str, float], Awaitable[UserLocation | None]] | None = None,
        revoked_links: Callable[[], str | None] = lambda: None,
    ) -> None:
        """tokens: those with the role ``calls`` are accepted. find_user, revoked_links: see ``UserRegistrations``."""
        self._revoked_links = revoked_links
        self._verification = verification
        self._find_user = find_user
        self._token_check = TokenCheck(tokens, ROLE)
        self._tasks: set[asyncio.Task[None]] = set()

    @classmethod
    def of_service(cls, service: CallService, tokens: Sequence[Token]) -> CallEndpoints:
        """Return the endpoints of a node's call service."""
        return cls(service.verification, tokens, service.users.find, service.users.revoked_links)

    @property
    def proxies(self) -> ProxyMonitor:
        """Return the object that estimates whether proxies have sent calls that are not announced yet."""
        return self._verification.proxies

    def add_timer_lateness(self, seconds: float) -> None:
        """Report by how many seconds a timer of this process ran late, which shows how busy the process is."""
        self.proxies.add_timer_lateness(int(1000 * seconds))
        pending = self._verification.pending
        pending.lateness_s += (seconds - pending.lateness_s) / LATENESS_SAMPLES

    def set_tokens(self, tokens: Sequence[Token]) -> None:
        """Replace the tokens that are accepted."""
        self._token_check.set_tokens(tokens)

    async def request(self, method: str, path: str, query: bytes, body: bytes) -> ApiReply:
        """Process a proxy's request that came to the node's API, where the token was already checked."""
        self.proxies.add_request()
        answered: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        self.handle(Head(method, path.encode(), {}, query), body, answered.set_result)
        reply = await answered
        return ApiReply(reply.status, reply.body, reply.content_type.decode())

    def check_head(self, head: Head) -> None:
        """Check the token in a request's headers. Raises LedgerError if the request is refused."""
        self._token_check.check(head.headers.get(b"authorization", b""))
        self.proxies.add_request(head.headers.get(b"user-agent", b""))

    def handle(self, head: Head, body: bytes, answer: Callable[[Reply], None], _client: str = "") -> None:
        """Process a request, and call ``answer`` once with the response, now or later. Raises nothing."""
        if head.headers and is_debugging():
            # Requests from the API have no headers here, and are logged there.
            answer = _with_logging(head, answer)
        try:
            response = self._process(head, body)
        except Exception as error:  # noqa: BLE001 - the last line of defence
            answer(self._error_reply(error))
            return
        if isinstance(response, Response):
            answer(Reply(200, msgspec.json.encode(response)))
            return
        task = asyncio.get_running_loop().create_task(self._finish(response, answer))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def reply_to(self, error: LedgerError) -> Reply:
        """Return the response for an error, and log the error."""
        log_refusal("calls", "request refused", error)
        document = problem_of(error)
        headers = [(b"WWW-Authenticate", b'Bearer realm="ledgerd"')] if document.status == 401 else []
        return Reply(document.status, msgspec.json.encode(document), PROBLEM_TYPE.encode(), headers)

    async def _finish(self, response: Coroutine[Any, Any, Response], answer: Callable[[Reply], None]) -> None:
        try:
            reply = Reply(200, msgspec.json.encode(await response))
        except Exception as error:  # noqa: BLE001 - the last line of defence
            reply = self._error_reply(error)
        answer(reply)

    def _error_reply(self, error: Exception) -> Reply:
        if isinstance(error, LedgerError):
            return self.reply_to(error)
        get_log("calls").error("request failed", traceback=format_traceback(error))
        return self.reply_to(Internal("internal error", hint="See the node's log for details"))

    # -- endpoints -----------------------------------------------------------------------------------------------------

    def _process(self, head: Head, body: bytes) -> Answer:
        """Return the response to a request, or a coroutine that returns it. Raises LedgerError."""
        path = head.path.decode("ascii", "replace").removeprefix(f"{ROOT}/")
        if head.method == "POST":
            if path == "verdict":
                return self._verdict(_decode_body(body, VerdictRequest))
            if path in {"announce", ROOT}:
                return self._announce(_decode_body(body, AnnounceRequest))
            return self._event(path, _decode_body(body, EventRequest))
        if head.method != "GET":
            raise MethodNotAllowed("method not allowed", where="method", expected="GET, POST")
        if path == "verdict":
            query = self._query(head, "verdict")
            texts = (restore_plus(query.get(name, "")) for name in ("call_id", "id", "privacy", "asserted", "identity"))
            return self._verdict(VerdictRequest(*_parse_numbers(query), *texts))
        if path == "announce":
            query = self._query(head, "announce")
            named = {name: query.get(name, "") for name in ("call_id", "route", "id", "privacy", "identity", "to")}
            return self._announce(msgspec.structs.replace(AnnounceRequest(*_parse_numbers(query)), **named))
        name, _, event = path.partition("/")
        if name == "proxies":
            return self._keep_alive(event)
        if event not in {"answered", "ended"}:
            raise NotFound("no such route", where="path", hint="Use the node's main API port")
        return self._event(name, EventRequest(event, _parse_sip_code(self._query(head, event))))  # type: ignore[arg-type]

    def _announce(self, call: AnnounceRequest) -> Answer:
        return self._locate_and_announce(call) if call.locate else self._announce_now(call)

    async def _locate_and_announce(self, call: AnnounceRequest) -> Response:
        """Find the called user's SIP address, which takes up to LOCATE_S, then announce the call."""
        digits = self._verification.numbers.digits(call.callee)
        user = await self._find_user(digits, LOCATE_S) if digits and self._find_user else None
        routed = call if user is None else msgspec.structs.replace(call, route=user.address)
        # No verdict will match a late call, so it is followed like one that goes straight to its user.
        response = self._announce_now(
            routed, is_located=user is not None or call.late, is_rerouted=user is None or call.late
        )
        response.user = None if user is None else numbers.UserLocation(*user)
        response.own = bool(digits) and self._verification.serves(digits or "")
        return response

    def _announce_now(
        self, call: AnnounceRequest, *, is_located: bool = False, is_rerouted: bool = False
    ) -> AnnounceResponse:
        result = self._verification.announce(
            call.caller,
            call.callee,
            call.call_id,
            call.route,
            _parse_announcement_id(call.id),
            identity=call.identity,
            is_withheld=is_number_withheld(call.privacy),
            to_header=restore_plus(call.to),
            is_located=is_located,
            is_late=call.late,
            is_rerouted=is_rerouted,
        )
        return AnnounceResponse(
            id=result.announcement_id.hex() if result.announcement_id else None,
            call=result.call_handle.hex() or None,
            told=result.member_id or None,
            why=result.why,
            warnings=[_warning_view(warning) for warning in result.warnings] if result.warnings else [],
            refused=result.is_refused,
            identity=result.identity or msgspec.UNSET,
            date=formatdate(usegmt=True) if result.identity else msgspec.UNSET,
            again_ms=result.again_ms or msgspec.UNSET,
        )

    def _verdict(self, request: VerdictRequest) -> Answer:
        began_s = time.perf_counter()
        verification = self._verification
        caller = "" if is_number_withheld(request.privacy) else request.caller
        call = verification.incoming_call(
            caller,
            request.callee,
            request.call_id,
            _parse_announcement_id(request.id),
            request.asserted if caller else "",
            request.identity,
        )
        result = verification.immediate_verdict(call)
        if result is None:
            return self._wait_for_verdict(call, began_s)
        verification.counters.verdict_s.observe(time.perf_counter() - began_s)
        return _verdict_response(result)

    async def _wait_for_verdict(self, call: IncomingCall, began_s: float) -> Response:
        result = await self._verification.verdict(call)
        self._verification.counters.verdict_s.observe(time.perf_counter() - began_s)
        return _verdict_response(result)

    def _event(self, text: str, request: EventRequest) -> Response:
        announcement_id = _parse_announcement_id(text)
        if not announcement_id or len(text) != ID_DIGITS:
            raise EncodingError("invalid announcement id", where="id", expected="32 hex digits", actual=text)
        if request.event == "ringing":
            return EventResponse(text.lower(), *self._verification.direct.on_call_ringing(announcement_id))
        if request.event == "answered":
            is_known = self._verification.on_call_answered(announcement_id)
        else:
            is_known = self._verification.on_call_ended(announcement_id, request.sip_code, request.duration_ms)
        if not is_known:
            hint = "Send the report to the node that announced or verified the call"
            raise NotFound("no such call is in progress on this node", where="id", hint=hint)
        return EventResponse(text.lower())

    def _keep_alive(self, name: str) -> Response:
        if not _PROXY.fullmatch(name):
            expected = "1 to 64 letters, digits, dots, underscores or hyphens"
            raise EncodingError("invalid proxy name", where="name", expected=expected, actual=name)
        self.proxies.add_keep_alive(name)
        return KeepAliveResponse(name, self._revoked_links() or msgspec.UNSET)

    def _query(self, head: Head, endpoint: str) -> dict[str, str]:
        """Return the query parameters of a request. Raises FieldError for unknown and repeated ones."""
        return parse_form(head.query, QUERY_FIELDS[endpoint]) if head.query else {}


def _verdict_response(result: VerdictResult) -> VerdictResponse:
    assessment = result.assessment
    match = result.assessment.match
    return VerdictResponse(
        verdict=VERDICT_NAMES[assessment.verdict],
        id=match.announcement_id.hex() if match is not None else None,
        member_id=match.member_id if match is not None else None,
        warnings=[_warning_view(warning) for warning in result.warnings] if result.warnings else [],
        refused=result.is_refused,
        why=assessment.why,
        again_ms=result.again_ms,
    )


def _warning_view(call_warning: numbering.CallWarning) -> CallWarning:
    warning = call_warning.warning
    return CallWarning(
        call_warning.about, warning.member_id, warning.prefix, warning.reason.name.lower(), warning.until_ms
    )


def _decode_body[T](body: bytes, kind: type[T]) -> T:
    """Decode a JSON or form body as a ``kind``. Raises EncodingError or FieldError.

    A body that begins with a brace is JSON, even if the client calls it a form, as curl does by default.
    """
    if b"=" not in body or body.lstrip()[:1] == b"{":
        return _decode_json(body, kind)
    fields = parse_form(body.strip(), _FIELDS[kind])
    fields |= {name: restore_plus(fields[name]) for name in ("caller", "callee", "asserted") if name in fields}
    try:
        return msgspec.convert(fields, kind, strict=False)
    except msgspec.ValidationError as error:
        raise EncodingError(f"invalid request: {error}", where="body") from None


def _decode_json[T](body: bytes, kind: type[T]) -> T:
    """Decode a JSON body as a ``kind``. Raises EncodingError."""
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.DecodeError, RecursionError) as error:
        raise EncodingError(f"invalid request: {error}", where="body") from None


def _parse_numbers(query: Mapping[str, str]) -> tuple[str, str]:
    """Return caller and callee. Raises EncodingError."""
    for name in ("caller", "callee"):
        if name not in query:
            expected = "a URL-encoded number or SIP URI; empty if withheld"
            raise EncodingError("missing parameter", where=name, expected=expected)
    return restore_plus(query["caller"]), restore_plus(query["callee"])


def _parse_sip_code(query: Mapping[str, str]) -> int:
    """Return the SIP response code, 0 if it is missing. Raises EncodingError."""
    text = query.get("sip_code", "0")
    if not (text.isascii() and text.isdigit() and len(text) < 19 and int(text) <= SIP_CODE_MAX):
        raise EncodingError("invalid SIP response code", where="sip_code", expected=f"0 to {SIP_CODE_MAX}", actual=text)
    return int(text)


def _parse_announcement_id(text: str) -> bytes:
    """Parse an announcement id; return empty bytes if it is invalid, since a network in between may have changed it."""
    digits = text.strip()
    if len(digits) != ID_DIGITS:
        return b""
    try:
        announcement_id = bytes.fromhex(digits)
    except ValueError:
        return b""
    # ``fromhex`` skips blanks.
    return announcement_id if len(announcement_id) == ID_BYTES else b""


def _with_logging(head: Head, answer: Callable[[Reply], None]) -> Callable[[Reply], None]:
    """Return a function that answers a request and then logs it."""
    began_s = time.monotonic()

    def answer_and_log(reply: Reply) -> None:
        answer(reply)
        log_request("calls", head.method, _route_of(head.path.decode("ascii", "replace")), reply.status, began_s)

    return answer_and_log


def _route_of(path: str) -> str:
    """Return a path for the log, in which the id of a call or the name of a proxy is replaced by a placeholder."""
    if path in {f"{ROOT}/announce", f"{ROOT}/verdict", ROOT}:
        return path
    name, _, event = path.removeprefix(f"{ROOT}/").partition("/")
    if name == "proxies":
        return f"{ROOT}/proxies/{{name}}"
    return f"{ROOT}/{{id}}/{event}" if event in {"answered", "ended"} else f"{ROOT}/{{id}}"


# -- at the node's API -----------------------------------------------------------------------------------------------


async def read_json_body[T](request: web.Request, kind: type[T]) -> T:
    """Return the JSON body of a request as a ``kind``. Raises EncodingError."""
    return _decode_json(await read_body(request, content_type="application/json", bytes_max=BODY_BYTES_MAX), kind)


async def forward(request: web.Request) -> web.Response:
    """Process a SIP proxy's request at the node's API: forward it to the call service, and return the response."""
    context = request.app[CONTEXT]
    context.tokens.require(request, ROLE)
    body = b""
    if request.method == "POST":
        content_type = FORM_TYPE if request.content_type == FORM_TYPE else "application/json"
        body = await read_body(request, content_type=content_type, bytes_max=BODY_BYTES_MAX)
    query = request.rel_url.raw_query_string.encode()
    reply = await context.node.calls.request(CallEndpoints.request, request.method, request.path, query, body)
    return raw_response(reply.body, status=reply.status, content_type=reply.content_type)


async def get_alarms(request: web.Request) -> CallAlarms:
    """Return the latest alarms about calls, the newest first. They contain phone numbers."""
    context = request.app[CONTEXT]
    context.tokens.require(request, "private")
    count = min(number_in(request, "count", ALARMS_MAX, least=1), ALARMS_MAX)
    alarms = context.node.calls.actions.alarms
    newest = [alarm for _, alarm in zip(range(count), alarms.newest, strict=False)]
    return CallAlarms(alarms=newest, counts=alarms.counts)
