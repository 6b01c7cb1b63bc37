"""The ways in which a trunk may write telephone numbers, and how well a number fits each.

Source: docs/operate/trunks.md, "Number formats".
"""

import re
from collections.abc import Iterable
from functools import cache, lru_cache
from operator import attrgetter
from typing import Final
from urllib.parse import unquote

import msgspec

from ledgerd.base.tables.phone_numbers import in_present_form
from ledgerd.cdr.numbers import (
    CACHED_PARTIES,
    DIGITS_MIN,
    NATIONAL_DIGITS_MAX,
    TEXT_MAX,
    is_valid_by_chance,
    keep_compiled_plans,
)
from ledgerd.cdr.trunks.ranges_in_use import is_in_use

INTERNATIONAL: Final = "international"
EXIT_CODES: Final = ("00", "011")
"""Each is also the name of the format whose numbers begin with it."""
NATIONAL: Final = "national:"
"""Followed by a country, as in ``national:DE``."""
IMPOSSIBLE, POSSIBLE, VALID = range(3)
"""Fits: a number has a wrong length for its country, has the right length, is in a range that is known to be in use."""
DIGITS_MAX: Final = 15
"""The longest international number (ITU-T E.164)."""
SEPARATED_PREFIX: Final = re.compile(r".*[#*]|.+(?=\+)")
"""Matches a tech prefix whose end is marked."""

_BLOCK_ENDING: Final = "1234"
"""Stands for the last digits of a long number, which numbering plans ignore. The library takes 50 us to parse
one, so results are cached by block."""

_NOTHING: Final = "(?!)"
_PLAIN: Final = re.compile(r"(?:sip:)?(\+?[0-9]{7,32})(?:@[^;<]*)?")
_PLAIN_WITH_PREFIX: Final = re.compile(r"sip:([0-9]{1,10}(?:%23|[#*])\+?[0-9]{7,20})@[^;<]{0,64}")
_USER: Final = re.compile(r"(?:[^<]*<)?\s*(?:sips?:|tel:)?([^@;:<>]*)", re.IGNORECASE)
_DIAL_STRING: Final = re.compile(rf"[0-9A-Za-z#*+]{{0,32}}[0-9]{{{DIGITS_MIN}}}")
_SPACING: Final = re.compile(r"\(0\)|[ .()/-]")
_NOT_A_DIAL_STRING: Final = re.compile(r";phone-context=|;ext=|^(?:sips?:)?[0-9]{1,3}(?:\.[0-9]{1,3}){3}(?![0-9.@])")


class Reading(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A number as it is understood under one format."""

    number_format: str
    number: str
    """In international form, with a plus."""
    fit: int


def normalize_format(text: str) -> str | None:
    """Return the name of a number format in its usual spelling; None if there is no such format."""
    name = text.strip().lower()
    if not name.startswith(NATIONAL):
        return name if name in {"", INTERNATIONAL, *EXIT_CODES} else None
    from phonenumbers import SUPPORTED_REGIONS

    region = name.removeprefix(NATIONAL).strip().upper()
    return NATIONAL + region if region in SUPPORTED_REGIONS else None


@lru_cache(maxsize=8)  # Several questions about one call follow each other.
def dial_string(party: str) -> str:
    """Return the number in a URI or field, with any tech prefix; empty for a name, extension or short number."""
    if not party:
        return ""
    if plain := _PLAIN.fullmatch(party):
        return plain[1]
    if plain := _PLAIN_WITH_PREFIX.fullmatch(party):
        return plain[1].replace("%23", "#")
    user = _USER.match(party) if len(party) <= TEXT_MAX and not _NOT_A_DIAL_STRING.search(party) else None
    text = _SPACING.sub("", unquote(user[1])) if user else ""
    return text if _DIAL_STRING.fullmatch(text) else ""


def remove_prefix(dialled: str, tech_prefix: str, number_format: str) -> str | None:
    """Return a dial string without a tech prefix; None if it does not have that prefix."""
    text = dialled.removeprefix("+")
    if not text.startswith(tech_prefix):
        return None
    rest = text.removeprefix(tech_prefix).lstrip("#*")
    # 7702 may be a tech prefix, but it also begins the mobile numbers of Kazakhstan.
    is_whole_number = text.isdecimal() and fit_of(text) == VALID
    if is_whole_number and dialled.startswith("+"):
        return None
    if is_whole_number:
        reading = read_as(rest, number_format or INTERNATIONAL)
        needed = POSSIBLE if len(rest) > NATIONAL_DIGITS_MAX else VALID
        return rest if reading is not None and reading.fit >= needed else None
    return rest


def fit_of(digits: str) -> int:
    """Return how well digits that begin with a country code fit that country's numbering plan."""
    return _fit_of_block(_block_of(digits)) if DIGITS_MIN <= len(digits) <= DIGITS_MAX else IMPOSSIBLE


def _block_of(digits: str) -> str:
    return digits[: -len(_BLOCK_ENDING)] + _BLOCK_ENDING if len(digits) > NATIONAL_DIGITS_MAX else digits


@lru_cache(maxsize=CACHED_PARTIES)
def _fit_of_block(digits: str) -> int:
    if not (code := country_code_of(digits)):
        return IMPOSSIBLE
    digits = in_present_form(digits)
    national = digits.removeprefix(code)
    # Several leading zeros count as one.
    if is_in_use(int(code), "0" * national.startswith("0") + str(int(national))):
        return VALID
    return POSSIBLE if has_possible_length(digits) else IMPOSSIBLE


def has_possible_length(digits: str) -> bool:
    """Return whether digits begin with a country code, and have a length that its numbers may have."""
    code = country_code_of(digits)
    if not code or not DIGITS_MIN <= len(digits) <= DIGITS_MAX:
        return False
    national = digits.removeprefix(code)
    return _is_possible_length(code, len(str(int(national))) + national.startswith("0"))


@cache
def _is_possible_length(code: str, length: int) -> bool:
    import phonenumbers as library

    number = library.PhoneNumber(int(code), int("1" * length))
    return library.is_possible_number_with_reason(number) == library.ValidationResult.IS_POSSIBLE


def country_code_of(digits: str) -> str:
    """Return the country code that digits begin with; empty if there is none."""
    return _country_code_in(digits[:3])


@lru_cache(maxsize=2_048)
def _country_code_in(lead: str) -> str:
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE

    codes = (lead[:length] for length in (1, 2, 3) if lead[:length].isdecimal() and lead[0] != "0")
    return next((code for code in codes if int(code) in COUNTRY_CODE_TO_REGION_CODE), "")


def region_of(number: str) -> str:
    """Return the main country of an international number's code, such as ``US`` for +1; empty if there is none."""
    from phonenumbers import SUPPORTED_REGIONS, region_code_for_country_code

    region = region_code_for_country_code(int(country_code_of(number.removeprefix("+")) or 0))
    return region if region in SUPPORTED_REGIONS else ""


def international_number(dialled: str, number_format: str) -> str:
    """Return a dial string as an international number; empty if it is not in the format.

    The number need not be in any known range. A plus is understood in every format.
    """
    digits = dialled.removeprefix("+")
    if not digits.isdecimal():
        return ""
    is_international = number_format == INTERNATIONAL or len(digits) < len(dialled)
    if not is_international and number_format.startswith(NATIONAL):
        block = _block_of(digits)
        region = number_format.removeprefix(NATIONAL)
        block = _after_exit_code(block, region) or _complete_national(block, region)
        digits = block and block[: -len(_BLOCK_ENDING)] + digits[-len(_BLOCK_ENDING) :]
    elif not is_international and number_format in EXIT_CODES:
        digits = digits.removeprefix(number_format) if digits.startswith(number_format) else ""
    return f"+{digits}" if DIGITS_MIN <= len(digits) <= DIGITS_MAX and not digits.startswith("0") else ""


def _after_exit_code(digits: str, region: str) -> str:
    """Return the result of ``_complete_national`` for an ordinary call abroad, but faster; empty for other calls."""
    exit_code = _exit_code_pattern(region).match(digits)
    number = digits[exit_code.end() :] if exit_code else ""
    code = country_code_of(number) if number.isascii() and DIGITS_MIN <= len(number) <= DIGITS_MAX else ""
    return number if code and not _national_prefix_pattern(code).match(number[len(code) :]) else ""


@cache
def _exit_code_pattern(region: str) -> re.Pattern[str]:
    from phonenumbers import PhoneMetadata

    plan = PhoneMetadata.metadata_for_region(region)
    return re.compile((plan.international_prefix if plan else None) or _NOTHING)


@cache
def _national_prefix_pattern(code: str) -> re.Pattern[str]:
    """Return what the library may remove or rewrite after a country code."""
    from phonenumbers import PhoneMetadata, region_code_for_country_code

    plan = PhoneMetadata.metadata_for_region_or_calling_code(int(code), region_code_for_country_code(int(code)))
    return re.compile((plan.national_prefix_for_parsing if plan else None) or _NOTHING)


@lru_cache(maxsize=CACHED_PARTIES)
def _complete_national(digits: str, region: str) -> str:
    import phonenumbers as library

    keep_compiled_plans()
    try:
        number = library.parse(digits, region)
    except library.NumberParseException:
        # The library refuses a country code that it does not know.
        return next((digits.removeprefix(code) for code in EXIT_CODES if digits.startswith(code)), "")
    return library.format_number(number, library.PhoneNumberFormat.E164).removeprefix("+")


def read_as(dialled: str, number_format: str) -> Reading | None:
    """Return the reading of a dial string under a format; None if it is not in that format."""
    number = international_number(dialled, number_format)
    if not number:
        return None
    fit = fit_of(number[1:])
    if fit == VALID and number_format.startswith(NATIONAL) and is_valid_by_chance(dialled, number):
        fit = POSSIBLE
    return Reading(number_format, number, fit)


def find_readings(dialled: str, regions: Iterable[str]) -> list[Reading]:
    """Return the different numbers that a dial string may stand for, the best fit first.

    regions: the countries whose national format it may be in.
    """
    by_number: dict[str, Reading] = {}
    for number_format in (INTERNATIONAL, *EXIT_CODES, *(NATIONAL + region for region in regions if region)):
        if (reading := read_as(dialled, number_format)) is not None:
            by_number.setdefault(reading.number, reading)
    return sorted(by_number.values(), key=attrgetter("fit"), reverse=True)
