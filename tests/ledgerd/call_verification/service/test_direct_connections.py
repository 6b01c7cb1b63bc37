"""Connections between the processes for calls of two nodes, over loopback."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator

import pytest

from ledgerd.call_verification.service import direct_connections
from ledgerd.call_verification.service.direct_connections import OFFER_S, DirectConnection, DirectConnections
from p2p.call_messages import Reaches, Sealed
from p2p.messages import Message, encode_message
from p2p.peer_scores import PeerId
from tests.kits.waiting import until

ONE, OTHER = b"1" * 20, b"2" * 20


def sealed(sender: PeerId, number: int = 0) -> Sealed:
    return Sealed(sender, bytes(20), bytes(20), bytes(20), number, bytes(144))


class End:
    """One end, which believes whoever says that it is ``ONE`` or ``OTHER``, its peers."""

    def __init__(self, own_id: PeerId) -> None:
        self.heard: list[tuple[PeerId, int]] = []
        self.pause_s: float | None = None
        self.lines = DirectConnections(
            lambda _peer_id: sealed(own_id),
            lambda message: message.sender if message.sender in {ONE, OTHER} else None,
            self._hear,
        )
        self.port = 0
        for peer_id in {ONE, OTHER} - {own_id}:
            self.lines.peer_up(peer_id, "127.0.0.1")

    def _hear(self, peer_id: PeerId, message: Sealed) -> float | None:
        self.heard.append((peer_id, message.number))
        return self.pause_s


@pytest.fixture
async def ends() -> AsyncIterator[tuple[End, End]]:
    found = End(ONE), End(OTHER)
    for end in found:
        end.port = await end.lines.listen("127.0.0.1", 0)
    yield found
    for end in found:
        end.lines.close()


async def connect(one: End, other: End) -> None:
    await one.lines.connect(OTHER, other.port)
    await until(lambda: one.lines.has_peer(OTHER) and other.lines.has_peer(ONE))


async def test_connection_carries_messages_both_ways_until_it_is_closed(ends: tuple[End, End]) -> None:
    one, other = ends
    assert not one.lines.send(OTHER, sealed(ONE))
    await connect(one, other)
    for number in range(1, 4):
        assert one.lines.send(OTHER, sealed(ONE, number))
        assert other.lines.send(ONE, sealed(OTHER, number))
    await until(lambda: len(one.heard) == len(other.heard) == 3)
    assert (one.heard, other.heard) == ([(OTHER, n) for n in (1, 2, 3)], [(ONE, n) for n in (1, 2, 3)])
    other.lines.close()
    await until(lambda: not one.lines.has_peer(OTHER))
    assert not one.lines.send(OTHER, sealed(ONE))


async def test_silent_listener_is_not_accepted_as_a_peer(ends: tuple[End, End]) -> None:
    """A firewall may accept what it hands on to nobody."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        await ends[0].lines.connect(OTHER, silent.getsockname()[1])
        with silent.accept()[0] as there:
            assert there.recv(1)
        assert not ends[0].lines.has_peer(OTHER)


async def test_direct_connection_closes_when_the_peer_goes_down(ends: tuple[End, End]) -> None:
    """The peer may come back with another key, and of this one nothing would be taken."""
    one, other = ends
    await connect(one, other)
    one.lines.peer_down(OTHER)
    assert not one.lines.has_peer(OTHER)
    await until(lambda: not other.lines.has_peer(ONE))
    await other.lines.connect(ONE, one.port)
    await until(lambda: not other.lines._open)
    assert not other.lines.has_peer(ONE)


async def test_stale_connections_of_a_peer_are_evicted(ends: tuple[End, End]) -> None:
    one, other = ends
    for _ in range(5):
        await connect(one, other)
        # As if the packets that end it had not arrived.
        one.lines._by_peer.clear()
    await until(lambda: len(other.lines._open) == direct_connections.CONNECTIONS_MAX)
    assert other.lines.send(ONE, sealed(OTHER, 1))
    await until(lambda: one.heard)


async def test_connection_offers_back_off(ends: tuple[End, End]) -> None:
    lines = ends[0].lines
    lines.peer_up(OTHER, "192.0.2.1")
    told = [second for second in range(200) if lines.take_due_offers(float(second))]
    assert told == [0, 1, 3, 7, 15, 31, 63, 127, 191]
    assert OFFER_S == (1.0, 64.0)
    lines.peer_down(OTHER)
    assert lines.take_due_offers(1e9) == []


async def test_peer_with_an_unknown_host_is_not_dialled(ends: tuple[End, End]) -> None:
    one, other = ends
    one.lines.peer_up(OTHER, "")
    await one.lines.connect(OTHER, other.port)
    assert not one.lines._open


def framed(message: Message) -> bytes:
    frame = encode_message(message)
    return len(frame).to_bytes(DirectConnection.length_bytes) + frame


@pytest.mark.parametrize(
    "said",
    [
        framed(sealed(b"3" * 20)),
        framed(sealed(b"3" * 20)) + framed(sealed(OTHER)) + framed(sealed(OTHER, 1)),
        framed(Reaches([])),
        b"\x00\x03abc",
        b"\xff\xff",
        b"GET / HTTP/1.1\r\n\r\n",
        b"",
    ],
    ids=["a stranger", "a peer behind one", "another message", "no message", "too long", "a browser", "nothing"],
)
async def test_unauthenticated_client_is_disconnected_and_ignored(
    ends: tuple[End, End], said: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(direct_connections, "PROOF_S", 0.05)
    reader, writer = await asyncio.open_connection("127.0.0.1", ends[0].port)
    writer.write(said)
    try:
        async with asyncio.timeout(30):
            assert await reader.read() == b""
    except ConnectionError:
        pass
    writer.close()
    assert ends[0].heard == []


async def test_flooding_peer_is_throttled(ends: tuple[End, End]) -> None:
    one, other = ends
    other.pause_s = 0.2
    await connect(one, other)
    began = time.monotonic()
    assert one.lines.send(OTHER, sealed(ONE, 1))
    await until(lambda: other.heard)
    assert one.lines.send(OTHER, sealed(ONE, 2))
    await until(lambda: len(other.heard) == 2)
    assert time.monotonic() - began >= 0.15


async def test_idle_unauthenticated_connections_do_not_lock_out_a_peer(
    ends: tuple[End, End], monkeypatch: pytest.MonkeyPatch
) -> None:
    """However many connections they open, and say nothing."""
    monkeypatch.setattr(direct_connections, "UNPROVEN_MAX", 3)
    one, other = ends
    strangers = [await asyncio.open_connection("127.0.0.1", other.port) for _ in range(5)]
    await until(lambda: len(other.lines._open) == 3)
    assert [await reader.read() for reader, _ in strangers[:2]] == [b"", b""]
    await connect(one, other)
    for _, writer in strangers:
        writer.close()


async def test_connection_is_closed_after_the_first_invalid_proof(ends: tuple[End, End]) -> None:
    """To look at each proof takes time."""
    looked_at = []
    ends[0].lines.verify_proof = looked_at.append
    _, writer = await asyncio.open_connection("127.0.0.1", ends[0].port)
    frame = encode_message(sealed(b"3" * 20))
    writer.write(100 * (len(frame).to_bytes(DirectConnection.length_bytes) + frame))
    await until(lambda: looked_at and not ends[0].lines._open)
    assert len(looked_at) == 1
    writer.close()
