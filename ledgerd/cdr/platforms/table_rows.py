"""Reads the rows of a table of calls, and recognises totals, comments and repeated column names among them.

``table_header`` finds the delimiter and the column names, and creates a ``TableRowReader`` for the rest of the file.
The reader turns each call into a *document*, which an adapter can parse later without the rest of the table. A document
is JSON with the cells by column name. In a *raw* table (Asterisk's), it is the row itself, as standard CSV. In a
*ragged* table, rows may have any number of cells. A *line* ends at a line feed; a *row* may span lines within quotes.

People export, join and save these files with all kinds of programs, so not every row is a call. In a table with the
columns ``start,caller,seconds``::

    2026-03-01 10:00,+4930123,61    a document
    ----------------------------    skipped silently, as are empty rows
    start,caller,seconds            skipped silently; if the order has changed, it applies from here on
    Total,,61                       left out, and reported with the reason, as are comments and "(2 rows)"
    2026-03-01 10:05,61             a damaged document, because it is unclear which cell is missing

``read_part`` divides the text into rows, and ``_read_row`` makes these decisions.

Invariants:

- A table may be read at once or in parts, with the same result. A part ends before a row that may be incomplete.
- A damaged row does not stop the table. It becomes a document whose field ``*`` has the reason, so that only this row
  is refused, and the operator can correct it. In a raw table, it is passed on unchanged.

Nearly all rows are calls, so a cheap test, such as of the first character, comes before most regular expressions.
"""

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
from ledgerd.cdr.platforms.base import DOCUMENT_BYTES_MAX, FoundDocument, NonCallRow, ParsedTextPart
from ledgerd.cdr.platforms.row_documents import (
    LEFT_OUT,
    ROW_ERROR_FIELD,
    SEVERAL_CALLS,
    TORN_QUOTES,
    encode_row,
    named_row,
    shorten,
)
from ledgerd.cdr.platforms.table_format import FILLED_AT_THE_END, AddFormats, TableFormat

_TOTAL: Final = re.compile(
    r'[",;|\t ]*(?:(?:grand |sub)?totals?|sum|summe|gesamt|suma|totale|somme|average)\b[^A-Za-z]*\Z',
    re.IGNORECASE | re.ASCII,
)
"""Matches a word for a total, followed only by numbers."""
BEFORE_WORDS: Final = '",;|\t '
"""The quotes, delimiters and blanks that may come before the first word of a row."""
TOTAL_OR_COMMENT_BEGIN: Final = frozenset("#AGSTagst")
"""The first characters, after BEFORE_WORDS, of totals and comments that have as many cells as a row."""
_OF_A_CALL: Final = re.compile(
    r"[0-9]{1,4}[-/.][0-9]{1,2}[-/.][0-9]{1,4}|\+[0-9]{7}|(?<![0-9])[12][0-9]{9}(?:[0-9]{3})?(?![0-9])", re.ASCII
)
"""Matches values that calls have and totals do not: a date, a telephone number with a plus, or seconds since 1970."""
_RULE: Final = re.compile(r"[-+=:_*|\s]*[-=_*]{3}[-+=:_*|,;\s]*", re.ASCII)
"""Matches a line that is drawn around the column names or rows: ``-----+-----``, ``|---|---|``."""
_FENCE: Final = re.compile(r"```\w*\s*")
"""Matches the marks around a table that was copied from a message."""
DECORATION_BEGIN: Final = frozenset("-+=:_*| \0\x1a`")
"""The first characters of the lines for which ``is_decoration`` is worth calling."""
_END_OF_FILE: Final = "\0\x1a \r"
"""The characters with which some systems pad the end of a file."""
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

    ``is_row`` means that the line has as many cells as a row, and ``is_whole`` that it is complete, and not cut off.
    """
    if _TOTAL.match(text) and not _OF_A_CALL.search(text):
        return "a totals row, not a call"

    # A call's first cell may begin with "#" too. So a line with delimiters is a comment only if a blank follows the
    # "#", and the line does not fit the columns.
    has_cells = delimiter in text
    is_comment = text[:1] == "#" and (not has_cells or (not is_row and text[:2] == "# "))
    if is_comment:
        return "a comment, not a call"
    if is_row or has_cells:
        return ""

    words = text.strip()
    is_text = _COUNT.fullmatch(words) or (is_whole and _WORDS.fullmatch(words))
    return "a line of text, not a call" if is_text else ""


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
"""Matches a part of a time: hours and minutes, or nine digits of the seconds since 1970."""
_PADDED: Final = re.compile(r'(?:"(?:[^"]|"")*+"|[^",;|\t]*+)[,;|\t] ')
"""Matches a row with a blank after its first delimiter, which then follows every delimiter."""
_NUMBER: Final = re.compile(r"[0-9.,+-]+", re.ASCII)


class TableRowReader:
    """Reads the rows of one table."""

    def __init__(
        self, table: TableFormat, delimiter: str, names: Sequence[str] = (), add_formats: AddFormats | None = None
    ) -> None:
        """Prepare to read the rows below the column names.

        Args:
            table: The format of the platform's or the mapping's tables.
            delimiter: The character between the cells of this file.
            names: The column names as they are written in the file. If there are none, the columns are numbered.
            add_formats: Adds to a row the formats that ``TableFormat.detect_formats`` found in the first rows.
        """
        self._table = table
        self._delimiter = delimiter
        self._add_formats = add_formats
        self._later_header = b""
        """The column names that last changed the order of the columns, written as the start of a table. They are put
        before each later part, so that it can be posted alone."""
        self._name_columns(names)

    def _name_columns(self, names: Sequence[str]) -> None:
        """Use these column names for the following rows."""
        table = self._table
        self._written_names = [name.strip() for name in names]
        self._folded_names = frozenset(name.casefold() for name in self._written_names if name)
        self._names = unique_names(names, table)
        """The column names as they are used in documents."""
        keys = [normalize_name(name) for name in self._names]

        def indexes_of(columns: Sequence[str]) -> list[int]:
            wanted = {normalize_name(name) for name in columns}
            return [index for index, key in enumerate(keys) if key in wanted]

        self._time_columns = indexes_of(table.times)
        self._identity_columns = indexes_of(table.identities)
        self._party_columns = indexes_of(table.parties)

        named_columns = [index for index, name in enumerate(names) if normalize_name(name)]
        self._column_count = named_columns[-1] + 1 if named_columns else 0
        """The number of columns up to the last one that has a name, or 0 if none has."""
        is_width_known = bool(names) and not table.is_ragged
        self._row_format = RowFormat(self._delimiter, self._has_valid_width, is_known=is_width_known)

    def read_part(self, text: bytes, line: int, *, is_end: bool) -> ParsedTextPart:
        """Return the documents in the complete rows at the beginning of ``text``.

        ``line`` is the number of its first line in the file. ``is_end`` means that nothing follows, so an incomplete
        last row is returned too.
        """
        raw_lines = text.split(b"\n")
        unfinished_line = raw_lines.pop()
        # A line that is longer than any document will not become valid if more text arrives.
        is_end = is_end or (not raw_lines and len(unfinished_line) > DOCUMENT_BYTES_MAX)
        if is_end and unfinished_line:
            raw_lines.append(unfinished_line)
        text_lines = [decode_lenient(raw_line, self._table.encoding) for raw_line in raw_lines]
        if BYTE_ORDER_MARK in text:
            # Several files were joined, each with its own byte order mark.
            text_lines = [text_line.removeprefix("\ufeff") for text_line in text_lines]

        documents: list[FoundDocument] = []
        left_out: list[NonCallRow] = []
        # Column names within this part change the attribute, but the part begins under the earlier ones.
        header = self._later_header
        start = 0
        bytes_read = 0
        while start < len(raw_lines):
            first_line = text_lines[start]
            if first_line[:1] == '"':
                # A spreadsheet that expects another delimiter saves a whole row as one quoted cell. The second quote
                # of such a line is its last, or is doubled.
                #     "10:00,Smith,61,..."        was    10:00,Smith,61,...
                #     "10:00,""Smith"",61,..."    was    10:00,"Smith",61,...
                second_quote = first_line.find('"', 1)
                if second_quote == first_line.rfind('"') or first_line[second_quote + 1 : second_quote + 2] == '"':
                    text_lines[start] = unwrap_single_cell(first_line)
            was_unwrapped = first_line is not text_lines[start]

            line_count, cells = self._split_row_at(text_lines, start, is_end=is_end)
            if not line_count:
                # The row may continue in the next part.
                break
            end = start + line_count
            raw = b"\n".join(raw_lines[start:end])
            row_text = "\n".join(text_lines[start:end]).rstrip("\r")
            is_whole = end < len(raw_lines) or not unfinished_line

            row_bytes = row_text.encode() if was_unwrapped else raw
            result = self._read_row(row_bytes, row_text, cells, line + start, is_whole=is_whole)
            if isinstance(result, FoundDocument):
                documents.append(result)
            elif result is not None:
                left_out.append(result)
            bytes_read += len(raw) + 1
            start = end

        # A line feed was counted after every row, but the last one may have none.
        bytes_read = min(bytes_read, len(text))
        body = header + text[:bytes_read] if header else b""
        return ParsedTextPart(documents, left_out, size=bytes_read, lines=start, body=body)

    def _split_row_at(self, text_lines: list[str], start: int, *, is_end: bool) -> tuple[int, list[str] | None]:
        """Return the number of lines of the row that begins at ``start``, and its cells.

        The number is 0 if more lines are needed to tell. The cells are None if the row does not fit the table.
        """
        if self._table.has_quotes:
            return read_row_at(text_lines, start, self._row_format, is_end=is_end)
        cells = self._split_without_quotes(text_lines[start].rstrip("\r"))
        return 1, cells if self._has_valid_width(cells) else None

    def _split_without_quotes(self, text: str) -> list[str]:
        """Return the cells of a row from a platform that does not use quotes, unless a spreadsheet added them."""
        cells = text.split(self._delimiter)
        quoted_cells = split_row(text, self._delimiter) if '"' in text else None
        if quoted_cells is None:
            return cells
        # The quotes count as a spreadsheet's if they leave the number of cells unchanged, or if the row has too many
        # cells only without them.
        is_from_spreadsheet = len(quoted_cells) == len(cells) or len(quoted_cells) <= self._column_count < len(cells)
        return quoted_cells if is_from_spreadsheet else cells

    def _has_valid_width(self, cells: Sequence[str]) -> bool:
        """Return whether a row has as many cells as there are column names, not counting empty cells at its end.

        If a cell is missing, it is unclear which one, so all cells after it could be misread.
        """
        if not self._column_count or self._table.is_raw:
            return True
        if self._table.is_ragged:
            return len(cells) <= self._column_count or not has_several_calls(cells)
        if len(cells) <= self._column_count:
            return len(cells) == self._column_count
        surplus_cells = cells[self._column_count :]
        return not any(cell.strip() for cell in surplus_cells)

    def _read_row(
        self, raw: bytes, text: str, cells: list[str] | None, line: int, *, is_whole: bool
    ) -> FoundDocument | NonCallRow | None:
        """Return the document for a row, or why it is skipped; None for an empty row.

        Args:
            raw: The row as bytes.
            text: The decoded row, without its line end.
            cells: Its cells, or None if it does not fit the table.
            line: The number of its first line in the file.
            is_whole: Whether the row is complete, and not cut off.
        """
        may_be_empty = not cells or not cells[0].strip()
        if may_be_empty and self._is_empty(text, cells):
            return None
        if text[:1] in DECORATION_BEGIN and is_decoration(text):
            return None

        is_row = cells is not None and len(cells) > 1
        may_be_total_or_text = not is_row or text.lstrip(BEFORE_WORDS)[:1] in TOTAL_OR_COMMENT_BEGIN
        if may_be_total_or_text:
            reason = why_not_a_call(text, self._delimiter, is_row=is_row, is_whole=is_whole)
            if reason:
                return NonCallRow(line, reason)

        if cells is None:
            return FoundDocument(self._damaged_document(raw, text), None, line)
        if self._is_header(cells, raw):
            return None
        if self._is_total(cells):
            return NonCallRow(line, "a row without a time, not a call")

        if len(raw) > PRIVATE_TEXT_MAX:
            # The row is too long to be kept as it is, so the document is made from the shortened cells.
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

    def _is_empty(self, text: str, cells: list[str] | None) -> bool:
        """Return whether all cells of a row are blank. A row that does not fit the table is split without quotes."""
        cells = cells or text.replace('"', "").split(self._delimiter)
        return not any(cell.strip() for cell in cells)

    def _is_header(self, cells: list[str], raw: bytes) -> bool:
        """Return whether a row repeats the column names, or contains their types.

        If several files were joined, the columns may have another order after such a row. This order is then used for
        the following rows.
        """
        first_cell = cells[0].strip()
        if not first_cell and self._written_names and not self._written_names[0]:
            # The first column has no name, so a header would begin with an empty cell too.
            first_cell = next(cell.strip() for cell in cells if cell.strip())
        if not first_cell:
            return False

        if first_cell.casefold() in self._folded_names and not self._table.is_raw:
            return self._apply_repeated_names(cells, raw)

        if not _TYPE.fullmatch(first_cell):
            return False
        type_count = sum(_TYPE.fullmatch(cell.strip()) is not None for cell in cells)
        return 2 * type_count > len(cells)

    def _apply_repeated_names(self, cells: list[str], raw: bytes) -> bool:
        """Return whether a row has exactly the table's column names; if their order is new, use it from now on."""
        name_by_key = {remove_name_separators(name): name for name in self._written_names if name}
        keys = [remove_name_separators(cell) for cell in cells]
        # Two names that differ only in their separators have the same key, and could not be told apart.
        are_names_ambiguous = len(name_by_key) < len(self._folded_names)
        if are_names_ambiguous or {key for key in keys if key} != name_by_key.keys():
            return False

        names = [name_by_key.get(key, "") for key in keys]
        if names[: self._column_count] != self._written_names[: self._column_count]:
            self._name_columns(names)
            # Later parts need a header with the new order. After the row ``caller,start,seconds``, that is the line
            # ``sep=,`` and then this row.
            # The format may skip some rows below the column names, so placeholders stand in for those.
            placeholder_rows = b"-\n" * self._table.rows_left_out
            self._later_header = b"sep=%b\n%b\n%b" % (self._delimiter.encode(), raw, placeholder_rows)
        return True

    def _is_total(self, cells: list[str]) -> bool:
        """Return whether a row is a total without a word that says so, because it lacks what every call has."""
        if self._table.is_raw:
            # The columns of a raw row are not known here, so a total is a wide row with few values and no time.
            filled = [cell for cell in cells if cell.strip()]
            is_nearly_empty = len(cells) >= WIDE_TABLE_COLUMNS and len(filled) <= FILLED_MAX
            return is_nearly_empty and not any(map(MOMENT.search, filled))

        def is_empty(columns: list[int]) -> bool:
            return bool(columns) and not any(cells[column].strip() for column in columns if column < len(cells))

        return is_empty(self._time_columns) and (is_empty(self._identity_columns) or is_empty(self._party_columns))

    def _shorten_unused(self, cells: list[str]) -> list[str]:
        """Shorten long cells in unused columns, so that the row does not exceed the limit."""
        used_columns = {self._names.index(name) for name in self._table.spelled.values() if name in self._names}
        return [cell if index in used_columns else shorten(cell) for index, cell in enumerate(cells)]

    def _normalize_csv(self, raw: bytes, text: str, cells: list[str]) -> bytes:
        """Return a row as standard CSV, with commas and doubled quotes."""
        plain_cells = self._strip_padding(text, cells)
        # A row that is standard CSV already keeps its own bytes, apart from line ends. A shortened one has none.
        if raw and self._delimiter == "," and plain_cells == split_row(text):
            return raw.replace(b"\r\n", b"\n").rstrip(b"\r")
        return join_row(plain_cells).encode()

    def _strip_padding(self, text: str, cells: list[str]) -> list[str]:
        """Return the cells of a row without blanks after delimiters, and without empty cells at its end.

        In a table of three columns, ``10:00, +4930123, 61,,`` gives the cells ``10:00``, ``+4930123`` and ``61``.
        """
        if _PADDED.match(text):
            parsed = parse_row(text, self._delimiter, QuoteStyle.DOUBLED)
            if isinstance(parsed, ParsedRow):
                cells = [cell.strip(" ") for cell in parsed.cells or ()]

        # The adapter recognises a ragged row's columns by their number, so only cells that cannot be columns are cut.
        count = len(cells)
        count_min = FILLED_AT_THE_END - 1 if self._table.is_ragged else self._column_count
        while count > count_min and not cells[count - 1].strip():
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
        reason = f"{len(cells)} columns for {self._column_count} names"
        if has_several_calls(cells):
            reason += f": {SEVERAL_CALLS}"
        surplus_cells = cells[len(self._names) :]
        return self._encode_document({**row, ROW_ERROR_FIELD: [reason, *surplus_cells]})

    def _encode_document(self, row: object) -> bytes:
        """Return a row as JSON. If a mapping reads the table, the document is ``[name of the mapping, row]``."""
        if not self._table.mapping:
            return encode_row(row)
        return b"[%b,%b]" % (encode_row(self._table.mapping), encode_row(row))


def unique_names(names: Sequence[str], table: TableFormat) -> list[str]:
    """Return the column names of a file, made unique, as used in documents."""
    unique: list[str] = []
    used_keys: set[str] = set()
    for number, name in enumerate(names, 1):
        key = normalize_name(name)
        spelled = table.spelled.get(key) or name.strip("\ufeff\"' \t\r\n\u00a0")
        # A name that is empty, repeated or reserved gets its column's number, as in "Duration (7)".
        if not key or key in used_keys or spelled == ROW_ERROR_FIELD:
            spelled = f"{spelled} ({number})".strip()
        used_keys.add(key)
        unique.append(spelled)
    return unique


def has_several_calls(cells: Sequence[str]) -> bool:
    """Return whether a row contains several calls, because the line ends between them are missing.

    That happens if a file is posted with ``curl --data``. The kinds of the cells then repeat with the width of a call,
    as in "time, number, word, time, number, word". So for each possible width, every cell is compared with the one that
    is so many cells further on. Empty cells are not compared.
    """
    kinds = [_cell_kind(cell.strip()) for cell in cells[:SEVERAL_CELLS_MAX]]
    if "time" not in kinds:
        return False

    width_max = (len(kinds) + 1) // 2
    for width in range(3, width_max + 1):
        pairs = [(first, second) for first, second in zip(kinds, kinds[width:], strict=False) if first and second]
        time_pairs = [pair for pair in pairs if "time" in pair]
        times_line_up = bool(time_pairs) and all(first == second for first, second in time_pairs)
        # At least three pairs must have been compared, and three quarters of them must be alike.
        alike_count = sum(first == second for first, second in pairs)
        most_cells_repeat = len(pairs) >= 3 and 4 * alike_count >= 3 * len(pairs)
        if times_line_up and most_cells_repeat:
            return True
    return False


def _cell_kind(cell: str) -> str:
    """Return "time", "number" or "word" for a cell, or an empty string if it is empty."""
    if not cell:
        return ""
    if ":" in cell and MOMENT.search(cell):
        return "time"
    return "number" if _NUMBER.fullmatch(cell) else "word"
