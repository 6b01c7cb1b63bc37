"""Connections to DuckDB. Each is a database of its own, with one thread and its own memory limit.

So no query waits for another, or takes the memory that another needs.
"""

import math
import secrets
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ledger.storage.store import Store
from ledgerd.base.tables.sql import RETURN_FREED_MEMORY, open_duckdb, render_sql
from ledgerd.node.api.records.columns import COLUMNS, ENUMERATIONS, make_types_sql
from ledgerd.node.api.records.table.catalogue import Catalogue
from ledgerd.node.api.records.table.snapshot import FileIdentity, Snapshot, TableFile

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

MEMORY_MIB: Final = 128
"""Memory limit of each connection. Statements that need more use the disk, or fail."""
IDLE_S: Final = 10.0
"""A connection that has not been used for this long is closed, which releases its memory."""
INTERRUPT_INTERVAL_S: Final = 0.05

_NO_RECORDS: Final = "(SELECT {} LIMIT 0)".format(
    ", ".join(f'NULL::{"VARCHAR" if name in ENUMERATIONS else kind} AS "{name}"' for name, kind in COLUMNS.items())
)


class TimeLimitExceeded(Exception):
    """A session has reached its deadline, or the table is being closed."""


class Session:
    """One snapshot of the table, and a connection that is opened for the first statement.

    Attributes:
        deadline_s: when statements are interrupted, by ``time.monotonic``.
        files_read: the files that were named in statements.
    """

    def __init__(
        self,
        connect: Callable[[], DuckDBPyConnection],
        catalogue: Catalogue,
        snapshot: Snapshot,
        deadline_s: float,
        *,
        store: Store,
    ) -> None:
        self.store = store
        self.catalogue = catalogue
        self.snapshot = snapshot
        self.deadline_s = deadline_s
        self.files_read: list[TableFile] = []
        self._connect = connect
        self._db: DuckDBPyConnection | None = None
        self._drafts: list[Path] = []
        self._placed: set[str] = set()
        self._ended = threading.Event()
        self._lock = threading.Lock()

    def rows(self, sql: str, parameters: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """Run a statement and return its rows. Raises TimeLimitExceeded, duckdb.Error."""
        if time.monotonic() >= self.deadline_s:
            raise TimeLimitExceeded
        self._db = self._db or self._connect()
        return self._db.execute(sql, parameters).fetchall()

    def source(self, files: Sequence[TableFile]) -> str:
        """Return the SQL that reads files in this order; without files, no records. Raises StoreError for damage."""
        self.catalogue.require_intact(files)
        self.catalogue.find_suspects(files)
        self.files_read += files
        return read_files_sql([self.catalogue.directory / file.name for file in files]) if files else _NO_RECORDS

    def verified_source(self, files: Sequence[TableFile]) -> str:
        """Like ``source``, but verify the checksums first, so that no damage is copied into a new file."""
        for file in files:
            self.catalogue.verify(file)
        return self.source(files)

    def draft(self, suffix: str) -> Path:
        """Return the path for a temporary file, which is deleted when the session ends."""
        self._drafts.append(self.catalogue.scratch_path(suffix))
        return self._drafts[-1]

    def copy(self, select: str, options: str, parameters: Sequence[Any] = ()) -> Path:
        """Write the result of a query to a temporary file. Raises TimeLimitExceeded, duckdb.Error."""
        path = self.draft(".tmp")
        self.rows(render_sql(t"COPY ({select:sql}) TO {path} ({options:sql})"), parameters)
        return path

    def place(self, draft: Path, name: str) -> FileIdentity:
        """Give a complete file its final name. It is deleted if the session fails before committing it."""
        self._placed.add(name)
        return self.catalogue.place(draft, name)

    def interrupt(self) -> None:
        """Make the running statement and all later ones fail, and wait until the session has ended."""
        self.deadline_s = 0.0
        # Repeated, because DuckDB forgets an interruption that arrives just before a statement starts.
        while not self._ended.is_set():
            with self._lock:
                if self._db is not None:
                    self._db.interrupt()
            self._ended.wait(INTERRUPT_INTERVAL_S)

    def end(self, *, has_failed: bool) -> DuckDBPyConnection | None:
        """Delete the temporary files; return the connection, which is not interrupted after this."""
        with self._lock:
            db = self._db
            self._db = None
        if has_failed and self._placed:
            unlisted = self._placed - {file.name for file in self.catalogue.snapshot.files}
            self._drafts += [self.catalogue.directory / name for name in unlisted]
        for path in self._drafts:
            # What is left is deleted at the next start.
            with suppress(OSError):
                path.unlink()
        self._ended.set()
        return db


class Connections:
    """A pool of connections to one table. Thread-safe."""

    def __init__(self, catalogue: Catalogue, store: Store) -> None:
        self._catalogue = catalogue
        self._store = store
        self._lock = threading.Lock()
        self._idle: list[tuple[DuckDBPyConnection, float]] = []
        self._sessions: set[Session] = set()
        self._is_closed = False

    @contextmanager
    def session(self, deadline_s: float = math.inf) -> Iterator[Session]:
        """Yield a session whose statements are interrupted at the deadline. Raises TimeLimitExceeded once closed."""
        with self._catalogue.pinned() as snapshot:
            session = Session(self._take, self._catalogue, snapshot, deadline_s, store=self._store)
            with self._lock:
                if self._is_closed:
                    raise TimeLimitExceeded
                self._sessions.add(session)
            timer = threading.Timer(deadline_s - time.monotonic(), session.interrupt)
            has_failed = True
            try:
                if deadline_s < math.inf:
                    timer.start()
                yield session
                has_failed = False
            finally:
                timer.cancel()
                self._release(session, has_failed=has_failed)

    def _take(self) -> DuckDBPyConnection:
        with self._lock:
            if self._idle:
                return self._idle.pop()[0]
        return _connect(self._catalogue.directory / "scratch")

    def _release(self, session: Session, *, has_failed: bool) -> None:
        db = session.end(has_failed=has_failed)
        with self._lock:
            self._sessions.remove(session)
            if db is not None and not has_failed and not self._is_closed:
                self._idle.append((db, time.monotonic()))
                return
        if db is not None:
            db.close()

    def close_idle(self, idle_s: float) -> None:
        """Close the connections that have not been used for this long."""
        with self._lock:
            limit_s = time.monotonic() - idle_s
            expired = [db for db, used_s in self._idle if used_s <= limit_s]
            self._idle = [(db, used_s) for db, used_s in self._idle if used_s > limit_s]
        for db in expired:
            db.close()

    def close(self) -> None:
        """Interrupt all sessions, wait until they have ended, and close all connections."""
        with self._lock:
            self._is_closed = True
            sessions = list(self._sessions)
        for session in sessions:
            session.interrupt()
        self.close_idle(0.0)


def read_files_sql(paths: Sequence[Path]) -> str:
    """Return the SQL that reads Parquet files in this order."""
    return render_sql(t"read_parquet([{paths}], hive_partitioning = false)")


def _connect(scratch: Path) -> DuckDBPyConnection:
    db = open_duckdb(
        memory_mib=MEMORY_MIB,
        threads=1,
        spill_directory=scratch / secrets.token_hex(8),
        settings={**RETURN_FREED_MEMORY, "autoload_known_extensions": False},
    )
    db.execute(make_types_sql())
    return db
