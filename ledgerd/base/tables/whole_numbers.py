"""Tells misdialled international numbers from numbers behind a tech prefix.

Real traffic has numbers that are too short, have one digit too many, or are in a range that the number library lacks.
Without their first digits, these are often valid in another country by chance.
"""

from collections.abc import Callable, Collection
from typing import Final

from ledgerd.base.tables.phone_numbers import national_lengths

_EXIT_CODES: Final = ("", "00", "011")
_STRAY_DIGITS_MAX: Final = 1


def find_whole_numbers(numbers: Collection[str], is_valid: Callable[[str], bool]) -> set[str]:
    """Return the dial strings that suggest no tech prefix; none unless most are valid international numbers.

    They are written like that majority, begin with a country code, and are at most one digit too long for it.
    is_valid: judges digits that begin with a country code.
    """
    for exit_code in _EXIT_CODES:
        digits_of = {
            dialled: digits
            for dialled in numbers
            if dialled.startswith(exit_code) and _may_be_whole(digits := dialled.removeprefix(exit_code).lstrip("+"))
        }
        if 2 * sum(map(is_valid, digits_of.values())) > len(numbers):
            return set(digits_of)
    return set()


def _may_be_whole(digits: str) -> bool:
    if not digits.isdecimal() or digits.startswith("0"):
        return False
    for code_length in (1, 2, 3):
        if lengths := national_lengths(digits[:code_length]):
            return len(digits) <= code_length + max(lengths) + _STRAY_DIGITS_MAX
    return False
