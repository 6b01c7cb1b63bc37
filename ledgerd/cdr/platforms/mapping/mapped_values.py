"""Reads the values of a row from the columns that its mapping names.

``text``, ``party``, ``identifier``, ``integer``, ``amount`` and ``choice`` raise an error if a value cannot be read;
required fields use them directly. Optional fields use ``read_optional``, which leaves out an unreadable value with a
note.
"""

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from ledger.errors import FieldError
from ledgerd.base.tables.cell_values import (
    check_spreadsheet_error,
    clean_cell,
    mask_text,
    normalize_word,
    parse_identifier,
    parse_number,
    parse_party,
)
from ledgerd.base.tables.durations import parse_duration_ms
from ledgerd.cdr.platforms.base import can_encode_utf8, decode_if_json
from ledgerd.cdr.platforms.fields import NO_FIGURE, UNSET
from ledgerd.cdr.platforms.hangup_causes import parse_sip_status
from ledgerd.cdr.platforms.mapping.column_formats import DAYS, WHOLE, columns_with_format
from ledgerd.cdr.platforms.mapping.mapping_file import (
    INTEGERS,
    PERCENT,
    CdrMapping,
    ColumnSource,
    QuantitySource,
)
from ledgerd.cdr.platforms.mapping.named_row import ExactNumber, NamedRow

NANO: Final = 10**9
NULL: Final = UNSET | {"NULL", r"\N"}
"""The texts that databases write for null when they export a table."""

DIGITS_MAX: Final = 100
"""Maximum length of a number: more than any real one has, and less than Python refuses to parse."""
_DECIMAL: Final = re.compile(r"([0-9]{1,19})(?:\.([0-9]{1,9})[0-9]*)?", re.ASCII)
_WORD: Final = re.compile(r"[^\W\d_](?:[^\W\d]|[ /-]){0,39}")
"""Matches states and reasons, and no number, address or user name."""
_NAME: Final = re.compile(r"(?:[^\W\d_]+[ -])+[^\W\d_]+")
_OF_CALLS: Final = re.compile(
    r"answer|busy|call|cancel|congest|declin|drop|fail|forward|hang|miss|network|queue|reject|time|transfer|voice"
    r"|abandon|agent|angenommen|besetzt|anruf|erreicht|appel|occup|r\u00e9pon|llamad|ocupad|contest|chiamat|rispost"
    r"|\b(?:no|not|in|out|by|kein|nicht|pas|non|sin|n\u00e3o)\b",
    re.IGNORECASE,
)
"""Matches words that describe the state of a call. Nearly every state of two words contains one of them, and no name
does."""
SIP_CODE_MAX: Final = INTEGERS["sip_code"]
_FEW_MARKS: Final = re.compile(r"[0-9]{1,3}:[0-5][0-9]", re.ASCII)
_GROUPED: Final = re.compile(r"[1-9][0-9]{0,2}\.000", re.ASCII)


class RowValues:
    """The values of a row; ``notes`` lists the values left out and the reasons."""

    def __init__(self, row: object, mapping: CdrMapping, notes: list[str]) -> None:
        self._row = NamedRow(row, is_json=mapping.is_json)
        self._mapping = mapping
        self._whole = columns_with_format(row, WHOLE)
        self._days = columns_with_format(row, DAYS)
        self.notes = notes

    def text(self, source: ColumnSource, read: Callable[[str, str], str] = lambda text, _: clean_cell(text)) -> str:
        """Return the text of a mapped field, empty if it is null. Raises FieldError for a word without a translation.

        read: converts a cell's text, given with the name of its field.
        """
        if source.constant is not None:
            return source.constant
        if len(source.columns) == 1:
            value = self._cell(source.columns[0], source, read)
        elif source.join is None:
            # Only the first column with a value is read, so that an invalid value in a later one does not matter.
            value = ""
            for name in source.columns:
                if value := self._cell(name, source, read):
                    break
        else:
            found = [self._cell(name, source, read) for name in source.columns]
            value = source.join.join(found) if any(found) else ""
        if not value:
            return source.default or ""
        if source.words:
            meaning = source.words.get(normalize_word(value))
            if meaning is not None:
                return meaning
            if not source.keep:
                if source.default is not None:
                    return source.default
                raise _unknown_word(value, source)
        return value

    def party(self, source: ColumnSource) -> str:
        """Return a caller or callee. Raises FieldError if a spreadsheet removed digits of the number."""
        return self.text(source, parse_party)

    def identifier(self, source: ColumnSource) -> str:
        """Return an identifier of the call. Raises FieldError if a spreadsheet removed digits."""
        return self.text(source, parse_identifier)

    def matches(self, source: ColumnSource, kind: Callable[[str], bool]) -> bool:
        """Return whether a column has a text for which ``kind`` returns True."""
        value = self._row.find(source.columns[0]) if source.columns else None
        return isinstance(value, str) and kind(value)

    def contains_column(self, source: ColumnSource) -> bool:
        """Return whether the row has one of the mapped columns, even if its value is null."""
        return not source.columns or any(self._row.contains_column(name) for name in source.columns)

    def is_in_damaged_text(self, source: ColumnSource) -> bool:
        """Return whether a column is a path into a text that should be JSON, but cannot be decoded."""
        name, dot, _ = (source.columns or ("",))[0].partition(".")
        return bool(dot) and isinstance(decode_if_json(self._row.find(name)), str)

    def read_optional[T](self, source: ColumnSource, read: Callable[[], T]) -> T | None:
        """Return the result of ``read``; None, with a note, if the value cannot be read."""
        try:
            return read()
        except FieldError as error:
            note = f"{source.name} left out: expected {error.expected}"
            if note not in self.notes:
                self.notes.append(note)
            return None

    def integer(self, source: ColumnSource, most: int) -> int | None:
        """Return a whole number of 0 to ``most``, None for null."""
        text = self.text(source)
        found = self._number(text, source)
        if found is None:
            return None
        whole, _, fraction = found.partition(".")
        if fraction == "000" and _GROUPED.fullmatch(text) and most > SIP_CODE_MAX:
            hint = 'If the point is a thousands separator, set thousands = "."'
            raise FieldError(
                "ambiguous decimal or thousands separator", where=source.name, expected="a whole number", hint=hint
            )
        if fraction.strip("0") or not whole.isdecimal() or len(whole) > DIGITS_MAX or int(whole) > most:
            expected = f"0 to {most}"
            raise FieldError("invalid number", where=source.name, expected=expected, actual=mask_text(text))
        return int(whole)

    def sip_code(self, source: ColumnSource) -> int | None:
        """Return a final SIP response from ``486``, ``486 Busy Here`` or ``SIP/2.0 486``; None if it is null."""
        text = self.text(source)
        status = parse_sip_status(text)
        if not status and text[:1].isalpha() and text.lower() not in NO_FIGURE:
            raise _unknown_word(text, source, [f"100 to {SIP_CODE_MAX}, or a map from words to codes"])
        code = int(status) if status else self.integer(source, SIP_CODE_MAX)
        if code and code < 100:
            raise FieldError("invalid SIP status", where=source.name, expected=f"100 to {SIP_CODE_MAX}", actual=code)
        return code

    def amount(self, quantity: QuantitySource, most: int) -> int | None:
        """Return a quantity in the record's unit, rounded down; None if it is null."""
        if quantity.parts:
            added = [amount for part in quantity.parts if (amount := self.amount(part, most)) is not None]
            return sum(added) if added else None
        text = self.text(quantity.source)
        is_days = bool(self._days) and not self._days.isdisjoint(quantity.source.columns)
        span_ms = parse_duration_ms(text, is_clock=quantity.is_clock, is_days=is_days) if quantity.is_span else None
        if span_ms is not None:
            amount = span_ms
        elif quantity.is_clock and text.lower() not in NO_FIGURE:
            expected = "hours:minutes:seconds, e.g. 0:05:36"
            raise FieldError("invalid duration", where=quantity.source.name, expected=expected, actual=mask_text(text))
        elif quantity.is_span and _FEW_MARKS.fullmatch(text):
            what = "ambiguous duration: could be hours or minutes"
            expected = "e.g. 0:05:36"
            hint = 'Set unit = "h:m:s" to read it as minutes and seconds'
            raise FieldError(what, where=quantity.source.name, expected=expected, actual=mask_text(text), hint=hint)
        else:
            unit = "%" if text[-1:] == "%" and quantity.unit == PERCENT else quantity.unit
            number = self._number(text.removesuffix(unit).rstrip() or text, quantity.source)
            if number is None:
                return None
            found = _DECIMAL.fullmatch(number)
            nano = int(found[1]) * NANO + int((found[2] or "").ljust(9, "0")) if found else -1
            amount = nano * quantity.numerator // (quantity.denominator * NANO)
        if not 0 <= amount <= most:
            expected = f"0 to {most * quantity.denominator // quantity.numerator} {quantity.unit}".rstrip()
            raise FieldError("invalid number", where=quantity.source.name, expected=expected, actual=mask_text(text))
        return amount

    def choice(self, source: ColumnSource | None, choices: type[Any]) -> Any:
        """Return the value of the enumeration ``choices`` that a field names, None if it is null."""
        text = self.text(source) if source is not None else ""
        if source is None or not text:
            return None
        try:
            return choices[text.upper()]
        except KeyError:
            raise _unknown_word(text, source, [choice.name.lower() for choice in choices]) from None

    def _cell(self, name: str, source: ColumnSource, read: Callable[[str, str], str]) -> str:
        """Return a column's text, empty if it is null or missing."""
        value = self._row.find(name)
        if value is None:
            return ""
        if type(value) is not str:
            while isinstance(value, dict) and len(value) == 1 and next(iter(value)).startswith("$"):
                # Exports of MongoDB contain the type of a value: {"$date": "2026-11-24T10:00:00Z"}.
                (value,) = value.values()
            if isinstance(value, bool):
                value = "true" if value else "false"
            if isinstance(value, dict | list):
                found = type(value).__name__
                raise FieldError(
                    "must be a single value", where=source.name, expected="a string or a number", actual=found
                )
        written = str(value).strip()
        if written.isdecimal() and written.isascii():
            # No ``read`` function changes a text that consists of digits.
            return "" if written in source.null else written
        if written in NULL or written in source.null:
            return ""
        text = read(written, source.name)
        if not text.isascii() and not can_encode_utf8(text):
            raise FieldError("invalid text", where=source.name, expected="valid Unicode")
        # A spreadsheet may have turned a 0 that means null into 0.0.
        return "" if text in source.null or (text.endswith(".0") and text[:-2] in source.null) else text

    def _number(self, text: str, source: ColumnSource) -> str | None:
        """Return a number with a decimal point, None if it is null. Raises FieldError."""
        if text.isdecimal() and text.isascii():
            return text
        if text.lower() in NO_FIGURE:
            return None
        if any(isinstance(self._row.find(name), ExactNumber) for name in source.columns):
            return format(Decimal(text), "f")
        comma = self._mapping.decimal_comma
        thousands = self._mapping.thousands
        if not self._whole.isdisjoint(source.columns):
            thousands = "," if "," in text else "."
        number = parse_number(text, comma=comma, thousands=thousands)
        if number is None:
            check_spreadsheet_error(text, source.name)
            expected = f"a number, e.g. {'4,25' if comma else '4.25'}"
            mark = "" if thousands else re.sub(r"[^.,]", "", text)
            hint = f'If this is a thousands separator, set thousands = "{mark[0]}"' if mark else ""
            shown = mask_text(text)
            raise FieldError("invalid number", where=source.name, expected=expected, actual=shown, hint=hint)
        return number


def _unknown_word(value: str, source: ColumnSource, known: list[str] | None = None) -> FieldError:
    """Return the error for a word without a translation in the mapping; the word is masked if it may be private."""
    expected = ", ".join(known or source.words)
    if source.is_word and _looks_like_state(value):
        return FieldError(f'unknown value "{value}"', where=source.name, expected=expected)
    return FieldError("unknown value", where=source.name, expected=expected, actual=mask_text(value))


def _looks_like_state(value: str) -> bool:
    """Return whether a text looks like the state of a call, and not like somebody's name."""
    is_name = _NAME.fullmatch(value) and value == value.title() and not _OF_CALLS.search(value)
    return _WORD.fullmatch(value) is not None and not is_name
