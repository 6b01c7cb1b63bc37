"""A node's ports limit the number of connections and their idle time."""

import asyncio
import json
import resource
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack

import pytest
from aiohttp import web

from ledgerd.base.http.connection_limits import STALLED_S, PortLimits
from ledgerd.base.http.json_responses import LINE_BYTES_MAX
from ledgerd.node.programs.ledgerd import FOR_CLIENTS, FOR_PEERS, serve_app
from ledgerd.setup.config.options import Address
from tests.integration.node.api.kit import Connection, ends
from tests.kits.waiting import WAIT_S

Connect = Callable[[], Awaitable[Connection]]


@pytest.fixture
async def connect(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> AsyncIterator[Connect]:
    """Return what connects to a port of a process that may open nine files."""

    async def answer(_request: web.Request) -> web.Response:
        return web.Response(text="here")

    async def answer_slowly(_request: web.Request) -> web.Response:
        await release.wait()
        return web.Response(text="here")

    async def answer_at_length(_request: web.Request) -> web.Response:
        return web.Response(body=bytes(16 << 20))

    release = asyncio.Event()
    monkeypatch.setattr(resource, "getrlimit", lambda _kind: (9, 9))
    app = web.Application()
    app.router.add_get("/", answer)
    app.router.add_get("/slow", answer_slowly)
    app.router.add_get("/large", answer_at_length)
    writers: list[asyncio.StreamWriter] = []
    async with AsyncExitStack() as stack:
        address = await serve_app(
            stack, app, Address("127.0.0.1", 0), "--api", limits=getattr(request, "param", FOR_CLIENTS)
        )

        async def open_connection() -> Connection:
            reader, writer = await asyncio.open_connection(address.host, address.port)
            writers.append(writer)
            return reader, writer

        yield open_connection
        release.set()
        for writer in writers:
            writer.close()


async def ask(connection: Connection) -> None:
    """Ask and be answered."""
    reader, writer = connection
    writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert (await asyncio.wait_for(reader.readuntil(b"here"), WAIT_S)).startswith(b"HTTP/1.1 200 OK\r\n")


async def is_let_in(connection: Connection) -> bool:
    """Ask; tell whether there was an answer."""
    try:
        await ask(connection)
    except asyncio.IncompleteReadError, ConnectionError:
        return False
    return True


@pytest.mark.parametrize("connect", [PortLimits(request_s=1.0)], indirect=True)
async def test_idle_connection_is_closed(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    asks = await connect()
    await ask(asks)
    monkeypatch.setattr("ledgerd.base.http.connection_limits.TLS_S", 0.1)
    silent, slow = await connect(), await connect()
    slow[1].write(b"GET / HTTP/1.1\r\nHost: loc")
    assert await ends(silent)
    assert await ends(slow)
    await ask(asks)


async def occupy(connection: Connection) -> None:
    """Begin a request that is not answered, on a connection that the server has accepted."""
    await ask(connection)
    connection[1].write(b"GET /slow HTTP/1.1\r\nHost: localhost\r\n\r\n")
    await asyncio.sleep(0.05)


async def test_connections_over_the_limit_are_closed_while_all_others_are_busy(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Beyond them the store could open none, and the node would end."""
    monkeypatch.setattr("ledgerd.base.http.connection_limits.STALLED_S", 1_000.0)
    first, second, leaves = await connect(), await connect(), await connect()
    for connection in (first, second):
        await occupy(connection)
    assert await ends(await connect())
    leaves[1].close()
    await leaves[1].wait_closed()
    async with asyncio.timeout(WAIT_S):
        # The one that left is known to be gone a moment later.
        while not await is_let_in(await connect()):
            pass
    assert not first[0].at_eof()
    assert not second[0].at_eof()


async def test_the_longest_idle_connection_makes_room(connect: Connect) -> None:
    busy, longest, recent = await connect(), await connect(), await connect()
    await occupy(busy)
    for connection in (recent, longest, recent):
        await ask(connection)
    await ask(await connect())
    assert await ends(longest)
    await ask(recent)
    assert not busy[0].at_eof()


async def test_a_stalled_request_head_makes_room_before_an_idle_connection(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgerd.base.http.connection_limits.STALLED_S", 0.0)
    idle, stalled, other = await connect(), await connect(), await connect()
    stalled[1].write(b"GET / HTTP/1.1\r\nHost: loc")
    for connection in (idle, other):
        await ask(connection)
    await ask(await connect())
    assert await ends(stalled)
    await ask(idle)


@pytest.mark.parametrize("connect", [PortLimits(silent_max=1)], indirect=True)
async def test_oldest_silent_connection_is_closed_to_make_room(connect: Connect) -> None:
    """At the port for peers: strangers keep nobody out."""
    silent = await connect()
    await ask(await connect())
    assert await ends(silent)


@pytest.mark.parametrize("connect", [FOR_PEERS], indirect=True)
async def test_peer_port_closes_a_connection_after_its_first_response(connect: Connect) -> None:
    """Unless it becomes a WebSocket: nobody stays there who has proven nothing."""
    asks = await connect()
    await ask(asks)
    assert await ends(asks)
    long = await connect()
    long[1].write(b"GET / HTTP/1.1\r\nHost: localhost\r\nX: " + b"x" * 2 * FOR_PEERS.header_bytes + b"\r\n\r\n")
    assert b" 400 Bad Request" in await asyncio.wait_for(long[0].read(), WAIT_S)


async def test_port_probes_use_no_connection_slot(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    """As what watches a port: it connects, and leaves."""
    monkeypatch.setattr("ledgerd.base.http.connection_limits.TLS_S", 1_000.0)
    for _ in range(3):
        (await connect())[1].close()
    async with asyncio.timeout(WAIT_S):
        while not await is_let_in(await connect()):
            pass


@pytest.mark.parametrize(
    ("request_bytes", "detail"),
    [
        (b"HELO ledger\r\n\r\n", "malformed HTTP request (expected HTTP/1.1)"),
        (b"GET / HTTP/1.1\r\nbad header: +442071838750\r\n\r\n", "malformed HTTP request (expected HTTP/1.1)"),
        (b"GET /?q=" + b"x" * LINE_BYTES_MAX + b" HTTP/1.1\r\n\r\n", "the request line or a header is too long"),
    ],
    ids=["no HTTP", "header", "line"],
)
async def test_malformed_request_gets_a_problem_response(connect, caplog, request_bytes, detail):
    """And nothing of it is in the log: it may be anything."""
    reader, writer = await connect()
    writer.write(request_bytes)
    head, _, body = (await asyncio.wait_for(reader.read(), WAIT_S)).partition(b"\r\n\r\n")
    assert b" 400 Bad Request\r\n" in head
    assert b"Content-Type: application/problem+json" in head
    problem = json.loads(body)
    assert (problem["type"], problem["status"]) == ("urn:ledgerd:problem:request", 400)
    assert problem["detail"].startswith(detail)
    assert caplog.records == []


async def test_url_with_a_thousand_pop_parameters_is_accepted(connect):
    reader, writer = await connect()
    places = "&".join(f"pop=site-{number}%3DGB%2C1.3" for number in range(1_000))
    writer.write(f"GET /?{places} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    assert (await asyncio.wait_for(reader.readuntil(b"here"), WAIT_S)).startswith(b"HTTP/1.1 200 OK\r\n")


async def test_client_that_has_stopped_reading_makes_room_on_a_full_port(connect: Connect) -> None:
    for reader, writer in [await connect() for _ in range(3)]:
        writer.write(b"GET /large HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await reader.readline()
    # The time itself matters: a reader counts as stalled only after STALLED_S.
    await asyncio.sleep(2 * STALLED_S)
    assert await is_let_in(await connect())
