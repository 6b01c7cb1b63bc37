"""Billing periods: their names, the billing cycles, and the time zone in which their days begin."""

import re
from calendar import monthrange
from collections.abc import Collection, Iterator, Mapping
from datetime import date, datetime, time, timedelta
from typing import Final, Literal, NamedTuple
from zoneinfo import ZoneInfo

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS

EPOCH: Final = date(1970, 1, 1)
"""The day from which other days are counted."""
DAYS_MAX: Final = 31
"""Length of the longest period."""
FIRST_HALF_DAYS: Final = 15
Days = tuple[int, int]
"""The first and the last day of a period, as days since 1970."""
Cycle = Literal["day", "week", "half-month", "month"]

PERIOD: Final = Setting("period", option="PERIOD")

_DAY: Final = "[0-9]{4}-[0-9]{2}-[0-9]{2}"
_EXAMPLES: Final = "2027-01, 2027-01-04, 2027-W02, 2027-01-H1 or 2027-01-05..2027-01-31"


def parse_period(period: str, where: str | Setting = PERIOD) -> tuple[date, date]:
    """Return the first and the last day of a month, day, ISO week, half month or range of days. Raises ConfigError."""
    try:
        first, last = _parse_dates(period)
    except ValueError, OverflowError:
        raise ConfigError("invalid period", where=where, expected=_EXAMPLES, actual=period) from None
    if not 0 <= (last - first).days < DAYS_MAX:
        raise ConfigError("invalid period", where=where, expected=f"1 to {DAYS_MAX} days", actual=period)
    return first, last


def _parse_dates(period: str) -> tuple[date, date]:
    if match := re.fullmatch(rf"({_DAY})(?:\.\.({_DAY}))?", period):
        return date.fromisoformat(match[1]), date.fromisoformat(match[2] or match[1])
    if match := re.fullmatch(r"([0-9]{4})-W([0-9]{2})", period):
        monday = date.fromisocalendar(int(match[1]), int(match[2]), 1)
        return monday, monday + timedelta(days=6)
    if match := re.fullmatch(r"([0-9]{4}-[0-9]{2})(?:-H([12]))?", period):
        first = date.fromisoformat(f"{match[1]}-01")
        last = first.replace(day=FIRST_HALF_DAYS if match[2] == "1" else monthrange(first.year, first.month)[1])
        return first.replace(day=FIRST_HALF_DAYS + 1) if match[2] == "2" else first, last
    raise ValueError(period)


def parse_period_days(period: str) -> Days:
    """Return the first and the last day of a period as days since 1970. Raises ConfigError."""
    first, last = parse_period(period)
    return (first - EPOCH).days, (last - EPOCH).days


def format_day(day: int) -> str:
    """Return a day, given as days since 1970, as ``2027-01-04``."""
    return (EPOCH + timedelta(days=day)).isoformat()


def format_period(days: Days) -> str:
    """Return the name of a period: the opposite of ``parse_period_days``."""
    first = EPOCH + timedelta(days=days[0])
    if days[0] == days[1]:
        return first.isoformat()
    if days == period_of(days[0], "month"):
        return f"{first:%Y-%m}"
    if days == period_of(days[0], "half-month"):
        return f"{first:%Y-%m}-H{1 if first.day == 1 else 2}"
    if days == period_of(days[0], "week"):
        return f"{first:%G-W%V}"
    return f"{first}..{format_day(days[1])}"


def format_time_offset(offset_ms: int) -> str:
    """Return a positive offset between two clocks: ``1 h``, ``5 h 30 min`` or ``7 min 12 s``."""
    minutes, seconds = divmod(offset_ms // 1000, 60)
    parts = zip((*divmod(minutes, 60), seconds), ("h", "min", "s"), strict=True)
    return " ".join(f"{count} {unit}" for count, unit in parts if count) or "0 s"


def period_of(day: int, cycle: Cycle) -> Days:
    """Return the period of a billing cycle that contains a day. Weeks begin on Monday."""
    moment = EPOCH + timedelta(days=day)
    if cycle == "day":
        return day, day
    if cycle == "week":
        return day - moment.weekday(), day - moment.weekday() + 6
    first = day - moment.day + 1
    last = first + monthrange(moment.year, moment.month)[1] - 1
    if cycle == "month":
        return first, last
    return (first, first + FIRST_HALF_DAYS - 1) if moment.day <= FIRST_HALF_DAYS else (first + FIRST_HALF_DAYS, last)


def runs_of(days: Collection[int]) -> list[Days]:
    """Return the first and the last day of each run of consecutive days, in order."""
    known = set(days)
    firsts, lasts = (sorted(day for day in known if day + step not in known) for step in (-1, 1))
    return list(zip(firsts, lasts, strict=True))


def split_days(sizes: Mapping[int, int], size_max: int) -> list[Days]:
    """Divide days into spans of at most some total size, in order. A larger day is a span of its own.

    A query costs as much as thousands of calls, so quiet days should share one.
    """
    spans: list[Days] = []
    total = 0
    for day in sorted(sizes):
        total += sizes[day]
        if spans and total <= size_max:
            spans[-1] = spans[-1][0], day
        else:
            spans.append((day, day))
            total = sizes[day]
    return spans


def is_within(inner: Days, outer: Days) -> bool:
    """Return whether all days of a period are in another."""
    return outer[0] <= inner[0] and inner[1] <= outer[1]


def overlaps(one: Days, other: Days) -> bool:
    """Return whether two periods have a day in common."""
    return one[0] <= other[1] and other[0] <= one[1]


def is_known_zone(zone: str) -> bool:
    """Return whether this machine's time zone database has a zone."""
    try:
        ZoneInfo(zone)
    except KeyError, ValueError, OSError:
        return False
    return True


class Calendar(NamedTuple):
    """Decides when each billing day begins. Every moment belongs to exactly one day, also if the time zone changes."""

    zones: tuple[tuple[int, str], ...] = ()
    """The first day and the time zone of each agreement, in the order in which they were made. Before them: UTC."""

    def zone_on(self, day: int) -> str:
        """Return the time zone of a day."""
        return next((zone for first_day, zone in reversed(self.zones) if first_day <= day), "UTC")

    def start_ms(self, day: int) -> int:
        """Return the time at which a day begins."""
        zone = self.zone_on(day)
        if zone == "UTC":
            return day * DAY_MS
        return 1000 * int(datetime.combine(EPOCH + timedelta(days=day), time(), ZoneInfo(zone)).timestamp())

    def day_of(self, time_ms: int) -> int:
        """Return the day to which a time belongs."""
        utc_day = time_ms // DAY_MS
        return next(day for day in range(utc_day + 1, utc_day - 3, -1) if self.start_ms(day) <= time_ms)

    def offset_changes(self, days: Days) -> Iterator[tuple[int, int]]:
        """Yield each day of a period after which days begin at another hour, and its last day, with their offsets.

        The offset is the time in milliseconds by which the day begins before midnight UTC.
        """
        offsets = [day * DAY_MS - self.start_ms(day) for day in range(days[0], days[1] + 1)]
        for index, offset in enumerate(offsets):
            if offsets[index + 1 : index + 2] != [offset]:
                yield days[0] + index, offset


def parse_holiday(text: str, where: Setting) -> str:
    """Check the date of a holiday, such as 2026-12-25, and return it. Raises ConfigError."""
    try:
        return date.fromisoformat(text).isoformat()
    except ValueError:
        raise ConfigError("invalid date", where=where, expected="e.g. 2026-12-25", actual=text) from None
