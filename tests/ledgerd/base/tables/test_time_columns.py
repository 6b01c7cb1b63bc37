"""Columns of times in SQL have the values that the agent reads from the same cells."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import duckdb
import pytest

from ledgerd.base.tables.time_columns import (
    DAY_FIRST,
    find_date_orders,
    time_column_sql,
)
from ledgerd.cdr.platforms.local_times import parse_time_in_format
from tests.ledgerd.base.tables.cells import SPELLED_TIME, TIME_SPELLINGS


@pytest.fixture(scope="module")
def db():
    with duckdb.connect(config={"threads": 1}) as connection:
        yield connection.execute("SET TimeZone = 'UTC'")


def read_column(db, cells, zone=""):
    db.execute("CREATE OR REPLACE TABLE cell AS SELECT unnest(?::VARCHAR[]) AS c", [cells])

    def distinct(sql):
        return [text for (text,) in db.execute(f"SELECT DISTINCT {sql} FROM cell").fetchall()]

    sql = time_column_sql("c", cells, distinct, next(iter(find_date_orders(cells)), DAY_FIRST), zone)
    return [ms for (ms,) in db.execute(f"SELECT {sql} FROM cell").fetchall()]


def to_ms(time):
    return round(time.timestamp() * 1000)


def test_every_spelling_that_the_agent_reads(db):
    for text in TIME_SPELLINGS:
        cells = [text, "0", "0000-00-00 00:00:00", "N/A", "soon"]
        assert read_column(db, cells) == [to_ms(SPELLED_TIME), *[None] * 4], text


@pytest.mark.parametrize(
    "form",
    [
        "%Y-%m-%d %H:%M:%S", "%Y-%m-%dT%H:%M:%S.%fZ", "%Y-%m-%d %H:%M:%S UTC", "%Y-%m-%d %H:%M:%S.%f-05",
        "%Y%m%d%H%M%S", "%d.%m.%Y %H.%M.%S", "%m/%d/%Y %I:%M:%S %p", "%d/%m/%y %H:%M", "%a %b %d %H:%M:%S %Y",
        "%a, %d %b %Y %H:%M:%S +0530", "%a, %d %b %Y %H:%M:%S -0500", "%d-%b-%y %H:%M:%S,%f",
    ],
)  # fmt: skip
def test_time_zone_applies_only_to_times_without_an_offset(db, form):
    zone, first = ZoneInfo("Europe/Vienna"), datetime(2026, 10, 13, tzinfo=UTC)
    cells = [(first + timedelta(seconds=30_011.123 * step)).strftime(form) for step in range(30)]
    agent = [parse_time_in_format(cell, "iso", "start").time for cell in cells]
    assert read_column(db, cells, str(zone)) == [to_ms(time.replace(tzinfo=time.tzinfo or zone)) for time in agent]


def test_spreadsheet_days_are_rounded_as_the_agent_does(db):
    cells = [f"{46350 + second / 86_400:.{places}f}" for second in range(7, 86_400, 4_001) for places in (4, 6, 10)]
    agent = [to_ms(parse_time_in_format(cell, "iso", "start").time.replace(tzinfo=UTC)) for cell in cells]
    assert read_column(db, cells) == agent


@pytest.mark.parametrize(
    ("cells", "given", "orders"),
    [
        (["10/12/2026"], "", ["day-first", "month-first"]),
        (["10/12/2026"], "month-first", ["month-first"]),
        (["10/12/2026", "13/12/2026"], "month-first", ["day-first"]),
        (["10.12.2026"], "", ["day-first"]),
        (["12/12/2026"], "", ["day-first"]),
        (["26-12-01 10:00"], "", ["year-first"]),
        (["26-12-01 10:00"], "day-first", ["day-first"]),
        (["24/08/17"], "", ["day-first", "year-first"]),
        (["26/11/15"], "", ["year-first", "day-first"]),
        (["26-11-15"], "", ["year-first"]),
        (["15/11/26"], "", ["day-first"]),
        (["31/12/10"], "", ["day-first"]),
        (["26-11-25"], "", ["day-first", "year-first"]),
        (["2026-12-10 10.00.05"], "", []),
    ],
)
def test_candidate_date_orders_are_inferred_from_the_cells(cells, given, orders):
    assert list(find_date_orders(cells, given)) == orders
