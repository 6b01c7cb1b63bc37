"""Looks for evidence that calls were made to earn a share of their price, rather than to reach people.

People call many number ranges, often in vain, and talk for very different times. No single sign is evidence: a
conference bridge answers every call, and a family talks for long. A range is a block of 10,000 numbers.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.billing.sums.account_calls import text_sql
from ledgerd.calls.fraud.irsf import DEAR_NUMBERS, LONG_CALLS
from ledgerd.calls.fraud.wangiri import CALL_BACKS
from ledgerd.runtime.count_format import format_count
from ledgerd.traffic.alarms.findings import AMOUNT, CURRENCY, END, Calls

FRAUD_KINDS: Final = frozenset({DEAR_NUMBERS, LONG_CALLS, CALL_BACKS})
SHARED_EUROS_PER_MINUTE: Final = 0.08
"""Cheaper calls leave a fraudster too little to share."""
ANSWERED_MIN: Final = 8
RANGE_CALLS_MIN: Final = 4
RANGE_SHARE_MIN: Final = 1 / 25
BUSY_SHARE_MIN: Final = 0.6
"""Of the charges, in the ranges that each have ``RANGE_CALLS_MIN`` and ``RANGE_SHARE_MIN``."""
MACHINE_ASR_MIN: Final = 0.75
PEOPLE_ASR_MAX: Final = 0.65
LONG_CALL_S: Final = 12 * 60
CALL_BACK_S_MAX: Final = 2 * 60
EQUAL_SPREAD_MAX: Final = 0.15
"""The standard deviation of the durations, as a share of their mean."""
MEETING_CALL_S_MIN: Final = 10 * 60
MEETING_CALLS_MIN: Final = 5
MEETING_END_SHARE: Final = 0.2
"""A meeting ends in a minute in which this share of its half hour's calls end."""
MEETING_JOINING_S: Final = 2 * 60
"""Its people join over more than this time, whereas a machine's lines begin and end together."""
MEETING_SHARE_MIN: Final = 0.4
KEPT_CHANGE_SHARE: Final = 0.15
KEPT_WINDOW_SHARE: Final = 0.25
_HALF_HOUR_MINUTES: Final = 30


class Scope(NamedTuple):
    """Calls in one currency. None stands for all customers, or for all destinations."""

    customer: str | None
    currency: str
    destination: str | None = None


class Evidence(NamedTuple):
    """The signs of fraud, as phrases, and the kind of alarm that they suggest. Empty if they are too few."""

    signs: tuple[str, ...] = ()
    kind: str = ""


class _Range(NamedTuple):
    block: int | None
    """None for unknown ranges, and for all that have too few calls to be busy."""
    attempts: int
    units: int
    answered: Sequence[tuple[int, int]]
    """The minute in which each call ended, and its seconds."""


class _Examined(NamedTuple):
    at_ms: int
    units: int
    evidence: Evidence


class Examiner:
    """Keeps evidence until its calls have changed noticeably, because reading it costs more than a check."""

    def __init__(self) -> None:
        self._known: dict[tuple[Scope, int], _Examined] = {}

    def examine(self, calls: Calls, charges: Mapping[Scope, int], window_ms: int) -> dict[Scope, Evidence]:
        """Return the evidence for some scopes, given their charges in a window."""

        def is_known(scope: Scope) -> bool:
            known = self._known.get((scope, window_ms))
            if known is None or abs(calls.now_ms - known.at_ms) > KEPT_WINDOW_SHARE * window_ms:
                return False
            return abs(charges[scope] - known.units) <= KEPT_CHANGE_SHARE * known.units

        if unknown := [scope for scope in charges if not is_known(scope)]:
            for scope, evidence in zip(unknown, _read_evidence(calls, unknown, window_ms), strict=True):
                self._known[scope, window_ms] = _Examined(calls.now_ms, charges[scope], evidence)
        return {scope: self._known[scope, window_ms].evidence for scope in charges}


def _read_evidence(calls: Calls, scopes: Sequence[Scope], window_ms: int) -> list[Evidence]:
    ((has_failed_calls,),) = calls.query(
        f"SELECT count(*) > 0 FROM call WHERE start_ms > {calls.now_ms - DAY_MS} AND seconds = 0 AND NOT is_failover"
    )
    wanted = defaultdict[tuple[str, ...], list[str]](list)
    for index, scope in enumerate(scopes):
        keys = tuple(name for name in ("customer", "destination") if getattr(scope, name) is not None)
        wanted[keys].append(f"({index}, {', '.join(text_sql(getattr(scope, name)) for name in ('currency', *keys))})")
    joined = " UNION ALL BY NAME ".join(
        f"""FROM recent JOIN (VALUES {", ".join(rows)}) wanted (index, currency, {", ".join(keys)})
        USING ({", ".join(keys)})"""
        for keys, rows in wanted.items()
    )
    ranges = defaultdict[int, list[_Range]](list)
    # Unanswered calls may have no currency, so they count for each.
    for index, block, attempts, units, seconds, end_minutes in calls.query(
        f"""WITH recent AS NOT MATERIALIZED (
            SELECT customer, destination, block, seconds, {AMOUNT} AS units, {CURRENCY} AS charged_in,
                {END} // {MINUTE_MS} AS end_minute
            FROM call WHERE {calls.ended_within(window_ms)} AND NOT is_failover
        ), scoped AS MATERIALIZED (
            SELECT index, block, units, seconds, end_minute FROM ({joined}) WHERE seconds = 0 OR charged_in = currency
        ), frequent AS (
            SELECT index, block FROM scoped WHERE seconds > 0 GROUP BY ALL HAVING count(*) >= {RANGE_CALLS_MIN}
        ) SELECT index, frequent.block, count(*), sum(units),
            list(seconds) FILTER (seconds > 0), list(end_minute) FILTER (seconds > 0)
        FROM scoped LEFT JOIN frequent USING (index, block) GROUP BY ALL"""
    ):
        answered = list(zip(end_minutes or (), seconds or (), strict=True))
        ranges[index].append(_Range(block, attempts, units, answered))
    return [_weigh(ranges[index], has_failed_calls=has_failed_calls) for index in range(len(scopes))]


def _weigh(ranges: Sequence[_Range], *, has_failed_calls: bool) -> Evidence:
    """Return the evidence. Without CDRs of failed calls, the answer ratio is none."""
    units, by_block = sum(each.units for each in ranges), [each for each in ranges if each.block is not None]
    busy = [
        each for each in by_block if len(each.answered) >= RANGE_CALLS_MIN and each.units >= RANGE_SHARE_MIN * units
    ]
    busy_share = sum(each.units for each in busy) / max(units, 1)
    is_concentrated = busy_share >= BUSY_SHARE_MIN
    # Real calls to the same destination would hide the signs of those to the busy ranges.
    examined = busy if is_concentrated else ranges
    seconds = [duration for each in examined for _, duration in each.answered]
    if len(seconds) < ANSWERED_MIN:
        return Evidence()
    asr, mean_s = len(seconds) / sum(each.attempts for each in examined), sum(seconds) / len(seconds)
    are_equal = math.dist(seconds, [mean_s] * len(seconds)) <= EQUAL_SPREAD_MAX * mean_s * math.sqrt(len(seconds))
    tests = {
        f"{100 * busy_share:.0f} % of the charges are for {format_count(len(busy), 'number range')}": is_concentrated,
        f"{100 * asr:.0f} % of the calls were answered": has_failed_calls and asr >= MACHINE_ASR_MIN,
        f"the calls last {mean_s / 60:.0f} minutes on average": mean_s >= LONG_CALL_S,
        "their durations are nearly equal": are_equal,
    }
    signs = tuple(phrase for phrase, applies in tests.items() if applies)
    is_meeting = is_concentrated and mean_s >= MEETING_CALL_S_MIN and _end_together(busy)
    if len(signs) < (3 if asr <= PEOPLE_ASR_MAX else 2) or is_meeting:
        return Evidence()
    return Evidence(signs, CALL_BACKS if mean_s <= CALL_BACK_S_MAX else DEAR_NUMBERS if is_concentrated else LONG_CALLS)


def _end_together(ranges: Sequence[_Range]) -> bool:
    """Return whether calls end at the same times although they began at different ones, as those of a meeting do."""
    ends = [call for each in ranges for call in each.answered]
    crowds = defaultdict[int, list[int]](list)
    for minute, seconds in ends:
        crowds[minute].append(seconds)
    by_half_hour = Counter(minute // _HALF_HOUR_MINUTES for minute, _ in ends)
    together = sum(
        len(crowd)
        for minute, crowd in crowds.items()
        if len(crowd) >= max(MEETING_CALLS_MIN, by_half_hour[minute // _HALF_HOUR_MINUTES] * MEETING_END_SHARE)
        if max(crowd) - min(crowd) > MEETING_JOINING_S
    )
    return together >= MEETING_SHARE_MIN * len(ends)
