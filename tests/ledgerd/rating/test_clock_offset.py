"""Estimating the clock offset between large files, from a sample where that is enough."""

import duckdb
import pytest

from ledgerd.rating import clock_offset as clocks
from ledgerd.rating.clock_offset import measure_clock_offset

CALLS = 20_000
AHEAD_MS = 41_000


@pytest.mark.parametrize(
    ("shared", "pairs"),
    [pytest.param(1, 10_000, id="a part is enough"), pytest.param(10, 2_000, id="few Call-IDs in common: all count")],
)
def test_offset_is_measured_from_a_sample_if_enough_call_ids_match(monkeypatch, shared, pairs):
    monkeypatch.setattr(clocks, "SAMPLE_CALL_IDS", CALLS // 2)
    with duckdb.connect() as db:
        for name, ahead_ms in (("ours", 0), ("theirs", AHEAD_MS)):
            db.execute(f"""CREATE TABLE {name} AS SELECT i AS row, i * 4000 + {ahead_ms} AS start_ms,
                NULL::BIGINT AS answer_ms, 0::BIGINT AS talk_ms, i AS number,
                hash(CASE WHEN i % {shared} = 0 THEN i::VARCHAR ELSE i || '{name}' END) AS call_key
                FROM range({CALLS}) t(i)""")
        found = measure_clock_offset(db, "ours", "theirs")
    assert found.median_ms == AHEAD_MS
    assert found.pairs == pytest.approx(pairs, rel=0.05)
