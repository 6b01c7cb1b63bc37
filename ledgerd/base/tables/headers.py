"""Finds the delimiter and the header of a table: by known column names, or else by the shape of its rows."""

import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from itertools import pairwise
from statistics import median
from typing import Final, NamedTuple

from ledgerd.base.tables.column_names import ColumnVocabulary, guess_columns, normalize_column_name
from ledgerd.base.tables.csv_rows import DELIMITERS, ParsedRow, RowFormat, read_row_at

HEAD_LINES_MAX: Final = 100
"""Number of lines in which the header is searched: titles, addresses and periods may stand above it."""
HEADERLESS_ROWS: Final = 20
"""Number of rows that are examined to recognise a file without column names."""
CELLS_MAX: Final = 1024
"""Largest number of columns."""
NAMES_MIN: Final = 2
"""A line with fewer known column names than this may be a title, unless the table needs only one column."""
_SEPARATOR: Final = re.compile(r'"?sep=(.)"?[,;\t]*', re.IGNORECASE)
"""Matches the line that tells Excel the delimiter, ``sep=;``, also as Excel saves it."""
_LETTER: Final = re.compile(r"[^\W\d_]")
_NAME_WITH_DIGITS: Final = re.compile(
    r"[a-z -]{3,}\(?[0-9]+:[0-9]+ ?- ?[0-9]+:[0-9]+\)?"
    r"|(?:[a-z]{1,2}[ _-]?)?\(?\+?(?:e[. _-]?164|q[. _-]?(?:850|931))\)?",
    re.IGNORECASE,
)
"""Names with a span of hours, and those of standards: ``Peak 08:00-18:00``, ``E164``, ``B E.164``, ``Q.850``."""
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
        cells = (cell for cell in self.cells if not _NAME_WITH_DIGITS.fullmatch(cell.strip()))
        return sum(len(_DIGIT.findall(cell)) > len(_LETTER.findall(cell)) for cell in cells)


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
    """Return the shape of a table whose column names are unknown or missing; None if no rows have values."""
    delimiter, rows = _split_most_regularly(lines)
    data_widths = [row.count_filled() for row in rows if row.count_values() and len(row.cells) > 1]
    if not data_widths:
        return None
    # Titles and notes fill at most half as many cells as a row of the table.
    wide_rows = [row for row in rows if 2 * row.count_filled() > median(data_widths)]
    # Of several blocks, such as the account's details above the calls, the table is the one with the most values.
    table = max(_split_into_blocks(wide_rows), key=lambda block: sum(row.count_values() for row in block))
    data_rows = [row for row in table if row.count_values()]
    if not data_rows:
        return None
    first_row = table[0]
    # A header that is repeated on each page counts where it first stands.
    header = None if first_row.count_values() else next(row for row in wide_rows if row.cells == first_row.cells)
    return Layout(delimiter, header, data_rows)


def _split_most_regularly(lines: Sequence[str]) -> tuple[str, list[HeadRow]]:
    """Return the delimiter that splits the most rows into the same, large number of cells, and the rows."""
    rows_of: dict[str, list[HeadRow]] = {}
    for delimiter, row in rows_by_delimiter(lines):
        rows_of.setdefault(delimiter, []).append(row)

    def regularity(delimiter: str) -> tuple[int, bool]:
        rows_by_width = Counter(len(row.cells) for row in rows_of[delimiter])
        regular_splits = max((width - 1) * count for width, count in rows_by_width.items())
        # A comma loses a tie, because it may also be a decimal separator.
        return regular_splits, delimiter != ","

    chosen = max(rows_of, key=regularity, default=",")
    return chosen, rows_of.get(chosen, [])


def _split_into_blocks(rows: list[HeadRow]) -> list[list[HeadRow]]:
    """Split rows before each row of words, which may be the header of the rows below it."""
    starts = [index for index, row in enumerate(rows) if index == 0 or not row.count_values()]
    return [rows[start:end] for start, end in pairwise([*starts, len(rows)])]


class Header(NamedTuple):
    """A table's delimiter and column names. If the file has no names, their row takes no lines."""

    delimiter: str
    row: HeadRow


def find_header(lines: Sequence[str], vocabulary: ColumnVocabulary, user_columns: Collection[str]) -> Header | None:
    """Return the row with the most known column names, or else the header that the shape of the table shows.

    user_columns: names that the user gave, which count as known.
    """
    # Some rate decks have the names in a comment.
    lines = [line.lstrip("# ") for line in lines]
    layout = find_layout(lines)
    named = _find_named_header(lines, vocabulary, {normalize_column_name(name) for name in user_columns}, layout)
    if named is not None or layout is None:
        return named
    if layout.header is not None:
        return Header(layout.delimiter, layout.header) if vocabulary.by_content else None
    rows = [[cell.strip() for cell in row.cells] for row in layout.rows]
    platform_names = vocabulary.name_columns(rows[:HEADERLESS_ROWS]) if vocabulary.name_columns else ()
    if not platform_names and not vocabulary.by_content:
        return None
    first_line = layout.rows[0].begin
    names = list(platform_names) or [""] * max(map(len, rows))
    return Header(layout.delimiter, HeadRow(first_line, first_line, names))


def _find_named_header(
    lines: Sequence[str], vocabulary: ColumnVocabulary, user_columns: Collection[str], layout: Layout | None
) -> Header | None:
    names_min = NAMES_MIN if vocabulary.by_content else min(NAMES_MIN, len(vocabulary.needed))
    # A title such as "From, To" is narrower than the table.
    width_min = layout.rows[0].count_filled() // 2 + 1 if layout and vocabulary.by_content else names_min
    best = None
    most_known = names_min - 1
    for delimiter, row in rows_by_delimiter(lines):
        filled = row.count_filled()
        values = row.count_values()
        is_mostly_words = values < max(NAMES_MIN, filled // 4)
        if filled < width_min or not is_mostly_words or (values and layout and row in layout.rows):
            continue
        cells = [cell.strip() for cell in row.cells[:CELLS_MAX]]
        known = {columns[0] for columns in guess_columns(cells, vocabulary).values()}
        known |= {column for column, cell in enumerate(cells) if normalize_column_name(cell) in user_columns}
        if len(known) > most_known:
            best = Header(delimiter, row)
            most_known = len(known)
    return best
