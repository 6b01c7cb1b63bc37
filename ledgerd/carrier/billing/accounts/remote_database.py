"""Lets commands query the database of a running service, so that they need no copy of it.

A connection to the service's socket becomes one read-only transaction. Requests are lines of JSON, and responses are
MessagePack behind their length.

Source: docs/operate/settlement-service.md, "The tables".
"""

import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from datetime import date, datetime
from decimal import Decimal
from typing import IO, Any, Final, Self

import msgspec

from ledger.errors import StoreError
from ledgerd.carrier.billing.legs.call_database import DatabaseReader, QueryCursor

_LENGTH_BYTES: Final = 4
_PARSERS: Final[dict[str, Callable[[str], Any]]] = {
    "DECIMAL": Decimal,
    "TIMESTAMP": datetime.fromisoformat,
    "DATE": date.fromisoformat,
}
"""For the types of columns whose values are sent as strings."""


class _Request(msgspec.Struct, frozen=True):
    """Starts a query, or without one asks for its next rows."""

    query: str = ""
    values: list[Any] | dict[str, Any] = []
    rows: int = 0
    """Maximum number of rows; 0: all."""


class _Response(msgspec.Struct, frozen=True):
    rows: list[tuple[Any, ...]] = []
    columns: list[tuple[str, str]] = []
    """Name and type of each."""
    error: str = ""


def serve_queries(
    connection: socket.socket, requests: IO[bytes], tables: DatabaseReader, find_refusal: Callable[[], str] = str
) -> None:
    """Answer queries until the client closes the connection. All see the database as it is now. Raises OSError.

    find_refusal: returns why the client must not see the snapshot that was just taken; empty if it may.
    """
    import duckdb

    # The service may close the database at any time, when it stops.
    with suppress(duckdb.Error), tables.snapshot() as snapshot, snapshot.cursor() as cursor:
        refusal = find_refusal()
        for line in requests:
            try:
                request = msgspec.json.decode(line, type=_Request)
                response = _Response(error=refusal) if refusal else _answer(cursor, request)
            except (duckdb.Error, msgspec.DecodeError) as error:
                response = _Response(error=str(error).partition("\n")[0])
            data = msgspec.msgpack.encode(response)
            connection.sendall(len(data).to_bytes(_LENGTH_BYTES) + data)


def _answer(cursor: Any, request: _Request) -> _Response:
    import duckdb

    if not request.query:
        return _Response(cursor.fetchmany(request.rows) if request.rows else cursor.fetchall())
    if [statement.type for statement in cursor.extract_statements(request.query)] != [duckdb.StatementType.SELECT]:
        return _Response(error="only a single SELECT statement is allowed")
    cursor.execute(request.query, request.values)
    return _Response(columns=[(name, str(kind)) for name, kind, *_ in cursor.description])


class _RemoteCursor:
    """A ``QueryCursor`` on a connection to the service. A result is fetched whole, or in parts of one size.

    Its methods raise StoreError.
    """

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._responses = connection.makefile("rb")
        self.description: Sequence[tuple[Any, ...]] = []
        self._is_reading_ahead = False

    def execute(self, query: str, parameters: Sequence[Any] | Mapping[str, Any] = (), /) -> Self:
        values = dict(parameters) if isinstance(parameters, Mapping) else list(parameters)
        if self._is_reading_ahead:
            self._receive()
        self._send(_Request(query, values))
        self.description = self._receive().columns
        return self

    def fetchall(self) -> list[Any]:
        return self.fetchmany(0)

    def fetchmany(self, size: int, /) -> list[Any]:
        if not self._is_reading_ahead:
            self._send(_Request(rows=size))
        rows = self._receive().rows
        if size and rows:
            # The service reads the next rows while the command works on these.
            self._send(_Request(rows=size))
            self._is_reading_ahead = True
        parsers = [_PARSERS.get(kind.partition("(")[0]) for _, kind in self.description]
        if not any(parsers):
            return rows
        return [
            tuple(
                parse(value) if parse and value is not None else value
                for parse, value in zip(parsers, row, strict=True)
            )
            for row in rows
        ]

    def _send(self, request: _Request) -> None:
        # A lost connection shows in the response.
        with suppress(OSError):
            self._connection.sendall(msgspec.json.encode(request) + b"\n")

    def _receive(self) -> _Response:
        self._is_reading_ahead = False
        try:
            size = int.from_bytes(self._responses.read(_LENGTH_BYTES))
            response = msgspec.msgpack.decode(self._responses.read(size), type=_Response)
        except OSError, msgspec.DecodeError:
            raise StoreError("lost the connection to the settlement service", hint="Check its log, and retry") from None
        if response.error:
            raise StoreError(f"cannot read the settlement database: {response.error}")
        return response

    def close(self) -> None:
        self._responses.close()
        self._connection.close()


class RemoteReader(DatabaseReader):
    """Reads the database of a running service."""

    def __init__(self, connect: Callable[[], socket.socket]) -> None:
        """connect: returns a new connection on which the service answers queries."""
        super().__init__()
        self._connect = connect

    def cursor(self) -> AbstractContextManager[QueryCursor]:
        """Return a connection for one query."""
        return closing(_RemoteCursor(self._connect()))

    @contextmanager
    def _begin(self) -> Iterator[QueryCursor]:
        with self.cursor() as cursor:
            # The service has begun the transaction once it answers.
            yield cursor.execute("FROM book.about")
