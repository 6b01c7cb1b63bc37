"""Worker processes for an audit. They end when the audit closes their input."""

import contextlib
import fcntl
import os
import selectors
import signal
import subprocess
import sys
from collections import deque
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from typing import IO, Final

from ledger.codec import decode_noncanonical, encode
from ledger.errors import WorkInterrupted
from ledger.genesis import Genesis
from ledger.util.closable import Closable
from ledgerd.audit.chain.prechecks import ChainUpdate, PrecheckResult
from ledgerd.audit.chain.read_ahead import Pool, PrecheckBatch
from ledgerd.audit.chain.worker_process import READY

BATCHES_PER_WORKER_MAX: Final = 24
"""Maximum number of batches that a worker has received and not answered: a tenth of a second of work.

With several, the worker has work while the auditor verifies a block."""
PIPE_BYTES: Final = 1 << 20
"""Size of the buffer of each pipe to and from a worker."""
EXIT_TIMEOUT_S: Final = 5.0
"""How long to wait for a worker process to end."""


@dataclass(eq=False)
class _Worker:
    """A worker process.

    Attributes:
        batches: batches that the worker has not answered, the oldest first.
        is_ready: the worker has started to read tasks.
        updates_sent: number of chain updates that were sent to the worker.
    """

    process: subprocess.Popen[bytes]
    tasks: Connection
    answers: Connection
    batches: deque[PrecheckBatch] = field(default_factory=deque)
    is_ready: bool = False
    updates_sent: int = 0


class WorkerProcesses(Closable, Pool):
    """Checks batches of headers, transactions and signatures in processes on this machine.

    A context manager that ends these processes.
    """

    def __init__(self, genesis: Genesis) -> None:
        """Prepare without starting any process."""
        self._genesis = genesis
        self._chain_updates: list[ChainUpdate] = []
        self._workers: list[_Worker] = []
        self._selector = selectors.DefaultSelector()

    def start(self, count: int, updates: list[ChainUpdate]) -> None:
        """Start ``count`` processes.

        updates: new keys, voting sets and rules of the chain for the workers; the caller may append to this list later.
        """
        self._chain_updates = updates
        # Workers search for modules in the same folders as this process.
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
        for _ in range(count):
            try:
                process = subprocess.Popen(
                    # -P: do not import modules from the current folder.
                    [sys.executable, "-P", "-m", "ledgerd.audit.chain.worker_process"],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    # Data in a buffer would not wake the selector.
                    bufsize=0,
                    env=environment,
                    # Ctrl-C must reach only this process, which ends its workers.
                    start_new_session=True,
                )
            except OSError as error:
                raise WorkInterrupted("cannot start a worker process", where="--jobs", actual=error.strerror) from None
            worker = _Worker(process, _open_connection(process.stdin), _open_connection(process.stdout))
            self._workers.append(worker)
            self._selector.register(worker.answers, selectors.EVENT_READ, worker)
            self._write(worker, encode(self._genesis))

    @property
    def can_send(self) -> bool:
        """Return whether a process is ready and has room for another batch."""
        return any(worker.is_ready and len(worker.batches) < BATCHES_PER_WORKER_MAX for worker in self._workers)

    def send(self, batch: PrecheckBatch) -> None:
        """Send a batch to the process with the fewest unfinished ones. Raises WorkInterrupted if that has ended."""
        worker = min((worker for worker in self._workers if worker.is_ready), key=lambda worker: len(worker.batches))
        updates = self._chain_updates[worker.updates_sent :]
        worker.updates_sent = len(self._chain_updates)
        worker.batches.append(batch)
        self._write(worker, encode(batch.task(updates)))

    def collect(self, *, wait: bool) -> None:
        """Set ``result`` of each batch whose answer has arrived. wait: wait for at least one."""
        # Read all answers: an unread one would count as an unfinished batch of its worker.
        while ready := self._selector.select(None if wait else 0):
            wait = False
            for key, _ in ready:
                self._receive(key.data)

    def _receive(self, worker: _Worker) -> None:
        """Read the next message of a worker, and store the result in its batch."""
        try:
            message = worker.answers.recv_bytes()
        except EOFError, OSError:
            raise _lost_error(worker) from None
        if not worker.is_ready:
            worker.is_ready = message == READY
        else:
            worker.batches.popleft().result = decode_noncanonical(message, PrecheckResult)

    def _write(self, worker: _Worker, message: bytes) -> None:
        try:
            worker.tasks.send_bytes(message)
        except OSError:
            raise _lost_error(worker) from None

    def close(self) -> None:
        """End the processes. May be called twice."""
        for worker in self._workers:
            worker.process.kill()
        for worker in self._workers:
            worker.process.wait()
            worker.tasks.close()
            worker.answers.close()
        self._workers.clear()
        self._selector.close()


def _lost_error(worker: _Worker) -> WorkInterrupted:
    """Return the error for a worker that has ended unexpectedly."""
    with contextlib.suppress(subprocess.TimeoutExpired):
        worker.process.wait(EXIT_TIMEOUT_S)
    status = worker.process.returncode
    how = f"on {signal.Signals(-status).name}" if status is not None and status < 0 else f"with status {status}"
    return WorkInterrupted(
        f"a worker process exited {how} before it finished",
        where="--jobs",
        hint="If memory is low, use --jobs 1",
    )


def _open_connection(pipe: IO[bytes] | None) -> Connection:
    """Return a pipe as a connection. Where the system allows it, its buffer has room for whole batches."""
    assert pipe is not None
    with pipe:
        connection = Connection(os.dup(pipe.fileno()))
    if hasattr(fcntl, "F_SETPIPE_SZ"):
        with contextlib.suppress(OSError):
            fcntl.fcntl(connection.fileno(), fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    return connection
