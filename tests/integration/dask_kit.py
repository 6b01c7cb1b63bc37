"""A Dask cluster of processes: a scheduler and two workers on loopback."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from distributed import Client

from tests.kits.waiting import wait_until

WAIT_S = 60.0
"""Longer than a start takes on a busy machine."""
WORKERS = 2


class DaskCluster:
    """A scheduler and its workers, which end with ``stack``."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self.address = start_scheduler(stack, directory)
        self.workers: list[subprocess.Popen[bytes]] = []
        self._stack, self._directory = stack, directory

    def start_missing_workers(self, count: int = WORKERS) -> None:
        """Start workers until enough are running, and wait until the scheduler knows them."""
        self.workers = [worker for worker in self.workers if worker.poll() is None]
        if missing := count - len(self.workers):
            options = (
                "--host",
                "127.0.0.1",
                "--nthreads",
                "1",
                "--no-nanny",
                "--local-directory",
                str(self._directory),
            )
            self.workers += [start(self._stack, "dask_worker", self.address, *options) for _ in range(missing)]
            with Client(self.address, set_as_default=False) as client:
                client.wait_for_workers(count, timeout=WAIT_S)


def start(stack: ExitStack, module: str, *options: str) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-m", f"distributed.cli.{module}", *options, "--no-dashboard"]
    process = stack.enter_context(subprocess.Popen(command))
    stack.callback(process.kill)
    return process


def start_scheduler(stack: ExitStack, directory: Path) -> str:
    """Return the address of a scheduler, once it serves."""
    file = directory / "scheduler.json"
    start(stack, "dask_scheduler", "--host", "127.0.0.1", "--port", "0", "--scheduler-file", str(file))
    wait_until("the scheduler starts", lambda: file.exists() and file.stat().st_size, WAIT_S)
    return str(json.loads(file.read_text())["address"])


@contextmanager
def dask_cluster(directory: Path) -> Iterator[DaskCluster]:
    with ExitStack() as stack:
        cluster = DaskCluster(stack, directory)
        cluster.start_missing_workers()
        yield cluster
