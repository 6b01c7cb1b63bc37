"""Feeds the fraud detector from CDRs. The table has no numbers, so the customer is the caller, and a prefix the callee.

A wholesale customer's traffic varies far more than a subscriber's, so a pattern must also exceed the customer's peaks.
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.calls.fraud.countries import BLOCK_DIGITS, country_code_of
from ledgerd.calls.fraud.detector_types import Finding as Pattern
from ledgerd.calls.fraud.detector_types import PastCalls
from ledgerd.calls.fraud.false_answers import FALSE_ANSWERS
from ledgerd.calls.fraud.fraud_detector import FraudDetector
from ledgerd.calls.fraud.irsf import DEAR_NUMBERS, LONG_CALLS
from ledgerd.calls.fraud.robocalls import COLD_CALLS
from ledgerd.calls.fraud.wangiri import CALL_BACKS
from ledgerd.traffic.alarms.findings import AMOUNT, CURRENCY, CURRENT_MS, END, Amounts, Calls, Finding, describe_window
from ledgerd.traffic.alarms.history import Period
from ledgerd.traffic.alarms.history_sums import IS_FED, RING_MS, weight_sql
from ledgerd.traffic.alarms.silence import TrunkHistory
from ledgerd.traffic.alarms.spending import PEAK_FACTOR, RELEVANT_EUROS, RecentSpending, Scope, SpendingDetector, Spent

TITLES: Final = {
    DEAR_NUMBERS: "Possible revenue share fraud",
    LONG_CALLS: "Unusually long calls",
    CALL_BACKS: "Possible call-back fraud",
    COLD_CALLS: "Possible robocalls",
    FALSE_ANSWERS: "Possible false answers",
}
FEED_MS: Final = 2 * HOUR_MS
"""A call is fed if its CDR arrives within this time."""
FALSE_ANSWER_FACTOR: Final = 1.4
SLICE_MS: Final = 10_000
"""New calls are looked for among those that ended in the same slice of time."""
STEP_CALLS: Final = 30_000
"""About so many calls are in memory at once."""
_SLICE: Final = f"{END} // {SLICE_MS}"
_IDENTITY: Final = "hash(customer, start_ms, span_ms)"


class FraudFeed:
    """Teaches a detector the history as sums, and then passes it each call once, although rows may be replaced."""

    def __init__(self, calls: Calls, history: Period, home: str) -> None:
        """home: the carrier's country code; if empty, all calls count as international."""
        now_ms, weight = calls.now_ms, weight_sql(calls.now_ms)

        def read(table: str, keys: str, *names: str) -> Sequence[Any]:
            past = calls.source.history_sql(table, Period(history.from_ms, now_ms), f"{END} < {now_ms - FEED_MS}")
            sums = ", ".join(f"sum({name} * {weight})" for name in names)
            return calls.query(f"SELECT {keys}, {sums} FROM {past} GROUP BY ALL ORDER BY sum({names[0]} * {weight})")

        hours, callers = dict(read("past_hours", "start_ms", "calls")), read("past_callers", "prefix", "callers")
        sums = read("past_countries", "customer, code", *PastCalls._fields[2:])
        self._detector = FraudDetector(home, began_ms=min(hours, default=now_ms))
        self._detector.learn(hours, map(PastCalls._make, sums), dict(callers), now_ms)
        self._fed: dict[int, array[int]] = {}
        """The identities of the calls that were fed, by the slice in which they ended."""
        self._versions: dict[int, int] = {}
        self._patterns: dict[tuple[str, str, str], tuple[Pattern, Scope]] = {}
        """Those found since the last check, by kind, customer and country."""

    def feed(self, calls: Calls) -> None:
        """Pass the detector the new calls."""
        for customer, currency, destination, prefix, start_ms, ring_ms, end_ms in self._take_new_calls(calls):
            callee, answered_ms = prefix + "0" * BLOCK_DIGITS, ring_ms and start_ms + ring_ms
            for pattern in self._detector.on_call_recorded(
                customer, callee, begun_ms=start_ms, answered_ms=answered_ms, ended_ms=end_ms
            ):
                key = pattern.kind, pattern.caller, country_code_of(pattern.callees)
                self._patterns[key] = pattern, Scope(customer, currency or "", destination)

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
        self.feed(calls)
        patterns, self._patterns = self._patterns, {}
        for (kind, customer, country), (pattern, scope) in patterns.items():
            is_explained = any(
                each.partner == customer if customer else each.subject == scope.destination for each in reported
            )
            if is_explained or (kind == LONG_CALLS and (DEAR_NUMBERS, customer, country) in patterns):
                continue
            if kind == COLD_CALLS:
                is_unusual = pattern.seen > PEAK_FACTOR * trunks.peak_half_hour(customer)
            elif customer:
                limit = PEAK_FACTOR * spending.peak(scope, CURRENT_MS) + RELEVANT_EUROS * calls.euro(scope.currency)
                is_unusual = recent[CURRENT_MS].get(scope, Spent()).units > limit
            else:
                is_unusual = pattern.seen > FALSE_ANSWER_FACTOR * pattern.usual
            if is_unusual and (not customer or spending.is_known(customer)):
                yield describe_pattern(calls, kind, pattern.why, customer=customer, country=country)

    def _take_new_calls(self, calls: Calls) -> Iterator[list[Any]]:
        """Yield the calls that were not fed yet, in the order of their ends."""
        source = f"call WHERE {calls.ended_within(FEED_MS + calls.now_ms % MINUTE_MS)} AND {IS_FED}"
        slices = calls.query(f"SELECT {_SLICE}, sum({_IDENTITY}), count(*), min(start_ms) FROM {source} GROUP BY 1")
        self._fed = {key: self._fed.get(key) or array("Q") for key, *_ in slices}
        self._versions = {key: self._versions.get(key, 0) for key in self._fed}
        changed = sorted((row for row in slices if row[1] != self._versions[row[0]]), reverse=True)
        while changed:
            versions, size, from_ms = {}, 0, calls.now_ms
            while changed and size < STEP_CALLS:
                key, versions[key], count, first_ms = changed.pop()
                size, from_ms = size + count, min(from_ms, first_ms)
            span = Period(from_ms, (max(versions) + 1) * SLICE_MS).condition
            yield from self._take_slices(calls, f"{source} AND {span} AND {_SLICE} IN ({_listed(versions)})")
            self._versions |= versions

    def _take_slices(self, calls: Calls, source: str) -> Iterator[list[Any]]:
        """Yield the new calls of some slices. Several calls may have the same identity."""
        wanted: dict[int, int] = {}
        for key, identities in calls.query(f"SELECT {_SLICE}, list({_IDENTITY}) FROM {source} GROUP BY 1"):
            fed = Counter(self._fed[key])
            for identity, count in Counter(identities).items() - fed.items():
                wanted[identity] = count - fed.get(identity, 0)
        if not wanted:
            return
        rows = calls.query(
            f"""SELECT {_IDENTITY}, customer, {CURRENCY}, destination, prefix, start_ms,
                sign(seconds) * {RING_MS}, {END}
            FROM {source} AND {_IDENTITY} IN (SELECT unnest(string_split(?, ','))::UBIGINT) ORDER BY {END}""",
            _listed(wanted),
        )
        for identity, *call in rows:
            if wanted[identity] > 0:
                wanted[identity] -= 1
                self._fed[call[-1] // SLICE_MS].append(identity)
                yield call


def _listed(numbers: Iterable[int]) -> str:
    return ",".join(map(str, numbers))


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
