"""Finds the line with the column names of a table, its delimiter, and its first row."""

from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from itertools import islice
from typing import Final, NamedTuple

from ledger.errors import EncodingError
from ledgerd.base.tables.column_names import normalize_name, remove_name_separators
from ledgerd.base.tables.csv_rows import DELIMITERS, split_row, unwrap_single_cell
from ledgerd.base.tables.encodings import decode_file, decode_lenient
from ledgerd.base.tables.headers import (
    HEAD_LINES_MAX,
    HeadRow,
    filled_rows,
    find_layout,
    find_stated_delimiter,
    rows_by_delimiter,
)
from ledgerd.cdr.platforms.row_documents import ONE_LINE
from ledgerd.cdr.platforms.table_format import TableFormat
from ledgerd.cdr.platforms.table_rows import MOMENT, TableRowReader

CELLS_MIN: Final = 3
"""The fewest cells of a row of calls: an identifier, a start and an end. Shorter rows do not show the delimiter."""
ROWS_TRIED: Final = 10
"""The number of first rows by which the delimiter is detected."""
NEAR_MAX: Final = 3
"""The most similar names that an error suggests for a missing one."""


class OpenTable(NamedTuple):
    """A table whose first row and delimiter were found, so that its rows can be read."""

    sheet: TableRowReader
    start: int
    """The number of bytes before the first row."""
    line: int
    """The line number of the first row."""
    head: bytes
    """The text that has to precede any of the rows so that they can be read as a table of their own."""
    is_head_whole: bool
    """All rows that have to be skipped after the column names were found. False if the examined text ended before the
    last of them."""


def open_table(table: TableFormat, begin: bytes) -> OpenTable:
    """Find the column names, the delimiter and the first row of a table, and return its reader.

    begin: the first lines of the file. Raises EncodingError if the table is from another platform.
    """
    raw_lines = begin.split(b"\n", HEAD_LINES_MAX)[:HEAD_LINES_MAX]
    lines = [unwrap_single_cell(decode_lenient(line, table.encoding).rstrip("\r")) for line in raw_lines]
    stated, first = find_stated_delimiter(lines)
    delimiters = tuple(dict.fromkeys((*stated, table.delimiter, *DELIMITERS)))
    if table.has_names:
        delimiter, names = _find_names(table, lines, first, delimiters)
    else:
        delimiter = _find_delimiter(table, lines, first, delimiters)
        names = _find_optional_header(table, lines, first, delimiter)
    left_out = list(islice(_filled_rows(table, lines, names.end, delimiter), table.rows_left_out))
    end = left_out[-1].end if left_out else names.end
    head = b"".join(line + b"\n" for line in raw_lines[names.begin : end])
    if delimiter != table.delimiter:
        head = b"sep=" + delimiter.encode() + b"\n" + head
    start = min(sum(len(line) + 1 for line in raw_lines[:end]), len(begin))
    if table.has_names:
        delimiter = _delimiter_of_rows(lines[end:], delimiter, len(names.cells))
    columns = table.columns or names.cells
    first_rows = [row.cells for row in _filled_rows(table, lines, end, delimiter)] if table.detect_formats else []
    add_formats = table.detect_formats(first_rows, columns) if table.detect_formats else None
    return OpenTable(
        TableRowReader(table, delimiter, columns, add_formats),
        start,
        end + 1,
        head,
        len(left_out) == table.rows_left_out,
    )


def find_column_names(begin: bytes) -> list[str]:
    """Return the column names in the first lines of any table; none if there are none."""
    lines = [decode_lenient(line) for line in decode_file(begin).split(b"\n", HEAD_LINES_MAX)[:HEAD_LINES_MAX]]
    layout = find_layout(lines)
    # A table may have no rows yet.
    rows = (row for _, row in rows_by_delimiter(lines))
    header = layout.header if layout else max(rows, key=HeadRow.count_filled, default=None)
    names = [cell.strip() for cell in header.cells if cell.strip()] if header else []
    return names if len(names) >= CELLS_MIN and not any("@" in name for name in names) else []


def _filled_rows(table: TableFormat, lines: Sequence[str], at: int, delimiter: str) -> Iterator[HeadRow]:
    return filled_rows(lines, at, delimiter, has_quotes=table.has_quotes)


def _find_names(table: TableFormat, lines: Sequence[str], first: int, delimiters: Sequence[str]) -> tuple[str, HeadRow]:
    """Return the delimiter, and the row with all required column names. Raises EncodingError."""
    best: tuple[int, HeadRow, list[str]] = (0, HeadRow(first, first, []), [])
    for delimiter, candidate in rows_by_delimiter(lines, delimiters, has_quotes=table.has_quotes):
        row = candidate._replace(cells=_match_spelling(candidate.cells, table))
        keys = frozenset(map(normalize_name, row.cells))
        missing = [need.missing_in(keys) for need in table.needs]
        if not any(missing):
            _check_header(table, row)
            return delimiter, row
        found = missing.count(())
        if found > best[0]:
            best = found, row, list(dict.fromkeys(name for names in missing for name in names))
    if lines and lines[first].lstrip()[:1] in ("{", "["):
        hint = 'To read JSON, set format = "json" in the mapping'
        raise EncodingError("the file contains JSON", where=f"line {first + 1}", expected="a table", hint=hint)
    raise _header_error(table, *best, is_one_line=not any(lines[first + 1 :]))


def _match_spelling(cells: list[str], table: TableFormat) -> list[str]:
    """Return the column names, with hyphens and underscores as the platform writes them."""
    keys = frozenset(map(normalize_name, cells))
    wanted = {remove_name_separators(name): name for key, name in table.spelled.items() if key not in keys}
    return [
        cell if normalize_name(cell) in table.spelled else wanted.pop(remove_name_separators(cell), cell)
        for cell in cells
    ]


def _check_header(table: TableFormat, row: HeadRow) -> None:
    """Raise EncodingError if a required column name occurs twice, or the header line contains calls."""
    where = f"line {row.begin + 1}"
    seen: set[str] = set()
    for name in row.cells:
        key = normalize_name(name)
        if key in seen and key in table.spelled:
            raise EncodingError("duplicate column name", where=where, expected=f"only one {table.spelled[key]} column")
        seen.add(key)
    if any(map(MOMENT.search, row.cells)):
        raise EncodingError(
            "the header and the calls are on the same line", where=where, expected="one line per row", hint=ONE_LINE
        )


def _header_error(
    table: TableFormat, found: int, row: HeadRow, missing: Sequence[str], *, is_one_line: bool
) -> EncodingError:
    """Return the error for a table without a header, or without all required columns.

    row: the line that is most like a header. found: how many of the required columns it has. missing: the names of the
    others. is_one_line: whether the whole file is one line.
    """
    where = f"line {row.begin + 1}"
    hint = f"The whole file is a single line. {ONE_LINE}" if is_one_line else ""
    if 2 * found < len(table.needs) or found < 2:
        names = dict.fromkeys(name for need in table.needs for name in need.columns[:1])
        return EncodingError(
            "unrecognised file format", where=where, expected=f"a header line with {', '.join(names)}", hint=hint
        )
    read = {normalize_name(name) for need in table.needs for name in need.columns}
    others = {key: name.strip() for name in row.cells if (key := normalize_name(name)) and key not in read}
    near = [key for name in missing for key in get_close_matches(normalize_name(name), others, NEAR_MAX, 0.5)]
    if near and not hint:
        hint = f"Similar columns in the file: {', '.join(others[key] for key in dict.fromkeys(near))}"
    return EncodingError("a column is missing", where=where, expected=", ".join(missing), hint=hint)


def _delimiter_of_rows(lines: Sequence[str], delimiter: str, width: int) -> str:
    """Return the delimiter of the rows, which may differ from that of the column names."""
    filled = [line for line in lines if line.strip()][:ROWS_TRIED]
    if any(delimiter in line for line in filled):
        return delimiter
    others = (other for other in DELIMITERS if other != delimiter)
    fitting = (other for other in others if all(len(split_row(line, other) or ()) == width for line in filled))
    return next(fitting, delimiter) if filled else delimiter


def _find_delimiter(table: TableFormat, lines: Sequence[str], first: int, delimiters: Sequence[str]) -> str:
    """Return the delimiter of a table without column names: usually the first of ``delimiters``.

    If the first one hardly occurs in the table, the one by which the rows have the most cells is returned.
    """
    widths = dict.fromkeys(delimiters, 0)
    for delimiter in delimiters:
        rows = islice(_filled_rows(table, lines, first, delimiter), ROWS_TRIED)
        widths[delimiter] = max((len(row.cells) for row in rows), default=0)
    least = max(CELLS_MIN, len(table.columns) // 2)
    widest = max(delimiters, key=lambda delimiter: widths[delimiter])
    return widest if widths[delimiters[0]] < least <= widths[widest] else delimiters[0]


def _find_optional_header(table: TableFormat, lines: Sequence[str], first: int, delimiter: str) -> HeadRow:
    """Return the header row of a file whose format usually has none; a row without cells if the file has none.

    Titles are skipped. They are short rows above the first row with the usual number of cells.
    """
    least = max(CELLS_MIN, len(table.columns) // 2)
    titles = 0
    for row in islice(_filled_rows(table, lines, first, delimiter), ROWS_TRIED):
        if len(row.cells) >= least:
            if _are_column_names(row.cells, table):
                return row
            return HeadRow(titles or first, titles or first, [])
        if table.rows_left_out or not _is_title(row.cells):
            break
        titles = row.end
    return HeadRow(first, first, [])


def _is_title(cells: Sequence[str]) -> bool:
    """Return whether a row is a title: a few words without a time."""
    filled = [cell for cell in cells if cell.strip()]
    return len(filled) <= CELLS_MIN and filled[0][:1].isalpha() and not any(map(MOMENT.search, filled))


def _are_column_names(cells: Sequence[str], table: TableFormat) -> bool:
    """Return whether most cells of a row are known column names."""
    keys = [key for cell in cells if (key := normalize_name(cell))]
    known = set(map(normalize_name, table.columns))
    return len(keys) >= CELLS_MIN and 2 * sum(key in known for key in keys) > len(keys)
