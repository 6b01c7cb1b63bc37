"""Serves Prometheus metrics of ``ledger-settle run``: differences with partners, and the progress of reading blocks.

docs/reference/metrics.md describes them.
"""

import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from wsgiref.simple_server import WSGIServer

from prometheus_client import CollectorRegistry, ProcessCollector, start_http_server
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, InfoMetricFamily, Metric
from prometheus_client.registry import Collector

from ledger.errors import config_errors
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.disk_usage import DiskMonitor, DiskUsage
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.program_version import program_version
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.sums.overview import read_partner_totals
from ledgerd.setup.config.options import Address


@dataclass(slots=True)
class ServiceStatus:
    """The state of the service, for its metrics.

    Attributes:
        final_height: height of the node's last final block.
        caught_up_ms: last time at which all final blocks had been read.
        alerts: number of alerts by outcome.
        disputes_waiting: number of disputes that wait for our answer.
        answer_due_s: time until the earliest deadline of these disputes; None if no dispute waits for our answer.
        disk: measures the service's directory.
        failed_jobs: the background jobs whose last attempt failed.
    """

    final_height: int = 0
    caught_up_ms: int = 0
    alerts: Mapping[str, int] = field(default_factory=Counter)
    disputes_waiting: int = 0
    answer_due_s: float | None = None
    disk: DiskMonitor | None = None
    failed_jobs: FailedJobs = field(default_factory=FailedJobs)


def alert_metric(counts: Mapping[str, int]) -> CounterMetricFamily:
    """Return the metric for an ``AlertSender``'s counts."""
    alerts = CounterMetricFamily(
        "ledger_settle_alerts",
        (
            "Webhook alerts, by `outcome`: `sent`, `failed` after several attempts, or `dropped` as invalid or from a "
            "full queue. Alarms and notifications have no `chain`. "
            'See docs/operate/settlement-service.md, "Alerts".'
        ),
        labels=["outcome"],
    )
    for outcome, count in counts.items():
        alerts.add_metric([outcome], count)
    return alerts


class SettlementMetrics(Collector):
    """Collects the metrics from the database when Prometheus requests them."""

    def __init__(self, tables: DatabaseReader, progress: ServiceStatus, clock_ms: Callable[[], int] = now_ms) -> None:
        self._tables = tables
        self._progress = progress
        self._clock_ms = clock_ms

    def describe(self) -> Iterator[Metric]:
        """Return nothing, so that registering this collector does not read the database."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        """Return all metrics."""
        python = ".".join(map(str, sys.version_info[:3]))
        yield InfoMetricFamily(
            "ledger_settle_build",
            "Always 1; the labels identify the running program.",
            {"version": program_version(), "python": python},
        )
        yield from self._call_metrics()
        position = self._tables.read_position()
        progress = self._progress
        yield GaugeMetricFamily("ledger_settle_height", "Height of the last block read.", position.height)
        behind = max(0, progress.final_height - position.height)
        yield GaugeMetricFamily(
            "ledger_settle_behind_blocks", "Number of final blocks on the node that have not been read yet.", behind
        )
        caught_up = GaugeMetricFamily(
            "ledger_settle_caught_up_timestamp_seconds",
            "Time when `ledger-settle` was last up to date with all final blocks, as a Unix timestamp.",
            progress.caught_up_ms / 1000,
        )
        yield caught_up
        yield alert_metric(progress.alerts)
        waiting = progress.disputes_waiting
        yield GaugeMetricFamily(
            "ledger_settle_disputes_waiting",
            'Number of disputes awaiting your response. See docs/settle/disputes.md, "Open a dispute".',
            waiting,
        )
        due = GaugeMetricFamily(
            "ledger_settle_answer_due_seconds",
            ("Seconds until the earliest unanswered dispute is decided by default; absent if there is none."),
        )
        if progress.answer_due_s is not None:
            due.add_metric([], progress.answer_due_s)
        yield due
        failing = GaugeMetricFamily(
            "ledger_settle_job_failing_since_timestamp_seconds",
            "Since when a background job has been failing, by `task` and its last `error`; absent once it succeeds.",
            # Prometheus sets the label "job" itself.
            labels=["task", "error"],
        )
        for failed in progress.failed_jobs.current():
            failing.add_metric([failed.job, failed.error], failed.since_ms / 1000)
        yield failing
        yield from _disk_metrics(progress.disk.usage if progress.disk is not None else DiskUsage(0, 0))

    def _call_metrics(self) -> Iterator[Metric]:
        calls = GaugeMetricFamily(
            "ledger_settle_calls",
            (
                "Calls in the last 24 hours, by `partner` and `outcome`. "
                'See docs/settle/partners.md, "Follow the calls".'
            ),
            labels=["partner", "outcome"],
        )
        labels = ["partner", "currency"]
        charged = GaugeMetricFamily(
            "ledger_settle_charged",
            "Cost of calls in the last 24 hours according to your records, by `partner` and `currency`.",
            labels=labels,
        )
        apart = GaugeMetricFamily(
            "ledger_settle_difference",
            (
                "Sum of the absolute price differences between your records and the partner's in the last 24 "
                "hours, by `partner` and `currency`."
            ),
            labels=labels,
        )
        sums = read_partner_totals(self._tables, self._clock_ms() - DAY_MS)
        for (partner, outcome), count in sums.calls.items():
            calls.add_metric([partner, outcome], count)
        for (partner, currency), (cost, worth) in sums.amounts.items():
            charged.add_metric([partner, currency], float(cost))
            apart.add_metric([partner, currency], float(worth))
        yield from (calls, charged, apart)


def _disk_metrics(disk: DiskUsage) -> Iterator[Metric]:
    for name, text, value in (
        ("free_bytes", "Free space on the disk that contains the settlement directory, in bytes.", disk.free_bytes),
        ("used_bytes", "Size of the settlement directory in bytes.", disk.store_bytes),
        (
            "growth_bytes",
            "Growth of the settlement directory in bytes per day; 0 for the first ten minutes.",
            disk.growth_bytes_per_day or 0,
        ),
        (
            "measured_seconds",
            "Period over which directory growth was measured, in seconds; at most one day.",
            disk.grown_ms / 1000,
        ),
    ):
        yield GaugeMetricFamily(f"ledger_settle_disk_{name}", text, value)


def serve_metrics(collector: Collector, address: Address) -> WSGIServer:
    """Serve metrics in a separate thread; return the server. Raises ConfigError if the port is in use."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(collector)
    ProcessCollector(registry=registry)
    with config_errors("cannot listen", Setting("metrics", str(address))):
        return start_http_server(address.port, address.host, registry)[0]
