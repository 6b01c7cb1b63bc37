"""Turns the rows of one or several decks into the table ``price_list``, in which a later rate ends the earlier one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ledgerd.rating.decks.deck_rows import are_rows_unique

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection


def create_price_list_table(db: DuckDBPyConnection) -> None:
    """Create the table ``price_list`` from ``deck_row``. Each file amends those before it."""
    same_code = "other.prefix = own.prefix AND other.condition = own.condition"
    spans = f"""SELECT *, lead(from_ms, 1, until_ms) OVER (PARTITION BY prefix, condition ORDER BY from_ms) AS next_ms
        FROM deck_row own WHERE NOT EXISTS (FROM deck_row other WHERE {same_code}
            AND other.part > own.part AND other.action <> 'prior' AND other.from_ms <= own.from_ms)
        AND NOT (action = 'prior' AND EXISTS (FROM deck_row other WHERE {same_code} AND other.part < own.part))"""
    if are_rows_unique(db, "prefix, condition"):
        spans = "SELECT *, until_ms AS next_ms FROM deck_row"
    db.execute(f"""CREATE TABLE price_list AS
        SELECT prefix, CAST(length(prefix) AS INTEGER) AS length, from_ms, least(until_ms, next_ms) AS until_ms,
            rate, fee, minimum_s, increment_s, destination, first_rate, least, condition, grace_s, included_s
        FROM ({spans}) WHERE action <> 'close' AND least(until_ms, next_ms) > from_ms""")
