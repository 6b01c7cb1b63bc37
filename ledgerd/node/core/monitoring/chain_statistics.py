"""Counts final blocks for the statistics of the chain: new ones, and some older ones after the start.

This runs in threads, in small steps. Of a block with very many records only a sample is read, to limit the load.

Source: docs/start/explorer.md, "Understand the figures".
"""

import asyncio
import threading
import time
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from consensus.rows import read_block, read_dropped_blocks, read_final_id
from ledger.block import Block, BodyItem
from ledger.errors import LedgerError, StoreDamaged
from ledger.genesis import Genesis
from ledger.state.transition import block_time_ms
from ledger.storage.store import Store
from ledger.transaction import Kind
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.node.core.monitoring.block_statistics import HOURS_KEPT, BlockStatistics, RecordFigures, block_figures_of
from ledgerd.node.core.monitoring.lean_records import decode_transaction

BLOCK_RECORDS_READ_MAX: Final = 5_000
"""Maximum of records read of one block, which takes less than 10 ms."""
BLOCK_TRANSACTIONS_READ_MAX: Final = 1_000
"""Maximum of transactions read of one block; each takes as long as four records."""
LOOK_BACK_MS: Final = HOURS_KEPT * HOUR_MS
"""After the start, older blocks are counted for this long before the final block. No chart shows more."""
LOOK_BACK_BLOCKS: Final = 20_000
"""Maximum number of these older blocks. Counting their headers takes about a second."""
LOOK_BACK_RECORDS: Final = 200_000
"""Maximum number of records that are read from these older blocks, the latest first."""
STEP_BLOCKS: Final = 250
STEP_RECORDS: Final = 10_000
"""A step ends after this: requests may have to wait for it, about 20 ms."""
POLL_S: Final = 2.0
"""Interval of checks for new blocks."""
PAUSE_RATIO: Final = 10
"""Seconds of pause for each second of work: uses a tenth of a core until all blocks are counted."""
FAULT_PAUSE_S: Final = 60.0


class CountedBlockRange(NamedTuple):
    """The range of blocks in the statistics.

    Attributes:
        from_height: the lowest block; 0 before the first.
        from_ms: time of the lowest block.
        to_height: the highest block.
        is_looking_back: whether older blocks are still being counted.
    """

    from_height: int
    from_ms: int
    to_height: int
    is_looking_back: bool


class ChainStatistics:
    """Sums up the figures of final blocks and of their records. Thread-safe.

    It counts all blocks since the node's start, and the latest ones from before.
    """

    def __init__(self, store: Store, genesis: Genesis, final_height: int) -> None:
        """final_height: the final block at the start; higher blocks count as new."""
        self._store = store
        self._genesis = genesis
        self._lock = threading.Lock()
        self._statistics = BlockStatistics()
        self._to_height = final_height
        self._back_height = final_height
        self._back_end = max(0, final_height - LOOK_BACK_BLOCKS)
        self._back_end_ms: int | None = None
        self._back_records = LOOK_BACK_RECORDS
        self._is_closed = False

    def count_next_blocks(self, *, only_new: bool = False) -> bool:
        """Count some blocks, new ones first; return whether there may be more. Raises StoreError."""
        with self._lock:
            blocks = records = 0
            while blocks < STEP_BLOCKS and records < STEP_RECORDS:
                if self._is_closed:
                    return False
                found = self._count_newer_block()
                if found is None and not only_new:
                    found = self._count_older_block()
                if found is None:
                    return False
                blocks += 1
                records += found
            return True

    def read[T](self, view: Callable[[BlockStatistics, CountedBlockRange], T]) -> T:
        """Call ``view`` with the current statistics, and return its result. They do not change during the call."""
        with self._lock:
            statistics = self._statistics
            return view(
                statistics,
                CountedBlockRange(
                    statistics.first_height or 0,
                    statistics.first_ms,
                    self._to_height,
                    self._back_height > self._back_end,
                ),
            )

    def close(self) -> None:
        """Stop reading the store; returns after the current step."""
        self._is_closed = True
        with self._lock:
            pass

    def _count_newer_block(self) -> int | None:
        """Count the next new block; return the number of records read, or None if there is no new block."""
        height = self._to_height + 1
        block = self._block_at(height)
        if block is None:
            return None
        found = self._add_block(height, block, BLOCK_RECORDS_READ_MAX)
        self._to_height = height
        return found

    def _count_older_block(self) -> int | None:
        """Count the next older block; return the number of records read, or None if no more are to be counted."""
        if self._back_height <= self._back_end:
            return None
        height = self._back_height
        # Archived blocks are not loaded for this.
        block = self._block_at(height) if height >= read_dropped_blocks(self._store).floor else None
        if block is None or self._is_too_old(block):
            self._back_height = self._back_end
            return None
        found = self._add_block(height, block, min(BLOCK_RECORDS_READ_MAX, self._back_records))
        self._back_height = height - 1
        self._back_records -= found
        return found

    def _is_too_old(self, block: Block) -> bool:
        time_ms = block_time_ms(self._genesis, block.sealed.header.slot)
        if self._back_end_ms is None:
            self._back_end_ms = time_ms - LOOK_BACK_MS
        return time_ms < self._back_end_ms

    def _block_at(self, height: int) -> Block | None:
        block_id = read_final_id(self._store, height)
        return None if block_id is None else read_block(self._store, block_id)

    def _add_block(self, height: int, block: Block, records_max: int) -> int:
        header = block.sealed.header
        read = self._sample_records(block, records_max)
        tally = block_figures_of(header.totals, header.tx_count, read)
        self._statistics.add(height, block_time_ms(self._genesis, header.slot), tally)
        return read.records

    def _sample_records(self, block: Block, records_max: int) -> RecordFigures:
        """Return figures from the records of a block; if it has too many, only from every n-th transaction."""
        read = RecordFigures()
        if records_max <= 0:
            return read
        header = block.sealed.header
        found = header.totals.records + header.totals.void
        stride = max(1, -(-found // records_max), -(-len(block.body) // BLOCK_TRANSACTIONS_READ_MAX))
        # The sample starts at another position in each block.
        sample = block.body[header.height % stride :: stride]
        for item, raw in zip(sample, self._store.bodies(item.tx_id for item in sample), strict=True):
            if read.records >= records_max:
                break
            if raw is not None:
                _read_transaction(raw, item, read)
        return read


def _read_transaction(raw: bytes, item: BodyItem, read: RecordFigures) -> None:
    """Add the records of an encoded transaction to the figures in ``read``. Raises StoreDamaged."""
    try:
        transaction = decode_transaction(raw)
        if transaction.envelope.kind == Kind.RECORDS:
            read.add_items(transaction.items, item.void_bitmap)
    except msgspec.MsgspecError as error:
        raise StoreDamaged(f"cannot read the transaction: {error}", where=f"transaction {item.tx_id.hex()}") from None


async def update_statistics(statistics: ChainStatistics, final_height: Callable[[], int]) -> None:
    """Update the statistics after new final blocks, until cancelled; errors of the store are logged."""
    log = get_log("statistics")
    height = 0

    def has_new_block() -> bool:
        return final_height() != height

    while True:
        began = time.perf_counter()
        height = final_height()
        try:
            is_more = await asyncio.to_thread(statistics.count_next_blocks)
        except LedgerError as error:
            log.warning("statistics: update failed", error=error.sentence())
            await asyncio.sleep(FAULT_PAUSE_S)
            continue
        if is_more:
            await asyncio.sleep(PAUSE_RATIO * (time.perf_counter() - began))
            continue
        await poll_until(has_new_block, POLL_S)
