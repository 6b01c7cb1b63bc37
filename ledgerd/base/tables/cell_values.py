"""Reads cells that a spreadsheet has changed, such as ``4.42079460101E+11`` or ``="+442079"``.

A spreadsheet saves the phone number 442079460101 as ``442079460101.0``, ``4.42079460101E+11`` or ``442,079,460,101``,
which can be restored, or as ``4.42E+11``, which has lost digits and is refused.
"""

import re
import unicodedata
from decimal import Decimal
from functools import lru_cache
from typing import Final

from ledger.errors import FieldError

_PLAIN: Final = re.compile(r"\+?[0-9]+", re.ASCII)
_WORD: Final = re.compile(r"[0-9]*[A-DF-Za-df-z](?:[ -~]*[0-9A-Za-z])?")
"""Matches a text that cannot be a number in any notation of a spreadsheet, and needs no cleaning."""
_UNSEEN: Final = re.compile("[\u00ad\u200b-\u200f\u202a-\u202e\u2060-\u2069\ufeff]")
"""Invisible marks, which are copied along with numbers from web pages or contact lists."""
_FORMULA: Final = re.compile(r'=\s*(?:"(.*)"|(\+?[0-9][0-9.,]*))', re.DOTALL)
_GUARDED: Final = re.compile(r"'(?=[=+@(0-9-])(.*?)'?", re.DOTALL)
"""An apostrophe keeps spreadsheets from computing a cell. Before a letter it is a part of the word, as in ``'t Hart``.
"""
_CLOSING: Final = {
    '"': '"',
    "'": "'",
    "\u201c": "\u201d",
    "\u201e": "\u201c\u201d",
    "\u2018": "\u2019",
    "\u00ab": "\u00bb",
}
"""The closing quotes for each opening quote that programs put around a cell."""
_FAILED: Final = re.compile(r"#{4,}|#[^\s#]{2,9}[!?]|#N/A|#N/D|#NV")
"""Errors that spreadsheets show if a formula is invalid, such as ``+anna``, or a column is too narrow."""

_NUMERAL: Final = re.compile(r"([+-]?)([0-9.,][0-9.,'\u2019\s]*)(?:[eE]([+-]?[0-9]{1,3}))?")
_EXPONENT: Final = re.compile(r"(\+?)(?:([0-9]+)[.,]([0-9]+)[eE]\+?|([0-9]+)[eE]\+)([0-9]{1,2})", re.ASCII)
"""An integer with an exponent. It needs a fraction or a sign, because 5E12 may be a room or hexadecimal digits."""
_DIALLED_FRACTION: Final = re.compile(r"(\+?)(?:([0-9]{7,})[.,]0+|([1-9][0-9]{0,5})[.,](?:00?|0{6}))", re.ASCII)
"""A dialled number with zeros after a decimal mark. In short numbers such as 555.0000, these may be real digits."""
_GROUPS: Final = {
    mark: re.compile(rf"[0-9]{{1,3}}(?:{re.escape(mark)}[0-9]{{2,3}})*{re.escape(mark)}[0-9]{{3}}", re.ASCII)
    for mark in ",.'"
}
"""Numbers with thousands separators, including India's groups of two digits."""
_GROUPED_BY_MARK: Final = re.compile(
    r"(\+?)([1-9][0-9]{0,2}(?:([,'\u2019])[0-9]{3})(?:\3[0-9]{3})*)(?:\.0+)?", re.ASCII
)
_HYPHEN: Final = re.compile(r"(?<=[^\W\d])-(?=[^\W\d])")
"""A hyphen between letters. Elsewhere it may be a word of its own, or a minus sign."""
_WHOLE_FLOAT: Final = re.compile(r"\A([0-9]+)[.,]0\Z", re.ASCII)
_UNIQUE_ID: Final = re.compile(r"[0-9]{9,10}\.[0-9]+", re.ASCII)
"""Asterisk's unique id: seconds since 1970, and a counter."""
_SAVED_UNIQUE_ID: Final = re.compile(r"([1-9])([.,']?)([0-9]{3})\2([0-9]{3})\2([0-9]{3})[.,]([0-9]+)", re.ASCII)
"""Asterisk's unique id after a spreadsheet has saved it as a number, with separators that depend on the country:
``1.795.524.000,10``."""

_HINT: Final = "Export the file again, or format the column as text before opening it in a spreadsheet"


def mask_text(text: str) -> str:
    """Mask a text that may be private, for messages: each digit becomes 0, each letter x."""
    return re.sub(r"[^\W\d_]", "x", re.sub(r"\d", "0", text))


def clean_cell(text: str) -> str:
    """Return a cell's text without surrounding blanks, invisible characters, and protection against formulas."""
    if text.isascii() and text[:1].isalnum() and text[-1:].isalnum():
        return text
    text = text.strip()
    if not text.isascii():
        text = _UNSEEN.sub("", text).strip()
    if text[:1] == "=" and (formula := _FORMULA.fullmatch(text)):
        text = (formula[2] or formula[1].replace('""', '"')).strip()
    if text[:1] == "'" and (guarded := _GUARDED.fullmatch(text)):
        text = guarded[1].strip()
    if len(text) > 2 and text[-1] in _CLOSING.get(text[0], "") and text[0] not in text[1:-1]:
        text = text[1:-1].strip()
    return text


@lru_cache(maxsize=4096)
def normalize_word(text: str) -> str:
    """Return a word in a form for comparison: ``NO  ANSWER``, ``no-answer`` and ``No_Answer`` are the same."""
    words = _HYPHEN.sub(" ", _normalize_characters(clean_cell(text)).casefold().replace("_", " "))
    return _WHOLE_FLOAT.sub(r"\1", " ".join(words.split()))


def parse_party(text: str, field: str) -> str:
    """Return a caller or callee, with the changes of a spreadsheet reversed.

    field: its name, for errors. Raises FieldError if the number has lost digits.
    """
    if _PLAIN.fullmatch(text) or _WORD.fullmatch(text):
        return text
    text = _normalize_characters(clean_cell(text))
    whole = _expand_exponent(text, field)
    if whole is not None:
        return whole
    fraction = _DIALLED_FRACTION.fullmatch(text)
    if fraction:
        return fraction[1] + (fraction[2] or fraction[3])
    # Blanks and points are left to ledgerd.cdr.numbers, because people also write them in numbers.
    grouped = _GROUPED_BY_MARK.fullmatch(text)
    return grouped[1] + re.sub("[,'\u2019]", "", grouped[2]) if grouped and not _is_extension_list(text) else text


def parse_identifier(text: str, field: str) -> str:
    """Return an identifier, with the changes of a spreadsheet reversed.

    field: its name, for errors. Raises FieldError if it has lost digits, because several calls would have the same
    identifier.
    """
    if _WORD.fullmatch(text) or _UNIQUE_ID.fullmatch(text) or _PLAIN.fullmatch(text):
        return text
    text = clean_cell(text)
    whole = _expand_exponent(text, field)
    if whole is not None:
        return whole
    if not text[:1].isdecimal() or _UNIQUE_ID.fullmatch(text):
        return text
    marked = _unify_separators(text)
    saved = _SAVED_UNIQUE_ID.fullmatch(marked)
    if saved:
        return f"{saved[1]}{saved[3]}{saved[4]}{saved[5]}.{saved[6]}"
    if _GROUPS["'"].fullmatch(marked) or (_GROUPS[","].fullmatch(text) and not _is_extension_list(text)):
        return re.sub("[^0-9]", "", text)
    return _WHOLE_FLOAT.sub(r"\1", text)


def parse_number(text: str, *, comma: bool = False, thousands: str = "") -> str | None:
    """Return a number with a decimal point, ``1234.5``; None if it is invalid or ambiguous.

    comma: the column has decimal commas. ``12,5`` and ``12.5`` are unambiguous, and accepted in any case. thousands:
    the thousands separator, if known. If it is not known, ``1,234`` is only accepted with ``comma``, and ``1.234`` only
    without it; both are then decimal numbers.
    """
    if _PLAIN.fullmatch(text):
        return text.removeprefix("+")
    if any(character.isdigit() and not character.isdecimal() for character in text):
        # A raised or circled digit marks a footnote, but would be normalised to a further digit.
        return None
    number = _NUMERAL.fullmatch(_normalize_characters(clean_cell(text)).replace("\u2212", "-"))
    digits = _to_decimal_point(number[2].strip(), comma=comma, thousands=thousands) if number else None
    if number is None or digits is None:
        return None
    sign = "-" if number[1] == "-" else ""
    exponent = int(number[3] or 0)
    if exponent > len(digits.partition(".")[2]):
        # Digits are missing: 1.2E+03 may be 1234.
        return None
    return sign + (format(Decimal(digits).scaleb(exponent), "f") if exponent else digits)


def check_spreadsheet_error(text: str, field: str) -> None:
    """Raise FieldError if a cell has an error of a spreadsheet, such as ``#NAME?``."""
    if _FAILED.fullmatch(text):
        what = "the cell contains a spreadsheet error"
        expected = "a value"
        raise FieldError(what, where=field, expected=expected, hint=_HINT)


def _normalize_characters(text: str) -> str:
    """Return text with full-width characters and combining accents replaced by the usual ones."""
    return text if text.isascii() else unicodedata.normalize("NFKC", text)


def _unify_separators(text: str) -> str:
    """Replace every character that can only be a thousands separator by an apostrophe."""
    return re.sub(r"[\s\u2019]", "'", text)


def _is_extension_list(text: str) -> bool:
    """Return whether ``text`` is a list of similar extensions, such as 201,202,203, and not a single number."""
    groups = text.split(",")
    return "." not in text and len(groups[0]) == 3 and len({group[0] for group in groups}) == 1


def _expand_exponent(text: str, field: str) -> str | None:
    """Return the digits of an integer with an exponent, None if ``text`` is no such number.

    Raises FieldError if digits are missing, or the cell has an error of a spreadsheet.
    """
    found = _EXPONENT.fullmatch(text)
    if found:
        sign, digits, fraction, short, exponent = found.groups()
        fraction = fraction or ""
        places = int(exponent)
        # Digits far after the decimal point are rounding errors of binary fractions: 4.4207946010100002E11.
        if places <= len(fraction) and not fraction[places : places + 3].strip("0"):
            return f"{sign}{digits or short}{fraction[:places]}"
        expected = "all digits, without scientific notation such as 4.42E+11"
        raise FieldError("a spreadsheet has dropped digits from this value", where=field, expected=expected, hint=_HINT)
    check_spreadsheet_error(text, field)
    return None


def _to_decimal_point(digits: str, *, comma: bool, thousands: str) -> str | None:
    """Return a number with a decimal point and no thousands separators, None if it is ambiguous."""
    digits = _unify_separators(digits)
    marks = re.sub("[0-9]", "", digits)
    if not marks:
        return digits
    last = marks[-1]
    whole, _, fraction = digits.rpartition(last)
    if last == "'" or marks == last * len(marks) > last:
        # A mark that is repeated, or that is never used for decimals, separates thousands.
        return digits.replace(last, "") if _GROUPS[last].fullmatch(digits) else None
    if len(marks) > 1:
        between = marks[0]
        if marks[:-1].strip(between) or not _GROUPS[between].fullmatch(whole):
            return None
        return f"{whole.replace(between, '')}.{fraction}"
    if _GROUPS[last].fullmatch(digits) and digits[0] != "0":
        if last == thousands:
            return whole + fraction
        if last != ("," if comma else "."):
            return None
    return f"{whole or '0'}.{fraction}" if fraction else None
