"""What the detectors need to know of earlier calls. It is summed once for each day, and stored for a month."""

from __future__ import annotations

from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.calls.fraud.baseline import BASELINE_MS
from ledgerd.calls.fraud.false_answers import QUICK_ANSWER_MS
from ledgerd.traffic.alarms.findings import AMOUNT, CURRENCY, END
from ledgerd.traffic.alarms.history import HISTORY_DAYS

KEPT_MS: Final = (HISTORY_DAYS + 2) * DAY_MS
SLOT_MS: Final = 10 * MINUTE_MS
IS_MOVED: Final = "(is_customer_moved OR is_supplier_moved)"
IS_FED: Final = "NOT is_failover AND prefix != ''"
"""Selects the calls in which fraud patterns are found."""
RING_MS: Final = "greatest(span_ms - 1000 * seconds::BIGINT, 1)"
_SIDES: Final = {
    "customer": ("customer, customer_trunk", "customer != '' AND NOT is_failover"),
    "supplier": ("supplier, supplier_trunk", "supplier != ''"),
    "": ("'', ''", "NOT is_failover"),
}
_WEIGHT: Final = f"exp(start_ms % {DAY_MS} / {BASELINE_MS})"


def sides_sql(calls: str) -> str:
    """Return a query with a row for each trunk of some attempts, and one for the whole company."""
    return " UNION ALL ".join(
        f"""SELECT * FROM (
            SELECT '{side}', {names}, start_ms, {CURRENCY}, {AMOUNT} FROM {calls} WHERE {has_side}
        ) AS sides (side, partner, name, start_ms, currency, units)"""
        for side, (names, has_side) in _SIDES.items()
    )


def weight_sql(now_ms: int) -> str:
    """Return the factor that turns weights, which are relative to their midnight, into those at an instant."""
    return f"exp((start_ms - start_ms % {DAY_MS} - {now_ms}) / {BASELINE_MS})"


def _by(length_ms: int) -> str:
    return f"start_ms - start_ms % {length_ms} AS start_ms"


HISTORY_SUMS: Final = {
    "past_spending": f"""SELECT {_by(HOUR_MS)}, customer, {CURRENCY} AS currency, destination,
            {END} // {HOUR_MS} AS end_hour, sum({AMOUNT})::BIGINT AS units, min(start_ms % {HOUR_MS}) AS first_after_ms
        FROM {{calls}} WHERE {AMOUNT} > 0 GROUP BY ALL""",
    "past_trunks": f"""SELECT {_by(SLOT_MS)}, side, partner, name, currency, count(*) AS calls,
            sum(units)::BIGINT AS units
        FROM ({sides_sql("{calls}")}) GROUP BY ALL""",
    # Only answered calls move to another partner, which would inflate its usual ASR.
    "past_routes": f"""SELECT {_by(DAY_MS)}, supplier, customer, destination, {CURRENCY} AS currency, count(*) AS calls,
            count(*) FILTER (seconds > 0) AS answered, sum({AMOUNT})::BIGINT AS units
        FROM {{calls}} WHERE supplier != '' AND {IS_MOVED} IS NOT TRUE GROUP BY ALL""",
    "past_scores": f"""SELECT {_by(DAY_MS)}, supplier, destination, mos_scale, count(*) AS calls,
            sum(own_milli)::BIGINT AS total, sum(own_milli::BIGINT * own_milli)::BIGINT AS squares
        FROM (SELECT *, coalesce(supplier_mos_milli, mos_milli) AS own_milli FROM {{calls}})
        WHERE supplier != '' AND mos_milli > 0 GROUP BY ALL""",
    "past_hours": f"SELECT {_by(HOUR_MS)}, sum({_WEIGHT})::FLOAT AS calls FROM {{calls}} WHERE {IS_FED} GROUP BY ALL",
    "past_countries": f"""SELECT {_by(DAY_MS)}, customer, left(prefix, if(prefix LIKE '1%', 4, 3)) AS code,
            sum(weight)::FLOAT AS calls, sum(weight * sign(seconds))::FLOAT AS answered,
            sum(weight * (seconds > 0 AND {RING_MS} < {QUICK_ANSWER_MS})::INTEGER)::FLOAT AS answered_at_once,
            sum(weight * seconds * 1000)::FLOAT AS talk_ms
        FROM (SELECT *, {_WEIGHT} AS weight FROM {{calls}}) WHERE {IS_FED} GROUP BY ALL""",
    "past_callers": f"""SELECT {_by(DAY_MS)}, prefix, (count(DISTINCT customer) * avg({_WEIGHT}))::FLOAT AS callers
        FROM {{calls}} WHERE {IS_FED} AND seconds > 0 GROUP BY ALL""",
}
"""The query for each table. ``start_ms`` is the start of a slot, an hour or a day."""


def history_sql(table: str, calls: str) -> str:
    """Return the query for the rows that a subquery of attempts has in one of ``HISTORY_SUMS``."""
    return HISTORY_SUMS[table].replace("{calls}", calls)
