"""Encodes the rows of a table as JSON documents that can be read separately.

Empty cells are left out. A damaged row gets a field named ``*`` with the reason, so that ``parse`` refuses only this
row, and the operator can correct it.
"""

import csv
import io
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from ledger.errors import EncodingError, FieldError
from ledgerd.base.tables.encodings import BYTE_ORDER_MARK, decode_lenient
from ledgerd.cdr.platforms.base import check_document_count, check_document_size, split_json
from ledgerd.cdr.platforms.fields import decode_utf8

_STRICT: Final = csv.reader((), strict=True).dialect
"""The CSV dialect that refuses wrong quotes. It is created only once, because that takes as long as reading a short
row."""

ROW_ERROR_FIELD: Final = "*"
"""The field with the reason why a row is invalid; no platform has a column of this name."""
CELL_CHARACTERS_MAX: Final = 400
"""Unused cells are shortened to this length if a row is too long to keep: even a hundred of them fit."""
LEFT_OUT: Final = "excluded by [skip] in the mapping"
TORN_QUOTES: Final = "unclosed or misplaced quote"
FIX_ROW_HINT: Final = f'Correct the row. If you are editing a dead letter, also remove its "{ROW_ERROR_FIELD}" field'
SEVERAL_CALLS: Final = "several calls in one line"
ONE_LINE: Final = "If you post with curl, use --data-binary, because --data removes line breaks"


def split_json_lines(body: bytes) -> tuple[list[bytes], bool]:
    """Return the JSON documents in a body: a single one, an array, or one on each line.

    Invalid UTF-8 is read as Windows-1252, so that the call remains readable. A line that is not JSON becomes a
    document of its own, which is refused alone. Raises EncodingError for any other body.
    """
    mended = decode_lenient(body.removeprefix(BYTE_ORDER_MARK)).strip().encode()
    try:
        return split_json(mended)
    except EncodingError:
        lines = [line.strip() for line in mended.split(b"\n") if line.strip()]
        if mended.startswith(b"[") or not any(line[:1] == b"{" and line[-1:] == b"}" for line in lines[1:]):
            raise
    check_document_count(len(lines))
    return lines, True


def encode_csv_row(cells: Iterable[str]) -> bytes:
    """Return the document from which ``read_row`` reads these cells."""
    row = io.StringIO()
    csv.writer(row, quoting=csv.QUOTE_ALL, lineterminator="").writerow(cells)
    return row.getvalue().encode()


def read_row(document: bytes) -> tuple[list[str], str]:
    """Return the values of a CSV row, and its JSON text. Raises EncodingError if the document is invalid."""
    check_document_size(document)
    text = decode_utf8(document)
    is_one_line = "\n" not in text and "\r" not in text
    try:
        rows = list(csv.reader((text,) if is_one_line else io.StringIO(text, newline=""), _STRICT))
    except csv.Error as error:
        raise EncodingError("invalid CSV row", where="cdr", expected="comma-separated values", actual=error) from None
    if len(rows) != 1:
        raise EncodingError("wrong number of CSV rows", where="cdr", expected="one row", actual=len(rows))
    return rows[0], text


def named_row(names: Sequence[str], cells: Sequence[str]) -> dict[str, Any]:
    """Return a row's cells by column name; empty cells, and cells beyond the last column name, are left out."""
    return {name: cell for name, cell in zip(names, cells, strict=False) if cell}


def check_width(row: object) -> None:
    """Raise FieldError if a row is damaged, or has more or fewer cells than columns."""
    if isinstance(row, dict) and ROW_ERROR_FIELD in row:
        misfit = row[ROW_ERROR_FIELD]
        actual = str(misfit[0] if isinstance(misfit, list) and misfit else misfit)
        if actual == TORN_QUOTES:
            hint = FIX_ROW_HINT
            raise FieldError(actual, where="cdr", expected='CSV quoting, e.g. "a ""b"" c"', hint=hint)
        raise FieldError(
            "the row does not match the header",
            where="cdr",
            expected="as many columns as the header",
            actual=actual,
            hint=ONE_LINE if actual.endswith(SEVERAL_CALLS) else FIX_ROW_HINT,
        )


def shorten(text: str) -> str:
    """Return a text cut to the length of a cell, with the number of characters that are missing."""
    if len(text) <= CELL_CHARACTERS_MAX:
        return text
    return f"{text[:CELL_CHARACTERS_MAX]}... ({len(text) - CELL_CHARACTERS_MAX:,} more characters)"


def encode_row(row: object) -> bytes:
    """Return a row as compact JSON."""
    return msgspec.json.encode(row)
