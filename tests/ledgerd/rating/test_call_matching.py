"""Matching two carriers' records of the same call."""

import duckdb
import pytest

from ledgerd.pairs.clock_fit import START_TIME, ClockOffset, OffsetCurve
from ledgerd.rating.call_matching import match_calls

CALLS = 5_000


@pytest.mark.parametrize(
    ("caller", "talk"), [("i::VARCHAR", "30_000"), ("'1'", "1000 * i"), ("NULL::VARCHAR", "30_000")]
)
def test_a_burst_of_calls_to_one_number_is_matched_in_memory_for_each_call_once(caller, talk) -> None:
    """To compare each call with each, 25 million pairs of 24 bytes would have to fit into 100 MB."""
    clocks = ClockOffset(START_TIME, OffsetCurve(0, 1, (0,), 0), near_ms=2_000, far_ms=30_000, spread_ms=1_000, pairs=1)
    with duckdb.connect(config={"memory_limit": "100MB", "max_temp_directory_size": "0KB", "threads": 1}) as db:
        for name, row in (("ours", "i"), ("theirs", f"{CALLS} - 1 - i")):
            db.execute(f"""CREATE TABLE {name} AS SELECT {row} AS row, 0 AS start_ms, 0 AS answer_ms, {talk} AS talk_ms,
                0 AS rang_ms, 49301234 AS number, NULL::UBIGINT AS call_key, {caller} AS caller
                FROM range({CALLS}) t(i)""")
        match_calls(db, "ours", "theirs", clocks)
        assert (
            db.execute("SELECT count(*), count(DISTINCT ours), count(DISTINCT theirs) FROM pair").fetchone()
            == (CALLS,) * 3
        )
        unequal = """SELECT count(*) FROM pair JOIN ours a ON a.row = ours JOIN theirs b ON b.row = theirs
            WHERE a.caller <> b.caller OR a.talk_ms <> b.talk_ms"""
        assert db.execute(unequal).fetchone() == (0,)
