"""Which client a request comes from, and how much one may ask."""

import asyncio
from ipaddress import ip_network

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from ledgerd.base.http import client_limits
from ledgerd.base.http.client_limits import ClientLimits
from ledgerd.base.http.errors import TooManyRequests

PROXIES = [ip_network("127.0.0.0/8"), ip_network("10.1.0.0/16"), ip_network("2001:db8:f::1")]


@pytest.mark.parametrize(
    ("remote", "forwarded_for", "client"),
    [
        ("198.51.100.7", [], "198.51.100.7/32"),
        ("198.51.100.7", ["203.0.113.1"], "198.51.100.7/32"),
        ("127.0.0.1", [], "127.0.0.1/32"),
        ("127.0.0.1", ["203.0.113.1"], "203.0.113.1/32"),
        ("127.0.0.1", ["192.0.2.1, 203.0.113.1"], "203.0.113.1/32"),
        ("127.0.0.1", ["203.0.113.1, 10.1.2.3"], "203.0.113.1/32"),
        ("127.0.0.1", ["192.0.2.1", "203.0.113.1"], "203.0.113.1/32"),
        ("127.0.0.1", ["203.0.113.1, nobody"], "127.0.0.1/32"),
        ("127.0.0.1", ["10.1.2.3"], "10.1.2.3/32"),
        ("::ffff:127.0.0.1", ["::ffff:203.0.113.1"], "203.0.113.1/32"),
        ("2001:db8:1:2:3:4:5:6", [], "2001:db8:1:2::/64"),
        ("2001:db8:f::1", ["2001:db8:1:2::9"], "2001:db8:1:2::/64"),
        ("2001:db8:f::2", ["2001:db8:1:2::9"], "2001:db8:f::/64"),
        ("fe80::1%eth0", [], "fe80::/64"),
    ],
)
def test_client_is_identified_by_its_remote_or_forwarded_address(
    remote: str, forwarded_for: list[str], client: str
) -> None:
    assert str(ClientLimits(PROXIES).client_of(remote, forwarded_for)) == client


def test_connections_are_limited_per_client_but_not_for_a_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_limits, "CONNECTIONS_MAX", 2)
    limits = ClientLimits(PROXIES)
    first, second = limits.count_connection("198.51.100.7"), limits.count_connection("198.51.100.7")
    assert first is not None
    assert first == second
    assert limits.count_connection("198.51.100.7") is None
    assert limits.count_connection("198.51.100.8") is not None
    limits.uncount_connection(first)
    assert limits.count_connection("198.51.100.7") == first
    assert None not in [limits.count_connection("127.0.0.1") for _ in range(5)]


async def test_concurrent_requests_are_limited_per_client_behind_a_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    """The connections are the proxy's, and a stream of calls may last for hours."""
    monkeypatch.setattr(client_limits, "CONNECTIONS_MAX", 2)
    limits, may_end = ClientLimits(PROXIES), asyncio.Event()

    async def stream(_request: web.Request) -> web.Response:
        await may_end.wait()
        return web.Response()

    def ask(client: str) -> asyncio.Task[web.StreamResponse]:
        request = make_mocked_request("GET", "/", {"X-Forwarded-For": client}).clone(remote="127.0.0.1")
        return asyncio.create_task(limits.middleware(request, stream))

    at_work = [ask("192.0.2.1"), ask("192.0.2.1"), ask("192.0.2.2")]
    with pytest.raises(TooManyRequests):
        await ask("192.0.2.1")
    may_end.set()
    await asyncio.gather(*at_work, ask("192.0.2.1"))
