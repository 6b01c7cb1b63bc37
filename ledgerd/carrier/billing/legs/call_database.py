"""Opens, reads and writes the settlement database: the DuckDB file with the matched and priced calls of one chain.

``database_schema`` has its tables. The file is always attached under the name ``book``, so queries say ``book.about``.
Its calls are derived from the chain, and the service rebuilds the file if it is missing.

The classes, from the most general:

- ``DatabaseReader`` has the queries and their cache, for any kind of connection.
- ``LocalReader`` reads a file that this process has open, and can copy it.
- ``CallDatabase`` is the one writer. It creates the file, and keeps track of which days have changed.

DuckDB lets no other process read a file that is open for writing. Commands therefore query a running service through a
socket, and analysts get a copy (``copy_to``). Reopening the file for each step was rejected, because an analyst who
left a program open would block the service.

The ordinary case is that the service adds the calls of new blocks:

1. It begins a ``transaction``, and writes the calls together with the height of the last block.
2. For each day whose calls change, ``reopen_days`` deletes the stored sums.
3. The commit discards the cached query results, and raises the version of each of these days.

A day is *closed* here if its sums are stored in the table ``closed_day``, so that its calls need not be read. That
says nothing about statements. An *own account* is that of a partner without ledgerd; its calls are in the table
``leg``.

Invariants:

- The calls and the position in the chain change in one transaction, so after a crash the service continues where it
  stopped.
- A day's stored sums are deleted in the transaction that changes its calls.
- A cached result is not reused after a commit, except by a ``snapshot`` that began before it.
- Other threads never see a result from an open transaction.

DuckDB leaves deleted data in its file. To erase it, the file is replaced with a copy (``_compact``).
"""

import shutil
import tempfile
import time
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from pathlib import Path
from threading import Event, Lock, get_ident
from time import sleep
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, cast

from ledger.errors import ConfigError, StoreError, StoreLocked
from ledger.storage.durable_files import is_present, sync_directory
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.tables.sql import open_duckdb, render_sql
from ledgerd.carrier.billing.legs import leg_table
from ledgerd.carrier.billing.legs.damaged_database import (
    DAMAGED_SUFFIX,
    first_line,
    is_damage,
    is_locked,
    refuse_newer_format,
)
from ledgerd.carrier.billing.legs.database_schema import (
    ACCOUNTS_SINCE_FORMAT,
    COMPRESSION,
    EARLIER_FACTS,
    FORMAT_VERSION,
    PUBLIC_COLUMNS,
    SCHEMA,
    TO_LEGS,
    VIEWS,
    compress_references,
    our_legs_sql,
)
from ledgerd.carrier.billing.legs.duplicates import DuplicateFinder
from ledgerd.carrier.billing.legs.leg_facts import FACTS_TYPE

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

ConvertDatabase = Callable[["DuckDBPyConnection", int], None]
"""Brings the database ``book`` from a format to the present one."""
MEMORY_MIB: Final = 384
"""The memory limit of each DuckDB instance."""
IDLE_MEMORY_MIB: Final = 8
"""The size to which ``CallDatabase.release_memory`` shrinks DuckDB's cache."""
CLOSE_RETRIES: Final = 200
"""How often closing is tried while other threads run queries, with a pause of ``CLOSE_RETRY_S`` each time."""
CLOSE_RETRY_S: Final = 0.05
BATCH_ROWS: Final = 1_024
"""The number of rows that ``fetch_batches`` yields at a time."""
FILE_NAME: Final = "calls.duckdb"
KEYS_SUFFIX: Final = ".index"
"""The suffix of the SQLite file beside the database by which duplicates are found."""
_DEFINITIONS_SQL: Final = "SELECT sql FROM duckdb_tables() WHERE database_name = 'book'"
_VIEW_DEFINITIONS_SQL: Final = "SELECT sql FROM duckdb_views() WHERE database_name = 'book'"
_LEG_COLUMNS_SQL: Final = "SELECT column_name FROM duckdb_columns() WHERE database_name = 'book' AND table_name = 'leg'"
LOG_SIZE: Final = "16MiB"
"""DuckDB's default for the size of the write-ahead log at which it makes a checkpoint."""
DEFERRED_LOG_SIZE: Final = "4GiB"
"""The size of the write-ahead log at which even a deferred checkpoint is made."""
BLOCK_BYTES: Final = 65_536
"""The block size of a new file. With DuckDB's default, each table takes 256 kB; in smaller blocks than these, DuckDB
does not pack integers."""
COPY_STORAGE_VERSION: Final = "v1.0.0"
"""The format of copies. DuckDB 1.1 and later can open them."""
FOREVER_MS: Final = 9_000_000_000_000
"""A time later than that of any call, for ranges without an end."""
SYNC_POLL_S: Final = 0.05
"""How often ``wait_until_synced`` checks the database."""


class ReadPosition(NamedTuple):
    """The last block whose records were added to the database."""

    height: int
    time_ms: int
    last_id: int
    """The last ``id`` in the table ``record``."""


class StoredDay(NamedTuple):
    """A row of the table ``closed_day``, whose values ``call_sums`` encodes."""

    day: int
    sums: bytes
    fingerprints: bytes


class QueryCursor(Protocol):
    """The part of a DuckDB connection that readers use."""

    @property
    def description(self) -> Sequence[tuple[Any, ...]]:
        """Return the columns of the last query, each with its name first."""

    def execute(self, query: str, parameters: Sequence[Any] | Mapping[str, Any] = (), /) -> QueryCursor:
        """Start a query."""

    def fetchall(self) -> list[Any]:
        """Return all remaining rows."""

    def fetchmany(self, size: int, /) -> list[Any]:
        """Return the next rows."""


class DatabaseReader(ABC):
    """Reads the database of ``ledger-settle run``, which is attached as ``book``. Any thread can use it.

    Attributes:
        as_of_height: for a command, the final block when it began, for which it has already waited; otherwise None.
        awaited: an event that a reader sets while it waits for blocks, so that the writer does not delay them.
    """

    def __init__(self) -> None:
        self.as_of_height: int | None = None
        self.awaited = Event()
        self._is_current_format = False
        self._cached: dict[Hashable, Any] | None = None
        """The results of ``remember``; None if this reader cannot tell when the database changes."""
        self._cached_by_snapshots: dict[Hashable, Any] | None = None
        """The results that all snapshots of the present contents share. It is also None during a commit."""

    @abstractmethod
    def cursor(self) -> AbstractContextManager[QueryCursor]:
        """Return a connection for one query."""

    @contextmanager
    def _begin(self) -> Iterator[QueryCursor]:
        """Yield a connection with an open transaction. It has read from the file, which fixes what it sees."""
        with self.cursor() as cursor:
            yield cursor.execute("BEGIN; FROM book.about")

    def read_position(self) -> ReadPosition:
        """Return the last block that was read."""
        return ReadPosition(*self.fetch_cached("SELECT height, time_ms, last_id FROM book.about")[0])

    @property
    def is_current_format(self) -> bool:
        """Return False for a database whose format cannot be read until the service has upgraded it."""
        if not self._is_current_format:
            formats = self.fetch_rows("SELECT format FROM book.about")
            self._is_current_format = any(ACCOUNTS_SINCE_FORMAT <= number <= FORMAT_VERSION for (number,) in formats)
        return self._is_current_format

    @property
    def has_legs(self) -> bool:
        """Whether the database has own accounts, whose calls are in the table ``leg``."""
        return bool(self._leg_columns)

    @property
    def _leg_columns(self) -> set[str]:
        return {name for (name,) in self.fetch_cached(_LEG_COLUMNS_SQL)}

    @property
    def legs_sql(self) -> str:
        """A subquery of our sides of calls, whether or not they have the partner's record."""
        if "tx" in self._leg_columns:
            legs = leg_table.LEGS
        else:
            # The database has no table ``leg``, or has it in an earlier form.
            (format_number,) = self.fetch_cached("SELECT format FROM book.about")[0]
            legs = our_legs_sql(format_number)

        # The database of a closed chain is not upgraded, so its column ``facts`` may lack the newer fields.
        has_earlier_facts = self.fetch_cached(EARLIER_FACTS)
        return f"(SELECT * REPLACE (facts::{FACTS_TYPE} AS facts) FROM {legs})" if has_earlier_facts else legs

    def wait_until_synced(self, height: int, timeout_s: float) -> bool:
        """Return whether the calls reflect all records and messages up to a block; wait for that if necessary."""
        deadline_s = time.monotonic() + timeout_s
        while not self._is_synced(height):
            if time.monotonic() >= deadline_s:
                return False
            self.awaited.set()
            time.sleep(SYNC_POLL_S)
        return True

    def _is_synced(self, height: int) -> bool:
        query = "SELECT synced_height FROM book.about WHERE synced_height IS NOT NULL AND reread_height IS NULL"
        return self.is_current_format and any(synced >= height for (synced,) in self.fetch_cached(query))

    @contextmanager
    def snapshot(self) -> Iterator[DatabaseReader]:
        """Yield a reader for one thread, all of whose queries see the database as it is now."""
        shared = self._cached_by_snapshots
        with self._begin() as cursor:
            # If a commit has begun meanwhile, it is not known on which side of it this snapshot is.
            # It then gets a cache of its own.
            is_unchanged = shared is self._cached_by_snapshots
            cached = shared if shared is not None and is_unchanged else {}
            yield _Snapshot(cursor, cached, is_current_format=self._is_current_format)

    def fetch_rows(self, query: str, values: Sequence[Any] | Mapping[str, Any] = ()) -> list[Any]:
        """Return the result of a query."""
        with self.cursor() as cursor:
            return cursor.execute(query, values).fetchall()

    def remember[T](self, key: Hashable, read: Callable[[], T]) -> T:
        """Return the result of ``read``, and reuse it until the database changes. Callers must not modify it."""
        # The writer replaces the cache after each commit, so a result that is outdated by then is discarded with it.
        cached = self._cached
        if cached is None:
            return read()
        if key not in cached:
            cached[key] = read()
        return cast("T", cached[key])

    def fetch_cached(self, query: str, *values: str | int) -> Sequence[Any]:
        """Return a small result, and reuse it until the database changes: even a trivial query takes a millisecond."""
        return self.remember((query, *values), lambda: self.fetch_rows(query, values))

    def fetch_by_partner(self, query: str) -> Mapping[str, Sequence[Any]]:
        """Return the rows of a small result by its first column, the partner; reused as in ``fetch_cached``."""

        def read() -> Mapping[str, Sequence[Any]]:
            grouped = defaultdict[str, list[Any]](list)
            for row in self.fetch_rows(query):
                partner = row[0]
                grouped[partner].append(row[1:])
            return dict(grouped)

        return self.remember(("by partner", query), read)

    def fetch_batches(self, query: str, values: Sequence[Any] | Mapping[str, Any] = ()) -> Iterator[list[Any]]:
        """Yield the result of a query in parts. A snapshot cannot run other queries meanwhile."""
        with self.cursor() as cursor:
            cursor.execute(query, values)
            while rows := cursor.fetchmany(BATCH_ROWS):
                yield rows

    def differences(
        self, after_ms: int = 0, until_ms: int = FOREVER_MS, *, partner: str = "", limit: int = 0
    ) -> list[dict[str, Any]]:
        """Return the differing calls that were found after ``after_ms`` and until ``until_ms``, the earliest first.

        partner: the partner whose calls to return; empty for all partners.
        limit: the most calls to return, of which the latest are chosen; 0 for no limit.
        """
        ((wait_ms,),) = self.fetch_rows("SELECT wait_ms FROM book.about")
        # ``arrived_ms`` is a stored column, so this condition lets DuckDB skip the older rows.
        arrived = t"AND arrived_ms > {after_ms - wait_ms}" if self.is_current_format else t""
        query = t"""SELECT {PUBLIC_COLUMNS:sql} FROM book.call_row WHERE found_ms > ? AND found_ms <= ? {arrived}
                AND outcome NOT IN ('matched', 'waiting') AND (? = '' OR partner = ?)
            ORDER BY found DESC, start DESC, partner, record_ours, record_theirs
            {t"LIMIT {limit}" if limit else t""}"""
        latest_first = self.fetch_dicts(render_sql(query), [after_ms, until_ms, partner, partner])
        return latest_first[::-1]

    def fetch_dicts(self, query: str, values: list[Any]) -> list[dict[str, Any]]:
        """Return the result of a query, a dictionary for each row."""
        with self.cursor() as cursor:
            result = cursor.execute(query, values)
            names = [name for name, *_ in result.description]
            rows = result.fetchall()
        return [{name: _with_zone(value) for name, value in zip(names, row, strict=True)} for row in rows]


class _Snapshot(DatabaseReader):
    """Runs all queries in the transaction of one connection."""

    def __init__(self, cursor: QueryCursor, cached: dict[Hashable, Any], *, is_current_format: bool) -> None:
        super().__init__()
        self._cursor = cursor
        self._cached = cached
        self._is_current_format = is_current_format

    def cursor(self) -> AbstractContextManager[QueryCursor]:
        return nullcontext(self._cursor)


class LocalReader(DatabaseReader):
    """Reads a database that this process has open.

    Attributes:
        db: the DuckDB connection.
    """

    def __init__(self, db: DuckDBPyConnection) -> None:
        super().__init__()
        self.db = db
        self._copying = Lock()
        self._copy_cursors: dict[Path, DuckDBPyConnection] = {}
        self._interrupting = Lock()
        """Keeps an interrupt from hitting the DETACH, without which no later copy could be made."""

    def cursor(self) -> AbstractContextManager[DuckDBPyConnection]:
        """Return a connection for one query."""
        return self.db.cursor()

    def copy_to(self, path: Path) -> None:
        """Write a copy of the database that other programs can open. Raises StoreError."""
        import duckdb

        with self._copying, self.cursor() as cursor:
            try:
                self._copy_cursors[path] = cursor
                self._create_empty_copy(path)
                cursor.execute(render_sql(t"ATTACH {path} AS copied"))
                # DETACH leaves the rows in the write-ahead log while any transaction has listed the copy's tables.
                cursor.execute("COPY FROM DATABASE book TO copied (DATA); CHECKPOINT copied")
            except duckdb.Error as error:
                raise StoreError(f"cannot write the database copy: {first_line(error)}", where=str(path)) from None
            finally:
                with self._interrupting:
                    del self._copy_cursors[path]
                with suppress(duckdb.Error):
                    cursor.execute("DETACH copied")

    def interrupt_copy(self, path: Path) -> None:
        """Make ``copy_to`` fail in another thread, if it is executing a statement for this path."""
        import duckdb

        with self._interrupting, suppress(duckdb.Error):
            if (cursor := self._copy_cursors.get(path)) is not None:
                cursor.interrupt()

    def _create_empty_copy(self, path: Path) -> None:
        """Create the tables in a separate instance, because readers prevent a checkpoint after a schema change."""
        import duckdb

        # The table ``leg`` of a file that was not upgraded has other columns, to which the views are adapted.
        leg_views = leg_table.VIEWS if self.has_legs else ""
        if "shift_ms" not in self._leg_columns:
            leg_views = leg_views.replace("leg.shift_ms", "NULL::BIGINT AS shift_ms")
        if "place" in self._leg_columns:
            leg_views = leg_views.replace(leg_table.PLACE, "place")

        # The copy's storage version lacks the compression of record references.
        tables = "".join(definition.replace(COMPRESSION, "") for (definition,) in self.fetch_rows(_DEFINITIONS_SQL))
        with _connect(f"{path}.spill") as db:
            db.execute(render_sql(t"ATTACH {path} AS copied (STORAGE_VERSION {COPY_STORAGE_VERSION})"))
            path.chmod(0o600)
            try:
                db.execute(f"USE copied; BEGIN; {tables} {leg_views} {VIEWS}; COMMIT")
            except duckdb.BinderException:
                # The tables have an earlier format, and fit only the views of that.
                db.execute(f"ROLLBACK; {tables}")
                _create_views(db, [definition for (definition,) in self.fetch_rows(_VIEW_DEFINITIONS_SQL)])
            db.execute("CHECKPOINT")

    def close(self) -> None:
        """Close the database."""
        self.db.close()


def _create_views(db: DuckDBPyConnection, definitions: list[str]) -> None:
    """Create views whose definitions are in any order. One that reads a view which does not exist yet is postponed."""
    import duckdb

    while definitions:
        postponed = []
        for definition in definitions:
            try:
                db.execute(definition)
            except duckdb.CatalogException:
                postponed.append(definition)
                # If a whole round has created nothing, no later one will.
                if postponed == definitions:
                    raise
        definitions = postponed


@contextmanager
def open_read_only(path: Path) -> Iterator[LocalReader]:
    """Open the database of a service that is not running. Raises StoreLocked if it is open elsewhere, StoreError."""
    import duckdb

    with tempfile.TemporaryDirectory(prefix="ledger-settle-") as spill, _connect(spill) as db:
        try:
            db.execute(render_sql(t"ATTACH {path} AS book (READ_ONLY)"))
            # A file that was created just before a crash has no tables.
            db.execute("FROM book.about")
        except duckdb.Error as error:
            if is_locked(error):
                raise StoreLocked("another process has the database open", where=str(path)) from None
            refuse_newer_format(error, path)
            raise StoreError(f"cannot open the settlement database: {first_line(error)}", where=str(path)) from None
        yield LocalReader(db)


@contextmanager
def open_to_erase(path: Path) -> Iterator[DuckDBPyConnection]:
    """Change a database that nothing has open, and remove all traces of what was deleted. Raises StoreError."""
    import duckdb

    # Until the copy replaces the file, the data stays in the original, where a repeated erasure finds it.
    changed = path.with_name(f"{path.name}.erasing")
    try:
        # Move the write-ahead log into the file, so that the copy is complete. A crashed erasure may have left a log.
        with _connect(f"{path}.spill") as db:
            db.execute(render_sql(t"ATTACH {path} AS book; CHECKPOINT book"))
        changed.with_name(f"{changed.name}.wal").unlink(missing_ok=True)
        shutil.copy(path, changed)

        with _connect(f"{path}.spill") as db:
            yield db.execute(render_sql(t"ATTACH {changed} AS book"))

        _compact(changed)
        # A damaged database that was set aside may have the data too.
        path.with_name(path.name + DAMAGED_SUFFIX).unlink(missing_ok=True)
        changed.replace(path)
        sync_directory(path.parent)
    except (duckdb.Error, OSError) as error:
        changed.unlink(missing_ok=True)
        raise StoreError(f"cannot write to the settlement database: {first_line(error)}", where=str(path)) from None


class CallDatabase(LocalReader):
    """The database of ``ledger-settle run``, opened for writing.

    Attributes:
        db: the connection. The file's tables are in ``book``; temporary ones are in memory, and have no prefix.
        wait_ms: how long a record waits for the other carrier's before it counts as a difference.
        damage: the error of a query that found the file damaged; otherwise None.
        needs_dropped_calls: whether an account has to be read again, because a day has changed whose calls were
            *dropped*, that is, deleted with only their sums kept.
    """

    def __init__(
        self, path: Path | None, chain_id: bytes, member_id: str, wait_ms: int, convert: ConvertDatabase | None = None
    ) -> None:
        """Open or create the file. If ``path`` is None, the database is in memory.

        convert: without it, a file of an earlier format is refused.

        Raises StoreLocked if it is open elsewhere, ConfigError if it belongs to another chain or member, StoreError.
        """
        import duckdb

        where = ":memory:" if path is None else str(path)
        super().__init__(_connect(f"{where}.spill"))
        self.wait_ms = wait_ms
        self.needs_dropped_calls = False
        self.damage: Exception | None = None
        self._keys_path = None if path is None else path.with_name(path.name + KEYS_SUFFIX)
        self._duplicates: DuplicateFinder | None = None
        self._cached = {}
        self._cached_by_snapshots = {}

        # What has changed since the database was opened. Each key is a partner and a day.
        self._changed_ms: dict[tuple[str, int], int] = {}
        """When the calls of each open day last changed."""
        self._touched = set[tuple[str, int]]()
        """The days whose calls have changed since the last commit."""
        self._versions = Counter[tuple[str, int]]()
        """How many commits have changed the calls of each day."""
        self._closed: defaultdict[str, set[int]] | None = None
        """The days in the table ``closed_day``, by partner; None until they are read, and after a rollback."""

        # Who is using the database.
        self._cursors: set[DuckDBPyConnection] = set()
        """The connections of the queries that are running."""
        self._cursors_lock = Lock()
        self._writer: int | None = None
        """The ID of the thread that has begun a transaction; None outside transactions."""
        self._is_used = True
        """Whether a query or transaction may have filled DuckDB's cache since it was last released."""

        self._deleted = None if path is None else path.with_name(f"{path.name}.deleted")
        """The path of an empty marker file, which exists while the database file still contains deleted data."""

        try:
            if path is not None and self._deleted is not None and is_present(self._deleted):
                # The marker is removed last, so after a crash the file is compacted again.
                _compact(path)
                self._deleted.unlink()
            options = "" if path is None or is_present(path) else f"(BLOCK_SIZE {BLOCK_BYTES})"
            self.db.execute(render_sql(t"ATTACH {where} AS book {options:sql}"))
            self._create_or_check_tables(where, chain_id.hex(), member_id, convert)
            self.db.execute("UPDATE book.about SET wait_ms = ?", [wait_ms])
        except duckdb.IOException as error:
            self.db.close()
            if is_locked(error):
                hint = "Stop the other settlement service, or close the program that has the file open"
                raise StoreLocked("another process has the database open", where=where, hint=hint) from None
            refuse_newer_format(error, Path(where))
            raise StoreError(f"cannot open the settlement database: {first_line(error)}", where=where) from None
        except duckdb.Error as error:
            self.db.close()
            hint = "Move the file elsewhere; the service then rebuilds it from the chain"
            raise StoreError(
                f"cannot read the settlement database: {first_line(error)}", where=where, hint=hint
            ) from None
        except BaseException:
            self.db.close()
            raise

    def _create_or_check_tables(
        self, where: str, chain_id: str, member_id: str, convert: ConvertDatabase | None
    ) -> None:
        """Create the tables, or check that they are of this chain and member, and have them converted."""
        has_tables = self.db.execute("SELECT 1 FROM duckdb_tables() WHERE database_name = 'book'").fetchall()
        if not has_tables:
            self.db.execute(f"USE book; BEGIN; {compress_references(self.db, SCHEMA)} {VIEWS}")
            self.db.execute(
                "INSERT INTO about VALUES (?, ?, ?, 0, 0, 0, 0, NULL, NULL)", [FORMAT_VERSION, chain_id, member_id]
            )
            self.db.execute("COMMIT; USE memory")

        ((file_format, chain, member),) = self.db.execute("SELECT format, chain_id, member FROM book.about").fetchall()
        is_ours = chain == chain_id and member == member_id
        if is_ours and file_format < FORMAT_VERSION and convert is not None:
            convert(self.db, file_format)
        elif not is_ours or file_format != FORMAT_VERSION:
            raise ConfigError(
                "the database belongs to another chain, member or release",
                where=where,
                expected=f"{member_id} on chain {chain_id[:16]}, format {FORMAT_VERSION}",
                actual=f"{member} on chain {chain[:16]}, format {file_format}",
                hint="Move the file elsewhere; the service then rebuilds it from the chain",
            )

    def use_legs(self) -> None:
        """Keep the calls in the table ``leg``, and move earlier ones there, all or none. Raises StoreError."""
        # Own accounts need no index of duplicates, but their folder may still have one.
        if self._keys_path:
            for suffix in ("", "-wal", "-shm"):
                with suppress(OSError):
                    Path(f"{self._keys_path}{suffix}").unlink()

        if self.has_legs:
            return
        try:
            with self.transaction():
                self.db.execute(f"USE book; {leg_table.TABLE} {TO_LEGS} {leg_table.VIEWS} {VIEWS}")
        finally:
            self.db.execute("USE memory")

    @property
    def duplicates(self) -> DuplicateFinder:
        """The finder of duplicates among new records, which is opened on first use. Raises sqlite3.Error."""
        if self._duplicates is None:
            self._duplicates = DuplicateFinder(self.db, self._keys_path)
        return self._duplicates

    def close(self) -> None:
        """Close the database. DuckDB 2 refuses that during a query, so those of other threads are interrupted."""
        import duckdb

        if self._duplicates is not None:
            self._duplicates.close()
        for _ in range(CLOSE_RETRIES):
            with suppress(duckdb.OperationalError):
                return super().close()
            for cursor in self._cursors.copy():
                with suppress(duckdb.Error):
                    cursor.interrupt()
            sleep(CLOSE_RETRY_S)
        return super().close()

    @contextmanager
    def cursor(self) -> Iterator[DuckDBPyConnection]:
        """Yield a connection for one query. During a transaction, its thread sees what that has written."""
        if self._writer == get_ident():
            yield self.db
            return
        with self._cursors_lock:
            cursor = self.db.cursor()
            self._cursors.add(cursor)
            self._is_used = True
        try:
            with cursor:
                yield cursor
        except Exception as error:
            self.damage = error if is_damage(error) else self.damage
            raise
        finally:
            with self._cursors_lock:
                self._cursors.remove(cursor)

    @contextmanager
    def deferring_checkpoints(self) -> Iterator[None]:
        """Keep commits in the write-ahead log, so that the file can be copied. Does nothing if it is closed."""
        import duckdb

        with ExitStack() as stack:
            with suppress(duckdb.Error):
                # While a cursor is open, ``release_memory`` makes no checkpoint either.
                cursor = stack.enter_context(self.cursor())
                stack.callback(_set_checkpoint_threshold, cursor, LOG_SIZE)
                _set_checkpoint_threshold(cursor, DEFERRED_LOG_SIZE)
            yield

    def release_memory(self) -> None:
        """Give back the memory in which DuckDB caches the file, unless a query is running. Only the writer may."""
        import duckdb

        with self._cursors_lock:
            if self._cursors or not self._is_used:
                return
            self._is_used = False
            ((used_bytes,),) = self.db.execute("SELECT sum(memory_usage_bytes) FROM duckdb_memory()").fetchall()
            if used_bytes > (IDLE_MEMORY_MIB << 20):
                # Lowering the limit for a moment makes DuckDB empty its cache.
                # This fails if too much of the memory is in use, which does no harm.
                with suppress(duckdb.Error):
                    self.db.execute(f"CHECKPOINT book; SET memory_limit = '{IDLE_MEMORY_MIB}MiB'")
                self.db.execute(f"SET memory_limit = '{MEMORY_MIB}MiB'")

    def closed_days(self, partner: str) -> set[int]:
        """Return the days with a partner whose sums are stored."""
        return set(self._read_closed().get(partner, ()))

    def _read_closed(self) -> defaultdict[str, set[int]]:
        if self._closed is None:
            rows = self.db.execute("SELECT partner, list(day) FROM book.closed_day GROUP BY partner").fetchall()
            self._closed = defaultdict(set, {partner: set(days) for partner, days in rows})
        return self._closed

    def changed_ms(self, partner: str, day: int) -> int:
        """Return when the calls of an open day last changed; 0 if not since the database was opened."""
        return self._changed_ms.get((partner, day), 0)

    def version_of(self, partner: str, day: int) -> int:
        """Return a number that grows after each commit that changes the calls of a day."""
        return self._versions[partner, day]

    def read_versions(self) -> dict[str, dict[int, int]]:
        """Return by partner the ``version_of`` each day whose calls have changed since the database was opened."""
        versions = defaultdict[str, dict[int, int]](dict)
        for (partner, day), version in list(self._versions.items()):
            versions[partner][day] = version
        return versions

    @property
    def change_count(self) -> int:
        """A number that grows after each commit that changes calls."""
        return sum(list(self._versions.values()))

    def store_day_sums(self, partner: str, days: Sequence[StoredDay]) -> None:
        """Store the sums of days with a partner, which closes these days. Raises StoreError."""
        if not days:
            return
        day_numbers = [stored.day for stored in days]
        sums = [stored.sums for stored in days]
        fingerprints = [stored.fingerprints for stored in days]
        with self.transaction():
            self._read_closed()[partner].update(day_numbers)
            query = "INSERT INTO book.closed_day SELECT ?, unnest(?), unnest(?), unnest(?)"
            self.db.execute(query, [partner, day_numbers, sums, fingerprints])
        for day in day_numbers:
            self._changed_ms.pop((partner, day), None)

    def reopen_days(self, days: set[tuple[str, int]]) -> None:
        """Note in the present transaction that calls have changed. ``days`` has pairs of a partner and a day."""
        self._changed_ms.update(dict.fromkeys(days, now_ms()))
        self._touched |= days
        self.delete_day_sums(days)

    def delete_day_sums(self, days: set[tuple[str, int]]) -> None:
        """Delete the sums of days in the present transaction. ``days`` has pairs of a partner and a day."""
        closed = self._read_closed()
        # Each pair is passed as one text, "DAY PARTNER", so that a single list selects all rows.
        names = [f"{day} {partner}" for partner, day in days if day in closed[partner]]
        if not names:
            return
        self.db.execute("DELETE FROM book.closed_day WHERE day || ' ' || partner IN (SELECT unnest(?))", [names])
        for partner, day in days:
            closed[partner].discard(day)

        # The sums of a day whose calls were dropped cannot be computed from the database.
        query = "SELECT DISTINCT partner FROM book.dropped_day WHERE day || ' ' || partner IN (SELECT unnest(?))"
        for (partner,) in self.db.execute(query, [names]).fetchall():
            # Until its terms are applied again, the account counts as unread.
            self.db.execute("DELETE FROM book.applied WHERE partner = ?", [partner])
            self.db.execute("DELETE FROM book.dropped_day WHERE partner = ?", [partner])
            self.needs_dropped_calls = True

    def delete_prefixes_without_key(self, first_days: Mapping[str, int]) -> None:
        """Delete the first digits of called numbers for days whose partner-reference keys were deleted.

        The names of the destinations are kept. DuckDB does not erase deleted data from its file, so the next start
        replaces the file with a copy.

        first_days: the first day that still has a key, by partner. A partner that is not listed has no keys left.
        """
        query = """SELECT partner, min(start_ms) FROM (
                SELECT partner, start_ms, prefix FROM book.settled
                UNION ALL SELECT partner, start_ms, prefix FROM book.record
                UNION ALL SELECT partner, start_ms, prefix FROM book.known_number
            ) WHERE prefix IS NOT NULL GROUP BY partner"""
        chosen = "partner = ? AND start_ms < ? AND prefix IS NOT NULL"
        for partner, first_ms in self.db.execute(query).fetchall():
            keys_from_ms = first_days.get(partner, FOREVER_MS // DAY_MS) * DAY_MS
            if first_ms >= keys_from_ms:
                continue
            values = [partner, keys_from_ms]
            self._mark_for_compaction()
            with self.transaction():
                self._forget_prefixes_as_names(chosen, values)
                self.db.execute("DELETE FROM book.ported WHERE partner = ? AND start_ms < ?", values)
                for table in ("record", "leg" if self.has_legs else "settled", "known_number"):
                    # Tokens of numbers can stay: without the deleted keys nobody can test which number they are of.
                    self.db.execute(f"UPDATE book.{table} SET prefix = NULL WHERE {chosen}", values)

    def _mark_for_compaction(self) -> None:
        """Call this before deleting. After a crash between the two, nothing else would show that data was deleted."""
        if self._deleted is not None:
            self._deleted.touch(mode=0o600)
            sync_directory(self._deleted.parent)
            # A damaged database that was set aside may have the digits too.
            self._deleted.with_suffix(DAMAGED_SUFFIX).unlink(missing_ok=True)

    def _forget_prefixes_as_names(self, chosen: str, values: Sequence[Any]) -> None:
        """Delete the stored sums and trees that may contain prefixes which are about to be deleted.

        A statement shows the prefix of a destination that has no name.

        chosen: the SQL condition that selects the calls. values: the parameters of that condition.
        """
        query = f"""SELECT DISTINCT partner, start_ms // {DAY_MS}, billed_ms // {DAY_MS} FROM book.call_row
            WHERE {chosen} AND coalesce(destination, '') = ''"""
        rows = self.db.execute(query, values).fetchall()
        self.reopen_days({(partner, start_day) for partner, start_day, _ in rows})

        # The billing day is at most one day from that in UTC.
        names = [f"{billed_day + offset} {partner}" for partner, _, billed_day in rows for offset in (-1, 0, 1)]
        if names:
            self.db.execute("DELETE FROM book.day_tree WHERE day || ' ' || partner IN (SELECT unnest(?))", [names])

    def mark_synced(self, height: int) -> None:
        """Record that the calls reflect all records and messages up to a block."""
        self._commit("UPDATE book.about SET synced_height = $1 WHERE synced_height IS DISTINCT FROM $1", height)

    def skip_empty_blocks(self, height: int, time_ms: int) -> None:
        """Advance a synchronised database over blocks without transactions. Raises StoreError."""
        import duckdb

        try:
            self._commit(f"UPDATE book.about SET height = {height}, synced_height = {height}, time_ms = {time_ms}")
        except duckdb.Error as error:
            raise StoreError(f"cannot write to the settlement database: {first_line(error)}") from None

    def _commit(self, statement: str, *values: int) -> None:
        """Run a statement that makes changes visible, and discard what readers have remembered."""
        self._cached_by_snapshots = None
        try:
            self.db.execute(statement, values)
        finally:
            self._cached = {}
            self._cached_by_snapshots = {}

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Write all changes of a ``with`` block, or none. Raises StoreError.

        Within another transaction, it is a part of that one, and an error in it must end both.
        """
        import duckdb

        if self._writer == get_ident():
            yield
            return

        self.db.execute("BEGIN")
        self._writer = get_ident()
        self._is_used = True
        try:
            yield
            self._commit("COMMIT")
            self._versions.update(self._touched)
            self._touched.clear()
        except BaseException as error:
            # The set in memory may have changes that are now rolled back, so it is read again when it is next needed.
            self._closed = None
            with suppress(Exception):
                self.db.execute("ROLLBACK")
            if isinstance(error, duckdb.Error):
                self.damage = error if is_damage(error) else self.damage
                raise StoreError(f"cannot write to the settlement database: {first_line(error)}") from None
            raise
        finally:
            self._writer = None

    def remember[T](self, key: Hashable, read: Callable[[], T]) -> T:
        """Return the result of ``read``. That of an open transaction is not shared with other threads."""
        return read() if self._writer == get_ident() else super().remember(key, read)

    def partner_record_due_ms(self) -> int | None:
        """Return when the next waiting record becomes a difference, None if none is waiting."""
        query = "SELECT min(final_ms) + $1 FROM book.record WHERE final_ms > $2 - $1 AND standing IS NULL"
        ((due_ms,),) = self.fetch_cached(query, self.wait_ms, self.read_position().time_ms)
        return None if due_ms is None else int(due_ms)


def _connect(spill_directory: str) -> DuckDBPyConnection:
    """Return a connection to a new instance of DuckDB with one thread and limited memory."""
    return open_duckdb(memory_mib=MEMORY_MIB, threads=1, spill_directory=spill_directory)


def _set_checkpoint_threshold(cursor: DuckDBPyConnection, size: str) -> None:
    import duckdb

    # The service may have closed the database.
    with suppress(duckdb.Error):
        cursor.execute(f"SET GLOBAL checkpoint_threshold = '{size}'")


def _compact(path: Path) -> None:
    """Replace the database file with a copy, which does not contain deleted data."""
    copy = path.with_name(f"{path.name}.new")
    # A crash before the last line leaves the original in place, and perhaps an unfinished copy.
    copy.unlink(missing_ok=True)
    with _connect(f"{path}.spill") as db:
        db.execute(render_sql(t"ATTACH {path} AS old; CHECKPOINT old"))
        db.execute(render_sql(t"ATTACH {copy} AS made (BLOCK_SIZE {BLOCK_BYTES})"))
        db.execute("COPY FROM DATABASE old TO made; DETACH made; DETACH old")
    copy.chmod(0o600)
    copy.replace(path)
    sync_directory(path.parent)


def _with_zone(value: Any) -> Any:
    """Mark a timestamp as UTC, and return any other value unchanged."""
    return value.replace(tzinfo=UTC) if isinstance(value, datetime) else value
