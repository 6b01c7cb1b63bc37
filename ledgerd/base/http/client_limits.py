"""Limits the requests and connections of each client, for addresses that are open to the internet.

Behind a reverse proxy, all requests come from the proxy's address. If the operator has configured this address as a
trusted proxy, the client is the last address in ``X-Forwarded-For`` that is not a trusted proxy itself. The header is
ignored in requests from other addresses.

Source: docs/operate/network.md, "The address for customers".
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any, Final, cast

from aiohttp import web
from aiohttp.typedefs import Handler

from ledger.util.caches import drop_oldest
from ledgerd.base.http.errors import TooManyRequests
from ledgerd.base.http.json_responses import HttpConnection
from ledgerd.base.runtime.clock import steady_ms
from p2p.rate_limit import RateLimit

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network

REQUESTS_PER_S: Final = 20
"""Maximum requests of one client in a second: enough for a light client to get 2,560 headers."""
REQUESTS_BURST_MAX: Final = 200
"""Maximum burst of requests: a browser fetches the 50 files of the explorer together, and several may share an
address."""
CONNECTIONS_MAX: Final = 64
"""Maximum of connections of one client, and also of its requests in progress."""
CLIENTS_MAX: Final = 10_000
"""Maximum number of clients whose requests are counted, which takes a few megabytes."""
IPV6_PREFIX: Final = 64
"""Length of the prefix that identifies a client in IPv6: a customer has at least a network of this size."""
FORWARDED_FOR: Final = "X-Forwarded-For"


class ClientLimits:
    """Counts the requests and connections of each client, and refuses those beyond the limits."""

    def __init__(self, trusted_proxies: Iterable[Network], now_ms: Callable[[], int] = steady_ms) -> None:
        """trusted_proxies: the networks whose header ``X-Forwarded-For`` is used."""
        self._trusted = tuple(trusted_proxies)
        self._now_ms = now_ms
        self._asked: OrderedDict[Network, RateLimit] = OrderedDict()
        self._connections: Counter[Network] = Counter()
        self._requests: Counter[Network] = Counter()

    def client_of(self, remote: str, forwarded_for: Sequence[str]) -> Network:
        """Return the network of the client that sent a request; see ``network_of``.

        forwarded_for: values of the header ``X-Forwarded-For``.
        """
        hops = [hop.strip() for value in forwarded_for for hop in value.split(",")]
        address = _read_address(remote)
        while hops and self._is_trusted(address):
            try:
                address = _read_address(hops.pop())
            except ValueError:
                break
        return network_of(address)

    def _is_trusted(self, address: Address) -> bool:
        return any(address in proxy for proxy in self._trusted)

    def count_connection(self, remote: str) -> Network | None:
        """Count a new connection; return its client, None if the client has too many. Trusted proxies have no limit."""
        address = _read_address(remote)
        client = network_of(address)
        if self._connections[client] >= CONNECTIONS_MAX and not self._is_trusted(address):
            return None
        self._connections[client] += 1
        return client

    def uncount_connection(self, client: Network) -> None:
        """Stop counting a connection that was closed."""
        _decrement(self._connections, client)

    @web.middleware
    async def middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Refuse requests of clients that are over their limit."""
        if request.remote is None:
            raise ConnectionError("the client disconnected")
        client = self.client_of(request.remote, request.headers.getall(FORWARDED_FOR, []))
        if self._requests[client] >= CONNECTIONS_MAX:
            raise TooManyRequests(
                "too many concurrent requests", expected=f"at most {CONNECTIONS_MAX} per client address"
            )
        if not self._rate_limit_of(client).take(now_ms=self._now_ms()):
            raise TooManyRequests(
                "too many requests", expected=f"at most {REQUESTS_PER_S} per second per client address"
            )
        self._requests[client] += 1
        try:
            return await handler(request)
        finally:
            _decrement(self._requests, client)

    def _rate_limit_of(self, client: Network) -> RateLimit:
        found = self._asked.pop(client, None) or RateLimit(REQUESTS_BURST_MAX, REQUESTS_PER_S, 1_000)
        self._asked[client] = found
        drop_oldest(self._asked, CLIENTS_MAX)
        return found


class LimitedConnection(HttpConnection):
    """A connection that is closed at once if its client has too many connections."""

    __slots__ = ("_client", "_limits")

    def __init__(self, limits: ClientLimits, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._limits = limits
        self._client: Network | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection, and close it if there are too many."""
        self._client = self._limits.count_connection(transport.get_extra_info("peername")[0])
        if self._client is None:
            cast("asyncio.Transport", transport).abort()
        else:
            super().connection_made(transport)

    def connection_lost(self, error: BaseException | None) -> None:
        """Stop counting the connection."""
        self.is_lost = True
        if self._client is not None:
            self._limits.uncount_connection(self._client)
            super().connection_lost(error)


def _read_address(text: str) -> Address:
    """Parse an IP address; ``::ffff:192.0.2.7`` becomes the IPv4 address that it contains. Raises ValueError."""
    address = ip_address(text.partition("%")[0])
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def network_of(address: Address) -> Network:
    """Return the network of one customer that contains an address: a /64 in IPv6, a single address in IPv4."""
    is_shared = isinstance(address, IPv6Address) and not address.is_loopback
    return ip_network((address, IPV6_PREFIX if is_shared else address.max_prefixlen), strict=False)


def _decrement(counts: Counter[Network], client: Network) -> None:
    """Decrease a count by one, and remove it at 0."""
    counts[client] -= 1
    if counts[client] <= 0:
        del counts[client]
