"""Finds the delimiter and the header of a table: by known column names, or else by the shape of its rows."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise
from statistics import median
from typing import Final, NamedTuple

from ledgerd.tables.csv_rows import DELIMITERS, ParsedRow, RowFormat, read_row_at

HEAD_LINES_MAX: Final = 100
"""Number of lines in which the header is searched: titles, addresses and periods may stand above it."""
_SEPARATOR: Final = re.compile(r'"?sep=(.)"?[,;\t]*', re.IGNORECASE)
"""Matches the line that tells Excel the delimiter, ``sep=;``, also as Excel saves it."""
_LETTER: Final = re.compile(r"[^\W\d_]")
_DIGIT: Final = re.compile(r"[0-9]")


class HeadRow(NamedTuple):
    """A row at the beginning of a file, which takes the lines from ``begin`` up to ``end``."""

    begin: int
    end: int
    cells: list[str]

    def count_filled(self) -> int:
        """Return the number of cells that are not empty."""
        return sum(bool(cell.strip()) for cell in self.cells)

    def count_values(self) -> int:
        """Return the number of cells with more digits than letters, as no column name has."""
        return sum(len(_DIGIT.findall(cell)) > len(_LETTER.findall(cell)) for cell in self.cells)


class Layout(NamedTuple):
    """The shape of a table."""

    delimiter: str
    header: HeadRow | None
    rows: list[HeadRow]
    """The first rows with values."""


def find_stated_delimiter(lines: Sequence[str]) -> tuple[tuple[str, ...], int]:
    """Return the delimiter that a line ``sep=;`` states, if any, and the number of the first line of the table."""
    first = next((at for at, line in enumerate(lines) if line.strip()), 0)
    stated = _SEPARATOR.fullmatch(lines[first].strip()) if lines else None
    return ((stated[1],), first + 1) if stated else ((), first)


def filled_rows(lines: Sequence[str], at: int, delimiter: str, *, has_quotes: bool = True) -> Iterator[HeadRow]:
    """Yield the rows that are not empty, beginning with line ``at``."""
    any_width = RowFormat(delimiter, lambda _: True, is_known=False)
    while at < len(lines):
        row = read_row_at(lines, at, any_width, is_end=True) if has_quotes else ParsedRow(1, None)
        cells = row.cells or lines[at].split(delimiter)
        if any(cell.strip() for cell in cells):
            yield HeadRow(at, at + row.size, cells)
        at += row.size


def rows_by_delimiter(
    lines: Sequence[str], preferred: Sequence[str] = (), *, has_quotes: bool = True
) -> Iterator[tuple[str, HeadRow]]:
    """Yield each row that may be the header, as split by each delimiter. preferred: delimiters to try first."""
    stated, first = find_stated_delimiter(lines)
    for delimiter in dict.fromkeys((*stated, *preferred, *DELIMITERS)):
        for row in filled_rows(lines, first, delimiter, has_quotes=has_quotes):
            yield delimiter, row


def find_layout(lines: Sequence[str]) -> Layout | None:
    """Return the shape of a table whose column names are unknown or missing; None if no rows have values.

    The delimiter is that which splits the most rows into the same, large number of cells. The header is a row of words
    directly above the rows with values.
    """
    tables: dict[str, list[HeadRow]] = {}
    for delimiter, row in rows_by_delimiter(lines):
        tables.setdefault(delimiter, []).append(row)

    def regularity(delimiter: str) -> tuple[int, bool]:
        widths = Counter(len(row.cells) for row in tables[delimiter])
        # A comma may also be a decimal mark.
        return max((width - 1) * count for width, count in widths.items()), delimiter != ","

    delimiter = max(tables, key=regularity, default=",")
    rows = tables.get(delimiter, [])
    filled = [row.count_filled() for row in rows if row.count_values() and len(row.cells) > 1]
    if not filled:
        return None
    wide = [row for row in rows if 2 * row.count_filled() > median(filled)]
    # Of several blocks, such as the account's details above the calls, the table is the one with the most rows.
    starts = [0, *(at for at, row in enumerate(wide) if not row.count_values()), len(wide)]
    begin, end = max(pairwise(starts), key=lambda block: sum(map(HeadRow.count_values, wide[block[0] : block[1]])))
    header = None if wide[begin].count_values() else wide[begin]
    if header is not None:
        header = next(row for row in wide if row.cells == header.cells)
    values = [row for row in wide[begin:end] if row.count_values()]
    return Layout(delimiter, header, values) if values else None
