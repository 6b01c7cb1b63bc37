"""Four services that divide the reference carrier's partners, beside one that has them all.

All five read one Kafka topic at the same time, so a change in the machine's speed affects them alike.
"""

import asyncio
import json
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from datetime import timedelta
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from harness.reference_carrier.installation import add_partner, declare_billed_elsewhere
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import Partner, Shape
from harness.reference_carrier.traffic import Call, Traffic
from harness.worker_machines import PARTITIONS, TOPIC, watch_topic

from benchmarks.billing.carrier_directories import HUB
from benchmarks.billing.months import CLOSING_DELAY_MS, FIRST_CALL_MS, FIRST_WEEK, MONTH_STARTS, MonthsService
from benchmarks.billing.recorded_month import END_MS, PARTNERS
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized

if TYPE_CHECKING:
    from harness.kafka_broker import KafkaBroker

SERVICES: Final = scaled(4, 2)
ATTEMPTS: Final = sized(200_000, 300)
BATCHES: Final = scaled(8, 1)
LAST_DAY: Final = MONTH_STARTS[1] - timedelta(1)
KEEP_ALL_MESSAGES: Final = "log.retention.ms=-1\n"
"""By the broker's clock, the month is long past."""


class Costs(NamedTuple):
    """What a month cost one service."""

    intake_s: float
    closing_s: float
    stored_bytes: float


class SplitService(MonthsService):
    """A service that bills some of the partners, set up as in docs/operate/workers.md."""

    # A call between the partners of other services is not its own.
    ROUTED_FATES = (*MonthsService.ROUTED_FATES, "other")

    def __init__(self, folder: Path, partners: Sequence[Partner], broker: str) -> None:
        folder.mkdir()
        super().__init__(folder, partners)
        watch_topic(self.carrier, broker, group=folder.name)

    def _add_partners(self, shape: Shape) -> None:
        for partner in PARTNERS:
            if partner in self._partners:
                add_partner(self.request, shape, partner)
            else:
                declare_billed_elsewhere(self.request, partner, HUB)

    def _warm_up(self) -> None:
        """Send no calls, because all services must get the same."""

    def expect(self, cdrs: int) -> None:
        """Count CDRs that were put into the topic."""
        self._cdrs += cdrs


def run() -> list[Figure]:
    """Record and close a month in all five. Raises RuntimeError if an account differs from the model."""
    if find_spec("aiokafka") is None:
        return _without_kafka("aiokafka is not installed; ./scripts/test --system installs it")
    from harness.kafka_broker import KafkaBroker, why_no_broker

    if reason := why_no_broker():
        return _without_kafka(reason)
    traffic = Traffic(FIRST_WEEK, PARTNERS)
    span_ms = END_MS - FIRST_CALL_MS
    calls = [traffic.call_at(FIRST_CALL_MS + span_ms * number // ATTEMPTS) for number in range(ATTEMPTS)]
    sides = Counter(tariff.partner for call in calls for tariff in (call.customer, call.supplier))
    shares = divide_partners(sides, SERVICES)
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory, ExitStack() as stack:
        broker = KafkaBroker(Path(directory), settings=KEEP_ALL_MESSAGES)
        stack.callback(broker.kill)
        broker.start()
        asyncio.run(broker.make_topic(TOPIC, PARTITIONS))
        services = [
            SplitService(Path(directory) / f"service-{number}", share, broker.address)
            for number, share in enumerate([PARTNERS, *shares])
        ]
        whole, *parts = _measure_month(services, broker, traffic, calls)
    # For each cost, the service that has most of it.
    busiest = Costs(*map(max, zip(*parts, strict=True)))
    intake, closing, disk = (part / one for part, one in zip(busiest, whole, strict=True))
    traffic_share = max(sum(sides[partner] for partner in share) for share in shares) / sides.total()
    label = f"the busiest of {SERVICES} services, over one service"
    return [
        Figure("split_traffic_ratio", f"{label}: sides of calls", traffic_share, "times"),
        Figure("split_intake_ratio", "  CPU time for the intake", intake, "times", target=0.6, at_most=True),
        Figure("split_closing_ratio", "  CPU time for the closing", closing, "times", target=0.35, at_most=True),
        Figure("split_disk_ratio", "  disk space", disk, "times", target=0.35, at_most=True),
        Figure("", "the one service's intake", whole.intake_s, "s"),
        Figure("", "its closing", whole.closing_s, "s"),
        Figure("", "its disk space", whole.stored_bytes / 1e6, "MB"),
    ]


def divide_partners(sides: Counter[Partner], services: int) -> list[list[Partner]]:
    """Give each partner, the largest first, to the service that has the least traffic so far."""
    shares: list[list[Partner]] = [[] for _ in range(services)]
    for partner in sorted(PARTNERS, key=sides.__getitem__, reverse=True):
        min(shares, key=lambda share: sum(sides[each] for each in share)).append(partner)
    return shares


def _measure_month(
    services: Sequence[SplitService], broker: KafkaBroker, traffic: Traffic, calls: Sequence[Call]
) -> list[Costs]:
    empty_bytes = [service.stored_bytes() for service in services]
    model = Model(calls)
    with ExitStack() as stack:
        for service in services:
            service.model = model
            service.advance_clock(END_MS + CLOSING_DELAY_MS)
            stack.enter_context(service.started())
        started_s = [service.cpu_s() for service in services]
        for batch in range(BATCHES):
            some = calls[len(calls) * batch // BATCHES : len(calls) * (batch + 1) // BATCHES]
            cdrs = [json.dumps(cdr).encode() for cdr in traffic.arrivals(some)]
            asyncio.run(broker.put(TOPIC, cdrs))
            for service in services:
                service.expect(len(cdrs))
                service.wait_until_recorded()
        for service in services:
            service.check_amounts()
            service.settle()
        intake_s = [service.cpu_s() - before_s for service, before_s in zip(services, started_s, strict=True)]
        closing_s = [service.measure(partial(service.close, LAST_DAY), is_settled=False).cpu_s for service in services]
    stored_bytes = [service.stored_bytes() - empty for service, empty in zip(services, empty_bytes, strict=True)]
    return list(map(Costs, intake_s, closing_s, stored_bytes, strict=True))


def _without_kafka(reason: str) -> list[Figure]:
    print(f"several services are not measured: {reason}", file=sys.stderr)
    return []
