"""A read-only connection to PostgreSQL, MySQL or MariaDB, through their libraries' common interface (DB-API 2.0).

All values are text, as the server writes them. Columns whose type has a time zone are read in UTC, with the offset
``+00``; other times are as the platform stored them. Each query is a read-only transaction of its own.

Nothing outlasts that transaction, neither a setting nor a prepared statement: a pooler such as PgBouncer passes the
server's connection on to other clients, among them the platform that writes the CDRs.
"""

import os
import socket
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from ledger.errors import ConfigError, LedgerError
from ledgerd.base.runtime.keyfile import read_small_file
from ledgerd.base.tables.encodings import decode_lenient
from ledgerd.cdr.databases.address import DatabaseAddress
from ledgerd.client.tls import incomplete_certificate_hint, make_tls_context

CONNECT_S: Final = 10
QUERY_TIMEOUT_S: Final = 60
"""The longest time for a query, in seconds. Each query reads a thousand rows by an index, so it should be fast."""
SILENCE_S: Final = QUERY_TIMEOUT_S + 5
"""How long the client waits for a response. It is longer, so that a server that still works reports its own timeout."""
MYSQL_TIMESTAMP: Final = 7
"""The number of the column type TIMESTAMP in MySQL's protocol. Its values are moments, which are read in UTC."""
MYSQL_OPTIONS: Final = "~/.my.cnf"
MYSQL_SOCKETS: Final = ("/run/mysqld/mysqld.sock", "/var/lib/mysql/mysql.sock")
POSTGRESQL_SOCKETS: Final = ("/var/run/postgresql",)
"""The folders in which distributions have PostgreSQL's socket. /tmp is not searched: anybody could offer a socket there
and get the password."""
NO_TIME: Final = "0000-00-00"
"""The beginning of the value that MySQL stores for a missing time."""
_POSTGRESQL_SETTINGS: Final = (
    "SET TRANSACTION READ ONLY",
    # PgBouncer would pass a name from the login on to clients that have none.
    "SET LOCAL application_name = 'ledger-agent'",
    "SET LOCAL TimeZone = 'UTC'",
    "SET LOCAL DateStyle = 'ISO'",
    f"SET LOCAL statement_timeout = '{QUERY_TIMEOUT_S}s'",
    # This makes PostgreSQL read rows by an index, even before the table has statistics.
    "SET LOCAL enable_seqscan = off",
    "SET LOCAL enable_bitmapscan = off",
)

Row = tuple[str | None, ...]


class DatabaseFailed(LedgerError):
    """The database cannot be reached, or refuses a query."""

    code = "database-failed"


class Session:
    """A connection to a database, for one thread at a time."""

    def __init__(self, address: DatabaseAddress) -> None:
        """Connect. Raises DatabaseFailed, or ConfigError if the client library is not installed."""
        self.address = address
        self.is_mysql = address.kind == "mysql"
        with self._translate_errors():
            self._connection = _connect_mysql(address) if self.is_mysql else _connect_postgresql(address)
            # A copy, because the library may close its own descriptor, whose number is then reused.
            self._socket = None if self.is_mysql else socket.socket(fileno=os.dup(self._connection.fileno()))

    def query(self, sql: str, values: Sequence[object] = ()) -> list[Row]:
        """Return the rows of a query. Raises DatabaseFailed, after which the session cannot be used any more."""
        run = _run_in_mysql if self.is_mysql else _run_in_postgresql
        with self._translate_errors(), self._deadline(), run(self._connection, sql, tuple(values)) as cursor:
            moments = {
                place
                for place, column in enumerate(cursor.description or ())
                if self.is_mysql and column[1] == MYSQL_TIMESTAMP
            }
            return [
                tuple(_as_text(cell, place in moments) for place, cell in enumerate(row)) for row in cursor.fetchall()
            ]

    def quote(self, name: str) -> str:
        """Return the name of a table or column quoted for SQL."""
        mark = "`" if self.is_mysql else '"'
        return mark + name.replace(mark, mark * 2).replace("%", "%%") + mark

    def text_expression(self, column: str) -> str:
        """Return the SQL expression for a column's value as text."""
        return self.quote(column) if self.is_mysql else f"{self.quote(column)}::text"

    def close(self) -> None:
        """Close the connection."""
        if self._socket is not None:
            self._socket.close()
        self._connection.close()

    @contextmanager
    def _deadline(self) -> Iterator[None]:
        """Raise DatabaseFailed if PostgreSQL does not respond in time. MySQL's library has such a timeout of its own.

        The server enforces ``statement_timeout``, and a pooler or load balancer answers TCP's keep-alives, so neither
        helps when the server behind it is gone. Shutting the socket down ends the library's wait.
        """
        link = self._socket
        if link is None:
            yield
            return
        expired = threading.Event()

        def disconnect() -> None:
            expired.set()
            with suppress(OSError):
                link.shutdown(socket.SHUT_RDWR)

        timer = threading.Timer(SILENCE_S, disconnect)
        timer.daemon = True
        timer.start()
        try:
            yield
        except Exception as error:
            if expired.is_set():
                what = f"the database did not respond within {SILENCE_S} s"
                raise DatabaseFailed(what, where=str(self.address)) from error
            raise
        finally:
            timer.cancel()

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Raise errors of the client library as DatabaseFailed with the server's message, which has no password."""
        try:
            yield
        except LedgerError:
            raise
        except Exception as error:
            words = " ".join(str(error.args[-1] if error.args else type(error).__name__).split())
            raise DatabaseFailed(
                "the database query failed",
                where=str(self.address),
                actual=words,
                hint=incomplete_certificate_hint(words, "ca_file"),
            ) from error


@contextmanager
def _run_in_postgresql(connection: Any, sql: str, values: tuple[object, ...]) -> Iterator[Any]:
    """Yield a cursor with the result of a query."""
    with connection.cursor() as cursor:
        # The statements of one message are one transaction, which the server ends even if the client has gone.
        cursor.execute("; ".join((*_POSTGRESQL_SETTINGS, sql)), values)
        for _ in _POSTGRESQL_SETTINGS:
            cursor.nextset()
        yield cursor


@contextmanager
def _run_in_mysql(connection: Any, sql: str, values: tuple[object, ...]) -> Iterator[Any]:
    """Yield a cursor with the result of a query.

    MySQL has no settings that end with a transaction, so the time zone is put back within it, while no pooler can pass
    the connection on.
    """
    with connection.cursor() as cursor:
        cursor.execute("START TRANSACTION READ ONLY")
        cursor.execute("SELECT @@session.time_zone")
        (zone,) = cursor.fetchone()

        def end() -> None:
            cursor.execute("SET time_zone = %s", (zone,))
            cursor.execute("COMMIT")

        try:
            cursor.execute("SET time_zone = '+00:00'")
            cursor.execute(sql, values)
            yield cursor
        except Exception:
            # If the connection is lost, the first error says why.
            with suppress(Exception):
                end()
            raise
        end()


def _as_text(cell: Any, is_moment: bool) -> str | None:
    """Return a cell as text, None for null and for MySQL's date of zeros. ``is_moment``: the cell is a time in UTC."""
    if cell is None:
        return None
    text = decode_lenient(bytes(cell)) if isinstance(cell, bytes | bytearray | memoryview) else str(cell)
    if text.startswith(NO_TIME):
        return None
    return f"{text}+00:00" if is_moment else text


def _connect_postgresql(address: DatabaseAddress) -> Any:
    try:
        import psycopg
    except ImportError:
        raise _missing_library_error("psycopg", address) from None
    options: dict[str, Any] = {
        "host": address.socket or address.host or _first_existing(POSTGRESQL_SOCKETS),
        "port": address.port,
        "user": address.user,
        "password": _password(address),
        "sslrootcert": address.ca_file or ("system" if address.tls else ""),
    }
    # Without a password here the library takes it from PGPASSWORD or ~/.pgpass.
    return psycopg.connect(
        dbname=address.database,
        autocommit=True,
        # This cursor quotes values itself, so that one message can have several statements.
        cursor_factory=psycopg.ClientCursor,
        prepare_threshold=None,
        connect_timeout=CONNECT_S,
        client_encoding="utf8",
        sslmode="verify-full" if address.tls else "prefer",
        **{name: value for name, value in options.items() if value},
    )


def _connect_mysql(address: DatabaseAddress) -> Any:
    try:
        import pymysql
        from pymysql.converters import conversions
    except ImportError:
        raise _missing_library_error("pymysql", address) from None
    password = _password(address) or os.environ.get("MYSQL_PWD", "")
    # Use the Unix socket, as MySQL's own client does: a user of localhost may be refused over TCP.
    is_usual = address.host in {"", "localhost"} and not address.port and not address.tls
    options: dict[str, Any] = {
        "host": address.host,
        "port": address.port,
        "user": address.user,
        "password": password,
        "unix_socket": address.socket or (_first_existing(MYSQL_SOCKETS) if is_usual else ""),
        "read_default_file": "" if password else str(Path(MYSQL_OPTIONS).expanduser()),
    }
    context = make_tls_context(address.ca_file) if address.tls else None
    return pymysql.connect(
        database=address.database,
        # Any other value would change the session's setting.
        autocommit=None,
        connect_timeout=CONNECT_S,
        read_timeout=SILENCE_S,
        write_timeout=SILENCE_S,
        charset="utf8mb4",
        program_name="ledger-agent",
        ssl=context,
        # Without converters for column types, values stay text as the server sent them.
        conv={kind: convert for kind, convert in conversions.items() if not isinstance(kind, int)},
        **{name: value for name, value in options.items() if value},
    )


def _first_existing(places: Sequence[str]) -> str:
    return next((place for place in places if Path(place).exists()), "")


def _password(address: DatabaseAddress) -> str:
    """Return the password from the address's password file, empty if it names none. Raises ConfigError."""
    if not address.password_file:
        return ""
    return decode_lenient(read_small_file(Path(address.password_file), "password")).rstrip("\r\n")


def _missing_library_error(library: str, address: DatabaseAddress) -> ConfigError:
    hint = "In your clone of ledgerd, run: pip install '.[databases]'"
    return ConfigError(f"the {library} library is not installed", where=str(address), hint=hint)
