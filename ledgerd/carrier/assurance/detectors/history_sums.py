"""What the detectors need to know of earlier calls. It is summed once for each day, and stored for a month."""

from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.carrier.assurance.detectors.findings import AMOUNT, CURRENCY, END
from ledgerd.carrier.assurance.detectors.history import HISTORY_DAYS

KEPT_MS: Final = (HISTORY_DAYS + 2) * DAY_MS
SLOT_MS: Final = 10 * MINUTE_MS
IS_MOVED: Final = "(is_customer_moved OR is_supplier_moved)"
_RING_MS: Final = "span_ms - 1000 * seconds"
OUTCOMES: Final = {
    "answered": "seconds > 0",
    "brief": "seconds BETWEEN 1 AND 15",
    "short": "seconds BETWEEN 1 AND 45",
    "instant": f"seconds BETWEEN 1 AND 300 AND {_RING_MS} < 3000",
}
"""What is counted of a route's attempts. A conference bridge also answers instantly, but its calls are longer."""
OUTCOME_COUNTS: Final = ", ".join(f"count(if({test}, 1, NULL)) AS {name}" for name, test in OUTCOMES.items())
_SIDES: Final = {
    "customer": ("customer, customer_trunk", "customer != '' AND NOT is_failover"),
    "supplier": ("supplier, supplier_trunk", "supplier != ''"),
    "": ("'', ''", "NOT is_failover"),
}


def sides_sql(calls: str) -> str:
    """Return a query with a row for each trunk of some attempts, and one for the whole company."""
    return " UNION ALL ".join(
        f"""SELECT * FROM (
            SELECT '{side}', {names}, start_ms, {CURRENCY}, {AMOUNT} FROM {calls} WHERE {has_side}
        ) AS sides (side, partner, name, start_ms, currency, units)"""
        for side, (names, has_side) in _SIDES.items()
    )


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
            {OUTCOME_COUNTS}, sum({AMOUNT})::BIGINT AS units
        FROM {{calls}} WHERE supplier != '' AND {IS_MOVED} IS NOT TRUE GROUP BY ALL""",
    "past_scores": f"""SELECT {_by(DAY_MS)}, supplier, destination, mos_scale, count(*) AS calls,
            sum(own_milli)::BIGINT AS total, sum(own_milli::BIGINT * own_milli)::BIGINT AS squares
        FROM (SELECT *, coalesce(supplier_mos_milli, mos_milli) AS own_milli FROM {{calls}})
        WHERE supplier != '' AND mos_milli > 0 GROUP BY ALL""",
}
"""The query for each table. ``start_ms`` is the start of a slot, an hour or a day."""


def history_sql(table: str, calls: str) -> str:
    """Return the query for the rows that a subquery of attempts has in one of ``HISTORY_SUMS``."""
    return HISTORY_SUMS[table].replace("{calls}", calls)
