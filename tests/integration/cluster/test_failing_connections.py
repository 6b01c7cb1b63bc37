"""A connection that fails is replaced without blaming the peer, and a node that refuses one says why."""

import asyncio

from aiohttp import web

from p2p import limits
from p2p.messages import Announce
from tests.integration.cluster.test_transport import HIGH, LOW, make, quick
from tests.kits.waiting import until

__all__ = ["make", "quick"]

MESSAGE = Announce([bytes(32)])


async def connect(make):
    acceptor = await make(HIGH)
    dialler = await make(LOW, peers=[acceptor.url])
    await until(lambda: dialler.connected and acceptor.connected)
    return dialler, acceptor


async def wait_for_replacement(end):
    """Return why the first connection ended, once there is a second."""
    await until(lambda: len(end.events) >= 3)
    assert [event[0] for event in end.events[:3]] == ["up", "down", "up"]
    return end.events[1][2]


def fail_next_write(monkeypatch):
    """Make the next write of an accepting end fail, as after a reset."""
    send_bytes = web.WebSocketResponse.send_bytes

    async def fail(self, data):
        monkeypatch.setattr(web.WebSocketResponse, "send_bytes", send_bytes)
        raise ConnectionResetError("reset by peer")

    monkeypatch.setattr(web.WebSocketResponse, "send_bytes", fail)


async def test_connection_without_an_answer_to_a_ping_is_replaced(make, monkeypatch):
    """A peer that has stopped reading answers no ping, and is dialled again."""
    monkeypatch.setattr(limits, "PING_AFTER_MS", 100)
    monkeypatch.setattr(limits, "PING_TIMEOUT_MS", 1_000)
    dialler, acceptor = await connect(make)
    acceptor.gate = asyncio.Event()
    dialler.transport.send(HIGH.key_id, MESSAGE)
    assert await wait_for_replacement(dialler) == "the peer does not respond"
    assert dialler.faults == acceptor.faults == []


async def test_connection_is_replaced_after_a_failed_write(make, monkeypatch):
    """A failed write ends the connection, even if the reader has noticed nothing."""
    dialler, acceptor = await connect(make)
    fail_next_write(monkeypatch)
    acceptor.transport.send(LOW.key_id, MESSAGE)
    assert "reset by peer" in await wait_for_replacement(acceptor)
    assert dialler.faults == acceptor.faults == []


async def test_handshake_is_repeated_after_a_failed_write(make, monkeypatch):
    """A reset during the handshake is reported, and the next attempt connects."""
    fail_next_write(monkeypatch)
    _, acceptor = await connect(make)
    assert "reset by peer" in acceptor.refused[0]


async def test_invalid_websocket_frame_is_a_fault(make):
    """A frame with a reserved opcode ends the connection, and counts against its sender."""
    dialler, acceptor = await connect(make)
    await dialler.transport._connections[HIGH.key_id].ws.send_frame(b"", 0x3)
    await until(lambda: acceptor.faults)
    ((peer, reason),) = acceptor.faults
    assert peer == LOW.key_id
    assert "invalid frame" in reason


async def test_node_that_takes_no_peers_gives_its_reason(make):
    """The peer learns why it is refused, and is never reported as connected."""
    acceptor = await make(HIGH, refusal="this chain is closed")
    dialler = await make(LOW, peers=[acceptor.url])
    await until(lambda: len(dialler.events) >= 2)
    assert "this chain is closed" in dialler.events[1][2]
    assert acceptor.events == []
