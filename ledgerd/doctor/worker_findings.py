"""Examines the workers of a service, on its machine or on theirs.

Source: docs/operate/workers.md, "Monitor them".
"""

import asyncio
from collections.abc import Iterable, Iterator
from pathlib import Path

from ledger.errors import LedgerError
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.installation.service_status import WorkerStatus
from ledgerd.doctor.findings import DoctorFinding, bad, good, warn


def findings_of_workers(workers: Iterable[WorkerStatus]) -> Iterator[DoctorFinding]:
    """Yield a finding for each worker that has joined."""
    for worker in workers:
        if worker.state == "up":
            yield good("worker", worker.name, f"reads {format_count(worker.partitions, 'partition')}")
        elif worker.state == "failing":
            yield warn("worker", worker.name, worker.error.removesuffix("."), "Run ledgerctl doctor on its machine")
        elif worker.state == "down":
            todo = f"Start ledgerd serve on its machine, or run ledgerctl worker remove {worker.name}"
            yield warn("worker", worker.name, "the worker is not connected", todo)


def examine_worker(home: Path, timeout_s: float) -> Iterator[DoctorFinding]:
    """Yield whether a worker's machine can use its service and its topics."""
    # These load the whole agent.
    from ledgerd.agent.building.settings_copies import deserialize_settings
    from ledgerd.base.kafka.clients import read_partition_states
    from ledgerd.carrier.mediation.workers.connection import ask_service
    from ledgerd.carrier.mediation.workers.enrolment import read_service_link
    from ledgerd.carrier.mediation.workers.messages import Heartbeat, News

    try:
        link = read_service_link(home)
        news = ask_service(link, Heartbeat(is_check=True), News)
        yield good("worker", news.worker, f"the service at {link.endpoint} accepts this worker")
        for topic, _ in deserialize_settings(news.settings).topics:
            partitions = asyncio.run(read_partition_states(topic.address, link.kafka_file, timeout_s))
            yield good("worker", news.worker, f"{topic.address} has {format_count(len(partitions), 'partition')}")
    except LedgerError as error:
        yield bad("worker", str(error.where), error.summary(), str(error.hint) or "Fix the cause; the worker retries")
