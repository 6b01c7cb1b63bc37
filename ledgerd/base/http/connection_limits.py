"""Limits how many connections a port accepts, and how long they may be idle.

aiohttp has no such limits. Without them, anybody who reaches the port could use up all files that the process may open,
which the store needs as well.

Source: docs/operate/network.md, "Connection limits".
"""

from __future__ import annotations

import asyncio
import ssl
from dataclasses import dataclass
from functools import partial
from typing import Final, cast

from aiohttp import web
from aiohttp.typedefs import Handler

from ledgerd.base.http.client_limits import ClientLimits, LimitedConnection
from ledgerd.base.http.json_responses import LINE_BYTES_MAX, HttpConnection
from ledgerd.base.runtime.listeners import start_listening
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.process.file_limit import backlog_allowed, connections_allowed

CONNECTIONS_MAX: Final = 1_024
TLS_S: Final = 5.0
"""Time limit for the TLS handshake. During the handshake, asyncio cannot close a connection."""
BACKLOG: Final = 128
LINGER_S: Final = 10.0
"""How long the rest of a request is still read, if the response was sent before the whole request had arrived."""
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
    """

    silent_max: int = CONNECTIONS_MAX
    request_s: float = 30.0
    keep_alive_s: float = 75.0
    line_bytes: int = LINE_BYTES_MAX
    header_bytes: int = 8 * 1024
    headers_max: int = 128


class PortListener:
    """Accepts connections to an application within limits; must be created before the application starts."""

    def __init__(
        self, app: web.Application, option: str, limits: PortLimits, clients: ClientLimits | None = None
    ) -> None:
        """Prepare a port for ``app``; ``option`` names it in the log. clients: limits for each client."""
        self._option = option
        self._limits = limits
        self._make = HttpConnection if clients is None else partial(LimitedConnection, clients)
        self._silent: dict[HttpConnection, asyncio.TimerHandle] = {}
        self._log_due_s = 0.0
        self._room = connections_allowed(CONNECTIONS_MAX)
        app.middlewares.insert(0, self._stop_request_timer)

    async def open(self, server: web.Server, host: str, port: int, tls: ssl.SSLContext | None) -> asyncio.Server:
        """Listen on a port for ``server``, which runs the application. Raises OSError."""
        return await start_listening(
            lambda: self._accept(server),
            host,
            port,
            ssl=tls,
            ssl_handshake_timeout=TLS_S if tls else None,
            backlog=backlog_allowed(BACKLOG),
        )

    def _accept(self, server: web.Server) -> asyncio.BaseProtocol:
        """Return the protocol object for a new connection. If there are too many, this object closes the connection."""
        loop = asyncio.get_running_loop()
        for gone in [one for one in self._silent if one.is_lost]:
            # Port scans and health checks connect and leave.
            self._silent.pop(gone).cancel()
        if len(self._silent.keys() | set(server.connections)) >= self._room:
            if loop.time() >= self._log_due_s:
                self._log_due_s = loop.time() + LOG_S
                get_log("ledgerd").warning("too many connections", port=self._option, most=self._room)
            return _RefusedConnection()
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
            self._silent.pop(silent[0]).cancel()
            silent[0].force_close()
        self._silent[handler] = loop.call_later(TLS_S, self._start_request_timer, handler)
        return handler

    def _start_request_timer(self, handler: HttpConnection) -> None:
        """Start the time limit for a request after the TLS handshake; remove the connection if the handshake failed."""
        if handler.transport is None:
            del self._silent[handler]
            return
        loop = asyncio.get_running_loop()
        self._silent[handler] = loop.call_later(self._limits.request_s - TLS_S, self._close_silent, handler)

    def _close_silent(self, handler: HttpConnection) -> None:
        """Close a connection that has not sent a request in time."""
        del self._silent[handler]
        handler.force_close()

    @web.middleware
    async def _stop_request_timer(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        timer = self._silent.pop(cast("HttpConnection", request.protocol), None)
        if timer is not None:
            timer.cancel()
        return await handler(request)


class _RefusedConnection(asyncio.Protocol):
    """The protocol object for a connection that is closed at once."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Close the connection."""
        assert isinstance(transport, asyncio.WriteTransport)
        transport.abort()
