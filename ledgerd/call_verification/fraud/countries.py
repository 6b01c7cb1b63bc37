"""Finds the country of a called number, and the block of a thousand numbers that it belongs to.

Sources: ITU-T E.164, list of assigned country codes, as the ``phonenumbers`` library has it.
"""

import re
from functools import lru_cache
from typing import Final

AMERICA: Final = "1"
"""Country code of the USA, Canada and many islands, which are told apart by their area codes."""
BLOCK_DIGITS: Final = 3
"""Number of last digits that differ within a block: carriers are assigned numbers by the thousand."""


@lru_cache(maxsize=1)
def _country_codes() -> frozenset[str]:
    """Return all country codes; for islands with country code 1, also the code with the area code, as ``1876``."""
    import phonenumbers as library

    islands = set()
    for region in library.COUNTRY_CODE_TO_REGION_CODE[1]:
        metadata = library.PhoneMetadata.metadata_for_region(region)
        if metadata is not None and metadata.leading_digits:
            begins = re.compile(metadata.leading_digits)
            islands |= {f"1{area}" for area in range(200, 1000) if begins.match(f"{area}0000000")}
    return frozenset(map(str, library.COUNTRY_CODE_TO_REGION_CODE)) | islands


def country_code_of(digits: str) -> str:
    """Return a number's country code, for islands with code 1 also the area code.

    If the country code is unknown, returns the first three digits.
    """
    return _code_of(digits[:4])


@lru_cache(maxsize=10_000)
def _code_of(digits: str) -> str:
    codes = _country_codes()
    for length in (4, 1) if digits.startswith(AMERICA) else (1, 2, 3):
        if digits[:length] in codes:
            return digits[:length]
    return digits[:3]


def number_block_of(digits: str) -> str:
    """Return the prefix of the block of a thousand numbers that a number is in: all but its last three digits."""
    return digits[:-BLOCK_DIGITS]


def region_country_code(region: str) -> str:
    """Return the country code of a region such as ``GB``, as ``country_code_of`` does for numbers; empty if unknown."""
    import phonenumbers as library

    example = library.example_number(region) if region else None
    return country_code_of(f"{example.country_code}{library.national_significant_number(example)}") if example else ""
