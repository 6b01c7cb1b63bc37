"""Feeds the fraud detector from CDRs. The table has no numbers, so the customer is the caller, and a prefix the callee.

A wholesale customer's traffic varies far more than a subscriber's, so a pattern must also exceed the customer's peaks.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.calls.fraud.baseline import BASELINE_MS
from ledgerd.calls.fraud.countries import BLOCK_DIGITS, country_code_of
from ledgerd.calls.fraud.detector_types import Finding as Pattern
from ledgerd.calls.fraud.detector_types import PastCalls
from ledgerd.calls.fraud.false_answers import FALSE_ANSWERS, QUICK_ANSWER_MS
from ledgerd.calls.fraud.fraud_detector import FraudDetector
from ledgerd.calls.fraud.irsf import DEAR_NUMBERS, LONG_CALLS
from ledgerd.calls.fraud.robocalls import COLD_CALLS
from ledgerd.calls.fraud.wangiri import CALL_BACKS
from ledgerd.traffic.alarms.findings import AMOUNT, CURRENCY, CURRENT_MS, END, Amounts, Calls, Finding, describe_window
from ledgerd.traffic.alarms.history import Period
from ledgerd.traffic.alarms.silence import TrunkHistory
from ledgerd.traffic.alarms.spending import PEAK_FACTOR, RecentSpending, Scope, SpendingDetector, Spent

TITLES: Final = {
    DEAR_NUMBERS: "Possible revenue share fraud",
    LONG_CALLS: "Unusually long calls",
    CALL_BACKS: "Possible call-back fraud",
    COLD_CALLS: "Possible robocalls",
    FALSE_ANSWERS: "Possible false answers",
}
FEED_MS: Final = 2 * HOUR_MS
"""A call is fed if its CDR arrives within this time."""
EXCESS_EUROS: Final = 40
FALSE_ANSWER_FACTOR: Final = 1.4
_IS_FED: Final = "NOT is_failover AND prefix != ''"
_RING_MS: Final = "greatest(span_ms - 1000 * seconds::BIGINT, 1)"


class FraudFeed:
    """Teaches a detector the history as sums, and then passes it each call once, although rows may be replaced."""

    def __init__(self, calls: Calls, history: Period, home: str) -> None:
        """home: the carrier's country code; if empty, all calls count as international."""
        now_ms = calls.now_ms
        past = (
            f"call WHERE start_ms BETWEEN {history.from_ms} AND {now_ms} AND {END} < {now_ms - FEED_MS} AND {_IS_FED}"
        )
        weighted = f"(SELECT *, exp((start_ms - {now_ms}) / {BASELINE_MS}) AS weight FROM {past})"
        hours = dict(calls.query(f"SELECT start_ms - start_ms % {HOUR_MS}, sum(weight) FROM {weighted} GROUP BY ALL"))
        sums = calls.query(
            f"""SELECT customer, left(prefix, if(prefix LIKE '1%', 4, 3)), sum(weight), sum(weight * sign(seconds)),
                sum(weight * (seconds > 0 AND {_RING_MS} < {QUICK_ANSWER_MS})::INTEGER), sum(weight * seconds * 1000)
            FROM {weighted} GROUP BY ALL"""
        )
        callers = calls.query(
            f"""SELECT prefix, approx_count_distinct(hash(customer, start_ms // {DAY_MS})) * avg(weight) AS callers
            FROM {weighted} WHERE seconds > 0 GROUP BY ALL ORDER BY callers"""
        )
        self._detector = FraudDetector(home, began_ms=min(hours, default=now_ms))
        self._detector.learn(hours, map(PastCalls._make, sums), dict(callers), now_ms)
        self._fed = defaultdict[int, dict[int, int]](dict)
        """The calls that were fed, by the minute in which they ended."""
        self._versions: dict[int, int] = {}

    def find(
        self,
        calls: Calls,
        recent: RecentSpending,
        spending: SpendingDetector,
        trunks: TrunkHistory,
        *,
        reported: Sequence[Finding],
    ) -> Iterator[Finding]:
        """Feed the new calls, and yield the patterns that ``reported`` spending does not explain."""
        patterns: dict[tuple[str, str, str], tuple[Pattern, Scope]] = {}
        for customer, currency, destination, prefix, start_ms, ring_ms, end_ms in self._take_new_calls(calls):
            callee, answered_ms = prefix + "0" * BLOCK_DIGITS, ring_ms and start_ms + ring_ms
            for pattern in self._detector.on_call_recorded(
                customer, callee, begun_ms=start_ms, answered_ms=answered_ms, ended_ms=end_ms
            ):
                key = pattern.kind, pattern.caller, country_code_of(pattern.callees)
                patterns[key] = pattern, Scope(customer, currency or "", destination)
        for (kind, customer, country), (pattern, scope) in patterns.items():
            is_explained = any(
                each.partner == customer if customer else each.subject == scope.destination for each in reported
            )
            if is_explained or (kind == LONG_CALLS and (DEAR_NUMBERS, customer, country) in patterns):
                continue
            if kind == COLD_CALLS:
                is_unusual = pattern.seen > PEAK_FACTOR * trunks.peak_half_hour(customer)
            elif customer:
                limit = PEAK_FACTOR * spending.peak(scope, CURRENT_MS) + EXCESS_EUROS * calls.euro(scope.currency)
                is_unusual = recent[CURRENT_MS].get(scope, Spent()).units > limit
            else:
                is_unusual = pattern.seen > FALSE_ANSWER_FACTOR * pattern.usual
            if is_unusual and (not customer or spending.is_known(customer)):
                yield describe_pattern(calls, kind, pattern.why, customer=customer, country=country)

    def _take_new_calls(self, calls: Calls) -> Iterator[list[Any]]:
        """Yield the calls that were not fed yet, in the order of their ends."""
        minute, identity = f"{END} // {MINUTE_MS}", "hash(customer, start_ms, span_ms)"
        source = f"call WHERE {calls.ended_within(FEED_MS + calls.now_ms % MINUTE_MS)} AND {_IS_FED}"
        versions = dict(calls.query(f"SELECT {minute}, sum({identity}) FROM {source} GROUP BY ALL"))
        changed = [str(key) for key, version in versions.items() if version != self._versions.get(key)]
        rows = calls.query(
            f"""SELECT {minute}, {identity}, customer, {CURRENCY}, destination, prefix, start_ms,
                sign(seconds) * {_RING_MS}, {END}
            FROM {source} AND {minute} IN ({", ".join(changed) or "NULL"}) ORDER BY {END}"""
        )
        self._versions, self._fed = versions, defaultdict(dict, {key: self._fed[key] for key in versions})
        present = defaultdict[int, int](int)
        for key, call_id, *call in rows:
            present[call_id] += 1
            fed = self._fed[key]
            if present[call_id] > fed.get(call_id, 0):
                fed[call_id] = present[call_id]
                yield call


def describe_pattern(calls: Calls, kind: str, why: str, *, customer: str, country: str) -> Finding:
    """Return a fraud pattern with the recent charges of its customer and country code, either of which may be empty."""
    stake = Amounts()
    if customer or country:
        calls.load_recent()
        for currency, units in calls.query(
            f"""SELECT {CURRENCY}, sum({AMOUNT}) FROM call
            WHERE {calls.ended_within(CURRENT_MS)} AND ? IN ('', customer) AND starts_with(prefix, ?) GROUP BY ALL""",
            customer,
            country,
        ):
            stake.add(currency, units)
    scope = (customer and f" from {customer}") + (country and f" to +{country}")
    charges = f"Charges for all calls{scope} in {describe_window(CURRENT_MS)}: {stake}."
    return Finding(
        kind=kind,
        partner=customer,
        subject=country and f"+{country}",
        title=TITLES[kind] + (scope and f" in traffic{scope}"),
        text=f"{why}. {charges if stake else 'The charges are not known.'}",
        stake=stake.total(calls),
        since_ms=calls.now_ms - CURRENT_MS,
        filters={"customer": customer, "prefix": country},
        incident="" if customer else country,
    )
