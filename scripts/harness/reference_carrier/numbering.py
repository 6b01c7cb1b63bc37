"""The reference carrier's destinations, from the numbering library's example numbers, and how trunks write them."""

from functools import cache
from itertools import islice
from typing import Final, NamedTuple

import phonenumbers as library

SUBSCRIBER_DIGITS: Final = 5
"""The last digits of an example number, which are drawn at random."""
STATES: Final = {"212": "NY", "718": "NY", "213": "CA", "415": "CA", "312": "IL", "713": "TX"}
"""The area codes that US traffic uses."""
_NATIONAL: Final = {"national:DE": ("49", "0", "00"), "national:GB": ("44", "0", "00"), "national:US": ("1", "", "011")}
"""The country code, national prefix and exit code."""
_BUSIEST: Final = ("DE", "GB", "US", "FR", "TR", "IN", "PL", "DK")
_PREFIX_DIGITS_MAX: Final = 10


class Destination(NamedTuple):
    """The fixed or mobile numbers of a country."""

    name: str
    country_code: str
    stem: str
    """All digits but those of the subscriber."""


@cache
def destinations() -> list[Destination]:
    """Return the world's destinations, the busiest first."""
    kinds = {"mobile": library.PhoneNumberType.MOBILE, "fixed": library.PhoneNumberType.FIXED_LINE}
    by_stem: dict[str, Destination] = {}
    for region in (*_BUSIEST, *sorted(library.SUPPORTED_REGIONS)):
        for name, kind in kinds.items():
            if (number := library.example_number_for_type(region, kind)) is not None:
                stem = library.format_number(number, library.PhoneNumberFormat.E164)[1:-SUBSCRIBER_DIGITS]
                if len(stem) > len(code := str(number.country_code)):
                    by_stem.setdefault(stem, Destination(f"{region} {name}", code, stem))
    return list(by_stem.values())


@cache
def world_codes(size: int) -> dict[str, str]:
    """Return the prefixes of an A-Z deck, with their names. It always has every country code."""
    codes = {each.country_code: f"{each.name[:2]} other" for each in reversed(destinations())}
    for depth in range(4):
        endings = [f"{number:0{depth}}" for number in range(10**depth)] if depth else [""]
        longer = ((each.stem + ending, each.name) for each in destinations() for ending in endings)
        new = (row for row in longer if len(row[0]) <= _PREFIX_DIGITS_MAX and row[0] not in codes)
        codes |= dict(islice(new, max(0, size - len(codes))))
    return codes


@cache
def us_codes(size: int) -> dict[str, str]:
    """Return the prefixes of a US deck, each an area code and an exchange."""
    areas = [*STATES, *(str(area) for area in range(201, 990) if str(area) not in STATES)]
    wanted = areas[: max(len(STATES), -(-size // 800))]
    return dict(
        islice(((f"1{area}{exchange}", f"US {area}") for exchange in range(200, 1000) for area in wanted), size)
    )


def write_number(digits: str, number_format: str) -> str:
    """Return an international number as a trunk with a format writes it."""
    if number_format not in _NATIONAL:
        return number_format.removeprefix("international") + digits
    country_code, national_prefix, exit_code = _NATIONAL[number_format]
    is_at_home = digits.startswith(country_code)
    return national_prefix + digits.removeprefix(country_code) if is_at_home else exit_code + digits
