"""Decides whether a caller's number can exist. Suppliers charge their rate for invalid callers if it cannot.

Only the country code, the length and leading zeros are checked: unlike the assigned ranges, they rarely change.

Source: docs/settle/rate-decks.md, "Invalid callers".
"""

import re
from functools import cache
from typing import Final

from ledger.partner_references import NO_CALLER_NUMBER, UNKNOWN_ORIGIN, caller_prefix

NATIONAL_DIGITS_MIN: Final = 7
"""A shorter number without a country code is an extension or a service code."""
_FORMER_LENGTHS: Final = {52: (11,)}
"""Lengths that networks still send: Mexican mobile numbers had a 1 after the country code."""


def checked_caller_prefix(number: str) -> int:
    """Return ``caller_prefix``, or NO_CALLER_NUMBER for a number that cannot exist."""
    origin = caller_prefix(number)
    if origin == UNKNOWN_ORIGIN:
        return origin if len(number) >= NATIONAL_DIGITS_MIN and number.strip("0") else NO_CALLER_NUMBER
    pattern = None if origin == NO_CALLER_NUMBER else _pattern_for_start(number[1:4])
    return origin if pattern is not None and pattern.fullmatch(number, 1) else NO_CALLER_NUMBER


@cache
def possible_numbers_pattern() -> str:
    """Return the regular expression for the digits of all international numbers that can exist."""
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE

    return "|".join(map(_country_pattern, COUNTRY_CODE_TO_REGION_CODE))


@cache
def _pattern_for_start(digits: str) -> re.Pattern[str] | None:
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE

    codes = [code for length in (1, 2, 3) if (code := int(digits[:length])) in COUNTRY_CODE_TO_REGION_CODE]
    return re.compile(_country_pattern(codes[0])) if codes else None


def _country_pattern(code: int) -> str:
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE, PhoneMetadata

    lengths = set(_FORMER_LENGTHS.get(code, ()))
    keeps_zero = False
    for region in COUNTRY_CODE_TO_REGION_CODE[code]:
        plan = PhoneMetadata.metadata_for_region_or_calling_code(code, region)
        if plan is not None and plan.general_desc is not None:
            lengths.update(plan.general_desc.possible_length)
            examples = (kind.example_number or "" for kind in (plan.fixed_line, plan.mobile) if kind)
            keeps_zero = keeps_zero or any(example.startswith("0") for example in examples)
    first_two = "(?:[1-9][0-9]|0[1-9])" if keeps_zero else "[1-9][0-9]"
    others = "|".join(f"[0-9]{{{length - 2}}}" for length in sorted(lengths))
    return f"{code}{first_two}(?:{others})"
