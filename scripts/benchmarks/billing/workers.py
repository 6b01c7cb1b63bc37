"""The reference carrier with workers: how much of the work they take from the service."""

import asyncio
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from importlib.util import find_spec
from typing import Final

from harness.reference_carrier.partners import make_partners
from harness.worker_machines import PARTITIONS, TOPIC, enrol_worker, start_serving, watch_topic

from benchmarks.billing.carrier_pair import until
from benchmarks.billing.wholesale_service import CALLS, SHAPE, WARM_UP_CALLS, WholesaleService, installed
from benchmarks.report import Figure
from benchmarks.rigs.processes import end, tree_cpu_s
from benchmarks.scale import scaled

WORKERS: Final = scaled(3, 1)
POLL_S: Final = scaled(1.0, 0.2)


def run() -> list[Figure]:
    """Send a burst through Kafka without workers, and another with them."""
    with installed(SHAPE, make_partners(SHAPE)) as service:
        return _measure_with_kafka(service)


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
        stack.enter_context(service.running())
        service.post(service.recent_calls(WARM_UP_CALLS))
        service.wait_until_priced(POLL_S)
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
