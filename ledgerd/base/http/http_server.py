"""A fast HTTP/1.1 server for agents and call services, with limits for connections, time and memory.

Requests are parsed by llhttp (``httptools``). A general server needs 80 us of CPU time for a request before it calls
the application, which is the whole budget (docs/adr/0014).

A connection has one request in progress; later ones wait in order, and nothing more is read meanwhile. Headers, bodies,
and all bodies together are limited in size. A request must be complete within ``REQUEST_S``. An idle connection is
closed after ``KEEP_ALIVE_S``, or when a new one needs its place. Clients that do not read responses are disconnected.
"""

from __future__ import annotations

import asyncio
import errno
import ssl
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final, Protocol, cast

import httptools
import msgspec

from ledger.errors import ConfigError, LedgerError
from ledgerd.base.http.errors import ApiError, Busy, HeadTooLarge, TooLarge, TooSlow
from ledgerd.base.http.messages import HEAD_BYTES_MAX, HEADERS_MAX, Head, Reply, encode_reply, head_too_large, path_of
from ledgerd.base.runtime.listeners import start_listening, stop_listening
from ledgerd.base.runtime.process.file_limit import backlog_allowed, connections_allowed
from ledgerd.base.runtime.tasks import cancel_tasks

PRIVILEGED_PORT_ADVICE: Final = (
    "Only root may listen on a port below 1024. Listen on a higher one, such as 9090, and forward the port to it"
)
WIRE_FACTOR: Final = 3
"""A request as sent may be this many times as large as the largest body, because chunked encoding adds bytes."""
BODIES_BYTES_MAX: Final = 128 * 1024 * 1024
"""Maximum size of all request bodies in memory."""
CONNECTIONS_MAX: Final = 1024
REQUEST_S: Final = 30.0
"""How long a client may take to send a complete request, and to read the response."""
BODY_BYTES_PER_S_MIN: Final = 64 * 1024
"""Minimum speed of long bodies: the time limit grows by a second each time that this many bytes have arrived."""
KEEP_ALIVE_S: Final = 75.0
TLS_HANDSHAKE_S: Final = 5.0
LINGER_S: Final = 2.0
"""How long data is still read from a connection before it is closed: otherwise the client may lose the response."""
TIMEOUT_CHECK_S: Final = 1.0
"""Interval at which time limits are checked."""
BACKLOG: Final = 512
REPEATED_HEADS_MAX: Final = 1_000
"""Maximum number of request heads to remember. A proxy sends a different head for each length of its CDRs."""

HEAD_END: Final = b"\r\n\r\n"
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_HTTP_FAULTS: Final = (httptools.HttpParserError, httptools.HttpParserUpgrade)


@contextmanager
def listen_errors(where: str, in_use_hint: str = "") -> Iterator[None]:
    """Turn an OSError into a ConfigError about listening; ``where``: the option and its address."""
    try:
        yield
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            hint = "Check whether this program is already running, or choose another port (0 picks a free one)"
            raise ConfigError("the port is in use", where=where, hint=in_use_hint or hint) from None
        hint = "Use one of this machine's addresses, or 0.0.0.0 for all of them"
        if error.errno == errno.EACCES:
            hint = f"{PRIVILEGED_PORT_ADVICE}. See docs/operate/service.md, Ports"
        raise ConfigError(f"cannot listen: {error.strerror}", where=where, hint=hint) from None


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


class _Request(msgspec.Struct, eq=False):
    """A request that is being received."""

    head: Head | None = None
    body: bytes | bytearray = b""
    size: int = 0
    """Received bytes of the body."""
    held: int = 0
    """Bytes of the body in memory."""
    url: bytes = b""
    wire_headers: list[tuple[bytes, bytes]] = []
    error: LedgerError | None = None
    is_last: bool = False


class HttpServer:
    """Serves an application on one address.

    Attributes:
        body_bytes: size of all bodies in memory.
        repeated_heads: parsed heads of accepted requests, by their bytes: equal heads need not be parsed again.
    """

    def __init__(self, application: Application) -> None:
        self.application = application
        self.body_bytes = 0
        self.repeated_heads: dict[bytes, Head] = {}
        self.is_closing = False
        self._connections: set[_Connection] = set()
        self._server: asyncio.Server | None = None
        self._task: asyncio.Task[None] | None = None
        self._emptied = asyncio.Event()

    async def start(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> int:
        """Listen; return the port, which the system chooses if ``port`` is 0. Raises OSError."""
        self._server = await start_listening(
            lambda: _Connection(self),
            host,
            port,
            backlog=backlog_allowed(BACKLOG),
            ssl=tls,
            ssl_handshake_timeout=TLS_HANDSHAKE_S if tls else None,
            ssl_shutdown_timeout=LINGER_S if tls else None,
        )
        self._task = asyncio.create_task(self._check_all_timeouts(), name="http-late")
        return int(self._server.sockets[0].getsockname()[1])

    async def close(self, timeout_s: float) -> None:
        """Accept no more requests, finish those in progress within ``timeout_s``, and close all connections."""
        self.is_closing = True
        if self._server is not None:
            await stop_listening(self._server)
        await cancel_tasks(self._task)
        for connection in list(self._connections):
            connection.close_when_answered()
        if self._connections:
            self._emptied.clear()
            try:
                async with asyncio.timeout(timeout_s):
                    await self._emptied.wait()
            except TimeoutError:
                for connection in list(self._connections):
                    connection.abort()

    def add_connection(self, connection: _Connection) -> bool:
        """Add a connection; if there are too many, close one that is idle. Return whether the new one may stay open."""
        has_place = len(self._connections) < connections_allowed(CONNECTIONS_MAX) or self._close_longest_idle()
        self._connections.add(connection)
        return has_place and not self.is_closing

    def _close_longest_idle(self) -> bool:
        """Close the connection that has been idle for longest; return whether there was one."""
        idle = min((one for one in self._connections if one.is_idle), key=_Connection.idle_since_s, default=None)
        if idle is None:
            return False
        # [order] Remove it now, not in ``connection_lost``: before that, further connections may arrive.
        self._connections.discard(idle)
        idle.close_when_answered()
        return True

    def remove_connection(self, connection: _Connection) -> None:
        """Remove a connection."""
        self._connections.discard(connection)
        if not self._connections:
            self._emptied.set()

    async def _check_all_timeouts(self) -> None:
        while True:
            await asyncio.sleep(TIMEOUT_CHECK_S)
            for connection in list(self._connections):
                connection.check_timeouts(time.monotonic())


class _Connection(asyncio.Protocol):
    """One connection: receives requests, passes them to the application one by one, and sends the responses."""

    __slots__ = (
        "_at_work",
        "_chunk",
        "_client",
        "_coming",
        "_ending_since_s",
        "_head_bytes",
        "_is_half_closed",
        "_is_head_split",
        "_is_reading",
        "_is_writable",
        "_parser",
        "_server",
        "_since_s",
        "_transport",
        "_unread",
        "_waiting",
        "_wire_bytes",
    )

    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self._transport: asyncio.Transport | None = None
        self._client = ""
        self._parser = httptools.HttpRequestParser(self)
        self._coming: _Request | None = None
        self._waiting: deque[_Request] = deque()
        self._at_work: _Request | None = None
        self._head_bytes = self._wire_bytes = 0
        self._chunk = b""
        self._is_head_split = self._is_half_closed = False
        self._unread = b""
        self._since_s = time.monotonic()
        self._ending_since_s = 0.0
        self._is_writable = self._is_reading = True

    # -- the transport's calls ---------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Add the connection to the server, or close it if there are too many."""
        self._transport = cast("asyncio.Transport", transport)
        self._client = (transport.get_extra_info("peername") or ("",))[0]
        if not self._server.add_connection(self):
            self._transport.abort()

    def connection_lost(self, _error: Exception | None) -> None:
        """Discard waiting requests. A request in progress is finished, but its response is dropped."""
        self._transport = None
        self._server.remove_connection(self)
        for request in (self._coming, *self._waiting):
            if request is not None:
                self._release_body(request)
        self._coming = None
        self._waiting.clear()

    def eof_received(self) -> bool:
        """Keep the connection open until all received requests are answered."""
        self._is_half_closed = True
        # TLS connections cannot stay half open.
        can_stay_open = self._transport is not None and self._transport.get_extra_info("sslcontext") is None
        return can_stay_open and (self._at_work is not None or bool(self._waiting))

    def pause_writing(self) -> None:
        """Start no more requests, because the client does not read its responses."""
        self._is_writable = False
        self._since_s = time.monotonic()

    def resume_writing(self) -> None:
        """Continue with the next request."""
        self._is_writable = True
        self._start_next_request()

    def data_received(self, data: bytes) -> None:
        """Parse received data; while a request is in progress, keep the data and stop reading."""
        if self._ending_since_s:
            return
        if self._at_work is not None or self._waiting:
            self._unread += data
            self._set_reading(False)
        elif self._coming is not None or not self._start_with_remembered_head(data):
            self._parse(data)

    def _start_with_remembered_head(self, data: bytes) -> bool:
        """Start a request without parsing it if the same URL and headers were parsed before; return whether it started.

        A proxy sends the same head with each CDR, and parsing it takes longer than everything else in a request.
        """
        end = data.find(HEAD_END) + len(HEAD_END)
        head = self._server.repeated_heads.get(data[:end])
        size = len(data) - end
        if head is None or size != int(head.headers.get(b"content-length", 0)) or not self._is_writable:
            return False
        try:
            self._check_length(size, size)
            self._server.application.check_head(head)
        except LedgerError:
            # The parser's calls refuse it.
            return False
        self._server.body_bytes += size
        self._start_request(_Request(head, data[end:], size, size))
        return True

    def _remember_head(self, request: _Request) -> None:
        """Remember a request's head for ``_start_with_remembered_head``, if it arrived alone and in one piece.

        Requests without a body are not remembered, because their heads are usually different each time.
        """
        if not request.size:
            return
        head = request.head
        end = self._chunk.find(HEAD_END) + len(HEAD_END)
        is_whole = self._wire_bytes == len(self._chunk) == end + request.size
        is_special = request.is_last or self._parser.should_upgrade()
        if head is None or request.error is not None or not is_whole or is_special or b"expect" in head.headers:
            return
        heads = self._server.repeated_heads
        if len(heads) >= REPEATED_HEADS_MAX:
            heads.clear()
        heads[self._chunk[:end]] = head

    def _parse(self, data: bytes) -> None:
        self._chunk = data
        if self._coming is None:
            self._since_s = time.monotonic()
            self._is_head_split = False
            self._head_bytes = 0
            self._wire_bytes = 0
        elif self._coming.head is None:
            self._head_bytes += len(data)
        self._wire_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except _HTTP_FAULTS as error:
            if not self._ending_since_s:
                fault = ApiError("malformed HTTP request", where="request", expected="HTTP/1.1", actual=error)
                self._refuse_and_close(fault)
            return
        finally:
            self._chunk = b""
        if self._coming is None:
            return
        if self._coming.head is None:
            self._is_head_split = True
            if self._head_bytes > HEAD_BYTES_MAX:
                self._refuse_and_close(head_too_large())
        elif self._wire_bytes > WIRE_FACTOR * self._server.application.body_bytes_max:
            self._refuse_and_close(self._too_large_error())

    def _set_reading(self, is_reading: bool) -> None:
        if self._transport is not None and is_reading != self._is_reading:
            self._is_reading = is_reading
            if is_reading:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    # -- the parser's calls; they must not raise ---------------------------------------------------------------------

    def on_message_begin(self) -> None:
        """Start a new request."""
        self._coming = _Request()

    def on_url(self, url: bytes) -> None:
        """Add a part of the URL."""
        assert self._coming is not None
        self._coming.url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        """Add a header; trailers are ignored."""
        request = self._coming
        if request is not None and request.head is None and len(request.wire_headers) <= HEADERS_MAX:
            request.wire_headers.append((name, value))

    def on_headers_complete(self) -> None:
        """Check the headers, which decide whether the body is read."""
        request = self._coming
        assert request is not None
        headers: dict[bytes, bytes] = {}
        for name, value in request.wire_headers:
            headers.setdefault(name.lower(), value)
        query = request.url.partition(b"?")[2].partition(b"#")[0]
        request.head = Head(self._parser.get_method().decode("ascii"), path_of(request.url), headers, query)
        request.is_last = not self._parser.should_keep_alive()
        application = self._server.application
        try:
            # Most requests arrive in one piece that is shorter than the limit, so there is nothing to check.
            if self._is_head_split or len(self._chunk) > HEAD_BYTES_MAX or len(request.wire_headers) > HEADERS_MAX:
                self._check_size(request)
            length = int(headers.get(b"content-length", b"0"))
            self._check_length(length, length)
            if headers.get(b"transfer-encoding", b"chunked").lower() != b"chunked":
                raise ApiError("unsupported transfer encoding", where="Transfer-Encoding", expected="chunked")
            application.check_head(request.head)
        except LedgerError as error:
            request.error = error
        waits_for_word = headers.get(b"expect", b"").lower() == b"100-continue"
        if request.error is not None:
            if waits_for_word or isinstance(request.error, TooLarge | HeadTooLarge):
                # The body may never come, or never end.
                self._refuse_and_close(request.error)
        elif waits_for_word and self._transport is not None and self._at_work is None and not self._waiting:
            self._transport.write(_CONTINUE)

    def _check_size(self, request: _Request) -> None:
        size = len(request.url) + sum(len(name) + len(value) + 4 for name, value in request.wire_headers)
        if size > HEAD_BYTES_MAX or len(request.wire_headers) > HEADERS_MAX:
            raise head_too_large()

    def _check_length(self, length: int, added: int) -> None:
        """Raise TooLarge if ``length`` is too much for one body, Busy if ``added`` is too much for all bodies."""
        if length > self._server.application.body_bytes_max:
            raise self._too_large_error()
        if added + self._server.body_bytes > BODIES_BYTES_MAX:
            raise Busy("the server is receiving too much data", where="body", hint="Retry in a few seconds")

    def _too_large_error(self) -> TooLarge:
        expected = f"at most {self._server.application.body_bytes_max} bytes"
        return TooLarge("the body is too large", where="body", expected=expected, hint="Split it into smaller requests")

    def on_body(self, part: bytes) -> None:
        """Add a part of the body, or drop it if the request is refused."""
        request = self._coming
        if request is None or self._ending_since_s:
            return
        if request.error is not None:
            request.size += len(part)
            if request.size > self._server.application.body_bytes_max:
                self._refuse_and_close(request.error)
            return
        try:
            self._check_length(request.size + len(part), len(part))
        except LedgerError as error:
            self._refuse_and_close(error)
            return
        request.size += len(part)
        request.held += len(part)
        self._server.body_bytes += len(part)
        if not request.body:
            request.body = part
        else:
            if isinstance(request.body, bytes):
                request.body = bytearray(request.body)
            request.body += part

    def on_message_complete(self) -> None:
        """Queue the complete request."""
        request = self._coming
        self._coming = None
        if request is None or self._ending_since_s:
            return
        self._remember_head(request)
        self._waiting.append(request)
        self._start_next_request()

    # -- requests and answers ----------------------------------------------------------------------------------------

    def _start_next_request(self) -> None:
        """Pass the next waiting request to the application, or read on if there is none."""
        while self._transport is not None and self._at_work is None and self._is_writable:
            if not self._waiting:
                unread = self._unread
                self._unread = b""
                if not unread:
                    self._wait_for_data()
                    return
                self._parse(unread)
                continue
            self._start_request(self._waiting.popleft())

    def _start_request(self, request: _Request) -> None:
        """Pass a request to the application."""
        self._at_work = request
        assert request.head is not None
        if request.error is not None:
            self._send_reply(request, self._server.application.reply_to(request.error))
        else:
            # Release the buffer, so that a long body is not in memory twice while the application works.
            body = bytes(request.body)
            request.body = b""
            self._server.application.handle(request.head, body, partial(self._send_reply, request), self._client)

    def _wait_for_data(self) -> None:
        """Wait for more data, or close the connection if the client has ended its side of it."""
        if self._is_half_closed and self._transport is not None:
            self._transport.close()
        else:
            self._set_reading(True)

    def _send_reply(self, request: _Request, reply: Reply) -> None:
        """Send the response, and continue with the next request."""
        if request.held:
            self._release_body(request)
        if self._at_work is not request:
            return
        self._at_work = None
        if self._transport is None:
            return
        is_last = request.is_last or self._server.is_closing or bool(self._ending_since_s)
        is_head = request.head is not None and request.head.method == "HEAD"
        self._transport.write(encode_reply(reply, is_last=is_last, is_head=is_head))
        self._since_s = time.monotonic()
        if is_last:
            self._transport.close()
        elif self._waiting or self._unread or self._is_half_closed or not self._is_reading:
            # Not called directly: with many waiting requests that are answered at once, the stack would get too deep.
            asyncio.get_running_loop().call_soon(self._start_next_request)

    def _refuse_and_close(self, error: LedgerError) -> None:
        """Send an error response and close the connection; what the client still sends is dropped."""
        if self._ending_since_s:
            return
        self._ending_since_s = time.monotonic()
        if self._coming is not None:
            self._release_body(self._coming)
        if self._transport is not None and self._at_work is None and not self._waiting:
            self._transport.write(encode_reply(self._server.application.reply_to(error), is_last=True))
            if self._transport.can_write_eof():
                self._transport.write_eof()

    def _release_body(self, request: _Request) -> None:
        self._server.body_bytes -= request.held
        request.held = 0
        request.body = b""

    # -- ends --------------------------------------------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """Return whether there is no request, unread data or unsent response."""
        has_request = self._coming is not None or self._at_work is not None or bool(self._waiting)
        is_going_on = has_request or bool(self._unread) or bool(self._ending_since_s)
        return not is_going_on and self._transport is not None and not self._transport.get_write_buffer_size()

    def idle_since_s(self) -> float:
        """Return when an idle connection became idle, by the monotonic clock."""
        return self._since_s

    def check_timeouts(self, now_s: float) -> None:
        """Close the connection if the client exceeds a time limit."""
        if self._transport is None:
            return
        if self._ending_since_s:
            if self._at_work is None and now_s - self._ending_since_s > LINGER_S:
                self.abort()
        elif not self._is_writable:
            if now_s - self._since_s > REQUEST_S:
                self.abort()
        elif self._at_work is None and not self._waiting:
            coming = self._coming
            if coming is None:
                if now_s - self._since_s > KEEP_ALIVE_S:
                    self._transport.close()
            elif now_s - self._since_s > REQUEST_S + coming.size / BODY_BYTES_PER_S_MIN:
                expected = f"within {REQUEST_S:.0f} s, or {BODY_BYTES_PER_S_MIN // 1024} KiB/s"
                self._refuse_and_close(TooSlow("timed out reading the request", expected=expected))

    def close_when_answered(self) -> None:
        """Close the connection, unless a request is in progress: then it is closed after the response."""
        if self._transport is not None and self._at_work is None and not self._waiting:
            self._transport.close()

    def abort(self) -> None:
        """Close the connection at once."""
        if self._transport is not None:
            self._transport.abort()
