"""Reads the spool in order and builds the next records while the previous ones are committed.

On a machine with several cores, worker processes build the records of a backlog. Python threads would share one core.

Records built in advance are only in memory. If the agent stops, they are built again from the spool.
"""

from collections import deque
from concurrent.futures import Future
from dataclasses import dataclass
from itertools import islice
from typing import Final

from ledgerd.agent.building.build_results import BuildResult
from ledgerd.agent.building.record_builder import RecordBuilder
from ledgerd.agent.building.worker_pool import WorkerPool
from ledgerd.agent.spool.spool import Spool, SpoolBatch
from ledgerd.base.runtime.spool_files import SpoolPosition

BATCH_DOCUMENTS: Final = 1_000
"""The most documents in a batch, which fill one transaction."""
BATCH_BYTES: Final = 8 * 1024 * 1024
"""The size at which a batch ends, which limits the memory."""
COMMIT_BATCHES: Final = 6
"""The most batches in one commit, which share its disk sync."""
WORKERS_FROM: Final = 10_000
"""The backlog in documents from which worker processes are started. Each start takes half a second of a core."""


@dataclass(slots=True)
class PreparedBatch:
    """A batch of documents, and the build result of each."""

    start: SpoolPosition
    batch: SpoolBatch
    made: Future[list[BuildResult]]


class ReadAhead:
    """Reads and builds the next batches of a spool in advance. Only one thread may use it at a time."""

    def __init__(self, spool: Spool, maker: RecordBuilder, pool: WorkerPool | None) -> None:
        self._spool = spool
        self.builder = maker
        self._pool = pool
        self._readings: deque[PreparedBatch] = deque()
        self._is_mostly_prepared = False
        """Of the latest batch. The builder's own value also changes with each emergency call."""

    def has_full_batch(self, start: SpoolPosition) -> bool:
        """Return whether there is at least one full batch from ``start`` on."""
        return self._spool.end.sequence - start.sequence >= BATCH_DOCUMENTS

    def has_workers(self, start: SpoolPosition) -> bool:
        """Return whether worker processes are ready to build the documents from ``start`` on.

        If there are many documents, missing workers are started.
        """
        return self._ready_workers(start) > 0

    def next_batches(self, start: SpoolPosition, now_ms: int) -> list[PreparedBatch]:
        """Return the next batches from ``start`` on with their build results, for one commit.

        The list is empty at the end of the spool. A second call with the same ``start`` returns the same batches.
        Raises StoreError.
        """
        while self._readings and self._readings[0].start != start:
            self._readings.popleft()
        workers = self._ready_workers(start)
        if not workers:
            return self._take_built_here(start, now_ms)
        self._queue_batches(workers + COMMIT_BATCHES, start, now_ms, workers)
        found: list[PreparedBatch] = []
        for reading in self._readings:
            if found and (len(found) == COMMIT_BATCHES or not reading.made.done()):
                break
            if not found:
                self._wait_until_built(reading, now_ms)
            found.append(reading)
        # While these batches are committed, the workers build the next ones, as far as they are full.
        if found:
            self._queue_batches(len(found) + workers + COMMIT_BATCHES, start, now_ms, workers)
        return found

    def _take_built_here(self, start: SpoolPosition, now_ms: int) -> list[PreparedBatch]:
        count = COMMIT_BATCHES if self._is_mostly_prepared else 1
        self._queue_batches(count, start, now_ms, 0)
        found = list(islice(self._readings, count))
        for reading in found:
            reading.made.result()
        return found

    def _queue_batches(self, count: int, start: SpoolPosition, now_ms: int, workers: int) -> None:
        """Read batches and have them built, until ``count`` are queued.

        If the queue already has a batch, only full batches are added. The last documents of the spool then wait until
        enough others have arrived to fill a batch.
        """
        while (
            len(self._readings) < count
            and (not self._readings or self.has_full_batch(self._readings[-1].batch.end))
            and self._queue_next_batch(start, now_ms, workers)
        ):
            pass

    def _wait_until_built(self, first: PreparedBatch, now_ms: int) -> None:
        """Wait until a batch is built. Meanwhile, this process builds the batches that no worker has begun."""
        while not first.made.done():
            unbegun = next((reading for reading in reversed(self._readings) if reading.made.cancel()), None)
            if unbegun is None:
                break
            unbegun.made = self._build_here(unbegun.batch, now_ms)
        first.made.result()

    def _build_here(self, batch: SpoolBatch, now_ms: int) -> Future[list[BuildResult]]:
        made: Future[list[BuildResult]] = Future()
        made.set_result(self.builder.build_all(batch.frames, now_ms))
        self._is_mostly_prepared = self.builder.is_mostly_prepared
        return made

    def _ready_workers(self, start: SpoolPosition) -> int:
        """Return how many workers are ready to build records of the documents after ``start``; 0 if there are few.

        If there are many documents, missing workers are started.
        """
        behind = self._spool.end.sequence - start.sequence
        # The agent builds less than half a batch itself, which is faster than asking a worker.
        if self._pool is None or behind < BATCH_DOCUMENTS // 2 or self._is_mostly_prepared:
            return 0
        if behind >= WORKERS_FROM:
            self._pool.start()
        return self._pool.ready

    def _read_batch(self, start: SpoolPosition) -> SpoolBatch:
        return self._spool.read(start, count_max=BATCH_DOCUMENTS, bytes_max=BATCH_BYTES)

    def _queue_next_batch(self, start: SpoolPosition, now_ms: int, workers: int) -> bool:
        position = self._readings[-1].batch.end if self._readings else start
        batch = self._read_batch(position)
        if batch.end == position:
            return False
        needs_building = 2 * sum(not frame.prepared for frame in batch.frames) > len(batch.frames)
        if workers and self._pool is not None and needs_building and self._pool.can_build(batch.frames):
            made = self._pool.submit(batch.frames, now_ms)
        else:
            made = self._build_here(batch, now_ms)
        self._readings.append(PreparedBatch(position, batch, made))
        return True
