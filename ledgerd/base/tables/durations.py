"""Parses durations such as ``0:05:36``, ``PT5M36S`` and ``5m 36s``, and a spreadsheet's fractions of a day."""

import re
from decimal import Decimal
from typing import Final

from ledger.util.time_units import HOUR_MS
from ledgerd.base.tables.dates import DAY_S

CLOCK_CHARACTERS_MAX: Final = 12
"""Length of ``00:05:36.000``. Longer texts may begin with a date."""
_SPREADSHEET_DATE: Final = re.compile(
    r"(?:1899-12-3[01]|1900-01-0[01]|0?[01][/.]0?1[/.]1900|1/[01]/1900|3[01][/.]12[/.](?:18)?99|12/3[01]/(?:18)?99)[ T]"
)
"""The date that spreadsheets put before a duration if they take it for a time of day."""
_DOTTED: Final = re.compile(r"([0-9]{1,4})\.([0-5][0-9])\.([0-5][0-9])", re.ASCII)
"""The Danish and Finnish format: ``0.05.36``."""
_CLOCK: Final = re.compile(
    r"(?:([0-9]{1,4})(?:\.| ?d(?:ays?)?,? ))?"
    r"(?:([0-9]{1,6}):)?([0-9]{1,6}):([0-5]?[0-9])(?:[.,]([0-9]{1,9}))?( ?[AP]M)?",
    re.ASCII | re.IGNORECASE,
)
_WORDS: Final = re.compile(
    r"(?:P(?:([0-9]{1,9})D)?T?)?(?:([0-9]{1,9}) ?(?:h|hours?|hrs?))?,? ?"
    r"(?:([0-9]{1,9}) ?(?:m|min|minutes?|mins?|'))?,? ?"
    r"(?:([0-9]{1,9})(?:[.,]([0-9]{1,9}))? ?(?:s|secs?|seconds?|\x22))?",
    re.ASCII | re.IGNORECASE,
)
_TERM: Final = re.compile(r"([0-9]{1,12}(?:[.,][0-9]{1,9})?) ?([^\W\d_]{1,8})\.?[ ,]*")
_TERM_MS: Final = {
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours", "std"), Decimal(HOUR_MS)),
    **dict.fromkeys(("m", "mn", "min", "mins", "minute", "minutes", "minuten"), Decimal(60_000)),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds", "sek", "sekunden", "seg"), Decimal(1000)),
    "ms": Decimal(1),
    **dict.fromkeys(("us", "\u00b5s", "\u03bcs"), Decimal("0.001")),
    "ns": Decimal("0.000001"),
}
"""The units of durations such as ``1.5 min``, and Go's ``1m5s250ms``."""
_CLOCK_WITH_UNIT: Final = re.compile(
    r"([0-9]{1,4}):([0-5][0-9]) ?(min|mins|minutes|h|hrs|hours)", re.ASCII | re.IGNORECASE
)
"""``18:25 min`` has minutes and seconds, ``1:25 h`` hours and minutes."""
_DIGITS_ALONE: Final = re.compile(r"([0-9]{2})([0-5][0-9])([0-5][0-9])", re.ASCII)
"""Hours, minutes and seconds without separators: ``000105``."""
_TWO_FORMATS: Final = re.compile(r"([^()]+?) ?\(([^()]+)\)")
"""A duration in two formats, as reports show it: ``65s (1m 5s)``, ``65 (00:01:05)``."""
_PART_OF_A_DAY: Final = re.compile(r"0?[.,]([0-9]{1,22})|([1-9])(?:[.,]([0-9]{1,17}))?[eE]-0?([1-9])", re.ASCII)
ROUNDED_DIGITS: Final = 7
"""The fewest decimals of a rounded fraction of a day that still show the second. A shorter fraction must be exact."""
SHORT_DIGITS: Final = 3
"""The fewest decimals by which an exact fraction of a day is recognized. A shorter one, such as 0.5, is hardly half a
day, but may be half an hour or half a second."""
DOUBLE_DIGITS: Final = 15
EXACT_DIGITS: Final = 9
"""The number of decimals from which on a fraction of a day can be distinguished from a number of seconds: hardly any
other number with so many decimals results in a whole second."""


def parse_duration_ms(text: str, *, is_clock: bool, is_days: bool = False) -> int | None:
    """Return a duration in milliseconds; None if it is invalid, or a number without a unit.

    is_clock: the column has hours, minutes and seconds, so ``5:36`` is in minutes. is_days: the column has fractions of
    days, as its other rows show.
    """
    if text.isdecimal() and not is_clock:
        return None
    twice = _TWO_FORMATS.fullmatch(text) if text[-1:] == ")" else None
    if twice:
        return _parse_twice_ms(twice[1], twice[2], is_clock=is_clock)
    named = _CLOCK_WITH_UNIT.fullmatch(text) if text[-1:].isalpha() else None
    if named:
        first = int(named[1])
        second = int(named[2])
        return _to_ms(0, first, second, 0, None) if named[3][0] in "hH" else _to_ms(0, 0, first, second, None)
    text = _SPREADSHEET_DATE.sub("", text) if len(text) > CLOCK_CHARACTERS_MAX else text
    found = _CLOCK.fullmatch(_DOTTED.sub(r"\1:\2:\3", text) if text.count(".") == 2 else text)
    if found:
        days, hours, minutes, seconds, fraction, half = found.groups()
        # 12:05 AM lacks its seconds, and not its hours.
        if hours is None and (half or not is_clock):
            return None
        hours = int(hours or 0)
        if half:
            # An American spreadsheet shows a duration of five minutes as 12:05:00 AM.
            hours = hours % 12 + 12 * (half.strip().upper() == "PM")
        return _to_ms(int(days or 0), hours, int(minutes), int(seconds), fraction)
    found = _WORDS.fullmatch(text)
    if found and any(found.groups()):
        days, hours, minutes, seconds, fraction = found.groups()
        return _to_ms(int(days or 0), int(hours or 0), int(minutes or 0), int(seconds or 0), fraction)
    if text[-1:].isalpha() or text[-1:] == ".":
        return _parse_terms_ms(text)
    part = _fraction_digits(text)
    is_fraction_of_day = is_days or (is_clock and len(part) >= ROUNDED_DIGITS)
    if part and (is_fraction_of_day or (_is_whole_second(part) and (is_clock or is_day_fraction(text)))):
        # The fraction was rounded; the original duration was in whole seconds.
        places: int = 10 ** len(part)
        return (int(part) * DAY_S + places // 2) // places * 1000
    if not is_clock:
        return None
    digits = _DIGITS_ALONE.fullmatch(text)
    if digits:
        return _to_ms(0, int(digits[1]), int(digits[2]), int(digits[3]), None)
    return 0 if text and not text.strip("0.,") else None


def _parse_terms_ms(text: str) -> int | None:
    """Return the sum of numbers with units; None unless the text has only these, the largest unit first."""
    terms = _TERM.findall(text)
    units = [_TERM_MS.get(unit.lower(), Decimal(0)) for _, unit in terms]
    if not terms or _TERM.sub("", text) or not all(units) or units != sorted(set(units), reverse=True):
        return None
    return round(sum(Decimal(number.replace(",", ".")) * unit for (number, _), unit in zip(terms, units, strict=True)))


def _parse_twice_ms(first: str, second: str, *, is_clock: bool) -> int | None:
    """Return a duration that is written in two ways; None unless they agree. One may be a number of seconds."""
    found = {
        int(text) * 1000 if text.isdecimal() else parse_duration_ms(text, is_clock=is_clock) for text in (first, second)
    }
    return found.pop() if len(found) == 1 and not (first.isdecimal() and second.isdecimal()) else None


def may_be_day_fraction(text: str) -> bool:
    """Return whether a number may be a fraction of a day, because that would be a whole number of seconds."""
    part = _fraction_digits(text)
    return bool(part) and _is_whole_second(part, 1)


def is_day_fraction(text: str) -> bool:
    """Return whether a number is certainly a fraction of a day, and not a number of seconds."""
    part = _fraction_digits(text)
    return (len(part) >= EXACT_DIGITS and part[-1] != "0" and _is_whole_second(part)) or (
        part.startswith("000") and _is_whole_second(part)
    )


def _fraction_digits(text: str) -> str:
    """Return the decimals of a number below 1, ``0.00388`` or ``3.88E-03``; empty for others."""
    found = _PART_OF_A_DAY.fullmatch(text)
    if not found:
        return ""
    return found[1] or "0" * (int(found[4]) - 1) + found[2] + (found[3] or "")


def _is_whole_second(part: str, least: int = SHORT_DIGITS) -> bool:
    """Return whether a fraction of a day is a whole number of seconds, apart from rounding.

    least: the minimum number of digits.
    """
    places: int = 10 ** len(part)
    off = (int(part) * DAY_S + places // 2) % places - places // 2
    if len(part) < ROUNDED_DIGITS:
        return not off and len(part) >= least
    if 4 * abs(off) <= 3 * DAY_S:
        # The tolerance is half of the last digit, and a little more for fractions that were rounded twice.
        return int(part) > 0
    # Programs write floating-point numbers with more digits than are exact.
    number = float(f"0.{part}")
    return len(part) > DOUBLE_DIGITS and number == round(number * DAY_S) / DAY_S


def _to_ms(days: int, hours: int, minutes: int, seconds: int, fraction: str | None) -> int:
    whole = ((days * 24 + hours) * 60 + minutes) * 60 + seconds
    return whole * 1000 + int((fraction or "").ljust(3, "0")[:3])
