"""The auditor's side of its worker processes, with one real worker."""

import fcntl
import struct
import termios
from multiprocessing.connection import Connection

from ledger.codec import encode
from ledgerd.audit.chain.prechecks import PrecheckResult
from ledgerd.audit.chain.read_ahead import PrecheckBatch
from ledgerd.audit.chain.worker_pool import WorkerProcesses
from tests.kits.waiting import wait_until
from tests.ledgerd.audit.tamper import Parts

NOTHING_FOUND = len(encode(PrecheckResult([], []))) + 4
"""Bytes of the answer to an empty batch, after its length."""


def waiting_in(pipe: Connection) -> int:
    """Return how many bytes can be read from a pipe."""
    [count] = struct.unpack("i", fcntl.ioctl(pipe.fileno(), termios.FIONREAD, bytes(4)))
    return int(count)


def test_collect_takes_all_available_results_at_once(parts: Parts) -> None:
    """Else those left behind count as work that the worker has at hand, and it is given no more."""
    batches = [PrecheckBatch() for _ in range(5)]
    with WorkerProcesses(parts.genesis) as workers:
        workers.start(1, [])
        workers.collect(wait=True)
        for batch in batches:
            workers.send(batch)
        [worker] = workers._workers
        wait_until("all answers wait", lambda: waiting_in(worker.answers) >= len(batches) * NOTHING_FOUND)
        workers.collect(wait=False)
        assert [batch.result for batch in batches] == [([], [])] * len(batches)
        assert not worker.batches
