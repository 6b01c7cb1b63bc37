"""Converts ``calls.duckdb`` from formats 1 to 7. A rebuild would lack the calls of erased persons and closed chains."""

from typing import TYPE_CHECKING, Final

from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.billing.legs import leg_table
from ledgerd.carrier.billing.legs.database_schema import (
    EARLIER_FACTS,
    FORMAT_VERSION,
    LATER_TABLES,
    RECORD_COLUMNS,
    VIEWS,
    compress_references,
)
from ledgerd.carrier.billing.legs.leg_facts import FACTS_TYPE
from ledgerd.carrier.billing.legs.leg_table import SPLIT_PLACE, TABLE

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

SINCE_FORMAT_1: Final = """
ALTER TABLE record ADD COLUMN IF NOT EXISTS announced_key BIGINT;
ALTER TABLE record ADD COLUMN trunk VARCHAR;
ALTER TABLE settled ADD COLUMN trunk VARCHAR;
"""
SINCE_FORMAT_2: Final = (
    "".join(f"ALTER TABLE record ADD COLUMN IF NOT EXISTS {name} {kind};" for name, kind in RECORD_COLUMNS.items())
    + """
CREATE TABLE IF NOT EXISTS unmatched (day BIGINT, why VARCHAR, records BIGINT, PRIMARY KEY (day, why));
CREATE TABLE IF NOT EXISTS quality (day BIGINT, partner VARCHAR, trunk VARCHAR, destination VARCHAR, scale VARCHAR,
    calls BIGINT, mos_milli BIGINT, poor BIGINT);
ALTER TABLE unmatched ADD COLUMN seconds BIGINT;
ALTER TABLE settled ADD COLUMN shift_ms BIGINT;
ALTER TABLE settled ADD COLUMN height_ours BIGINT;
ALTER TABLE settled ADD COLUMN height_theirs BIGINT;
ALTER TABLE settled ADD COLUMN is_corrected BOOLEAN;
ALTER TABLE settled ADD COLUMN transit_key BIGINT;
ALTER TABLE about ADD COLUMN synced_height BIGINT;
ALTER TABLE about ADD COLUMN reread_height BIGINT;
CREATE TABLE seen (partner VARCHAR, is_ours BOOLEAN, place VARCHAR, call_key BIGINT, number_key BIGINT,
    start_ms BIGINT, answer_ms BIGINT, talk_ms BIGINT, origin BIGINT, is_duplicate BOOLEAN);
CREATE TABLE event (partner VARCHAR, height BIGINT, position BIGINT, sender VARCHAR, kind BIGINT, payload BLOB,
    PRIMARY KEY (height, position));
CREATE TABLE calendar (partner VARCHAR, agreement BIGINT, first_day BIGINT, zone VARCHAR);
CREATE TABLE applied (partner VARCHAR, key VARCHAR);
CREATE TABLE reread (partner VARCHAR, from_ms BIGINT, until_ms BIGINT, first_day BIGINT, last_day BIGINT);
CREATE TABLE known_number (partner VARCHAR, place VARCHAR, start_ms BIGINT, prefix VARCHAR, direction VARCHAR,
    trunk VARCHAR);
CREATE TABLE closed_day (partner VARCHAR, day BIGINT, sums BLOB);
CREATE TABLE closed_record (partner VARCHAR, record VARCHAR);
"""
)
"""The table ``applied`` begins empty, so the service reads all calls again whose keys it still has."""
SINCE_FORMAT_3: Final = """
ALTER TABLE record ADD COLUMN record_key VARCHAR;
ALTER TABLE record ADD COLUMN link_number BIGINT;
ALTER TABLE record ADD COLUMN standing VARCHAR;
ALTER TABLE seen ADD COLUMN shift_ms BIGINT;
ALTER TABLE known_number ADD COLUMN transit_key BIGINT;
DROP TABLE closed_day;
CREATE TABLE closed_day (partner VARCHAR, day BIGINT, sums BLOB, fingerprints BLOB);
CREATE TABLE day_tree (partner VARCHAR, day BIGINT, secret BLOB, fingerprint BIGINT, tree BLOB);
"""
SINCE_FORMAT_4: Final = """
ALTER TABLE record ADD COLUMN product VARCHAR;
ALTER TABLE settled ADD COLUMN product VARCHAR;
ALTER TABLE known_number ADD COLUMN product VARCHAR;
"""
SINCE_FORMAT_5: Final = render_sql(t"""
ALTER TABLE record ADD COLUMN facts {FACTS_TYPE:sql};
ALTER TABLE settled ADD COLUMN id BIGINT;
ALTER TABLE settled ADD COLUMN facts {FACTS_TYPE:sql};
DELETE FROM applied WHERE key = 'routes';
""")
"""Without that key the service reads all calls again, which gives them their facts."""
SINCE_FORMAT_6: Final = """
ALTER TABLE record ADD COLUMN call_id BIGINT;
ALTER TABLE settled ADD COLUMN call_id BIGINT;
"""
STEPS: Final = SINCE_FORMAT_1, SINCE_FORMAT_2, SINCE_FORMAT_3, SINCE_FORMAT_4, SINCE_FORMAT_5, SINCE_FORMAT_6
LAST_STEP_FORMAT: Final = len(STEPS) + 1
SPLIT_PLACES: Final = render_sql(t"""
ALTER TABLE leg RENAME TO earlier_leg;
{TABLE:sql}
INSERT INTO leg BY NAME SELECT * EXCLUDE (place), {SPLIT_PLACE:sql} FROM earlier_leg;
DROP TABLE earlier_leg;
""")
"""Converts the first form of the table ``leg``, which had each record's place in one column."""
_LEG_COLUMNS: Final = "SELECT column_name FROM duckdb_columns() WHERE database_name = 'book' AND table_name = 'leg'"


def convert_database(db: DuckDBPyConnection, file_format: int) -> None:
    """Convert the database ``book``. Each change is one commit, and the number comes last. Raises duckdb.Error."""
    if file_format < LAST_STEP_FORMAT:
        _apply_steps(db, file_format)

    # Format 7 has several forms, which only the columns tell apart.
    if ("place",) in db.execute(_LEG_COLUMNS).fetchall():
        _commit(db, SPLIT_PLACES + leg_table.VIEWS + VIEWS)
    leg_columns = db.execute(_LEG_COLUMNS).fetchall()
    if leg_columns and ("shift_ms",) not in leg_columns:
        _commit(db, f"ALTER TABLE leg ADD COLUMN shift_ms BIGINT; {leg_table.VIEWS} {VIEWS}")
    if tables := [table for (table,) in db.execute(EARLIER_FACTS).fetchall()]:
        changes = "".join(f"ALTER TABLE {table} ALTER facts TYPE {FACTS_TYPE};" for table in tables)
        _commit(db, changes + (leg_table.VIEWS + VIEWS if "leg" in tables else VIEWS))
    _commit(db, render_sql(t"{LATER_TABLES:sql} UPDATE about SET format = {FORMAT_VERSION};"))


def _apply_steps(db: DuckDBPyConnection, file_format: int) -> None:
    changes = "".join(STEPS[file_format - 1 :])
    if file_format <= 2:
        # These formats keep matched records for some time. They are deleted before the transaction, because DuckDB
        # cannot alter a table that it has just changed.
        db.execute("DELETE FROM book.record WHERE NOT is_open")
        changes += "ALTER TABLE record DROP COLUMN is_open;"
    _commit(
        db,
        render_sql(t"{compress_references(db, changes):sql} UPDATE about SET format = {LAST_STEP_FORMAT}; {VIEWS:sql}"),
    )


def _commit(db: DuckDBPyConnection, statements: str) -> None:
    db.execute(f"USE book; BEGIN; {statements} COMMIT; USE memory")
