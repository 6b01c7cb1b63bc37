"""Runs queries of the table of records in threads of their own, several at a time, each with a time limit."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final

from ledger.errors import LedgerError, StoreError
from ledgerd.node.api.records.table.connections import Session
from ledgerd.node.api.records.table.record_table import RecordTable

QUERIES_MAX: Final = 3
"""Number of queries that run at the same time. Each takes a core and its own memory; further ones wait."""
CATCH_UP_LIMIT_S: Final = 10.0
"""How long a request waits for the newest blocks, e.g. while the disk or the archive hangs."""


class QueryRunner:
    """Runs the queries of one table. They never occupy the threads that the node needs to store records."""

    def __init__(self, table: RecordTable) -> None:
        self._table = table
        self._threads = ThreadPoolExecutor(QUERIES_MAX, "record-query")
        self._updater = ThreadPoolExecutor(1, "record-catch-up")

    async def catch_up(self) -> None:
        """Add the newest blocks to the table. Errors are ignored: each response says up to which height it goes."""
        with suppress(LedgerError, TimeoutError):
            await self._update(self._table.catch_up)

    async def require_height(self, height: int) -> None:
        """Add blocks to the table up to ``height``. Raises StoreError if that fails or takes long."""
        with suppress(TimeoutError):
            await self._update(self._table.catch_up)
            if self._table.progress.height < height:
                await self._update(self._table.step)
        if (reached := self._table.progress.height) < height:
            what = f"the records table is still being updated: it has {reached:,} of {height:,} blocks"
            raise StoreError(what, hint="Retry in a few minutes")

    async def _update(self, work: Callable[[], object]) -> None:
        async with asyncio.timeout(CATCH_UP_LIMIT_S):
            await asyncio.get_running_loop().run_in_executor(self._updater, work)

    async def run[T](self, query: Callable[[Session], T]) -> T:
        """Return the result of a query. The wait for a thread counts towards its time limit. Raises StoreError."""
        started_s = time.monotonic()

        def run() -> T:
            with self._table.query(started_s) as session:
                return query(session)

        return await asyncio.get_running_loop().run_in_executor(self._threads, run)

    def close(self) -> None:
        """Let the threads end."""
        self._threads.shutdown(wait=False)
        self._updater.shutdown(wait=False)
