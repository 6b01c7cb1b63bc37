"""The table of final records: a copy of the chain's records in Parquet files, for searches, figures and exports.

It contains nothing that the chain lacks, so it may be deleted. After a crash, it continues from its last commit.

Source: docs/settle/records.md, "The table"; docs/adr/0048.
"""

import math
import shutil
import sqlite3
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_dropped_blocks, read_final_id, read_final_point
from ledger.errors import ArchiveUnavailable, StoreError, StoreVersion
from ledger.genesis import Genesis, chain_id_of
from ledger.storage.leveldb import RESERVE_BYTES
from ledger.storage.store import Store
from ledger.texts import Setting, Text
from ledgerd.base.http.errors import NotConfigured
from ledgerd.base.runtime.disk_usage import free_bytes
from ledgerd.base.runtime.logs import get_log
from ledgerd.node.api.records.filters import FOREVER_MS
from ledgerd.node.api.records.table import connections, partitions
from ledgerd.node.api.records.table.catalogue import CATALOGUE_NAME, Catalogue
from ledgerd.node.api.records.table.connections import Connections, Session, TimeLimitExceeded
from ledgerd.node.api.records.table.partitions import FinalBlocks, write_segment
from ledgerd.node.api.records.table.snapshot import Progress, RecordFile

QUERY_LIMIT_S: Final = 20.0
"""Time limit of every query."""
FREE_BYTES_MIN: Final = 4 * RESERVE_BYTES
"""Free disk space below which the table does not grow, because the ledger needs the space."""
LEGACY_DATABASE: Final = "records.duckdb"
"""A table in a single file. It is deleted once this table has all records."""


class _OpenTable(NamedTuple):
    catalogue: Catalogue
    connections: Connections


class RecordTable:
    """The table of one chain's final records. Thread-safe."""

    def __init__(
        self,
        store: Store,
        genesis: Genesis,
        directory: Path | None = None,
        *,
        secret: bytes = b"",
        shortens_links: bool = False,
        is_enabled: bool = True,
    ) -> None:
        """Prepare the table; its files are opened or created when it is first used.

        directory: the table's own directory; None: a temporary one.
        secret: authenticates the catalogue. Without it, edits are detected only if the catalogue is not forged too.
        shortens_links: a new table leaves partner references on the chain, which must keep all its blocks.
        is_enabled: if not, its files are never opened, and any use raises NotConfigured.
        """
        self.blocks = FinalBlocks(store, genesis)
        self.is_enabled = is_enabled
        self._directory = directory
        self._is_temporary = directory is None
        self._secret = secret
        held = read_held_blocks(store)
        unseen_height = held.first_height - 1
        self._has_history = held.goal_height < held.first_height
        """Whether the node has earlier blocks, or will have, even if it has no final block above its snapshot yet."""
        self._start = Progress(
            chain_id_of(genesis), unseen_height, b"", from_height=unseen_height + 1, has_short_links=shortens_links
        )
        self._appending = threading.Lock()
        self._opening = threading.Lock()
        self._open: _OpenTable | None = None
        self._is_behind = self.is_closed = False

    @property
    def progress(self) -> Progress:
        """Return which blocks the table has."""
        return self._start if self._open is None else self._open.catalogue.snapshot.progress

    @property
    def is_empty(self) -> bool:
        """Return whether the node has no final block yet, so that the table need not be opened."""
        if self._open is not None or self._has_history:
            return False
        return read_final_id(self.blocks.store, self._start.height + 1) is None

    @property
    def unverified_height(self) -> int:
        """Return the last block of the files that were touched and have not been verified since; else 0."""
        if self._open is None:
            return 0
        catalogue = self._open.catalogue
        names = catalogue.suspects | catalogue.damaged
        snapshot = catalogue.snapshot
        files = [file for file in snapshot.files if file.name in names] if names else []
        summed_height = snapshot.progress.summed_height
        return max((file.last_height if isinstance(file, RecordFile) else summed_height for file in files), default=0)

    def require_enabled(self) -> None:
        """Raise NotConfigured if the node keeps no table."""
        if not self.is_enabled:
            raise NotConfigured(
                "the records table is turned off on this node",
                hint=Text("Use another node, or start this one with ", Setting("records_table", "on")),
            )

    def catalogue(self) -> Catalogue:
        """Return the catalogue. Raises StoreError."""
        return self._opened().catalogue

    def step(self) -> bool:
        """Add the records of some blocks; return whether there may be more. Raises StoreError."""
        with self._appending:
            if self.is_closed or self.is_empty:
                return False
            pool = self._opened().connections
            final = read_final_point(self.blocks.store)
            if self.has_new_blocks():
                self._append()
            # Only now: opening a connection costs more than adding a few records.
            pool.close_idle(connections.IDLE_S)
            has_more = self.has_new_blocks()
            # A block that became final meanwhile is no backlog: the next search adds it.
            self._is_behind = has_more and final is not None and self.progress.height < final.height
            if not has_more:
                self._delete_legacy_database()
            return has_more

    def catch_up(self) -> None:
        """Add the newest blocks, unless older ones are still being added. Raises StoreError."""
        if self._open is None or (not self._is_behind and self.has_new_blocks()):
            self.step()

    def read(self, sql: str, parameters: Sequence[Any] = (), *, from_ms: int = 0) -> list[tuple[Any, ...]]:
        """Return the rows of a query of the view ``record``. Raises StoreError.

        from_ms: the query needs no calls that were set up earlier.
        """
        if self.is_empty:
            return []
        with self.query() as session:
            source = session.source(session.snapshot.between(from_ms, FOREVER_MS))
            return session.rows(f"WITH record AS NOT MATERIALIZED (FROM {source}) {sql}", parameters)

    @contextmanager
    def query(self, started_s: float | None = None) -> Iterator[Session]:
        """Yield a session that ends QUERY_LIMIT_S after ``started_s``, by default after now. Raises StoreError."""
        with self.session((started_s or time.monotonic()) + QUERY_LIMIT_S) as session:
            yield session

    @contextmanager
    def session(self, deadline_s: float = math.inf) -> Iterator[Session]:
        """Yield a session, and convert the errors of DuckDB, SQLite and the disk to StoreError."""
        import duckdb

        catalogue, pool = self._opened()
        session = None
        try:
            with self.disk_errors(), pool.session(deadline_s) as session:
                yield session
        except TimeLimitExceeded, duckdb.InterruptException:
            if self.is_closed:
                raise StoreError("the node is stopping") from None
            what = f"the query exceeded the time limit of {QUERY_LIMIT_S:g} seconds"
            raise StoreError(what, hint="Choose a shorter period") from None
        except duckdb.OutOfMemoryException:
            raise StoreError("the query exceeded the memory limit", hint="Choose a shorter period") from None
        except (duckdb.Error, UnicodeDecodeError) as error:
            # DuckDB reports damaged files with errors of many types, so their checksums decide.
            catalogue.suspects.update([file.name for file in session.files_read] if session else ())
            reason = str(error).partition("\n")[0]
            get_log("records").error("query failed", error=reason)
            hint = "Retry in a minute. If it fails again, see `query failed` in the node's log"
            raise StoreError("the records table cannot be read or written", hint=hint) from None

    @contextmanager
    def disk_errors(self) -> Iterator[None]:
        """Convert the errors of the catalogue and the disk to StoreError."""
        try:
            yield
        except (OSError, sqlite3.Error) as error:
            reason = error.strerror if isinstance(error, OSError) else error
            raise StoreError(f"the records table cannot be updated: {reason}", where=str(self._directory)) from None

    def has_free_space(self) -> bool:
        """Return whether the table may write files."""
        return free_bytes(self.catalogue().directory) >= FREE_BYTES_MIN + self.blocks.store.compaction_bytes

    def require_free_space(self) -> None:
        """Raise StoreError if the table must leave the remaining disk space to the ledger."""
        free = free_bytes(self.catalogue().directory)
        needed = FREE_BYTES_MIN + self.blocks.store.compaction_bytes
        if free < needed:
            raise StoreError(
                "not enough disk space to update the records table",
                where=str(self._directory),
                expected=f"at least {needed >> 20} MiB free",
                actual=f"{free >> 20} MiB",
            )

    def close(self) -> None:
        """Interrupt all work on the table, close it, and stop using the store."""
        with self._opening:
            self.is_closed = True
        if self._open is not None:
            self._open.connections.close()
        with self._appending:
            if self._open is not None:
                self._open.catalogue.close()
        if self._is_temporary and self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)

    def has_new_blocks(self) -> bool:
        """Return whether the node has the next final block that the table lacks."""
        if self.is_closed:
            return False
        height = self.progress.height + 1
        is_awaited = read_held_blocks(self.blocks.store).is_awaited(height)
        return not is_awaited and read_final_id(self.blocks.store, height) is not None

    def _append(self) -> None:
        """Add one batch of blocks, in one commit."""
        with self.session() as session:
            self.require_free_space()
            progress = session.snapshot.progress
            if not self._is_on_chain(progress):
                # It was kept during a backfill, before its last block could be compared.
                hint = "Restart the node, which then builds the table again"
                raise StoreError("the records table ends at a block that is not in this node's chain", hint=hint)
            room = partitions.PARTITION_RECORDS - progress.open_rows
            try:
                batch = self.blocks.read_batch(session.draft(".csv"), after=progress.height, rows_max=room)
            except ArchiveUnavailable as error:
                self._skip_archived_blocks(session, error)
                return
            is_same_day = batch.day_ms == progress.day_ms
            open_height, open_rows = (progress.open_height, progress.open_rows) if is_same_day else (0, 0)
            added = []
            if batch.rows:
                open_height = open_height or batch.heights[0]
                open_rows = open_rows + batch.rows
                added.append(write_segment(session, batch, open_height))
            if open_rows >= partitions.PARTITION_RECORDS:
                open_height = open_rows = 0
            session.catalogue.commit(
                add=added,
                height=batch.height,
                block_id=batch.block_id,
                day_ms=batch.day_ms,
                open_height=open_height,
                open_rows=open_rows,
            )

    def _skip_archived_blocks(self, session: Session, error: ArchiveUnavailable) -> None:
        """Start an empty table at the first block in the store. One with records must wait, or it would have a gap."""
        floor = read_dropped_blocks(self.blocks.store).floor
        if session.snapshot.records or floor <= session.snapshot.progress.height + 1:
            raise error
        session.catalogue.commit(height=floor - 1, block_id=b"", from_height=floor)
        hint = "They are added once the archive is available"
        get_log("records").warning("record table: archived records missing", error=error.sentence(), hint=hint)

    def _delete_legacy_database(self) -> None:
        if self.progress.from_height == max(self._start.from_height, self.progress.dropped_height + 1):
            with self.disk_errors():
                for path in self.catalogue().directory.glob(f"{LEGACY_DATABASE}*"):
                    path.unlink()

    def _opened(self) -> _OpenTable:
        self.require_enabled()
        with self._opening, self.disk_errors():
            if self.is_closed:
                raise StoreError("the node is stopping")
            if self._open is None:
                self._directory = self._directory or Path(tempfile.mkdtemp(prefix="ledgerd-records-"))
                catalogue = self._open_catalogue(self._directory)
                self._open = _OpenTable(catalogue, Connections(catalogue, self.blocks.store))
            return self._open

    def _open_catalogue(self, directory: Path) -> Catalogue:
        """Open the catalogue. If it is damaged or not this node's, start an empty one."""
        shutil.rmtree(directory / "scratch", ignore_errors=True)
        try:
            return Catalogue(directory, self._secret, self._start, self._is_on_chain)
        except (StoreVersion, sqlite3.DatabaseError) as error:
            # A full or failing disk is no reason to discard the table.
            if isinstance(error, sqlite3.OperationalError) and error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
                raise
            get_log("records").warning("record table: rebuilding", error=str(error))
        for path in directory.glob(f"{CATALOGUE_NAME}*"):
            path.unlink()
        return Catalogue(directory, self._secret, self._start, self._is_on_chain)

    def _is_on_chain(self, progress: Progress) -> bool:
        """Return whether the table's last block is final here, or cannot be compared before the backfill brings it."""
        store = self.blocks.store
        held = read_held_blocks(store)
        if progress.height + 1 < held.goal_height:
            return False
        block_id = read_final_id(store, progress.height)
        if block_id is None and progress.height < held.first_height:
            return True
        return progress.block_id in {b"", block_id}
