"""Finds the column in which an export numbers its records, and the runs of consecutive numbers in it.

Source: docs/connect/import.md, "Missing record numbers".
"""

import re
from typing import TYPE_CHECKING, Final

from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.cdr.files.file_summary import NumberRun, RecordNumbers

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_file import CallFile
    from ledgerd.file_checks.calls.column_contents import Column

RUNS_MAX: Final = 1_000
"""A file with more is described as one run that lacks some numbers."""
SCATTERED_RUNS_MAX: Final = 50
"""The same for a file whose runs are shorter than ``SCATTERED_ROWS`` on average, as after a filter."""
SCATTERED_ROWS: Final = 5
DISTINCT_SHARE: Final = 0.9
"""The numbers of a call's parts or attempts repeat far more often."""
DIGITS_MAX: Final = 18
_NAME: Final = re.compile(
    r"(?:cdr|record|rec|row)?(?:id|(?:seq|sequence|serial)(?:id|no|nr|num|number)?)"
    r"|(?:cdr|record|rec|row)(?:no|nr|num|number)"
)


def find_record_numbers(db: DuckDBPyConnection, file: CallFile) -> RecordNumbers | None:
    """Return the numbers of all rows in the table ``ours_text``, including skipped ones; None if it has none."""
    # The records of other types, which are not read, use up numbers too.
    if file.switch is not None and file.switch.layout.records:
        return None
    parties = {file.columns.get(field) for field in ("called", "caller", "lrn")}
    columns = [(place, each) for place, each in enumerate(file.sample.columns, 1) if each not in parties]
    read = (_read_numbers(db, place, column) for place, column in columns if _may_number_records(column))
    return min(filter(None, read), key=lambda numbers: numbers.breaks, default=None)


def _may_number_records(column: Column) -> bool:
    is_named = _NAME.fullmatch(normalize_column_name(column.name))
    return bool(is_named and column.mostly(str.isdecimal) and len(column.values) >= DISTINCT_SHARE * len(column.filled))


def _read_numbers(db: DuckDBPyConnection, place: int, column: Column) -> RecordNumbers | None:
    db.execute(f"""CREATE OR REPLACE TEMP TABLE number_run AS
        WITH numbered AS (
            SELECT trim(cells[{place}])::BIGINT AS serial,
                min(coalesce(least(start_ms, answer_ms), begun_ms)) AS time_ms, max(talk_ms) AS talk_ms
            FROM ours_text LEFT JOIN ours ON ours.row = ours_text.rowid
                LEFT JOIN ours_excluded excluded ON excluded.row = ours_text.rowid
            WHERE regexp_full_match(trim(cells[{place}]), '[0-9]{{1,{DIGITS_MAX}}}') GROUP BY serial
        )
        SELECT min(serial) AS low, max(serial) AS high, arg_min(time_ms, serial) AS low_ms,
            arg_max(time_ms, serial) AS high_ms, min(time_ms) AS from_ms, max(time_ms) AS until_ms,
            max(talk_ms) AS longest_ms
        FROM (SELECT *, serial - row_number() OVER (ORDER BY serial) AS run FROM numbered) GROUP BY run""")
    runs, rows, from_ms, until_ms, longest_ms, *whole = db.execute("""SELECT count(*), sum(high - low + 1),
        min(from_ms), max(until_ms), max(longest_ms), min(low), max(high) FROM number_run""").fetchall()[0]
    if from_ms is None:
        return None
    if runs > (SCATTERED_RUNS_MAX if rows < SCATTERED_ROWS * runs else RUNS_MAX):
        listed = [NumberRun(whole[0], whole[1], from_ms, until_ms, lacking=whole[1] - whole[0] + 1 - rows)]
    else:
        query = "SELECT low, high, coalesce(low_ms, ?), coalesce(high_ms, ?) FROM number_run ORDER BY low"
        listed = [NumberRun(*run) for run in db.execute(query, (from_ms, until_ms)).fetchall()]
    return RecordNumbers(
        column=column.name,
        rows=rows,
        breaks=runs - 1,
        from_ms=from_ms,
        until_ms=until_ms + 1,
        longest_ms=longest_ms or 0,
        runs=listed,
    )
