"""Keeps a request from timing out while its body is still on its way over a slow link.

A write returns once the kernel has the data, which may be long before the server has it. The time limit for the
response therefore restarts whenever the server's machine acknowledges more data. Only Linux reports that.
"""

import http.client
import io
import socket
import struct
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

POLL_S: Final = 0.25
SMALL_BODY_BYTES: Final = 16 * 1024
"""A body of at most this size passes any usable link in time, and needs no watching."""
_BYTES_ACKED: Final = struct.Struct("=120x Q")
"""The field tcpi_bytes_acked of Linux's ``struct tcp_info``."""


def acknowledged_bytes(connection: socket.socket | None) -> int:
    """Return how much the other end has received on a TCP connection; 0 if that is unknown."""
    if connection is not None and sys.platform == "linux":
        with suppress(OSError, struct.error):
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BYTES_ACKED.size)
            return int(_BYTES_ACKED.unpack(info)[0])
    return 0


def send_body(connection: socket.socket, body: bytes) -> None:
    """Send a body. Unlike with ``sendall``, the socket's timeout limits a pause, and not the whole. Raises OSError."""
    rest = memoryview(body)
    while rest:
        rest = rest[_while_progressing(connection, partial(connection.send, rest)) :]


class ResponseAfterUpload(http.client.HTTPResponse):
    """A response that is waited for as long as the request makes progress."""

    def __init__(self, sock: socket.socket, *arguments: Any, **options: Any) -> None:
        super().__init__(sock, *arguments, **options)
        self.fp = io.BufferedReader(_Reader(sock, self.fp))


class _Reader(io.RawIOBase):
    """Replaces a socket's own file, which cannot be read again after a timeout."""

    def __init__(self, connection: socket.socket, file: io.BufferedReader) -> None:
        self._connection = connection
        self._file = file
        """Keeps the socket open until the response has been read."""

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return _while_progressing(self._connection, partial(self._connection.recv_into, buffer))

    def close(self) -> None:
        self._file.close()
        super().close()


def _while_progressing[T](connection: socket.socket, operation: Callable[[], T]) -> T:
    """Return the result of a blocking call. Raises TimeoutError once nothing has moved for the socket's timeout."""
    timeout_s = connection.gettimeout()
    if not timeout_s:
        return operation()
    acknowledged = acknowledged_bytes(connection)
    moved_s = time.monotonic()
    connection.settimeout(min(POLL_S, timeout_s))
    try:
        while True:
            try:
                return operation()
            except TimeoutError as error:
                if (latest := acknowledged_bytes(connection)) != acknowledged:
                    acknowledged = latest
                    moved_s = time.monotonic()
                # With an error number, it is the kernel that has given up.
                if error.errno or time.monotonic() - moved_s >= timeout_s:
                    raise
    finally:
        connection.settimeout(timeout_s)
