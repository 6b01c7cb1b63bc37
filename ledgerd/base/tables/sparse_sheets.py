"""Removes blank cells and gaps far below or beside the table in an Excel workbook.

Readers of spreadsheets keep every cell up to the last one in memory: one blank cell in row 1,000,000 makes a million
rows of a thousand. Only sheets that are almost empty are rewritten.
"""

import re
import zipfile
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import IO, Final
from xml.etree.ElementTree import ParseError, iterparse

from ledger.errors import InputError

CELLS_MAX: Final = 5_000_000
"""Maximum number of cells that an almost empty sheet may take in memory: 200 MB."""
GAP_ROWS_MAX: Final = 1_000
"""Longer gaps between rows are removed. Rows above the first gap keep their numbers."""

LONG_STRING_BYTES: Final = 500
REPEATED_BYTES_MAX: Final = 64 * 1024 * 1024
"""Limit for the total size of all cells with more than LONG_STRING_BYTES."""

CHUNK_BYTES: Final = 4 * 1024 * 1024
_TAIL_BYTES: Final = 64 * 1024
"""The number of the last row in a chunk is searched in this many bytes at the end of the chunk."""
_SHEET: Final = re.compile(r"xl/worksheets/[^/]+\.xml")
_STRINGS: Final = "xl/sharedStrings.xml"
_STRING_END: Final = re.compile(rb"</(?:\w+:)?si>|<(?:\w+:)?si/>")
_STRING_CELL: Final = re.compile(rb"""\bt=["']s["'][^>]*>\s*<(?:\w+:)?v>\s*0*(\d+)""")
_CELL_NAME: Final = re.compile(rb'\br="([A-Z]{1,3})(\d{1,7})"')
_FAR_COLUMN: Final = re.compile(rb'\br="([A-Z]{2,3})\d{1,7}"')
_EMPTY_ROW: Final = re.compile(rb"<(?:\w+:)?row\b[^>]*/>")
_ROW: Final = re.compile(rb'<(?:\w+:)?row\b[^>]*?\br="(\d+)"[^>]*>')
_ROW_END: Final = re.compile(rb"</(?:\w+:)?row>")
_CELL: Final = re.compile(rb"<((?:\w+:)?)c\b([^>]*?)(?:/>|>(.*?)</\1c>)", re.DOTALL)
_FORMULA_OR_TAG: Final = re.compile(rb"<(?:\w+:)?f\b[^>]*>[^<]*</(?:\w+:)?f>|<[^>]*>")


def compact_workbook(file: Path, folder: Path) -> Path:
    """Return a workbook without blank cells far from its tables: the file itself, or a changed copy in ``folder``.

    Raises InputError if a sheet is still almost empty and too large to be read.
    """
    with zipfile.ZipFile(file) as archive:
        sheets = {name for name in archive.namelist() if _SHEET.fullmatch(name) and _is_sparse(archive, name)}
        if not sheets:
            return file
        blanks = _blank_strings(archive)
        written = folder / f"{file.name}.compact"
        with zipfile.ZipFile(written, "w") as out:
            for name in archive.namelist():
                with archive.open(name) as stream, out.open(name, "w", force_zip64=True) as copy:
                    if name in sheets:
                        _compact_sheet(stream, copy, blanks, _cells_max(archive, name), str(file))
                    else:
                        for chunk in read_chunks(stream):
                            copy.write(chunk)
    return written


def refuse_repeated_strings(file: Path) -> None:
    """Raise InputError if a workbook repeats long texts so often that they exceed REPEATED_BYTES_MAX.

    The file stores such a text once, but the reader makes a copy for each cell.
    """
    with zipfile.ZipFile(file) as archive:
        if _STRINGS not in archive.namelist():
            return
        sizes = enumerate(map(len, _split_stream(archive, _STRINGS, _STRING_END)))
        long = {b"%d" % index: size for index, size in sizes if size > LONG_STRING_BYTES}
        total = 0
        for name in filter(_SHEET.fullmatch, archive.namelist() if long else ()):
            for row in _split_stream(archive, name, _ROW_END):
                total += sum(long.get(index, 0) for index in _STRING_CELL.findall(row))
                if total > REPEATED_BYTES_MAX:
                    raise InputError(
                        "the workbook contains too much long text",
                        where=str(file),
                        expected=f"at most {REPEATED_BYTES_MAX >> 20} MiB in cells of over {LONG_STRING_BYTES} bytes",
                        hint="Delete the column with the long text, or save the table as CSV",
                    )


def _split_stream(archive: zipfile.ZipFile, name: str, end: re.Pattern[bytes]) -> Iterator[bytes]:
    """Yield the parts of a file in an archive that lie between the matches of ``end``."""
    rest = b""
    with archive.open(name) as stream:
        for chunk in read_chunks(stream):
            *parts, rest = end.split(rest + chunk)
            yield from parts


def read_chunks(stream: IO[bytes]) -> Iterator[bytes]:
    """Yield a file in parts of a few megabytes."""
    return iter(lambda: stream.read(CHUNK_BYTES), b"")


def _is_sparse(archive: zipfile.ZipFile, name: str) -> bool:
    """Return whether a sheet's last row and column enclose far more cells than its file can contain."""
    last_row = 0
    columns = {b"Z"}
    with archive.open(name) as stream:
        for chunk in read_chunks(stream):
            columns.update(_FAR_COLUMN.findall(chunk))
            rows = [int(row) for _, row in _CELL_NAME.findall(chunk[-_TAIL_BYTES:])]
            last_row = max(last_row, *rows, 0)
    return last_row * max(map(_column_number, columns)) > _cells_max(archive, name)


def _cells_max(archive: zipfile.ZipFile, name: str) -> int:
    # A cell with a value takes more than twenty bytes in the file.
    return max(CELLS_MAX, archive.getinfo(name).file_size)


def _column_number(letters: bytes) -> int:
    number = 0
    for letter in letters:
        number = number * 26 + letter - ord("A") + 1
    return number


def _blank_strings(archive: zipfile.ZipFile) -> set[int]:
    """Return the indexes of blank texts in the workbook's table of shared strings."""
    blanks: set[int] = set()
    if _STRINGS not in archive.namelist():
        return blanks
    number = 0
    try:
        with archive.open(_STRINGS) as stream:
            for _, element in iterparse(stream):  # noqa: S314 - expat refuses what grows without bound
                if element.tag.rpartition("}")[2] == "si":
                    if not "".join(element.itertext()).strip():
                        blanks.add(number)
                    number += 1
                    element.clear()
    except ParseError:
        # The library that reads the workbook will report what is wrong.
        return set()
    return blanks


def _compact_sheet(stream: IO[bytes], out: IO[bytes], blanks: set[int], cells_max: int, where: str) -> None:
    """Copy a sheet without its blank cells and without long gaps between rows."""
    last = 0
    closed = 0
    width = 0
    far = ""
    rest = b""
    for chunk in read_chunks(stream):
        *rows, rest = _split_rows(rest + chunk)
        for row in rows:
            text = _EMPTY_ROW.sub(b"", row)
            begin = _ROW.search(text)
            if begin is None:
                out.write(text)
                continue
            out.write(text[: begin.start()])
            cells = [cell for cell in _CELL.finditer(text, begin.end()) if _is_filled(cell, blanks)]
            if not cells:
                continue
            number = int(begin[1])
            closed += number - last - 1 if number - last > GAP_ROWS_MAX else 0
            last = number
            new = b"%d" % (number - closed)
            out.write(text[begin.start() : begin.start(1)] + new + text[begin.end(1) : begin.end()])
            for cell in cells:
                name = _CELL_NAME.search(cell[0])
                if name is None:
                    out.write(cell[0])
                    continue
                if (column := _column_number(name[1])) > width:
                    width = column
                    far = (name[1] + name[2]).decode()
                out.write(cell[0][: name.start(2)] + new + cell[0][name.end(2) :])
            out.write(text[text.rindex(b"</") :])
        if (last - closed) * width > cells_max:
            raise InputError(
                "the spreadsheet has content far outside its table",
                where=where,
                actual=f"cell {far}",
                hint="Delete the content outside the table, or save only the table as CSV",
            )
    out.write(_EMPTY_ROW.sub(b"", rest))


def _split_rows(data: bytes) -> list[bytes]:
    """Return the complete rows in a part of a sheet, and as last item the rest of it."""
    ends = [end.end() for end in _ROW_END.finditer(data)]
    return [data[begin:end] for begin, end in pairwise([0, *ends, len(data)])]


def _is_filled(cell: re.Match[bytes], blanks: set[int]) -> bool:
    text = _FORMULA_OR_TAG.sub(b"", cell[3] or b"").strip()
    return bool(text) and not (b't="s"' in cell[2] and text.isdigit() and int(text) in blanks)
