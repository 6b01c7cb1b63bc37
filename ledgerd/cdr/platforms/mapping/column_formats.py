"""Detects ambiguous date and number formats of a table by its first rows.

If a column contains the 24th of a month, the order of day and month in ``05/11/2026`` is clear. If it contains 65 and
20, then ``1.265`` in the same column is not a decimal number. The detected format is added to each ambiguous row, so
that the row can be read alone.

If the dates contradict the mapping, the whole file is refused, because on the first twelve days of a month the error
would not be noticed.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from ledger.errors import EncodingError
from ledgerd.base.tables.cell_values import clean_cell
from ledgerd.base.tables.column_names import normalize_name
from ledgerd.base.tables.dates import DateOrder, date_order_of_format
from ledgerd.base.tables.durations import is_day_fraction, may_be_day_fraction
from ledgerd.cdr.platforms.mapping.mapping_file import COUNTERS, CdrMapping, TimeSource
from ledgerd.cdr.platforms.mapping.named_row import column_keys

ORDER: Final = "*dates"
"""The field that is added to a row with the order of day and month. No platform has a column with this name, nor with
the names WHOLE and DAYS."""
WHOLE: Final = "*whole"
"""The field that is added to a row with the names of the columns that have only whole numbers."""
DAYS: Final = "*days"
"""The field that is added to a row with the names of the columns whose durations are fractions of a day."""

_NO_COLUMNS: Final[frozenset[str]] = frozenset()
_COUNTED: Final = frozenset({"caller_packets", "caller_octets", "callee_packets", "callee_octets"})

_DATE: Final = re.compile(r"([0-9]{1,2})([/.-])([0-9]{1,2})\2(?:[0-9]{4}|[0-9]{2})(?![0-9])", re.ASCII)
_GROUPED: Final = re.compile(r"[1-9][0-9]{0,2}[.,][0-9]{3}", re.ASCII)
"""Matches an ambiguous number such as ``1.265``, which may be more than a thousand, or have three decimals."""
_DECIMAL: Final = re.compile(r"(?:[0-9]+([.,])(?:[0-9]{1,2}|[0-9]{4,}))", re.ASCII)
"""A decimal number: exactly three digits after the separator would be ambiguous."""


def date_order_of(row: object) -> DateOrder:
    """Return the order of day and month that was detected in the table of a row; empty if unknown."""
    found = row.get(ORDER) if type(row) is dict else None
    return "dmy" if found == "dmy" else "mdy" if found == "mdy" else ""


def columns_with_format(row: object, member: str) -> frozenset[str]:
    """Return the column names in one of the fields that ``ColumnFormats`` adds to a row.

    member: the field's name, WHOLE or DAYS.
    """
    found = row.get(member) if type(row) is dict else None
    return _NO_COLUMNS if type(found) is not list else frozenset(name for name in found if isinstance(name, str))


class ColumnFormats:
    """The date and number formats detected in the first rows of one table."""

    def __init__(self, mapping: CdrMapping, rows: Sequence[Sequence[str]], names: Sequence[str]) -> None:
        """names: the column names; empty if columns are numbered.

        Raises EncodingError if the dates contradict the order of day and month in the mapping.
        """
        self._date_order_of_numbers = _find_date_order(mapping, rows, names)
        quantities = [each for quality in mapping.qualities for each in quality.quantities.items()]
        sources = [
            *(span.source for span in mapping.durations.values()),
            *(source for field, source in mapping.sources.items() if field in _COUNTED),
            *(quantity.source for field, quantity in quantities if field in COUNTERS),
        ]
        counted = [column for source in sources for column in source.columns]
        measured = [column for _, quantity in quantities for column in quantity.source.columns]
        cells = {
            column: [clean_cell(cell) for cell in _cells_of_columns(rows, names, column_keys([column]))]
            for column in dict.fromkeys((*counted, *measured))
        }
        mark = _thousands_separator(list(cells.values()))
        self._whole = [column for column in counted if _has_whole_numbers(cells[column], mark)]
        durations = [column for span in mapping.durations.values() for column in span.source.columns]
        self._days = [column for column in durations if _are_day_fractions(cells[column])]

    def __call__(self, row: dict[str, Any]) -> dict[str, Any]:
        """Return a row with the detected formats added to it, so that it can be read without the rest of the table."""
        grouped = [
            name
            for name in self._whole
            if not (cell := str(row.get(name, "0"))).isdecimal() and _GROUPED.fullmatch(cell.strip())
        ]
        if self._days:
            row = {**row, DAYS: self._days}
        if self._date_order_of_numbers:
            row = {**row, ORDER: self._date_order_of_numbers}
        return {**row, WHOLE: grouped} if grouped else row


def _find_date_order(mapping: CdrMapping, rows: Sequence[Sequence[str]], names: Sequence[str]) -> DateOrder:
    """Return the order of day and month, empty if the dates do not show it or the mapping already has it."""
    found_orders: set[DateOrder] = set()
    for clock in mapping.clocks.values():
        own, mark = date_order_of_format(clock.form)
        for cell in _cells_of_columns(rows, names, column_keys(_date_columns(clock))):
            found = _DATE.match(clean_cell(cell))
            order = _date_order_of_numbers(int(found[1]), int(found[3])) if found else ""
            if not found or not order:
                continue
            if found[2] != mark:
                found_orders.add(order)
            elif own and order != own:
                raise _date_order_error(clock.source.name, own, mark)
    return found_orders.pop() if len(found_orders) == 1 else ""


def _date_columns(clock: TimeSource) -> Sequence[str]:
    """Return the columns of a time source that contain dates, not only times of day."""
    columns = clock.source.columns
    if clock.source.join is None or len(columns) == 1 or "%d" not in clock.form:
        return columns
    is_first = clock.form.index("%d") < max(clock.form.find("%H"), clock.form.find("%I"))
    return columns[:1] if is_first else columns[-1:]


def _cells_of_columns(
    rows: Sequence[Sequence[str]], names: Sequence[str], wanted_keys: frozenset[str]
) -> Iterator[str]:
    """Yield the cells of the columns whose normalized names are in ``wanted_keys``."""
    keys = [normalize_name(name) for name in names]
    for row in rows:
        for number, cell in enumerate(row):
            if (keys[number] if number < len(keys) else "" if keys else str(number + 1)) in wanted_keys:
                yield cell


def _thousands_separator(columns: Sequence[Sequence[str]]) -> str:
    """Return the thousands separator, empty if the numbers of a table do not show it."""
    decimal = {found[1] for cells in columns for cell in cells if (found := _DECIMAL.fullmatch(cell))}
    between = {cell[-4] for cells in columns if _has_whole_numbers(cells) for cell in cells if _GROUPED.fullmatch(cell)}
    if not between and len(decimal) == 1:
        between = {".", ","} - decimal
    return between.pop() if len(between) == 1 and not between & decimal else ""


def _are_day_fractions(cells: Sequence[str]) -> bool:
    """Return whether the numbers of a column are fractions of a day."""
    filled = [cell for cell in cells if cell not in {"", "0"}]
    return any(map(is_day_fraction, filled)) and all(map(may_be_day_fraction, filled))


def _has_whole_numbers(cells: Sequence[str], mark: str = "") -> bool:
    """Return whether a column has only integers, possibly with a thousands separator.

    mark: the thousands separator, if other columns show it.
    """
    grouped = [cell for cell in cells if _GROUPED.fullmatch(cell)]
    filled = {cell for cell in cells if cell and not _GROUPED.fullmatch(cell)}
    if not all(cell.isdecimal() for cell in filled):
        return False
    # A plain 0 shows that decimals are written without trailing zeros, so 3.600 in the same column means 3,600.
    has_known_separator = bool(mark) and all(cell[-4] == mark for cell in grouped)
    return bool(filled - {"0"}) or has_known_separator or ("0" in filled and any(cell[-1] == "0" for cell in grouped))


def _date_order_of_numbers(first: int, following: int) -> DateOrder:
    """Return the order of day and month if one of the two is greater than 12, else an empty text."""
    if first > 12 >= following:
        return "dmy"
    return "mdy" if following > 12 >= first else ""


def _date_order_error(where: str, own: DateOrder, mark: str) -> EncodingError:
    expected = mark.join(own)
    hint = f"Correct the time format in the mapping: put %{'m' if own == 'dmy' else 'd'} first"
    return EncodingError("day and month are swapped", where=where, expected=expected, hint=hint)
