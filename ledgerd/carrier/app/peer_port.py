"""Accepts the peers of all chains on one port.

A peer that dials sends its hello at once, and that names its chain. So the port reads the hello, and passes the
connection to the node of that chain. The protocol is unchanged, and nothing is sent that names another chain.

Source: docs/operate/service.md, "Ports".
"""

import contextlib
from collections.abc import Callable

import aiohttp
from aiohttp import WSMessage, WSMsgType, web

from ledger.errors import EncodingError, PeerError
from p2p.connection import CloseReason, HandshakeLimiter, HandshakeReadBuffer, close, receive_frame
from p2p.farewells import CHAIN_CLOSED, CHAIN_NOT_RUNNING
from p2p.handshake import Side
from p2p.messages import CloseCode, Hello, decode_message
from p2p.transport import Transport, server_socket


class _SocketWithHello(web.WebSocketResponse):
    """A WebSocket whose first frame can be put back after it was read."""

    hello: bytes | None = None

    async def receive(self, timeout: float | None = None) -> WSMessage:  # noqa: ASYNC109 - aiohttp's signature
        """Return the next message."""
        if self.hello is None:
            return await super().receive(timeout)
        hello = self.hello
        self.hello = None
        return WSMessage(WSMsgType.BINARY, hello, None)


class PeerPort:
    """Passes each connection to the transport of the chain that the peer names."""

    def __init__(self, transport_of: Callable[[bytes], Transport | None], is_closed: Callable[[bytes], bool]) -> None:
        """transport_of: returns the transport of the running chain with an id. is_closed: whether a chain is closed."""
        self._transport_of = transport_of
        self._is_closed = is_closed
        self._handshakes = HandshakeLimiter()

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Serve a peer's connection until it ends."""
        ws = server_socket(_SocketWithHello)
        try:
            await ws.prepare(request)
        except ConnectionError:
            # The peer has given up. Nobody reads this response, but aiohttp would log an exception as an error.
            return web.Response(status=400)
        transport = None
        reason = CHAIN_NOT_RUNNING
        with contextlib.suppress(TimeoutError, EncodingError, PeerError, OSError, aiohttp.ClientError):
            async with self._handshakes.begin(Side.ACCEPTOR):
                reader = HandshakeReadBuffer(ws)
                ws.hello = await receive_frame(ws)
            message = decode_message(ws.hello)
            if isinstance(message, Hello):
                transport = self._transport_of(message.chain_id)
                reason = CHAIN_CLOSED if self._is_closed(message.chain_id) else reason
            if transport is not None:
                reader.release()
        if transport is None:
            ws.hello = None
            await close(ws, CloseReason(reason, CloseCode.HANDSHAKE))
        else:
            await transport.accept(request, ws)
        return ws
