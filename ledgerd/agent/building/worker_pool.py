"""Worker processes that build records on the other cores while the agent commits earlier ones.

The agent starts them for a large backlog, and stops them when they have been idle for a while. If one dies, it is
replaced, and its task is repeated.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from queue import Empty, SimpleQueue
from typing import Final

import structlog

from ledgerd.agent.building.build_results import BuildResult
from ledgerd.agent.building.record_builder import RecordBuilder, RulesInForce
from ledgerd.agent.building.worker_process import BuildTask, decode_outcomes, encode_task, serialize_builder
from ledgerd.agent.spool.frames import Frame
from ledgerd.runtime.process_channel import ChildProcess

WORKERS_MAX: Final = 2
"""The most workers: two build as many records as one agent can commit."""
RESTART_DELAY_S: Final = 10.0
"""The pause after a worker could not be started."""
WORKER_ATTEMPTS_MAX: Final = 2
"""After a batch has crashed this many workers, the agent builds it itself."""


class _Worker(ChildProcess):
    """A worker process."""

    def __init__(self, told: bytes) -> None:
        """Start the process, send it the record builder ``told``, and wait until it is ready.

        Raises OSError or EOFError.
        """
        super().__init__("ledgerd.agent.building.worker_process")
        try:
            self.send(told)
            self.receive()
        except BaseException:
            self.close()
            raise

    def run(self, task: bytes) -> list[BuildResult]:
        """Return the build results of a task. Raises OSError or EOFError if the process has ended."""
        self.send(task)
        return decode_outcomes(self.receive())


class WorkerPool:
    """Worker processes that run a ``RecordBuilder``. Call ``submit``, ``start`` and ``stop`` from one thread at a time.

    Attributes:
        count: maximum number of workers, 0 if the agent has only one core.
    """

    def __init__(self, maker: RecordBuilder, in_force: RulesInForce, count: int | None = None) -> None:
        """maker: is copied to each worker process. in_force: the chain's rules by which ``maker`` builds records."""
        self.count = min(len(os.sched_getaffinity(0)) - 1, WORKERS_MAX) if count is None else count
        self._maker = maker
        self._told, self._kinds = serialize_builder(maker, in_force) if self.count else (b"", frozenset[int]())
        self._idle: SimpleQueue[_Worker] = SimpleQueue()
        self._threads: ThreadPoolExecutor | None = None
        self._ready = self._starting = 0
        self._not_before_s = 0.0
        self._counting = threading.Lock()
        self._log = structlog.get_logger().bind(part="workers")

    @property
    def ready(self) -> int:
        """Return the number of workers that are ready for tasks."""
        return self._ready

    def start(self) -> None:
        """Start the missing workers, without waiting until they are ready."""
        missing = self.count - self._ready - self._starting
        if missing <= 0 or time.monotonic() < self._not_before_s:
            return
        if self._threads is None:
            self._threads = ThreadPoolExecutor(self.count, thread_name_prefix="maker")
        for _ in range(missing):
            self._change_counts(starting=1)
            self._threads.submit(self._start_worker)

    def can_build(self, frames: Sequence[Frame]) -> bool:
        """Return whether the workers have the adapters for all of these documents."""
        return self._kinds.issuperset({frame.kind for frame in frames})

    def submit(self, frames: Sequence[Frame], now_ms: int) -> Future[list[BuildResult]]:
        """Have a worker run ``RecordBuilder.build_all``. Call it only if a worker is ready."""
        assert self._threads is not None
        return self._threads.submit(self._run_task, frames, now_ms)

    def stop(self) -> None:
        """Stop the workers after their current tasks. ``start`` can start them again."""
        if self._threads is not None:
            self._threads.shutdown(cancel_futures=True)
            self._threads = None
        with contextlib.suppress(Empty):
            while True:
                self._idle.get_nowait().close()
        self._ready = self._starting = 0

    def _change_counts(self, *, ready: int = 0, starting: int = 0) -> None:
        with self._counting:
            self._ready += ready
            self._starting += starting

    def _start_worker(self) -> None:
        try:
            self._idle.put(_Worker(self._told))
        except Exception as error:  # noqa: BLE001 - whatever it is, nobody else would hear of it
            # Until then, the agent builds records without this worker, as on a single core.
            self._not_before_s = time.monotonic() + RESTART_DELAY_S
            self._log.warning("worker process: start failed", error=str(error) or type(error).__name__)
            self._change_counts(starting=-1)
        else:
            self._change_counts(ready=1, starting=-1)

    def _run_task(self, frames: Sequence[Frame], now_ms: int) -> list[BuildResult]:
        """Have an idle worker build records. If none is idle, or workers keep crashing, build them in this process."""
        task = encode_task(BuildTask(now_ms, list(frames)))
        for _ in range(WORKER_ATTEMPTS_MAX):
            try:
                worker = self._idle.get_nowait()
            except Empty:
                break
            try:
                found = worker.run(task)
            except (OSError, EOFError):
                worker.close()
                self._log.warning(
                    "worker process ended unexpectedly", status=worker.process.returncode, again=len(frames)
                )
                # ``start`` replaces the worker.
                self._change_counts(ready=-1)
            else:
                self._idle.put(worker)
                return found
        return self._maker.build_all(frames, now_ms)
