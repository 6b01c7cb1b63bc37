"""Periodic tasks go on after a failure."""

import threading

from structlog.testing import capture_logs

from ledger.errors import LedgerError
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.carrier.billing.accounts.periodic_tasks import PeriodicTask, start_tasks


def test_a_task_that_fails_is_logged_and_repeated() -> None:
    stopped, runs = threading.Event(), list[int]()
    third = threading.Event()

    def run() -> None:
        runs.append(len(runs))
        if len(runs) == 3:
            third.set()
        if len(runs) == 1:
            raise LedgerError("no node answers")
        if len(runs) == 2:
            raise ValueError

    with capture_logs() as logs:
        start_tasks([PeriodicTask("reading", run, 0.001, "reading failed")], stopped, FailedJobs())
        assert third.wait(10)
        stopped.set()
    assert [(line["event"], line["error"]) for line in logs] == [
        ("reading failed", "no node answers"),
        ("reading failed", "ValueError"),
    ]
