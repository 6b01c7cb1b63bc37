"""The reference carrier with workers: what a second core gains, and what limits further machines."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from statistics import harmonic_mean
from typing import Final

from harness.reference_carrier.partners import make_partners
from harness.worker_machines import PARTITIONS, TOPIC, enrol_worker, start_serving, watch_topic

from benchmarks.carrier_pair import until
from benchmarks.processes import end, tree_cpu_s
from benchmarks.report import Figure
from benchmarks.scale import scaled
from benchmarks.wholesale_service import CALLS, SHAPE, WARM_UP_CALLS, WholesaleService, installed

WORKERS: Final = scaled(3, 1)
TURNS: Final = (1, 2, 2, 1)[: scaled(4, 2)]
"""The cores for each burst. In this order, the growing stores slow both sides alike."""
POLL_S: Final = scaled(1.0, 0.2)


def run() -> list[Figure]:
    """Post bursts to the service on one core and on two, and then send them through Kafka without and with workers."""
    with installed(SHAPE, make_partners(SHAPE)) as service:
        bursts = [(cores, _calls_per_s(service, cores)) for cores in TURNS]
        one_core, two_cores = (harmonic_mean([rate for used, rate in bursts if used == cores]) for cores in (1, 2))
        return [
            Figure("carrier_one_core_per_s", "the reference carrier's transit calls on one core", one_core, "/s"),
            Figure("carrier_two_core_speedup", "on two cores, over one", two_cores / one_core, "", target=1.6),
            *_measure_with_kafka(service),
        ]


@contextmanager
def _running_on(service: WholesaleService, cores: int) -> Iterator[None]:
    """Run the service on some cores, with its code and rates loaded."""
    available = os.sched_getaffinity(0)
    os.sched_setaffinity(0, sorted(available)[:cores])
    with service.running():
        os.sched_setaffinity(0, available)
        service.post(service.recent_calls(WARM_UP_CALLS))
        service.wait_until_priced(POLL_S)
        yield


def _calls_per_s(service: WholesaleService, cores: int) -> float:
    with _running_on(service, cores):
        # Encoding the CDRs is not part of the time.
        send, cdrs = service.send, list[bytes]()
        service.send = cdrs.extend
        service.post(service.recent_calls(CALLS))
        service.send, began_s = send, time.monotonic()
        send(cdrs)
        service.wait_until_priced(POLL_S)
        return CALLS / (time.monotonic() - began_s)


def _call_us(service: WholesaleService, pids: Sequence[int]) -> list[float]:
    """Send a burst; return the CPU time of each process for a call."""
    calls, before_s = service.recent_calls(CALLS), list(map(tree_cpu_s, pids))
    service.post(calls)
    service.wait_until_priced()
    return [max(1e6 * (tree_cpu_s(pid) - used_s) / CALLS, 1.0) for pid, used_s in zip(pids, before_s, strict=True)]


def _measure_with_kafka(service: WholesaleService) -> list[Figure]:
    if find_spec("aiokafka") is None:
        return _without_kafka("aiokafka is not installed; ./scripts/test --system installs it")
    from harness.kafka_broker import KafkaBroker, why_no_broker

    if reason := why_no_broker():
        return _without_kafka(reason)
    with ExitStack() as stack:
        broker = KafkaBroker(folder := service.carrier.path.parent)
        stack.callback(broker.kill)
        broker.start()
        asyncio.run(broker.make_topic(TOPIC, PARTITIONS))
        watch_topic(service.carrier, broker.address)
        service.send = lambda cdrs: asyncio.run(broker.put(TOPIC, cdrs))
        # On one core, the service starts no worker processes.
        stack.enter_context(_running_on(service, cores=1))
        (alone_us,) = _call_us(service, [service.pid])
        pids = []
        for home in (folder / f"worker-{number}" for number in range(WORKERS)):
            enrol_worker(service.carrier, home)
            stack.callback(end, process := start_serving(home))
            pids.append(process.pid)
        until(lambda: all(worker["partitions"] for worker in service.api.get("/v1/chains")["workers"]), POLL_S)
        broker_us, central_us, *each_us = _call_us(service, [broker.pid, service.pid, *pids])
    total_us = central_us + sum(each_us)
    return [
        Figure("workers_central_us", f"with {WORKERS} workers, the service's CPU time for a call", central_us, "us"),
        Figure("workers_worker_us", "that of the workers", sum(each_us), "us"),
        Figure("workers_broker_us", "that of the broker", broker_us, "us"),
        Figure(
            "workers_central_share", "the service's share", 100 * central_us / total_us, "%", target=30, at_most=True
        ),
        Figure(
            "workers_overhead_ratio", "both, over the service alone", total_us / alone_us, "", target=1.3, at_most=True
        ),
    ]


def _without_kafka(reason: str) -> list[Figure]:
    print(f"workers with Kafka are not measured: {reason}", file=sys.stderr)
    return []
