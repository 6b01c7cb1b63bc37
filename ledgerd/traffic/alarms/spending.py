"""Finds customers that spend far more than at their usual peak, in total or on one destination."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.runtime.count_format import format_count
from ledgerd.traffic.alarms.findings import (
    AMOUNT,
    CURRENCY,
    CURRENT_MS,
    END,
    Calls,
    Finding,
    Money,
    describe_customer,
    describe_window,
)
from ledgerd.traffic.alarms.history import Period

UNUSUAL_SPENDING: Final = "unusual-spending"
WINDOWS_MS: Final = (HOUR_MS, CURRENT_MS, DAY_MS)
EXCESS_EUROS: Final = 100
RELEVANT_EUROS: Final = 40
"""Spending less than this above the peak raises no alarm, even with a fraud pattern."""
NEGLIGIBLE_UNITS: Final = 20_000
"""Smaller sums, which are the majority, are not read."""
PEAK_FACTOR: Final = 3
YOUNG_PEAK_FACTOR: Final = 6
"""Applies until the history has ``KNOWN_DAYS``, once it is more than a weekend."""
WORKING_DAY_WITHIN_DAYS: Final = 3
BURST_EUROS: Final = {HOUR_MS: 200, CURRENT_MS: 500, DAY_MS: 1_000}
"""What a customer with little history may spend on expensive calls."""
KNOWN_DAYS: Final = 6
REROUTED_SHARE: Final = 0.5
"""A customer may move this share of its peak to a new destination, unless the calls look like fraud."""
LONG_CALL_S: Final = 12 * 60
EXPENSIVE_EUROS_PER_MINUTE: Final = 0.25
CURRENT_SHARE_MIN: Final = 1 / 8
"""With less of a day's spending in the current hours, the incident is over."""


class Scope(NamedTuple):
    """A customer's calls in one currency."""

    customer: str
    currency: str
    destination: str | None = None
    """None: all destinations."""


class Spent(NamedTuple):
    """The answered calls of a scope in one window."""

    units: int = 0
    calls: int = 0
    seconds: int = 0


RecentSpending = dict[int, dict[Scope, Spent]]
"""By the length of the window."""


def read_spending(calls: Calls) -> RecentSpending:
    """Return the spending in each window, of the scopes that have spent enough in the longest to raise any alarm."""
    tests = [f"end_ms >= {calls.now_ms - window_ms}" for window_ms in WINDOWS_MS]
    sums = (f"[{', '.join(f'sum({name}) FILTER ({test})' for name in Spent._fields)}]" for test in tests)
    # Calls are first grouped by the shortest window that has them, which is faster than three sums for each.
    limits = " ".join(f"WHEN {END} >= {calls.now_ms - each} THEN {calls.now_ms - each}" for each in WINDOWS_MS)
    rows = calls.query(
        f"""SELECT customer, currency, destination, {", ".join(sums)} FROM (
            SELECT customer, {CURRENCY} AS currency, destination, CASE {limits} END AS end_ms,
                sum({AMOUNT})::BIGINT AS units, count(*) AS calls, sum(seconds)::BIGINT AS seconds
            FROM call WHERE {calls.ended_within(max(WINDOWS_MS))} AND {AMOUNT} > 0 GROUP BY ALL
        ) GROUP BY customer, currency, ROLLUP (destination) HAVING sum(units) >= {NEGLIGIBLE_UNITS}"""
    )
    recent: RecentSpending = {window_ms: {} for window_ms in WINDOWS_MS}
    least_units = {currency: RELEVANT_EUROS * calls.euro(currency) for currency in {row[1] for row in rows}}
    for customer, currency, destination, *windows in rows:
        if windows[-1][0] >= least_units[currency]:
            for spending, (units, *counts) in zip(recent.values(), windows, strict=True):
                if (units or 0) >= NEGLIGIBLE_UNITS:
                    spending[Scope(customer, currency, destination)] = Spent(units, *counts)
    return recent


class SpendingDetector:
    """Knows each customer's peaks. After a week, the highest day is disregarded: it may have been a fraud."""

    def __init__(self, calls: Calls, history: Period) -> None:
        past = calls.source.history_sql("past_spending", history)
        first_calls = f"SELECT customer, min(start_ms + first_after_ms) FROM {past} GROUP BY 1"
        self._days: dict[str, float] = {
            name: (history.until_ms - first_ms) / DAY_MS for name, first_ms in calls.query(first_calls)
        }
        self._highest: dict[int, dict[Scope, list[int]]] = {window_ms: {} for window_ms in WINDOWS_MS}
        """The peaks of the two highest days, the higher first."""
        for day in history.days(math.ceil(max(self._days.values(), default=0))):
            for customer, currency, destination, *peaks in calls.query(
                f"""WITH hours AS (
                    SELECT customer, currency, destination, end_hour AS hour, sum(units)::BIGINT AS units
                    FROM {calls.source.history_sql("past_spending", day)}
                    GROUP BY customer, currency, hour, ROLLUP (destination)
                ), quarters AS (
                    SELECT customer, currency, destination, hour // 6, max(units) AS hourly, sum(units) AS units
                    FROM hours GROUP BY ALL
                ) SELECT customer, currency, destination, max(hourly), max(units), sum(units)
                FROM quarters GROUP BY ALL HAVING sum(units) >= {NEGLIGIBLE_UNITS}"""
            ):
                scope = Scope(customer, currency, destination)
                for highest, peak in zip(self._highest.values(), peaks, strict=True):
                    highest[scope] = sorted([peak, *highest.get(scope, [0])], reverse=True)[:2]

    def is_known(self, customer: str) -> bool:
        """Return whether a customer's history covers about a week."""
        return self._days.get(customer, 0) >= KNOWN_DAYS

    def peak(self, scope: Scope, window_ms: int) -> int:
        """Return the most that is usually spent in a window."""
        highest, second = self._highest[window_ms].get(scope, (0, 0))
        return second if self._days.get(scope.customer, 0) > KNOWN_DAYS + 1 else highest

    def find(self, calls: Calls, recent: RecentSpending) -> Iterator[Finding]:
        """Yield the unusual destinations of each customer, or else its total if that is unusual."""
        unusual: dict[Scope, int] = {}
        for window_ms, spending in recent.items():
            for scope, spent in spending.items():
                is_current = recent[CURRENT_MS].get(scope, Spent()).units >= CURRENT_SHARE_MIN * spent.units
                if is_current and self._is_unusual(scope, spending, window_ms, calls.euro(scope.currency)):
                    shorter = recent[unusual[scope]][scope] if scope in unusual else Spent()
                    if spent.units > shorter.units:
                        unusual[scope] = window_ms
        explained = {scope.customer for scope in unusual if scope.destination is not None}
        for scope, window_ms in unusual.items():
            if scope.destination is not None or scope.customer not in explained:
                yield self._describe(scope, recent[window_ms][scope], window_ms, calls.now_ms)

    def _is_unusual(self, scope: Scope, spending: dict[Scope, Spent], window_ms: int, euro: float) -> bool:
        spent, peak, whole = spending[scope], self.peak(scope, window_ms), scope._replace(destination=None)
        excess = spent.units - EXCESS_EUROS * euro
        if excess <= PEAK_FACTOR * peak:
            return False
        are_long = spent.seconds >= LONG_CALL_S * spent.calls
        are_expensive = 60 * spent.units >= EXPENSIVE_EUROS_PER_MINUTE * euro * spent.seconds
        if self.is_known(scope.customer):
            is_beyond_rerouting = excess > PEAK_FACTOR * peak + REROUTED_SHARE * self.peak(whole, window_ms)
            return are_long or are_expensive or is_beyond_rerouting or scope == whole
        is_most_spending = 2 * spent.units >= spending[whole].units
        is_burst = is_most_spending and spent.units >= BURST_EUROS[window_ms] * euro
        has_working_day = self._days.get(scope.customer, 0) >= WORKING_DAY_WITHIN_DAYS
        is_far_above_peak = has_working_day and excess > YOUNG_PEAK_FACTOR * self.peak(whole, window_ms)
        return are_long or (are_expensive and is_burst) or is_far_above_peak

    def _describe(self, scope: Scope, spent: Spent, window_ms: int, now_ms: int) -> Finding:
        stake, peak = Money(spent.units, scope.currency), Money(self.peak(scope, window_ms), scope.currency)
        where = f" to {scope.destination}" if scope.destination else ""
        if scope.customer not in self._days:
            usual = "There is no history to compare with, but the calls are long or expensive."
        else:
            usual = f"The usual peak is {peak}." if peak.units else "There are usually almost no such calls."
        return Finding(
            kind=UNUSUAL_SPENDING,
            partner=scope.customer,
            subject=scope.destination or "",
            title=f"Unusual spending by {describe_customer(scope.customer)}",
            text=f"{stake} for {format_count(spent.calls, 'call')}{where} in {describe_window(window_ms)}. {usual}",
            stake=stake,
            since_ms=now_ms - window_ms,
            filters={"customer": scope.customer, "destination": scope.destination or ""},
        )
