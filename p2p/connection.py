"""WebSocket connections to peers: writing and reading frames, noticing a dead one, limits before the handshake.

The buffers of aiohttp, of TLS and of the kernel would together take megabytes, and a vote would wait behind them.
So bulk (see ``p2p.send_queue``) is written only while the kernel has little unsent data, which keeps the buffers above
it empty too.

Source: docs/spec/protocol.md, "Sharing a connection".
"""

import asyncio
import ssl
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Final, cast

import aiohttp
from aiohttp import ClientWebSocketResponse, WSMsgType, web

from ledger.errors import LedgerError, PeerError
from p2p import limits
from p2p.handshake import AuthenticatedPeer, Side
from p2p.links import LinkReport, LinkState
from p2p.messages import CloseCode, Message, Piece, close_message, decode_message, encode_message
from p2p.send_queue import PieceAssembler, SendQueue, socket_room
from p2p.tcp import TcpFigures, TcpSocket
from p2p.tunnel import Tunnel

WebSocket = ClientWebSocketResponse | web.WebSocketResponse
Channel = WebSocket | Tunnel

LOSS_PACKETS_MIN: Final = 200
"""Fewer packets than this do not show how many are lost."""


@dataclass(frozen=True, slots=True)
class CloseReason:
    """Why a connection is closed; ``code`` is sent in a Close message, None if the peer is gone already."""

    text: str
    code: CloseCode | None = None
    is_dead: bool = False
    """Whether nothing arrives on the connection any more."""


class Connection:
    """A connection to a peer after the handshake, in which this node used the key ``own_key_id``.

    Attributes:
        is_open_plaintext: the peer is on another machine, and TLS is not used.
        queue: the frames that wait to be sent.
        end: set as soon as the connection is to be closed.
    """

    def __init__(
        self, peer: AuthenticatedPeer, ws: Channel, side: Side, own_key_id: bytes, *, is_open_plaintext: bool = False
    ) -> None:
        self.peer = peer
        self.own_key_id = own_key_id
        self.ws = ws
        self.side = side
        self.is_open_plaintext = is_open_plaintext
        self.queue = SendQueue()
        self._loop = asyncio.get_running_loop()
        self.end: asyncio.Future[CloseReason] = self._loop.create_future()
        self._wake = asyncio.Event()
        self._pieces = PieceAssembler()
        transport = None if isinstance(ws, Tunnel) else transport_of(ws)
        self._socket = None if transport is None else TcpSocket(transport)
        self._waiting_since_ms: int | None = None
        """Since when ``receive`` has waited without a sign of life; None while this node is not reading."""
        self._loss_marks: deque[tuple[int, TcpFigures]] = deque(maxlen=2)
        """The figures at the start of the last two periods of ``limits.LOSS_WINDOW_MS``, with their times."""

    @property
    def is_relayed(self) -> bool:
        """Return whether the connection runs in a tunnel through another peer."""
        return isinstance(self.ws, Tunnel)

    def _now_ms(self) -> int:
        return int(self._loop.time() * 1000)

    def _figures(self) -> TcpFigures | None:
        return None if self._socket is None else self._socket.figures()

    # --- Writing ----------------------------------------------------------------------------------------------------

    def put(self, message: Message, frame: bytes) -> str | None:
        """Queue the frame of a message. Return None, or a text with the size of the queue if it exceeds the limit."""
        self.queue.put(message, frame, now_ms=self._now_ms())
        self._wake.set()
        if len(self.queue) > limits.OUTBOX_MESSAGES_MAX or self.queue.size > limits.OUTBOX_BYTES_MAX:
            return f"{len(self.queue)} messages, {self.queue.size} bytes queued"
        return None

    def put_urgent(self, frame: bytes) -> bool:
        """Queue a frame, to be sent before all that ``put`` has queued. Return False if this queue is full."""
        self._wake.set()
        return self.queue.put_call_frame(frame, now_ms=self._now_ms())

    async def write(self) -> None:
        """Send queued frames until cancelled. Raises OSError or ClientError if the connection is lost."""
        room = 0
        while True:
            if room <= 0 and self.queue.bulk_bytes:
                room = self._room()
            frame = self.queue.take(room=room, now_ms=self._now_ms())
            if frame is None:
                room = 0
                await self._wait_for_frame_or_room()
            else:
                room -= len(frame)
                await self.ws.send_bytes(frame)

    def _room(self) -> int:
        """Return how much bulk may be written now."""
        if isinstance(self.ws, Tunnel):
            # A tunnel does its own flow control. Frames are still split, so that the peer can see progress.
            return limits.PUSH_BYTES_MIN
        figures = self._figures()
        if figures is None:
            return limits.PIECE_BYTES_MAX
        return socket_room(bytes_per_s=figures.bytes_per_s, unsent_bytes=figures.unsent_bytes)

    async def _wait_for_frame_or_room(self) -> None:
        self._wake.clear()
        # asyncio reports only when its own buffer drains, so the kernel's is polled, and only while bulk waits for it.
        timer = self._loop.call_later(limits.SOCKET_POLL_MS / 1000, self._wake.set) if self.queue.bulk_bytes else None
        try:
            await self._wake.wait()
        finally:
            if timer is not None:
                timer.cancel()

    # --- Reading ----------------------------------------------------------------------------------------------------

    async def receive(self) -> tuple[Message, int] | None:
        """Read a frame; return its message and size, or None for a piece that does not complete one.

        Raises PeerError or EncodingError for an invalid frame, and ConnectionLostError at the end.
        """
        self._note_sign_of_life()
        try:
            frame = await receive_frame(self.ws, self._note_sign_of_life)
        finally:
            self._waiting_since_ms = None
        message = decode_message(frame)
        if not isinstance(message, Piece):
            return message, len(frame)
        whole = self._pieces.add(message, now_ms=self._now_ms())
        if whole is None:
            return None
        message = decode_message(whole)
        # [REJECT] The reassembled message is not itself a piece.
        if isinstance(message, Piece):
            raise PeerError("unexpected piece within a piece", where="piece.data")
        return message, len(whole)

    def _note_sign_of_life(self) -> None:
        self._waiting_since_ms = self._now_ms()

    async def watch(self) -> None:
        """Return once the connection is dead: nothing has arrived for a while, not even the answer to a ping.

        aiohttp's heartbeat would do the same, but also if it is this node that does not read or has been paused.
        A tunnel has a timeout of its own, so this never returns for one.
        """
        if isinstance(self.ws, Tunnel):
            await self._loop.create_future()
            return
        while True:
            self._mark_loss_window()
            wait_ms = limits.PING_AFTER_MS - self._silent_ms()
            if wait_ms > 0:
                await asyncio.sleep(wait_ms / 1000)
                continue
            with suppress(TimeoutError):
                async with asyncio.timeout(limits.PING_TIMEOUT_MS / 1000):
                    # The ping itself waits if the buffers are full.
                    await self.ws.ping()
                    await self._loop.create_future()
            if self._silent_ms() >= limits.PING_AFTER_MS + limits.PING_TIMEOUT_MS // 2:
                return

    def _silent_ms(self) -> int:
        """Return for how long this node has waited for data in vain. The kernel also sees parts of a large frame."""
        if self._waiting_since_ms is None:
            return 0
        waited_ms = self._now_ms() - self._waiting_since_ms
        figures = self._figures()
        return waited_ms if figures is None else min(waited_ms, figures.silent_ms)

    def reset(self) -> None:
        """Close a dead connection at once. An orderly close would wait for an answer, and delay the next dial."""
        if self._socket is not None:
            self._socket.reset()

    # --- Figures ----------------------------------------------------------------------------------------------------

    def state(self) -> LinkState:
        """Return the figures by which gossip and sync pace themselves."""
        state = LinkState(
            queued_bytes=self.queue.bulk_bytes,
            short_bytes=self.queue.short_bytes,
            received_bytes=self._pieces.received_bytes,
            full_ms=self.queue.full_ms(now_ms=self._now_ms()),
        )
        figures = self._figures()
        if figures is None:
            return state
        return state._replace(round_trip_ms=figures.round_trip_us // 1000, bytes_per_s=figures.bytes_per_s)

    def report(self) -> LinkReport:
        """Return the figures for the operator."""
        figures = self._figures()
        return LinkReport(
            round_trip_ms=0 if figures is None else -(-figures.round_trip_us // 1000),
            queued_bytes=self.queue.size,
            send_full_ms=self.queue.full_ms(now_ms=self._now_ms()),
            receive_full_ms=self._pieces.full_ms(now_ms=self._now_ms()),
            loss_milli=0 if figures is None else self._loss_milli(figures),
            congestion_control="" if self._socket is None else self._socket.congestion_control,
        )

    def _mark_loss_window(self) -> None:
        is_due = not self._loss_marks or self._now_ms() >= self._loss_marks[-1][0] + limits.LOSS_WINDOW_MS
        if is_due and (figures := self._figures()) is not None:
            self._loss_marks.append((self._now_ms(), figures))

    def _loss_milli(self, figures: TcpFigures) -> int:
        _, before = self._loss_marks[0] if self._loss_marks else (0, figures)
        # The kernel's counters have 32 bits.
        sent = (figures.sent_packets - before.sent_packets) % 2**32
        resent = (figures.resent_packets - before.resent_packets) % 2**32
        return 1000 * resent // sent if sent >= LOSS_PACKETS_MIN else 0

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
        transport = transport_of(ws)
        if transport is None:
            raise ConnectionLostError("the connection was closed", where="connection")
        self._transport = transport
        self._protocol = cast("asyncio.Protocol", self._transport.get_protocol())
        self._left = limits.HANDSHAKE_BYTES_MAX
        self._waiting = b""
        self._transport.set_protocol(self)

    def release(self) -> None:
        """Remove the limit after the handshake, and pass the kept bytes to the WebSocket."""
        self._transport.set_protocol(self._protocol)
        if self._waiting and not self._transport.is_closing():
            # Reading resumes first, because ``data_received`` may pause it again.
            self._transport.resume_reading()
            self._protocol.data_received(self._waiting)
            self._waiting = b""

    def data_received(self, data: bytes) -> None:
        """Pass received bytes to the WebSocket up to the limit; keep the rest, and pause reading."""
        now = data[: self._left]
        later = data[self._left :]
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


def transport_of(ws: WebSocket) -> asyncio.Transport | None:
    """Return the transport below a WebSocket; None if it is closed."""
    # aiohttp has no public attribute for it.
    holder = ws._req if isinstance(ws, web.WebSocketResponse) else ws._conn  # noqa: SLF001
    return None if holder is None else holder.transport


async def receive_frame(ws: Channel, on_ping_or_pong: Callable[[], None] = lambda: None) -> bytes:
    """Return the next binary frame. Raises PeerError for another kind of frame, ConnectionLostError at the end."""
    if isinstance(ws, Tunnel):
        try:
            return await ws.receive_bytes()
        except ConnectionError as error:
            raise ConnectionLostError(str(error), where="connection") from None
    message = await ws.receive()
    while message.type in {WSMsgType.PING, WSMsgType.PONG}:
        on_ping_or_pong()
        if message.type is WSMsgType.PING:
            # If the connection is lost, the next message says so.
            with suppress(OSError, aiohttp.ClientError):
                await ws.pong(message.data)
        # A flood of pings must not delay other peers.
        await asyncio.sleep(limits.PING_PAUSE_MS / 1000)
        message = await ws.receive()
    if message.type is WSMsgType.BINARY:
        return bytes(message.data)
    if message.type is WSMsgType.TEXT:
        raise PeerError("unexpected text frame", where="frame", expected="a binary frame")
    if message.type is WSMsgType.ERROR and isinstance(message.data, aiohttp.WebSocketError):
        # Too large, or no WebSocket frame at all; aiohttp has closed with the right code already.
        raise PeerError(f"invalid frame: {message.data}", where="frame")
    if message.type is WSMsgType.ERROR:
        # aiohttp reports timeouts and resets in the same way, but they are the network's fault, and not the peer's.
        raise ConnectionLostError(f"the connection was lost: {message.data}", where="connection")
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
    except TimeoutError, OSError, aiohttp.ClientError:
        pass
    try:
        async with asyncio.timeout(2 * limits.CLOSE_TIMEOUT_MS / 1000):
            await ws.close()
    except TimeoutError, OSError, aiohttp.ClientError:
        pass
