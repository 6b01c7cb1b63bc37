"""Per-client limits of the public API, with and without a reverse proxy."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from ipaddress import ip_network

import pytest
from aiohttp import ClientSession

from ledgerd.base.http import client_limits
from ledgerd.base.http.client_limits import ClientLimits
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from ledgerd.node.api.public_api import make_public_app
from ledgerd.node.programs.ledgerd import FOR_CUSTOMERS, serve_app
from ledgerd.setup.config.options import Address
from tests.integration.api_node import ApiNode
from tests.integration.node.api.kit import ends

LOOPBACK = ip_network("127.0.0.1")


@pytest.fixture
async def url(request: pytest.FixtureRequest) -> AsyncIterator[str]:
    """Return the address of a node whose clock stands still; the parameter is its reverse proxy."""
    async with AsyncExitStack() as stack:
        node = ApiNode()
        api = make_app(node, ApiParts(now_ms=node.clock))
        await serve_app(stack, api, Address("127.0.0.1", 0), "--api")
        clients = ClientLimits(getattr(request, "param", []), now_ms=lambda: 1)
        app = make_public_app(api, clients)
        where = await serve_app(stack, app, Address("127.0.0.1", 0), "--public-api", None, FOR_CUSTOMERS, clients)
        yield f"http://{where}"


async def ask(session: ClientSession, url: str, client: str = "") -> int:
    """Return the status of a harmless question."""
    async with session.get(f"{url}/v1/head", headers={"X-Forwarded-For": client} if client else {}) as response:
        return response.status


async def test_frequent_requests_are_rate_limited(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_limits, "REQUESTS_BURST_MAX", 3)
    async with ClientSession() as session:
        # Whatever it says of itself: no proxy is trusted here.
        assert [await ask(session, url, f"192.0.2.{number}") for number in range(5)] == [200, 200, 200, 429, 429]
        async with session.get(f"{url}/v1/head") as response:
            assert int(response.headers["Retry-After"]) > 0
            assert (await response.json(content_type=None))["type"] == "urn:ledgerd:problem:too-many-requests"


@pytest.mark.parametrize("url", [[LOOPBACK]], indirect=True)
async def test_behind_a_proxy_each_client_has_its_own_limit(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_limits, "REQUESTS_BURST_MAX", 2)
    async with ClientSession() as session:
        for client in ("192.0.2.1", "192.0.2.2"):
            assert [await ask(session, url, client) for _ in range(3)] == [200, 200, 429]


async def test_one_client_cannot_take_all_connections(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_limits, "CONNECTIONS_MAX", 2)
    host, _, port = url.removeprefix("http://").partition(":")
    *held, one_more = [await asyncio.open_connection(host, int(port)) for _ in range(3)]
    assert await ends(one_more)
    one_more[1].close()
    for reader, writer in held:
        writer.write(b"GET /v1/head HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert (await reader.readline()).startswith(b"HTTP/1.1 200 ")
        writer.close()


async def test_oversized_bodies_are_refused(url: str) -> None:
    async with ClientSession() as session:
        for path in ("", "/calls", "/answer", "/record"):
            headers = {"Content-Type": "application/json"}
            async with session.post(
                f"{url}/v1/registrations/own{path}", data=bytes(17_000), headers=headers
            ) as response:
                assert response.status == 413, path
