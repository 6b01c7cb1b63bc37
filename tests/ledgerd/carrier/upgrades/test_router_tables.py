"""A router's tables are refused in an earlier form, and keep their rows when they are converted."""

import sqlite3
from contextlib import closing

import pytest

from ledger.errors import StoreDamaged
from ledgerd.carrier.mediation.routed_calls.router_tables import create_tables_in, read_columns
from ledgerd.carrier.upgrades.from_1_4.router_tables import NEW_COLUMNS, convert_tables


@pytest.fixture
def db():
    with closing(sqlite3.connect(":memory:")) as opened:
        create_tables_in(opened)
        yield opened


@pytest.mark.parametrize("column", NEW_COLUMNS, ids=lambda column: f"{column.table}.{column.name}")
def test_a_table_without_a_column_is_refused_until_it_is_converted(db, column):
    before = read_columns(db, column.table)
    db.execute("DROP INDEX held_call_undelivered")
    change = "RENAME source TO is_export" if column.name == "source" else f"DROP {column.name}"
    db.execute(f"ALTER TABLE {column.table} {change}")
    with pytest.raises(StoreDamaged, match="not been converted"):
        create_tables_in(db)
    convert_tables(db)
    create_tables_in(db)
    assert read_columns(db, column.table) == before


def test_rows_are_converted_once(db):
    db.execute("INSERT INTO routing VALUES ('trunk changes', x'01'), ('assignments', 5)")
    switches = "a via sbc", "b via sbc", "sbc", "other"
    db.executemany("INSERT INTO switch_hour VALUES ('s', 1, 0, ?, 3, 2, 60, 0)", [(each,) for each in switches])
    for _ in range(2):
        convert_tables(db)
        assert db.execute("SELECT * FROM routing").fetchall() == [("assignments", 5)]
        assert db.execute("SELECT * FROM trunk_change").fetchall() == [(b"\x01",)]
        hours = db.execute("SELECT switch, rows, calls, seconds FROM switch_hour ORDER BY switch").fetchall()
        assert hours == [("other", 3, 2, 60), ("sbc", 9, 6, 180)]
