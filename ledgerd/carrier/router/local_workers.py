"""Reads the router's spool and, during a backlog, has processes on the other cores prepare the next batches.

Source: docs/operate/workers.md, "On one machine".
"""

from __future__ import annotations

from collections import deque
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import msgspec

from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.spool_files import SpoolPosition
from ledgerd.carrier.routed_calls.table import RoutingTable
from ledgerd.carrier.router.preparation import PreparationTask
from ledgerd.carrier.router.work_plans import WorkPlans
from ledgerd.intake.agent.building.process_pool import ProcessPool
from ledgerd.intake.agent.building.settings_copies import serialize_settings
from ledgerd.intake.agent.spool.frames import Frame
from ledgerd.intake.agent.spool.spool import GROUP_BYTES_MAX, Batch, Spool
from ledgerd.intake.cdr.trunks.format_evidence import FormatEvidence

READ_DOCUMENTS: Final = 2_000
READ_BYTES: Final = GROUP_BYTES_MAX // 2
WORKERS_FROM: Final = 2 * READ_DOCUMENTS
"""The backlog from which processes are started. Each start takes half a second of a core."""
SPARE_BATCHES: Final = 3
"""Queued in addition to one for each process, so that they stay busy while the router waits for a chain."""
IDLE_MS: Final = 30_000
"""The processes take memory, so they are stopped if there was no full batch for this long."""
_decode: Final = msgspec.msgpack.Decoder(list[bytes]).decode


class _QueuedBatch(NamedTuple):
    start: SpoolPosition
    batch: Batch
    results: Future[list[bytes]] | None


class LocalWorkers:
    """The router's worker processes. Methods block; only one thread may use them at a time."""

    def __init__(self, spool: Spool, plans: WorkPlans, evidence: FormatEvidence) -> None:
        self._spool, self._plans, self._evidence = spool, plans, evidence
        self._queue = deque[_QueuedBatch]()
        self._pool: ProcessPool | None = None
        self._plan_version, self._busy_ms = b"", 0

    @property
    def are_running(self) -> bool:
        """Whether there are processes, which ``read`` stops once they are idle."""
        return self._pool is not None and self._pool.is_started

    def read(self, start: SpoolPosition, table: RoutingTable, now_ms: int) -> Batch:
        """Return the batch at ``start``, with whatever workers have prepared. Raises StoreError."""
        if self._queue and self._queue[0].start != start:
            self._queue.clear()
        if steady_ms() - self._busy_ms > IDLE_MS:
            self.stop()
        if not self._queue:
            self._queue_batch(start, table, now_ms)
        while self._can_read_ahead:
            self._queue_batch(self._queue[-1].batch.end, table, now_ms)
        _, batch, pending = self._queue.popleft()
        if pending is None or pending.cancelled() or not (results := pending.result()):
            return batch
        return replace(batch, frames=list(map(Frame.with_reading, batch.frames, results)))

    def stop(self) -> None:
        """Stop the processes. The next backlog starts them again."""
        if self._pool is not None:
            self._pool.stop()
            self._pool = None

    @property
    def _can_read_ahead(self) -> bool:
        ready = 0 if self._pool is None else self._pool.ready
        has_full_batch = self._backlog_at(self._queue[-1].batch.end) >= READ_DOCUMENTS
        return ready > 0 and has_full_batch and len(self._queue) < ready + SPARE_BATCHES

    def _backlog_at(self, position: SpoolPosition) -> int:
        return self._spool.end.sequence - position.sequence

    def _queue_batch(self, start: SpoolPosition, table: RoutingTable, now_ms: int) -> None:
        backlog, results = self._backlog_at(start), None
        batch = self._spool.read(start, count_max=READ_DOCUMENTS, bytes_max=READ_BYTES)
        is_mostly_unprepared = 2 * sum(not frame.prepared for frame in batch.frames) > len(batch.frames)
        if is_mostly_unprepared and backlog >= (READ_DOCUMENTS if self.are_running else WORKERS_FROM):
            pool, self._busy_ms = self._started_pool(table), steady_ms()
            if pool.ready:
                task = PreparationTask(batch.frames, self._evidence.usual_formats(), now_ms)
                results = pool.run(msgspec.msgpack.encode(task), _decode, list[bytes])
        self._queue.append(_QueuedBatch(start, batch, results))

    def _started_pool(self, table: RoutingTable) -> ProcessPool:
        plan = self._plans.current(table)
        if self._pool is None or plan.version != self._plan_version:
            self.stop()
            self._pool = ProcessPool("ledgerd.carrier.router.worker_process", partial(serialize_settings, plan))
            self._plan_version = plan.version
        self._pool.start()
        return self._pool
