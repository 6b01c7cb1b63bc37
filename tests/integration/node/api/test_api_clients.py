"""A client that leaves early or does not read causes no error in the node, and delays no other client.

The API is served as by ``ledgerd``, because aiohttp's test server cancels the handler when its client leaves.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack
from typing import Any

import pytest
from aiohttp import web

from ledgerd.base.http import request_bodies
from ledgerd.base.runtime.keyfile import new_token
from ledgerd.node.api.app import make_app
from ledgerd.node.api.chain import streamed_responses
from ledgerd.node.api.context import ApiParts
from ledgerd.node.programs.ledgerd import serve_app
from ledgerd.setup.config.options import Address
from tests.integration.api_node import ApiNode
from tests.kits.waiting import until

TOKEN, KEPT = new_token("proxy", ["submit"])
PIECE = bytes(1 << 20)


class Api:
    """An API on a port of its own."""

    def __init__(self, app: web.Application, node: ApiNode, address: Address) -> None:
        self.app, self.node, self._address = app, node, address
        self.writers: list[asyncio.StreamWriter] = []

    async def ask(self, line: str, more: str = "\r\n") -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Send a request, or a part of one, on a connection of its own that takes in little by itself."""
        reader, writer = await asyncio.open_connection(self._address.host, self._address.port, limit=1024)
        writer.write(f"{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {TOKEN}\r\n{more}".encode())
        self.writers.append(writer)
        return reader, writer


@pytest.fixture
async def api() -> AsyncIterator[Api]:
    """Return an API."""
    node = ApiNode()
    async with AsyncExitStack() as stack:
        app = make_app(node, ApiParts(tokens=[KEPT], now_ms=node.clock))
        api = Api(app, node, await serve_app(stack, app, Address("127.0.0.1", 0), "--api"))
        yield api
        for writer in api.writers:
            writer.transport.abort()


@pytest.fixture
def _endless_export(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the chain longer than all buffers."""

    def export(*_: Any, **__: Any) -> Iterator[bytes]:
        while True:
            yield PIECE

    monkeypatch.setattr(streamed_responses, "export_chain", export)


def errors(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]


async def test_disconnect_during_a_request_logs_no_error(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    """A proxy may give up at any time. An error in the log would make an operator look for a fault."""
    head = "Expect: 100-continue\r\nContent-Type: application/msgpack\r\nContent-Length: 9\r\n\r\n"
    reader, writer = await api.ask("POST /v1/transactions", head)
    assert await reader.readline() == b"HTTP/1.1 100 Continue\r\n"
    writer.transport.abort()
    await until(lambda: errors(caplog) or api.node.counters.ingest_requests)
    assert errors(caplog) == []
    assert api.node.counters.ingest_requests == {("/v1/transactions", 400): 1}


@pytest.mark.usefixtures("_endless_export")
async def test_disconnect_during_an_export_logs_no_error(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    reader, writer = await api.ask("GET /v1/export")
    assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
    writer.transport.abort()
    await asyncio.sleep(0.5)
    assert errors(caplog) == []


@pytest.mark.usefixtures("_endless_export")
async def test_stalled_export_reader_frees_its_slot(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only two exports run at once, so two clients that do not read must not block all audits."""
    monkeypatch.setattr(streamed_responses, "EXPORT_TIMEOUT_S", 0.2, raising=False)
    sleeping = [await api.ask("GET /v1/export") for _ in range(streamed_responses.EXPORTS_MAX)]
    for reader, _ in sleeping:
        assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
    await until(lambda: api.app[streamed_responses.EXPORT_SLOTS]._value == streamed_responses.EXPORTS_MAX)


async def test_stalled_event_reader_is_disconnected(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streamed_responses, "EVENT_TIMEOUT_S", 0.2, raising=False)
    reader, _ = await api.ask("GET /v1/events")
    assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
    heard = set(api.node.events._subscriptions)
    api.node.events.publish({"event": "block", "much": "x" * (32 << 20)})
    await until(lambda: api.node.events._subscriptions < heard)


async def test_total_size_of_concurrent_request_bodies_is_bounded(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """Stalled uploads would otherwise take any amount of memory."""
    monkeypatch.setattr(request_bodies, "BODIES_BYTES_MAX", 1_000, raising=False)
    head = "Content-Type: application/msgpack\r\nContent-Length: 900\r\n\r\n"
    slow, slow_writer = await api.ask("POST /v1/transactions", head + "x" * 800)
    await until(lambda: api.app[request_bodies.BODY_MEMORY].size == 800)
    other, _ = await api.ask("POST /v1/transactions", head + "x" * 900)
    assert (await other.readline()).split()[1] == b"503"
    slow_writer.write(b"x" * 100)
    assert (await slow.readline()).split()[1] == b"400"
    again, _ = await api.ask("POST /v1/transactions", head + "x" * 900)
    assert (await again.readline()).split()[1] == b"400"
