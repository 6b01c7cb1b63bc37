"""Processes that work on an agent's or the router's backlog on the other cores.

A process gets its settings, answers READY, and then answers each task. It ends when its parent does. If one dies, it is
replaced, and its task is repeated.
"""

import contextlib
import gc
import os
import socket
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from queue import Empty, SimpleQueue
from typing import Final, NoReturn

import structlog

from ledgerd.base.runtime.process_channel import Channel, ChildProcess

READY: Final = b""
GC_OBJECTS: Final = 50_000
"""How many new objects start Python's garbage collector. It can run rarely: tasks create no reference cycles."""
WORKERS_MAX: Final = 2
"""The most workers: two build as many records as one agent can commit."""
RESTART_DELAY_S: Final = 10.0
"""The pause after a worker could not be started."""
WORKER_ATTEMPTS_MAX: Final = 2
"""After a batch has crashed this many workers, their parent does the work itself."""


class _Worker(ChildProcess):
    """A worker process."""

    def __init__(self, module: str, settings: bytes) -> None:
        """Start the process, and wait until it is ready. Raises OSError or EOFError."""
        super().__init__(module)
        try:
            self.send(settings)
            self.receive()
        except BaseException:
            self.close()
            raise


class ProcessPool:
    """Worker processes with the same settings. Call its methods from one thread at a time.

    Attributes:
        count: maximum number of workers, 0 if there is only one core.
    """

    def __init__(self, module: str, settings: Callable[[], bytes], count: int | None = None) -> None:
        """module: calls ``serve_tasks``. settings: is called when a process starts."""
        self.count = min(len(os.sched_getaffinity(0)) - 1, WORKERS_MAX) if count is None else count
        self._module = module
        self._settings = settings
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

    def run[T](self, task: bytes, decode: Callable[[memoryview], T], otherwise: Callable[[], T]) -> Future[T]:
        """Have a worker answer a task, after ``start``. otherwise: gives the result if none is idle, or they crash."""
        assert self._threads is not None
        return self._threads.submit(self._run_task, task, decode, otherwise)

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
            self._idle.put(_Worker(self._module, self._settings()))
        except Exception as error:  # noqa: BLE001 - whatever it is, nobody else would hear of it
            # Until then, the parent works without this worker, as on a single core.
            self._not_before_s = time.monotonic() + RESTART_DELAY_S
            self._log.warning("worker process: start failed", error=str(error) or type(error).__name__)
            self._change_counts(starting=-1)
        else:
            self._change_counts(ready=1, starting=-1)

    def _run_task[T](self, task: bytes, decode: Callable[[memoryview], T], otherwise: Callable[[], T]) -> T:
        for _ in range(WORKER_ATTEMPTS_MAX):
            try:
                worker = self._idle.get_nowait()
            except Empty:
                break
            try:
                worker.send(task)
                result = decode(worker.receive())
            except OSError, EOFError:
                worker.close()
                self._log.warning("worker process ended unexpectedly", status=worker.process.returncode)
                # ``start`` replaces the worker.
                self._change_counts(ready=-1)
            else:
                self._idle.put(worker)
                return result
        return otherwise()


def serve_tasks(start: Callable[[memoryview], Callable[[memoryview], bytes]]) -> NoReturn:
    """Run a worker process. start: returns the function that answers tasks, given the settings."""
    gc.freeze()
    gc.set_threshold(GC_OBJECTS)
    try:
        parent = Channel(socket.socket(fileno=os.dup(0)))
        answer = start(parent.receive())
        parent.send(READY)
        while True:
            parent.send(answer(parent.receive()))
    except EOFError, OSError:
        os._exit(0)
    except Exception as error:  # noqa: BLE001 - a traceback might quote a document; this line is what to report
        print(f"ledger-agent: worker failed: {type(error).__name__}", file=sys.stderr, flush=True)  # noqa: T201
        os._exit(1)
