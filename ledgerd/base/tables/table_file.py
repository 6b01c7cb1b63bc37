"""Opens call files and price lists as SQL tables, and finds the line with the column names.

``ledgerd.base.tables.files`` reads the file formats: CSV, compressed files and spreadsheets.
"""

import csv
import re
import tempfile
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.errors import ConfigError, InputError
from ledger.texts import Setting, Text
from ledgerd.base.tables.code_pages import spelling_guesses
from ledgerd.base.tables.column_names import ColumnVocabulary, guess_columns, normalize_column_name
from ledgerd.base.tables.csv_rows import unwrap_single_cell
from ledgerd.base.tables.files import (
    HEAD_BYTES,
    TextTable,
    access_error,
    extract_texts,
    find_and_repair_quotes,
    rewrite_lines,
)
from ledgerd.base.tables.guesses import Guess
from ledgerd.base.tables.headers import (
    CELLS_MAX,
    HEAD_LINES_MAX,
    HEADERLESS_ROWS,
    filled_rows,
    find_header,
)
from ledgerd.base.tables.sql import render_sql

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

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
        code_pages: as in ``TextTable``.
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
    code_pages: tuple[str, ...] = ()

    @property
    def is_unnamed(self) -> bool:
        """Return whether the columns have only numbers for names."""
        return all(name == f"column {place}" for place, name in enumerate(self.names, 1))

    def rows_sql(self) -> str:
        """Return the SQL of all rows, with the columns ``c0``, ``c1`` and so on as text."""
        mine = [normalize_column_name(name) for name in self.names]
        parts = [_select_sql(self, range(len(mine)))]
        for other in self.others:
            theirs = [normalize_column_name(name) for name in other.names]
            # Columns without a name are the same if they are at the same position.
            places = [theirs.index(name) if name in theirs else place for place, name in enumerate(mine)]
            parts.append(_select_sql(other, places))
        return f"({' UNION ALL '.join(parts)})"

    def spelling_guesses(self, db: DuckDBPyConnection, columns: Sequence[str]) -> Iterator[Guess]:
        """Yield a question if the names in some columns, given as SQL, depend on a code page that is in doubt."""
        pages = next((part.code_pages for part in (self, *self.others) if len(part.code_pages) > 1), ())
        if pages and columns:
            query = render_sql(t"""SELECT DISTINCT trim(name) FROM (SELECT unnest([{columns:sql}]) AS name
                FROM {self.rows_sql():sql}) WHERE strlen(name) > length(name) ORDER BY 1""")
            names = (name for (name,) in db.execute(query).fetchall())
            yield from spelling_guesses(Path(self.name).name, pages, names)

    def read_footnotes(self) -> list[str]:
        """Return the lines of text below the last row that has a number in a cell of its own.

        Below a wider table, a label with its value counts as text too.
        """

        def is_text(cells: Sequence[str]) -> bool:
            are_figures = [bool(_FIGURE.fullmatch(cell)) for cell in cells if cell]
            return not any(are_figures) or (are_figures == [False, True] and len(self.names) > 2)

        lines = "".join(self._read_last_lines()).splitlines()
        rows = ([cell.strip('" ') for cell in line.split(self.delimiter)] for line in reversed(lines))
        notes = takewhile(is_text, rows)
        return [text for cells in notes if (text := self.delimiter.join(filter(None, cells)))][::-1]

    def ends_within_row(self) -> bool:
        """Return whether the last row lacks its line end, and cells that the rows before it have."""
        if self.others:
            return self.others[-1].ends_within_row()
        lines = self._read_last_lines()
        if not lines or lines[-1].endswith(("\n", "\r")):
            return False
        *earlier, last = csv.reader(lines, delimiter=self.delimiter)
        return bool(earlier and last[0]) and len(last) < min(map(len, [self.names, *earlier]))

    def _read_last_lines(self) -> list[str]:
        with self.path.open("rb") as stream:
            start = stream.seek(max(self.path.stat().st_size - FOOTNOTE_BYTES, 0))
            return stream.read().decode(errors="replace").splitlines(keepends=True)[1 if start else self.head_lines :]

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


def _select_sql(sheet: TableFile, places: Iterable[int]) -> str:
    """Return the SQL that reads some columns of one file."""
    selected = [t"c{place}" for place in places]
    columns = [t"{f'c{place}'}: 'VARCHAR'" for place in range(len(sheet.names))]
    quote = '"' if sheet.has_quotes else ""
    return render_sql(t"""SELECT {selected}
        FROM read_csv({sheet.path}, auto_detect = false, header = false, skip = {sheet.head_lines},
        delim = {sheet.delimiter}, quote = {quote}, escape = {quote}, columns = {{{columns}}},
        null_padding = true, strict_mode = false)""")


def open_table(
    files: Files, vocabulary: ColumnVocabulary, folder: Path, user_columns: Collection[str] = (), code_page: str = ""
) -> TableFile:
    """Open one or several files as a table. Raises ConfigError.

    folder: for converted copies. user_columns: column names that the user gave. code_page: of text that is not
    Unicode; empty: detect it.
    """
    first, *others = [
        _open_file(file, vocabulary, Path(tempfile.mkdtemp(dir=folder)), user_columns, code_page)
        for file in as_file_list(files)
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


def _open_file(
    file: Path, vocabulary: ColumnVocabulary, folder: Path, user_columns: Collection[str], code_page: str
) -> TableFile:
    """Open one file as a table. Sheets, and files in an archive, are joined if they have the same columns."""
    parts = extract_texts(file, folder, code_page)
    sheets = list[TableFile]()
    errors = dict[TextTable, ConfigError]()
    for part in parts:
        try:
            sheet = _open_text_file(file, part.path, vocabulary, folder=folder, user_columns=user_columns)
        except ConfigError as error:
            errors[part] = error
        except OSError as error:
            raise access_error(error, file, folder) from None
        else:
            sheets.append(replace(sheet, title=part.title if len(parts) > 1 else "", code_pages=part.code_pages))
    if not sheets:
        largest = max(errors, key=lambda part: part.path.stat().st_size, default=None)
        raise InputError("the file is empty", where=str(file)) if largest is None else errors[largest]

    relevant = [sheet for sheet in sheets if not re.search(vocabulary.other_sheets, sheet.title)] or sheets
    main = _choose_main_sheet(relevant, vocabulary)
    joined = list[TableFile]()
    unread = [(sheet.title, sheet.path) for sheet in sheets if sheet not in relevant]
    for sheet in relevant:
        continues_main = sheet.is_unnamed and len(sheet.names) == len(main.names)
        if continues_main or _has_same_columns(main, sheet):
            joined.append(replace(sheet, names=main.names) if continues_main else sheet)
        else:
            unread.append((sheet.title, sheet.path))
    for part in errors:
        if part.path.stat().st_size and _is_continuation(main, part.path):
            joined.append(replace(main, title=part.title, path=part.path, head_lines=0, above=()))
        else:
            unread.append((part.title, part.path))
    titles = [part.title for part in parts]
    first, *others = sorted(joined, key=lambda sheet: titles.index(sheet.title)) if len(parts) > 1 else joined
    return replace(first, others=tuple(others), unread_parts=tuple(unread))


def _choose_main_sheet(sheets: Sequence[TableFile], vocabulary: ColumnVocabulary) -> TableFile:
    """Return the sheet that gives the table its columns: the longest, or one with a header that it continues."""

    def rank(sheet: TableFile) -> tuple[int, int]:
        # An invoice may have a longer sheet with each call.
        known_columns = len(guess_columns(sheet.names, vocabulary)) if vocabulary.prefers_known_columns else 0
        return known_columns, sheet.path.stat().st_size

    longest = max(sheets, key=rank)
    with_header = (sheet for sheet in sheets if not sheet.is_unnamed and len(sheet.names) == len(longest.names))
    return next(with_header, longest) if longest.is_unnamed else longest


def _has_same_columns(table: TableFile, other: TableFile) -> bool:
    return sorted(map(normalize_column_name, table.names)) == sorted(map(normalize_column_name, other.names))


def _is_continuation(sheet: TableFile, path: Path) -> bool:
    """Return whether a file without column names continues a table: all its rows have the table's number of cells."""
    rows = list(filled_rows(_read_head(path)[:HEADERLESS_ROWS], 0, sheet.delimiter))
    return len(sheet.names) > 2 and all(len(row.cells) == len(sheet.names) for row in rows)


def _open_text_file(
    file: Path, path: Path, vocabulary: ColumnVocabulary, *, folder: Path, user_columns: Collection[str]
) -> TableFile:
    lines = _read_head(path)
    if sum(unwrap_single_cell(line) != line for line in lines) > len(lines) / 2:
        path = rewrite_lines(path, folder, lambda rows: map(_unwrap_line, rows))
        lines = _read_head(path)
    found = find_header(lines, vocabulary, user_columns)
    if found is None:
        raise _no_header_error(file, lines, vocabulary)
    delimiter, header = found
    names = tuple(cell.strip() for cell in header.cells[:CELLS_MAX])
    if vocabulary.by_content:
        names = tuple(
            name if normalize_column_name(name) and name not in names[:place] else f"column {place + 1}"
            for place, name in enumerate(names)
        )
    if lines[header.begin].count(delimiter) == lines[header.begin].count(f"{delimiter} ") > 1:
        # Quotes are not recognised after a blank.
        spaced = f"{delimiter} ".encode()
        close = delimiter.encode()
        path = rewrite_lines(path, folder, lambda lines: (line.replace(spaced, close) for line in lines))
    unrepaired = path
    has_quotes, path = find_and_repair_quotes(path, folder, delimiter, len(names))
    # DuckDB reads special characters in a file name as a pattern, and .gz as compressed.
    link = Path(tempfile.mkdtemp(dir=folder)) / "rows.csv"
    link.symlink_to(path.absolute())
    above = tuple(filter(None, (line.strip(" #\r,;") for line in lines[: header.begin])))
    # A title or header with line breaks in its cells has become one line.
    if path != unrepaired and header.begin and (repaired := find_header(_read_head(path), vocabulary, user_columns)):
        header = repaired.row
    head_lines = min(header.end, header.begin + 1)
    return TableFile(
        name=str(file),
        path=link,
        delimiter=delimiter,
        names=names,
        head_lines=head_lines,
        has_quotes=has_quotes,
        above=above,
    )


def _no_header_error(file: Path, lines: Sequence[str], vocabulary: ColumnVocabulary) -> InputError:
    needed = ", ".join(group[0] for group in vocabulary.needed)
    or_columns = Text(", or specify the columns with ", Setting("columns", "COLUMN", key="FIELD"))
    return InputError(
        f"no header row found for {vocabulary.what}",
        where=str(file),
        expected=f"columns named {needed}" if needed else "a table with column names above rows of numbers",
        actual=next(filter(None, (line.lstrip("# ").strip() for line in lines)), "nothing")[:200],
        hint=Text("Add or complete the header row", or_columns),
    )


def _read_head(path: Path) -> list[str]:
    with path.open("rb") as stream:
        text = stream.read(HEAD_BYTES).decode("utf-8", "replace").removeprefix("\ufeff")
    return [line.rstrip("\r") for line in text.removesuffix("\n").split("\n", HEAD_LINES_MAX)[:HEAD_LINES_MAX]]


def _unwrap_line(line: bytes) -> bytes:
    return unwrap_single_cell(line.decode("utf-8-sig", "replace").rstrip("\r\n")).encode() + b"\n"
