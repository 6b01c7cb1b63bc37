"""Peers over real sockets on loopback: who is let in, what ends a connection, and how it comes back."""

import asyncio
import contextlib
import socket
import ssl
from datetime import UTC, datetime, timedelta

import aiohttp
import pytest
from aiohttp import web
from aiohttp.http import WebSocketReader
from aiohttp.test_utils import TestServer
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError
from ledger.state_entries import KeyEntry
from ledgerd.setup.free_ports import free_ports
from p2p import limits
from p2p.addresses import check_url, is_loopback
from p2p.connection import ConnectionLostError, HandshakeLimiter, receive_frame
from p2p.handshake import AuthenticatedPeer, Handshake, NonceMemory, Side
from p2p.messages import (
    Announce,
    Close,
    CloseCode,
    PeerAddress,
    Peers,
    Piece,
    Transactions,
    decode_message,
    encode_message,
)
from p2p.transport import LEARNED_FAILURES_MAX, PATH, Transport, TransportConfig
from tests.kits.waiting import WAIT_S, end_serving, until

CHAIN = b"\x01" * 32
NAMES = ("carrier-a", "carrier-b", "carrier-c")
KEYS = sorted((PrivateKey.from_seed(name.encode()) for name in NAMES), key=lambda key: key.key_id)
LOW, MIDDLE, HIGH = KEYS
ENTRIES = {key.key_id: KeyEntry(name, key.public_key, 1, 1) for key, name in zip(KEYS, NAMES, strict=True)}
STRANGER = PrivateKey.from_seed(b"stranger")


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    """Short waits."""
    monkeypatch.setattr(limits, "BACKOFF_MIN_MS", 10)
    monkeypatch.setattr(limits, "BACKOFF_MAX_MS", 50)
    monkeypatch.setattr(limits, "CLOSE_TIMEOUT_MS", 300)
    monkeypatch.setattr(limits, "TUNNEL_DELAY_MS", 3_600_000)  # test_relays.py has the tunnels


class End:
    """A transport that listens on loopback and remembers what it was told."""

    def __init__(
        self,
        key,
        *,
        peers=(),
        chain_id=CHAIN,
        tls=None,
        certificate=None,
        endpoint="",
        entries=ENTRIES,
        known=(),
        candidates=ENTRIES,
        refusal="",
    ):
        self.key_id = key().key_id if callable(key) else key.key_id
        self.events = []
        self.messages = []
        self.refused = []
        self.faults = []
        self.gate = None
        self.tls = tls
        self.transport = Transport(
            TransportConfig(peers=tuple(peers), certificate=certificate, endpoint=endpoint, refusal=refusal),
            key=key,
            chain_id=chain_id,
            node_key=entries.get,
            on_message=self.take,
            on_peer_up=lambda peer: self.events.append(("up", peer.key_id)),
            on_peer_down=lambda key_id, reason: self.events.append(("down", key_id, reason)),
            on_fault=lambda key_id, reason: self.faults.append((key_id, reason)),
            on_refused=lambda address, reason: self.refused.append(reason),
            is_producer_or_candidate=candidates.__contains__,
            may_have_joined=lambda key_id: key_id not in entries and key_id not in known,
        )

    def take(self, peer, message, octets):
        assert octets == len(encode_message(message))
        self.messages.append((peer, message))
        return self.gate.wait() if self.gate is not None else None

    @property
    def connected(self):
        return [peer.key_id for peer in self.transport.peers]

    async def listen(self, port=0):
        app = web.Application()
        app.router.add_get(PATH, self.transport.handle)
        self.runner = web.AppRunner(app, shutdown_timeout=1)
        await self.runner.setup()
        # One that the system gives to nobody else: some come back at theirs.
        port = port or free_ports(1)[0]
        site = web.TCPSite(self.runner, "127.0.0.1", port, ssl_context=self.tls, reuse_address=True)
        await site.start()
        self.port = self.runner.addresses[0][1]
        self.url = f"{'wss' if self.tls else 'ws'}://127.0.0.1:{self.port}"

    async def close(self):
        await self.transport.stop()
        await end_serving(self.runner)


@pytest.fixture
async def make():
    """Return a function that starts an End; all are stopped afterwards."""
    ends = []

    async def start(key, **options):
        port = options.pop("port", 0)
        end = End(key, **options)
        await end.listen(port)
        ends.append(end)
        await end.transport.start()
        return end

    yield start
    for end in ends:
        await end.close()


@contextlib.asynccontextmanager
async def raw_peer(end, key=HIGH, *, shake=True, **ws_options):
    """Connect to ``end`` with frames of the test's own making, after a good handshake."""
    async with aiohttp.ClientSession() as session, session.ws_connect(end.url + PATH, **ws_options) as ws:
        if shake:
            nonce = key.key_id + bytes(12)
            handshake = Handshake(
                Side.DIALLER, key=key, chain_id=CHAIN, nonce=nonce, node_key=ENTRIES.get, nonces=NonceMemory()
            )
            await ws.send_bytes(handshake.start())
            while handshake.peer is None:
                answer = handshake.receive((await ws.receive()).data)
                if answer:
                    await ws.send_bytes(answer)
            await until(lambda: key.key_id in end.connected)
        yield ws


async def last_words(ws):
    """Return the Close that the other end sends."""
    async with asyncio.timeout(WAIT_S):
        while True:
            message = await ws.receive()
            assert message.type is aiohttp.WSMsgType.BINARY, message
            decoded = decode_message(message.data)
            if isinstance(decoded, Close):
                return decoded


async def test_two_members_exchange_messages(make):
    """Both ways, and short reports in order, ahead of the bulk that was queued before them."""
    a = await make(LOW)
    b = await make(HIGH, peers=[a.url])
    await until(lambda: a.connected and b.connected)
    assert (a.connected, b.connected) == ([b.key_id], [a.key_id])
    sent = [Announce([bytes([n]) * 32]) for n in range(100)]
    large = Transactions([bytes(512 * 1024)] * 2)
    for message in [large, *sent]:
        assert b.transport.send(a.key_id, message)
    assert a.transport.send(b.key_id, sent[0])
    await until(lambda: len(a.messages) == 101 and len(b.messages) == 1)
    assert a.messages == [(b.key_id, message) for message in [*sent, large]]
    assert b.messages == [(a.key_id, sent[0])]


async def test_send_to_an_unconnected_peer_returns_false(make):
    """A peer that is not connected."""
    a = await make(LOW)
    assert a.transport.send(b"\x01" * 20, Announce([bytes(32)])) is False


async def test_another_genesis_is_refused_with_both_ids(make):
    """Both ends can print whose chain is which."""
    a = await make(LOW)
    b = await make(HIGH, peers=[a.url], chain_id=b"\x02" * 32)
    await until(lambda: a.refused and b.refused)
    for reason in (a.refused[0], b.refused[0]):
        assert "01" * 32 in reason
        assert "02" * 32 in reason
        assert "genesis files differ" in reason
    assert (a.events, b.events) == ([], [])


async def test_unknown_key_is_refused_and_named_at_both_ends(make):
    """Its key is named at both ends."""
    a = await make(LOW)
    b = await make(STRANGER, peers=[a.url])
    await until(lambda: a.refused and b.refused)
    assert f"key id {STRANGER.key_id.hex()}" in a.refused[0]
    assert "the other side closed" in b.refused[0]
    assert f"key id {STRANGER.key_id.hex()}" in b.refused[0]


async def test_node_stops_dialling_its_own_address(make):
    """The address is not dialled again."""
    a = await make(LOW)
    a.transport._dial(a.url)
    await until(lambda: len(a.refused) == 2 and not a.transport._dials)
    assert all("the same node key" in reason for reason in a.refused)


async def test_unreachable_address_is_redialled_with_capped_backoff(make, monkeypatch):
    """Up to a bound: who was dialled before it listened is met soon after."""
    pause, waits_ms = asyncio.sleep, []

    async def note(seconds):
        if asyncio.current_task().get_name().startswith("dial "):
            waits_ms.append(round(1000 * seconds))
        await pause(0.001)

    monkeypatch.setattr(asyncio, "sleep", note)
    monkeypatch.setattr("random.uniform", lambda low, high: (low + high) / 2)
    (port,) = free_ports(1)
    a = await make(LOW, peers=[f"ws://127.0.0.1:{port}"])
    await until(lambda: len(waits_ms) >= 5)
    assert waits_ms[:5] == [20, 40, 50, 50, 50]
    assert "cannot connect" in a.refused[0]


async def test_silent_connection_is_closed_after_the_handshake_timeout(make, monkeypatch):
    """A connection that does not shake hands."""
    monkeypatch.setattr(limits, "HANDSHAKE_TIMEOUT_MS", 50)
    a = await make(LOW)
    async with raw_peer(a, shake=False) as ws:
        close = await last_words(ws)
    assert (close.code, "timed out" in close.reason) == (CloseCode.HANDSHAKE, True)


async def test_idle_unauthenticated_connections_do_not_block_a_member(make, monkeypatch):
    """They could take every place, and take it again whenever their time was up."""
    monkeypatch.setattr(limits, "HANDSHAKE_TIMEOUT_MS", 60_000)
    monkeypatch.setattr(limits, "HANDSHAKES_MAX", 2)
    a = await make(LOW)
    async with raw_peer(a, shake=False) as first, raw_peer(a, shake=False) as second:
        b = await make(HIGH, peers=[a.url])
        await until(lambda: a.connected and b.connected)
        assert "timed out" in (await last_words(first)).reason
        assert not second.closed


async def test_inbound_handshakes_do_not_evict_an_outbound_handshake(monkeypatch):
    """Otherwise they could keep it from reaching others as well."""
    monkeypatch.setattr(limits, "HANDSHAKES_MAX", 1)
    handshakes = HandshakeLimiter()

    async def hold(side):
        async with handshakes.begin(side):
            await asyncio.Event().wait()

    tasks = [asyncio.create_task(hold(side)) for side in (Side.DIALLER, Side.ACCEPTOR, Side.ACCEPTOR)]
    done, left = await asyncio.wait(tasks, timeout=WAIT_S, return_when=asyncio.FIRST_COMPLETED)
    assert done == {tasks[1]}
    assert isinstance(tasks[1].exception(), TimeoutError)
    for task in left:
        task.cancel()


async def test_oversized_frame_during_the_handshake_closes_the_connection(make):
    """Strangers may send no more than a hello."""
    a = await make(LOW)
    async with raw_peer(a, shake=False) as ws:
        await ws.send_bytes(b"\x01" + bytes(limits.HANDSHAKE_FRAME_BYTES_MAX))
        close = await last_words(ws)
    assert close.code is CloseCode.HANDSHAKE
    assert "the frame is too large" in close.reason


@pytest.mark.parametrize(
    ("side", "bytes_max"),
    # What a server sends right behind its answer has been read with that.
    [(Side.ACCEPTOR, limits.HANDSHAKE_BYTES_MAX), (Side.DIALLER, limits.HANDSHAKE_BYTES_MAX + 256 * 1024)],
)
async def test_reads_from_unauthenticated_peers_are_limited(make, monkeypatch, side, bytes_max):
    """Whoever dialled: 32 of them with the largest frames would take 128 MiB."""
    monkeypatch.setattr(limits, "HANDSHAKE_TIMEOUT_MS", 1_000)
    read, feed = [], WebSocketReader.feed_data

    class CountingReader(WebSocketReader):
        def feed_data(self, data):
            read.append(len(data))
            return feed(self, data)

    monkeypatch.setattr(f"aiohttp.{'client' if side is Side.DIALLER else 'web_ws'}.WebSocketReader", CountingReader)

    async def send_much(ws):
        with contextlib.suppress(OSError, aiohttp.ClientError):
            await ws.send_bytes(bytes(limits.FRAME_BYTES_MAX - 1))

    async def accept(request):
        ws = web.WebSocketResponse(max_msg_size=0)
        await ws.prepare(request)
        await send_much(ws)
        return ws

    if side is Side.ACCEPTOR:
        a = await make(LOW)
        async with raw_peer(a, shake=False) as ws:
            await send_much(ws)
            await until(lambda: a.refused)
    else:
        app = web.Application()
        app.router.add_get(PATH, accept)
        async with TestServer(app) as server:
            a = await make(LOW, peers=[f"ws://127.0.0.1:{server.port}"])
            await until(lambda: a.refused)
    assert "timed out" in a.refused[0]
    assert 0 < sum(read) <= bytes_max


async def test_large_frames_right_behind_the_proof_are_read(make):
    """A peer that is proven says at once what it has, and the proof may not have been checked yet."""
    a = await make(LOW)
    bodies = [bytes([number]) * 512 * 1024 for number in range(4)]
    async with raw_peer(a, shake=False) as ws:
        handshake = Handshake(
            Side.DIALLER, key=HIGH, chain_id=CHAIN, nonce=bytes(32), node_key=ENTRIES.get, nonces=NonceMemory()
        )
        await ws.send_bytes(handshake.start())
        proof = handshake.receive((await ws.receive()).data)
        await asyncio.gather(
            *(ws.send_bytes(frame) for frame in [proof, *(encode_message(Transactions([body])) for body in bodies)])
        )
        await until(lambda: len(a.messages) == len(bodies))
    assert [message.raws for _, message in a.messages] == [[body] for body in bodies]


@pytest.mark.parametrize(
    ("frame", "reason"),
    [
        (b"", "empty frame"),
        (b"\x00\x90", "unknown message type"),
        (encode_message(Announce([bytes(32)]))[:-1], "invalid MessagePack"),
        (bytes.fromhex("2191dd00000001c420") + bytes(32), "non-canonical encoding"),
        (b"\x02\x91\xc4\x40" + bytes(64), "Proof after the handshake"),
        (encode_message(Piece(encode_message(Piece(b"x", 1, 0)), 1, 0)), "piece within a piece"),
    ],
)
async def test_malformed_message_closes_the_connection(make, frame, reason):
    """With a reason for the peer, and a fault for its score."""
    a = await make(LOW)
    async with raw_peer(a) as ws:
        await ws.send_bytes(frame)
        close = await last_words(ws)
    assert (close.code, reason in close.reason) == (CloseCode.FAULT, True)
    assert [key_id for key_id, _ in a.faults] == [HIGH.key_id]
    assert a.events[-1][:2] == ("down", HIGH.key_id)


async def test_a_text_frame_ends_the_connection(make):
    """Frames are binary."""
    a = await make(LOW)
    async with raw_peer(a) as ws:
        await ws.send_str("hello")
        close = await last_words(ws)
    assert (close.code, "unexpected text frame" in close.reason) == (CloseCode.FAULT, True)


async def test_an_oversized_frame_ends_the_connection(make):
    """Before it is read whole."""
    a = await make(LOW)
    async with raw_peer(a, max_msg_size=0) as ws:
        with contextlib.suppress(OSError, aiohttp.ClientError):  # it is closed while the frame is on its way
            await ws.send_bytes(bytes(limits.FRAME_BYTES_MAX + 1))
        await until(lambda: a.events[-1][0] == "down")
    assert a.faults[0][0] == HIGH.key_id
    assert f"exceeds limit {limits.FRAME_BYTES_MAX}" in a.faults[0][1]


async def test_a_dropped_connection_comes_back(make):
    """Up and down alternate at both ends."""
    a = await make(LOW)
    b = await make(HIGH, peers=[a.url])
    await until(lambda: a.connected and b.connected)
    for ws in [c.ws for c in a.transport._connections.values()]:
        ws._req.transport.abort()
    await until(lambda: [event[0] for event in b.events] == ["up", "down", "up"])
    await until(lambda: [event[0] for event in a.events] == ["up", "down", "up"])


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(limits, "PING_AFTER_MS", 200)
    monkeypatch.setattr(limits, "PING_TIMEOUT_MS", 400)


async def test_a_silent_connection_is_closed_without_a_fault(make, impatient):
    a = await make(LOW)
    async with raw_peer(a):
        await until(lambda: a.events[-1][0] == "down")
    assert a.events[-1] == ("down", HIGH.key_id, "the peer does not respond")
    assert a.faults == []


async def test_an_idle_connection_stays_open(make, impatient):
    a = await make(LOW)
    b = await make(HIGH, peers=[a.url])
    await until(lambda: a.connected and b.connected)
    await asyncio.sleep(1.5)
    assert [event[0] for event in a.events + b.events] == ["up", "up"]


async def test_a_node_that_does_not_read_does_not_blame_its_peer(make, impatient):
    """Its driver waits for a slow disk."""
    a = await make(LOW)
    a.gate = asyncio.Event()
    async with raw_peer(a) as ws:
        await ws.send_bytes(encode_message(Announce([bytes(32)])))
        await until(lambda: a.messages)
        await asyncio.sleep(1)
        assert a.connected == [HIGH.key_id]


@pytest.mark.parametrize("error", [TimeoutError(), ConnectionResetError(), aiohttp.ServerTimeoutError("no pong")])
async def test_network_errors_that_aiohttp_reports_as_messages_are_no_fault(error):
    class Failing:
        async def receive(self):
            return aiohttp.WSMessage(aiohttp.WSMsgType.ERROR, error, None)

    with pytest.raises(ConnectionLostError):
        await receive_frame(Failing())


async def test_dialling_times_out_and_is_repeated(make, monkeypatch):
    """The server accepts connections and never answers."""
    monkeypatch.setattr(limits, "DIAL_TIMEOUT_MS", 50)
    with socket.create_server(("127.0.0.1", 0)) as server:
        a = await make(LOW, peers=[f"ws://127.0.0.1:{server.getsockname()[1]}"])
        await until(lambda: len(a.refused) >= 2)
    assert "cannot connect: the attempt timed out" in a.refused[0]


async def test_bulk_waits_in_the_queue_and_not_in_the_buffers(make):
    """A peer that reads nothing has little ahead of a later report, although megabytes were queued before it."""
    a = await make(LOW)
    async with raw_peer(a) as ws:
        ws._conn.transport.pause_reading()
        for _ in range(24):
            a.transport.send(HIGH.key_id, Transactions([bytes(500_000)] * 2))
        await until(lambda: a.transport.link_report(HIGH.key_id).send_full_ms)
        assert a.transport.link_report(HIGH.key_id).queued_bytes > 12_000_000
        a.transport.send(HIGH.key_id, Announce([bytes(32)]))
        ws._conn.transport.resume_reading()
        ahead = 0
        while not isinstance(decode_message(frame := (await ws.receive()).data), Announce):
            ahead += len(frame)
    assert ahead < 12_000_000


async def test_connections_use_bbr_where_the_kernel_allows_it(make):
    with socket.socket() as probe:
        with contextlib.suppress(OSError):
            probe.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"bbr")
        expected = probe.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).rstrip(b"\0").decode()
    a = await make(LOW)
    b = await make(HIGH, peers=[a.url])
    await until(lambda: a.connected and b.connected)
    for report in (a.transport.link_report(b.key_id), b.transport.link_report(a.key_id)):
        assert report.congestion_control == expected
        assert report.round_trip_ms >= 1


async def test_peer_lost_during_the_handshake_is_dialled_again(make):
    """As one that is killed at that moment: no reason to give up its address."""
    seen = []

    async def go(request):
        ws = web.WebSocketResponse()
        await ws.prepare(request)
        seen.append(await ws.receive())
        request.transport.abort()
        return ws

    app = web.Application()
    app.router.add_get(PATH, go)
    runner = web.AppRunner(app, shutdown_timeout=1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        end = await make(LOW, peers=[f"ws://127.0.0.1:{runner.addresses[0][1]}"])
        await until(lambda: len(seen) >= 3)
        assert "handshake: the connection was closed" in end.refused[0]
    finally:
        await end.close()
        await end_serving(runner)


async def test_a_restarted_peer_is_found(make):
    """A peer that was away is dialled until it is there."""
    a = await make(LOW)
    b = await make(HIGH, peers=[a.url])
    await until(lambda: b.connected)
    await a.close()
    assert b.events[-1] == ("down", LOW.key_id, "the peer closed: this node is shutting down")
    again = await make(LOW, port=a.port)
    await until(lambda: b.connected and again.connected)


async def test_two_that_dial_each_other_keep_one(make):
    """The connection dialled by the lower key id, whoever came first."""
    a = await make(LOW)
    b = await make(HIGH, peers=[a.url])
    await until(lambda: a.connected and b.connected)
    a.transport._dial(b.url)
    await until(lambda: len(a.events) >= 3 and len(b.events) >= 3 and a.connected and b.connected)
    await asyncio.sleep(0.1)
    assert (len(a.connected), len(b.connected)) == (1, 1)
    assert [c.side for c in a.transport._connections.values()] == [Side.DIALLER]
    assert [c.side for c in b.transport._connections.values()] == [Side.ACCEPTOR]
    for end in (a, b):
        assert [event[0] for event in end.events] == ["up", "down", "up"]


async def test_a_banned_peer_is_refused(make):
    """It is told, and kept out."""
    a = await make(LOW)
    async with raw_peer(a) as ws:
        a.transport.ban(HIGH.key_id, "four lies")
        close = await last_words(ws)
    assert (close.code, close.reason) == (CloseCode.BANNED, "four lies")
    b = await make(HIGH, peers=[a.url])
    await until(lambda: a.refused)
    assert "banned" in a.refused[0]
    await until(lambda: any("banned" in str(event) for event in b.events))
    assert [(ban.member_id, ban.reason) for ban in a.transport.bans] == [(ENTRIES[HIGH.key_id].member_id, "four lies")]
    assert b.transport.banned_by == (ENTRIES[LOW.key_id].member_id,)


async def test_candidate_displaces_another_peer_at_the_peer_limit(make, monkeypatch):
    """Members may be a thousand, and each may have as many node keys as there is room: none may keep voters apart."""
    monkeypatch.setattr(limits, "PEERS_MAX", 3)
    small, *greedy, voter = keys = [PrivateKey.from_seed(name) for name in (b"small", b"1", b"2", b"3", b"voter")]
    members = ("small", "greedy", "greedy", "greedy", "voter")
    entries = {key.key_id: KeyEntry(name, key.public_key, 1, 1) for name, key in zip(members, keys, strict=True)}
    a = await make(LOW, entries=entries, candidates={voter.key_id})
    async with raw_peer(a, small), raw_peer(a, greedy[0]) as first, raw_peer(a, greedy[1]):
        await make(greedy[2], peers=[a.url])
        await until(lambda: any("too many peers" in reason for reason in a.refused))
        async with raw_peer(a, voter):
            close = await last_words(first)
            assert (close.code, close.reason) == (CloseCode.BUSY, "disconnected to make room for a producer candidate")
            assert a.connected == [small.key_id, greedy[1].key_id, voter.key_id]


async def test_a_slow_peer_is_dropped(make, monkeypatch):
    """Never waited for: sending goes on at once."""
    monkeypatch.setattr(limits, "OUTBOX_BYTES_MAX", 8 * 1024 * 1024)
    a = await make(LOW)
    async with raw_peer(a):
        big = Transactions([bytes(512 * 1024)] * 7)
        async with asyncio.timeout(WAIT_S):
            while a.transport.send(HIGH.key_id, big):  # noqa: ASYNC110 - lets the writer run
                await asyncio.sleep(0)
        assert "is too slow" in a.events[-1][2]


async def test_pings_are_rate_limited(make):
    """A buffer full of them would keep the node from everybody else for a second."""
    a = await make(LOW)
    pings = 100
    async with raw_peer(a, autoping=False) as ws:
        began_s = asyncio.get_running_loop().time()
        for _ in range(pings):
            await ws.ping(b"x")
        await ws.send_bytes(encode_message(Announce([bytes(32)])))
        await until(lambda: a.messages)
        assert asyncio.get_running_loop().time() - began_s >= pings * limits.PING_PAUSE_MS / 1000
        assert (await ws.receive()).type is aiohttp.WSMsgType.PONG


async def test_busy_driver_pauses_reading_only_from_that_peer(make):
    """While the driver does not return, the peer's next message is not read; others are."""
    a = await make(LOW)
    a.gate = asyncio.Event()
    b, c = await make(MIDDLE, peers=[a.url]), await make(HIGH, peers=[a.url])
    await until(lambda: len(a.connected) == 2)
    for n in range(5):
        b.transport.send(a.key_id, Announce([bytes([n]) * 32]))
    await until(lambda: len(a.messages) == 1)
    c.transport.send(a.key_id, Announce([bytes(32)]))
    await until(lambda: len(a.messages) == 2)
    assert [peer for peer, _ in a.messages] == [b.key_id, c.key_id]
    a.gate.set()
    await until(lambda: len(a.messages) == 6)


async def met_through(a: End, b: End) -> End:
    """Return a third end, which ``b`` heard of from ``a``."""
    c = End(HIGH, peers=[a.url])
    await c.listen()
    c.transport._config = TransportConfig(peers=(a.url,), endpoint=c.url)
    await c.transport.start()
    await until(lambda: len(b.connected) == 2)
    return c


async def test_addresses_of_candidates_are_learned(make):
    """Two nodes that know one third find each other."""
    a = await make(LOW)
    b = await make(MIDDLE, peers=[a.url])
    c = await met_through(a, b)
    assert set(b.connected) == {a.key_id, c.key_id}
    await c.close()


async def test_invalid_or_unreachable_learned_address_is_dropped(make):
    """One where nobody listens, or that is no candidate's, or may not be dialled."""
    a = await make(LOW)
    dead, sender = "ws://127.0.0.1:9", AuthenticatedPeer(MIDDLE.key_id, "carrier-b", "")
    a.transport._dial_candidates(
        Peers(
            [
                PeerAddress(STRANGER.key_id, dead),
                PeerAddress(LOW.key_id, dead),
                PeerAddress(HIGH.key_id, ""),
                PeerAddress(HIGH.key_id, "ws://192.0.2.1:9090"),
            ]
        ),
        sender,
    )
    assert not a.transport._dials
    a.transport._dial_candidates(Peers([PeerAddress(HIGH.key_id, dead)]), sender)
    await until(lambda: len(a.refused) == 5 and not a.transport._dials)
    assert "cannot connect" in a.refused[0]


async def test_candidate_is_redialled_at_its_learned_address_after_an_outage(make):
    """The way between two of three is cut for a while: the third has no news to tell, and may be the next to go."""
    a = await make(LOW)
    b = await make(MIDDLE, peers=[a.url])
    c = await met_through(a, b)
    assert not b.transport._connections[c.key_id].is_relayed
    for site in list(c.runner.sites):
        await site.stop()
    c.transport._connections[b.key_id].ws._req.transport.abort()
    await until(lambda: len(b.refused) == 2 * LEARNED_FAILURES_MAX or not b.transport._dials.keys() - {a.url})
    assert set(a.connected) == {b.key_id, c.key_id}
    await web.TCPSite(c.runner, "127.0.0.1", c.port, reuse_address=True).start()
    await until(lambda: len(b.connected) == 2)
    await c.close()


async def test_plaintext_is_allowed_only_on_loopback(make):
    """A far address needs TLS, given or coming in."""
    with pytest.raises(ConfigError, match="only on loopback"):
        End(LOW, peers=["ws://192.0.2.1:9090"])
    a = await make(LOW)

    class Far:
        secure = False
        remote = "192.0.2.1"

    assert a.transport._refusal(Far()).status == 403


def certificate():
    """Return a self-signed certificate (DER) and the PEM of it and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "node")])
    now = datetime.now(UTC)
    cert = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), now, now + timedelta(1))
    ).sign(key, hashes.SHA256())
    pem = cert.public_bytes(serialization.Encoding.PEM) + key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return cert.public_bytes(serialization.Encoding.DER), pem


@pytest.mark.parametrize("honest", [True, False])
async def test_tls_is_bound_to_the_keys(make, tmp_path, honest):
    """A self-signed certificate serves; one that the acceptor did not sign for is somebody in between."""
    der, pem = certificate()
    (tmp_path / "node.pem").write_bytes(pem)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "node.pem")
    a = await make(LOW, tls=tls, certificate=der if honest else certificate()[0])
    b = await make(HIGH, peers=[a.url])
    if honest:
        await until(lambda: a.connected and b.connected)
    else:
        await until(lambda: b.refused)
        assert "invalid handshake proof" in b.refused[0]


async def test_tls_without_a_certificate_to_sign_is_refused(make, tmp_path):
    """A node that does not know its listener's certificate cannot bind it to its key."""
    (tmp_path / "node.pem").write_bytes(certificate()[1])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "node.pem")
    acceptor = await make(LOW, tls=tls)
    await make(HIGH, peers=[acceptor.url])
    await until(lambda: acceptor.refused)
    assert (acceptor.refused[0], acceptor.events) == ("this node has no TLS certificate configured", [])


@pytest.mark.parametrize("url", ["", "http://a:1", "ws://a", "ws://:1", "ws://a:1/path", "ws://a:99999", "ws://[::1"])
def test_invalid_address_is_refused(url):
    """A scheme, a host and a port."""
    with pytest.raises(ConfigError, match="invalid peer address"):
        check_url(url, allow_plaintext=True)


def test_is_loopback_recognises_local_names_and_addresses():
    """By name or address."""
    hosts = ["localhost", "127.0.0.1", "127.9.9.9", "::1", "192.0.2.1", "node.example", ""]
    assert [is_loopback(host) for host in hosts] == [True, True, True, True, False, False, False]


async def test_a_key_that_ended_is_closed_with_a_reason(make):
    """At the next review, on the side that knows."""
    entries = dict(ENTRIES)
    a = await make(LOW, entries=entries, known=ENTRIES)
    b = await make(HIGH, peers=[a.url])
    await until(lambda: a.connected and b.connected)
    a.transport.close_connections_with_old_keys()
    assert a.connected == [b.key_id]
    del entries[b.key_id]
    a.transport.close_connections_with_old_keys()
    assert a.connected == []
    assert a.events[-1] == ("down", b.key_id, "the peer's key is no longer a node key")
    await until(lambda: ("down", a.key_id, "the peer closed: the peer's key is no longer a node key") in b.events)
    await until(lambda: any("no member has this node key" in reason for reason in a.refused))


async def test_node_switches_to_its_next_key(make):
    """Its connections end, it dials again, and is known by the new key."""
    keys = [LOW]
    a = await make(HIGH)
    b = await make(lambda: keys[0], peers=[a.url])
    await until(lambda: a.connected == [LOW.key_id])
    keys[0] = MIDDLE
    b.transport.close_connections_with_old_keys()
    # A handshake that was under way with the old key ends at the next look.
    await until(lambda: b.transport.close_connections_with_old_keys() or a.connected == [MIDDLE.key_id])
    await until(lambda: b.connected == [HIGH.key_id])
    assert ("down", HIGH.key_id, "this node is switching to its next key") in b.events


async def test_lagging_node_accepts_unknown_peers_only_if_configured(make):
    """One that it does not know yet by the address, and by name once the chain tells; nobody else."""
    entries = {LOW.key_id: ENTRIES[LOW.key_id]}
    a = await make(LOW, endpoint="ws://127.0.0.1:1")
    behind = await make(HIGH, peers=[a.url], entries=entries)
    del entries[LOW.key_id]
    behind.transport.close_connections_with_old_keys()
    assert behind.connected == []
    await until(lambda: behind.connected == [a.key_id])
    behind.transport.close_connections_with_old_keys()
    assert [peer.member_id for peer in behind.transport.peers] == [""]
    entries[LOW.key_id] = ENTRIES[LOW.key_id]
    behind.transport.close_connections_with_old_keys()
    assert [peer.member_id for peer in behind.transport.peers] == [ENTRIES[LOW.key_id].member_id]
    c = await make(MIDDLE, peers=[behind.url])
    await until(lambda: c.refused)
    assert behind.connected == [a.key_id]
