"""Finds the price conditions that a single call meets, as ``decks.price_conditions`` does in SQL."""

from collections.abc import Callable, Sequence
from datetime import datetime
from functools import cache, lru_cache
from typing import Final
from zoneinfo import ZoneInfo

from ledger.partner_references import NO_CALLER_NUMBER, UNKNOWN_ORIGIN
from ledgerd.rating.decks.price_conditions import (
    CALLERS_FROM,
    FALLBACK_CONDITIONS,
    HOURS,
    INVALID_CALLERS,
    JURISDICTION,
    ORIGIN,
    PriceListConditions,
    states_by_area_code,
)
from ledgerd.rating.periods import is_known_zone

NUMBER_DIGITS: Final = 11
"""Only the first digits of numbers are known. For price conditions, zeros fill them up to this length."""

MetConditions = Callable[[str, int, int], Sequence[str]]
"""Returns the conditions that a call meets, the decisive one first, given its called digits, origin and answer time."""


class PriceError(Exception):
    """A rate deck cannot price a call. A partner may have offered a rate that overflows, or an unknown time zone."""


@lru_cache(maxsize=256)
def condition_test(conditions: PriceListConditions) -> MetConditions:
    """Return the function that finds which of a deck's conditions a call meets."""
    names = set(conditions.names)
    codes = conditions.inside_codes()

    def by_region(_digits: str, origin: int, _answer_ms: int) -> Sequence[str]:
        if origin == NO_CALLER_NUMBER:
            return _with_fallbacks("no_number")
        # A number in national format is of the same country.
        is_inside = origin == UNKNOWN_ORIGIN or _fill(str(origin)).startswith(codes)
        return _with_fallbacks("inside" if is_inside else "outside")

    def by_state(digits: str, origin: int, _answer_ms: int) -> Sequence[str]:
        caller = None if origin == NO_CALLER_NUMBER else _state_of(str(origin))
        called = _state_of(digits)
        if caller is None or called is None:
            return _with_fallbacks("indeterminate")
        return _with_fallbacks("intrastate" if caller == called else "interstate")

    @cache
    def listing(origin: int) -> Sequence[str]:
        if origin == NO_CALLER_NUMBER:
            return [INVALID_CALLERS, ""] if INVALID_CALLERS in names else [""]
        number = "" if origin == UNKNOWN_ORIGIN else _fill(str(origin))
        listed = [(name, code) for name in conditions.names for code in name.removeprefix(CALLERS_FROM).split(",")]
        met = sorted((each for each in listed if number.startswith(each[1])), key=lambda each: -len(each[1]))
        return [*(name for name, _ in met), ""]

    if names & set(ORIGIN):
        return by_region
    if names & set(JURISDICTION):
        return by_state
    if names & set(HOURS):
        return _hour_test(conditions)
    return lambda _digits, origin, _answer_ms: listing(origin)


def _hour_test(conditions: PriceListConditions) -> MetConditions:
    zone = ZoneInfo(conditions.zone) if is_known_zone(conditions.zone) else None
    holidays = set(conditions.holidays)

    def by_hour(_digits: str, _origin: int, answer_ms: int) -> Sequence[str]:
        if zone is None:
            raise PriceError(f"unknown time zone {conditions.zone}")
        local = datetime.fromtimestamp(answer_ms // 1000, zone)
        if local.date().isoformat() in holidays:
            return _with_fallbacks("weekend")
        return _with_fallbacks(conditions.peak.condition_at(local))

    return by_hour


def _with_fallbacks(condition: str) -> Sequence[str]:
    return condition, FALLBACK_CONDITIONS.get(condition, condition), ""


def _fill(digits: str) -> str:
    return digits.ljust(NUMBER_DIGITS, "0")


def _state_of(digits: str) -> str | None:
    return states_by_area_code().get(_fill(digits)[1:4]) if digits.startswith("1") else None
