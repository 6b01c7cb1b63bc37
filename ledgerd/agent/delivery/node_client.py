"""Sends an agent's requests to nodes: over HTTP, or directly to the node in its own process."""

import asyncio
import os
import ssl
import traceback
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final, Protocol
from urllib.parse import urlsplit

import aiohttp

from ledgerd.agent.delivery.node_answers import NodeAnswer
from ledgerd.client.asyncio_http import ResponseAfterUpload
from ledgerd.client.node_requests import Request
from ledgerd.client.tls import make_tls_context

if TYPE_CHECKING:
    from ledgerd.base.http.local_api import LocalApi

RESPONSE_TIMEOUT_S: Final = 30.0
"""The longest time to wait for a node, while neither the request nor its answer makes progress."""
BYTES_PER_S_MIN: Final = 1024
"""A request that is slower than this on average fails too, so that a node cannot hold it by trickling its answer."""
CONNECT_S: Final = 5.0
FINALITY_WAIT_S: Final = 5
ANSWER_BYTES_MAX: Final = 4 * 1024 * 1024


class NodeConnection(Protocol):
    """How an agent reaches its nodes; call ``open`` first and ``close`` at the end."""

    def open(self, urls: Iterable[str]) -> None:
        """Prepare for requests to the nodes at ``urls``. Call it from the event loop's thread."""

    async def close(self) -> None:
        """Close all connections."""

    async def ask(self, method: str, url: str, body: bytes | None) -> NodeAnswer:
        """Send a request to a node. The answer has status 0 if the node did not respond."""


class LocalNode:
    """The node in the agent's own process."""

    def __init__(self, api: LocalApi) -> None:
        self._api = api

    def open(self, urls: Iterable[str]) -> None:
        """Do nothing: there are no connections."""

    async def close(self) -> None:
        """Do nothing: there are no connections."""

    async def ask(self, method: str, url: str, body: bytes | None) -> NodeAnswer:
        """Call the route at the path of ``url``. The answer has status 0 if the node is stuck or has stopped."""
        path = urlsplit(url)._replace(scheme="", netloc="").geturl()
        request = Request(path, body, "application/msgpack", ANSWER_BYTES_MAX)
        assert request.method == method
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                answer = await self._api.call("", request)
        except OSError as error:
            return NodeAnswer(0, _reason_of(error).encode())
        return NodeAnswer(answer.status, answer.body)


class NodeClient:
    """Sends HTTP requests to nodes."""

    def __init__(self, token: Callable[[], str], why_not_trusted: Callable[[str, str], str]) -> None:
        """token, why_not_trusted: as in ``AgentSettings``."""
        self._token = token
        self._why_not_trusted = why_not_trusted
        self._session: aiohttp.ClientSession | None = None

    def open(self, urls: Iterable[str]) -> None:
        """Open the HTTP session for the nodes at ``urls``. Call it from the event loop's thread."""
        timeout = aiohttp.ClientTimeout(
            connect=RESPONSE_TIMEOUT_S, sock_connect=CONNECT_S, sock_read=RESPONSE_TIMEOUT_S
        )
        # Loading the authorities takes tens of milliseconds and a megabyte for each agent.
        uses_tls = any(url.lower().startswith("https:") for url in urls)
        connector = aiohttp.TCPConnector(ssl=make_tls_context() if uses_tls else True)
        self._session = aiohttp.ClientSession(connector=connector, timeout=timeout, response_class=ResponseAfterUpload)

    async def close(self) -> None:
        """Close all connections."""
        if self._session is not None:
            await self._session.close()

    async def ask_when_final(self, url: str) -> NodeAnswer:
        """Request a status, which the node holds back until it is final, for at most ``FINALITY_WAIT_S``."""
        return await self._send("GET", url, None, {"Prefer": f"wait={FINALITY_WAIT_S}"})

    async def ask(self, method: str, url: str, body: bytes | None) -> NodeAnswer:
        """Send a request to a node. The answer has status 0 if the node did not respond."""
        return await self._send(method, url, body, {"Content-Type": "application/msgpack"} if body is not None else {})

    async def _send(self, method: str, url: str, body: bytes | None, headers: dict[str, str]) -> NodeAnswer:
        assert self._session is not None
        if token := self._token():
            headers["Authorization"] = f"Bearer {token}"
        due_s = asyncio.get_running_loop().time() + RESPONSE_TIMEOUT_S + len(body or b"") / BYTES_PER_S_MIN
        try:
            async with (
                asyncio.timeout_at(due_s) as deadline,
                # Redirects are not followed, because another server would receive the token.
                self._session.request(method, url, data=body, headers=headers, allow_redirects=False) as response,
            ):
                parts = bytearray()
                async for chunk in response.content.iter_any():
                    parts += chunk
                    if not deadline.expired():
                        deadline.reschedule(due_s + len(parts) / BYTES_PER_S_MIN)
                    if len(parts) > ANSWER_BYTES_MAX:
                        break
                return NodeAnswer(response.status, bytes(parts))
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            # aiohttp's connector keeps its last error, whose traceback refers to the connector and to the body of the
            # post. Without this line, the body stays in memory until the garbage collector runs, which is rare here.
            traceback.clear_frames(error.__traceback__)
            reason = _reason_of(error)
            if isinstance(error, aiohttp.ClientConnectorCertificateError):
                reason = await asyncio.to_thread(self._why_not_trusted, url, reason)
            return NodeAnswer(0, reason.encode("utf-8", "replace"))


def _reason_of(error: Exception) -> str:
    """Return the operating system's message for a failed request, without the address that aiohttp adds."""
    cause = error.os_error if isinstance(error, aiohttp.ClientConnectorError) else error
    if isinstance(cause, OSError) and not isinstance(cause, ssl.SSLError) and (cause.errno or 0) > 0:
        return os.strerror(cause.errno or 0).lower()
    if isinstance(error, aiohttp.SocketTimeoutError) or (isinstance(error, TimeoutError) and not str(error)):
        return f"no response within {RESPONSE_TIMEOUT_S:.0f} s"
    return str(cause) or type(cause).__name__
