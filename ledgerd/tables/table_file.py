"""Opens call files and price lists as SQL tables, and finds the line with the column names.

``ledgerd.tables.files`` reads the file formats: CSV, compressed files and spreadsheets.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import takewhile
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError, InputError
from ledger.texts import Setting, Text
from ledgerd.tables.column_names import ColumnVocabulary, guess_columns, normalize_column_name
from ledgerd.tables.csv_rows import unwrap_single_cell
from ledgerd.tables.files import HEAD_BYTES, access_error, extract_tables, find_and_repair_quotes, rewrite_lines
from ledgerd.tables.headers import HEAD_LINES_MAX, HeadRow, filled_rows, find_layout, rows_by_delimiter

HEADERLESS_ROWS: Final = 20
"""Number of rows that are examined to recognise a file without column names."""
CELLS_MAX: Final = 1024
"""Largest number of columns."""
NAMES_MIN: Final = 2
"""A line with fewer known column names than this may be a title, unless the table needs only one column."""

_LONG_LINE: Final = re.compile(r" on Line: (\d+)\n.*Maximum line size of (\d+) bytes .*\n  file = ([^\n]+)", re.DOTALL)
"""Matches DuckDB's error for a line that is too long."""


Files = Path | Sequence[Path]
"""The path of a file, or the paths of several files with the same columns."""


def as_file_list(files: Files) -> Sequence[Path]:
    """Return one or several paths as a list."""
    return [files] if isinstance(files, Path) else files


FOOTNOTE_BYTES: Final = 8_192
_FIGURE: Final = re.compile(r"\W{0,2}[0-9][0-9 .,;/+-]*\W?")


@dataclass(frozen=True, slots=True)
class TableFile:
    """A table in a text file, with further files that have the same columns.

    Attributes:
        name: the file as the user named it.
        path: a UTF-8 text file: the user's file or a converted copy.
        names: the column names.
        head_lines: number of lines up to and including the column names.
        title: name of the spreadsheet's sheet, or of the file in an archive, if there are several.
        above: the lines above the column names.
        others: further tables with the same columns.
        unread_parts: the sheets and files that have other columns: the title of each, and its text.
    """

    name: str
    path: Path
    delimiter: str
    names: tuple[str, ...]
    head_lines: int
    has_quotes: bool
    title: str = ""
    above: tuple[str, ...] = ()
    others: tuple[TableFile, ...] = ()
    unread_parts: tuple[tuple[str, Path], ...] = ()

    @property
    def is_unnamed(self) -> bool:
        """Return whether the columns have only numbers for names."""
        return all(name == f"column {place}" for place, name in enumerate(self.names, 1))

    def rows_sql(self) -> str:
        """Return the SQL of all rows, with the columns ``c0``, ``c1`` and so on as text."""
        mine = [normalize_column_name(name) for name in self.names]
        parts = [f"SELECT {', '.join(f'c{place}' for place in range(len(mine)))} FROM {_read_csv_sql(self)}"]
        for other in self.others:
            theirs = [normalize_column_name(name) for name in other.names]
            # Columns without a name are the same if they are at the same position.
            places = [theirs.index(name) if name in theirs else place for place, name in enumerate(mine)]
            parts.append(f"SELECT {', '.join(f'c{place}' for place in places)} FROM {_read_csv_sql(other)}")
        return f"({' UNION ALL '.join(parts)})"

    def read_footnotes(self) -> list[str]:
        """Return the lines of text below the last row that has a number in a cell of its own.

        Below a wider table, a label with its value counts as text too.
        """

        def is_text(cells: Sequence[str]) -> bool:
            are_figures = [bool(_FIGURE.fullmatch(cell)) for cell in cells if cell]
            return not any(are_figures) or (are_figures == [False, True] and len(self.names) > 2)

        with self.path.open("rb") as stream:
            start = stream.seek(max(self.path.stat().st_size - FOOTNOTE_BYTES, 0))
            lines = stream.read().decode(errors="replace").splitlines()[1 if start else self.head_lines :]
        rows = ([cell.strip('" ') for cell in line.split(self.delimiter)] for line in reversed(lines))
        notes = takewhile(is_text, rows)
        return [text for cells in notes if (text := self.delimiter.join(filter(None, cells)))][::-1]

    def describe_parts(self) -> list[str]:
        """Return texts for the user that name the sheets or files that were read, and those that were not."""
        read = [sheet.title for sheet in (self, *self.others) if sheet.title]
        return [
            f"{what}{', '.join(names)}"
            for what, names in (("read from ", read), ("not read: ", [title for title, _ in self.unread_parts]))
            if names
        ]


@contextmanager
def refuse_long_lines() -> Iterator[None]:
    """Raise ConfigError, with the number of the line, if a query in the ``with`` block reads one that is too long."""
    import duckdb

    try:
        yield
    except duckdb.InvalidInputException as error:
        found = _LONG_LINE.search(str(error))
        if found is None:
            raise
        line, most, path = found.groups()
        where = f"{Path(path).resolve().name}, line {line}"
        hint = "Correct or delete this line"
        raise InputError("the row is too long", where=where, expected=f"at most {most} bytes", hint=hint) from None


def _read_csv_sql(sheet: TableFile) -> str:
    """Return the SQL that reads the rows of one file."""
    columns = ", ".join(f"'c{place}': 'VARCHAR'" for place in range(len(sheet.names)))
    quote = "'\"'" if sheet.has_quotes else "''"
    path, delimiter = ("'" + text.replace("'", "''") + "'" for text in (str(sheet.path), sheet.delimiter))
    return f"""read_csv({path}, auto_detect = false, header = false, skip = {sheet.head_lines}, delim = {delimiter},
        quote = {quote}, escape = {quote}, columns = {{{columns}}}, null_padding = true, strict_mode = false)"""


def open_table(
    files: Files, vocabulary: ColumnVocabulary, folder: Path, user_columns: Collection[str] = ()
) -> TableFile:
    """Open one or several files as a table. Raises ConfigError.

    folder: for converted copies. user_columns: column names that the user gave.
    """
    first, *others = [
        _open_file(file, vocabulary, Path(tempfile.mkdtemp(dir=folder)), user_columns) for file in as_file_list(files)
    ]
    for other in others:
        if not _has_same_columns(first, other):
            raise InputError(
                "the files have different columns",
                where=other.name,
                expected=", ".join(first.names)[:200],
                actual=", ".join(other.names)[:200],
                hint="Compare each file separately",
            )
    joined = [part for sheet in others for part in (sheet, *sheet.others)]
    unread = [part for sheet in (first, *others) for part in sheet.unread_parts]
    return replace(first, others=(*first.others, *joined), unread_parts=tuple(unread))


def _open_file(file: Path, vocabulary: ColumnVocabulary, folder: Path, user_columns: Collection[str]) -> TableFile:
    """Open one file as a table. Sheets, and files in an archive, are joined if they have the same columns."""
    texts = extract_tables(file, folder)
    found: list[TableFile] = []
    refused: list[tuple[str, Path, ConfigError]] = []
    for title, path in texts:
        try:
            found.append(_open_text_file(file, title if len(texts) > 1 else "", path, vocabulary, folder, user_columns))
        except ConfigError as error:
            refused.append((title, path, error))
        except OSError as error:
            raise access_error(error, file, folder) from None
    if not found:
        raise (
            max(refused, key=lambda one: one[1].stat().st_size)[2]
            if refused
            else InputError("the file is empty", where=str(file))
        )
    # The main sheet is the longest one; but an invoice may have a longer sheet with each call.
    known = [len(guess_columns(sheet.names, vocabulary)) if vocabulary.prefers_known_columns else 0 for sheet in found]
    main = max(zip(known, found, strict=True), key=lambda one: (one[0], one[1].path.stat().st_size))[1]
    # A sheet without a header may continue one that has it.
    headed = [sheet for sheet in found if not sheet.is_unnamed and len(sheet.names) == len(main.names)]
    main = headed[0] if main.is_unnamed and headed else main
    found = [
        replace(sheet, names=main.names) if sheet.is_unnamed and len(sheet.names) == len(main.names) else sheet
        for sheet in found
    ]
    same = [sheet for sheet in found if _has_same_columns(main, sheet)]
    unread = [(sheet.title, sheet.path) for sheet in found if sheet not in same]
    for title, path, _ in refused:
        if path.stat().st_size and _is_continuation(main, path):
            same.append(replace(main, title=title, path=path, head_lines=0, above=()))
        else:
            unread.append((title, path))
    order = [title for title, _ in texts]
    first, *others = sorted(same, key=lambda sheet: order.index(sheet.title)) if len(texts) > 1 else same
    return replace(first, others=tuple(others), unread_parts=tuple(unread))


def _has_same_columns(table: TableFile, other: TableFile) -> bool:
    return sorted(map(normalize_column_name, table.names)) == sorted(map(normalize_column_name, other.names))


def _is_continuation(sheet: TableFile, path: Path) -> bool:
    """Return whether a file without column names continues a table: all its rows have the table's number of cells."""
    rows = list(filled_rows(_read_head(path)[:HEADERLESS_ROWS], 0, sheet.delimiter))
    return len(sheet.names) > 2 and all(len(row.cells) == len(sheet.names) for row in rows)


def _open_text_file(
    file: Path, title: str, path: Path, vocabulary: ColumnVocabulary, folder: Path, user_columns: Collection[str]
) -> TableFile:
    lines = _read_head(path)
    if sum(unwrap_single_cell(line) != line for line in lines) > len(lines) / 2:
        path = rewrite_lines(path, folder, lambda rows: map(_unwrap_line, rows))
        lines = _read_head(path)
    delimiter, header = _find_header(lines, vocabulary, file, {normalize_column_name(name) for name in user_columns})
    names = tuple(cell.strip() for cell in header.cells[:CELLS_MAX])
    if vocabulary.by_content:
        names = tuple(
            name if normalize_column_name(name) and name not in names[:place] else f"column {place + 1}"
            for place, name in enumerate(names)
        )
    if lines[header.begin].count(delimiter) == lines[header.begin].count(f"{delimiter} ") > 1:
        # Quotes are not recognised after a blank.
        spaced, close = f"{delimiter} ".encode(), delimiter.encode()
        path = rewrite_lines(path, folder, lambda lines: (line.replace(spaced, close) for line in lines))
    has_quotes, path = find_and_repair_quotes(path, folder, delimiter, len(names))
    # DuckDB reads special characters in a file name as a pattern, and .gz as compressed.
    link = Path(tempfile.mkdtemp(dir=folder)) / "rows.csv"
    link.symlink_to(path.absolute())
    above = tuple(filter(None, (line.strip(" #\r,;") for line in lines[: header.begin])))
    # A header with line breaks in its cells has become one line.
    return TableFile(str(file), link, delimiter, names, min(header.end, header.begin + 1), has_quotes, title, above)


def _read_head(path: Path) -> list[str]:
    with path.open("rb") as stream:
        text = stream.read(HEAD_BYTES).decode("utf-8", "replace").removeprefix("\ufeff")
    return [line.rstrip("\r") for line in text.removesuffix("\n").split("\n", HEAD_LINES_MAX)[:HEAD_LINES_MAX]]


def _unwrap_line(line: bytes) -> bytes:
    return unwrap_single_cell(line.decode("utf-8-sig", "replace").rstrip("\r\n")).encode() + b"\n"


def _find_header(
    lines: Sequence[str], vocabulary: ColumnVocabulary, file: Path, user_columns: set[str]
) -> tuple[str, HeadRow]:
    """Return the delimiter and the column names. If the file has none, their row takes no lines. Raises ConfigError."""
    # Some price lists have the names in a comment.
    lines = [line.lstrip("# ") for line in lines]
    layout = find_layout(lines)
    names_min = NAMES_MIN if vocabulary.by_content else min(NAMES_MIN, len(vocabulary.needed))
    # A title such as "From, To" is narrower than the table.
    width_min = layout.rows[0].count_filled() // 2 + 1 if layout and vocabulary.by_content else names_min
    best: tuple[int, str, HeadRow] = (names_min - 1, "", HeadRow(0, 0, []))
    for delimiter, row in rows_by_delimiter(lines):
        if row.count_filled() >= width_min and row.count_values() < max(NAMES_MIN, row.count_filled() // 4):
            cells = [cell.strip() for cell in row.cells[:CELLS_MAX]]
            known = {places[0] for places in guess_columns(cells, vocabulary).values()}
            known |= {place for place, cell in enumerate(cells) if normalize_column_name(cell) in user_columns}
            if len(known) > best[0] and not (layout and row.count_values() and row in layout.rows):
                best = (len(known), delimiter, row)
    if best[1]:
        return best[1:]
    if layout is not None:
        if layout.header is not None and vocabulary.by_content:
            return layout.delimiter, layout.header
        rows, first = [[cell.strip() for cell in row.cells] for row in layout.rows], layout.rows[0].begin
        names = vocabulary.name_columns(rows[:HEADERLESS_ROWS]) if vocabulary.name_columns else ()
        if layout.header is None and (names or vocabulary.by_content):
            return layout.delimiter, HeadRow(first, first, list(names) or [""] * max(map(len, rows)))
    raise InputError(
        f"no header row found for {vocabulary.what}",
        where=str(file),
        expected="a table with " + ", ".join(group[0] for group in vocabulary.needed),
        actual=next((line.strip() for line in lines if line.strip()), "nothing")[:200],
        hint=Text(
            "Add a header row", Text(", or specify the columns with ", Setting("columns", "COLUMN", key="FIELD"))
        ),
    )
