"""Reads whole columns of durations in SQL: numbers in any unit, and every spelling that ``durations`` knows.

The column's name and cells rule out most formats; the caller chooses among the rest.
"""

import re
from collections.abc import Sequence
from statistics import median
from typing import Final, NamedTuple

from ledgerd.base.tables.amounts import is_thousands_separator
from ledgerd.base.tables.cell_lookup import NO_VALUE, lookup_sql
from ledgerd.base.tables.cell_values import clean_cell, parse_number
from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.durations import is_day_fraction, parse_duration_ms
from ledgerd.base.tables.sql import render_sql

UNIT_MS: Final = {
    "seconds": 1e3, "minutes": 6e4, "milliseconds": 1.0, "centiseconds": 10.0, "microseconds": 1e-3,
    "nanoseconds": 1e-6, "hours": 3.6e6, "days": 8.64e7,
}  # fmt: skip
MINUTES_POINT_SECONDS: Final = "minutes.seconds"
DIGITS_ONLY: Final = "hhmmss"
_CLOCK_FACTORS: Final = {
    "hours:minutes:seconds": 1.0, "minutes:seconds": 1.0, "hours:minutes": 60.0, "minutes:seconds:00": 1 / 60,
}  # fmt: skip
"""What each format's duration is, relative to reading its last number as seconds."""
MEDIAN_S_MAX: Final = 20_000
MEDIAN_S_MAX_OF_MANY: Final = 3_000
"""If the median call would be longer, the unit is smaller than a second. The second limit is for MANY_CELLS."""
MANY_CELLS: Final = 20
MEDIAN_MINUTES_MAX: Final = 15
"""Numbers with one or two decimals are taken for minutes if their median is below this."""

_NUMBER: Final = re.compile(r"-?(?:[0-9]{1,3}(?:,[0-9]{3})+\.[0-9]+|[0-9]*[.,]?[0-9]+(?:[eE][+-]?[0-9]{1,2})?)")
_GROUPED: Final = re.compile(r"[0-9]{1,3}(?:,[0-9]{3}){2,}|[0-9]{1,3}(?:\.[0-9]{3}){2,}")
_CLOCK: Final = re.compile(r"(?:[0-9]{1,6}:)?[0-9]{1,6}:[0-5][0-9](?:[.,][0-9]{1,9})?")
_NO_VALUE: Final = re.compile(NO_VALUE, re.IGNORECASE)
_UNIT_NAMES: Final = (
    ("nanoseconds", re.compile(r"nano|\bns\b|nsec")),
    ("microseconds", re.compile(r"micro|\bus\b|usec")),
    ("milliseconds", re.compile(r"ms\b|msec|milli")),
    ("minutes", re.compile(r"min(?:s|ut\w*)?\b|мин|分钟")),
    ("seconds", re.compile(r"sec|sek|\bseg|\bs$|сек|秒")),
)
"""How column names mention a unit."""


class DurationFormat(NamedTuple):
    """A format in which a column may have its durations."""

    unit: str
    """A key of UNIT_MS, or a description such as ``minutes:seconds``."""
    thousands: str = ""
    spelled: tuple[str, ...] = ()
    """The cells that SQL cannot convert by itself, such as ``1m 5s``."""

    def is_plain(self, text: str) -> bool:
        """Return whether SQL converts a cell by itself."""
        pattern = _NUMBER if self.unit in UNIT_MS else _CLOCK if self.unit in _CLOCK_FACTORS else None
        return pattern is not None and pattern.fullmatch(text) is not None

    def read(self, text: str) -> int | None:
        """Return the milliseconds in a cell, None if it has no duration."""
        text = clean_cell(text)
        if self.unit in UNIT_MS:
            number = _parse_number(text, self.thousands)
            if number is None:
                return parse_duration_ms(text, is_clock=":" in text)
            # Decimal minutes were rounded, so the result is rounded to whole seconds.
            step = 1000 if UNIT_MS[self.unit] > UNIT_MS["seconds"] else 1
            return int(number * (UNIT_MS[self.unit] / step) + (0.5 if number > 0 else -0.5)) * step
        if self.unit == MINUTES_POINT_SECONDS:
            whole, _, seconds = text.replace(",", ".").partition(".")
            text = f"{whole}:{seconds.ljust(2, '0')}"
        duration = parse_duration_ms(text, is_clock=True)
        return duration and round(duration * _CLOCK_FACTORS.get(self.unit, 1))

    def sql(self, text: str) -> str:
        """Return the SQL of the milliseconds, given the SQL of the trimmed text; null if it is no duration."""
        spelled = lookup_sql(text, {cell: self.read(cell) for cell in self.spelled})
        if self.unit in UNIT_MS:
            plain = render_sql(t"replace({text:sql}, {self.thousands}, '')") if self.thousands else text
            step = 1000 if UNIT_MS[self.unit] > UNIT_MS["seconds"] else 1
            # The cast would ignore an underscore between digits.
            value = f"try_cast(replace(replace({plain}, ',', '.'), '_', '?') AS DOUBLE) * {UNIT_MS[self.unit] / step}"
            return f"coalesce({spelled}, try_cast(round({value}) * {step} AS BIGINT))"
        if self.unit not in _CLOCK_FACTORS:
            return spelled
        parts = f"string_split(replace({text}, ',', '.'), ':')"
        hours, minutes, seconds = (f"coalesce({parts}[{part}]::DECIMAL(18, 9), 0)" for part in (-3, -2, -1))
        total = f"floor(({hours} * 3600 + {minutes} * 60 + {seconds}) * 1000) * {_CLOCK_FACTORS[self.unit]!r}::DOUBLE"
        return f"CASE WHEN regexp_full_match({text}, '{_CLOCK.pattern}') THEN round({total})::BIGINT ELSE {spelled} END"

    def for_cells(self, texts: Sequence[str]) -> DurationFormat:
        """Return the format with SQL that can convert these cells."""
        spelled = (text for text in texts if not self.is_plain(text) or ("," in text and "." in text))
        return self._replace(spelled=tuple(text for text in dict.fromkeys(spelled) if self.read(text) is not None))


def is_no_value(text: str) -> bool:
    """Return whether a cell is empty, or says that it has no value, as ``NULL`` does."""
    return _NO_VALUE.fullmatch(text) is not None


def find_unit_in_name(name: str) -> str:
    """Return the unit that a column's name states, such as ``seconds`` for ``billsec``; empty if it states none."""
    return next((unit for unit, pattern in _UNIT_NAMES if pattern.search(split_column_name(name))), "")


def find_duration_formats(texts: Sequence[str], name: str) -> list[DurationFormat]:
    """Return the possible formats of a column's durations, the most likely first; none if it has no durations.

    texts: its cells. name: name of the column.
    """
    cells = [text.strip() for text in texts if not is_no_value(text.strip())]
    cleaned = [clean_cell(text) for text in cells]
    numbers = [text for text in cleaned if _parse_number(text, "") is not None]
    spelled = [text for text in cleaned if _parse_number(text, "") is None and _is_duration(text)]
    # A total below the table may have another form than the rest, and so may zeros.
    if not (numbers or spelled) or len(numbers) + len(spelled) < 0.8 * len(cells) - 1:
        return []
    if len(spelled) > sum(bool(text.strip("0.,")) for text in numbers):
        formats = [DurationFormat(unit) for unit in _spelled_units(spelled)]
    else:
        thousands = next((mark for mark in ",." if is_thousands_separator(numbers, mark)), "")
        formats = [DurationFormat(unit, thousands) for unit in _number_units(numbers, thousands, name)]
    spelled_cells = formats[0].for_cells(cells).spelled
    return [form._replace(spelled=spelled_cells) if form.unit in UNIT_MS else form.for_cells(cells) for form in formats]


def _is_duration(text: str) -> bool:
    return parse_duration_ms(text, is_clock=True) is not None


def _spelled_units(cells: Sequence[str]) -> list[str]:
    """Return the formats of durations that are not numbers. ``1:05`` may be minutes or hours.

    Spreadsheets read 1:05 minutes as 1 h 5 min, and save them as ``01:05:00``.
    """
    clocks = [text for text in cells if _CLOCK.fullmatch(text)]
    if 2 * len(clocks) <= len(cells):
        return ["as written"]
    long = [text for text in clocks if text.count(":") == 2]
    if not long:
        return ["minutes:seconds", "hours:minutes"]
    is_moved = all(text.endswith(":00") for text in long)
    return ["hours:minutes:seconds", *(["minutes:seconds:00"] if is_moved else [])]


def _parse_number(text: str, thousands: str) -> float | None:
    if _GROUPED.fullmatch(text):
        return float(re.sub("[.,]", "", text))
    if not _NUMBER.fullmatch(text):
        number = parse_number(text, comma=True) if text.count(".") < 2 else None
        return None if number is None else float(number)
    plain = text.replace(thousands, "") if thousands else text
    return float(plain.replace(",", "") if "." in plain else plain.replace(",", "."))


def _number_units(cells: Sequence[str], thousands: str, name: str) -> list[str]:
    """Return the units that a column of numbers may have, the most likely first."""
    distinct = set(cells)
    first = find_unit_in_name(name) or _guess_unit(cells, thousands)
    units = sorted(UNIT_MS, key=lambda unit: unit != first)
    # In a long column, it is no accident if the last two digits are always below 60.
    place = 0 if len(distinct) >= MANY_CELLS else len(units)
    if all(re.fullmatch("[0-9]{2}[0-5][0-9][0-5][0-9]", text) for text in distinct) and min(distinct) < "01":
        units.insert(place, DIGITS_ONLY)
    elif all(re.fullmatch("[0-9]+[.,][0-5][0-9]|0", text) for text in distinct):
        endings = {text[-2:] for text in distinct}
        units.insert(place if len(endings) >= MANY_CELLS * 3 // 4 else len(units), MINUTES_POINT_SECONDS)
    return units


def _guess_unit(cells: Sequence[str], thousands: str) -> str:
    """Return the most likely unit of durations in a column that does not name the unit."""
    positive = [value for text in cells if (value := _parse_number(text, thousands) or 0) > 0]
    if not positive:
        return "seconds"
    if max(positive) < 1 and any(map(is_day_fraction, cells)):
        return "days"
    typical = median(positive)
    limit_ms = 1000 * (MEDIAN_S_MAX_OF_MANY if len(positive) >= MANY_CELLS else MEDIAN_S_MAX)
    for unit in ("nanoseconds", "microseconds", "milliseconds"):
        if typical * UNIT_MS[unit] * 1000 > limit_ms:
            return unit
    fractional = [value for value in positive if value != int(value)]
    is_whole_seconds = all(abs(value * 60 - round(value * 60)) < 0.01 for value in fractional)
    is_rounded = all(round(round(value * 60) / 60, 2) == value for value in fractional)
    is_tenths = all(round(value, 1) == value for value in fractional)
    is_minutes = typical < MEDIAN_MINUTES_MAX if is_rounded or is_tenths else is_whole_seconds
    return "minutes" if len(fractional) > len(positive) / 2 and is_minutes else "seconds"
