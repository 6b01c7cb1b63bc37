"""Finds customers that spend far more than at their usual peak, in total or on one destination.

With signs of fraud, a much smaller amount is reported. It is compared with the older part of the history, and so is
spending that grows over days, because the newer part may have absorbed it.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.assurance.detectors.findings import (
    AMOUNT,
    CURRENCY,
    CURRENT_MS,
    AlarmFinding,
    Calls,
    Money,
    describe_customer,
)
from ledgerd.carrier.assurance.detectors.fraud_patterns import TITLES
from ledgerd.carrier.assurance.detectors.fraud_signs import LONG_CALL_S, SHARED_EUROS_PER_MINUTE, Evidence, Examiner
from ledgerd.carrier.assurance.detectors.history import Period
from ledgerd.carrier.assurance.detectors.scope_calls import Scope
from ledgerd.rating.periods import format_day

UNUSUAL_SPENDING: Final = "unusual-spending"
WINDOWS_MS: Final = (HOUR_MS, CURRENT_MS, DAY_MS)
EXCESS_EUROS: Final = 100
RELEVANT_EUROS: Final = 25
"""Spending less than this above the peak raises no alarm, even with signs of fraud."""
NEGLIGIBLE_UNITS: Final = 20_000
"""Smaller sums, which are the majority, are not read."""
PEAK_FACTOR: Final = 3
YOUNG_PEAK_FACTOR: Final = 6
"""Applies until the history has ``KNOWN_DAYS``, once it is more than a weekend."""
WORKING_DAY_WITHIN_DAYS: Final = 3
BURST_EUROS: Final = {HOUR_MS: 200, CURRENT_MS: 500, DAY_MS: 1_000}
"""What a customer with little history may spend on a destination whose price could be shared with a fraudster."""
NEWCOMER_BURSTS: Final = 2
"""A customer that is newer than the carrier's history may spend so many times as much on any calls."""
KNOWN_DAYS: Final = 6
OLDER_SHARE: Final = 1 / 3
OLDER_DAYS_MIN: Final = 4
"""The older part of a history is a third of it, but at least so many days or else half."""
REROUTED_SHARE: Final = 0.5
"""A customer may move this share of its peak to a new destination, unless the calls are long or expensive."""
EXPENSIVE_EUROS_PER_MINUTE: Final = 0.25
CURRENT_SHARE_MIN: Final = 1 / 8
"""With less of a day's spending in the current hours, the incident is over."""
_SCOPES: Final = "GROUPING SETS ((customer, destination), (customer), (destination))"


class Spent(NamedTuple):
    """The answered calls of a scope in one window."""

    units: int = 0
    calls: int = 0
    seconds: int = 0

    def costs_at_least(self, units_per_minute: float) -> bool:
        """Return whether the average price reaches another."""
        return 60 * self.units >= units_per_minute * self.seconds


class _Day(NamedTuple):
    until_ms: int
    peaks: Sequence[int]
    """For each of ``WINDOWS_MS``."""


class _Usual(NamedTuple):
    """What a scope spent before a window."""

    days: float
    """The length of its customer's history."""
    peak: int
    older_peak: int
    older_until_ms: int
    newer_excess: int
    """What the newer days spent above ``PEAK_FACTOR`` times the older peak."""


def _read_spending(calls: Calls) -> dict[int, dict[Scope, Spent]]:
    """Return the spending in each window, of the scopes that have spent enough in the longest to raise any alarm."""
    tests = (f"shortest <= {index}" for index in range(len(WINDOWS_MS)))
    sums = (f"[{', '.join(f'sum(if({test}, {name}, 0))::BIGINT' for name in Spent._fields)}]" for test in tests)
    # Calls are first grouped by the shortest window that has them, which is faster than three sums for each.
    rows = calls.query(
        f"""SELECT customer, currency, destination, {", ".join(sums)} FROM (
            SELECT customer, {CURRENCY} AS currency, destination, {calls.shortest_window_sql(WINDOWS_MS)} AS shortest,
                sum({AMOUNT})::BIGINT AS units, count(*) AS calls, sum(seconds)::BIGINT AS seconds
            FROM call WHERE {calls.ended_within(max(WINDOWS_MS))} AND {AMOUNT} > 0 GROUP BY ALL
        ) GROUP BY currency, {_SCOPES} HAVING sum(units) >= {NEGLIGIBLE_UNITS}"""
    )
    recent: dict[int, dict[Scope, Spent]] = {window_ms: {} for window_ms in WINDOWS_MS}
    least_units = {currency: RELEVANT_EUROS * calls.euro(currency) for currency in {row[1] for row in rows}}
    for customer, currency, destination, *windows in rows:
        if windows[-1][0] >= least_units[currency]:
            for spending, (units, *counts) in zip(recent.values(), windows, strict=True):
                if units >= NEGLIGIBLE_UNITS:
                    spending[Scope(customer, currency, destination)] = Spent(units, *counts)
    return recent


class SpendingDetector:
    """Knows each day's peaks. After a week, the highest day is disregarded: it may have been a fraud."""

    def __init__(self, calls: Calls, history: Period) -> None:
        past = calls.source.history_sql("past_spending", history)
        first_calls = f"SELECT customer, min(start_ms + first_after_ms) FROM {past} GROUP BY ROLLUP (customer)"
        self._first_ms: dict[str | None, int] = {
            name: first_ms for name, first_ms in calls.query(first_calls) if first_ms
        }
        self._until_ms = history.until_ms
        self._days = defaultdict[Scope, list[_Day]](list)
        self._examiner = Examiner()
        self._usual: dict[tuple[Scope, int, int], _Usual] = {}
        for day in history.days(math.ceil(self._count_days(None, history.until_ms))):
            for customer, currency, destination, *peaks in calls.query(
                f"""WITH hours AS (
                    SELECT customer, currency, destination, end_hour AS hour, sum(units)::BIGINT AS units
                    FROM {calls.source.history_sql("past_spending", day)} GROUP BY currency, hour, {_SCOPES}
                ), quarters AS (
                    SELECT customer, currency, destination, hour // 6, max(units) AS hourly, sum(units) AS units
                    FROM hours GROUP BY ALL
                ) SELECT customer, currency, destination, max(hourly), max(units), sum(units)
                FROM quarters GROUP BY ALL HAVING sum(units) >= {NEGLIGIBLE_UNITS}"""
            ):
                self._days[Scope(customer, currency, destination)].append(_Day(day.until_ms, tuple(peaks)))

    def _count_days(self, customer: str | None, until_ms: int) -> float:
        return max(0, until_ms - self._first_ms.get(customer, until_ms)) / DAY_MS

    def _usual_before(self, scope: Scope, window_ms: int, now_ms: int) -> _Usual:
        """Return what is usual. For late calls, the history ends earlier, so that they are not their own baseline."""
        until_ms = self._until_ms - DAY_MS * max(0, math.ceil((self._until_ms - now_ms + window_ms) / DAY_MS))
        if (key := (scope, window_ms, until_ms)) not in self._usual:
            days = self._count_days(scope.customer, until_ms)
            index = WINDOWS_MS.index(window_ms)
            peaks = [(day.until_ms, day.peaks[index]) for day in self._days.get(scope, ()) if day.until_ms <= until_ms]
            newer_days = int(max(days / 2, min(days - OLDER_DAYS_MIN, (1 - OLDER_SHARE) * days))) * (days >= KNOWN_DAYS)
            middle_ms = until_ms - newer_days * DAY_MS
            peak = _peak([units for _, units in peaks], days)
            older = min(peak, _peak([units for end_ms, units in peaks if end_ms <= middle_ms], days - newer_days))
            excess = sum(max(0, units - PEAK_FACTOR * older) for end_ms, units in peaks if end_ms > middle_ms)
            self._usual[key] = _Usual(days, peak, older, middle_ms, excess)
        return self._usual[key]

    def find(self, calls: Calls) -> Iterator[AlarmFinding]:
        """Yield each customer's unusual destinations or else its total, and suspect destinations of all customers."""
        recent = _read_spending(calls)
        findings = dict[Scope, AlarmFinding]()
        for window_ms, spending in recent.items():
            raised = dict(self._select_raised(calls, recent, window_ms))
            charges = {
                scope: spent.units
                for scope, spent in raised.items()
                if spent.costs_at_least(SHARED_EUROS_PER_MINUTE * calls.euro(scope.currency))
            }
            evidence = self._examiner.examine(calls, charges, window_ms)
            for scope, spent in raised.items():
                is_large = scope.customer is not None and self._is_large(calls, scope, spending, window_ms)
                if is_large or scope in evidence:
                    own = evidence.get(scope, Evidence())
                    finding = self._judge(calls, scope, spent, window_ms, evidence=own, is_large=is_large)
                    if finding is not None and (scope not in findings or _rank(finding) > _rank(findings[scope])):
                        findings[scope] = finding
        explained = {(scope.customer, each.kind) for scope, each in findings.items() if scope.destination is not None}
        for scope, finding in findings.items():
            kinds = {UNUSUAL_SPENDING} if finding.kind == UNUSUAL_SPENDING else {UNUSUAL_SPENDING, *TITLES}
            if scope.destination is not None or not any((scope.customer, kind) in explained for kind in kinds):
                yield finding

    def _select_raised(
        self, calls: Calls, recent: dict[int, dict[Scope, Spent]], window_ms: int
    ) -> Iterator[tuple[Scope, Spent]]:
        """Yield what is still above the lowest threshold. All customers count together only if each spends little."""
        raised = dict[Scope, Spent]()
        explained = Counter[Scope]()
        for scope, spent in recent[window_ms].items():
            usual = self._usual_before(scope, window_ms, calls.now_ms)
            if spent.units > PEAK_FACTOR * usual.older_peak + RELEVANT_EUROS * calls.euro(scope.currency):
                raised[scope] = spent
                if scope.customer is not None:
                    explained[scope._replace(customer=None)] += spent.units
        for scope, spent in raised.items():
            is_current = recent[CURRENT_MS].get(scope, Spent()).units >= CURRENT_SHARE_MIN * spent.units
            if is_current and 2 * explained[scope] < spent.units:
                yield scope, spent

    def _is_large(self, calls: Calls, scope: Scope, spending: dict[Scope, Spent], window_ms: int) -> bool:
        """Return whether spending is worth an alarm by its size, whatever its cause."""
        spent = spending[scope]
        whole = scope._replace(destination=None)
        euro = calls.euro(scope.currency)
        usual, whole_peak = (self._usual_before(each, window_ms, calls.now_ms) for each in (scope, whole))
        excess = spent.units - EXCESS_EUROS * euro
        if excess <= PEAK_FACTOR * usual.peak:
            return False
        are_long = spent.seconds >= LONG_CALL_S * spent.calls
        if usual.days >= KNOWN_DAYS:
            is_beyond_rerouting = excess > PEAK_FACTOR * usual.peak + REROUTED_SHARE * whole_peak.peak
            are_expensive = spent.costs_at_least(EXPENSIVE_EUROS_PER_MINUTE * euro)
            return are_long or are_expensive or is_beyond_rerouting or scope == whole
        bursts = spent.units / (BURST_EUROS[window_ms] * euro)
        is_most_spending = 2 * spent.units >= spending[whole].units
        is_burst = is_most_spending and bursts >= 1 and spent.costs_at_least(SHARED_EUROS_PER_MINUTE * euro)
        is_newcomer = (
            self._count_days(None, self._until_ms)
            >= self._count_days(scope.customer, self._until_ms) + WORKING_DAY_WITHIN_DAYS
        )
        has_limit = usual.days >= WORKING_DAY_WITHIN_DAYS or (is_newcomer and bursts >= NEWCOMER_BURSTS)
        return are_long or is_burst or (has_limit and excess > YOUNG_PEAK_FACTOR * whole_peak.peak)

    def _judge(
        self, calls: Calls, scope: Scope, spent: Spent, window_ms: int, *, evidence: Evidence, is_large: bool
    ) -> AlarmFinding | None:
        """Return the finding for spending that is large, has signs of fraud, or has grown over days."""
        usual = self._usual_before(scope, window_ms, calls.now_ms)
        excess = usual.newer_excess + spent.units - PEAK_FACTOR * usual.older_peak
        has_grown = window_ms == DAY_MS and usual.newer_excess and excess >= EXCESS_EUROS * calls.euro(scope.currency)
        if not (is_large or evidence.signs or (has_grown and scope.customer is not None)):
            return None
        stake = Money(spent.units, scope.currency)
        peak = Money(usual.peak if is_large else usual.older_peak, scope.currency)
        if not usual.days:
            comparison = "There is no history to compare with."
        elif peak.units < usual.peak:
            before = f"the peak was {peak}" if peak.units else "there were almost no such calls"
            comparison = f"Until {format_day(usual.older_until_ms // DAY_MS)}, {before}."
        else:
            comparison = f"The usual peak is {peak}." if peak.units else "There are usually almost no such calls."
        where = f" to {scope.destination}" if scope.destination else ""
        sender = describe_customer(scope.customer or "")
        text = f"{stake} for {format_count(spent.calls, 'call')}{where} in {calls.describe_window(window_ms)}."
        finding = AlarmFinding(
            kind=UNUSUAL_SPENDING,
            partner=scope.customer or "",
            subject=scope.destination or "",
            title=f"Unusual spending by {sender}",
            text=f"{text} {comparison}" + (f" Signs of fraud: {'; '.join(evidence.signs)}." if evidence.signs else ""),
            stake=stake,
            since_ms=calls.now_ms - window_ms,
            filters={"customer": scope.customer or "", "destination": scope.destination or ""},
            signs=evidence.signs,
        )
        if not evidence.signs and window_ms == DAY_MS:
            # Otherwise a lasting change would be reported again each morning.
            return replace(finding, known_from_ms=finding.since_ms if is_large else usual.older_until_ms)
        if is_large:
            return finding
        origin = "" if scope.customer is None else f" from {sender}"
        return replace(finding, kind=evidence.kind, title=f"{TITLES[evidence.kind]} in traffic{origin}{where}")


def _peak(peaks: Sequence[int], days: float) -> int:
    highest, second, *_ = sorted([*peaks, 0, 0], reverse=True)
    return second if days > KNOWN_DAYS + 1 else highest


def _rank(finding: AlarmFinding) -> tuple[bool, bool, int]:
    """Order the findings of one scope: a sudden large amount, then evidence, then the amount."""
    return finding.kind == UNUSUAL_SPENDING and not finding.known_from_ms, bool(finding.signs), finding.stake.units
