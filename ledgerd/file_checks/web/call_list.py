"""Lists the calls behind lines, for the page and for the dispute package."""

import csv
import io
from collections.abc import Sequence
from typing import IO, Final

from msgspec import Struct

from ledgerd.base.tables.sql import render_sql
from ledgerd.base.tables.workbooks import escape_formula
from ledgerd.file_checks.web.call_table import has_charges
from ledgerd.file_checks.web.checked_files import CheckedFiles
from ledgerd.file_checks.web.messages import PageTable
from ledgerd.rating.money import CALL_PLACES, RATE_PLACES

PAGE_SIZE: Final = 100
READ_ROWS: Final = 10_000
_FINDINGS: Final = {
    "only_theirs": "Only in the supplier''s file",
    "only_ours": "Not in the supplier''s file",
    "answered": "Answered in one file only",
    "talk": "Duration differs",
    "time-out": "Ended by a timeout",
    "called number": "Called number differs",
    "origin": "Caller differs",
}
"""By outcome, as SQL strings. Both the user and the supplier read them."""


class CallPage(Struct):
    """Some of the calls behind a line."""

    table: PageTable
    offset: int
    total: int
    page_size: int = PAGE_SIZE


def _decimal_sql(column: str, places: int) -> str:
    """Return the SQL for a number of 10^-places units as text with at least four decimals."""
    exact = f"CAST({column}::DECIMAL(24, 4) * {10**-places:.{places}f} AS VARCHAR)"
    return rf"regexp_replace({exact}, '(\.[0-9]{{4}}[0-9]*?)0*$', '\1')"


def _columns(checked: CheckedFiles) -> tuple[dict[str, str], dict[str, str]]:
    """Return the SQL of the text columns and of the numeric ones, by heading."""
    has_theirs = "theirs" in checked.files.sides
    has_rates = checked.has_rates
    findings = " ".join(f"WHEN '{outcome}' THEN '{text}'" for outcome, text in _FINDINGS.items())
    finding = f"concat_ws('; ', CASE outcome {findings} END, CASE WHEN is_mischarged THEN 'Charge differs' END)"
    texts = {
        f"Time ({checked.zone})": "strftime(time, '%Y-%m-%d %H:%M:%S')",
        "Caller": any("caller" in side.file.columns for side in checked.files.sides.values()) and "caller",
        "Called": "called",
        "Destination": has_rates and "destination",
        "Finding": has_theirs and finding,
    }
    numbers = {
        "Seconds": "seconds",
        "Supplier's seconds": has_theirs and "their_seconds",
        "Billed seconds": has_rates and "billed",
        "Rate per minute": has_rates and _decimal_sql("rate", RATE_PLACES),
        "Amount": has_rates and _decimal_sql("amount", CALL_PLACES),
        "Supplier's charge" if has_charges(checked.files) else "Amount for supplier's seconds": (
            has_rates and has_theirs and _decimal_sql("their_amount", CALL_PLACES)
        ),
    }
    return {name: sql for name, sql in texts.items() if sql}, {name: sql for name, sql in numbers.items() if sql}


def _select_sql(columns: dict[str, str]) -> str:
    return ", ".join(f"coalesce(CAST({sql} AS VARCHAR), '')" for sql in columns.values())


def list_calls(checked: CheckedFiles, line: int, offset: int) -> CallPage:
    """Return a page of a line's calls: those that differ first, then in the order of time."""
    texts, numbers = _columns(checked)
    calls = render_sql(t"FROM page_call WHERE line = {line}")
    rows = checked.files.db.execute(
        render_sql(t"""SELECT {_select_sql(texts | numbers):sql} {calls:sql}
        ORDER BY outcome = 'matched' AND NOT is_mischarged, time, rowid LIMIT {PAGE_SIZE} OFFSET {offset}""")
    ).fetchall()
    (total,) = checked.files.first_row(f"SELECT count(*) {calls}")
    captions = [
        "Calls that differ are listed first." if "theirs" in checked.files.sides else "Your answered calls.",
        f"Amounts are in {checked.currency}." if checked.currency else "",
    ]
    return CallPage(PageTable(" ".join(captions), [*texts, *numbers], list(map(list, rows)), len(texts)), offset, total)


def write_calls_csv(checked: CheckedFiles, lines: Sequence[int], file: IO[str]) -> int:
    """Write all calls of the lines with these indexes, and return their number."""
    texts, numbers = _columns(checked)
    csv.writer(file).writerow(["Line", *texts, *numbers])
    db = checked.files.db
    count = 0
    destinations = [
        name for (name,) in db.execute("SELECT DISTINCT coalesce(destination, '') FROM page_call").fetchall()
    ]
    # The names are the only cells that come from the files as text. Each is escaped once, and SQL joins the cells.
    cells = texts | numbers | ({"Destination": "destination_cell"} if "Destination" in texts else {})
    calls = db.execute(
        f"""SELECT concat_ws(',', line_cell, {_select_sql(cells)}) FROM page_call
        JOIN (SELECT unnest($1::BIGINT[]) AS line, unnest($2::VARCHAR[]) AS line_cell) USING (line)
        JOIN (SELECT unnest($3::VARCHAR[]) AS name, unnest($4::VARCHAR[]) AS destination_cell)
            ON name = coalesce(destination, '')
        ORDER BY line, time, page_call.rowid""",
        [
            list(lines),
            [_as_cell(checked.lines[line].name) for line in lines],
            destinations,
            list(map(_as_cell, destinations)),
        ],
    )
    while rows := calls.fetchmany(READ_ROWS):
        count += len(rows)
        file.write("".join([f"{row}\r\n" for (row,) in rows]))
    return count


def _as_cell(text: str) -> str:
    row = io.StringIO()
    csv.writer(row).writerow([escape_formula(text), ""])
    return row.getvalue().removesuffix(",\r\n")
