"""Finds routes whose MOS has dropped against their own history.

A supplier is also judged as a whole, which shows a fault on many small routes. Each call is compared with the history
of its own route and MOS scale, so that a different mix of traffic is not a drop.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.carrier.assurance.detectors.findings import AMOUNT, CURRENCY, CURRENT_MS, AlarmFinding, Amounts, Calls
from ledgerd.carrier.assurance.detectors.history import Period
from ledgerd.carrier.assurance.detectors.history_sums import IS_MOVED, history_sql

MOS_DROP: Final = "mos-drop"
WINDOWS_MS: Final = (30 * MINUTE_MS, 2 * HOUR_MS, CURRENT_MS)
SETTLING_MS: Final = 5 * MINUTE_MS
"""Later attempts are left out, because the failed ones have a CDR while the answered ones are still in progress."""
KNOWN_CALLS_MIN: Final = 30
MEASURED_MIN: Final = 10
MOS_DROP_MILLI_MIN: Final = 300
MOS_VARIATION_MILLI: Final = 100
STANDARD_ERRORS: Final = 4.5

Route = tuple[str, str | None]
"""A supplier and a destination, or None for all of them."""


@dataclass(slots=True)
class _Comparison:
    """Sums over recent calls: of the MOS, and of what the history predicts for it."""

    count: int = 0
    actual: float = 0
    expected: float = 0
    variance: float = 0


def comparable_sql(calls: Calls, window_ms: int) -> str:
    """Return the condition for the attempts by which routes can be judged."""
    # Up to the last moved call, its previous partner is left with only the failed attempts.
    ((moved_ms,),) = calls.query(
        f"SELECT coalesce(max(start_ms), 0) FROM call WHERE {calls.ended_within(window_ms)} AND {IS_MOVED}"
    )
    return f"start_ms > {moved_ms} AND start_ms < {calls.now_ms - SETTLING_MS} AND supplier != ''"


class RouteQualityDetector:
    """Knows the usual MOS of each route."""

    def __init__(self, calls: Calls, history: Period) -> None:
        scores = _read_scores(calls, calls.source.history_sql("past_scores", history))
        self._scores = {
            (supplier, destination, scale): (count, mean, variance)
            for supplier, destination, scale, count, mean, variance in scores
            if count >= KNOWN_CALLS_MIN
        }

    def find(self, calls: Calls, comparable: str) -> Iterator[AlarmFinding]:
        """Yield the routes that have dropped, or else the supplier if it has dropped as a whole."""
        dropped: dict[Route, tuple[_Comparison, int]] = {}
        for window_ms in WINDOWS_MS if self._scores else ():
            recent = f"(FROM call WHERE {calls.ended_within(window_ms)} AND {comparable})"
            scores = _read_scores(calls, f"({history_sql('past_scores', recent)})")
            dropped |= {route: (sums, window_ms) for (route, _), sums in self._compare(scores) if _has_dropped(sums)}
        explained = {supplier for supplier, destination in dropped if destination is not None}
        for route, (sums, window_ms) in dropped.items():
            if route[1] is not None or route[0] not in explained:
                yield _describe(calls, route, sums, window_ms)

    def _compare(self, scores: Sequence[Any]) -> Iterator[tuple[tuple[Route, str], _Comparison]]:
        comparisons = defaultdict[tuple[Route, str], _Comparison](_Comparison)
        for supplier, destination, scale, count, mean, variance in scores:
            if (usual := self._scores.get((supplier, destination, scale))) is None:
                continue
            usual_count, usual_mean, usual_variance = usual
            for sums in (comparisons[(supplier, destination), scale], comparisons[(supplier, None), scale]):
                sums.count += count
                sums.actual += count * mean
                sums.expected += count * usual_mean
                sums.variance += count * max(variance, usual_variance) * (1 + count / usual_count)
        return iter(comparisons.items())


def _read_scores(calls: Calls, sums: str) -> Sequence[Any]:
    """Return the number, the mean and the variance of the scores, by route and scale."""
    return calls.query(
        f"""SELECT supplier, destination, mos_scale, sum(calls), sum(total) / sum(calls),
            (sum(calls) * sum(squares) - sum(total) * sum(total)) / (sum(calls) * sum(calls))
        FROM {sums} GROUP BY ALL"""
    )


def _has_dropped(sums: _Comparison) -> bool:
    drop_milli = (sums.expected - sums.actual) / sums.count
    by_chance_milli = MOS_VARIATION_MILLI + STANDARD_ERRORS * math.sqrt(sums.variance) / sums.count
    return sums.count >= MEASURED_MIN and drop_milli >= max(MOS_DROP_MILLI_MIN, by_chance_milli)


def _describe(calls: Calls, route: Route, sums: _Comparison, window_ms: int) -> AlarmFinding:
    supplier, destination = route
    stake = Amounts()
    for currency, units in calls.query(
        f"""SELECT {CURRENCY}, sum({AMOUNT}) FROM call
        WHERE {calls.ended_within(window_ms)} AND supplier = ? AND destination = coalesce(?, destination) GROUP BY 1""",
        *route,
    ):
        stake.add(currency, units)
    actual = sums.actual / sums.count / 1000
    usual = sums.expected / sums.count / 1000
    name = f"to {destination} via {supplier}" if destination else f"via {supplier}"
    return AlarmFinding(
        kind=MOS_DROP,
        partner=supplier,
        subject=destination or "",
        title=f"The quality of calls {name} has dropped",
        text=f"The MOS of {sums.count:,} calls in {calls.describe_window(window_ms)} was {actual:.2f}, usually "
        f"{usual:.2f}. Charges on the route in that time: {stake}.",
        stake=stake.total(calls),
        since_ms=calls.now_ms - window_ms,
        filters={"supplier": supplier, "destination": destination or ""},
    )
