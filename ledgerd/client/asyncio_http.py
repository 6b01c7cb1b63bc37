"""Sends the requests of ``AsyncClient`` with aiohttp."""

import asyncio
import os
import ssl
from collections.abc import AsyncIterable, AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import cached_property
from typing import Final

import aiohttp
from aiohttp.connector import Connection

from ledgerd.client.connection_errors import add_certificate, no_answer_error, tls_context
from ledgerd.client.errors import LedgerdError
from ledgerd.client.node_requests import Answer, Request, response_error
from ledgerd.client.upload_progress import POLL_S, acknowledged_bytes

FAULTS: Final = (aiohttp.ClientError, OSError, ValueError)
"""Errors of a broken connection; aiohttp raises ValueError for lines that are too long."""
LINE_BYTES_MAX: Final = 1 << 20


class ResponseAfterUpload(aiohttp.ClientResponse):
    """A response whose ``sock_read`` timeout restarts while the request makes progress; see ``upload_progress``."""

    async def start(self, connection: Connection) -> aiohttp.ClientResponse:
        """Wait for the response's headers, while aiohttp sends the request's body."""
        loop = asyncio.get_running_loop()
        protocol = connection.protocol
        tcp = connection.transport.get_extra_info("socket") if connection.transport is not None else None

        timer: asyncio.TimerHandle

        def poll(before: int) -> None:
            nonlocal timer
            acknowledged = acknowledged_bytes(tcp)
            if acknowledged != before and protocol is not None:
                protocol.start_timeout()
            timer = loop.call_later(POLL_S, poll, acknowledged)

        # The first poll also starts the timeout for a body that the server never reads, which aiohttp does not.
        timer = loop.call_later(POLL_S, poll, 0)
        try:
            return await super().start(connection)
        finally:
            timer.cancel()


class AsyncioHttp:
    """Sends requests to nodes over connections that stay open."""

    def __init__(self, token: str, *, timeout_s: float, ca_file: str | os.PathLike[str] | None = None) -> None:
        """Prepare without connecting. Raises WrongArgument if ``ca_file`` has no certificates."""
        self._token = token
        self._timeout_s = timeout_s
        self._ca_file = ca_file
        if ca_file:
            _ = self._tls
        self._session: aiohttp.ClientSession | None = None

    async def ask(self, url: str, request: Request) -> Answer:
        """Return the answer of the node at ``url``. Raises NoAnswer."""
        try:
            try:
                return await self._ask(url, request)
            except (aiohttp.ServerDisconnectedError, aiohttp.ClientOSError) as error:
                if isinstance(error, aiohttp.ClientConnectorError):
                    raise
                # The node closed an idle connection, or was restarted: a new connection may work.
                return await self._ask(url, request)
        except FAULTS as error:
            raise await asyncio.to_thread(add_certificate, no_answer_error(error, url, self._timeout_s)) from None

    async def _ask(self, url: str, request: Request) -> Answer:
        async with self._send(url, request, self._timeout_s) as response:
            body = bytearray()
            async for chunk in response.content.iter_any():
                body += chunk
                if len(body) >= request.bytes_max:
                    response.close()
                    break
            retry_after = response.headers.get("Retry-After", "")
            return Answer(url, response.status, bytes(body[: request.bytes_max]), retry_after)

    @asynccontextmanager
    async def lines(self, url: str, request: Request, silence_s: float) -> AsyncIterator[AsyncIterable[bytes]]:
        """Request an answer without end, such as a node's events; the context manager returns an iterator of its lines.

        Raises NodeError, or NoAnswer if the connection breaks or no data arrives for ``silence_s``.
        """
        silence_s = max(silence_s, self._timeout_s)
        try:
            async with self._send(url, request, silence_s) as response:
                if response.status != 200:
                    raise response_error(response.status, await response.read(), url + request.path)
                yield response.content
        except LedgerdError:
            raise
        except FAULTS as error:
            raise await asyncio.to_thread(add_certificate, no_answer_error(error, url, silence_s)) from None

    async def close(self) -> None:
        """Close the connections. The next request opens new ones."""
        if self._session is not None:
            await self._session.close()
            self._session = None

    def _send(
        self, url: str, request: Request, timeout_s: float
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                read_bufsize=LINE_BYTES_MAX, auto_decompress=False, response_class=ResponseAfterUpload
            )
        headers = {"Accept": request.accept, "Accept-Encoding": "identity"}
        if request.prefer:
            headers["Prefer"] = request.prefer
        if request.body is not None:
            headers["Content-Type"] = request.content_type
        if self._token:
            headers["Authorization"] = f"Bearer {self._token}"
        return self._session.request(
            request.method,
            url + request.path,
            data=request.body,
            headers=headers,
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=timeout_s, sock_read=timeout_s),
            allow_redirects=False,
            ssl=self._tls if url.startswith("https:") else True,
        )

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        return tls_context(self._ca_file)
