"""Opens files with tables: CSV in any usual encoding, gzip and zip files, and spreadsheets of Excel and LibreOffice.

``extract_tables`` returns the tables of a file as text files, and ``find_and_repair_quotes`` writes each row on one
line. A file that needs no change is used directly. A changed copy of any other file is written to a temporary folder.
"""

import codecs
import csv
import errno
import gzip
import lzma
import os
import re
import shutil
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Iterable, Iterator
from datetime import date, datetime, time, timedelta
from itertools import islice
from pathlib import Path
from typing import IO, Final, NamedTuple, cast

from ledger.errors import ConfigError, EncodingError, InputError
from ledgerd.base.tables.code_pages import CODE_PAGES, find_encodings
from ledgerd.base.tables.csv_rows import ROW_LINES_MAX, ParsedRow, RowFormat, join_row, read_row_at
from ledgerd.base.tables.encodings import SAMPLE_BYTES, detect_encoding
from ledgerd.base.tables.sparse_sheets import CHUNK_BYTES, compact_workbook, read_chunks, refuse_repeated_strings

HEAD_BYTES: Final = 256 * 1024
UNPACKED_BYTES_MAX: Final = 32 * 1024**3
"""Maximum size of an unpacked file: a month of calls of a large carrier."""
EXPANSION_MAX: Final = 200
"""Call files shrink to about a tenth. A file that expands by more than this factor is not one."""
SMALL_BYTES: Final = 64 * 1024 * 1024
"""Any file may expand to this size."""
RESERVE_BYTES: Final = 256 * 1024 * 1024
"""Free space that unpacking leaves on the disk for other programs."""
NESTED_ARCHIVES_MAX: Final = 4
"""Maximum number of archives within each other."""

_SPREADSHEET_EPOCH: Final = datetime(1899, 12, 31)  # noqa: DTZ001 - a spreadsheet has no time zones
"""The day from which spreadsheets count. A cell with a duration is a time in that year or 1900."""
CONTROL_SHARE_MAX: Final = 0.03
"""A file with a larger share of control characters is binary."""
_CONTROL: Final = re.compile(rb"[\x01-\x08\x0e-\x1a\x1c-\x1f]")
_BER: Final = re.compile(rb"[\x30\x31\x60-\x7f\xa0-\xbf]")
"""The first byte of a constructed value in ASN.1's Basic Encoding Rules, with which CDR and TAP files begin."""
CODE_PAGE_SAMPLE_BYTES: Final = 1 << 16
_ZIP: Final = b"PK\x03\x04"
_ENCRYPTED_FLAG: Final = 1
_ZIP_METHODS: Final = frozenset({zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA})
DAMAGED_ARCHIVE_ERRORS: Final = (EOFError, zlib.error, lzma.LZMAError, zipfile.BadZipFile, NotImplementedError)
"""What the methods of compression raise for damaged data. bzip2 and gzip raise OSError instead."""
_GZIP: Final = b"\x1f\x8b"
_OLD_EXCEL: Final = b"\xd0\xcf\x11\xe0"
_OTHER_FILE_NAMES: Final = re.compile(
    r"\.(json|xml|pdf|html?|md|png|jpe?g|sig|asc|md5|sha\d+)$|(^|/)(__MACOSX|\.)", re.IGNORECASE
)
"""Names of files in an archive that do not contain tables."""


class TextTable(NamedTuple):
    """A sheet of a workbook, a file in an archive, or a whole file, as UTF-8 text."""

    title: str
    path: Path
    code_pages: tuple[str, ...] = ()
    """The one from which it was converted, and then any others that fit as well. Empty for Unicode."""


def extract_tables(file: Path, folder: Path) -> list[tuple[str, Path]]:
    """Return the title and the path of each of ``extract_texts``. Raises ConfigError."""
    return [(table.title, table.path) for table in extract_texts(file, folder)]


def extract_texts(file: Path, folder: Path, code_page: str = "") -> list[TextTable]:
    """Return the tables in a file as UTF-8 text, each with its title: the name of its sheet, or of the file.

    folder: for new files. code_page: of text that is not Unicode; empty: detect it. Raises ConfigError if a file cannot
    be read or has no table.
    """
    try:
        return [_to_utf8(title, path, folder, code_page) for title, path in _unpack(file, folder, _Unpacker(file))]
    except DAMAGED_ARCHIVE_ERRORS as error:
        hint = "The file may be damaged or truncated. Request a new copy"
        raise InputError("cannot decompress the file", where=str(file), actual=error, hint=hint) from None
    except EncodingError as error:
        raise InputError(error.what, where=str(file), expected=error.expected, hint=error.hint_text) from None
    except OSError as error:
        raise access_error(error, file, folder) from None


def access_error(error: OSError, file: Path, folder: Path) -> ConfigError:
    """Return the error for a file that cannot be read, or a temporary folder that cannot be written."""
    if error.errno not in {errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EROFS}:
        return InputError("cannot read the file", where=str(file), actual=error.strerror or error)
    return ConfigError(
        "not enough space for temporary files",
        where=str(folder),
        actual=os.strerror(error.errno),
        hint=(
            f"{file.name} is decompressed or converted there. Free some space, or set TMPDIR to a directory "
            "on a larger disk"
        ),
    )


class _Unpacker:
    """Writes the files within one of the user's files, up to a limit for all of them together."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._written = 0
        self._bytes_max = min(UNPACKED_BYTES_MAX, max(SMALL_BYTES, EXPANSION_MAX * file.stat().st_size))

    def write(self, packed: IO[bytes], path: Path) -> None:
        """Unpack a stream. Raises InputError beyond the limit, and OSError if the disk is nearly full."""
        with path.open("wb") as out:
            for chunk in read_chunks(packed):
                self._written += len(chunk)
                if self._written > self._bytes_max:
                    raise InputError(
                        "the file is too large when decompressed",
                        where=str(self._file),
                        expected=f"at most {self._bytes_max} bytes",
                        hint="If this is the right file, decompress it yourself and submit it in parts",
                    )
                if shutil.disk_usage(path.parent).free < RESERVE_BYTES:
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
                out.write(chunk)

    def check_entries(self, archive: zipfile.ZipFile) -> None:
        """Raise InputError if a ZIP file has a password, or a compression method that Python lacks."""
        for entry in archive.infolist():
            is_encrypted = entry.flag_bits & _ENCRYPTED_FLAG
            if (is_encrypted or entry.compress_type not in _ZIP_METHODS) and not _OTHER_FILE_NAMES.search(
                entry.filename
            ):
                method = zipfile.compressor_names.get(entry.compress_type, entry.compress_type)  # type: ignore[attr-defined]
                problem = (
                    "is password-protected" if is_encrypted else f"has an unsupported compression method ({method})"
                )
                hint = "Extract the files with another program, and submit them"
                raise InputError(f"the ZIP file {problem}", where=str(self._file), hint=hint)


def _unpack(file: Path, folder: Path, unpacker: _Unpacker, level: int = 0) -> list[tuple[str, Path]]:
    if level > NESTED_ARCHIVES_MAX:
        raise InputError("too many nested archives", where=str(file), expected=f"at most {NESTED_ARCHIVES_MAX}")
    with file.open("rb") as stream:
        begin = stream.read(8)
    if begin.startswith(_GZIP):
        path = folder / f"{file.name}.unpacked"
        with gzip.open(file) as packed:
            unpacker.write(cast("IO[bytes]", packed), path)
        return [(file.name, path)]
    if begin.startswith(_OLD_EXCEL):
        return _read_spreadsheet(file, folder)
    if not begin.startswith(_ZIP):
        return [(file.name, file)]
    with zipfile.ZipFile(file) as archive:
        unpacker.check_entries(archive)
        names = [name for name in archive.namelist() if not name.endswith("/")]
        if "[Content_Types].xml" in names or "mimetype" in names:
            refuse_repeated_strings(file)
            return _read_spreadsheet(compact_workbook(file, folder), folder)
        tables: list[tuple[str, Path]] = []
        for name in names:
            if _OTHER_FILE_NAMES.search(name):
                continue
            inner = Path(tempfile.mkdtemp(dir=folder))
            path = inner / "unpacked"
            with archive.open(name) as packed:
                unpacker.write(packed, path)
            tables += [
                (name if one == path else f"{name}, {title}", one)
                for title, one in _unpack(path, inner, unpacker, level + 1)
            ]
    if not tables:
        raise InputError("the archive contains no table", where=str(file), actual=", ".join(names)[:200])
    return tables


def _read_spreadsheet(file: Path, folder: Path) -> list[tuple[str, Path]]:
    """Write each sheet of a spreadsheet as CSV."""
    from python_calamine import CalamineError, CalamineWorkbook

    tables = []
    try:
        with CalamineWorkbook.from_path(str(file)) as book:
            for number, name in enumerate(book.sheet_names):
                sheet = book.get_sheet_by_name(name, load_merged_cells=False)
                # A single row is no table, but beside other sheets it may be a note or a last call.
                if not sheet.total_height and not (sheet.height and len(book.sheet_names) > 1):
                    continue
                path = folder / f"{number}.csv"
                with path.open("w", encoding="utf-8", newline="") as out:
                    csv.writer(out).writerows([_text_of(cell) for cell in row] for row in sheet.iter_rows())
                tables.append((name, path))
    except CalamineError as error:
        raise InputError("cannot read the file as a spreadsheet", where=str(file), actual=error) from None
    if not tables:
        raise InputError("the spreadsheet is empty", where=str(file))
    return tables


def _text_of(cell: object) -> str:
    """Return a spreadsheet cell as text."""
    if isinstance(cell, datetime) and cell.year <= 1900:
        cell = cell - _SPREADSHEET_EPOCH
    if isinstance(cell, datetime):
        return cell.isoformat(" ")
    if isinstance(cell, date | time):
        return cell.isoformat()
    if isinstance(cell, timedelta):
        minutes, seconds = divmod(round(cell.total_seconds()), 60)
        return f"{minutes // 60}:{minutes % 60:02}:{seconds:02}"
    if isinstance(cell, float) and cell.is_integer() and abs(cell) < 2**53:
        return str(int(cell))
    return str(cell)


def _to_utf8(title: str, path: Path, folder: Path, code_page: str) -> TextTable:
    """Return a text file in UTF-8 whose lines end with a line feed. Raises EncodingError if the file is not text."""
    with path.open("rb") as stream:
        head = stream.read(HEAD_BYTES)
    encoding = detect_encoding(head)
    if encoding.name == "utf-8":
        _refuse_binary(head[:SAMPLE_BYTES])
    pages: tuple[str, ...] = ()
    if encoding.name == "utf-8" and not _is_utf8(path):
        pages = (code_page,) if code_page else _find_code_pages(path)
    name = pages[0] if pages else encoding.name
    if name == "utf-8" and not encoding.has_returns:
        return TextTable(title, path)
    written = folder / f"{path.name}.utf8"
    newline = None if encoding.has_returns else ""
    with (
        path.open(encoding=name, errors="replace", newline=newline) as text,
        written.open("w", encoding="utf-8") as out,
    ):
        shutil.copyfileobj(text, out, CHUNK_BYTES)
    return TextTable(title, written, pages)


def _refuse_binary(head: bytes) -> None:
    """Raise EncodingError if the first bytes of a file are not text."""
    if len(_CONTROL.findall(head)) <= len(head) * CONTROL_SHARE_MAX:
        return
    what = "the file is in binary ASN.1 format" if _BER.match(head) else "the file is binary, possibly ASN.1"
    hint = "Convert it to CSV with the decoder of the switch or mediation system that wrote it"
    raise EncodingError(what, expected="CSV or a spreadsheet", hint=hint)


def _find_code_pages(path: Path) -> tuple[str, ...]:
    """Return the code pages that fit the first lines that are not ASCII, wherever they are in the file."""
    sample = bytearray()
    with path.open("rb") as stream:
        while len(sample) < CODE_PAGE_SAMPLE_BYTES and (line := stream.readline(HEAD_BYTES)):
            if not line.isascii():
                sample += line
    return tuple(find_encodings(bytes(sample), tuple(CODE_PAGES))) or ("cp1252",)


def _is_utf8(path: Path) -> bool:
    decoder = codecs.getincrementaldecoder("utf-8")()
    try:
        with path.open("rb") as stream:
            for chunk in read_chunks(stream):
                decoder.decode(chunk)
        decoder.decode(b"", final=True)
    except UnicodeDecodeError:
        return False
    return True


def rewrite_lines(path: Path, folder: Path, change: Callable[[IO[bytes]], Iterable[bytes]]) -> Path:
    """Write a new file with the lines that ``change`` makes of the old one; return its path."""
    written = Path(tempfile.mkdtemp(dir=folder)) / path.name
    with path.open("rb") as stream, written.open("wb") as out:
        out.writelines(change(stream))
    return written


def find_and_repair_quotes(path: Path, folder: Path, delimiter: str, width: int) -> tuple[bool, Path]:
    r"""Repair the quotes of a table, so that each row is one line.

    Returns whether it has quotes, and the file to read: a repaired copy in ``folder``, or ``path`` itself.
    width: number of cells in a row, by which a missing end quote is noticed. Quotes within quotes are doubled, also if
    a database wrote them with a backslash. A line break within quotes becomes a blank.
    """
    with path.open("rb") as stream:
        if not any(b'"' in chunk for chunk in read_chunks(stream)):
            return False, path
    with path.open("rb") as stream:
        if not any(b'\\"' in line or line.count(b'"') % 2 for line in stream):
            return True, path
    return True, rewrite_lines(path, folder, lambda lines: _repaired_rows(lines, delimiter, width))


def _repaired_rows(stream: Iterable[bytes], delimiter: str, width: int) -> Iterator[bytes]:
    """Yield one line for each row, with all quotes in pairs."""
    table = RowFormat(delimiter, lambda cells: len(cells) == width, is_known=True)
    following = (line.decode("utf-8", "replace").rstrip("\r\n") for line in stream)
    lines: list[str] = []
    while lines := lines + list(islice(following, ROW_LINES_MAX - len(lines))):
        row = ParsedRow(1, None) if '"' not in lines[0] else read_row_at(lines, 0, table, is_end=True)
        text = lines[0].replace('"', "") if row.cells is None else join_row(row.cells, delimiter).replace("\n", " ")
        yield text.encode() + b"\n"
        del lines[: row.size]
