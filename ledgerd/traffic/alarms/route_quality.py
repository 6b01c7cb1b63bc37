"""Finds routes whose answer ratio (ASR) or MOS has dropped against their own history.

A supplier is also judged as a whole, which shows a fault on many small routes. Each call is compared with the history
of its own route, customer and MOS scale, so that a different mix of traffic is not a drop.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.billing.sums.account_calls import text_sql
from ledgerd.calls.fraud.baseline import surprise_of_share
from ledgerd.calls.fraud.detector_types import SURPRISE_MIN
from ledgerd.traffic.alarms.findings import CURRENT_MS, Amounts, Calls, Finding, describe_window
from ledgerd.traffic.alarms.history import Period
from ledgerd.traffic.alarms.history_sums import IS_MOVED, history_sql

ASR_DROP: Final = "asr-drop"
MOS_DROP: Final = "mos-drop"
WINDOWS_MS: Final = (30 * MINUTE_MS, 2 * HOUR_MS, CURRENT_MS)
SETTLING_MS: Final = 5 * MINUTE_MS
"""Later attempts are left out, because the failed ones have a CDR while the answered ones are still in progress."""
KNOWN_CALLS_MIN: Final = 30
ATTEMPTS_MIN: Final = 20
ASR_SHARE_MAX: Final = 0.6
"""An ASR must fall to this share of the usual one."""
ASR_VARIATION: Final = 0.9
"""It must also be significantly below this share, because the true ASR varies from hour to hour."""
MEASURED_MIN: Final = 10
MOS_DROP_MILLI_MIN: Final = 300
MOS_VARIATION_MILLI: Final = 100
STANDARD_ERRORS: Final = 4.5

Route = tuple[str, str | None]
"""A supplier and a destination, or None for all of them."""


@dataclass(slots=True)
class _Attempts:
    count: int = 0
    weight: float = 0
    """The answered calls that the usual ASR of their customers would give."""
    answered: int = 0
    charges: Amounts = field(default_factory=Amounts)


@dataclass(slots=True)
class _Comparison:
    """Sums over recent calls: of the answers or the MOS, and of what the history predicts for them."""

    count: int = 0
    actual: float = 0
    expected: float = 0
    variance: float = 0
    stake: Amounts = field(default_factory=Amounts)


class RouteQualityDetector:
    """Knows the usual ASR and MOS of each route."""

    def __init__(self, calls: Calls, history: Period) -> None:
        routes, scores = (calls.source.history_sql(table, history) for table in ("past_routes", "past_scores"))
        ratios = calls.query(f"SELECT customer, (sum(answered) + 10) / (sum(calls) + 20) FROM {routes} GROUP BY ALL")
        self._customer_ratios: dict[str, float] = dict(ratios)
        self._attempts = self._read_attempts(calls, routes)
        self._scores = {
            (supplier, destination, scale): (count, mean, variance)
            for supplier, destination, scale, count, mean, variance in _read_scores(calls, scores)
            if count >= KNOWN_CALLS_MIN
        }
        known = [route for route, usual in self._attempts.items() if usual.answered >= KNOWN_CALLS_MIN]
        self._destinations = sorted({route[1] or "" for route in (*known, *self._scores)})
        """Those that some route has enough history for. Most have too few calls, and need not be read."""

    def find(self, calls: Calls) -> Iterator[Finding]:
        """Yield the routes that have dropped, or else the supplier if it has dropped as a whole."""
        if not self._destinations:
            return
        findings: dict[tuple[str, Route], Finding] = {}
        # Up to the last moved call, its previous partner is left with only the failed attempts.
        ((moved_ms,),) = calls.query(
            f"SELECT coalesce(max(start_ms), 0) FROM call WHERE {calls.ended_within(max(WINDOWS_MS))} AND {IS_MOVED}"
        )
        comparable = f"start_ms > {moved_ms} AND start_ms < {calls.now_ms - SETTLING_MS}"
        comparable += f" AND destination IN ({', '.join(map(text_sql, self._destinations))})"
        for window_ms in WINDOWS_MS:
            recent = f"(FROM call WHERE {calls.ended_within(window_ms)} AND {comparable})"
            attempts = self._read_attempts(calls, f"({history_sql('past_routes', recent)})")
            scores = _read_scores(calls, f"({history_sql('past_scores', recent)})")
            for route, sums in self._compare_answers(attempts).items():
                if _has_asr_dropped(sums):
                    findings[ASR_DROP, route] = _describe(calls, route, sums, kind=ASR_DROP, window_ms=window_ms)
            for (route, _), sums in self._compare_scores(scores, attempts).items():
                if _has_mos_dropped(sums):
                    findings[MOS_DROP, route] = _describe(calls, route, sums, kind=MOS_DROP, window_ms=window_ms)
        explained = {(kind, supplier) for kind, (supplier, destination) in findings if destination is not None}
        for (kind, (supplier, destination)), finding in findings.items():
            if destination is not None or (kind, supplier) not in explained:
                yield finding

    def _read_attempts(self, calls: Calls, sums: str) -> dict[Route, _Attempts]:
        """Return the attempts by route. Those of new customers are not counted, as their usual ASR is unknown."""
        routes = defaultdict[Route, _Attempts](_Attempts)
        for supplier, destination, currency, count, weight, answered, units in calls.query(
            f"""SELECT supplier, destination, currency, sum(if(ratio IS NULL, 0, calls)),
                coalesce(sum(ratio * calls), 0), sum(if(ratio IS NULL, 0, answered)), sum(units)
            FROM {sums} sums
                LEFT JOIN (SELECT unnest(?::VARCHAR[]) AS customer, unnest(?::DOUBLE[]) AS ratio) USING (customer)
            GROUP BY ALL""",
            list(self._customer_ratios),
            list(self._customer_ratios.values()),
        ):
            route = routes[supplier, destination]
            route.count += count
            route.weight += weight
            route.answered += answered
            route.charges.add(currency, units)
        return routes

    def _compare_answers(self, attempts: dict[Route, _Attempts]) -> dict[Route, _Comparison]:
        comparisons = defaultdict[Route, _Comparison](_Comparison)
        for route, recent in attempts.items():
            usual = self._attempts.get(route)
            if usual is None or usual.answered < KNOWN_CALLS_MIN:
                continue
            expected = min(recent.weight * usual.answered / usual.weight, recent.count)
            lost_charges = usual.charges.scaled(max(expected - recent.answered, 0) / usual.answered)
            for sums in (comparisons[route], comparisons[route[0], None]):
                sums.count += recent.count
                sums.actual += recent.answered
                sums.expected += expected
                for currency, units in lost_charges.items():
                    sums.stake.add(currency, units)
        return comparisons

    def _compare_scores(
        self, scores: Sequence[Any], attempts: dict[Route, _Attempts]
    ) -> dict[tuple[Route, str], _Comparison]:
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
                for currency, units in attempts[supplier, destination].charges.items():
                    sums.stake.add(currency, units)
        return comparisons


def _read_scores(calls: Calls, sums: str) -> Sequence[Any]:
    """Return the number, the mean and the variance of the scores, by route and scale."""
    return calls.query(
        f"""SELECT supplier, destination, mos_scale, sum(calls), sum(total) / sum(calls),
            (sum(calls) * sum(squares) - sum(total) * sum(total)) / (sum(calls) * sum(calls))
        FROM {sums} GROUP BY ALL"""
    )


def _has_asr_dropped(sums: _Comparison) -> bool:
    if sums.count < ATTEMPTS_MIN or sums.actual > ASR_SHARE_MAX * sums.expected:
        return False
    tolerated_failure_share = 1 - ASR_VARIATION * sums.expected / sums.count
    return surprise_of_share(sums.count - sums.actual, sums.count, tolerated_failure_share) >= SURPRISE_MIN


def _has_mos_dropped(sums: _Comparison) -> bool:
    drop_milli = (sums.expected - sums.actual) / sums.count
    by_chance_milli = MOS_VARIATION_MILLI + STANDARD_ERRORS * math.sqrt(sums.variance) / sums.count
    return sums.count >= MEASURED_MIN and drop_milli >= max(MOS_DROP_MILLI_MIN, by_chance_milli)


def _describe(calls: Calls, route: Route, sums: _Comparison, *, kind: str, window_ms: int) -> Finding:
    (supplier, destination), when = route, describe_window(window_ms)
    actual, usual = sums.actual / sums.count, sums.expected / sums.count
    name = f"to {destination} via {supplier}" if destination else f"via {supplier}"
    if kind == ASR_DROP:
        title = f"Fewer calls {name} are answered"
        text = f"The ASR of {sums.count:,} attempts in {when} was {100 * actual:.0f} %, usually {100 * usual:.0f} %. "
        text += f"Estimated charges for the missing calls: {sums.stake}."
    else:
        title = f"The quality of calls {name} has dropped"
        text = f"The MOS of {sums.count:,} calls in {when} was {actual / 1000:.2f}, usually {usual / 1000:.2f}. "
        text += f"Charges on the route in that time: {sums.stake}."
    return Finding(
        kind=kind,
        partner=supplier,
        subject=destination or "",
        title=title,
        text=text,
        stake=sums.stake.total(calls),
        since_ms=calls.now_ms - window_ms,
        filters={"supplier": supplier, "destination": destination or ""},
    )
