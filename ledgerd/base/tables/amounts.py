"""Reads single amounts, such as ``1.234,56``, ``(12.50)`` or ``EUR 12.50``, by the grammar in ``amount_grammar``."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from functools import lru_cache
from typing import Final, NamedTuple

from ledgerd.base.tables.amount_grammar import (
    ABBREVIATION_POINT,
    GROUP_BLANK,
    NEGATIVE_AFTER,
    NEGATIVE_BEFORE,
    UNIT_LETTERS,
    amount_pattern,
    find_unit_letters,
    number_pattern,
)

_COMMON_CODES: Final = "USD EUR GBP CHF JPY CNY INR AUD CAD SEK NOK DKK PLN CZK HUF TRY ZAR BRL MXN AED"
"""Currency codes that are recognised in any letter case."""
_OTHER_CODES: Final = (
    "AFN ANG AOA ARS AWG AZN BAM BBD BDT BGN BHD BIF BMD BND BOB BSD BWP BYN BZD CDF CLP COP CRC CVE DJF DOP DZD EGP "
    "ERN ETB FJD FKP GEL GHS GIP GMD GNF GTQ GYD HKD HNL HRK HTG IDR ILS IQD IRR ISK JMD JOD KES KGS KHR KMF KPW KRW "
    "KWD KYD KZT LAK LBP LKR LRD LSL LYD MAD MDL MGA MKD MMK MNT MOP MRU MUR MVR MWK MYR MZN NAD NGN NIO NPR NZD OMR "
    "PAB PEN PGK PHP PKR PYG QAR RON RSD RUB RWF SAR SBD SCR SDG SGD SHP SLE SRD SSP STN SYP SZL THB TJS TMT TND TTD "
    "TWD TZS UAH UGX UYU UZS VES VND VUV WST XAF XCD XCG XDR XOF XPF YER ZMW ZWG"
)
"""The rest of ISO 4217, in capitals only. ALL, AMD, BTN, CUP, SOS and TOP mean other things in telephone files."""
CURRENCY: Final = re.compile(
    rf"(?<![a-z])({'|'.join(_COMMON_CODES.split())}|(?-i:{'|'.join(_OTHER_CODES.split())}))(?![a-z])", re.IGNORECASE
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
CACHED_CELLS: Final = 16_384
"""Choosing the columns of a table reads each cell many times, so the results for this many cells are kept."""
_NUMBERS: Final = {separator: re.compile(number_pattern(separator)) for separator in ".,"}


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


class WrittenAmount(NamedTuple):
    """What a cell says, before it is known which of its separators is the decimal one."""

    number: str
    """Without sign, currency and unit."""
    readings: Mapping[str, Decimal]
    """The value by decimal separator. ``1,234`` has two, and ``0,125`` one."""
    is_percentage: bool


@lru_cache(CACHED_CELLS)
def parse_cell(text: str, letters: str = "") -> WrittenAmount | None:
    """Return the amount in a cell; None if it is none. letters: see ``find_unit_letters``."""
    match = re.fullmatch(amount_pattern(letters), text.strip())
    if match is None or re.search(ABBREVIATION_POINT, text):
        return None
    before, number, after = match.groups()
    is_negative = re.search(NEGATIVE_BEFORE, before) or re.search(NEGATIVE_AFTER, after)
    readings = {}
    for separator, pattern in _NUMBERS.items():
        if pattern.fullmatch(number):
            thousands = "," if separator == "." else "."
            value = Decimal(re.sub(GROUP_BLANK, "", number).replace(thousands, "").replace(separator, "."))
            if value.adjusted() < DIGITS_MAX:
                readings[separator] = -value if is_negative else value
    return WrittenAmount(number, readings, is_percentage="%" in before + after) if readings else None


def detect_decimal_separator(texts: Iterable[str]) -> str:
    """Return the decimal separator of a column, a point or a comma."""
    amounts = [amount for text in texts if (amount := parse_cell(text, UNIT_LETTERS))]
    certain = Counter(next(iter(amount.readings)) for amount in amounts if len(amount.readings) == 1)
    if certain:
        return certain.most_common(1)[0][0]
    numbers = [amount.number for amount in amounts]
    return "," if any("," in number for number in numbers) and not is_thousands_separator(numbers, ",") else "."


def read_amount(text: str, separator: str, letters: str = "") -> Decimal | None:
    """Return the number in a cell, even a percentage; None if it has none. separator: the column's decimal one."""
    amount = parse_cell(text, letters)
    return None if amount is None else amount.readings.get(separator)


def read_amounts(cells: Sequence[str], separator: str) -> list[Decimal | None]:
    """Return the number in each cell of a column."""
    letters = find_unit_letters(cells)
    return [read_amount(cell, separator, letters) for cell in cells]


def find_currency(text: str, *, dollar: str = "USD") -> str:
    """Return the currency that a text names, such as EUR for ``12 €``, or ``dollar`` for ``$12``; empty if none."""
    if found := CURRENCY.search(text.replace("_", " ")):
        return found[1].upper()
    return next((dollar if sign == "$" else code for sign, code in CURRENCY_SIGNS.items() if sign in text), "")
