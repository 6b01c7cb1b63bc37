"""Keeps what the choice between LRN and dialled number needs after a call to a ported number was priced.

The table ``ported`` has a row for each such call that was answered, in an account with a rate schedule. The row stays
while its call is read again, because an erasure may have taken the numbers.

Source: docs/settle/ported-numbers.md.
"""

from collections.abc import Sequence
from typing import NamedTuple

from ledgerd.carrier.billing.legs.bulk_insert import create_table, json_rows
from ledgerd.carrier.billing.legs.call_database import CallDatabase, DatabaseReader
from ledgerd.carrier.billing.legs.damaged_database import reading_errors
from ledgerd.carrier.billing.legs.database_schema import PORTED_COLUMNS
from ledgerd.carrier.billing.legs.leg import Leg, PortedNumber
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.legs.pricing import NORTH_AMERICA
from ledgerd.carrier.billing.legs.rereading import join_records
from ledgerd.rating.schedule.rates import Tariff


class CallsInDoubt(NamedTuple):
    """The calls of a tariff whose price depends on whether it rates by LRN, which nobody has said."""

    tariff: Tariff
    calls: int
    seconds: int
    first_ms: int
    units: int
    currency: str


def find_ported_numbers(tables: CallDatabase, records: Sequence[RecordToMatch]) -> dict[tuple[str, str], PortedNumber]:
    """Return the stored numbers of records that are read again, by partner and place."""
    if not tables.fetch_rows("SELECT 1 FROM book.ported LIMIT 1"):
        return {}
    rows = join_records(tables, "ported", records, ", dialled, lrn")
    return {(partner, place): PortedNumber(*number) for partner, place, *number in rows}


def store_ported_calls(tables: CallDatabase, legs: Sequence[Leg], replaced: Sequence[Leg]) -> None:
    """Add the ported ones of some legs in place of the rows of some records. The caller has begun a transaction."""
    if replaced and tables.db.execute("SELECT 1 FROM book.ported LIMIT 1").fetchall():
        rows = [{"partner": record.partner, "place": record.place} for record in replaced]
        create_table(tables.db, "replaced", {"partner": "VARCHAR", "place": "VARCHAR"}, rows)
        tables.db.execute("""DELETE FROM book.ported USING replaced
            WHERE ported.partner = replaced.partner AND ported.place = replaced.place""")
    if calls := [_row_of(leg, leg.ported) for leg in legs if leg.ported is not None]:
        with json_rows(PORTED_COLUMNS, calls) as source:
            tables.db.execute(f"INSERT INTO book.ported BY NAME FROM {source}")


def _row_of(leg: Leg, number: PortedNumber) -> dict[str, str | int | None]:
    return {
        "partner": leg.partner,
        "place": leg.place,
        "start_ms": leg.start_ms,
        "direction": leg.direction,
        "product": leg.product or "",
        "seconds": leg.billed_seconds,
        "currency": leg.currency,
        "dialled": number.dialled,
        "lrn": number.lrn,
        "units_in_doubt": leg.units_in_doubt,
    }


def read_calls_in_doubt(tables: DatabaseReader, partner: str, from_ms: int, until_ms: int) -> list[CallsInDoubt]:
    """Return those that were set up in a span of time. partner: empty for all. Raises StoreError."""
    query = """SELECT partner, direction, product, count(*), sum(seconds)::BIGINT, min(start_ms),
            sum(units_in_doubt)::BIGINT, coalesce(max(currency), '')
        FROM book.ported WHERE units_in_doubt IS NOT NULL AND ? IN ('', partner) AND start_ms >= ? AND start_ms < ?
        GROUP BY ALL ORDER BY ALL"""
    with reading_errors():
        rows = tables.fetch_rows(query, [partner, from_ms, until_ms])
    return [CallsInDoubt(Tariff(*row[:3]), *row[3:]) for row in rows]


def count_unless_any_is_ported(tables: DatabaseReader, tariff: Tariff, from_ms: int, until_ms: int) -> tuple[int, int]:
    """Return the number and seconds of a tariff's answered calls to North America; zeros if any of them is ported."""
    chosen = "partner = ? AND direction = ? AND coalesce(product, '') = ? AND start_ms >= ? AND start_ms < ?"
    values = [*tariff, from_ms, until_ms]
    # The database of a closed chain keeps the tables of the release that wrote it.
    has_table = tables.fetch_cached("SELECT 1 FROM duckdb_tables() WHERE table_name = 'ported'")
    if not has_table or tables.fetch_rows(f"SELECT 1 FROM book.ported WHERE {chosen} LIMIT 1", values):
        return 0, 0
    query = f"""SELECT count(*), coalesce(sum(seconds_ours), 0)::BIGINT FROM book.call_row
        WHERE {chosen} AND outcome <> 'duplicate' AND seconds_ours > 0 AND prefix LIKE '{NORTH_AMERICA}%'"""
    ((calls, seconds),) = tables.fetch_rows(query, values)
    return calls, seconds
