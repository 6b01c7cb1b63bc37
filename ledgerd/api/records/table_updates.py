"""Keeps the table of records up to date, and compares it with the chain, so that nobody bills from an edited table.

The newest blocks are compared first, since they are in the next bill. All work runs in threads and takes a tenth of a
core at most, so that it does not delay blocks.

Source: docs/settle/records.md, "The table".
"""

from __future__ import annotations

import asyncio
import secrets
import time
from typing import Final

from consensus.rows import read_block, read_dropped_blocks, read_final_id
from ledger.errors import LedgerError, StoreDamaged
from ledger.storage.store import Store
from ledgerd.api.records.columns import BLOCK_BITS
from ledgerd.api.records.duckdb_import import read_rows_sql
from ledgerd.api.records.record_table import STEP_BLOCKS, STEP_RECORDS, RecordTable, encode_block
from ledgerd.runtime.logs import get_log

SHARE: Final = 10
"""Length of the pause after each step, as a multiple of the processor time that the step took."""
POLL_S: Final = 2.0
"""Pause between checks for new blocks. It is not shorter, because adding even a single record takes 5 ms."""
FAULT_PAUSE_S: Final = 60.0
CHECK_EVERY_S: Final = 86_400.0
"""Pause between two comparisons of the whole table with the chain."""


class TableCheck:
    """Compares all blocks of a table with the chain: at the start, and then once a day."""

    def __init__(self, table: RecordTable, store: Store) -> None:
        self._table = table
        self._store = store
        self._height: int | None = None
        """Height of the next block to compare; None between two comparisons."""
        self._next_s = time.monotonic()
        # A secret part of each checksum, so that nobody can edit the table without changing its checksum.
        self._salt = secrets.token_hex(16)

    def step(self) -> bool:
        """Compare some blocks; return whether there are more. A table that differs is rebuilt. Raises StoreError."""
        table = self._table
        if self._height is None:
            if time.monotonic() < self._next_s:
                return False
            self._height = table.height
        # Blocks that the node has dropped would have to come from the archive.
        lowest = max(table.unseen_height + 1, read_dropped_blocks(self._store).floor)
        if self._height >= lowest:
            self._height = self._compare(lowest, self._height)
        is_more = self._height >= lowest
        table.unverified_height = min(table.unverified_height, self._height if is_more else 0)
        if is_more:
            return True
        self._height, self._next_s = None, time.monotonic() + CHECK_EVERY_S
        return False

    def _compare(self, lowest: int, highest: int) -> int:
        """Compare the records of ``highest`` and blocks below it; return the height of the next block to compare."""
        height, records = highest, 0
        with self._table.cursor() as cursor:
            assert self._table.scratch is not None
            path = self._table.scratch / "compared.csv"
            with path.open("wb") as file:
                while height >= lowest and records < STEP_RECORDS and highest - height < STEP_BLOCKS:
                    block_id = read_final_id(self._store, height)
                    block = None if block_id is None else read_block(self._store, block_id)
                    if block is None:
                        raise StoreDamaged("a final block is missing", where=f"height {height}")
                    for part in encode_block(self._store, block, height):
                        file.write(part)
                    records += block.sealed.header.totals.records + block.sealed.header.totals.void
                    height -= 1
            of_row = "SELECT count(*), sum(md5_number_lower(? || row::VARCHAR)) FROM"
            actual = cursor.execute(
                f"{of_row} record AS row WHERE position >= ? AND position < ?",
                [self._salt, (height + 1) << BLOCK_BITS, (highest + 1) << BLOCK_BITS],
            ).fetchall()
            expected = (
                cursor.execute(f"{of_row} {read_rows_sql(path)} AS row", [self._salt]).fetchall()
                if records
                else [(0, None)]
            )
            path.unlink()
        if actual != expected:
            self._table.rebuild(f"its records differ from the chain's in blocks {height + 1} to {highest}")
            return lowest - 1
        return height


async def keep_table_updated(table: RecordTable, store: Store) -> None:
    """Keep the table up to date until cancelled; errors are logged, and the update is tried again."""
    log, check = get_log("records"), TableCheck(table, store)

    def step() -> tuple[bool, float]:
        began_s = time.thread_time()
        return table.step() or check.step(), time.thread_time() - began_s

    while True:
        try:
            is_more, took_s = await asyncio.to_thread(step)
        except LedgerError as error:
            log.warning("record table: update failed", error=error.sentence())
            await asyncio.sleep(FAULT_PAUSE_S)
            continue
        await asyncio.sleep(max(SHARE * took_s, 0 if is_more else POLL_S))
