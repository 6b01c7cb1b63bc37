"""Says where an unreadable row of an export is, what is wrong with it, and how to recognise it once it is corrected.

Source: docs/connect/import.md, "Rejected calls".
"""

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import msgspec

from ledgerd.base.tables.phone_numbers import CALLER_DIGITS
from ledgerd.base.tables.table_file import TableFile
from ledgerd.base.tables.time_columns import is_empty_time
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.file_checks.calls import call_table
from ledgerd.file_checks.calls.call_file import CallFile
from ledgerd.file_checks.calls.column_roles import CALL_TIMES
from ledgerd.file_checks.calls.partial_records import CALL_ID_CHARACTERS_MIN
from ledgerd.file_checks.verdict.reconciliation import UNREADABLE
from ledgerd.records.partners.call_routes import talk_seconds

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

REJECTION_FIELD: Final = "ledgerd_rejection"
_ABOUT_NUMBER: Final = frozenset({call_table.WITHOUT_NUMBER, call_table.CUT_NUMBER, call_table.MISTYPED_NUMBER})


class Rejection(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the document of an unreadable row has besides its cells."""

    row: int = 0
    """As a spreadsheet numbers it; 0 if the file's records were converted to a table."""
    sheet: str = ""
    column: str = ""
    value: str = ""
    traits: list[str] = []
    """The corrected row has one of these among its ``traits_of``, even if a spreadsheet has rewritten its cells."""


def traits_of(call: SourceCall) -> list[str]:
    """Return what a call has in common with its row if that had a bad number, had a bad duration, or was cut off."""
    start = _start_trait(call.setup_ms, call.caller)
    return [f"id {call.call_id}", f"{start} for {talk_seconds(call)}", f"{start} to {_ending(call.callee)}", start]


def _start_trait(setup_ms: int, caller: str) -> str:
    return f"at {setup_ms} from {_ending(caller)}"


def _ending(number: str) -> str:
    return re.sub(r"\D", "", number.partition("@")[0])[-CALLER_DIGITS:]


def find_rejections(db: DuckDBPyConnection, file: CallFile) -> dict[int, Rejection]:
    """Return the unreadable rows of a loaded export, by their position in ``ours_text``."""
    rows = db.execute(f"""SELECT row, why, begun_ms, seconds, cells, call_id, called_text, caller_text
        FROM ours_excluded JOIN ours_text ON ours_text.rowid = row
        WHERE kind = '{UNREADABLE}' AND why <> '{call_table.NOT_A_CALL}' ORDER BY row""").fetchall()
    is_converted = file.is_from_platform or (file.switch is not None and not file.switch.layout.required)
    places = dict(_find_places(db, file, {row[0] for row in rows})) if rows and not is_converted else {}
    rejections = {}
    for position, why, begun_ms, seconds, cells, call_id, called, caller in rows:
        column, value = _bad_cell(file, why, dict(zip(file.sheet.names, cells, strict=True)))
        start = _start_trait(begun_ms, caller or "")
        if len(call_id or "") >= CALL_ID_CHARACTERS_MIN and why != call_table.CUT_OFF:
            traits = [f"id {call_id.strip()}"]
        elif why == call_table.INVALID_TIME or begun_ms is None:
            traits = []
        elif why == call_table.CUT_OFF:
            traits = [start]
        else:
            traits = [f"{start} for {seconds}" if why in _ABOUT_NUMBER else f"{start} to {_ending(called or '')}"]
        sheet, row = places.get(position, ("", 0))
        rejections[position] = Rejection(row=row, sheet=sheet, column=column, value=value, traits=traits)
    return rejections


def _bad_cell(file: CallFile, why: str, cells: Mapping[str, str | None]) -> tuple[str, str]:
    """Return the name of the column that makes a row unreadable, and its cell."""

    def cell_of(name: str) -> str:
        # A date and a time of day may have a column each.
        names = [name] if name in cells else name.split(" and ")
        return " ".join((cells.get(each) or "").strip() for each in names).strip()

    if why == call_table.INVALID_TIME:
        times = [file.columns[field] for field in CALL_TIMES if field in file.columns]
        written = (column for column in times if not is_empty_time(cell_of(column.name)))
        column = next((column for column in written if not column.read_time(cell_of(column.name))), times[0])
    elif why in _ABOUT_NUMBER:
        column = file.columns["called"]
    elif why == call_table.CUT_OFF:
        return "", ""
    elif why == call_table.INVALID_RINGING and file.subtracted_ringing and file.subtracted_ringing.column:
        column = file.subtracted_ringing.column
    else:
        column = file.talk_sources[0].column or file.columns["end"]
    return column.name, cell_of(column.name)


def _find_places(
    db: DuckDBPyConnection, file: CallFile, positions: Collection[int]
) -> Iterator[tuple[int, tuple[str, int]]]:
    """Yield the sheet and the row number for some positions, which count neither titles nor empty rows."""
    query = f"""SELECT place FROM (SELECT row_number() OVER () - 1 AS place, * FROM {file.sheet.rows_sql()})
        WHERE NOT ({call_table.has_cells_sql(file)})"""
    empty = {place for (place,) in db.execute(query).fetchall()}
    parts = replace(file.sheet, others=()), *file.sheet.others
    rows = ((part.title, number) for part in parts for number in _row_numbers(part))
    filled = (row for place, row in enumerate(rows) if place not in empty)
    return ((position, row) for position, row in enumerate(filled) if position in positions)


def _row_numbers(sheet: TableFile) -> Iterator[int]:
    """Yield the numbers of the lines that DuckDB reads as rows. It skips those without any character."""
    with sheet.path.open("rb") as stream:
        for number, line in enumerate(stream, 1):
            if number > sheet.head_lines and line.strip(b"\r\n"):
                yield number
