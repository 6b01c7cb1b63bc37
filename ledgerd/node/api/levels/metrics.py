"""Metrics of service levels, and of each member's calls in the current month.

They are gauges by the calls' own times. With counters, an import, a restart or a new level would look like an incident.
"""

from collections.abc import Callable, Iterator
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.base.schemas.levels import LevelResults, MemberFigures
from ledgerd.governance.levels.counting_loop import PERIOD_MS, Conditions
from ledgerd.governance.levels.results import allowance_left
from ledgerd.governance.service_level import PPM
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.levels.counting_job import CountingJob
from ledgerd.node.api.levels.current_month import CurrentMonth, current_month

WINDOWS_MS: Final = {"5m": 5 * MINUTE_MS, "30m": 30 * MINUTE_MS, "1h": HOUR_MS, "6h": 6 * HOUR_MS, "3d": 3 * DAY_MS}
_MONTH: Final = "in the current month (UTC)"
_FIGURES: Final[dict[str, tuple[str, Callable[[MemberFigures], float]]]] = {
    "calls": ("Call attempts", lambda figures: figures.calls),
    "answered_calls": ("Answered calls", lambda figures: figures.answered),
    "talk_seconds": ("Time from answer to end of the calls", lambda figures: figures.talk_ms / 1_000),
    "energy_joules": ("Energy of the calls and streaming sessions", lambda figures: figures.energy_mj / 1_000),
    "co2e_grams": ("CO2e of the calls and streaming sessions", lambda figures: figures.co2_ug / 1_000_000),
}


class LevelMetrics(Collector):
    """Collects the metrics from the counting job. They have no values without a level or a flag rule."""

    def __init__(self, node: Backend, job: CountingJob, now_ms: Callable[[], int]) -> None:
        self._node = node
        self._job = job
        self._now_ms = now_ms

    def describe(self) -> Iterator[Metric]:
        """Return no metrics: Prometheus' library calls this method before the node has started."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics with their current values."""
        month = current_month(self._node, self._job)
        yield from _level_metrics(month)
        yield from self._window_metrics([] if month is None else month.results.levels)
        yield from _member_metrics([] if month is None else month.results.members)

    def _window_metrics(self, levels: list[LevelResults]) -> Iterator[Metric]:
        labels = ["level", "member", "window"]
        covered = GaugeMetricFamily(
            "ledgerd_level_recent_covered_calls",
            f"Covered calls of each `level` and `member` that ended in the last `window` ({', '.join(WINDOWS_MS)}). "
            "A window begins up to five minutes early.",
            labels=labels,
        )
        bad = GaugeMetricFamily("ledgerd_level_recent_bad_calls", "The bad ones among those calls.", labels=labels)
        for level in levels:
            recent = self._job.tallies[Conditions(level.covered_if, level.bad_if)].tally.recent
            for window, length_ms in WINDOWS_MS.items():
                first_period = (self._now_ms() - length_ms) // PERIOD_MS
                sums = {result.member_id: [0, 0] for result in level.members}
                for (member_id, period), (covered_calls, bad_calls) in recent.items():
                    if period >= first_period and member_id in sums:
                        sums[member_id][0] += covered_calls
                        sums[member_id][1] += bad_calls
                for member_id, (covered_calls, bad_calls) in sums.items():
                    covered.add_metric([level.name, member_id, window], covered_calls)
                    bad.add_metric([level.name, member_id, window], bad_calls)
        yield from (covered, bad)


def _level_metrics(month: CurrentMonth | None) -> Iterator[Metric]:
    limit = GaugeMetricFamily(
        "ledgerd_level_limit_ratio",
        'The greatest share of bad calls for each `level`. See docs/operate/service-levels.md, "Alarms".',
        labels=["level"],
    )
    partial = GaugeMetricFamily(
        "ledgerd_month_partial", "1 while the counts of the current month lack some of its blocks."
    )
    texts = {
        "covered_calls": f"Calls {_MONTH} that each `level` covers, by `member`.",
        "bad_calls": "The bad ones among the covered calls.",
        "unmeasured_records": f"Records {_MONTH} that are not covered only because they lack measurements.",
        "allowance_left_calls": "How many more of the month's covered calls could have been bad; negative in a breach.",
        "breached": "1 while the month's share is above the limit; in its first week, only beyond chance.",
    }
    gauges = [
        GaugeMetricFamily(f"ledgerd_level_{name}", text, labels=["level", "member"]) for name, text in texts.items()
    ]
    if month is not None:
        partial.add_metric([], month.results.is_partial)
        breaches = {(breach.level, breach.member_id) for breach in month.breaches}
        for level in month.results.levels:
            limit.add_metric([level.name], level.max_ppm / PPM)
            for result in level.members:
                labels = level.name, result.member_id
                left = allowance_left(level.max_ppm, result.covered, result.bad)
                values = result.covered, result.bad, result.unmeasured, left, labels in breaches
                for gauge, value in zip(gauges, values, strict=True):
                    gauge.add_metric(labels, value)
    yield from (limit, *gauges, partial)


def _member_metrics(members: list[MemberFigures]) -> Iterator[Metric]:
    for name, (text, value_of) in _FIGURES.items():
        help_text = f"{text} of each `member` {_MONTH}. Requires a level or a flag rule."
        gauge = GaugeMetricFamily(f"ledgerd_month_{name}", help_text, labels=["member"])
        for figures in members:
            gauge.add_metric([figures.member_id], value_of(figures))
        yield gauge
    mos = GaugeMetricFamily(
        "ledgerd_month_mos",
        f"Mean MOS of each `member` {_MONTH}, by `scale`: the method, band and kind.",
        labels=["member", "scale"],
    )
    for figures in members:
        for rated in figures.mos:
            mos.add_metric([figures.member_id, rated.scale], rated.sum_milli / rated.calls / 1_000)
    yield mos
