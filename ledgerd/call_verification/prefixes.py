"""Parses prefixes of phone numbers as people write them: ``+44 20``, ``0044 20``, ``44-20``, ``4420xxx``.

A range on the chain must not be a complete phone number, because that is personal data and could never be deleted.
"""

import re
from typing import Final
from unicodedata import category, normalize

from ledger.errors import EncodingError
from ledger.number_entries import PREFIX_DIGITS_MAX
from ledgerd.call_verification.numbers import digits_of

ALL_NUMBERS: Final = "all"
"""How people write the empty prefix; an empty text may be a variable that is not set."""
TEXT_MAX: Final = 512

_WRITTEN: Final = re.compile(r"(?:tel:)?(?:\+|00)?([1-9][0-9]{0,14})[x*]*", re.ASCII | re.IGNORECASE)
_SPACING: Final = frozenset({"Zs", "Pd", "Cf", "Cc"})
"""Blanks, dashes and marks without a width, by their Unicode categories."""
_EXPECTED: Final = "digits with the country code, e.g. +44 20"


def parse_digits(text: str, *, where: str = "number") -> str:
    """Return the digits of a number or prefix, country code first. Raises EncodingError.

    text: also a SIP or tel URI.
    """
    if len(text) > TEXT_MAX:
        raise EncodingError(
            "the value is too long for a telephone number", where=where, expected=_EXPECTED, actual=len(text)
        )
    whole = digits_of(text)
    if whole:
        return whole
    written = normalize("NFKC", text).replace("(0)", "", 1)
    plain = "".join(each for each in written if category(each) not in _SPACING and each not in "()./")
    # A text that begins with a dash may be a misplaced option.
    found = None if written.lstrip().startswith("-") else _WRITTEN.fullmatch(plain)
    if found is not None:
        return found[1]
    if plain.startswith("0") and plain.isdigit():
        raise EncodingError("missing country code", where=where, expected=_EXPECTED)
    raise EncodingError("invalid telephone number or prefix", where=where, expected=_EXPECTED)


def parse_prefix(text: str, *, where: str = "prefix") -> str:
    """Return the digits of a prefix for the chain, empty for ``all``. Raises EncodingError."""
    if text.strip().lower() == ALL_NUMBERS:
        return ""
    digits = parse_digits(text, where=where)
    if len(digits) > PREFIX_DIGITS_MAX or _is_complete_number(digits):
        raise EncodingError(
            "this may be a complete telephone number, which must never be stored on the chain",
            where=where,
            expected=f"a prefix that covers at least ten numbers, with at most {PREFIX_DIGITS_MAX} digits",
            hint="To register a single user instead, see /v1/registrations in docs/develop/api.md",
        )
    return digits


def country_of(prefix: str) -> str:
    """Return the country of a prefix, such as ``GB``; empty if the prefix is too short or belongs to no country."""
    import phonenumbers as library

    for length in range(1, 4):
        regions = library.COUNTRY_CODE_TO_REGION_CODE.get(int(prefix[:length] or 0))
        if regions is not None and len(prefix) >= length:
            return "" if regions[0] == library.REGION_CODE_FOR_NON_GEO_ENTITY else str(regions[0])
    return ""


def format_prefix(prefix: str) -> str:
    """Return a prefix as text, such as ``+4420 (GB)``."""
    country = country_of(prefix)
    return (f"+{prefix}" if prefix else "all numbers") + (f" ({country})" if country else "")


def _is_complete_number(digits: str) -> bool:
    """Return whether ``digits`` are as long as the longest phone numbers of their country."""
    import phonenumbers as library

    country = country_of(digits)
    plan = library.PhoneMetadata.metadata_for_region(country) if country else None
    if plan is None or plan.general_desc is None:
        return False
    code = str(library.country_code_for_region(country))
    return len(digits) - len(code) >= max(plan.general_desc.possible_length)
