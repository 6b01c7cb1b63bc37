"""Runs the periodic tasks of ``ledger-settle run``, such as alerts, each in a thread of its own."""

import threading
import time
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from ledger.errors import LedgerError
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.logs import get_log

PAUSE_FACTOR: Final = 20
"""A task pauses for this many times the CPU time that it took, so that a large database leaves time for new records."""
PAUSE_S_MAX: Final = 600.0


class PeriodicTask(NamedTuple):
    """A function that is called at intervals. If it raises an error, the log event ``failure`` reports this."""

    job: str
    """What it does, for the status."""
    run: Callable[[], None]
    interval_s: float
    failure: str


def start_tasks(tasks: Iterable[PeriodicTask], stopped: threading.Event, failed_jobs: FailedJobs) -> None:
    """Start all tasks; they end once ``stopped`` is set."""
    for task in tasks:
        threading.Thread(target=_repeat, args=(task, stopped, failed_jobs), name="periodic task", daemon=True).start()


def _repeat(task: PeriodicTask, stopped: threading.Event, failed_jobs: FailedJobs) -> None:
    while not stopped.is_set():
        began_s = time.thread_time()
        try:
            with failed_jobs.attempt(task.job, LedgerError, get_log("ledger-settle").warning, task.failure):
                task.run()
        except Exception as error:  # noqa: BLE001 - otherwise this task would end unnoticed, while the service goes on
            # When the service stops, it closes the database while tasks may still be using it.
            if not stopped.is_set():
                get_log("ledger-settle").error(task.failure, error=type(error).__name__, exc_info=True)
                failed_jobs.fail(task.job, f"internal error: {type(error).__name__}")
        stopped.wait(max(task.interval_s, min(PAUSE_FACTOR * (time.thread_time() - began_s), PAUSE_S_MAX)))
