"""What is summed for each period, and by which columns. Views that need other columns read the legs."""

from collections.abc import Collection
from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.billing.legs.call_quality import POOR_MILLI

SIDES: Final = {
    "customer": ("customer", "customer_trunk", "product"),
    "supplier": ("supplier", "supplier_trunk", "supplier_product"),
    "destination": ("destination",),
}
DIMENSIONS: Final = tuple(column for columns in SIDES.values() for column in columns)
PREFIX_DIGITS: Final = 4
"""Of the column ``prefix`` in the sums."""
SUM_TABLES: Final = {
    "sums": (),
    "customer_sums": SIDES["customer"],
    "supplier_sums": SIDES["supplier"],
    "destination_sums": SIDES["destination"],
    "route_sums": SIDES["supplier"] + SIDES["destination"],
    "transit_sums": (*DIMENSIONS, "prefix"),
}
"""The columns of each table of sums, the smallest table first. That one is by hour; the others are by period."""
KEPT_APART: Final = "day, is_failover, revenue_currency, cost_currency, mos_scale, energy_method"
"""Calls that differ in one of these columns are never added up before they are shown."""

_IS_PAIRED: Final = "(revenue IS NOT NULL AND cost IS NOT NULL)"
_IS_MEASURED: Final = "seconds > 0 AND mos_milli > 0"


def _side_measures(side: str) -> dict[str, str]:
    """Return how the MOS figures of one side differ from those of the whole call."""
    is_known = f"({_IS_MEASURED} AND {side}_mos_milli IS NOT NULL)"
    return {
        f"{side}_rated": is_known,
        f"{side}_gain_milli": f"if({is_known}, {side}_mos_milli - mos_milli, 0)",
        f"{side}_cleared": f"{is_known} AND mos_milli < {POOR_MILLI} AND {side}_mos_milli >= {POOR_MILLI}",
    }


MEASURES: Final = {
    "attempts": "1",
    "answered": "seconds > 0",
    "delivered": "is_delivered IS TRUE",
    "unexplained": "is_delivered IS NULL",
    "seconds": "seconds",
    "timed": "post_dial_ms IS NOT NULL",
    "post_dial_ms": "coalesce(post_dial_ms, 0)",
    "revenue": "coalesce(revenue, 0)",
    "cost": "coalesce(cost, 0)",
    "unsold_seconds": "if(revenue IS NULL, seconds, 0)",
    "unbought_seconds": "if(cost IS NULL, seconds, 0)",
    "unpaired": f"seconds > 0 AND NOT {_IS_PAIRED}",
    "unpaired_revenue": f"if({_IS_PAIRED}, 0, coalesce(revenue, 0))",
    "unpaired_cost": f"if({_IS_PAIRED}, 0, coalesce(cost, 0))",
    "measured": _IS_MEASURED,
    "mos_milli": f"if({_IS_MEASURED}, mos_milli, 0)",
    "bad": f"{_IS_MEASURED} AND mos_milli < {POOR_MILLI}",
    "energy_mj": "energy_mj",
    "co2_ug": "co2_ug",
    "server_mj": "coalesce(server_mj, 0)",
    "failover_ms": "coalesce(customer_post_dial_ms - post_dial_ms, 0)",
    **_side_measures("customer"),
    **_side_measures("supplier"),
}
"""What one call adds to each sum. A call is paired if both its sides have a price. The exceptions are counted
rather than the rule, because zeros take no space."""
OF_A_CALL: Final = ", ".join(f"({value})::BIGINT AS {name}" for name, value in MEASURES.items())
ADDED: Final = ", ".join(f"sum({name})::BIGINT AS {name}" for name in MEASURES)
_SHORT_PREFIX: Final = f"left(prefix, {PREFIX_DIGITS})"
UNSUMMED: Final = "(FROM recent_call WHERE is_summed = false)"
"""The attempts that the tables of sums lack. Adding a few would cost more than reading them for each view."""


def table_for(columns: Collection[str]) -> str:
    """Return the smallest table of sums that has some columns."""
    return next(name for name, own in SUM_TABLES.items() if {*columns} <= {*own})


def keys_of(table: str) -> str:
    """Return the columns that identify a row in a table of sums."""
    return ", ".join(("start_ms", *SUM_TABLES[table], KEPT_APART))


def _period_sql(hours_from_ms: int) -> str:
    return f"start_ms - start_ms % if(start_ms < {hours_from_ms:d}, {DAY_MS}, {HOUR_MS})"


def _rows_sql(table: str, calls: str, hours_from_ms: int) -> str:
    """Return the query that gives each attempt a row of its own in a table of sums."""
    period = _period_sql(hours_from_ms if SUM_TABLES[table] else 0)
    shortened = f"SELECT * REPLACE ({period} AS start_ms, {_SHORT_PREFIX} AS prefix) FROM {calls}"
    return f"SELECT {keys_of(table)}, {OF_A_CALL} FROM ({shortened})"


def current_sql(table: str) -> str:
    """Return a subquery with the rows of a table of sums, and with the attempts that it lacks."""
    return f"(FROM {table} UNION ALL {_rows_sql(table, UNSUMMED, 0)})"


def summing_sql(table: str, calls: str, condition: str, hours_from_ms: int) -> str:
    """Return the query for the rows of a table of sums. Any wider table must already have its rows.

    Args:
        table: one of ``SUM_TABLES``.
        calls: a subquery of attempts.
        condition: selects their times.
        hours_from_ms: from this midnight on, a period is an hour; before it, a day.
    """
    columns = SUM_TABLES[table]
    keys = keys_of(table)
    source = next((name for name, own in SUM_TABLES.items() if columns and {*columns} < {*own}), None)
    source = source or f"({_rows_sql(table, calls, hours_from_ms)})"
    return f"SELECT {keys}, {ADDED} FROM {source} WHERE {condition} GROUP BY ALL ORDER BY {keys}"


def losses_sql(calls: str, hours_from_ms: int) -> str:
    """Return the query for the sums of the calls that lost money at the rates in the table ``cost_factor``."""
    return f"""SELECT {_period_sql(hours_from_ms)} AS start_ms, day, {", ".join(DIMENSIONS)}, {_SHORT_PREFIX} AS prefix,
            revenue_currency, cost_currency, count(*) AS calls,
            sum(revenue)::BIGINT AS revenue, sum(cost)::BIGINT AS cost,
            arg_max(struct_pack(
                prefix, seconds, revenue, cost,
                answer_ms := start_ms + greatest(0, span_ms - 1000 * (seconds - 1))
            ), cost * factor - revenue) AS worst
        FROM {calls} calls JOIN cost_factor USING (day, revenue_currency, cost_currency)
        WHERE cost * factor - revenue >= 1 GROUP BY ALL ORDER BY 1"""


def moves_sql(calls: str) -> str:
    """Return the query for the number of calls that were moved to another partner."""
    return f"""SELECT {_period_sql(0)} AS start_ms, day, is_customer_moved, is_supplier_moved, count(*) AS calls
        FROM {calls} WHERE is_customer_moved OR is_supplier_moved GROUP BY ALL"""
