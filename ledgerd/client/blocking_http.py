"""Sends the requests of ``Client`` with the standard library's HTTP client. Thread-safe."""

import http.client
import os
import ssl
import weakref
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Final
from urllib.parse import urlsplit

from ledgerd.client import upload_progress
from ledgerd.client.connection_errors import add_certificate, no_answer_error, tls_context
from ledgerd.client.default_tokens import default_token_for
from ledgerd.client.errors import NodeError
from ledgerd.client.node_requests import Answer, Request, response_error
from ledgerd.client.tls import pinned_context

IDLE_MAX: Final = 8
"""Maximum number of idle connections that stay open for the next requests."""
PROBLEM_BYTES_MAX: Final = 1 << 20
PIECE_BYTES: Final = 1 << 18

Idle = deque[tuple[str, http.client.HTTPConnection]]


class BlockingHttp:
    """Sends requests to nodes over connections that stay open."""

    def __init__(self, token: str, *, timeout_s: float, ca_file: str | os.PathLike[str] | None = None) -> None:
        """Prepare without connecting. Raises WrongArgument if ``ca_file`` has no certificates."""
        self._token = token
        self._timeout_s = timeout_s
        self._ca_file = ca_file
        if ca_file:
            _ = self._tls
        self._idle: Idle = deque()
        self._process = os.getpid()
        self._finalizer = weakref.finalize(self, _close_connections, self._idle)

    def ask(self, url: str, request: Request) -> Answer:
        """Return the answer of the node at ``url``. Raises NoAnswer."""
        connection, response = self._send(url, request, self._timeout_s)
        try:
            body = response.read(request.bytes_max)
            if response.length and len(body) < request.bytes_max:
                # If a size is given, http.client does not report an incomplete answer.
                raise http.client.IncompleteRead(body, response.length)
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise add_certificate(no_answer_error(error, url, self._timeout_s)) from None
        # After a partial read, the rest of the answer is still in the connection.
        is_free = response.isclosed() and not response.will_close
        if is_free and len(self._idle) < IDLE_MAX:
            self._idle.append((url, connection))
        else:
            connection.close()
        return Answer(url, response.status, body, response.headers.get("Retry-After", ""))

    @contextmanager
    def lines(self, url: str, request: Request, silence_s: float) -> Iterator[Iterator[bytes]]:
        """Request an answer without end, such as a node's events; the context manager returns an iterator of its lines.

        Raises NodeError, or NoAnswer if the connection breaks or no data arrives for ``silence_s``.
        """
        with self._stream(url, request, silence_s) as response:
            yield iter(response.readline, b"")

    @contextmanager
    def pieces(self, url: str, request: Request, silence_s: float) -> Iterator[Iterator[bytes]]:
        """Request a long answer; the context manager returns an iterator of its bytes, in pieces as they arrive.

        Raises the same errors as ``lines``.
        """
        with self._stream(url, request, silence_s) as response:
            # Not ``read``, which loses the data before a break of the connection.
            yield iter(lambda: response.read1(PIECE_BYTES), b"")

    @contextmanager
    def _stream(self, url: str, request: Request, silence_s: float) -> Iterator[http.client.HTTPResponse]:
        silence_s = max(silence_s, self._timeout_s)
        connection, response = self._send(url, request, silence_s)
        try:
            if response.status != 200:
                raise response_error(response.status, response.read(PROBLEM_BYTES_MAX), url + request.path)
            yield response
        except (OSError, http.client.HTTPException) as error:
            if isinstance(error, NodeError):
                raise
            raise add_certificate(no_answer_error(error, url, silence_s)) from None
        finally:
            connection.close()

    def close(self) -> None:
        """Close the connections. The next request opens new ones."""
        _close_connections(self._idle)

    def _send(
        self, url: str, request: Request, timeout_s: float
    ) -> tuple[http.client.HTTPConnection, http.client.HTTPResponse]:
        """Return the connection and the beginning of the answer. Raises NoAnswer."""
        idle = self._take_idle_connection(url)
        if idle is not None:
            try:
                return idle, self._send_request(idle, url, request, timeout_s)
            except TimeoutError as error:
                idle.close()
                raise add_certificate(no_answer_error(error, url, timeout_s)) from None
            except OSError, http.client.HTTPException:
                # The node closed it, or was restarted: a new connection may work.
                idle.close()
        connection = self._new_connection(url, timeout_s)
        try:
            return connection, self._send_request(connection, url, request, timeout_s)
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise add_certificate(no_answer_error(error, url, timeout_s)) from None

    def _send_request(
        self, connection: http.client.HTTPConnection, url: str, request: Request, timeout_s: float
    ) -> http.client.HTTPResponse:
        if connection.sock is not None:
            connection.sock.settimeout(timeout_s)
        headers = {"Accept": request.accept} | ({"Prefer": request.prefer} if request.prefer else {})
        if request.body is not None:
            headers["Content-Type"] = request.content_type
        if token := self._token or default_token_for(url):
            headers["Authorization"] = f"Bearer {token}"
        path = urlsplit(url).path.rstrip("/") + request.path
        if request.body is None or len(request.body) <= upload_progress.SMALL_BODY_BYTES:
            connection.response_class = http.client.HTTPResponse
            connection.request(request.method, path, request.body, headers)
        else:
            connection.response_class = upload_progress.ResponseAfterUpload
            connection.request(request.method, path, None, {**headers, "Content-Length": str(len(request.body))})
            upload_progress.send_body(connection.sock, request.body)
        return connection.getresponse()

    def _new_connection(self, url: str, timeout_s: float) -> http.client.HTTPConnection:
        parts = urlsplit(url)
        if parts.scheme == "https":
            context = pinned_context(url) or self._tls
            return http.client.HTTPSConnection(parts.hostname or "", parts.port, timeout=timeout_s, context=context)
        return http.client.HTTPConnection(parts.hostname or "", parts.port, timeout=timeout_s)

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        return tls_context(self._ca_file)

    def _take_idle_connection(self, url: str) -> http.client.HTTPConnection | None:
        if self._process != os.getpid():
            # After a fork, the connections still belong to the parent process.
            self._idle.clear()
            self._process = os.getpid()
        for _ in range(len(self._idle)):
            try:
                idle_url, connection = self._idle.popleft()
            except IndexError:
                return None
            if idle_url == url:
                return connection
            self._idle.append((idle_url, connection))
        return None


def _close_connections(idle: Idle) -> None:
    while idle:
        idle.pop()[1].close()
