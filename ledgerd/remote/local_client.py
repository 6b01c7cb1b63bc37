"""The API client for threads of the process that serves the API."""

import asyncio
from collections.abc import Coroutine, Iterator
from concurrent.futures import CancelledError
from contextlib import contextmanager, suppress
from http import HTTPStatus
from typing import Any, NoReturn

from ledgerd.base.http.local_api import LocalApi
from ledgerd.client.connection_errors import no_answer_error
from ledgerd.client.node_requests import Answer, Request, response_error
from ledgerd.client.submission import TIMEOUT_S
from ledgerd.remote.api_client import STREAM_SILENCE_S, Client


class LocalClient(Client):
    """Calls routes through a ``LocalApi``. Its methods block, so the event loop must not use them."""

    def __init__(self, api: LocalApi, url: str) -> None:
        """url: where others reach the same routes; errors name it."""
        super().__init__(url)
        self._api = api

    def _at(self, url: str) -> LocalClient:
        return LocalClient(self._api, url)

    def _send(self, url: str, request: Request) -> Answer:
        return self._in_loop(self._api.call(url, request), TIMEOUT_S)

    @contextmanager
    def stream_body(self, path: str, *, accept: str = "application/json") -> Iterator[Iterator[bytes]]:
        """Yield the body at ``path`` in pieces. Raises ApiFault."""
        stream = _Stream(self._api, self.url, Request(path, accept=accept))

        def read_from(piece: bytes) -> Iterator[bytes]:
            while piece:
                yield piece
                piece = self._in_loop(stream.read(), STREAM_SILENCE_S)

        with self._convert_errors():
            try:
                yield read_from(self._in_loop(stream.read(), STREAM_SILENCE_S))
            finally:
                with suppress(RuntimeError):  # The loop has ended.
                    self._api.loop.call_soon_threadsafe(stream.close)

    def events(self, *, after: int | None = None) -> NoReturn:
        """Not available: within the process, subscribe at the node."""
        raise NotImplementedError

    def _in_loop[T](self, work: Coroutine[Any, Any, T], timeout_s: float) -> T:
        """Return the result of a coroutine. Raises NodeError."""
        try:
            result = asyncio.run_coroutine_threadsafe(work, self._api.loop)
        except RuntimeError:  # The loop has ended.
            work.close()
            raise no_answer_error(ConnectionRefusedError(), self.url, timeout_s) from None
        try:
            return result.result(timeout_s)
        except (ConnectionRefusedError, TimeoutError, CancelledError) as error:
            cause = error if isinstance(error, OSError) else ConnectionResetError()
            raise no_answer_error(cause, self.url, timeout_s) from None


class _Stream:
    """One response, of which the route makes at most two pieces ahead. Use its methods in the event loop."""

    def __init__(self, api: LocalApi, url: str, request: Request) -> None:
        self._api = api
        self._url = url
        self._request = request
        self._pieces = asyncio.Queue[bytes](1)
        self._call: asyncio.Task[Answer] | None = None
        self._is_closed = self._is_read = False

    async def read(self) -> bytes:
        """Return the next piece; empty at the end. Raises NodeError or ConnectionError."""
        if self._call is None:
            self._call = asyncio.create_task(self._api.call(self._url, self._request, self._take))
        piece = asyncio.create_task(self._pieces.get())
        await asyncio.wait((piece, self._call), return_when=asyncio.FIRST_COMPLETED)
        if piece.done() or not self._pieces.empty():
            return await piece
        piece.cancel()
        if (answer := self._call.result()).status != HTTPStatus.OK:
            raise response_error(answer.status, answer.body, self._url + self._request.path)
        rest = b"" if self._is_read else answer.body
        self._is_read = True
        return rest

    def close(self) -> None:
        """Make the route end at its next piece."""
        self._is_closed = True
        if not self._pieces.empty():
            self._pieces.get_nowait()

    async def _take(self, piece: bytes) -> None:
        if not self._is_closed:
            await self._pieces.put(piece)
        if self._is_closed:
            raise ConnectionResetError
