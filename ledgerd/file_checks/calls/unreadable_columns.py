"""Refuses a call file in which the user or the header names a column for a field, but its cells cannot be read.

Another column must not take its place: an invoice date instead of the start would bill each call in the wrong month.
A name alone is not enough to refuse a file, because ``Answered`` may have yes or no, and ``Destination`` a country.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.file_checks.calls.call_columns import CALL_COLUMNS
from ledgerd.file_checks.calls.column_contents import Column
from ledgerd.file_checks.calls.column_roles import CALL_TIMES, ColumnRoles, is_named_utc
from ledgerd.file_checks.calls.talk_sources import TalkSource

_LIKE_DATE: Final = re.compile(
    r"[0-9]{1,4}([-/.])\w{1,9}\1[0-9]{2}|\b20[0-9]{2}\b.*[0-9]:[0-9]{2}|[0-9]:[0-9]{2}.*\b20[0-9]{2}\b"
)
_LIKE_NUMBER: Final = re.compile(r"\W*[0-9]{3}.{4,}")
_ONLY_NUMBERS: Final = re.compile(r"(?:called|callee|dial+ed|destination|dest|dst|to|b)(?:party)?(?:number|num|nr)")
"""Matches the names that cannot mean anything but the called number."""
_PROBLEMS: Final = {
    **dict.fromkeys(CALL_TIMES, ("invalid time", "e.g. 2026-12-10 10:00:00")),
    "start_time": ("invalid time of day", "e.g. 14:10:30 or 141030"),
    "called": ("the called number column contains no telephone numbers", "e.g. +442079460101"),
    "lrn": ("the LRN column contains no telephone numbers", "e.g. 12025550100"),
    "talk": ("invalid duration", "e.g. 65 or 1:05"),
    "status": ("the status column does not show which calls were answered", "e.g. ANSWERED or 200"),
    "call_id": ("the Call-ID column does not identify the calls", "a different value for each call"),
}


def unreadable_column_error(file: str, field: str, column: Column) -> InputError:
    """Return the error for a column whose cells do not fit its field."""
    what, expected = _PROBLEMS[field]
    return InputError(
        what,
        where=f"{file}, column {column.name}",
        expected=expected,
        actual=next(iter(column.filled), "nothing"),
        hint=Text(
            "Correct the cells, or specify another column with ",
            Setting("columns", key=field),
            otherwise="Correct the cells, or choose another column",
        ),
    )


def refuse_given_columns(file: str, roles: ColumnRoles, fields: Sequence[str]) -> None:
    """Raise InputError if one of these fields was given a column with values, but could not take it."""
    for field in fields:
        if field in _PROBLEMS and field != "talk" and field not in roles.chosen:
            column = roles.named(field)[0]
            if column.time_cells if field in CALL_TIMES else column.values - {"0"}:
                raise unreadable_column_error(file, field, column)


def refuse_named_columns(file: str, roles: ColumnRoles, given: Mapping[str, str]) -> None:
    """Raise InputError if a header names a time or the called number that cannot be read."""
    # With a given start and duration, the user has said that the other times are not needed.
    needs_times = not {"start", "talk"} <= given.keys()
    for field in CALL_TIMES:
        if needs_times and field not in given and (column := _find_unreadable_time(roles, field)):
            raise unreadable_column_error(file, field, column)
    if "called" in roles.by_content:
        for column in roles.named("called"):
            has_numbers = _ONLY_NUMBERS.fullmatch(normalize_column_name(column.name))
            if column.filled and not column.is_phone and (has_numbers or column.mostly(_LIKE_NUMBER.fullmatch)):
                raise unreadable_column_error(file, "called", column)


def _find_unreadable_time(roles: ColumnRoles, field: str) -> Column | None:
    chosen = roles.chosen.get(field)
    named = roles.named_columns(field)
    is_stand_in = chosen is not None and (field in roles.by_content or chosen.is_day)
    chosen_place = next((place for place, column in enumerate(named) if chosen and column.name == chosen.name), None)
    for column in roles.named(field):
        if column.is_time or not column.time_cells:
            continue
        is_better_named = chosen_place is not None and named.index(column) < chosen_place
        # The same time in UTC is preferred in any case.
        is_passed_over = chosen is None or is_stand_in or (is_better_named and not is_named_utc(chosen))
        if is_passed_over and column.mostly(_LIKE_DATE.search, column.time_cells):
            return column
        is_start = field == "start" and _has_known_name(column, field) and not column.duration_formats
        # Without figures, it may be a flag or a weekday beside the real time.
        if is_start and (is_stand_in or (is_passed_over and column.mostly(_has_figures, column.time_cells))):
            return column
    return None


def refuse_named_durations(file: str, roles: ColumnRoles, source: TalkSource) -> None:
    """Raise InputError if the durations would come from a source that may include ringing, instead of their column."""
    if source.is_certain:
        return
    for column in roles.named("talk"):
        has_figures = column.mostly(_has_figures)
        if _has_known_name(column, "talk") and has_figures and not (column.duration_formats or column.is_time):
            raise unreadable_column_error(file, "talk", column)
        if column is source.column:
            return


def refuse_unused_clock(file: str, roles: ColumnRoles, source: TalkSource) -> None:
    """Raise InputError if every call would begin at midnight, although a column is named as its time of day."""
    start = roles.chosen.get("start")
    if start is None or start.is_joined or not start.is_day or "answer" in roles.chosen:
        return
    for column in (column for field in ("start_time", "answer") for column in roles.named(field)):
        has_times = column.mostly(lambda cell: re.search("[1-9]", cell))
        if has_times and column is not source.column and not column.is_written_day:
            raise unreadable_column_error(file, "start_time", column)


def _has_figures(cell: str) -> bool:
    return any(map(str.isdigit, cell))


def _has_known_name(column: Column, field: str) -> bool:
    return normalize_column_name(column.name) in CALL_COLUMNS.names[field]
