"""Columns of durations in SQL have the values that the agent reads from the same cells."""

import duckdb
import pytest

from ledgerd.base.tables.duration_columns import find_duration_formats
from tests.ledgerd.base.tables.cells import DURATION_SPELLINGS

MISSING = ["NULL", "N/A", "\\N", "-", ""]


@pytest.fixture(scope="module")
def db():
    with duckdb.connect(config={"threads": 1}) as connection:
        yield connection


def read_column(db, form, cells):
    return [ms for (ms,) in db.execute(f"SELECT {form.sql('c')} FROM (SELECT unnest(?) AS c)", [cells]).fetchall()]


def test_every_spelling_that_the_agent_reads(db):
    for text, span_ms in DURATION_SPELLINGS:
        form = find_duration_formats([text, *MISSING], "duration")[0]
        assert read_column(db, form, [text, *MISSING]) == [span_ms, *[None] * len(MISSING)]


@pytest.mark.parametrize(
    "cells",
    [
        ["65", "0", "1,234.5", "7.25", "1e2", "-1", "1m 5s", "0:01:05", "soon"],
        ["1,234", "61", "0"],
        ["1,08", "2,17", "0,5", "12"],
        ["1:05", "61:05", "0", "0:07.5", "soon"],
        ["01:05:00", "00:07:00", "26:00:00"],
        ["000105", "010000", "000007"],
    ],
)
def test_sql_and_python_agree_in_every_format(db, cells):
    forms = find_duration_formats(cells, "duration")
    assert forms
    for form in forms:
        assert read_column(db, form, cells) == [form.read(cell) for cell in cells], form.unit


@pytest.mark.parametrize(
    ("unit", "write"),
    [
        ("seconds", str),
        ("minutes", lambda seconds: f"{seconds / 60:.2f}"),
        ("milliseconds", lambda seconds: f"{seconds * 1000}"),
        ("minutes.seconds", lambda seconds: f"{seconds // 60}.{seconds % 60:02}"),
        ("hhmmss", lambda seconds: f"00{seconds // 60:02}{seconds % 60:02}"),
    ],
)
def test_duration_unit_is_inferred_from_the_column_values(db, unit, write):
    seconds = range(3, 400, 7)
    cells = list(map(write, seconds))
    form = find_duration_formats(cells, "duration")[0]
    assert (form.unit, read_column(db, form, cells)) == (unit, [1000 * second for second in seconds])
