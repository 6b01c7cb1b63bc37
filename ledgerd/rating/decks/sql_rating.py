"""Calculates the prices of calls by the SQL table ``price_list``."""

from typing import TYPE_CHECKING, Final

from ledgerd.base.tables.sql import render_sql
from ledgerd.rating.decks.price_conditions import CONDITION_SEPARATOR, FALLBACK_CONDITIONS
from ledgerd.rating.decks.sql_charges import charge_sql

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.rating.decks.price_list import PriceList

_USUAL: Final = ("rate", "fee", "minimum_s", "increment_s", "destination")
"""Columns of ``price_list`` that all prices have."""
_UNUSED_TERMS: Final = {"first_rate": "NULL::BIGINT", "least": "NULL::BIGINT", "grace_s": "0", "included_s": "0"}
"""The values of the other columns in a deck that does not use them, which are then not looked up."""


def price_calls(
    db: DuckDBPyConnection,
    side: str,
    price_list: PriceList,
    condition: str,
    *,
    has_details: bool = False,
    number: str = "number",
) -> dict[str, int]:
    """Create the table ``SIDE_price`` with the talk time, price and destination of each answered call in ``side``.

    The talk time is in seconds, rounded up. The price is in 10^-4 of the currency, rounded as the list says, and null
    if it has none. has_details: also store the price per minute (``rate``), the billed seconds (``billed``) and the
    code that priced the call (``rated_prefix``).

    condition: SQL of the price condition that a call meets; empty if prices have no conditions. For prices with
    conditions, this also creates the table ``SIDE_met`` with the condition of each call, and returns the number of
    calls by condition. number: SQL of the number by which a call is rated.
    """
    details = ", rate BIGINT, billed BIGINT, rated_prefix VARCHAR" if has_details else ""
    db.execute(f"CREATE TABLE {side}_price (row BIGINT, seconds BIGINT, price BIGINT, destination VARCHAR{details})")
    rated = f"(SELECT row, {number} AS number, answer_ms, talk_ms FROM {side})"
    if not price_list.conditions:
        _add_prices(db, side, f"FROM {rated}", "price_list", price_list, has_details=has_details)
        return {}
    db.execute(f"""CREATE OR REPLACE TEMP TABLE {side}_met AS SELECT row, {condition} AS condition FROM {side}
        WHERE answer_ms IS NOT NULL""")
    met = dict(db.execute(f"SELECT condition, count(*) FROM {side}_met GROUP BY 1 ORDER BY 1").fetchall())
    listed = {condition for (condition,) in db.execute("SELECT DISTINCT condition FROM price_list").fetchall()}
    for name in met:
        held = [*name.split(CONDITION_SEPARATOR), FALLBACK_CONDITIONS.get(name, name), ""]
        db.execute(
            "CREATE OR REPLACE TEMP TABLE applicable_price AS SELECT *, list_position($held, condition) AS place "
            "FROM price_list WHERE place > 0",
            {"held": held},
        )
        if len(listed.intersection(held)) > 1:
            _keep_one_price_per_prefix(db)
        calls = render_sql(t"FROM {rated:sql} SEMI JOIN (FROM {side:sql}_met WHERE condition = {name}) USING (row)")
        _add_prices(db, side, calls, "applicable_price", price_list, has_details=has_details)
    return met


def _keep_one_price_per_prefix(db: DuckDBPyConnection) -> None:
    """Keep only one price for each prefix and time in the table ``applicable_price``.

    If a call meets the conditions of several prices, the price with the lowest ``place`` stays. Prices without a
    condition have the highest.
    """
    db.execute("""CREATE OR REPLACE TEMP TABLE applicable_price AS
        WITH change AS (SELECT DISTINCT prefix, unnest([from_ms, until_ms]) AS begin_ms FROM applicable_price),
            span AS (SELECT *, lead(begin_ms) OVER (PARTITION BY prefix ORDER BY begin_ms) AS end_ms FROM change)
        SELECT price.* REPLACE (begin_ms AS from_ms, end_ms AS until_ms) FROM applicable_price price
        JOIN span ON span.prefix = price.prefix AND from_ms <= begin_ms AND end_ms <= until_ms
        QUALIFY place = min(place) OVER (PARTITION BY price.prefix, begin_ms)""")


def _add_prices(
    db: DuckDBPyConnection,
    side: str,
    calls: str,
    table: str,
    price_list: PriceList,
    *,
    has_details: bool,
) -> None:
    """Add calls with their prices to the table ``SIDE_price``.

    calls: SQL that begins with FROM and selects them. table: name of the table with the prices.
    """
    lengths = price_list.lengths
    has_more_terms = price_list.has_more_terms
    rounding = price_list.rounding
    db.execute(f"""CREATE OR REPLACE TEMP TABLE open_call AS SELECT row, CAST(number AS VARCHAR) AS digits, answer_ms,
        CAST((talk_ms + 999) // 1000 AS BIGINT) AS seconds {calls} WHERE answer_ms IS NOT NULL""")
    # One join for each length of prefixes; of the prices found, that of the longest prefix counts.
    joins = [
        f"""LEFT JOIN {table} d{length}
            ON d{length}.length = {length} AND d{length}.prefix = left(digits, {length})
            AND answer_ms >= d{length}.from_ms AND answer_ms < d{length}.until_ms"""
        for length in lengths
    ]
    names: tuple[str, ...] = (*_USUAL, "first_rate", "least") if has_more_terms else _USUAL
    names += ("grace_s",) if price_list.has_grace else ()
    names += ("included_s",) if price_list.has_included else ()
    names += ("prefix",) if has_details else ()
    has_several_roundings = len(price_list.rate_roundings) > 1
    names += ("places", "is_up") if has_several_roundings else ()
    found = {
        name: "CASE "
        + " ".join(f"WHEN d{length}.prefix IS NOT NULL THEN d{length}.{name}" for length in lengths)
        + " END"
        for name in names
    }
    if not lengths:
        found = dict.fromkeys(found, "NULL")
    found = _UNUSED_TERMS | found
    price, billed = charge_sql(rounding)
    if has_several_roundings:
        cases = (
            render_sql(t"WHEN places = {each.places} AND is_up = {each.is_up} THEN {charge_sql(each).price:sql}")
            for each in price_list.rate_roundings
        )
        price = f"CASE {' '.join(cases)} END"
    db.execute(f"""
        INSERT INTO {side}_price
        WITH found AS (SELECT row, seconds, {", ".join(f"{sql} AS {name}" for name, sql in found.items())}
            FROM open_call {" ".join(joins)})
        SELECT row, seconds, {price}, destination{f", rate, {billed}, prefix" if has_details else ""}
        FROM found
    """)
    db.execute("DROP TABLE open_call")
