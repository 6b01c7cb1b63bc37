"""The calls of own accounts move into the table of legs all at once, or not at all."""

from contextlib import closing

import duckdb
import pytest

from ledger.errors import StoreError
from ledgerd.carrier.billing.legs import leg_table
from ledgerd.carrier.billing.legs.call_database import CallDatabase, open_read_only
from ledgerd.carrier.billing.legs.database_schema import VIEWS
from ledgerd.carrier.upgrades.settlement_database import convert_database

CALLS = """
    INSERT INTO book.settled BY NAME SELECT 'beta' AS partner, 'matched' AS outcome, 'incoming' AS direction,
        1000 * n AS start_ms, if(n = 1, 0, 60000) AS talk_ms_ours, talk_ms_ours AS talk_ms_theirs,
        1.5 * n AS price_ours,
        price_ours AS price_theirs, 'a/' || n AS record_ours, record_ours AS record_theirs, 0 AS shift_ms,
        n = 1 AS is_corrected
    FROM range(3) numbers(n);
    INSERT INTO book.seen BY NAME SELECT 'beta' AS partner, true AS is_ours, 'a/' || n AS place, n AS call_key,
        1000 * n AS start_ms, start_ms + 7 AS answer_ms, 60000 AS talk_ms, false AS is_duplicate
    FROM range(3) numbers(n)"""

FORMAT_7 = "UPDATE about SET format = 7"
VIEWS_WITHOUT_SHIFTS = leg_table.VIEWS.replace("leg.shift_ms", "NULL::BIGINT AS shift_ms")


def contents(tables):
    return [tables.fetch_rows(f"FROM book.{view} ORDER BY ALL") for view in ("call_row", "seen")]


def test_a_failed_conversion_changes_nothing_and_the_next_one_keeps_every_call(tmp_path, monkeypatch):
    with closing(CallDatabase(tmp_path / "calls.duckdb", b"1", "alpha", 0)) as tables:
        tables.db.execute(CALLS)
        before = contents(tables)
        with monkeypatch.context() as patch, pytest.raises(StoreError):
            patch.setattr("ledgerd.carrier.billing.legs.leg_table.VIEWS", "SELECT error('the disk is full');")
            tables.use_legs()
    with closing(CallDatabase(tmp_path / "calls.duckdb", b"1", "alpha", 0)) as tables:
        assert (tables.has_legs, contents(tables)) == (False, before)
        tables.use_legs()
        assert (tables.has_legs, contents(tables)) == (True, before)
        tables.copy_to(tmp_path / "copy.duckdb")
    with duckdb.connect(tmp_path / "copy.duckdb") as copy:
        assert copy.execute("SELECT count(*), sum(price_ours), sum(seconds_ours) FROM call").fetchall() == [
            (3, 4.5, 120)
        ]


def test_legs_that_have_their_place_in_one_column_are_read_as_they_are_and_then_converted(tmp_path, monkeypatch):
    path = tmp_path / "calls.duckdb"
    with closing(CallDatabase(path, b"1", "alpha", 0)) as tables:
        tables.db.execute(CALLS)
        tables.use_legs()
        before = contents(tables)
        tables.db.execute(f"""USE book;
            CREATE OR REPLACE TABLE leg AS SELECT * EXCLUDE (tx, index, shift_ms), {leg_table.PLACE} AS place FROM leg;
            {VIEWS_WITHOUT_SHIFTS.replace(leg_table.PLACE, "place")} {VIEWS} {FORMAT_7}""")
    with monkeypatch.context() as patch, pytest.raises(StoreError):
        patch.setattr(leg_table, "VIEWS", "SELECT error('the disk is full');")
        CallDatabase(path, b"1", "alpha", 0, convert_database)
    with open_read_only(path) as tables:
        legs = tables.fetch_rows(f"SELECT place, tx, index, talk_ms, price FROM {tables.legs_sql} ORDER BY ALL")
        tables.copy_to(tmp_path / "copy.duckdb")
    with (
        closing(CallDatabase(path, b"1", "alpha", 0, convert_database)) as tables,
        open_read_only(tmp_path / "copy.duckdb") as copy,
    ):
        assert contents(tables) == contents(copy) == before
        assert tables.fetch_rows(f"SELECT place, tx, index, talk_ms, price FROM {leg_table.LEGS} ORDER BY ALL") == legs


def test_legs_from_before_time_shifts_get_their_column(tmp_path):
    with closing(CallDatabase(tmp_path / "calls.duckdb", b"1", "alpha", 0)) as tables:
        tables.db.execute(CALLS)
        tables.use_legs()
        before = contents(tables)
        tables.db.execute(f"USE book; ALTER TABLE leg DROP COLUMN shift_ms; {VIEWS_WITHOUT_SHIFTS} {VIEWS} {FORMAT_7}")
    with closing(CallDatabase(tmp_path / "calls.duckdb", b"1", "alpha", 0, convert_database)) as tables:
        assert contents(tables) == before
        tables.db.execute("UPDATE book.leg SET shift_ms = 5")
        assert tables.fetch_rows("SELECT DISTINCT shift_ms FROM book.seen") == [(5,)]
