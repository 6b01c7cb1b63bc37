"""Rewrites the times and durations that a call file has as bare digits, or spread over several columns.

``141030`` is a time of day only beside a date, and ``28122026`` a date only under a name for one. So these are decided
for a whole column, which is replaced by one in a usual spelling. A cell that does not fit stays unreadable.

Source: docs/settle/call-files.md, "Times and durations".
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.digit_spellings import DATES, HHMM, HHMMSS, SHORT_DATE, DigitSpelling
from ledgerd.base.tables.duration_columns import find_unit_in_name
from ledgerd.file_checks.calls.column_contents import Column

TIME_FIELDS: Final = frozenset({"start", "start_time", "answer", "end"})
_CLOCK_NAME: Final = re.compile(r"\b(?:time|hours?|clock|hh ?mm\w*|tod|\w*zeit|heure|hora|ora|tijd)\b")
_LENGTH_NAME: Final = re.compile(r"\b(?:ring\w*|wait\w*|hold|queue|talk|bill\w*|zone|sec\w*|ms|min\w*|elapsed|total)\b")
_HOUR_NAME: Final = re.compile(r"(?:(?:start|call|answer|duration) )?(?:h|hh|hrs?|hours?)")
_MINUTE_NAME: Final = re.compile(r"(?:(?:start|call|answer|duration) )?(?:mm|mi|mins?|minutes?)")
_SECOND_NAME: Final = re.compile(r"(?:(?:start|call|answer|duration) )?(?:ss|secs?|seconds?)")
_HALF_OF_DAY: Final = re.compile(r"[ap]\.?m\.?", re.IGNORECASE)
_BELOW_60: Final = re.compile(r"[0-5]?[0-9]")
_DATE_NAME: Final = re.compile(r"date|day|datum|fecha|data|dd ?mm|mm ?dd")
_HHMMSS_NAME: Final = re.compile(r"\bh?hmmss\b")
_UNIT_NAME: Final = re.compile(r"(?:(?:duration|usage) )?(?:units?|uom|unit of measure|einheit)")
_TIME_UNIT: Final = re.compile(r"ms|s|secs?|seconds?|sek|m|mins?|minutes?|h|hours?", re.IGNORECASE)
_NUMBER: Final = re.compile(r"[0-9]+(?:[.,][0-9]{1,2})?")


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
            self._rewrite_durations()

    def _has_named(self, test: Callable[[Column], bool]) -> bool:
        return any(test(self._columns[place]) for place in self._times)

    def _rewrite_dates(self) -> None:
        for place in self._times - self._reserved:
            column = self._columns[place]
            if column.is_time:
                continue
            # 141030 is as good a date as a time of day, so only the name tells them apart.
            is_named_date = _DATE_NAME.search(split_column_name(column.name)) is not None
            fitting = (each for each in DATES if (is_named_date or each is not SHORT_DATE) and column.mostly(each.fits))
            spelled = (_respelled(column, spelling) for spelling in fitting)
            self._columns[place] = next((dates for dates in spelled if dates.is_time), column)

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
            spelling = HHMM if digits <= HHMM.digits else HHMMSS
            # Five digits may count the seconds since midnight, of which some would not fit.
            fits = all(map(spelling.fits, column.time_cells)) if digits == 5 else column.mostly(spelling.fits)
            is_daytime = digits > HHMM.digits and not column.mostly(lambda cell: cell.zfill(6).startswith("00"))
            if fits and digits > 2 and (has_durations or is_daytime):
                self._columns[place] = _respelled(column, spelling)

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

    def _rewrite_durations(self) -> None:
        """Spell out the durations whose format is in their column's name, or whose unit is in the next column."""
        for place in self._named.get("talk", ()):
            column = self._columns[place]
            if _HHMMSS_NAME.search(split_column_name(column.name)) and column.mostly(HHMMSS.fits):
                self._columns[place] = _respelled(column, HHMMSS)
            elif self._has_unit_beside(place):
                unit = self._columns[place + 1]
                rows = zip(column.cells, unit.cells, strict=True)
                cells = [f"{cell} {word}" if _NUMBER.fullmatch(cell) else cell for cell, word in rows]
                text = f"trim({column.sql})"
                # A number without its unit gets a mark that makes it unreadable.
                joined = f"{text} || ' ' || coalesce(nullif(trim({unit.sql}), ''), '?')"
                is_positive = f"regexp_full_match({text}, '{_NUMBER.pattern}') AND regexp_matches({text}, '[1-9]')"
                sql = f"(CASE WHEN {is_positive} THEN {joined} ELSE {text} END)"
                self._columns[place] = column.rewritten(sql, cells)
                self._empty(place + 1)

    def _has_unit_beside(self, place: int) -> bool:
        column = self._columns[place]
        if place + 1 == len(self._columns) or find_unit_in_name(column.name) or not column.mostly(_NUMBER.fullmatch):
            return False
        unit = self._columns[place + 1]
        return bool(_UNIT_NAME.fullmatch(split_column_name(unit.name))) and unit.mostly(_TIME_UNIT.fullmatch)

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


def _respelled(column: Column, spelling: DigitSpelling) -> Column:
    return column.rewritten(spelling.sql(column.sql), list(map(spelling.rewrite, column.cells)))


def _is_twelve_hour_clock(cell: str) -> bool:
    return re.search(r"(?:^|[ T])(?:0?[1-9]|1[0-2])(?::[0-5][0-9]){1,2}$", cell) is not None
