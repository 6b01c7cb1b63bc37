"""Fetches the blocks below a snapshot, newest first, while the node takes part in consensus.

The unit of progress is a *group*: the 1,024 blocks of one archive file. Its headers are found first, from the top down,
because each names the id of the one before. Its blocks are then completed from the bottom up, in *slices* of limited
size, and the rows of each slice are written at once. The last write of a group lowers the first height of the store.

Invariants:

- Nothing is written before it is verified against the id of a final block.
- The node has every block from its first height on. Below that, a crash may leave the rows of a part of a group. They
  are correct, and the group is done again.
- A transaction's location is never written without its block's body, which marks its duplicate records.
- A group that is due for the archive goes straight to its file. In the segment files, its transactions would be mixed
  with new ones, and no file could be deleted until the retention time had passed again.

Source: docs/spec/protocol.md, "Backfill"; docs/adr/0028.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from typing import Final, Protocol

from consensus.held_blocks import HeldBlocks, read_held_blocks
from consensus.rows import (
    BACKFILL,
    JOINED,
    JOINED_BASE,
    BackfillRow,
    read_dropped_blocks,
    read_final_id,
    read_final_point,
    read_header,
    read_joined_snapshot,
)
from ledger.block import SealedHeader, block_id_of
from ledger.codec import encode
from ledger.errors import LedgerError, StoreDamaged, StoreError
from ledger.genesis import Genesis, chain_id_of
from ledger.state.record_pages import Row
from ledger.storage.store import KeySpace, Store, WriteBatch
from ledgerd.audit.archive.archive_file import HEIGHTS_PER_FILE, ArchivedBlock, Span, archive_name, span_with_height
from ledgerd.audit.archive.storage import ArchiveStorage
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.threads import RunBetweenWrites, RunInThread, run_in_thread
from ledgerd.node.core.backfill.block_rows import rows_of_block
from ledgerd.node.core.backfill.block_sources import BlockSources, BlocksUnavailable, OldBlock, ReplacedRows
from ledgerd.node.core.backfill.progress import Obstacle
from ledgerd.node.core.block_archiver import BlockArchiver
from ledgerd.node.core.peer_fetcher import PeerFetcher

SLICE_TRANSACTIONS: Final = 1_024
SLICE_RECORDS: Final = 20_000
"""A slice ends with the block that reaches either number. A vote may have to wait for its write of about 3 MB."""
PAUSE_RATIO: Final = 1.0
"""Seconds of pause for each second of work: the backfill uses at most half of a core, of the disk and of a link."""
BUSY_S: Final = 1.0
"""The pause while the node has more urgent work."""
RETRY_S: Final = 5.0
"""The pause after a failure. Peers that have the blocks may connect at any time."""
LOG_S: Final = 60.0
"""The least time between two log events about the progress."""


class BackfillHost(Protocol):
    """The running node, as the backfill sees it."""

    def is_behind(self) -> bool:
        """Return whether the node has new blocks or transactions to catch up with, which are more urgent."""

    def require_room(self) -> None:
        """Raise StoreFull if the remaining disk space must be left to new blocks. Called in a thread."""

    def transactions_added(self, tx_ids: Sequence[bytes]) -> None:
        """Call the engine's ``note_final_before_snapshot``, and have its output written."""

    def blocks_added(self, first_height: int) -> None:
        """Tell the peers that the store now has all blocks from ``first_height`` on."""

    def note_records_before_snapshot(self, height: int) -> None:
        """Call the engine's method of this name, and have its output written."""


class Backfill:
    """Fetches the blocks that the ``BACKFILL`` row of a store asks for.

    Args:
        store: The store itself, without the archive.
        replaced: The index that a repair has replaced; None if there is none.
        archive: The node's archive; None if it has none.
        archiver: Writes to that archive; None if the node keeps all blocks in its store.
        heights: The number of blocks in each archive file.

    Attributes:
        obstacle: Why the backfill cannot continue at present.
    """

    def __init__(
        self,
        store: Store,
        genesis: Genesis,
        host: BackfillHost,
        fetcher: PeerFetcher,
        *,
        write: RunBetweenWrites,
        replaced: ReplacedRows | None = None,
        archive: ArchiveStorage | None = None,
        archiver: BlockArchiver | None = None,
        heights: int = HEIGHTS_PER_FILE,
        pause_ratio: float = PAUSE_RATIO,
        retry_s: float = RETRY_S,
        run_in_thread: RunInThread = run_in_thread,
    ) -> None:
        self._store = store
        self._genesis = genesis
        self._chain_id = chain_id_of(genesis)
        self._host = host
        self._write = write
        self._archive = archive
        self._archiver = archiver
        self._heights = heights
        self._pause_ratio = pause_ratio
        self._retry_s = retry_s
        self._run_in_thread = run_in_thread
        self._sources_of = partial(
            BlockSources,
            store=store,
            replaced=replaced,
            archive=archive,
            fetcher=fetcher,
            write=write,
            run_in_thread=run_in_thread,
        )
        self.obstacle = Obstacle()
        self._rested_s = time.perf_counter()

    async def run(self) -> None:
        """Run until the backfill is complete. Failures are logged, and the work is tried again."""
        was_backfilling = read_held_blocks(self._store).is_backfilling
        logged_s = None
        has_failed = False
        while True:
            try:
                held = read_held_blocks(self._store)
                if not held.is_backfilling:
                    await self._finish(held)
                    break
                if logged_s is None or (time.monotonic() >= logged_s + LOG_S and not self.obstacle.problem):
                    get_log("backfill").info(
                        "backfill in progress", first_height=held.first_height, goal=held.goal_height
                    )
                    logged_s = time.monotonic()
                await self.fill_next_group()
            except LedgerError as error:
                # Right after the start, no peer has connected yet.
                if has_failed or not isinstance(error, BlocksUnavailable):
                    await self._note_problem(error)
                has_failed = True
                await asyncio.sleep(self._retry_s)
        if was_backfilling:
            get_log("backfill").info("backfill complete", first_height=held.first_height)

    async def _note_problem(self, error: LedgerError) -> None:
        if error.sentence() == self.obstacle.problem:
            return
        missing_from_height = 0
        if isinstance(error, BlocksUnavailable):
            with suppress(LedgerError):
                missing_from_height = await self._run_in_thread(self._find_start_of_gap)
        self.obstacle = Obstacle(error.sentence(), missing_from_height)
        get_log("backfill").warning("backfill waits", reason=error.sentence())

    def _find_start_of_gap(self) -> int:
        """Return the lowest of the consecutive blocks that must come from peers: the archive has the one before."""
        held = read_held_blocks(self._store)
        names = set() if self._archive is None else set(self._archive.names())
        height = self._span_with(held.first_height - 1).first_height
        while height > held.goal_height and archive_name(below := self._span_with(height - 1)) not in names:
            height = below.first_height
        return max(height, held.goal_height)

    def _span_with(self, height: int) -> Span:
        return span_with_height(self._chain_id, height, heights=self._heights)

    # -- a group ---------------------------------------------------------------------------------------------------

    async def fill_next_group(self) -> None:
        """Fetch the missing blocks of the highest incomplete group. Raises LedgerError."""
        self._rested_s = time.perf_counter()
        await self._give_way()
        # The archiver must not pass this group between the choice of its destination and its last write.
        async with nullcontext() if self._archiver is None else self._archiver.lock:
            held = read_held_blocks(self._store)
            span = self._span_with(held.first_height - 1)
            heights = range(max(span.first_height, held.goal_height), held.first_height)
            sources = self._sources_of(span)
            headers = await sources.find_headers(heights, self._final_id(heights[-1]))
            # The group with the snapshot's block is completed by the blocks that the node has received since.
            later = await self._run_in_thread(partial(self._stored_headers, held.first_height, span.last_height))
            archiver = self._archiver_of(span, [*headers, *later])
            if archiver is None:
                await self._fill_store(headers, sources)
                rows: list[Row] = []
            else:
                rows = await self._fill_archive(span, [*headers, *later], sources, archiver)
            rows.append((BACKFILL, encode(BackfillRow(heights.start, held.goal_height))))
            await self._write(partial(self._store.write, WriteBatch(rows)))
        self.obstacle = Obstacle()
        self._host.blocks_added(heights.start)

    def _final_id(self, height: int) -> bytes:
        """Return the id of the highest missing block: the snapshot's own, or the parent of the first complete one."""
        block_id = read_final_id(self._store, height)
        return block_id or self._stored_header(height + 1).header.parent_id

    def _stored_header(self, height: int) -> SealedHeader:
        block_id = read_final_id(self._store, height)
        sealed = None if block_id is None else read_header(self._store, block_id)
        if sealed is None:
            raise StoreDamaged("the block header is missing", where=f"height {height}")
        return sealed

    def _stored_headers(self, first_height: int, last_height: int) -> list[SealedHeader]:
        """Return the headers in a range of heights, as far as their blocks are final."""
        final = read_final_point(self._store)
        last_height = min(last_height, 0 if final is None else final.height)
        return [self._stored_header(height) for height in range(first_height, last_height + 1)]

    def _archiver_of(self, span: Span, headers: Sequence[SealedHeader]) -> BlockArchiver | None:
        """Return the archiver if a group belongs in the archive, and None if it belongs in the store."""
        is_whole_file = headers[0].header.height == span.first_height and headers[-1].header.height == span.last_height
        if not is_whole_file:
            return None
        if self._archiver is not None:
            return self._archiver if self._archiver.is_due(headers[-1].header) else None
        if span.last_height < read_dropped_blocks(self._store).floor:
            raise StoreError("old blocks belong in the archive, but the node was started without --archive")
        return None

    async def _fill_store(self, headers: Sequence[SealedHeader], sources: BlockSources) -> None:
        for some in _slices(headers):
            await self._write_slice(await sources.find_blocks(some), with_transactions=True)

    async def _fill_archive(
        self, span: Span, headers: Sequence[SealedHeader], sources: BlockSources, archiver: BlockArchiver
    ) -> list[Row]:
        """Index a group, and write its archive file unless that is intact. Return the rows that complete the group."""
        await self._run_in_thread(archiver.check_mounted)
        if not await self._index_archived(headers, sources):
            await archiver.archive_from(span, self._index_and_yield(headers, sources))
        # The archiver deletes any of their transactions that are in the store, together with the segment files.
        body_rows: list[Row] = [(KeySpace.BODY_LIST.value + block_id_of(sealed.header), None) for sealed in headers]
        return [*body_rows, archiver.row_for_archived(span)]

    async def _index_archived(self, headers: Sequence[SealedHeader], sources: BlockSources) -> bool:
        """Write the rows of a group from its archive file; return False as soon as that lacks a part."""
        for some in _slices(headers):
            blocks = await sources.read_archived(some)
            if blocks is None:
                return False
            await self._write_slice(blocks, with_transactions=False)
        return True

    async def _index_and_yield(
        self, headers: Sequence[SealedHeader], sources: BlockSources
    ) -> AsyncIterator[list[ArchivedBlock]]:
        """Write the rows of a group from any source, and yield its blocks for the archive file."""
        for some in _slices(headers):
            blocks = await sources.find_blocks(some)
            await self._write_slice(blocks, with_transactions=False)
            yield [block.as_archived() for block in blocks]

    async def _write_slice(self, blocks: Sequence[OldBlock], *, with_transactions: bool) -> None:
        def make_batch() -> WriteBatch:
            self._host.require_room()
            batch = WriteBatch()
            for block in blocks:
                batch.puts += rows_of_block(block, self._genesis)
                if with_transactions:
                    batch.bodies += [body for body in block.transactions.items() if body[0] not in block.stored_ids]
            return batch

        await self._write(partial(self._store.write, await self._run_in_thread(make_batch)))
        self._host.transactions_added([tx_id for block in blocks for tx_id in block.transactions])
        await self._give_way()

    async def _give_way(self) -> None:
        """Pause in proportion to the work since the last pause, and for as long as the node is behind."""
        await asyncio.sleep(self._pause_ratio * (time.perf_counter() - self._rested_s))
        while self._host.is_behind():  # noqa: ASYNC110 - no event marks the end of all its causes
            await asyncio.sleep(BUSY_S)
        self._rested_s = time.perf_counter()

    # -- the end ---------------------------------------------------------------------------------------------------

    async def _finish(self, held: HeldBlocks) -> None:
        """Index the remaining segments. If the store has all blocks now, make it like one that began at genesis."""
        sources = self._sources_of(self._span_with(held.first_height))
        self._rested_s = time.perf_counter()
        while await sources.index_more_bodies():
            await self._give_way()
        if self._archiver is not None:
            await self._archiver.delete_unused_files()
        if held.first_height > 1:
            return
        if height := await self._run_in_thread(self._find_unrecorded_records_height):
            self._host.note_records_before_snapshot(height)
            while not self._stored_records_height():  # noqa: ASYNC110 - the driver writes it in its next turn
                await asyncio.sleep(BUSY_S)
        rows: list[Row] = [(JOINED, None), (JOINED_BASE, None), (BACKFILL, None)]
        await self._write(partial(self._store.write, WriteBatch(rows)))

    def _stored_records_height(self) -> int:
        final = read_final_point(self._store)
        return 0 if final is None else final.last_records_height

    def _find_unrecorded_records_height(self) -> int:
        """Return the height of the latest block with transactions if the store does not record it yet; else 0."""
        joined = read_joined_snapshot(self._store)
        if joined is None or self._stored_records_height():
            return 0
        heights = range(joined.height, 0, -1)
        return next((height for height in heights if self._stored_header(height).header.tx_count), 0)


def _slices(headers: Sequence[SealedHeader]) -> Iterator[Sequence[SealedHeader]]:
    """Divide the headers of a group into slices, whose blocks fit into memory and into one short write."""
    start = 0
    transactions = records = 0
    for end, sealed in enumerate(headers, 1):
        transactions += sealed.header.tx_count
        records += sealed.header.totals.records + sealed.header.totals.void
        if transactions >= SLICE_TRANSACTIONS or records >= SLICE_RECORDS or end == len(headers):
            yield headers[start:end]
            start = end
            transactions = records = 0
