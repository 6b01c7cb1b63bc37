"""Days, times and money as the audit reads and prints them. Amounts are integers, in 10^-4 of their currency."""

import re
from calendar import monthrange
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Final

from ledger.errors import ConfigError

Days = tuple[int, int]
"""The first and the last day of a period, counted from 1970-01-01."""
ALL_DAYS: Final[Days] = 0, 100_000
AMOUNT_PLACES: Final = 4
USUAL_PLACES: Final = 2
_EPOCH: Final = date(1970, 1, 1)
_FIRST_HALF_DAYS: Final = 15
_ISO_PLACES: Final = {
    0: "BIF CLP DJF GNF ISK JPY KMF KRW PYG RWF UGX UYI VND VUV XAF XOF XPF",
    3: "BHD IQD JOD KWD LYD OMR TND",
    4: "CLF UYW",
}


def parse_period(text: str) -> Days:
    """Return the days of a year, month, half month, ISO week or day, or of a range of these. Raises ConfigError."""
    first, _, last = text.partition("..")
    try:
        days = day_number(_parse_dates(first)[0]), day_number(_parse_dates(last or first)[1])
    except ValueError:
        days = 1, 0
    if not ALL_DAYS[0] <= days[0] <= days[1] <= ALL_DAYS[1]:
        raise ConfigError("invalid period", expected="e.g. 2026, 2026-11 or 2026-04..2027-03", actual=text)
    return days


def _parse_dates(text: str) -> tuple[date, date]:
    if re.fullmatch("[0-9]{4}", text):
        return date(int(text), 1, 1), date(int(text), 12, 31)
    if match := re.fullmatch("([0-9]{4})-W([0-9]{2})", text):
        monday = date.fromisocalendar(int(match[1]), int(match[2]), 1)
        return monday, monday + timedelta(6)
    if match := re.fullmatch("([0-9]{4})-([0-9]{2})(-H[12])?", text):
        year = int(match[1])
        month = int(match[2])
        first = _FIRST_HALF_DAYS + 1 if match[3] == "-H2" else 1
        last = _FIRST_HALF_DAYS if match[3] == "-H1" else monthrange(year, month)[1]
        return date(year, month, first), date(year, month, last)
    return date.fromisoformat(text), date.fromisoformat(text)


def day_number(day: date) -> int:
    """Return a date as a number."""
    return (day - _EPOCH).days


def date_of(day: int) -> date:
    """Return the date of a day's number."""
    return _EPOCH + timedelta(day)


def format_days(days: Days) -> str:
    """Return a period as one date or as a range."""
    return "..".join(dict.fromkeys(str(date_of(day)) for day in days))


def overlaps(one: Days, other: Days) -> bool:
    """Return whether two periods have a day in common."""
    return one[0] <= other[1] and other[0] <= one[1]


def format_time(time_ms: int) -> str:
    """Return a time in UTC."""
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M:%S}"


def format_amount(units: int | None, currency: str | None = "") -> str:
    """Return an exact amount, with two decimals or with four."""
    if units is None:
        return "no price"
    return f"{str(Decimal(units).scaleb(-AMOUNT_PLACES)).removesuffix('00')} {currency or ''}".rstrip()


def iso_places(currency: str) -> int:
    """Return the decimals of a currency in ISO 4217."""
    return next((places for places, codes in _ISO_PLACES.items() if currency in codes.split()), USUAL_PLACES)


def round_amount(units: int, places: int) -> int:
    """Round an amount half away from zero."""
    step: int = 10 ** (AMOUNT_PLACES - places)
    rounded = (abs(units) + step // 2) // step * step
    return rounded if units >= 0 else -rounded
