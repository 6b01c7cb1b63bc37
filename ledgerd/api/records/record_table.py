"""The table of final records in DuckDB: made from the store for searches, and rebuilt if it is damaged.

It contains nothing that the store lacks, so it may be deleted. After a crash, the table continues from its last commit.

Source: docs/settle/records.md, "The table"; docs/adr/0018-records-are-found-in-a-table-of-their-own.md.
"""

from __future__ import annotations

import shutil
import tempfile
import threading
import time
from collections.abc import Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from consensus.rows import read_block, read_dropped_blocks, read_final_id, read_joined_snapshot
from ledger.block import Block
from ledger.errors import ArchiveUnavailable, StoreDamaged, StoreError, StoreVersion
from ledger.genesis import Genesis, chain_id_of
from ledger.storage.leveldb import RESERVE_BYTES
from ledger.storage.store import Store
from ledgerd.api.records.columns import COLUMNS, TABLE_FORMAT, make_types_sql
from ledgerd.api.records.duckdb_import import encode_rows, read_rows_sql
from ledgerd.runtime.disk_usage import free_bytes
from ledgerd.runtime.logs import get_log

if TYPE_CHECKING:
    from collections.abc import Iterator

    from duckdb import DuckDBPyConnection
    from duckdb import Error as DatabaseError

STEP_RECORDS: Final = 10_000
STEP_BLOCKS: Final = 500
"""Maximum number of blocks added in one step, which also ends after STEP_RECORDS records. It takes less than 100 ms."""
MEMORY_MIB: Final = 40
"""Memory limit of DuckDB. Queries that need more use the disk, or are refused."""
IDLE_S: Final = 10.0
"""After this long without a query, DuckDB frees its cache, which it can read again in milliseconds."""
FREE_BYTES_MIN: Final = 4 * RESERVE_BYTES
"""Free space on the disk below which the table does not grow, because the ledger needs the space."""
LATE_ROWS_MAX: Final = 2_000
"""Maximum size of a result for which DuckDB first finds the rows, and then reads the other columns only of these."""
DATABASE_NAME: Final = "records.duckdb"


class RecordTable:
    """The table of one chain's final records. Thread-safe."""

    def __init__(self, store: Store, genesis: Genesis, directory: Path | None = None) -> None:
        """Prepare the table; its file is opened or created when it is first used.

        directory: the table's own directory; None: the table is in memory.
        """
        self._store = store
        self.chain_id = chain_id_of(genesis)
        self._directory = directory
        self._writing = threading.Lock()
        # DuckDB's memory is enough for one query or update at a time. Acquired after ``_writing``, never before.
        self._querying = threading.Lock()
        # DuckDB refuses to close a connection from which a cursor is being created. Acquired last.
        self._connecting = threading.Lock()
        self._db: DuckDBPyConnection | None = None
        self.scratch: Path | None = None
        """Directory for temporary files; None while the table is closed."""
        self._must_rebuild = self._is_closed = False
        self._is_behind = True
        self._cached_since_s: float | None = None
        """When DuckDB last filled its cache; None while the cache is empty."""
        joined = read_joined_snapshot(store)
        self.unseen_height = 0 if joined is None else joined.height
        """Height of the last block that this node lacks because it joined by a snapshot, else 0."""
        self.height = self.unseen_height
        """Height of the last block whose records are in the table."""
        self.unverified_height = 0
        """Height up to which the table is as it was found at the start, and not compared with the chain yet; else 0."""

    def step(self) -> bool:
        """Add the records of some blocks; return whether there may be more. Raises StoreError."""
        with self._writing:
            self._is_behind = self._add_step()
            if self._cached_since_s is not None and time.monotonic() - self._cached_since_s > IDLE_S:
                self._free_cache()
            return self._is_behind

    def catch_up(self) -> None:
        """Add the newest blocks, unless older ones are still being added."""
        if self._is_behind and self._db is not None:
            return
        with self._writing:
            self._is_behind = self._add_step()

    def read(self, sql: str, parameters: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """Return the rows of a query; none before the first final block. Raises StoreError."""
        if self._db is None and read_final_id(self._store, self.unseen_height + 1) is None:
            return []
        with self.cursor() as cursor:
            return cursor.execute(sql, parameters).fetchall()

    @contextmanager
    def cursor(self) -> Iterator[DuckDBPyConnection]:
        """Yield a connection for queries. Raises StoreError; a damaged table is rebuilt at the next use."""
        import duckdb

        if self._is_closed:
            raise StoreError("the node is stopping")
        try:
            if self._db is None or self._must_rebuild:
                with self._writing:
                    self._open_or_rebuild()
            with self._querying, self._new_cursor() as cursor:
                self._cached_since_s = time.monotonic()
                yield cursor
        except duckdb.OutOfMemoryException:
            raise StoreError("this takes more memory than the table of records may use", hint="Ask for less") from None
        except duckdb.Error as error:
            reason = str(error).partition("\n")[0]
            if not is_damage(error):
                get_log("records").error("query failed", error=reason)
                hint = "This is a fault of the program: report it, with the line `query failed` of the log"
                raise StoreError("the table of records cannot answer this", hint=hint) from None
            self.rebuild(reason)
            raise StoreError("the table of records is damaged, and made anew", hint="Ask again in a moment") from None

    def _new_cursor(self) -> DuckDBPyConnection:
        with self._connecting:
            if self._db is None:
                raise StoreError("the table of records is being rebuilt", hint="Ask again in a moment")
            return self._db.cursor()

    def rebuild(self, reason: str) -> None:
        """Have the table built again from the chain, beginning at its next use."""
        self._must_rebuild = True
        get_log("records").warning("record table: rebuilding", error=reason)

    def close(self) -> None:
        """Close the table after the current step, and stop using the store."""
        self._is_closed = True
        if self._db is not None:
            self._db.interrupt()
        with self._writing:
            self._close_database()

    def _free_cache(self) -> None:
        """Make DuckDB free its cache, by lowering its memory limit for a moment."""
        import duckdb

        with self._querying:
            self._cached_since_s = None
            # A table in memory cannot be read again.
            if self._db is None or self._directory is None:
                return
            with suppress(duckdb.Error):
                self._db.execute("SET memory_limit = '1KiB'")
            self._db.execute(f"SET memory_limit = '{MEMORY_MIB}MiB'")

    def _close_database(self) -> None:
        import duckdb

        with self._connecting:
            if self._db is not None:
                # DuckDB refuses this while another thread runs a query, and closes by itself after that.
                with suppress(duckdb.Error):
                    self._db.close()
                self._db = None
        if self.scratch is not None:
            shutil.rmtree(self.scratch, ignore_errors=True)
            self.scratch = None

    def _add_step(self) -> bool:
        """Add the blocks of one step; return whether there may be more."""
        import duckdb

        if self._is_closed or (self._db is None and read_final_id(self._store, self.unseen_height + 1) is None):
            return False
        try:
            db = self._open_or_rebuild()
            block_id = read_final_id(self._store, self.height + 1)
            if block_id is None:
                return False
            self._check_disk_space()
            return self._add_blocks(db, block_id)
        except ArchiveUnavailable as error:
            # The table was rebuilt without the archive: it continues with the blocks in the store.
            self.height = read_dropped_blocks(self._store).floor - 1
            hint = "to have them in it, start the node with its archive, having deleted the folder records"
            get_log("records").warning("record table: archived records missing", error=error.sentence(), hint=hint)
            return True
        except duckdb.OutOfMemoryException:
            # Running queries need the memory. The table is unchanged, so it need not be rebuilt.
            raise StoreError("the table of records waits for memory that others use") from None
        except duckdb.Error as error:
            reason = str(error).partition("\n")[0]
            if not is_damage(error):
                raise StoreError(f"the table of records cannot take in more blocks: {reason}") from None
            self._must_rebuild = True
            raise StoreError(f"the table of records is being rebuilt: {reason}") from None
        except OSError as error:
            raise StoreError(
                f"the table of records cannot grow: {error.strerror}", where=str(self._directory)
            ) from None

    def _add_blocks(self, db: DuckDBPyConnection, block_id: bytes | None) -> bool:
        """Add the block with this id and later ones, in one commit; return whether there may be more."""
        assert self.scratch is not None
        path, height, records, last_id = self.scratch / "rows.csv", self.height, 0, b""
        # For each block with records: its height, and the number of records on the chain up to it.
        heights, totals = list[int](), list[int]()
        ((before,),) = db.execute("SELECT coalesce(max(records), 0) FROM block").fetchall()
        with path.open("wb") as file:
            while block_id is not None and records < STEP_RECORDS and height < self.height + STEP_BLOCKS:
                block = read_block(self._store, block_id)
                if block is None:
                    raise StoreDamaged("a final block is missing", where=f"height {height + 1}")
                height, last_id = height + 1, block_id
                for part in encode_block(self._store, block, height):
                    file.write(part)
                if count := block.sealed.header.totals.records + block.sealed.header.totals.void:
                    records += count
                    heights.append(height)
                    totals.append(before + records)
                block_id = read_final_id(self._store, height + 1)
        with self._querying:
            db.execute("BEGIN")
            try:
                if records:
                    db.execute(f"INSERT INTO record SELECT * FROM {read_rows_sql(path)}")
                    db.execute("INSERT INTO block SELECT unnest(?), unnest(?)", [heights, totals])
                db.execute("UPDATE about SET height = ?, block_id = ?", [height, last_id])
                db.execute("COMMIT")
            except BaseException:
                with suppress(Exception):
                    db.execute("ROLLBACK")
                raise
        self.height = height
        if records and self._cached_since_s is None:
            self._cached_since_s = time.monotonic()
        return block_id is not None

    def _check_disk_space(self) -> None:
        if self._directory is None:
            return
        free = free_bytes(self._directory)
        if free < FREE_BYTES_MIN:
            raise StoreError(
                "the table of records cannot be updated: no free space",
                where=str(self._directory),
                expected=f"{FREE_BYTES_MIN} bytes free",
                actual=free,
            )

    def _open_or_rebuild(self) -> DuckDBPyConnection:
        """Return the open database. If it is missing, damaged or of another chain, create it again."""
        import duckdb

        if self._must_rebuild:
            self._close_database()
            self._delete_database()
        if self._db is None:
            try:
                self._db = self._open()
            except (duckdb.Error, StoreVersion) as error:
                if isinstance(error, duckdb.Error) and not is_damage(error):
                    raise
                get_log("records").warning("record table: rebuilding", error=str(error).partition("\n")[0])
                self._close_database()
                self._delete_database()
                self._db = self._open()
            self._must_rebuild = False
        return self._db

    def _open(self) -> DuckDBPyConnection:
        import duckdb

        if self._directory is not None:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            self.scratch = self._directory / "scratch"
            shutil.rmtree(self.scratch, ignore_errors=True)
            self.scratch.mkdir(mode=0o700)
        elif self.scratch is None:
            self.scratch = Path(tempfile.mkdtemp(prefix="ledgerd-records-"))
        db = duckdb.connect(":memory:" if self._directory is None else str(self._directory / DATABASE_NAME))
        try:
            # One thread, so that queries leave the other cores to the node.
            db.execute(f"""SET threads = 1; SET memory_limit = '{MEMORY_MIB}MiB'; SET GLOBAL TimeZone = 'UTC';
                SET GLOBAL late_materialization_max_rows = {LATE_ROWS_MAX};
                SET temp_directory = '{str(self.scratch).replace("'", "''")}';
                SET autoinstall_known_extensions = false; SET autoload_known_extensions = false""")
            self.height = self.unverified_height = self._read_height(db)
        except BaseException:
            db.close()
            raise
        return db

    def _read_height(self, db: DuckDBPyConnection) -> int:
        """Return the height of the last block in the table. Create the table if it is missing. Raises StoreVersion."""
        if not db.execute("SELECT 1 FROM duckdb_tables() WHERE table_name = 'about'").fetchall():
            columns = ", ".join(f'"{name}" {kind}' for name, kind in COLUMNS.items())
            db.execute(f"""BEGIN; {make_types_sql()} CREATE TABLE record ({columns});
                CREATE TABLE block (height UBIGINT, records UBIGINT);
                CREATE TABLE about (format INTEGER, chain_id BLOB, height UBIGINT, block_id BLOB)""")
            db.execute("INSERT INTO about VALUES (?, ?, 0, ?)", [TABLE_FORMAT, self.chain_id, b""])
            db.execute("COMMIT")
            return self.unseen_height
        ((form, chain_id, height, block_id),) = db.execute("SELECT * FROM about").fetchall()
        if (form, chain_id) != (TABLE_FORMAT, self.chain_id) or (
            height and read_final_id(self._store, height) != bytes(block_id)
        ):
            raise StoreVersion("it is of another chain, or version")
        return max(int(height), self.unseen_height)

    def _delete_database(self) -> None:
        self.height, self.unverified_height = self.unseen_height, 0
        if self._directory is not None:
            for path in self._directory.glob(DATABASE_NAME + "*"):
                path.unlink()


def encode_block(store: Store, block: Block, height: int) -> Iterator[bytes]:
    """Yield the rows of a stored block's records as CSV, some at a time. Raises StoreDamaged."""
    return encode_rows(height, block.body, store.bodies(item.tx_id for item in block.body))


def is_damage(error: DatabaseError) -> bool:
    """Return whether an error may mean that the file is damaged, and not only that a query is invalid."""
    import duckdb

    return not isinstance(error, duckdb.ProgrammingError | duckdb.DataError | duckdb.NotSupportedError)
