"""Decides whether a number is in a range that is in use, as ``phonenumbers.is_valid_number`` does.

The library tries a pattern for each kind of number in turn, which takes 50 us. Here its patterns for a country are
joined into one.
"""

import re
from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from phonenumbers import PhoneMetadata, PhoneNumberDesc

_KINDS: Final = (
    "fixed_line", "mobile", "premium_rate", "toll_free", "shared_cost", "voip", "personal_number", "pager", "uan",
    "voicemail",
)  # fmt: skip
_NOTHING: Final = "(?!)"


class _Region(NamedTuple):
    name: str
    leading_digits: re.Pattern[str] | None
    """If it shares its country code, how its numbers begin; None if only their ranges show that."""


def is_in_use(code: int, national: str) -> bool:
    """Return whether a national significant number is in a known range of a country code."""
    for region in _regions_of(code):
        if region.leading_digits is None:
            if _ranges_of(code, region.name).fullmatch(national):
                return True
        elif region.leading_digits.match(national):
            return _ranges_of(code, region.name).fullmatch(national) is not None
    return False


@cache
def _regions_of(code: int) -> list[_Region]:
    from phonenumbers import COUNTRY_CODE_TO_REGION_CODE

    names = COUNTRY_CODE_TO_REGION_CODE.get(code, ())
    leads = [_plan_of(code, name).leading_digits if len(names) > 1 else None for name in names]
    return [_Region(name, re.compile(lead) if lead else None) for name, lead in zip(names, leads, strict=True)]


@cache
def _ranges_of(code: int, region: str) -> re.Pattern[str]:
    plan = _plan_of(code, region)
    kinds = dict.fromkeys(_pattern_of(getattr(plan, kind)) for kind in _KINDS)
    return re.compile(rf"(?={_pattern_of(plan.general_desc)}\Z)(?:{'|'.join(kinds)})")


def _plan_of(code: int, region: str) -> PhoneMetadata:
    from phonenumbers import PhoneMetadata

    plan = PhoneMetadata.metadata_for_region_or_calling_code(code, region)
    assert plan is not None
    return plan


def _pattern_of(kind: PhoneNumberDesc | None) -> str:
    if kind is None or not kind.national_number_pattern:
        return _NOTHING
    lengths = "|".join(f".{{{length}}}" for length in kind.possible_length if length > 0)
    return rf"(?=(?:{lengths or '.*'})\Z)(?:{kind.national_number_pattern})"
