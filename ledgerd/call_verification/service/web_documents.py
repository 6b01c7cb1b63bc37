"""Fetches and caches small documents, such as certificates, whose URLs come with calls.

Anybody can choose such a URL, so only public IP addresses are contacted.
"""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from typing import Any, Final
from urllib.parse import urlsplit

import aiohttp
from aiohttp.resolver import ThreadedResolver

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.logs import run_in_background
from ledgerd.call_verification.ttl_cache import TTLCache

FETCH_S: Final = 5.0
FETCHES_MAX: Final = 20
"""Largest number of downloads of one cache at the same time; no more are begun meanwhile."""
REFRESH_INTERVAL_MS: Final = HOUR_MS
RETRY_DELAY_MS: Final = 60_000
KEPT_MS: Final = DAY_MS
"""How long the last copy of a document is used if it cannot be fetched again."""
KEPT_MAX: Final = 5_000


def is_public(address: str) -> bool:
    """Return whether an IP address belongs to the internet, and not to this machine or a private network."""
    return ip_address(address).is_global and not ip_address(address).is_multicast


class _Resolver(ThreadedResolver):
    """Resolves host names, but only to allowed IP addresses."""

    def __init__(self, may_ask: Callable[[str], bool]) -> None:
        super().__init__()
        self._may_ask = may_ask

    async def resolve(self, host: str, port: int = 0, family: Any = socket.AF_INET) -> list[Any]:
        found = [one for one in await super().resolve(host, port, family) if self._may_ask(one["host"])]
        if not found:
            raise OSError("the host has no public address")
        return found


class WebFetcher:
    """Gets documents from public addresses."""

    def __init__(self, *, may_ask: Callable[[str], bool] = is_public, tls: ssl.SSLContext | None = None) -> None:
        """may_ask: returns whether documents may be fetched from an IP address."""
        self._may_ask = may_ask
        self._tls = tls
        self._session: aiohttp.ClientSession | None = None

    async def close(self) -> None:
        """Close all connections."""
        if self._session is not None:
            await self._session.close()

    async def fetch(self, url: str, bytes_max: int, schemes: tuple[str, ...] = ("https",)) -> bytes:
        """Return the document at a URL. Raises OSError, ValueError, ClientError."""
        parts = urlsplit(url)
        host = parts.hostname or ""
        if parts.scheme not in schemes or not host or host[-1:].isdigit() or ":" in host:
            # An IP address is connected to without the resolver.
            raise ValueError("invalid or unsupported URL")
        if self._session is None:
            connector = aiohttp.TCPConnector(resolver=_Resolver(self._may_ask), ssl=self._tls or True)
            self._session = aiohttp.ClientSession(connector=connector)
        async with self._session.get(url, allow_redirects=False) as response:
            if response.status != 200:
                raise ValueError("the server did not return the document")
            data = bytearray()
            async for part in response.content.iter_any():
                data += part
                if len(data) > bytes_max:
                    raise ValueError("the document is too large")
            return bytes(data)


class DocumentCache[T]:
    """Caches documents by URL. Only the first request waits for a download; documents are renewed in the background."""

    def __init__(self, on_failure: Callable[[str, Exception], None] = lambda _url, _error: None) -> None:
        """on_failure: called with the URL and the error after a failed download."""
        self._on_failure = on_failure
        self._kept: TTLCache[tuple[T | None, int]] = TTLCache(KEPT_MAX)
        """Documents by URL, each with the time of the next download; None: there is no such document."""
        self._fetching: dict[str, asyncio.Task[None]] = {}

    def close(self) -> None:
        """Cancel all downloads."""
        for task in self._fetching.values():
            task.cancel()

    async def get(self, url: str, fetch: Callable[[str], Awaitable[T]]) -> T | None:
        """Return the cached document of a URL, or download it with ``fetch``; None if that fails with any error."""
        time_ms = steady_ms()
        key = url.encode("utf-8", "replace")
        self._kept.expire(time_ms)
        kept = self._kept.get(key)
        task = self._fetching.get(url)
        if (kept is None or time_ms >= kept[1]) and task is None and len(self._fetching) < FETCHES_MAX:
            task = self._fetching[url] = run_in_background(self._fetch(url, key, fetch))
            task.add_done_callback(lambda _task: self._fetching.pop(url, None))
        if kept is None and task is not None:
            await asyncio.wait([task])
            kept = self._kept.get(key)
        return kept[0] if kept is not None else None

    async def _fetch(self, url: str, key: bytes, fetch: Callable[[str], Awaitable[T]]) -> None:
        before = self._kept.get(key)
        try:
            async with asyncio.timeout(FETCH_S):
                found: T | None = await fetch(url)
            renewed_ms = REFRESH_INTERVAL_MS
            kept_ms = KEPT_MS
        except Exception as error:  # noqa: BLE001 - a stranger has written the document
            self._on_failure(url, error)
            found = before[0] if before is not None else None
            renewed_ms = RETRY_DELAY_MS
            kept_ms = REFRESH_INTERVAL_MS if found is None else KEPT_MS
        self._kept.put(key, (found, steady_ms() + renewed_ms), steady_ms() + kept_ms)
