"""A client's connection to the HTTP server, without a socket."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from ledger.errors import LedgerError
from ledgerd.base.http.errors import ApiError
from ledgerd.base.http.http_server import HttpServer, _Connection
from ledgerd.base.http.messages import Head, Reply

BODY_BYTES_MAX = 100


class Echo:
    """Answers with what it got: at once, or when told to."""

    body_bytes_max = BODY_BYTES_MAX

    def __init__(self) -> None:
        self.is_slow = False
        self.heads: list[Head] = []
        self.later: list[tuple[bytes, Callable[[Reply], None]]] = []

    def check_head(self, head: Head) -> None:
        self.heads.append(head)
        if head.path == b"/forbidden":
            raise ApiError("not this one", where="path")

    def handle(self, head: Head, body: bytes, answer: Callable[[Reply], None], _client: str = "") -> None:
        if self.is_slow:
            self.later.append((body, answer))
        else:
            answer(Reply(200, head.path + b" " + body, b"text/plain"))

    def reply_to(self, error: LedgerError) -> Reply:
        return Reply(getattr(error, "status", 500), error.sentence().encode())


class Pipe:
    """The transport of one connection."""

    def __init__(self) -> None:
        self.written = b""
        self.is_closed = self.is_ended = self.is_aborted = False
        self.is_reading = True
        self.unsent = 0

    def write(self, data: bytes) -> None:
        self.written += data

    def close(self) -> None:
        self.is_closed = True

    def abort(self) -> None:
        self.is_closed = self.is_aborted = True

    def get_write_buffer_size(self) -> int:
        return self.unsent

    def get_extra_info(self, name: str) -> Any:
        return {"peername": ("192.0.2.1", 49152), "sslcontext": None}[name]

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self.is_ended = True

    def pause_reading(self) -> None:
        assert self.is_reading
        self.is_reading = False

    def resume_reading(self) -> None:
        assert not self.is_reading
        self.is_reading = True

    @property
    def answers(self) -> list[tuple[int, str]]:
        """Return status and body of what was written."""
        found, rest = [], self.written
        while rest:
            head, _, rest = rest.partition(b"\r\n\r\n")
            length = int(head.partition(b"Content-Length: ")[2].split(b"\r\n")[0]) if b"Content-Length" in head else 0
            found.append((int(head.split()[1]), rest[:length].decode()))
            rest = rest[length:]
        return found


class Peer:
    """A connection to a server over an echo."""

    def __init__(self) -> None:
        self.echo = Echo()
        self.server = HttpServer(self.echo)
        self.connection, self.pipe = self.connect()

    def connect(self) -> tuple[_Connection, Pipe]:
        connection, pipe = _Connection(self.server), Pipe()
        connection.connection_made(cast("Any", pipe))
        return connection, pipe

    def send(self, *parts: bytes) -> list[tuple[int, str]]:
        for part in parts:
            self.connection.data_received(part)
        return self.pipe.answers


def post(body: bytes, path: str = "/a", *headers: str) -> bytes:
    lines = (f"POST {path} HTTP/1.1", "Host: x", f"Content-Length: {len(body)}", *headers)
    return "".join(f"{line}\r\n" for line in lines).encode() + b"\r\n" + body
