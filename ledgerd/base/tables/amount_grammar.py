"""The one grammar for amounts in rate decks, invoices, call files and typed input.

Its regular expressions mean the same to Python and to DuckDB (RE2). ``amounts`` applies them to single cells, and
``amount_sql`` to whole columns. tests/ledgerd/base/tables/test_amounts.py has the spellings that both must satisfy.

Only known words may touch the number, so that a mistyped ``l5.00`` or ``0.2S`` is not an amount.
"""

import re
from collections.abc import Iterable
from functools import cache
from typing import Final

GROUP_BLANK: Final = "[ '\u2019\u00a0\u202f]"
"""Thousands separators that cannot be decimal separators."""
MINUS: Final = "[-\u2212]"
UNIT_LETTERS: Final = "pcRs"
"""Single letters that are units if a whole column has them: pence, cents, rand and seconds."""
_SPACE: Final = "[ \t\u00a0\u202f]"
_SIGN: Final = "[$£¥¢\u20a0-\u20bf円元฿]"
_OTHER_LETTERS: Final = "À-ÖØ-öø-\u1fff"
_LETTER: Final = f"[A-Za-z{_OTHER_LETTERS}]"
_CODE: Final = "[A-HJ-NP-Z][A-Z]{2}|I[A-HJ-NP-Z][A-Z]|OMR"
"""A currency code. ``OOO`` and ``IO0`` are more likely to be mistyped digits."""
_CURRENCY: Final = rf"(?:{_CODE}|(?i:eur|usd|gbp|chf|s?fr|[dns]?kr|zł|kč|lei|ft))"
"""The words that may touch the number on either side."""
_PREFIX: Final = rf"(?i:rs|rp|rm)|(?:[Ee]uro|EURO) |[A-Z]{{1,2}} ?\$|[{_OTHER_LETTERS}][{_OTHER_LETTERS}.]+"
"""The other words that may precede it."""
_UNIT: Final = rf"(?:{_LETTER}{{2,4}}|{_LETTER}\.{_LETTER}|(?i:euros|cents|pence|pounds|dollars?))"
"""The words that may follow the number after a space."""
_EXPONENT: Final = "(?:[eE][-+][0-9]{1,2})?"
"""As spreadsheets write small rates. The sign is required, because ``1e5`` may be a mistyped 105."""


def number_pattern(decimal_separator: str) -> str:
    """Return the pattern of an unsigned number with a decimal point or a decimal comma."""
    point, other = ("[.]", ",") if decimal_separator == "." else (",", "[.]")
    # The second form has the groups of lakh and crore: 12,34,567.
    grouped = rf"[1-9][0-9]{{0,2}}(?:{other}[0-9]{{3}})+|[1-9][0-9]?(?:{other}[0-9]{{2}})+{other}[0-9]{{3}}"
    whole = rf"[0-9]+|[1-9][0-9]{{0,2}}(?:{GROUP_BLANK}[0-9]{{3}})+|{grouped}"
    return rf"(?:(?:{whole})(?:{point}[0-9]+)?|{point}[0-9]+){_EXPONENT}"


@cache
def amount_pattern(letters: str = "") -> str:
    """Return the pattern of a whole cell. Its groups are the text before the number, the number, and the text after it.

    letters: those of ``UNIT_LETTERS`` that the cell's column has.
    """
    marks = rf"(?:{_SPACE}|{MINUS}|[+()%]|{_SIGN})"
    letter_before = "|R" if "R" in letters else ""
    letter_after = "".join(f"|{letter}" for letter in letters if letter != "R")
    leading = rf"(?:{_CURRENCY}|{_PREFIX}{letter_before})\.?{marks}*"
    trailing = rf"(?:{marks}+(?:{_UNIT}{letter_after})|{_CURRENCY}|[Ee]uro|CR|ct|min|sec{letter_after})\.?"
    unit = rf"{_SPACE}*/{_SPACE}*{_LETTER}+\.?|{_SPACE}+(?i:per|pro|par|por){_SPACE}{_LETTER}+\.?"
    number = f"{number_pattern('.')}|{number_pattern(',')}"
    return rf"^({marks}*(?:{leading})?)({number})((?:{trailing}|{_SPACE}*{_SIGN})?(?:{unit})?{marks}*)$"


ABBREVIATION_POINT: Final = f"{_LETTER}[.,][0-9]"
"""Finds a separator that may as well end an abbreviation, as in ``kr.50``. Such a cell is not an amount."""
NEGATIVE_BEFORE: Final = rf"{MINUS}|\([^)]*$"
NEGATIVE_AFTER: Final = rf"{MINUS}|CR"
"""Find the sign in the texts around the number: a credit may be in brackets, or have its sign or CR after it."""


def find_unit_letters(cells: Iterable[str]) -> str:
    """Return those of ``UNIT_LETTERS`` that most numbers in a column have. Otherwise they are typing errors."""
    numbers = [cell for cell in cells if re.search("[1-9]", cell)]
    return "".join(
        letter
        for letter in UNIT_LETTERS
        if 2 * sum(bool(re.search(f"(?<![A-Za-z]){letter}(?![A-Za-z])", cell)) for cell in numbers) > len(numbers)
    )
