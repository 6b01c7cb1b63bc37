"""The calls of own accounts move into the table of legs all at once, or not at all."""

from contextlib import closing

import duckdb
import pytest

from ledger.errors import StoreError
from ledgerd.settlement.calls.call_database import CallDatabase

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


def contents(tables):
    return [tables.fetch_rows(f"FROM book.{view} ORDER BY ALL") for view in ("call_row", "seen")]


def test_a_failed_conversion_changes_nothing_and_the_next_one_keeps_every_call(tmp_path, monkeypatch):
    with closing(CallDatabase(tmp_path / "calls.duckdb", b"1", "alpha", 0)) as tables:
        tables.db.execute(CALLS)
        before = contents(tables)
        with monkeypatch.context() as patch, pytest.raises(StoreError):
            patch.setattr("ledgerd.billing.leg_table.VIEWS", "SELECT error('the disk is full');")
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
