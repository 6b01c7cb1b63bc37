"""WebSocket connections to peers: send queue, reading of frames, limits before the handshake, closing."""

from __future__ import annotations

import asyncio
import ssl
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import TypeAlias, cast

import aiohttp
from aiohttp import ClientWebSocketResponse, WSMsgType, web

from ledger.errors import LedgerError, PeerError
from p2p import limits
from p2p.handshake import AuthenticatedPeer, Side
from p2p.messages import CloseCode, close_message, encode_message
from p2p.tunnel import Tunnel

WebSocket: TypeAlias = ClientWebSocketResponse | web.WebSocketResponse
Channel: TypeAlias = WebSocket | Tunnel


@dataclass(frozen=True, slots=True)
class CloseReason:
    """Why a connection is closed; ``code`` is sent in a Close message, None if the peer is gone already."""

    text: str
    code: CloseCode | None = None


class Connection:
    """A connection to a peer after the handshake, in which this node used the key ``own_key_id``.

    Attributes:
        is_open_plaintext: the peer is on another machine, and TLS is not used.
        urgent: frames that are sent before those in ``outbox``.
        end: set as soon as the connection is to be closed.
    """

    __slots__ = (
        *("end", "urgent", "is_open_plaintext", "outbox", "outbox_bytes", "own_key_id", "peer", "side", "wake", "ws"),
    )

    def __init__(
        self, peer: AuthenticatedPeer, ws: Channel, side: Side, own_key_id: bytes, *, is_open_plaintext: bool = False
    ) -> None:
        self.peer = peer
        self.own_key_id = own_key_id
        self.ws = ws
        self.side = side
        self.is_open_plaintext = is_open_plaintext
        self.urgent: deque[bytes] = deque()
        self.outbox: deque[bytes] = deque()
        self.outbox_bytes = 0
        self.wake = asyncio.Event()
        self.end: asyncio.Future[CloseReason] = asyncio.get_running_loop().create_future()

    @property
    def is_relayed(self) -> bool:
        """Return whether the connection runs in a tunnel through another peer."""
        return isinstance(self.ws, Tunnel)

    def put(self, frame: bytes) -> str | None:
        """Queue a frame to be sent. Return None, or a text with the size of the queue if it exceeds the limit."""
        self.outbox.append(frame)
        self.outbox_bytes += len(frame)
        self.wake.set()
        if len(self.outbox) > limits.OUTBOX_MESSAGES_MAX or self.outbox_bytes > limits.OUTBOX_BYTES_MAX:
            return f"{len(self.outbox)} messages, {self.outbox_bytes} bytes queued"
        return None

    def put_urgent(self, frame: bytes) -> bool:
        """Queue a frame, to be sent before all that ``put`` has queued. Return False if this queue is full."""
        if len(self.urgent) >= limits.URGENT_MESSAGES_MAX:
            return False
        self.urgent.append(frame)
        self.wake.set()
        return True

    async def write(self) -> None:
        """Send queued frames until cancelled. Raises OSError or ClientError if the connection is lost."""
        while True:
            while self.urgent or self.outbox:
                if self.urgent:
                    frame = self.urgent.popleft()
                else:
                    frame = self.outbox.popleft()
                    self.outbox_bytes -= len(frame)
                await self.ws.send_bytes(frame)
            self.wake.clear()
            await self.wake.wait()

    def replaceable_connection(
        self, connections: Iterable[Connection], is_producer_or_candidate: Callable[[bytes], bool]
    ) -> Connection | None:
        """Return the connection to close to make room for this one; None if this one has to be refused.

        Only a peer that is a candidate for producer may replace another one. The replaced peer is no candidate, and
        belongs to the member with the most such connections.
        """
        if not is_producer_or_candidate(self.peer.key_id):
            return None
        others = [c for c in connections if not is_producer_or_candidate(c.peer.key_id)]
        held = Counter(c.peer.member_id for c in others)
        return max(others, key=lambda c: held[c.peer.member_id], default=None)


class HandshakeLimiter:
    """Limits the time and the number of handshakes: if too many peers connect, the oldest handshake is aborted.

    Honest peers finish within milliseconds, so idle connections cannot keep others out.
    """

    def __init__(self) -> None:
        self._times: deque[asyncio.Timeout] = deque()

    @asynccontextmanager
    async def begin(self, side: Side) -> AsyncIterator[None]:
        """Limit the time of a handshake. Raises TimeoutError if it takes too long, or is the oldest of too many."""
        async with asyncio.timeout(limits.HANDSHAKE_TIMEOUT_MS / 1000) as time:
            if side is Side.ACCEPTOR:
                self._times.append(time)
            if len(self._times) > limits.HANDSHAKES_MAX and not (oldest := self._times.popleft()).expired():
                oldest.reschedule(0)
            try:
                yield
            finally:
                if time in self._times:
                    self._times.remove(time)


class HandshakeReadBuffer(asyncio.Protocol):
    """Limits the bytes that a WebSocket receives during the handshake to ``limits.HANDSHAKE_BYTES_MAX``.

    The WebSocket's own limit, ``limits.FRAME_BYTES_MAX``, cannot be changed later, and is too high before the peer is
    authenticated. Further bytes are no error: a peer may send its first messages before this node has checked its
    signature. ``release`` passes these bytes to the WebSocket.
    """

    def __init__(self, ws: WebSocket) -> None:
        """Start to limit ``ws``. Raises ConnectionLostError if its connection is closed already."""
        # aiohttp has no public attribute for it.
        holder = ws._req if isinstance(ws, web.WebSocketResponse) else ws._conn  # noqa: SLF001
        if holder is None or holder.transport is None:
            raise ConnectionLostError("the connection was closed", where="connection")
        self._transport = holder.transport
        self._protocol = cast("asyncio.Protocol", self._transport.get_protocol())
        self._left = limits.HANDSHAKE_BYTES_MAX
        self._waiting = b""
        self._transport.set_protocol(self)

    def release(self) -> None:
        """Remove the limit after the handshake, and pass the kept bytes to the WebSocket."""
        self._transport.set_protocol(self._protocol)
        if self._waiting and not self._transport.is_closing():
            # [order] First: the protocol may pause it again.
            self._transport.resume_reading()
            self._protocol.data_received(self._waiting)
            self._waiting = b""

    def data_received(self, data: bytes) -> None:
        """Pass received bytes to the WebSocket up to the limit; keep the rest, and pause reading."""
        now, later = data[: self._left], data[self._left :]
        self._left -= len(now)
        if now:
            self._protocol.data_received(now)
        if later:
            self._waiting += later
            self._transport.pause_reading()

    def eof_received(self) -> bool | None:
        """Tell the WebSocket that the peer will send nothing more."""
        return self._protocol.eof_received()

    def connection_lost(self, error: Exception | None) -> None:
        """Tell the WebSocket that the connection has ended; ``error``: the reason, if it was no regular end."""
        self._protocol.connection_lost(error)

    def pause_writing(self) -> None:
        """Tell the WebSocket to stop sending, because the send buffer is full."""
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Tell the WebSocket to go on sending, because the send buffer has space again."""
        self._protocol.resume_writing()


class ConnectionLostError(LedgerError):
    """The connection was closed; the peer did nothing wrong."""

    code = "peer"


async def receive_frame(ws: Channel) -> bytes:
    """Return the next binary frame. Raises PeerError for another kind of frame, ConnectionLostError at the end."""
    if isinstance(ws, Tunnel):
        try:
            return await ws.receive_bytes()
        except ConnectionError as error:
            raise ConnectionLostError(str(error), where="connection") from None
    message = await ws.receive()
    while message.type in {WSMsgType.PING, WSMsgType.PONG}:
        if message.type is WSMsgType.PING:
            await ws.pong(message.data)
        # A flood of pings must not delay other peers.
        await asyncio.sleep(limits.PING_PAUSE_MS / 1000)
        message = await ws.receive()
    if message.type is WSMsgType.BINARY:
        return bytes(message.data)
    if message.type is WSMsgType.TEXT:
        raise PeerError("unexpected text frame", where="frame", expected="a binary frame")
    if message.type is WSMsgType.ERROR:
        # Too large, or no WebSocket frame at all; aiohttp has closed with the right code already.
        raise PeerError(f"invalid frame: {ws.exception()}", where="frame")
    said = f"{ws.close_code} {message.extra or ''}".strip() if ws.close_code not in (None, 1000, 1006) else ""
    raise ConnectionLostError(
        "the connection was closed" + (f" by the peer: {said}" if said else ""), where="connection"
    )


def unverified_tls_context() -> ssl.SSLContext:
    """Return a TLS context without verification: the handshake signs the certificate's fingerprint instead."""
    # Not create_default_context, which would block the event loop at each attempt to load authorities that go unused.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


async def close(ws: Channel, reason: CloseReason) -> None:
    """Send a Close message with the reason, and close ``ws``, with a timeout for slow peers."""
    try:
        async with asyncio.timeout(limits.CLOSE_TIMEOUT_MS / 1000):
            if reason.code is not None and not ws.closed:
                await ws.send_bytes(encode_message(close_message(reason.code, reason.text)))
    except (TimeoutError, OSError, aiohttp.ClientError):
        pass
    try:
        async with asyncio.timeout(2 * limits.CLOSE_TIMEOUT_MS / 1000):
            await ws.close()
    except (TimeoutError, OSError, aiohttp.ClientError):
        pass
