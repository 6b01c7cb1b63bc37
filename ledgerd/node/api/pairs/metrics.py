"""Metrics of the comparison with each partner, for the calls of the last day."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from ledger.errors import LedgerError
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.schemas.pairs import OUTCOMES, SIDES
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.pairs.pairing_job import PairingJob
from ledgerd.pairs.advice import silence_ms
from ledgerd.pairs.counts import CallCounts

JOB: Final = "pairing calls"
HOURS: Final = 24
INTERVAL_S: Final = 30.0
INTERVAL_S_MAX: Final = 900.0
REST_FACTOR: Final = 20
"""After a count, the job rests this many times as long, so that it takes a twentieth of a core."""


class PairMetrics(Collector):
    """Collects the metrics from the latest count. They have no values without a partner."""

    def __init__(self, node: Backend, now_ms: Callable[[], int]) -> None:
        self._node = node
        self._now_ms = now_ms
        self._counts: dict[str, CallCounts] = {}

    async def follow(self, job: PairingJob) -> None:
        """Count at intervals until cancelled."""
        took_s = 0.0
        while True:
            await asyncio.sleep(min(max(REST_FACTOR * took_s, INTERVAL_S), INTERVAL_S_MAX))
            began_ms = steady_ms()
            with self._node.failed_jobs.attempt(JOB, LedgerError, get_log("pairs").error, "pairing failed"):
                await self.count(job)
            took_s = (steady_ms() - began_ms) / 1000

    async def count(self, job: PairingJob) -> None:
        """Count the calls of the last day. Raises LedgerError."""
        hour = self._now_ms() // HOUR_MS
        partners = list((await job.partners()).values())
        self._counts = await job.count_hours(partners, range(hour - HOURS, hour + 1), job.level_rules)

    def describe(self) -> Iterator[Metric]:
        """Return no metrics: Prometheus' library calls this method before the node has started."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics with their current values."""
        calls = GaugeMetricFamily(
            "ledgerd_pair_calls",
            f"Calls with each `partner` in the last {HOURS} full hours and since, by `outcome`: "
            f'{", ".join(f"`{name}`" for name in OUTCOMES)}. See docs/operate/pairs.md, "Alerts".',
            labels=["partner", "outcome"],
        )
        bad = GaugeMetricFamily(
            "ledgerd_pair_bad_calls",
            f"The bad pairs among those calls, by `side`: {', '.join(f'`{name}`' for name in SIDES)}.",
            labels=["partner", "side"],
        )
        silence = GaugeMetricFamily(
            "ledgerd_pair_silence_seconds",
            "For how long each `partner` has marked none of your answered calls with it; 0 if those are under three.",
            labels=["partner"],
        )
        for partner, counts in self._counts.items():
            for outcome in OUTCOMES:
                calls.add_metric([partner, outcome], counts.calls[outcome])
            for side in SIDES:
                bad.add_metric([partner, side], counts.calls[side])
            silence.add_metric([partner], silence_ms(counts, self._now_ms()) / 1000)
        yield from (calls, bad, silence)
