"""Makes the SQL that reads telephone numbers, however programs and spreadsheets write them."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

LAST_DIGITS: Final = 10**7
"""Two numbers with the same remainder modulo this have the same last seven digits, which no format changes."""
CALLER_DIGITS: Final = 8
"""The last digits of a caller's number that are compared: equal in national and international format."""
PHONE: Final = re.compile(
    r"\s*'?(?:(?:\+|00)?[0-9][0-9 ()./-]{2,24}|[0-9]{1,3}(?:,[0-9]{3}){2,5}|[0-9][.,][0-9]{1,17}[eE]\+?[0-9]{1,2})\s*"
)
NATIONAL: Final = re.compile("^[ (]*0[ )]*[1-9]")
_PLAIN: Final = re.compile(r"\+?[0-9]{3,18}")
_URI_SCHEMES: Final = ("sip:", "sips:", "tel:", "<sip:", "<tel:", "=")


def is_phone_number(text: str) -> bool:
    """Return whether a cell may be a telephone number."""
    return PHONE.fullmatch(text) is not None or text.lower().startswith(_URI_SCHEMES)


def number_sql(text: str, sample: Sequence[str], country: str) -> str:
    """Return the SQL of a number in international format, as an integer. sample: cells of the column."""
    written = international_digits_sql(dialled_digits_sql(text), country)
    if not all(_PLAIN.fullmatch(one) for one in sample):
        return written
    # Most numbers begin with a plus or the country code, and are read faster than by the patterns of ``written``. The
    # conversion to an integer removes 00.
    is_plain = f"{text}[1] BETWEEN '1' AND '9' OR {text}[1] = '+' OR {text}[1:2] = '00'"
    is_whole = f"NOT contains({text}, '.') AND NOT contains({text}, 'E')"
    return f"CASE WHEN ({is_plain}) AND {is_whole} THEN try_cast({text} AS BIGINT) ELSE {written} END"


def last_digits_sql(text: str, sample: Sequence[str]) -> str:
    """Return the SQL of the last CALLER_DIGITS digits of a number as text, null if there are none."""
    if not all(_PLAIN.fullmatch(one) for one in sample):
        text = dialled_digits_sql(text)
    return f"nullif(right({text}, {CALLER_DIGITS}), '')"


def dialled_digits_sql(text: str) -> str:
    """Return the SQL of a number's digits, without the rest of a SIP URI, separators, and marks of spreadsheets."""
    user = f"regexp_replace({text}, '^.*?(?:sips?|tel):([^@;>]*).*$', '\\1', 'i')"
    bare = f"regexp_replace({user}, '^[ =\"'']+|[ \"'']+$|\\.0+$|\\(0\\)', '', 'g')"
    has_exponent = f"regexp_full_match({bare}, '[0-9][.,][0-9]+[eE]\\+?[0-9]+')"
    exact = f"CASE WHEN {has_exponent} THEN {_expand_exponent_sql(bare)} ELSE {bare} END"
    return f"regexp_replace({exact}, '[^0-9+]', '', 'g')"


def _expand_exponent_sql(bare: str) -> str:
    """Return the SQL of all digits of a number such as 1.2125550142E+10, null if some of them were lost."""
    mantissa = f"regexp_extract({bare}, '^([0-9][.,][0-9]+)', 1)"
    exponent = f"try_cast(regexp_extract({bare}, '([0-9]+)$', 1) AS INTEGER)"
    digits = f"regexp_replace({mantissa}, '[.,]', '')"
    return f"CASE WHEN length({digits}) >= {exponent} - 1 THEN rpad({digits}, {exponent} + 1, '0') END"


def international_digits_sql(digits: str, country: str) -> str:
    """Return the SQL of a number as an integer that begins with the country code, without 00, 011 or a plus.

    country: country code of numbers in national format, empty if it is unknown.
    """
    national = f"WHEN {digits} LIKE '0%' THEN '{country}' || substr({digits}, 2)" if country else ""
    # No number of North America begins with 11: behind 011 stands a country code.
    return f"""try_cast(CASE WHEN {digits} LIKE '00%' THEN substr({digits}, 3)
        WHEN {digits} LIKE '011%' AND length({digits}) > 11 THEN substr({digits}, 4)
        {national} ELSE {digits} END AS BIGINT)"""
