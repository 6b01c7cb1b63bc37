"""Finds the country code with which a number or a prefix begins."""

from functools import cache


def calling_code_of(digits: str) -> str:
    """Return the country code with which digits begin; empty if they have none."""
    return next((digits[:length] for length in (1, 2, 3) if digits[:length] in calling_codes()), "")


@cache
def calling_codes() -> frozenset[str]:
    """Return all assigned country codes."""
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE

    return frozenset(map(str, COUNTRY_CODE_TO_REGION_CODE))
