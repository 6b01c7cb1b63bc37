"""Reads blocks in advance, has them prechecked by this and other processes, and yields them in order."""

import os
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from ledger.errors import LedgerError
from ledger.state.state import State
from ledgerd.audit.chain.prechecks import (
    NO_PRECHECKS,
    BlockPrechecks,
    ChainUpdate,
    Prechecker,
    PrecheckResult,
    PrecheckTask,
    TransactionWithKey,
    UpdateTracker,
)
from ledgerd.audit.chain.raw_blocks import RawBlock

BATCH_BYTES: Final = 128 << 10
"""Size in bytes at which a batch is complete. Checking it takes 5 ms, much longer than sending it to a worker."""
BATCH_PIECES: Final = 64
"""Maximum number of headers and transactions in a batch. Each costs at least a signature check (0.1 ms)."""
AHEAD_BYTES: Final = 4 << 20
"""Total size of the blocks that are read in advance, for each process that checks them."""
SINGLE_PROCESS_BYTES_MAX: Final = 8 << 20
"""Total size of the blocks that this process checks alone before it starts workers, unless their number was given.

Checking them takes half a second, as long as the start of a worker."""
JOBS_MAX: Final = 256


@dataclass(eq=False)
class PrecheckBatch:
    """Headers and transactions that are checked together.

    Attributes:
        result: None until the batch is checked.
    """

    sealed: list[bytes] = field(default_factory=list)
    transactions: list[bytes] = field(default_factory=list)
    size: int = 0
    result: PrecheckResult | None = None

    @property
    def is_full(self) -> bool:
        """Return whether the batch is large enough to be sent to a worker."""
        pieces = len(self.sealed) + len(self.transactions)
        return self.size >= BATCH_BYTES or pieces >= BATCH_PIECES

    def task(self, updates: list[ChainUpdate]) -> PrecheckTask:
        """Return the task for a worker.

        updates: new keys, voting sets and rules of the chain that this worker has not received yet.
        """
        return PrecheckTask(updates, self.sealed, self.transactions)


class Pool(Protocol):
    """Worker processes that check batches of headers and transactions.

    Methods raise WorkInterrupted if a worker is lost.
    """

    def start(self, count: int, updates: list[ChainUpdate]) -> None:
        """Start ``count`` workers.

        updates: new keys, voting sets and rules of the chain. The caller appends to this list later; before a worker
        checks a batch, it must have received all updates that were in the list when the batch was sent.
        """

    @property
    def can_send(self) -> bool:
        """Return whether a worker can take a batch now."""

    def send(self, batch: PrecheckBatch) -> None:
        """Send a batch to a worker, which will check it."""

    def collect(self, *, wait: bool) -> None:
        """Set ``result`` of each batch whose result has arrived. wait: wait for at least one."""

    def close(self) -> None:
        """Stop using the workers, and end those that ``start`` has started. May be called twice."""


class BatchPosition(NamedTuple):
    """The batch that contains a transaction, and the transaction's position in it."""

    batch: PrecheckBatch
    position: int


@dataclass(eq=False)
class _PendingBlock:
    """A block that was read in advance, and where its header and each of its transactions are checked."""

    block: RawBlock
    size: int
    sealed: PrecheckBatch
    transactions: list[BatchPosition | None]
    """None for a transaction that is missing."""

    def batches(self) -> list[PrecheckBatch]:
        """Return all batches that contain parts of the block, in order."""
        return list(dict.fromkeys([self.sealed, *(each.batch for each in self.transactions if each is not None)]))

    def prechecked(self) -> BlockPrechecks:
        """Return which signatures and transactions of the block are valid. All its batches must have been checked."""
        claims = [claim for batch in self.batches() for claim in _result_of(batch).signatures]
        signatures = {(claim.public_key, claim.digest, claim.signature) for claim in claims}
        return BlockPrechecks(signatures, tuple([_transaction_at(each) for each in self.transactions]))


def _transaction_at(location: BatchPosition | None) -> TransactionWithKey | None:
    return None if location is None else _result_of(location.batch).transactions[location.position]


def _result_of(batch: PrecheckBatch) -> PrecheckResult:
    assert batch.result is not None
    return batch.result


class ReadAhead:
    """Reads blocks in advance, and has their signatures and transactions checked by worker processes.

    This process takes part in the checks while it would otherwise wait.
    """

    def __init__(
        self,
        jobs: int | None,
        pool: Pool,
        prechecker: Prechecker,
        state: Callable[[], State],
        use_threads: Callable[[int], None] | None = None,
    ) -> None:
        """Prepare without starting any process.

        jobs: number of processes, including this one; 1: no workers; None: one for each core, if the chain is long
        enough. state: returns the state after the last verified block. use_threads: sets the number of threads in which
        the source reads; None if the pool's workers are on other machines.
        """
        self._count = min(JOBS_MAX, _count_cores() if jobs is None else jobs)
        self._bytes_before_workers = SINGLE_PROCESS_BYTES_MAX if jobs is None else 0
        self._use_threads = use_threads
        self._is_started = False
        self._pool = pool
        self._prechecker = prechecker
        self._state = state
        self._updates = UpdateTracker()
        self._chain_updates: list[ChainUpdate] = []
        self._updates_applied = 0
        self._open_batch = PrecheckBatch()
        self._unsent: deque[PrecheckBatch] = deque()

    def start(self) -> None:
        """Start the workers if their number was given. Otherwise only a long chain starts them.

        Raises WorkInterrupted.
        """
        if not self._bytes_before_workers and self._count > 1:
            self._start_workers()

    def _start_workers(self) -> None:
        if self._is_started:
            return
        self._is_started = True
        if self._use_threads is not None:
            self._use_threads(self._count - 1)
        self._pool.start(self._count - 1, self._chain_updates)

    def blocks(self, blocks: Iterator[RawBlock]) -> Iterator[tuple[RawBlock, BlockPrechecks]]:
        """Yield each block, together with the results of the checks that were made in advance.

        The caller must verify each block before it requests the next one. If a block cannot be read, those before it
        are yielded first. Raises WorkInterrupted if a worker is lost.
        """
        alone_bytes = self._bytes_before_workers
        while self._count == 1 or alone_bytes > 0:
            block = next(blocks, None)
            if block is None:
                return
            alone_bytes -= _block_size(block)
            yield block, NO_PRECHECKS
        self._start_workers()
        yield from self._read_ahead(blocks)

    def _read_ahead(self, blocks: Iterator[RawBlock]) -> Iterator[tuple[RawBlock, BlockPrechecks]]:
        queue: deque[_PendingBlock] = deque()
        ahead_bytes = 0
        failure: LedgerError | None = None
        is_at_end = False
        while True:
            while not is_at_end and (len(queue) < 2 or ahead_bytes < AHEAD_BYTES * self._count):
                try:
                    block = next(blocks, None)
                except LedgerError as error:
                    block = None
                    failure = error
                if block is None:
                    is_at_end = True
                else:
                    queue.append(self._begin_block(block))
                    ahead_bytes += queue[-1].size
            if not queue:
                break
            pending = queue.popleft()
            ahead_bytes -= pending.size
            yield pending.block, self._finish_block(pending)
        if failure is not None:
            raise failure

    def _begin_block(self, block: RawBlock) -> _PendingBlock:
        """Add a block's header and transactions to batches."""
        updates = self._updates.updates(self._state())
        if updates is not None:
            self._chain_updates.append(updates)
        sealed = self._open_batch
        sealed.sealed.append(block.sealed)
        self._add_size(len(block.sealed))
        locations: list[BatchPosition | None] = []
        for raw in block.transactions:
            if raw is None:
                locations.append(None)
                continue
            locations.append(BatchPosition(self._open_batch, len(self._open_batch.transactions)))
            self._open_batch.transactions.append(raw)
            self._add_size(len(raw))
        self._exchange_batches()
        return _PendingBlock(block, _block_size(block), sealed, locations)

    def _add_size(self, size: int) -> None:
        self._open_batch.size += size
        if self._open_batch.is_full:
            self._close_batch()

    def _close_batch(self) -> None:
        self._unsent.append(self._open_batch)
        self._open_batch = PrecheckBatch()

    def _finish_block(self, pending: _PendingBlock) -> BlockPrechecks:
        """Wait until all parts of a block are checked, and return the results.

        Meanwhile, this process checks batches that were not sent to a worker yet.
        """
        batches = pending.batches()
        if batches[-1] is self._open_batch:
            self._close_batch()
        self._exchange_batches()
        while any(batch.result is None for batch in batches):
            if self._unsent:
                batch = self._unsent.popleft()
                self._update_prechecker()
                batch.result = self._prechecker.check(batch.task([]))
                self._exchange_batches()
            else:
                self._pool.collect(wait=True)
        return pending.prechecked()

    def _update_prechecker(self) -> None:
        """Pass new keys, voting sets and rules of the chain to the prechecker of this process."""
        self._prechecker.apply_updates(self._chain_updates[self._updates_applied :])
        self._updates_applied = len(self._chain_updates)

    def _exchange_batches(self) -> None:
        """Collect results from the workers, and send them more batches."""
        self._pool.collect(wait=False)
        while self._unsent and self._pool.can_send:
            self._pool.send(self._unsent.popleft())


def _count_cores() -> int:
    """Return the number of cores that this process may use."""
    return len(os.sched_getaffinity(0))


def _block_size(block: RawBlock) -> int:
    return len(block.sealed) + len(block.body) + sum(len(raw) for raw in block.transactions if raw is not None)
