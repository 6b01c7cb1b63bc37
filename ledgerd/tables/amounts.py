"""Reads numbers as invoices write them: ``1.234,56``, ``3 213.08``, ``(12.50)``, ``12.50-`` or ``EUR 12.50``."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from decimal import Decimal
from typing import Final

CURRENCY: Final = re.compile(
    r"(?<![a-z])(USD|EUR|GBP|CHF|JPY|CNY|INR|AUD|CAD|SEK|NOK|DKK|PLN|CZK|HUF|TRY|ZAR|BRL|MXN|AED)(?![a-z])",
    re.IGNORECASE,
)
LONG_DIGITS: Final = 4
"""In a column with thousands separators, all numbers with at least this many digits have them."""
_PLAIN: Final = re.compile(r"[0-9]+")
DIGITS_MAX: Final = 15
"""Largest number of digits of an amount before the decimals. A longer number is an account number or a mistake."""
CURRENCY_SIGNS: Final = {
    "€": "EUR", "US$": "USD", "R$": "BRL", "NZ$": "NZD", "HK$": "HKD", "MX$": "MXN", "CA$": "CAD", "AU$": "AUD",
    "A$": "AUD", "C$": "CAD", "S$": "SGD", "$": "USD", "£": "GBP",
}  # fmt: skip
"""In the order in which they are looked for: a sign comes before those that it contains."""
_BLANKS: Final = re.compile(r"(?<=[0-9])[\s'\u2019](?=[0-9]{3}(?![0-9]))")
_NUMBER: Final = re.compile(r"([^0-9.,]*)([0-9]+(?:[.,][0-9]+)*|[.,][0-9]+)([^0-9]*)")
_GROUPED: Final = re.compile(r"[0-9]{1,3}(?:([.,])[0-9]{2,3})??(?:([.,])[0-9]{3})+(?:(?!\2)[.,][0-9]+)?")
_AROUND: Final = re.compile(r"[^\W0-9_]{0,4}[-()€$£¥₹%\s]*")
"""Matches the text before or after the number of an amount: a sign, brackets and a currency."""
_LETTER_FOR_DIGIT: Final = re.compile(r"(?<![A-Za-z])[OoIl]+[.,]?[0-9]|[0-9][OoIl]+(?![A-Za-z])")


def thousands_pattern(separator: str) -> str:
    """Return the regular expression for an integer with a thousands separator."""
    return rf"[0-9]{{1,3}}({re.escape(separator)}[0-9]{{3}})+"


def is_thousands_separator(numbers: Sequence[str], separator: str) -> bool:
    """Return whether ``separator`` is the thousands separator of a column of amounts, and not the decimal separator.

    That is certain if all numbers with the separator have groups of three digits, and all other numbers are whole and
    below 1,000.
    """
    grouped = re.compile(thousands_pattern(separator))
    marked = [text for text in numbers if separator in text]
    others = [text for text in numbers if separator not in text]
    return (
        bool(marked)
        and all(grouped.fullmatch(text) for text in marked)
        and all(_PLAIN.fullmatch(text) and len(text) < LONG_DIGITS for text in others)
        and any(int(text) for text in others)
    )


def _split_sign(text: str) -> tuple[str, bool]:
    """Return the number in a cell without sign and currency, and whether it is negative.

    The number is empty if the cell has another text.
    """
    found = _NUMBER.fullmatch(_BLANKS.sub("", text.strip().replace("\u2212", "-")))
    if found is None or _LETTER_FOR_DIGIT.search(text):
        return "", False
    before, number, behind = found.groups()
    if not (_AROUND.fullmatch(before.lstrip("-( ")) and _AROUND.fullmatch(behind.lstrip("-) "))):
        return "", False
    if len(re.findall("[.,]", number)) > 1 and not _GROUPED.fullmatch(number):
        # A date or a version.
        return "", False
    # A credit may be in brackets, or have its sign or CR behind it.
    return number, "-" in before + behind or "(" in before or behind.strip() == "CR"


def detect_decimal_separator(texts: Iterable[str]) -> str:
    """Return the decimal separator of a column, a point or a comma."""
    numbers = [number for number, _ in map(_split_sign, texts) if number]
    for number in numbers:
        marks = re.findall(r"[.,]", number)
        if len(set(marks)) > 1:
            return str(marks[-1])
        if len(marks) > 1:
            return "." if marks[0] == "," else ","
    for separator in (",", "."):
        if any(separator in number and len(number.rpartition(separator)[2]) != 3 for number in numbers):
            return separator
    return "." if is_thousands_separator(numbers, ",") else "," if any("," in number for number in numbers) else "."


def read_amount(text: str, separator: str) -> Decimal | None:
    """Return the number in a cell, None if it is no amount. separator: the column's decimal separator."""
    number, is_negative = _split_sign(text)
    thousands = "," if separator == "." else "."
    # In a column with decimal commas, 12.50 is not 1250.
    if (
        not number
        or number.count(separator) > 1
        or re.search(rf"[{thousands}](?![0-9]{{3}}(?![0-9])|[0-9]{{2}},)", number)
    ):
        return None
    value = Decimal(number.replace(thousands, "").replace(separator, "."))
    if value.adjusted() >= DIGITS_MAX:
        return None
    return -value if is_negative else value


def find_currency(text: str) -> str:
    """Return the currency that a text names, such as EUR for ``12 €``; empty if it names none."""
    if found := CURRENCY.search(text.replace("_", " ")):
        return found[1].upper()
    return next((code for sign, code in CURRENCY_SIGNS.items() if sign in text), "")
