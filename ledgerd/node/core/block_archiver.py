"""Archives old blocks, verifies the archive files, and deletes the blocks from the disk.

This runs in threads, with pauses to limit the load. Blocks are deleted only after their archive file was read back and
verified: as long as the archive is unavailable, full or damaged, they stay on the disk. A crash does no harm, because
of the order of the steps: write the archive file, record the height up to which blocks are deleted, delete their rows,
delete unused files.

Source: docs/operate/archive.md, "Keep a year, archive the rest".
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final, Protocol

from consensus.held_blocks import has_blocks_since, read_held_blocks
from consensus.rows import (
    DROPPED,
    DroppedBlocksRow,
    read_block,
    read_dropped_blocks,
    read_final_id,
    read_final_point,
    read_header,
)
from ledger.block import Header
from ledger.codec import decode, encode
from ledger.errors import EncodingError, InvalidProof, LedgerError, StoreDamaged, WorkInterrupted
from ledger.genesis import Genesis, chain_id_of
from ledger.state.transition import block_time_ms
from ledger.storage.durable_files import store_error_of
from ledger.storage.store import KeySpace, Store, WriteBatch, transaction_key
from ledger.transaction import Transaction
from ledger.util.time_units import HOUR_MS
from ledgerd.audit.archive.archive_file import (
    HEIGHTS_PER_FILE,
    ArchivedBlock,
    ArchiveEncoder,
    ArchiveReader,
    Span,
    archive_name,
    make_archive,
    prove_span,
    signer_ids,
    span_of_file,
)
from ledgerd.audit.archive.storage import ArchiveStorage, check_chain_id, check_storage_has_files
from ledgerd.audit.archive.verify import verify_archive
from ledgerd.audit.proofs.final_block import ProofReader
from ledgerd.base.runtime.clock import confirmed_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.threads import RunBetweenWrites, RunInThread, run_in_thread
from ledgerd.node.core.monitoring.node_status import ArchiveStatus

CHECK_S: Final = 60.0
"""Interval of checks for old blocks."""
REPAIR_RETRY_MS: Final = HOUR_MS
"""After this, a failed repair of an archive file is tried again."""
PAUSE_RATIO: Final = 1.0
"""Seconds of pause for each second of work: at most half of a core and of the disk is used."""
ROWS_PER_WRITE: Final = 1_000
"""Number of rows that are deleted in one write. New blocks are written in between."""


class BlockRestorer(Protocol):
    """Restores the blocks of damaged archive files; ``ledgerd.node.core.archive_repair.ArchiveRepair`` implements it.

    Attributes:
        damaged: the damaged files by number.
    """

    damaged: dict[int, StoreDamaged]

    async def restore_blocks(self, span: Span, /) -> None:
        """Restore the blocks of a file to the store. Raises LedgerError."""


class BlockArchiver:
    """Archives blocks that are older than the retention time, and deletes them from the store.

    Attributes:
        problem: why archiving fails at present, or empty.
        lock: held while a file is archived or repaired, here or by the backfill.
    """

    def __init__(
        self,
        store: Store,
        genesis: Genesis,
        storage: ArchiveStorage,
        *,
        keep_ms: int | None,
        work: Path,
        write: RunBetweenWrites,
        now_ms: Callable[[], int],
        heights: int = HEIGHTS_PER_FILE,
        pause_ratio: float = PAUSE_RATIO,
        check_s: float = CHECK_S,
        run_in_thread: RunInThread = run_in_thread,
        files: BlockRestorer | None = None,
        repair_retry_ms: int = REPAIR_RETRY_MS,
    ) -> None:
        """work: a folder for temporary files. heights: number of blocks in each archive file.

        keep_ms: for how long blocks stay in the store; None: archive and delete no more blocks. files: repairs damaged
        archive files.
        """
        self.problem = ""
        self.lock = asyncio.Lock()
        self._store = store
        self._genesis = genesis
        self._chain_id = chain_id_of(genesis)
        self._storage = storage
        self._keep_ms = keep_ms
        self._work = work
        self._write = write
        self._now_ms = now_ms
        self._heights = heights
        self._proofs = ProofReader(store, genesis)
        self._pause_ratio = pause_ratio
        self._check_s = check_s
        self._run_in_thread = run_in_thread
        self._files = files
        self._repair_retry_ms = repair_retry_ms
        self._repair_retry_at: dict[int, int] = {}
        self._is_stopping = False

    async def run(self) -> None:
        """Archive and delete until cancelled; failures are logged and tried again."""
        log = get_log("archive")
        try:
            while True:
                await self._repair_damaged()
                is_more = False
                try:
                    is_more = await self.archive_next_file()
                    self.problem = ""
                except LedgerError as error:
                    self.problem = error.sentence()
                    log.warning("archiving failed, old blocks are kept", error=self.problem)
                await asyncio.sleep(0 if is_more else self._check_s)
        finally:
            self._is_stopping = True

    def status(self) -> ArchiveStatus:
        """Return which blocks are only in the archive, and the current problem."""
        first_height = read_held_blocks(self._store).first_height
        return ArchiveStatus(max(first_height, read_dropped_blocks(self._store).floor), self.problem)

    async def _repair_damaged(self) -> None:
        """Repair damaged archive files, as far as peers have their blocks."""
        log = get_log("archive")
        for number in [*self._files.damaged] if self._files is not None else []:
            if self._now_ms() < self._repair_retry_at.get(number, 0):
                continue
            name = archive_name(span_of_file(self._chain_id, number, heights=self._heights))
            try:
                await self.repair(number)
                log.info("damaged file repaired", file=self._storage.location_of(name))
            except LedgerError as error:
                self._repair_retry_at[number] = self._now_ms() + self._repair_retry_ms
                log.warning(
                    "repair of a damaged file failed, trying again",
                    file=self._storage.location_of(name),
                    error=error.sentence(),
                )

    async def repair(self, number: int) -> None:
        """Restore a damaged archive file from its intact parts and from peers. Raises LedgerError if that fails."""
        async with self.lock:
            await self._repair(number)

    async def _repair(self, number: int) -> None:
        assert self._files is not None
        await self._run_in_thread(self.check_mounted)
        span = span_of_file(self._chain_id, number, heights=self._heights)
        if not await self._run_in_thread(
            lambda: self._storage.exists(archive_name(span)) and self._has_valid_archive(span)
        ):
            # After a crash from here on, the blocks restored to the store are deleted again.
            row = DroppedBlocksRow(read_dropped_blocks(self._store).floor, span.first_height)
            await self._write(lambda: self._store.write(WriteBatch([(DROPPED, encode(row))])))
            try:
                await self._files.restore_blocks(span)
                await self._run_in_thread(lambda: self._archive(span))
            except LedgerError:
                await self._delete_blocks(row, span.last_height + 1)
                raise
            await self._delete_blocks(row, span.last_height + 1)
        self._files.damaged.pop(number, None)

    async def archive_next_file(self) -> bool:
        """Archive the next blocks in one file, and delete them from the store; return False if they are too recent.

        Raises LedgerError if that fails; nothing was deleted then.
        """
        async with self.lock:
            return await self._archive_next_file()

    async def _archive_next_file(self) -> bool:
        log = get_log("archive")
        dropped = read_dropped_blocks(self._store)
        if dropped.swept < dropped.floor:
            await self._delete_blocks(dropped)
        await self._run_in_thread(self.check_mounted)
        number = max(first_complete_file(self._store, self._heights), dropped.floor // self._heights)
        span = span_of_file(self._chain_id, number, heights=self._heights)
        block_id = read_final_id(self._store, span.last_height)
        last = None if block_id is None else read_header(self._store, block_id)
        if last is None or not self.is_due(last.header):
            return False
        await self._run_in_thread(lambda: self._archive(span))
        # The blocks are in the archive now, and still in the store.
        log.info(
            "blocks archived",
            first=span.first_height,
            last=span.last_height,
            file=self._storage.location_of(archive_name(span)),
        )
        row = DroppedBlocksRow(span.last_height + 1, span.first_height)
        await self._write(lambda: self._store.write(WriteBatch([(DROPPED, encode(row))], makes_room=True)))
        freed = await self._delete_blocks(row)
        log.info("archived blocks deleted", first=span.first_height, last=span.last_height, freed_bytes=freed)
        return True

    def is_due(self, last: Header) -> bool:
        """Return whether the blocks of a file belong in the archive, given the header of the last of them.

        They do if later blocks are there already, or if the retention time is over by both the clock and the final
        block.
        """
        final = read_final_point(self._store)
        if final is None or final.height <= last.height:
            return False
        time_ms = confirmed_ms(self._now_ms(), block_time_ms(self._genesis, final.slot_after - 1))
        is_old = self._keep_ms is not None and block_time_ms(self._genesis, last.slot) < time_ms - self._keep_ms
        return is_old or last.height < read_dropped_blocks(self._store).floor

    # -- archiving -------------------------------------------------------------------------------------------------

    def check_mounted(self) -> None:
        """Raise StoreError if earlier archive files are missing, for example because the disk is not mounted.

        Otherwise new files would be written to the wrong disk.
        """
        if count := read_dropped_blocks(self._store).floor // self._heights:
            check_storage_has_files(
                self._storage, archive_name(span_of_file(self._chain_id, count - 1, heights=self._heights))
            )

    async def archive_from(self, span: Span, slices: AsyncIterator[Sequence[ArchivedBlock]]) -> None:
        """Write and verify the archive file of blocks that are not in the store. Raises LedgerError.

        The caller holds ``lock``, and the store must have the ids of these blocks once the last one is yielded.
        """
        name = archive_name(span)
        # Only for its errors: an unavailable archive, or a file that must not be replaced.
        await self._run_in_thread(lambda: self._storage.exists(name) and self._has_valid_archive(span))
        encoder = ArchiveEncoder(span)
        key_ids: set[bytes] = set()

        def encode_blocks(blocks: Sequence[ArchivedBlock]) -> bytes:
            key_ids.update(*map(signer_ids, blocks))
            return b"".join(map(encoder.add, blocks))

        with _deleted_afterwards(
            await self._run_in_thread(lambda: self._storage.draft_path(name, self._work))
        ) as draft:
            with draft.open("wb") as file:
                await self._run_in_thread(lambda: file.write(encoder.begin()))
                async for blocks in slices:
                    await self._run_in_thread(lambda blocks=blocks: file.write(encode_blocks(blocks)))  # type: ignore[misc]
                await self._run_in_thread(lambda: file.write(encoder.finish(prove_span(self._proofs, span, key_ids))))
            await self._run_in_thread(lambda: self._publish(draft, span))

    def row_for_archived(self, span: Span) -> tuple[bytes, bytes]:
        """Return the row which records that blocks are in the archive, after the backfill has put them there."""
        dropped = read_dropped_blocks(self._store)
        floor = max(dropped.floor, span.last_height + 1)
        return DROPPED, encode(DroppedBlocksRow(floor, floor if dropped.swept == dropped.floor else dropped.swept))

    def _archive(self, span: Span) -> None:
        """Write and verify the archive file of these blocks, unless it exists. Raises LedgerError."""
        name = archive_name(span)
        if self._storage.exists(name) and self._has_valid_archive(span):
            return
        with _deleted_afterwards(self._storage.draft_path(name, self._work)) as draft:
            self._write_archive(span, draft)
            self._publish(draft, span)

    def _publish(self, draft: Path, span: Span) -> None:
        """Verify a new archive file, and store it under its name."""
        with draft.open("rb") as file:
            self._check_archive(ArchiveReader(file, name=str(draft)), span)
        # ``put`` reads the file back and compares it.
        self._storage.put(draft, archive_name(span))

    def _has_valid_archive(self, span: Span) -> bool:
        """Return whether an existing archive file, from an earlier attempt or another node, is valid.

        Raises LedgerError for a file that must not be replaced: of another chain or a later release, or unreadable.
        """
        try:
            with self._storage.open_archive(archive_name(span)) as archive:
                check_chain_id(archive, self._chain_id)
                self._check_archive(archive, span)
        except StoreDamaged, InvalidProof:
            return False
        return True

    def _write_archive(self, span: Span, draft: Path) -> None:
        pieces = make_archive(self._store, self._proofs, span)
        with draft.open("wb") as file:
            while True:
                began = time.perf_counter()
                piece = next(pieces, b"")
                if not piece:
                    return
                file.write(piece)
                self._pause(began)

    def _check_archive(self, archive: ArchiveReader, span: Span) -> None:
        if archive.span != span:
            raise StoreDamaged("the archive file contains the wrong blocks", where=archive.name)
        began = time.perf_counter()

        def pause(_height: int) -> None:
            nonlocal began
            self._pause(began)
            began = time.perf_counter()

        verify_archive(archive, self._genesis, is_quick=True, on_block=pause)

    def _pause(self, began: float) -> None:
        """Pause in proportion to the time since ``began``. Raises WorkInterrupted if the node is stopping."""
        if self._is_stopping:
            raise WorkInterrupted("the node is stopping")
        time.sleep(self._pause_ratio * (time.perf_counter() - began))

    # -- dropping --------------------------------------------------------------------------------------------------

    async def _delete_blocks(self, row: DroppedBlocksRow, until: int | None = None) -> int:
        """Delete the remaining rows of archived blocks, then unused segment files; return the number of bytes freed.

        row: which blocks are archived, and how far earlier calls have deleted them. until: the height at which to stop;
        by default ``row.floor``.
        """
        rows = self._row_keys_of(row.swept, until or row.floor)
        while True:
            began = time.perf_counter()
            some = await self._run_in_thread(lambda: list(islice(rows, ROWS_PER_WRITE)))
            if not some:
                break
            batch = WriteBatch([(key, None) for key in some], makes_room=True)
            await self._write(lambda batch=batch: self._store.write(batch))  # type: ignore[misc]
            await asyncio.sleep(self._pause_ratio * (time.perf_counter() - began))
        freed = await self._delete_unused_files()
        done = DroppedBlocksRow(row.floor, row.floor)
        await self._write(lambda: self._store.write(WriteBatch([(DROPPED, encode(done))], makes_room=True)))
        return freed

    async def delete_unused_files(self) -> None:
        """Delete the segment files whose transactions are all archived or expired. Raises StoreError."""
        async with self.lock:
            await self._delete_unused_files()

    async def _delete_unused_files(self) -> int:
        await self._write(self._store.begin_file_if_first_dropped)
        freed = 0
        for spent in await self._run_in_thread(lambda: list(self._store.unused_files(self._is_unneeded))):
            await self._write(partial(self._store.delete_file, spent))
            freed += spent.size
        return freed

    def _row_keys_of(self, first: int, until: int) -> Iterator[bytes]:
        """Yield the row keys of archived blocks: for each block its transactions, then the list of them."""
        for height in range(max(1, first), until):
            block_id = read_final_id(self._store, height)
            block = None if block_id is None else read_block(self._store, block_id)
            if block is not None and block_id is not None:
                yield from (transaction_key(item.tx_id) for item in block.body)
                yield KeySpace.BODY_LIST.value + block_id

    def _is_unneeded(self, tx_id: bytes) -> bool:
        """Return whether a transaction on disk is not needed any more: its block is archived, or it expired."""
        # Read this first: transactions that become final meanwhile have not expired at this point.
        final = read_final_point(self._store)
        location = self._store.get(KeySpace.LOCATION.value + tx_id)
        if location is not None:
            first_archived = first_complete_file(self._store, self._heights) * self._heights
            return first_archived <= int.from_bytes(location) < read_dropped_blocks(self._store).floor
        if final is None or self._store.get(KeySpace.PENDING.value + tx_id) is not None:
            return False
        raw = self._store.body(tx_id)
        if raw is None:
            return True
        try:
            envelope = decode(raw, Transaction).envelope
        except EncodingError:
            return False
        has_expired_on_all_branches = envelope.expires_ms <= block_time_ms(self._genesis, final.slot_after - 1)
        # After a repair, it may be the only copy of a transaction in a block that the backfill has not reached.
        return has_expired_on_all_branches and has_blocks_since(self._store, self._genesis, envelope.created_ms)


@contextmanager
def _deleted_afterwards(draft: Path) -> Iterator[Path]:
    """Yield the path of a temporary file, and delete that at the end. Errors of the disk become StoreError."""
    try:
        yield draft
    except OSError as error:
        raise store_error_of(error, draft) from error
    finally:
        draft.unlink(missing_ok=True)


def first_complete_file(store: Store, heights: int) -> int:
    """Return the number of the first archive file for which this node has all blocks.

    A node that joined by a snapshot does not archive its first blocks, because they are too few for a file.
    """
    first_height = read_held_blocks(store).first_height
    return 0 if first_height == 1 else -(-first_height // heights)


def archive_status(archiver: BlockArchiver | None, store: Store) -> ArchiveStatus | None:
    """Return which blocks are only in the archive; None if this node keeps all blocks."""
    if archiver is not None:
        return archiver.status()
    # It may have archived blocks earlier.
    floor = read_dropped_blocks(store).floor
    return ArchiveStatus(floor, "") if floor else None
