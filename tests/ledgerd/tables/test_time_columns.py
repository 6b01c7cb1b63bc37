"""Times as programs write them."""

from __future__ import annotations

import duckdb
import pytest

from ledgerd.tables.time_columns import detect_time_format, mixed_time_sql

TEN_O_CLOCK_MS = 1_796_896_800_000


@pytest.mark.parametrize(
    "text",
    [
        "2026-12-10 10:00:00",
        "2026-12-10T11:00:00+01:00",
        "2026-12-10 11:00:00 +0100",
        "10.12.2026, 10:00:00",
        "10 Dec 2026 10:00:00",
        "10-DEC-26 10:00:00 AM",
        "Thu, 10 Dec 2026 10:00:00 GMT",
        "December 10, 2026 10:00",
        "Thu Dec 10 10:00:00 2026",
        "*10:00:00.000 UTC Thu Dec 10 2026",
        "20261210T100000Z",
        "20261210100000",
        "1796896800",
        "46366.4166666667",
    ],
)
def test_one_moment(text: str) -> None:
    form = detect_time_format([text, "0", "0000-00-00 00:00:00"], "")
    assert form is not None
    with duckdb.connect() as db:
        db.execute("SET TimeZone = 'UTC'")
        assert db.execute(f"SELECT {form.sql('c')} FROM (SELECT ? AS c)", [text]).fetchone() == (TEN_O_CLOCK_MS,)


def test_a_column_may_have_days_and_times() -> None:
    texts = ["10.12.2026", "2026-12-10T00:00:00Z", "10-Dec-2026", "2026-12-10"]
    with duckdb.connect() as db:
        db.execute("SET TimeZone = 'UTC'")
        query = f"SELECT DISTINCT {mixed_time_sql(texts, '')('c')} FROM (SELECT unnest(?) AS c)"
        assert db.execute(query, [texts]).fetchall() == [(TEN_O_CLOCK_MS - 36_000_000,)]
