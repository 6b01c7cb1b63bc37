"""Converts a range of prefixes, such as ``4400000000-4499999999``, to a short list of prefixes."""

from typing import Final

LISTED_PREFIXES_MAX: Final = 100
"""A range with up to this many prefixes stands for each of them. A wider one is replaced by shorter prefixes."""
RANGE_DIGITS_MAX: Final = 15
"""The length of the longest international telephone number."""


def expand_range(first: str, last: str) -> list[str]:
    """Return prefixes that cover exactly the numbers that begin with ``first`` to ``last``.

    Raises ValueError if the ends differ in length, are longer than a telephone number, or are in the wrong order.
    """
    digits = len(first)
    if digits != len(last) or digits > RANGE_DIGITS_MAX or first > last:
        raise ValueError(f"{first}-{last}")
    low = int(first)
    end = int(last) + 1
    if end - low <= LISTED_PREFIXES_MAX:
        return [f"{number:0{digits}}" for number in range(low, end)]
    prefixes = []
    while low < end:
        dropped = 0
        while dropped < digits - 1 and low % 10 ** (dropped + 1) == 0 and low + 10 ** (dropped + 1) <= end:
            dropped += 1
        prefixes.append(f"{low:0{digits}}"[: digits - dropped])
        low += 10**dropped
    return prefixes
