"""Splits an invoice, whether CSV, workbook or PDF, into its tables and the text around them.

Unlike a call file, an invoice may have several tables on one sheet: a summary, the calls, other charges. A table begins
at a header, which is a row of words above rows of numbers.
"""

import csv
import re
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledgerd.base.tables.column_names import guess_columns
from ledgerd.base.tables.csv_rows import DELIMITERS
from ledgerd.base.tables.files import access_error, extract_tables
from ledgerd.base.tables.table_file import Files, as_file_list
from ledgerd.file_checks.invoices.column_names import INVOICE_COLUMNS
from ledgerd.file_checks.invoices.pdf_rows import is_pdf, read_pdf_rows

ROWS_MAX: Final = 200_000
COLUMNS_MAX: Final = 200
CELL_CHARACTERS_MAX: Final = 2_000
"""Longer cells are cut, so that a paragraph of terms costs no more time than a line."""
SAMPLE_LINES: Final = 200
"""Number of lines by which the delimiter is chosen."""

_NUMBER: Final = re.compile(
    # Letters before a percentage are no currency: "VAT 15%" names a column.
    r"(?![A-Z].*%)"
    r"\W{0,2}(?:[A-Z]{1,3} ?)?\W{0,2}[0-9][0-9.,:' \u00a0\u202f\u2019]*(?:[^\W\d_]{0,7}\W{0,3})"
)


class Row(NamedTuple):
    """A row of an invoice that is not empty."""

    number: int
    """Its line in the file or sheet, from 1; in a PDF, its position among the rows with figures."""
    cells: tuple[str, ...]
    part: str = ""
    """The page, sheet or file, if there are several."""

    @property
    def text(self) -> str:
        """Return all cells as one text."""
        return "  ".join(filter(None, self.cells))

    @property
    def numbers(self) -> list[int]:
        """Return the columns that have a number."""
        return [column for column, cell in enumerate(self.cells) if _NUMBER.fullmatch(cell)]


@dataclass(slots=True)
class Section:
    """The rows below one header, or before the first."""

    names: tuple[str, ...] = ()
    title: str = ""
    """The single line of text directly above the header."""
    rows: list[Row] = field(default_factory=list)
    file: str = ""
    """The name of its file, if there are several. Each ``Row.part`` begins with it."""


class Document(NamedTuple):
    """The contents of the files of one invoice."""

    name: str
    sections: list[Section]
    is_pdf: bool


def read_document(files: Files) -> Document:
    """Read the files of an invoice. Raises InputError."""
    paths = as_file_list(files)
    sections = list[Section]()
    has_pdf = False
    with tempfile.TemporaryDirectory(prefix="ledger-settle-") as folder:
        for file in paths:
            name = name_among(file, paths) if len(paths) > 1 else ""
            try:
                if is_pdf(file):
                    has_pdf = True
                    sections += _split(list(_read_pdf(file, name)), name)
                    continue
                sheets = extract_tables(file, Path(tempfile.mkdtemp(dir=folder)))
                for title, path in sheets:
                    part = f"{name} {title * (len(sheets) > 1)}".strip()
                    sections += _split(list(_read_rows(file, path, part)), name)
            except OSError as error:
                raise access_error(error, file, Path(folder)) from None
    return Document(str(paths[0]), sections, has_pdf)


def name_among(file: Path, files: Sequence[Path]) -> str:
    """Return the name of a file, with its directory if another has the same."""
    return str(file) if any(other != file and other.name == file.name for other in files) else file.name


def _read_pdf(file: Path, name: str) -> Iterator[Row]:
    count = 0
    for page, cells in read_pdf_rows(file):
        row = Row(0, tuple(cells), f"{name} page {page}".strip())
        has_figures = len(cells) > 1 and bool(row.numbers)
        count += has_figures
        yield row._replace(number=count * has_figures)


def _read_rows(file: Path, path: Path, part: str) -> Iterator[Row]:
    with path.open(encoding="utf-8-sig", errors="replace", newline="") as text:
        head = [line[:CELL_CHARACTERS_MAX] for line in islice(text, SAMPLE_LINES)]
        text.seek(0)
        reader = csv.reader(
            text, delimiter=max(DELIMITERS, key=lambda mark: _count_numbers(head, mark)), skipinitialspace=True
        )
        try:
            for cells in reader:
                if reader.line_num > ROWS_MAX:
                    hint = Text("If this is the supplier's call list, specify it with ", Setting("theirs"))
                    raise InputError("too many lines for an invoice", str(file), f"at most {ROWS_MAX:,}", hint=hint)
                row = tuple(" ".join(cell[:CELL_CHARACTERS_MAX].split()) for cell in cells[:COLUMNS_MAX])
                if any(row):
                    yield Row(reader.line_num, row, part)
        except csv.Error as error:
            raise InputError("invalid CSV", where=f"{file}, line {reader.line_num}", actual=error) from None


def _count_numbers(lines: Sequence[str], delimiter: str) -> tuple[int, int]:
    """Return how well a delimiter splits lines: the number of numbers less the signs of a wrong split, and of cells."""
    rows = [next(csv.reader([line.replace("\0", "")], delimiter=delimiter), []) for line in lines]
    cells = [cell.strip() for row in rows if len(row) > 1 for cell in row]
    unsplit = sum(bool(re.search(r"[;\t|][-0-9]", cell)) for cell in cells) if delimiter == "," else 0
    return sum(bool(_NUMBER.fullmatch(cell)) for cell in cells) - unsplit, len(cells)


def _split(rows: Sequence[Row], file: str) -> list[Section]:
    """Split the rows of a sheet at its headers."""
    sections = [Section()]
    words = list[Row]()
    for row in rows:
        if not row.numbers:
            words.append(row)
            continue
        # The rows of words since the last row of numbers may include a header.
        headers = [at for at in range(max(len(words) - 4, 0), len(words)) if _is_header(words[at], row, sections[-1])]
        if headers:
            at = max(headers, key=lambda at: (sum(map(bool, words[at].cells)), at))
            sections[-1].rows += words[:at]
            is_titled = at and sum(map(bool, words[at - 1].cells)) == 1
            names, rest = _join_header(words[at], words[at + 1 :])
            sections.append(Section(names, words[at - 1].text if is_titled else ""))
            words = rest
        sections[-1].rows += [*words, row]
        words = []
    sections[-1].rows += words
    return [replace(section, file=file) for section in sections if section.rows]


def _is_header(row: Row, data: Row, section: Section) -> bool:
    """Return whether a row of words names the columns of the row of numbers below it."""
    named = {
        column for column, cell in enumerate(row.cells) if any(map(str.isalpha, cell)) or cell in {"#", "€", "£", "$"}
    }
    numbers = data.numbers
    if len(named) < 2 or len(named.intersection(numbers)) < len(numbers) * 2 / 3:
        return False
    if not section.names or row.cells == section.names:
        return True
    # Within a table, a row such as "Freephone, included, included" is not a header.
    cells = [row.cells[column] for column in named]
    return len(guess_columns(row.cells, INVOICE_COLUMNS)) > 1 or (
        len(set(cells)) == len(cells) > 2 and len(named) >= sum(map(bool, data.cells))
    )


def _join_header(header: Row, below: list[Row]) -> tuple[tuple[str, ...], list[Row]]:
    """Return the column names, with the units that a second row may give, and the rows that are not part of them."""
    if not below or below[0].cells[0] or len(below[0].cells) > len(header.cells) or sum(map(bool, below[0].cells)) < 2:
        return header.cells, below
    units = below[0].cells + ("",) * len(header.cells)
    return tuple(f"{name} {unit}".strip() for name, unit in zip(header.cells, units, strict=False)), below[1:]
