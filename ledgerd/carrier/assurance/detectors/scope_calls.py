"""Reads what the signs of fraud need to know about the recent calls of many scopes at once.

A busy carrier has millions of calls in a window, so they are summed in the database. A range is a block of 10,000
numbers.
"""

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.assurance.detectors.findings import AMOUNT, CURRENCY, END, Calls

RANGE_CALLS_MIN: Final = 4
RANGE_SHARE_MIN: Final = 1 / 25
"""A range is *busy* if it has ``RANGE_CALLS_MIN`` answered calls of a scope, and this share of its charges."""
_WANTED_TYPE: Final = '[{"number": "INTEGER", "customer": "TEXT", "currency": "TEXT", "destination": "TEXT"}]'
_RANGES: Final = f"""ranges AS MATERIALIZED (
        SELECT number, block, count(*) AS attempts, sum(units)::BIGINT AS units, count_if(seconds > 0) AS answered,
            sum(seconds)::BIGINT AS seconds, sum(seconds * seconds)::BIGINT AS squared_seconds
        FROM scoped GROUP BY number, block
    ), totals AS MATERIALIZED (
        SELECT number, sum(COLUMNS(* EXCLUDE (number, block))) FROM ranges GROUP BY number
    ), busy AS (
        SELECT ranges.* FROM ranges JOIN totals USING (number) WHERE block IS NOT NULL
            AND ranges.answered >= {RANGE_CALLS_MIN} AND ranges.units >= {RANGE_SHARE_MIN}::DOUBLE * totals.units
    )"""


class Scope(NamedTuple):
    """Calls in one currency. None stands for all customers, or for all destinations."""

    customer: str | None
    currency: str
    destination: str | None = None


class Totals(NamedTuple):
    """The sums of some attempts."""

    attempts: int
    units: int
    answered: int
    seconds: int
    squared_seconds: int


class ScopeSums(NamedTuple):
    """The sums of all attempts of a scope, and of those to its busy ranges."""

    whole: Totals
    busy: Totals
    busy_ranges: int


class Answer(NamedTuple):
    """An answered call."""

    end_minute: int
    seconds: int


def read_sums(calls: Calls, scopes: Sequence[Scope], window_ms: int) -> dict[Scope, ScopeSums]:
    """Return the sums of those scopes that have attempts in a window."""
    whole = ", ".join(f"totals.{name}" for name in Totals._fields)
    busy = ", ".join(f"coalesce(sum(busy.{name}), 0)" for name in Totals._fields)
    query = f"SELECT number, [{whole}], [{busy}], count(block) FROM totals LEFT JOIN busy USING (number) GROUP BY 1, 2"
    return {
        scopes[number]: ScopeSums(Totals(*of_all), Totals(*of_busy), ranges)
        for number, of_all, of_busy, ranges in _query(calls, scopes, window_ms, query)
    }


def read_busy_answers(calls: Calls, scopes: Sequence[Scope], window_ms: int) -> dict[Scope, list[Answer]]:
    """Return the answered calls to the busy ranges of some scopes."""
    query = """SELECT number, list([end_minute, seconds]) FROM scoped SEMI JOIN busy USING (number, block)
        WHERE seconds > 0 GROUP BY number"""
    rows = _query(calls, scopes, window_ms, query)
    return {scopes[number]: list(map(Answer._make, answers)) for number, answers in rows}


def _query(calls: Calls, scopes: Sequence[Scope], window_ms: int, query: str) -> Sequence[Any]:
    """Run a query of ``scoped``, which has each attempt once for each of its scopes, and of the sums in ``_RANGES``."""
    if not scopes:
        return []
    kinds = sorted({(scope.customer is not None, scope.destination is not None) for scope in scopes})
    joined = " UNION ALL ".join(_join_sql(has_customer=first, has_destination=second) for first, second in kinds)
    return calls.query(
        f"""WITH wanted AS MATERIALIZED (SELECT unnest(from_json(?, '{_WANTED_TYPE}'), recursive := true)),
        recent AS NOT MATERIALIZED (
            SELECT customer, destination, block, seconds, {AMOUNT} AS units, {CURRENCY} AS charged_in,
                {END} // {MINUTE_MS} AS end_minute
            FROM call WHERE {calls.ended_within(window_ms)} AND NOT is_failover
        ), scoped AS NOT MATERIALIZED ({joined}), {_RANGES} {query}""",
        json.dumps([{"number": number, **scope._asdict()} for number, scope in enumerate(scopes)]),
    )


def _join_sql(*, has_customer: bool, has_destination: bool) -> str:
    """Return the attempts of one kind of scope. Unanswered calls may have no currency, so they count for each."""
    conditions = (
        f"wanted.{name} = recent.{name}" if is_given else f"wanted.{name} IS NULL"
        for name, is_given in (("customer", has_customer), ("destination", has_destination))
    )
    return f"""SELECT number, block, units, seconds, end_minute FROM recent JOIN wanted ON {" AND ".join(conditions)}
        WHERE seconds = 0 OR charged_in = currency"""
