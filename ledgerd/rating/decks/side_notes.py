"""Reads the text that a rate deck has apart from its table: on other sheets, and in notes attached to cells."""

import csv
import html
import re
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ledgerd.base.tables.column_names import guess_columns
from ledgerd.base.tables.files import DAMAGED_ARCHIVE_ERRORS
from ledgerd.base.tables.table_file import TableFile
from ledgerd.rating.decks.column_names import DECK_COLUMNS

TEXT_BYTES_MAX: Final = 65_536
"""Only the beginning of a sheet is read: a longer one is a table of codes or rates."""
NOTES_BYTES_MAX: Final = 1_048_576
PARTS_MAX: Final = 20
CELL_CHARACTERS_MAX: Final = 1_000

_NOTES_FILE: Final = re.compile(r"xl/comments[\w/]*\.xml")
_NOTE_TEXT: Final = re.compile(r"<t(?: [^<>]*)?>([^<]*)")
_TERM_LABELS: Final = {
    "minimum": "minimum {} s",
    "increment": "increment {} s",
    "grace": "free for {} s",
    "fee": "connection fee {}",
    "minimum_charge": "minimum charge {}",
}


def read_side_notes(sheet: TableFile) -> Iterator[tuple[str, str]]:
    """Yield each line of text outside a deck's table, after words for where it is."""
    for title, path in sheet.unread_parts[:PARTS_MAX]:
        yield from ((f"in {title}", line) for line in _read_lines(path))
    yield from (("attached to a cell", text) for text in _read_cell_notes(Path(sheet.name)))


def _read_lines(path: Path) -> Iterator[str]:
    """Yield the rows of a sheet as text. A figure below a heading such as Increment gets it as its label."""
    with path.open("rb") as stream:
        lines = stream.read(TEXT_BYTES_MAX).decode(errors="replace").splitlines()
    labels: dict[int, str] = {}
    for row in csv.reader(lines):
        cells = [cell.strip()[:CELL_CHARACTERS_MAX] for cell in row]
        if any(re.search("[0-9]", cell) for cell in cells):
            labelled = (
                labels.get(at, "{}").format(cell) if re.fullmatch("[0-9.]+", cell) else cell
                for at, cell in enumerate(cells)
            )
            yield ", ".join(filter(None, labelled))
        elif any(cells):
            named = guess_columns(cells, DECK_COLUMNS) if sum(map(bool, cells)) > 1 else {}
            labels = {named[field][0]: label for field, label in _TERM_LABELS.items() if field in named}
            yield ", ".join(filter(None, cells))


def _read_cell_notes(file: Path) -> list[str]:
    """Return the notes that are attached to the cells of an Excel workbook."""
    if not file.is_file() or not zipfile.is_zipfile(file):
        return []
    notes = list[str]()
    try:
        with zipfile.ZipFile(file) as archive:
            for name in list(filter(_NOTES_FILE.fullmatch, archive.namelist()))[:PARTS_MAX]:
                with archive.open(name) as stream:
                    notes += stream.read(NOTES_BYTES_MAX).decode(errors="replace").split("</comment>")
    except (*DAMAGED_ARCHIVE_ERRORS, OSError, RuntimeError):
        # The rates were read, so only the notes are damaged.
        return []
    texts = (html.unescape("".join(_NOTE_TEXT.findall(note))) for note in notes)
    return [" ".join(text.split())[:CELL_CHARACTERS_MAX] for text in texts]
