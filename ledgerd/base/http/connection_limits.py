"""Limits how many connections a port accepts, and how long they may be idle.

aiohttp has no such limits. Without them, anybody who reaches the port could use up all files that the process may open,
which the store needs as well.

Source: docs/operate/network.md, "Connection limits".
"""

import asyncio
import socket
import ssl
import struct
from collections.abc import Callable
from dataclasses import dataclass
from itertools import chain
from typing import Final, cast

from aiohttp import web
from aiohttp.typedefs import Handler

from ledgerd.base.http.json_responses import LINE_BYTES_MAX, HttpConnection
from ledgerd.base.runtime.listeners import start_listening
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.process.file_limit import backlog_allowed, connections_allowed

CONNECTIONS_MAX: Final = 1_024
TLS_S: Final = 5.0
"""Time limit for the TLS handshake. During the handshake, asyncio cannot close a connection."""
LINGER_S: Final = 10.0
"""How long the rest of a request is still read, if the response was sent before the whole request had arrived."""
STALLED_S: Final = 1.0
"""On a full port, a connection makes room if its request head or its reading has stalled for this long."""
_SINCE_SENT: Final = struct.Struct("=44xI")
"""Linux's ``tcp_info`` up to ``tcpi_last_data_sent``."""
LOG_S: Final = 60.0
"""Interval at which a full port is logged."""


@dataclass(frozen=True, slots=True)
class PortLimits:
    """Limits for the connections of a port.

    Attributes:
        silent_max: how many connections may be open without a request so far; beyond this, the oldest is closed.
        request_s: time from the connection to the end of the first request's headers.
        keep_alive_s: time between two requests; 0: the connection is closed after the first response.
        line_bytes: longest URL of a request.
        header_bytes: longest single header of a request.
        headers_max: maximum number of headers.
        backlog: how many connections may wait to be accepted.
        unread_s: how long a client may leave a response unread; 0: the system's limit.
    """

    silent_max: int = CONNECTIONS_MAX
    request_s: float = 30.0
    keep_alive_s: float = 75.0
    line_bytes: int = LINE_BYTES_MAX
    header_bytes: int = 8 * 1024
    headers_max: int = 128
    backlog: int = 128
    unread_s: float = 60.0


class PortListener:
    """Accepts connections within limits. The server must tell it of each request: see ``middleware``."""

    def __init__(
        self,
        option: str,
        limits: PortLimits,
        make_connection: Callable[..., HttpConnection] = HttpConnection,
        on_refusal: Callable[[], None] | None = None,
    ) -> None:
        """option: names the port in the log. on_refusal: called if a connection is refused because all are busy."""
        self._option = option
        self._limits = limits
        self._make = make_connection
        self._on_refusal = on_refusal
        self._silent: dict[HttpConnection, asyncio.TimerHandle] = {}
        self._accepted_s: dict[HttpConnection, float] = {}
        """When each open connection was accepted, by the event loop's clock."""
        self._idle: dict[HttpConnection, None] = {}
        """The connections that are between two requests, the longest idle one first."""
        self._log_due_s = 0.0
        self._room = connections_allowed(CONNECTIONS_MAX)

    async def open(self, server: web.Server, host: str, port: int, tls: ssl.SSLContext | None) -> asyncio.Server:
        """Listen on a port for ``server``, which runs the application. Raises OSError."""
        listener = await start_listening(
            lambda: self._accept(server),
            host,
            port,
            ssl=tls,
            ssl_handshake_timeout=TLS_S if tls else None,
            backlog=backlog_allowed(self._limits.backlog),
        )
        for each in listener.sockets:
            # Connections inherit this. aiohttp itself would wait for ever for a client that does not read.
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(self._limits.unread_s * 1_000))
        return listener

    def _accept(self, server: web.Server) -> asyncio.BaseProtocol:
        """Return the protocol object for a new connection. It closes the connection if all others are busy."""
        loop = asyncio.get_running_loop()
        for gone in [one for one in self._accepted_s if one.is_lost]:
            self._forget(gone)
        if len(self._accepted_s) >= self._room:
            if loop.time() >= self._log_due_s:
                self._log_due_s = loop.time() + LOG_S
                get_log("ledgerd").warning("too many connections", port=self._option, most=self._room)
            unused = self._least_used(loop.time())
            if unused is None:
                if self._on_refusal is not None:
                    self._on_refusal()
                return _RefusedConnection()
            self._close(unused)
        limits = self._limits
        handler = self._make(
            server,
            loop=loop,
            access_log=None,
            auto_decompress=False,
            keepalive_timeout=limits.keep_alive_s,
            lingering_time=min(LINGER_S, limits.keep_alive_s),
            max_line_size=limits.line_bytes,
            max_field_size=limits.header_bytes,
            max_headers=limits.headers_max,
        )
        # A connection cannot be closed during its TLS handshake, which has a time limit of its own.
        silent = [one for one in self._silent if one.transport is not None]
        if len(silent) >= limits.silent_max:
            self._close(silent[0])
        self._accepted_s[handler] = loop.time()
        self._silent[handler] = loop.call_later(TLS_S, self._start_request_timer, handler)
        return handler

    def _least_used(self, now_s: float) -> HttpConnection | None:
        """Return the connection to close for a new one: a stalled reader or request head, or the longest idle one."""
        if (reader := next(filter(_has_stopped_reading, self._accepted_s), None)) is not None:
            return reader
        stalled = (one for one in self._silent if now_s - self._accepted_s[one] >= STALLED_S)
        # A connection has no transport during its TLS handshake, and one that is still sending a response is not idle.
        candidates = chain(stalled, self._idle)
        return next((one for one in candidates if one.transport and not one.transport.get_write_buffer_size()), None)

    def _close(self, handler: HttpConnection) -> None:
        self._forget(handler)
        if handler.transport is not None and handler.transport.get_write_buffer_size():
            # Closing would wait until the client has read the rest.
            handler.transport.abort()
        handler.force_close()

    def _forget(self, handler: HttpConnection) -> None:
        self._accepted_s.pop(handler, None)
        self._idle.pop(handler, None)
        if (timer := self._silent.pop(handler, None)) is not None:
            timer.cancel()

    def _start_request_timer(self, handler: HttpConnection) -> None:
        """Start the time limit for a request after the TLS handshake; remove the connection if the handshake failed."""
        if handler.transport is None:
            self._forget(handler)
            return
        loop = asyncio.get_running_loop()
        self._silent[handler] = loop.call_later(self._limits.request_s - TLS_S, self._close, handler)

    @web.middleware
    async def middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Note each request of an application. This must be its first middleware."""
        self.note_request(request)
        return await handler(request)

    def note_request(self, request: web.BaseRequest) -> None:
        """Count the connection as busy until the current task has ended."""
        connection = cast("HttpConnection", request.protocol)
        if (timer := self._silent.pop(connection, None)) is not None:
            timer.cancel()
        task = asyncio.current_task()
        # A call from this process has no connection.
        if connection in self._accepted_s and task is not None:
            self._idle.pop(connection, None)
            # The request's task also sends the response.
            task.add_done_callback(lambda _: self._note_idle(connection))

    def _note_idle(self, connection: HttpConnection) -> None:
        if connection in self._accepted_s:
            self._idle[connection] = None


def _has_stopped_reading(connection: HttpConnection) -> bool:
    """Return whether a response is waiting, of which the client has taken nothing for STALLED_S."""
    transport = connection.transport
    if transport is None or not transport.get_write_buffer_size():
        return False
    try:
        info = transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _SINCE_SENT.size)
    except OSError:
        return True
    (since_sent_ms,) = _SINCE_SENT.unpack(info)
    return bool(since_sent_ms >= STALLED_S * 1_000)


class _RefusedConnection(asyncio.Protocol):
    """The protocol object for a connection that is closed at once."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Close the connection."""
        assert isinstance(transport, asyncio.WriteTransport)
        transport.abort()
