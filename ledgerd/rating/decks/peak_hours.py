"""The hours in which peak rates apply, as decks and users write them."""

import re
from datetime import datetime
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting

_DAY_NAMES: Final = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
_DAY_NUMBERS: Final = {name[:2].lower(): number for number, name in enumerate(_DAY_NAMES, 1)} | {"so": 7}
_DAY_MINUTES: Final = 24 * 60
_TO: Final = r"\s?(?:[-\u2013]|to|until|till|through|and|bis)\s?"
_DAY: Final = r"\b(?!week|werk)(mo|tu|we|th|fr|sa|su|so)(?:n|es?|d|u|urs|i|t|[a-z]{1,4}(?:day|tag)s?)?\b\.?"
_CLOCK: Final = r"([0-2]?[0-9])(?:[:.h]?([0-5][0-9])(?::[0-5][0-9])?)?\s?(?:([ap])\.?m\b\.?|h\b|hrs\b|uhr\b)?"
_HOURS: Final = re.compile(rf"(?<![0-9./:-]){_CLOCK}{_TO}{_CLOCK}(?![0-9/-])")
_EVERY_DAY: Final = re.compile(r"daily|every ?day|all (?:days|week)|(?:7|seven) days|täglich")
_BAND: Final = re.compile(
    r"\b(?:(?P<evening>off[ -]?peak|evenings?|nights?|nebenzeit)|(?P<weekend>weekends?)|"
    r"(?P<day>peak|day[ -]?time|hauptzeit|"
    r"(?<!all )(?<!every )day(?= ?[:=(]| rate| is| tariff| hours| period| band| from| [0-9])))\b"
)


class PeakHours(NamedTuple):
    """When the condition ``day`` applies, in local time. Other days have weekend rates."""

    start_minute: int = 8 * 60
    end_minute: int = 18 * 60
    days: tuple[int, ...] = (1, 2, 3, 4, 5)
    """Consecutive days of the week; Monday is 1."""

    def condition_at(self, local: datetime) -> str:
        """Return ``day``, ``evening`` or ``weekend`` for a local time that is not on a holiday."""
        if local.isoweekday() not in self.days:
            return "weekend"
        return "day" if self.start_minute <= local.hour * 60 + local.minute < self.end_minute else "evening"

    def __str__(self) -> str:
        start, end = (f"{minute // 60}:{minute % 60:02}" for minute in (self.start_minute, self.end_minute))
        return f"{_DAY_NAMES[self.days[0] - 1]} to {_DAY_NAMES[self.days[-1] - 1]}, {start} to {end}"


USUAL_PEAK_HOURS: Final = PeakHours()


def mentions_band_hours(text: str) -> bool:
    """Return whether a text says when a peak, off-peak or weekend rate applies."""
    return bool(_BAND.search(text.lower()) and _HOURS.search(text.lower()))


def find_peak_hours(text: str) -> PeakHours | None:
    """Return the hours in a sentence such as ``Peak: Mon-Fri 7am-7pm``; None unless it states exactly one period."""
    text = text.lower()
    bands = list(_BAND.finditer(text))
    starts = [0, *(band.start() for band in bands[1:]), len(text)]
    clauses = [(band.lastgroup, text[starts[index] : starts[index + 1]]) for index, band in enumerate(bands)]
    for wanted in ("day", "evening"):
        if stated := [clause for band, clause in clauses if band == wanted and _HOURS.search(clause)]:
            return _read_period(" ".join(stated), is_off_peak=wanted == "evening")
    return None


def parse_peak_hours_option(text: str) -> PeakHours:
    """Return the hours in ``--peak-hours``. Raises ConfigError."""
    hours = _read_period(text.lower(), is_off_peak=False)
    if hours is None:
        raise ConfigError("invalid hours", Setting("peak_hours"), "e.g. 07:00-19:00 or Mon-Sat 07:00-19:00", text)
    return hours


def _read_period(text: str, *, is_off_peak: bool) -> PeakHours | None:
    periods = _HOURS.findall(re.sub(r"(?:12 ?)?\b(noon|midday|midnight)\b", _as_clock, text))
    days = _read_days(text)
    if len(periods) != 1 or not days:
        return None
    start = _minute_of(*periods[0][:3])
    end = _minute_of(*periods[0][3:])
    # 18:59 is the last minute of a period that ends at 19:00.
    end += end % 30 == 29
    if is_off_peak:
        start, end = end % _DAY_MINUTES, start
    end = end or _DAY_MINUTES
    return PeakHours(start, end, days) if start < end <= _DAY_MINUTES else None


def _as_clock(word: re.Match[str]) -> str:
    return "12am" if word[1] == "midnight" else "12pm"


def _minute_of(hour: str, minute: str, half: str) -> int:
    hours = int(hour) % 12 + 12 * (half == "p") if half else int(hour)
    return hours * 60 + int(minute or 0)


def _read_days(text: str) -> tuple[int, ...]:
    """Return the days that a text names, Monday to Friday by default; none if they are not a single range."""
    if _EVERY_DAY.search(text):
        return (1, 2, 3, 4, 5, 6, 7)
    named = [_DAY_NUMBERS[name] for name in re.findall(_DAY, text)]
    if "werktag" in text and not named:
        # German working days may or may not include Saturday.
        return ()
    if not named:
        return USUAL_PEAK_HOURS.days
    if len(named) != 2 or not re.search(rf"{_DAY}(?! and){_TO}{_DAY}", text):
        return ()
    first, last = named
    return tuple((first - 1 + offset) % 7 + 1 for offset in range((last - first) % 7 + 1))
