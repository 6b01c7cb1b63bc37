"""Lets the parts of a process call the routes of its API directly, without a connection or a token."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from contextvars import Context
from typing import Any, Final

from aiohttp import StreamReader, hdrs, web
from aiohttp.abc import AbstractStreamWriter
from aiohttp.http import HttpVersion11, RawRequestMessage
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL

from ledgerd.base.http.access import VISIT, Bearer, Visit
from ledgerd.base.runtime.keyfile import with_included_roles
from ledgerd.client.node_requests import Answer, Request

TakePiece = Callable[[bytes], Awaitable[None]]
"""Takes a piece of a streamed response. Raises ConnectionError to end the stream."""


class LocalApi:
    """An application's routes, for callers in its own process. They pass the same checks of their roles as others."""

    def __init__(self, name: str, roles: Sequence[str]) -> None:
        """Call this in the event loop. name, roles: as which user the callers act."""
        self.loop = asyncio.get_running_loop()
        self._user = Bearer(name, with_included_roles(roles), ends_ms=0)
        self._server: web.Server | None = None
        self._calls: set[asyncio.Task[Answer]] = set()

    @asynccontextmanager
    async def serving(self, server: web.Server, stop_s: float) -> AsyncIterator[None]:
        """Pass calls to the server of an application. Those still open at the end get ``stop_s`` to finish."""
        self._server = server
        try:
            yield
        finally:
            self._server = None
            if self._calls:
                await asyncio.wait(self._calls, timeout=stop_s)

    async def call(self, url: str, request: Request, take: TakePiece | None = None) -> Answer:
        """Return a route's answer. Raises ConnectionError if the application is not running.

        url: only its path matters, which precedes that of the request.
        take: gets the body, if the route streams it. Without this, the body is collected.
        """
        if self._server is None:
            raise ConnectionRefusedError("the API is not running")
        # A route neither sees the context variables of its caller, nor is it cancelled with it.
        task = asyncio.create_task(self._answer(self._server, url, request, take), context=Context())
        self._calls.add(task)
        task.add_done_callback(self._calls.discard)
        return await asyncio.shield(task)

    async def _answer(self, server: web.Server, url: str, request: Request, take: TakePiece | None) -> Answer:
        connection = web.RequestHandler(server, loop=self.loop)
        writer = _PieceWriter(take)
        connection.transport = _NoTransport()
        # Below its limit, the reader never asks the connection to pause.
        body = StreamReader(connection, limit=len(request.body or b"") + 1, loop=self.loop)
        body.feed_data(bytes(request.body or b""))
        body.feed_eof()
        task = asyncio.current_task()
        assert task is not None
        inner = server.request_factory(_head_of(url, request), body, connection, writer, task)
        inner[VISIT] = Visit(self._user, is_local=True)
        response = await server.request_handler(inner)
        whole = response.body if isinstance(response, web.Response) else writer.collected
        assert isinstance(whole, bytes | bytearray | None)
        retry_after = response.headers.get(hdrs.RETRY_AFTER, "")
        return Answer(url, response.status, bytes((whole or b"")[: request.bytes_max]), retry_after)


LOCAL_API: Final = web.AppKey("local API", LocalApi)
"""If an application has this, ``serve_app`` connects the two."""


def _head_of(url: str, request: Request) -> RawRequestMessage:
    path = URL(url).raw_path.rstrip("/") + request.path
    headers = CIMultiDict[str]()
    headers[hdrs.HOST] = "localhost"
    headers[hdrs.ACCEPT] = request.accept
    if request.body is not None:
        headers[hdrs.CONTENT_TYPE] = request.content_type
        headers[hdrs.CONTENT_LENGTH] = str(len(request.body))
    return RawRequestMessage(
        method=request.method,
        path=path,
        version=HttpVersion11,
        headers=CIMultiDictProxy(headers),
        raw_headers=(),
        should_close=False,
        compression=None,
        upgrade=False,
        chunked=False,
        url=URL(path, encoded=True),
    )


class _NoTransport(asyncio.Transport):
    """Has no addresses."""

    def resume_reading(self) -> None:
        """Do nothing: the body has arrived."""

    def abort(self) -> None:
        """Do nothing: the caller notices when the route ends."""


class _PieceWriter(AbstractStreamWriter):
    """Passes on the body of a streamed response, without any encoding for the wire."""

    def __init__(self, take: TakePiece | None) -> None:
        self.collected = bytearray()
        self._take = take

    async def write(self, chunk: bytes | bytearray | memoryview) -> None:
        if self._take is None:
            self.collected += chunk
        elif chunk:
            await self._take(bytes(chunk))

    async def write_eof(self, chunk: bytes = b"") -> None:
        await self.write(chunk)

    async def write_headers(self, *_: Any, **_options: Any) -> None:
        pass

    async def drain(self) -> None:
        pass

    def enable_compression(self, *_: Any, **_options: Any) -> None:
        pass

    def enable_chunking(self) -> None:
        pass
