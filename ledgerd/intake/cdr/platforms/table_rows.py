"""Reads the rows of a table of calls, and recognizes totals, comments and repeated column names among them.

A table may be read at once or in parts, with the same result. A damaged row becomes a document whose field ``*`` has
the reason, so that only this row is refused, and the operator can correct it.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from ledger.commitment import PRIVATE_TEXT_MAX
from ledgerd.base.tables.column_names import normalize_name, remove_name_separators
from ledgerd.base.tables.csv_rows import (
    ParsedRow,
    QuoteStyle,
    RowFormat,
    join_row,
    parse_row,
    read_row_at,
    split_row,
    unwrap_single_cell,
)
from ledgerd.base.tables.encodings import BYTE_ORDER_MARK, decode_lenient
from ledgerd.intake.cdr.platforms.base import DOCUMENT_BYTES_MAX, FoundDocument, NonCallRow, ParsedTextPart
from ledgerd.intake.cdr.platforms.row_documents import (
    LEFT_OUT,
    ROW_ERROR_FIELD,
    SEVERAL_CALLS,
    TORN_QUOTES,
    encode_row,
    named_row,
    shorten,
)
from ledgerd.intake.cdr.platforms.table_format import FILLED_AT_THE_END, AddFormats, TableFormat

_TOTAL: Final = re.compile(
    r'[",;|\t ]*(?:(?:grand |sub)?totals?|sum|summe|gesamt|suma|totale|somme|average)\b[^A-Za-z]*\Z',
    re.IGNORECASE | re.ASCII,
)
"""Matches a word for a total, followed only by numbers."""
BEFORE_WORDS: Final = '",;|\t '
OTHER_BEGIN: Final = frozenset("#AGSTagst")
"""The first characters, after BEFORE_WORDS, of totals and comments that have as many cells as a row."""
_OF_A_CALL: Final = re.compile(
    r"[0-9]{1,4}[-/.][0-9]{1,2}[-/.][0-9]{1,4}|\+[0-9]{7}|(?<![0-9])[12][0-9]{9}(?:[0-9]{3})?(?![0-9])", re.ASCII
)
"""Matches values that calls have and totals do not: a date, a telephone number with a plus, or seconds since 1970."""
_RULE: Final = re.compile(r"[-+=:_*|\s]*[-=_*]{3}[-+=:_*|,;\s]*", re.ASCII)
"""Matches a line that is drawn around the column names or rows: ``-----+-----``, ``|---|---|``."""
_FENCE: Final = re.compile(r"```\w*\s*")
"""Matches the marks around a table that was copied from a message."""
DRAWN_BEGIN: Final = frozenset("-+=:_*| \0\x1a`")
_END_OF_FILE: Final = "\0\x1a \r"
"""Characters with which some systems pad the end of a file."""
_COUNT: Final = re.compile(
    r"[(\[]?(?:(?:page|seite|p\.|records?|rows?|calls?|lines?|entries|count)\b:? ?[0-9]+(?: ?(?:of|von|/) ?[0-9]+)?"
    r"|[0-9][0-9,. ]* (?:rows?|records?|calls?|lines?|entries|zeilen|eintr.ge|lignes|filas|righe)\b.*)",
    re.ASCII | re.IGNORECASE,
)
"""Matches a line that databases and reports write below a table: ``(2 rows)``, ``Page 1 of 3``."""
_WORDS: Final = re.compile(r'(?:[^\s",;|]+ ){2,}[^\s",;|]+')
"""Matches a sentence, which cannot be the beginning of an incomplete row."""


def is_decoration(text: str) -> bool:
    """Return whether a line is only decoration, such as dashes, or padding at the end of a file."""
    return _RULE.fullmatch(text) is not None or _FENCE.fullmatch(text) is not None or not text.strip(_END_OF_FILE)


def why_not_a_call(text: str, delimiter: str, *, is_row: bool, is_whole: bool) -> str:
    """Return why a line is not a call, empty if it may be one.

    is_row: the line has as many cells as a row. is_whole: the line is complete, not cut off.
    """
    if _TOTAL.match(text) and not _OF_A_CALL.search(text):
        return "a totals row, not a call"
    has_cells = delimiter in text
    if text[:1] == "#" and (not has_cells or (not is_row and text[:2] == "# ")):
        return "a comment, not a call"
    if is_row or has_cells:
        return ""
    words = text.strip()
    return "a line of text, not a call" if _COUNT.fullmatch(words) or (is_whole and _WORDS.fullmatch(words)) else ""


FILLED_MAX: Final = 3
"""The most filled cells of a total. Calls of all platforms have more."""
WIDE_TABLE_COLUMNS: Final = 16
"""The fewest columns of a table in which FILLED_MAX filled cells are unusual for a call."""
SEVERAL_CELLS_MAX: Final = 400
"""The most cells that are examined if a row may contain several calls. Two rows of the widest table have fewer, and the
time needed grows with the square of this number."""

_TYPE: Final = re.compile(r"(?:INTEGER|UNIQUEIDENTIFIER|(?:VAR)?CHAR\([0-9]+\))", re.ASCII)
"""Matches the type of a database column. CUCM writes a line of types below the column names."""
MOMENT: Final = re.compile(r"[0-9]:[0-9]{2}|[0-9]{9}", re.ASCII)
_PADDED: Final = re.compile(r'(?:"(?:[^"]|"")*+"|[^",;|\t]*+)[,;|\t] ')
"""Matches a row with a blank after its first delimiter, which then follows every delimiter."""
_NUMBER: Final = re.compile(r"[0-9.,+-]+", re.ASCII)


class TableRowReader:
    """Reads the rows of one table."""

    def __init__(
        self, table: TableFormat, delimiter: str, names: Sequence[str] = (), add_formats: AddFormats | None = None
    ) -> None:
        """names: the column names as written in the file; empty: columns are numbered.

        add_formats: adds the formats that were detected in the first rows to a row (``TableFormat.detect_formats``).
        """
        self._table = table
        self._delimiter = delimiter
        self._add_formats = add_formats
        self._later_head = b""
        """Column names in another order that were found between the rows, as the start of a table."""
        self._name_columns(names)

    def _name_columns(self, names: Sequence[str]) -> None:
        """Use these column names for the following rows."""
        table = self._table
        self._head = [name.strip() for name in names]
        self._head_words = frozenset(name.casefold() for name in self._head if name)
        self._names = unique_names(names, table)
        keys = [normalize_name(name) for name in self._names]

        def places(columns: Sequence[str]) -> list[int]:
            wanted = {normalize_name(name) for name in columns}
            return [index for index, key in enumerate(keys) if key in wanted]

        self._times, self._identities, self._parties = map(places, (table.times, table.identities, table.parties))
        self._count = max((index for index, name in enumerate(names) if normalize_name(name)), default=-1) + 1
        self._width = RowFormat(self._delimiter, self._has_valid_width, is_known=bool(names) and not table.is_ragged)

    def read_part(self, text: bytes, line: int, *, is_end: bool) -> ParsedTextPart:
        """Return the documents in the complete rows at the beginning of ``text``.

        line: number of the first row. is_end: nothing follows, so an incomplete last row is returned too.
        """
        lines = text.split(b"\n")
        rest = lines.pop()
        # A line that is longer than any document will not become valid if more text arrives.
        is_end = is_end or (not lines and len(rest) > DOCUMENT_BYTES_MAX)
        if is_end and rest:
            lines.append(rest)
        text_lines = [decode_lenient(one, self._table.encoding) for one in lines]
        if BYTE_ORDER_MARK in text:
            # Several files were joined, each with its own byte order mark.
            text_lines = [one.removeprefix("\ufeff") for one in text_lines]
        found: list[FoundDocument] = []
        left_out: list[NonCallRow] = []
        later_head = self._later_head
        at = size = 0
        while at < len(lines):
            row = text_lines[at]
            if row[:1] == '"' and ((end := row.find('"', 1)) == row.rfind('"') or row[end + 1 : end + 2] == '"'):
                text_lines[at] = unwrap_single_cell(row)
            is_other = row is not text_lines[at]
            count, cells = self._split_row_at(text_lines, at, is_end=is_end)
            if not count:
                break
            raw = b"\n".join(lines[at : at + count])
            whole = "\n".join(text_lines[at : at + count]).rstrip("\r")
            is_whole = at + count < len(lines) or not rest
            one = self._read_row(whole.encode() if is_other else raw, whole, cells, line + at, is_whole=is_whole)
            if isinstance(one, FoundDocument):
                found.append(one)
            elif one is not None:
                left_out.append(one)
            size += len(raw) + 1
            at += count
        size = min(size, len(text))
        return ParsedTextPart(found, left_out, size, at, later_head and later_head + text[:size])

    def _split_row_at(self, text_lines: list[str], at: int, *, is_end: bool) -> tuple[int, list[str] | None]:
        if self._table.has_quotes:
            return read_row_at(text_lines, at, self._width, is_end=is_end)
        cells = self._split_without_quotes(text_lines[at].rstrip("\r"))
        return 1, cells if self._has_valid_width(cells) else None

    def _split_without_quotes(self, text: str) -> list[str]:
        """Return the cells of a row from a platform that does not use quotes, unless a spreadsheet added them."""
        cells = text.split(self._delimiter)
        quoted = split_row(text, self._delimiter) if '"' in text else None
        is_saved_since = quoted is not None and (len(quoted) == len(cells) or len(quoted) <= self._count < len(cells))
        return quoted if quoted is not None and is_saved_since else cells

    def _has_valid_width(self, cells: Sequence[str]) -> bool:
        """Return whether a row has as many cells as there are column names, not counting empty cells at its end.

        If a cell is missing, it is unclear which one, so all cells after it could be misread.
        """
        if not self._count or self._table.is_raw:
            return True
        if self._table.is_ragged:
            return len(cells) <= self._count or not has_several_calls(cells)
        count = len(cells)
        return count == self._count or (count > self._count and not any(cell.strip() for cell in cells[self._count :]))

    def _read_row(
        self, raw: bytes, text: str, cells: list[str] | None, line: int, *, is_whole: bool
    ) -> FoundDocument | NonCallRow | None:
        """Return the document for a row, or why it is skipped; None for an empty row.

        is_whole: the line is complete, not cut off.
        """
        if (not cells or not cells[0].strip()) and not any(
            cell.strip() for cell in cells or text.replace('"', "").split(self._delimiter)
        ):
            return None
        if text[:1] in DRAWN_BEGIN and is_decoration(text):
            return None
        is_row = cells is not None and len(cells) > 1
        if (not is_row or text.lstrip(BEFORE_WORDS)[:1] in OTHER_BEGIN) and (
            why := why_not_a_call(text, self._delimiter, is_row=is_row, is_whole=is_whole)
        ):
            return NonCallRow(line, why)
        if cells is None:
            return FoundDocument(self._damaged_document(raw, text), None, line)
        if self._is_header(cells, raw):
            return None
        if self._is_total(cells):
            return NonCallRow(line, "a row without a time, not a call")
        if len(raw) > PRIVATE_TEXT_MAX:
            raw = b""
            cells = self._shorten_unused(cells)
        if self._table.is_raw:
            if self._table.is_no_call is not None and self._table.is_no_call(cells):
                return NonCallRow(line, "another row describes the same call")
            return FoundDocument(self._normalize_csv(raw, text, cells), None, line)
        names = self._names or [str(index + 1) for index in range(len(cells))]
        row = named_row(names, cells)
        row = self._add_formats(row) if self._add_formats is not None else row
        if self._table.is_no_call is not None and self._table.is_no_call(row):
            return NonCallRow(line, LEFT_OUT)
        return FoundDocument(self._encode_document(row), None, line)

    def _is_header(self, cells: list[str], raw: bytes) -> bool:
        """Return whether a row repeats the column names, or contains their types.

        If several files were joined, the columns may have another order after such a row. This order is then used for
        the following rows.
        """
        first = cells[0].strip()
        if not first and self._head and not self._head[0]:
            first = next(cell.strip() for cell in cells if cell.strip())
        if first and first.casefold() in self._head_words and not self._table.is_raw:
            names = {remove_name_separators(name): name for name in self._head if name}
            keys = [remove_name_separators(cell) for cell in cells]
            if len(names) < len(self._head_words) or {key for key in keys if key} != names.keys():
                return False
            found = [names.get(key, "") for key in keys]
            if found[: self._count] != self._head[: self._count]:
                self._name_columns(found)
                rows_left_out = b"-\n" * self._table.rows_left_out
                self._later_head = b"sep=%b\n%b\n%b" % (self._delimiter.encode(), raw, rows_left_out)
            return True
        if not first or not _TYPE.fullmatch(first):
            return False
        return 2 * sum(_TYPE.fullmatch(cell.strip()) is not None for cell in cells) > len(cells)

    def _is_total(self, cells: list[str]) -> bool:
        if self._table.is_raw:
            filled = [cell for cell in cells if cell.strip()]
            return (
                len(cells) >= WIDE_TABLE_COLUMNS and len(filled) <= FILLED_MAX and not any(map(MOMENT.search, filled))
            )

        def is_empty(places: list[int]) -> bool:
            return bool(places) and not any(cells[place].strip() for place in places if place < len(cells))

        return is_empty(self._times) and (is_empty(self._identities) or is_empty(self._parties))

    def _shorten_unused(self, cells: list[str]) -> list[str]:
        """Shorten long cells in unused columns, so that the row does not exceed the limit."""
        read = {self._names.index(name) for name in self._table.spelled.values() if name in self._names}
        return [cell if index in read else shorten(cell) for index, cell in enumerate(cells)]

    def _normalize_csv(self, raw: bytes, text: str, cells: list[str]) -> bytes:
        """Return a row as standard CSV, with commas and doubled quotes."""
        plain = self._strip_padding(text, cells)
        if raw and self._delimiter == "," and plain == split_row(text):
            return raw.replace(b"\r\n", b"\n").rstrip(b"\r")
        return join_row(plain).encode()

    def _strip_padding(self, text: str, cells: list[str]) -> list[str]:
        """Return the cells of a row without blanks after delimiters, and without empty cells at its end."""
        if _PADDED.match(text):
            read = parse_row(text, self._delimiter, QuoteStyle.DOUBLED)
            cells = [cell.strip(" ") for cell in read.cells or ()] if isinstance(read, ParsedRow) else cells
        count = len(cells)
        least = FILLED_AT_THE_END - 1 if self._table.is_ragged else self._count
        while count > least and not cells[count - 1].strip():
            count -= 1
        return cells[:count]

    def _damaged_document(self, raw: bytes, text: str) -> bytes:
        """Return the document for a row that does not fit the column names, with the reason."""
        if self._table.is_raw:
            return raw
        cells = split_row(text, self._delimiter) if self._table.has_quotes else self._split_without_quotes(text)
        if cells is None:
            return self._encode_document({ROW_ERROR_FIELD: [TORN_QUOTES, text]})
        row = named_row(self._names, cells)
        reason = f"{len(cells)} columns for {self._count} names"
        if has_several_calls(cells):
            reason += f": {SEVERAL_CALLS}"
        return self._encode_document({**row, ROW_ERROR_FIELD: [reason, *cells[len(self._names) :]]})

    def _encode_document(self, row: object) -> bytes:
        if not self._table.mapping:
            return encode_row(row)
        return b"[%b,%b]" % (encode_row(self._table.mapping), encode_row(row))


def unique_names(names: Sequence[str], table: TableFormat) -> list[str]:
    """Return the column names of a file, made unique, as used in documents."""
    written: list[str] = []
    keys: set[str] = set()
    for number, name in enumerate(names, 1):
        key = normalize_name(name)
        spelled = table.spelled.get(key) or name.strip("\ufeff\"' \t\r\n\u00a0")
        if not key or key in keys or spelled == ROW_ERROR_FIELD:
            spelled = f"{spelled} ({number})".strip()
        keys.add(key)
        written.append(spelled)
    return written


def has_several_calls(cells: Sequence[str]) -> bool:
    """Return whether a row contains several calls, because the line ends between them are missing."""
    kinds = [_cell_kind(cell.strip()) for cell in cells[:SEVERAL_CELLS_MAX]]
    if "time" not in kinds:
        return False
    for period in range(3, (len(kinds) + 1) // 2 + 1):
        pairs = [pair for pair in zip(kinds, kinds[period:], strict=False) if all(pair)]
        alike = sum(first == second for first, second in pairs)
        moments = [pair for pair in pairs if "time" in pair]
        if moments and all(first == second for first, second in moments) and 4 * alike >= 3 * len(pairs) >= 9:
            return True
    return False


def _cell_kind(cell: str) -> str:
    if not cell:
        return ""
    if ":" in cell and MOMENT.search(cell):
        return "time"
    return "number" if _NUMBER.fullmatch(cell) else "word"
