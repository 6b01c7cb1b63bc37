"""Reads calls from a table in PostgreSQL, MySQL or MariaDB as it grows.

A thread sends the database short queries that only read. Rows count as read once they are on this machine's disk: after
a crash in between, some are read again, which does no harm.

Source: docs/connect/databases.md.
"""

import sqlite3
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import structlog

from ledger.errors import LedgerError, StoreError
from ledger.util.time_units import HOUR_MS
from ledgerd.agent.sources.followed_table import USUAL_HISTORY_MS, RowBatch, TableFollower, find_start_day
from ledgerd.agent.sources.table_progress import RowTally, open_progress
from ledgerd.agent.sources.table_reconciliation import segment_of
from ledgerd.agent.sources.watches import StoreDocuments, WatchCounters, check_options
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.threads import run_in_thread
from ledgerd.cdr.databases.address import DatabaseAddress, parse_database_address
from ledgerd.cdr.databases.call_table import (
    CallTable,
    TableReader,
    final_failures,
    find_failures_table,
    find_table,
)
from ledgerd.cdr.databases.session import Row, Session
from ledgerd.cdr.files.database_cdrs import adapter_for_mapping, rows_to_documents
from ledgerd.cdr.platforms.base import Adapter, FoundDocument

FAILED_CALL_DELAY_S: Final = 180
"""How long the row of a failed call waits before it is stored. Proxies write a row for each gateway that they try, and
the next gateway may still answer."""
STOP_S: Final = 5.0
"""How long a query may take to finish when the agent stops."""
COUNT_INTERVAL_S: Final = 10
"""The interval at which the unread rows are counted."""

_OPTIONS: Final = frozenset({"database", "source"})


@dataclass(frozen=True, slots=True)
class DatabaseSettings:
    """The settings of a database to read calls from."""

    name: str
    address: DatabaseAddress
    source: str = ""
    """The name of the user's mapping, which describes the table's columns; empty for a table of a known platform."""


def parse_database_settings(name: str, table: Mapping[str, Any]) -> DatabaseSettings:
    """Parse a configuration table ``[watch.NAME]`` that has a database. Raises ConfigError naming the option."""
    where = f"watch.{name}"
    check_options({option: value for option, value in table.items() if value != ""}, _OPTIONS, where)
    address = parse_database_address(table["database"], where=f"{where}.database")
    return DatabaseSettings(name, address, table.get("source", ""))


class DatabaseWatch:
    """Reads the calls of one database.

    Attributes:
        counters: counts since the start.
    """

    def __init__(
        self,
        settings: DatabaseSettings,
        by_name: Mapping[str, Adapter],
        keep: StoreDocuments,
        *,
        directory: Path,
        history_ms: int = USUAL_HISTORY_MS,
    ) -> None:
        """Raises ConfigError for an unknown mapping.

        directory: for the files that list the rows read. history_ms: the age of the oldest calls that can be recorded.
        """
        self._history_ms = history_ms
        self.name = settings.name
        self.counters = WatchCounters("database", waiting_unit="rows")
        self._address = settings.address
        self._by_name = by_name
        self._mapping = adapter_for_mapping(settings.source, by_name, where=f"watch.{settings.name}.source")
        self._keep = keep
        self._directory = directory
        self._session: Session | None = None
        self._tables: list[TableFollower] = []
        self._counted_s = 0.0
        self._late = Counter[str]()
        self._log = structlog.get_logger().bind(part="watch", watch=settings.name)
        self._at_work = threading.Lock()
        """Held by the thread that uses the connection, even if the caller has stopped waiting for it."""

    async def poll(self) -> bool:
        """Store the next rows; return whether there are more. Raises LedgerError if database or disk fails."""
        try:
            if self._session is None:
                await self._run_in_thread(self._connect)
            has_more = False
            for table in self._tables:
                has_more |= await self._store(table, table.next_batch) or await self._store(table, table.reconcile)
            # After an outage, only the first reconciliation shows that no late rows are left.
            is_reconciled = all(table.reconciliation is not None for table in self._tables)
            if is_reconciled and all(table.is_at_end for table in self._tables):
                self.counters.note_caught_up()
            self._report_reconciliations()
            await self._update_unread_count(has_more=has_more)
        except StoreError:
            # The database works, and only the agent's disk is full: the same rows are read again later.
            raise
        except sqlite3.Error as error:
            await self.close()
            raise StoreError("cannot save the read position", where=str(self._directory), actual=error) from error
        except LedgerError, OSError:
            await self.close()
            raise
        return has_more or not is_reconciled

    async def close(self) -> None:
        """Close the connection and the files."""
        await run_in_thread(self._close)

    async def _run_in_thread[T](self, work: Callable[[], T]) -> T:
        """Run ``work``, which uses the database or the files, in a thread, after earlier work has ended."""

        def run() -> T:
            with self._at_work:
                return work()

        return await run_in_thread(run)

    def _close(self) -> None:
        # The agent does not wait any longer for a server that has stopped answering.
        is_free = self._at_work.acquire(timeout=STOP_S)
        session = self._session
        self._session = None
        tables = self._tables
        self._tables = []
        if is_free:
            for table in tables:
                table.close()
            if session is not None:
                session.close()
            self._at_work.release()

    def _connect(self) -> None:
        """Connect, and find the tables."""
        session = Session(self._address)
        try:
            table = find_table(session, self._mapping.mapping if self._mapping is not None else None)
            self._tables = [self._make_follower(session, table)]
            failures_table = find_failures_table(session, table)
            if failures_table is not None:
                self._tables.append(self._make_follower(session, failures_table, calls_table=table))
            names = [followed.table.name for followed in self._tables]
            self._log.info("database: reading calls", tables=names, platform=table.platform or "custom mapping")
        except BaseException:
            session.close()
            raise
        self._session = session

    def _make_follower(self, session: Session, table: CallTable, calls_table: CallTable | None = None) -> TableFollower:
        """Return the follower of a table. calls_table: the table of answered calls, if this one has the failed ones."""
        known_by = replace(
            self._address, user="", table=table.name, timezone="", begin="", password_file="", ca_file=""
        )
        place = self._directory / f"{self.name}.{table.name}.sqlite"
        progress, is_lost = open_progress(place, str(known_by))
        begin = self._address.begin
        # Starting at the end again would skip the rows that were added meanwhile.
        starts_at_window = not begin or (is_lost and begin == "end")
        return TableFollower(
            TableReader(session, table),
            table,
            progress,
            begin=find_start_day("", now_ms() // 1000, self._history_ms) if starts_at_window else begin,
            delay_s=0 if calls_table is None else FAILED_CALL_DELAY_S,
            choose=list if calls_table is None else partial(final_failures, session, calls_table, table),
        )

    async def _store(self, follower: TableFollower, read: Callable[[int], RowBatch]) -> bool:
        """Read a batch of rows, store their documents and save the progress; return whether there are more rows."""
        now_s = now_ms() // 1000
        batch = await self._run_in_thread(partial(read, now_s))
        tallies = await self._store_rows(follower.table, batch)
        await self._run_in_thread(partial(follower.save, batch, now_s, tallies))
        self._late[follower.table.name] += batch.late
        return batch.has_more

    async def _store_rows(self, table: CallTable, batch: RowBatch) -> dict[str, RowTally]:
        """Store the documents of rows in the spool; return what became of the rows, by segment."""
        rows: dict[str, list[Row]] = {}
        for row in batch.rows:
            rows.setdefault(segment_of(table, row.key), []).append(row.cells)
        documents: dict[Adapter, list[tuple[str, FoundDocument]]] = {}
        for segment, cells in rows.items():
            for adapter, found, _ in rows_to_documents(table, cells, self._address, self._by_name, self._mapping):
                documents.setdefault(adapter, []).extend((segment, one) for one in found)
        recorded = Counter[str]()
        refused = Counter[str]()
        for adapter, some in documents.items():
            faults = await self._keep(adapter, [one for _, one in some]) if some else []
            self.counters.add_stored(faults)
            for (segment, _), fault in zip(some, faults, strict=True):
                (recorded if fault is None else refused)[segment] += 1
        total = Counter(segment_of(table, key) for key in (*batch.passed, *(row.key for row in batch.rows)))
        return {
            segment: RowTally(recorded[segment], count - recorded[segment] - refused[segment], refused[segment])
            for segment, count in total.items()
        }

    def _report_reconciliations(self) -> None:
        """Publish new results. Log them once an hour, and at once if late rows were found."""
        for follower in self._tables:
            name = follower.table.name
            result = follower.reconciliation
            before = self.counters.tables.get(name)
            if result is None or result is before:
                continue
            self.counters.tables[name] = result
            result.late = self._late[name]
            if result.late > (before.late if before is not None else 0):
                self._log.warning("database: late rows found and read", table=name, **asdict(result))
            elif before is None or result.at_ms // HOUR_MS != before.at_ms // HOUR_MS:
                self._log.info("database: table reconciled", table=name, **asdict(result))

    async def _update_unread_count(self, *, has_more: bool) -> None:
        """Update the counter of rows that are not read yet."""
        if not has_more:
            self.counters.waiting = 0
        elif time.monotonic() - self._counted_s >= COUNT_INTERVAL_S:
            self._counted_s = time.monotonic()
            self.counters.waiting = sum([await self._run_in_thread(table.count_unread) for table in self._tables])
