"""Serves what proxies send to agents and call services, on aiohttp's low-level server.

A proxy posts each CDR by itself, so there is no router and no middleware (docs/adr/0014). The application sees a
request's head before its body is read.

Source: docs/connect/agent.md, "HTTP responses".
"""

import asyncio
import ssl
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol

from aiohttp import hdrs, web
from aiohttp.http_exceptions import BadHttpMessage, LineTooLong

from ledger.errors import LedgerError
from ledgerd.base.http.connection_limits import PortLimits, PortListener
from ledgerd.base.http.errors import ApiError, Busy, HeadTooLarge, TooLarge
from ledgerd.base.http.json_responses import HttpConnection
from ledgerd.base.http.messages import Head, Reply
from ledgerd.base.http.request_bodies import body_chunks
from ledgerd.base.runtime.listeners import stop_listening

HEAD_BYTES_MAX: Final = 16 * 1024
"""Maximum size of the URL and all headers together."""
HEADERS_MAX: Final = 64
LIMITS: Final = PortLimits(line_bytes=HEAD_BYTES_MAX, header_bytes=HEAD_BYTES_MAX, backlog=512, unread_s=30)
BODIES_BYTES_MAX: Final = 128 * 1024 * 1024
"""Maximum size of all request bodies in memory."""


class Application(Protocol):
    """The interface of an application that the server runs."""

    @property
    def body_bytes_max(self) -> int:
        """Return the maximum size of a body."""

    def check_head(self, head: Head) -> None:
        """Raise LedgerError if a request is refused because of its headers; the server then drops its body."""

    def handle(self, head: Head, body: bytes, answer: Callable[[Reply], None], client: str, /) -> None:
        """Process a request, and call ``answer`` once, now or later. client: its IP address. Raises nothing."""

    def reply_to(self, error: LedgerError) -> Reply:
        """Return the response for an error."""


class HttpServer:
    """Serves an application on one address.

    Attributes:
        body_bytes: size of all bodies in memory.
        listener: None until the server has started.
    """

    def __init__(self, application: Application, on_refusal: Callable[[], None] | None = None) -> None:
        """on_refusal: called for each connection that is refused because all others are busy."""
        self.application = application
        self.body_bytes = 0
        self.listener: asyncio.Server | None = None
        self._port = PortListener("listen", LIMITS, partial(_Connection, application), on_refusal)
        self._server = web.Server(self._respond)
        self._uploading = set[web.RequestHandler]()

    async def start(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> int:
        """Listen; return the port, which the system chooses if ``port`` is 0. Raises OSError."""
        self.listener = await self._port.open(self._server, host, port, tls)
        return int(self.listener.sockets[0].getsockname()[1])

    async def close(self, timeout_s: float) -> None:
        """Accept no more requests, answer the complete ones within ``timeout_s``, and close all connections."""
        if self.listener is not None:
            await stop_listening(self.listener)
        self._server.pre_shutdown()
        for connection in list(self._uploading):
            connection.force_close()
        # It waits twice: for the handlers to end, and again before it cancels them.
        await self._server.shutdown(timeout_s / 2)

    async def _respond(self, request: web.BaseRequest) -> web.Response:
        self._port.note_request(request)
        head = _head_of(request)
        try:
            self._check_head(request, head)
            body = await self._read_body(request)
        except ConnectionError:
            # Nobody reads this response, but aiohttp would log an exception as our error.
            return web.Response(status=400)
        except LedgerError as error:
            response = _as_response(self.application.reply_to(error))
            may_never_end = isinstance(error, TooLarge) or hdrs.EXPECT in request.headers
            if may_never_end or response.status == web.HTTPRequestTimeout.status_code:
                response.force_close()
            return response
        answered: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        self.body_bytes += len(body)
        try:
            self.application.handle(head, body, partial(_settle, answered), request.remote or "")
            return _as_response(await answered)
        finally:
            self.body_bytes -= len(body)

    def _check_head(self, request: web.BaseRequest, head: Head) -> None:
        headers = request.raw_headers
        size = len(request.raw_path) + sum([len(name) + len(value) + 4 for name, value in headers])
        if size > HEAD_BYTES_MAX or len(headers) > HEADERS_MAX:
            raise _head_too_large()
        length = request.content_length or 0
        self._check_length(length, length)
        if head.headers.get(b"transfer-encoding", b"chunked").lower() != b"chunked":
            raise ApiError("unsupported transfer encoding", where="Transfer-Encoding", expected="chunked")
        self.application.check_head(head)

    def _check_length(self, length: int, added: int) -> None:
        """Raise TooLarge if ``length`` is too much for one body, Busy if ``added`` is too much for all bodies."""
        if length > self.application.body_bytes_max:
            expected = f"at most {self.application.body_bytes_max} bytes"
            hint = "Split it into smaller requests"
            raise TooLarge("the body is too large", where="body", expected=expected, hint=hint)
        if added + self.body_bytes > BODIES_BYTES_MAX:
            raise Busy("the server is receiving too much data", where="body", hint="Retry in a few seconds")

    async def _read_body(self, request: web.BaseRequest) -> bytes:
        """Raises TooLarge, TooSlow, Busy or ConnectionError."""
        if request.content.is_eof():
            # A single CDR arrives together with its head, and needs no timer.
            whole = request.content.read_nowait()
            self._check_length(len(whole), len(whole))
            return whole
        if request.headers.get(hdrs.EXPECT, "").lower() == "100-continue" and request.transport is not None:
            request.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        body = bytearray()
        self._uploading.add(request.protocol)
        try:
            async for chunk in body_chunks(request):
                self._check_length(len(body) + len(chunk), len(chunk))
                body += chunk
                self.body_bytes += len(chunk)
            return bytes(body)
        finally:
            self._uploading.discard(request.protocol)
            self.body_bytes -= len(body)


class _Connection(HttpConnection):
    """Answers a head that is too large for the parser with status 431, because a proxy drops its CDR after 400."""

    __slots__ = ("_application",)

    def __init__(self, application: Application, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._application = application

    def handle_error(
        self, request: web.BaseRequest, status: int = 500, exc: BaseException | None = None, message: str | None = None
    ) -> web.StreamResponse:
        """Return the response to an unreadable request, and close the connection."""
        has_too_many_headers = isinstance(exc, BadHttpMessage) and "Too many headers" in exc.message
        if not (isinstance(exc, LineTooLong) or has_too_many_headers):
            return super().handle_error(request, status, exc, message)
        response = _as_response(self._application.reply_to(_head_too_large()))
        response.force_close()
        return response


def _head_of(request: web.BaseRequest) -> Head:
    url = request.rel_url
    headers = {name.lower(): value for name, value in reversed(request.raw_headers)}
    path = url.raw_path.encode("utf-8", "surrogateescape")
    return Head(request.method, path, headers, url.raw_query_string.encode("utf-8", "surrogateescape"))


def _head_too_large() -> HeadTooLarge:
    expected = f"at most {HEAD_BYTES_MAX} bytes and {HEADERS_MAX} headers"
    return HeadTooLarge("the request headers are too large", where="request", expected=expected)


def _settle(answered: asyncio.Future[Reply], reply: Reply) -> None:
    # A server that closes cancels its wait.
    if not answered.done():
        answered.set_result(reply)


def _as_response(reply: Reply) -> web.Response:
    response = web.Response(status=reply.status, body=reply.body)
    headers = response.headers
    headers[hdrs.CONTENT_TYPE] = reply.content_type.decode()
    headers[hdrs.CACHE_CONTROL] = "no-store"
    for name, value in reply.headers:
        headers.add(name.decode(), value.decode())
    return response
