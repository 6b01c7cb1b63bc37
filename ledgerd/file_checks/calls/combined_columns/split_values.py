"""Rewrites the times and durations that a call file has as bare digits, or spread over several columns.

``141030`` is a time of day only beside a date, and ``28122026`` a date only under a name for one. So these are decided
for a whole column, which is replaced by one in a usual spelling. A cell that does not fit stays unreadable.

Source: docs/settle/call-files.md, "Times and durations".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final, NamedTuple

from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.sql import quote_sql
from ledgerd.file_checks.calls.column_contents import Column

TIME_FIELDS: Final = frozenset({"start", "start_time", "answer", "end"})
_CLOCK_NAME: Final = re.compile(r"\b(?:time|hours?|clock|hh ?mm\w*|tod|\w*zeit|heure|hora|ora|tijd)\b")
_LENGTH_NAME: Final = re.compile(r"\b(?:ring\w*|wait\w*|hold|queue|talk|bill\w*|zone|sec\w*|ms|min\w*|elapsed|total)\b")
_HOUR_NAME: Final = re.compile(r"(?:(?:start|call|answer|duration) )?(?:h|hh|hrs?|hours?)")
_MINUTE_NAME: Final = re.compile(r"(?:(?:start|call|answer|duration) )?(?:mm|mi|mins?|minutes?)")
_SECOND_NAME: Final = re.compile(r"(?:(?:start|call|answer|duration) )?(?:ss|secs?|seconds?)")
_HALF_OF_DAY: Final = re.compile(r"[ap]\.?m\.?", re.IGNORECASE)
_BELOW_60: Final = re.compile(r"[0-5]?[0-9]")


class _Spelling(NamedTuple):
    """Digits without separators, of which a spreadsheet may have dropped the leading zeros."""

    digits: int
    pattern: str
    usual: str

    def rewrite(self, cell: str) -> str:
        """Return the usual spelling, or the cell if it has another."""
        found = re.fullmatch(self.pattern, cell.zfill(self.digits) if cell.isdecimal() else cell)
        return found.expand(self.usual) if found else cell

    def fits(self, cell: str) -> bool:
        """Return whether a cell has this spelling."""
        return self.rewrite(cell) != cell

    def apply(self, column: Column) -> Column:
        """Return a column in the usual spelling."""
        text = f"trim({column.sql})"
        is_short = f"regexp_full_match({text}, '[0-9]{{1,{self.digits}}}')"
        padded = f"CASE WHEN {is_short} THEN lpad({text}, {self.digits}, '0') ELSE {text} END"
        sql = f"regexp_replace({padded}, '^{self.pattern}$', {quote_sql(self.usual)})"
        return column.rewritten(sql, list(map(self.rewrite, column.cells)))


_DAY_OR_MONTH: Final = "(0[1-9]|[12][0-9]|3[01])"
_DATES: Final = (
    _Spelling(8, rf"{_DAY_OR_MONTH}{_DAY_OR_MONTH}(20[0-9]{{2}})((?:[ T].*:.*)?)", r"\1/\2/\3\4"),
    _Spelling(
        14,
        rf"{_DAY_OR_MONTH}{_DAY_OR_MONTH}(20[0-9]{{2}})[ T]?([0-9]{{2}})([0-9]{{2}})([0-9]{{2}})",
        r"\1/\2/\3 \4:\5:\6",
    ),
)
"""Dates that end with the year. Whether the day or the month comes first is decided as for any other date."""
_HHMMSS: Final = _Spelling(6, r"([01][0-9]|2[0-3])([0-5][0-9])([0-5][0-9])((?:[.,][0-9]+)?Z?)", r"\1:\2:\3\4")
_HHMM: Final = _Spelling(4, r"([01][0-9]|2[0-3])([0-5][0-9])", r"\1:\2")


class SplitValues:
    """Replaces such columns in a list."""

    def __init__(self, columns: list[Column], named: Mapping[str, list[int]], given: Collection[str]) -> None:
        """named: the indexes of each field's named columns. given: the fields whose columns the user has chosen."""
        self._columns = columns
        self._named = named
        self._given = given
        self._times = {place for field in TIME_FIELDS for place in named.get(field, ())}
        self._reserved = {named[field][0] for field in given if field not in TIME_FIELDS}

    def rewrite(self, duration_unit: str) -> None:
        """Replace the columns. duration_unit: the user's choice, if any."""
        if not self._has_named(lambda column: column.is_time and not column.is_day):
            self._rewrite_dates()
        needs_clock = not self._has_named(lambda column: column.is_time and not column.is_day)
        if needs_clock and self._has_named(lambda column: column.is_day):
            has_clock = any(":" in column.filled[0] for column in self._clock_columns().values())
            if not (has_clock or self._join_clock()):
                self._rewrite_clocks()
        self._join_halves_of_day()
        if duration_unit in {"", "hours"}:
            self._join_duration()

    def _has_named(self, test: Callable[[Column], bool]) -> bool:
        return any(test(self._columns[place]) for place in self._times)

    def _rewrite_dates(self) -> None:
        for place in self._times - self._reserved:
            column = self._columns[place]
            if not column.is_time and (fitting := [each for each in _DATES if column.mostly(each.fits)]):
                self._columns[place] = fitting[0].apply(column)

    def _clock_columns(self) -> dict[int, Column]:
        """Return the columns that are named like a time of day, by their index."""
        days = [place for place in sorted(self._times) if self._columns[place].is_day]
        day = min(days, key=lambda place: self._columns[place].is_counted_time)
        others = self._reserved.union(self._named.get("talk", ()))
        return {
            place: column
            for place, column in enumerate(self._columns)
            if column.time_cells and place not in others and place != day and not column.is_written_day
            if (place in self._times or _CLOCK_NAME.search(split_column_name(column.name)))
            and not _LENGTH_NAME.search(split_column_name(column.name))
        }

    def _rewrite_clocks(self) -> None:
        clocks = self._clock_columns()
        # "Call Time" may be the duration, unless that has another source.
        has_durations = len(clocks) > 1 or any(self._columns[at].filled for at in self._named.get("talk", ()))
        for place, column in clocks.items():
            digits = max(len(re.split("[.,]", cell)[0]) for cell in column.time_cells)
            spelling = _HHMM if digits <= _HHMM.digits else _HHMMSS
            # Five digits may count the seconds since midnight, of which some would not fit.
            fits = all(map(spelling.fits, column.time_cells)) if digits == 5 else column.mostly(spelling.fits)
            is_daytime = digits > _HHMM.digits and not column.mostly(lambda cell: cell.zfill(6).startswith("00"))
            if fits and digits > 2 and (has_durations or is_daytime):
                self._columns[place] = spelling.apply(column)

    def _is_part(self, place: int, name: re.Pattern[str], cell: re.Pattern[str] = _BELOW_60) -> bool:
        if not 0 <= place < len(self._columns):
            return False
        column = self._columns[place]
        is_named = name.fullmatch(split_column_name(column.name))
        return bool(is_named and column.filled) and all(map(cell.fullmatch, column.filled))

    def _join_clock(self) -> bool:
        """Join the columns ``Hour``, ``Minute`` and perhaps ``Second``; return whether there are any."""
        for hour in range(len(self._columns)):
            if not (self._is_part(hour, _HOUR_NAME) and self._is_part(hour + 1, _MINUTE_NAME)):
                continue
            parts = [hour, hour + 1, hour + 2][: 3 if self._is_part(hour + 2, _SECOND_NAME) else 2]
            # Without another source of durations, these may be one.
            has_durations = bool(set(self._named.get("talk", ())).difference(parts))
            is_duration = "duration" in self._columns[hour].name.lower()
            if has_durations and not is_duration and self._reserved.isdisjoint(parts):
                self._join(parts, hour)
                return True
        return False

    def _join_duration(self) -> None:
        """Join the columns ``Minutes`` and ``Seconds``, and any ``Hours`` before them."""
        talks = self._named.get("talk", [])
        for minute in talks[:1] if "talk" in self._given else talks:
            has_minutes = self._is_part(minute, _MINUTE_NAME, re.compile("[0-9]+"))
            if not (has_minutes and self._is_part(minute + 1, _SECOND_NAME)):
                continue
            rows = zip(self._columns[minute].cells, self._columns[minute + 1].cells, strict=True)
            # Short calls may have their seconds, and beside them the one minute that is billed.
            if all(int(minutes) == bool(seconds.strip("0")) for minutes, seconds in rows if minutes.isdecimal()):
                continue
            has_hours = self._is_part(minute - 1, _HOUR_NAME)
            self._join([minute - 1, minute, minute + 1][not has_hours :], minute, before="" if has_hours else "0:")
            return

    def _join(self, parts: Sequence[int], place: int, before: str = "") -> None:
        """Put the parts into one of their columns, with colons between them, and empty the others."""
        columns = [self._columns[part] for part in parts]
        texts = (f"regexp_replace(trim({column.sql}), '^[0-9]$', '0\\0')" for column in columns)
        cells = [
            before + ":".join(cell.zfill(2) for cell in row) if all(row) else ""
            for row in zip(*(column.cells for column in columns), strict=True)
        ]
        joined = self._columns[place].rewritten(f"('{before}' || {" || ':' || ".join(texts)})", cells)
        for part in parts:
            self._empty(part)
        self._columns[place] = joined

    def _join_halves_of_day(self) -> None:
        """Add a column of AM and PM to the times before it."""
        for place in range(1, len(self._columns)):
            time, half = self._columns[place - 1 : place + 1]
            if half.mostly(_HALF_OF_DAY.fullmatch) and time.mostly(_is_twelve_hour_clock):
                cells = [f"{cell} {word}".strip() for cell, word in zip(time.cells, half.cells, strict=True)]
                sql = f"(trim({time.sql}) || coalesce(' ' || trim({half.sql}), ''))"
                # The word may only classify times that have 24 hours.
                if not any(re.search(r"(?:^|[ T])(?:00?|1[3-9]|2[0-3]):", cell) for cell in time.filled):
                    self._columns[place - 1] = time.rewritten(sql, cells)
                    self._empty(place)

    def _empty(self, place: int) -> None:
        column = self._columns[place]
        self._columns[place] = column.rewritten("NULL::VARCHAR", [""] * len(column.cells))


def _is_twelve_hour_clock(cell: str) -> bool:
    return re.search(r"(?:^|[ T])(?:0?[1-9]|1[0-2])(?::[0-5][0-9]){1,2}$", cell) is not None
