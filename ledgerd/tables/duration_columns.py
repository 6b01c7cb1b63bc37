"""Detects how a column writes durations: seconds, decimal minutes, milliseconds, ``1:05`` or ``1m5s``.

The column's name and cells rule out most formats. If several remain, ``column_choice`` decides by comparing both files.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from statistics import median
from typing import Final, NamedTuple

from ledgerd.tables.amounts import is_thousands_separator
from ledgerd.tables.column_names import split_column_name

DECIMAL_SEPARATORS: Final = (",", ".")
_AMOUNT: Final = re.compile(r"-?[0-9]+(?:[.,][0-9]+)?(?:[eE][+-]?[0-9]+)?|[0-9]{1,3}(?:,[0-9]{3})+(?:\.[0-9]+)?")
_CLOCK: Final = re.compile(r"(?:[0-9]+:)?[0-9]{1,4}:[0-9]{2}(?:[.,][0-9]+)?")
_WITH_UNITS: Final = re.compile(
    r"(?:PT)?(?:[0-9]+(?:[.,][0-9]+)? ?(?:h|m|s|ms|us|µs|ns|min|sec)[a-z]*[ ,]*)+", re.IGNORECASE
)
_UNIT_NAMES: Final = (
    ("nanoseconds", re.compile(r"nano|ns\b|nsec")),
    ("microseconds", re.compile(r"micro|us\b|usec")),
    ("milliseconds", re.compile(r"ms\b|msec|milli")),
    ("minutes", re.compile(r"min(?:s|ute|utes|uten|utos|uti)?\b|minutes")),
    ("seconds", re.compile(r"sec|sek|\bs$")),
)
"""How column names mention a unit."""
UNIT_MS: Final = {
    "seconds": 1e3, "minutes": 6e4, "milliseconds": 1.0, "hundredths of a second": 10.0, "microseconds": 1e-3,
    "nanoseconds": 1e-6, "hours": 3.6e6, "days": 8.64e7,
}  # fmt: skip
USUAL_S: Final = 20_000
"""If the median call would be longer than this in seconds, the unit is smaller than a second."""


class DurationFormat(NamedTuple):
    """A format in which a column may have its durations."""

    unit: str
    """For messages: ``seconds``, ``minutes:seconds``."""
    sql: Callable[[str], str]
    """Returns the SQL of the milliseconds, given the SQL of the text; null for a text that is no duration."""


def find_duration_formats(texts: Sequence[str], name: str) -> list[DurationFormat]:
    """Return the possible formats of a column's durations, the most likely first; none if it has no durations.

    texts: cells that are not empty. name: name of the column.
    """
    sample = [text.strip() for text in texts]
    for pattern, forms in ((_CLOCK, _clock_formats), (_AMOUNT, _number_formats), (_WITH_UNITS, _unit_formats)):
        fitting = sum(bool(pattern.fullmatch(text)) for text in sample)
        zeros = sum(text == "0" for text in sample) if pattern is not _AMOUNT else 0
        # Zeros may have another form than the rest, and so may a total below the table.
        if fitting and fitting + zeros >= 0.8 * len(sample) - 1:
            return forms(sample, name)
    return []


def _clock_formats(sample: Sequence[str], _name: str) -> list[DurationFormat]:
    """Return the formats of durations with colons: ``1:05`` may be minutes and seconds, or hours and minutes.

    Spreadsheets read 1:05 minutes as 1 h 5 min, and save them as ``01:05:00``.
    """
    long = [text for text in sample if text.count(":") == 2]
    if not long:
        return [DurationFormat("minutes:seconds", _clock_sql(1)), DurationFormat("hours:minutes", _clock_sql(60))]
    usual = DurationFormat("hours:minutes:seconds", _clock_sql(1))
    is_moved = all(text.endswith(":00") for text in long)
    return [usual, DurationFormat("minutes:seconds:00", _clock_sql(1 / 60))] if is_moved else [usual]


def _clock_sql(factor: float) -> Callable[[str], str]:
    def sql(text: str) -> str:
        parts = f"list_reverse(string_split(replace({text}, ',', '.'), ':'))"
        hours, minutes, seconds = (f"coalesce(try_cast({parts}[{part}] AS DECIMAL(12, 3)), 0)" for part in (3, 2, 1))
        total = f"({hours} * 3600 + {minutes} * 60 + {seconds}) * 1000"
        return f"CAST({total if factor == 1 else f'round({total} * {factor!r})'} AS BIGINT)"

    return sql


def _unit_formats(_sample: Sequence[str], _name: str) -> list[DurationFormat]:
    def sql(text: str) -> str:
        parts = (
            ("h", "h", 3.6e6),
            ("m", "m(?:[^s]|$)", 6e4),
            ("s", "s", 1e3),
            ("ms", "ms", 1.0),
            ("µs", "[uµ]s", 1e-3),
        )
        lower = f"replace(lower({text}), ',', '.')"
        sums = " + ".join(
            f"coalesce(try_cast(regexp_extract({lower}, '([0-9.]+) ?{unit}', 1) AS DOUBLE), 0) * {factor}"
            for _, unit, factor in (*parts, ("ns", "ns", 1e-6))
        )
        return f"CAST(round({sums}) AS BIGINT)"

    return [DurationFormat("as written", sql)]


def _number_formats(sample: Sequence[str], name: str) -> list[DurationFormat]:
    separator = next((separator for separator in DECIMAL_SEPARATORS if is_thousands_separator(sample, separator)), "")
    units = list(UNIT_MS)
    named = next((unit for unit, pattern in _UNIT_NAMES if pattern.search(split_column_name(name))), "")
    first = named or _guess_unit([_parse_number(text, separator) for text in sample])
    units.sort(key=lambda unit: unit != first)
    return [DurationFormat(unit, _number_sql(unit, separator)) for unit in units]


def _parse_number(text: str, separator: str) -> float:
    plain = text.replace(separator, "") if separator else text
    return float(plain.replace(",", "") if "." in plain else plain.replace(",", "."))


def _guess_unit(values: Sequence[float]) -> str:
    """Return the most likely unit of durations in a column that does not name the unit."""
    positive = [value for value in values if value > 0]
    if not positive:
        return "seconds"
    usual = median(positive)
    for unit in ("seconds", "milliseconds", "microseconds"):
        if usual * UNIT_MS[unit] <= USUAL_S * 1e3:
            break
    else:
        return "nanoseconds"
    broken = [value for value in positive if value != int(value)]
    is_minutes = len(broken) > len(positive) / 2 and all(abs(one * 60 - round(one * 60)) < 0.01 for one in broken)
    return "minutes" if unit == "seconds" and is_minutes else unit


def _number_sql(unit: str, separator: str) -> Callable[[str], str]:
    def sql(text: str) -> str:
        plain = f"replace({text}, '{separator}', '')" if separator else text
        value = f"try_cast(replace({plain}, ',', '.') AS DOUBLE)"
        if UNIT_MS[unit] > UNIT_MS["seconds"]:
            # Decimal minutes are rounded: round the result to whole seconds.
            return f"try_cast(round({value} * {UNIT_MS[unit] / 1e3}) * 1000 AS BIGINT)"
        return f"try_cast(round({value} * {UNIT_MS[unit]}) AS BIGINT)"

    return sql
