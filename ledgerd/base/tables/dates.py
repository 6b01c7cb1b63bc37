"""Parses dates in any unambiguous format that people, PBXes and spreadsheets use.

Formats are ``24.11.2026 11:00``, ``11/24/2026 11:00 AM``, ``24-Nov-26 11:00:00``, ISO 8601, seconds since 1970, and a
spreadsheet's number of days. ``05/11/2026`` is refused unless the order of day and month is known.
"""

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final, Literal, NamedTuple

from ledger.errors import FieldError
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.base.tables.cell_values import mask_text

DAY_S: Final = 86_400

_BLANKS: Final = re.compile(r"[\s\u00a0\u2007\u2009\u202f]+")
_UNSET_CLOCK: Final = re.compile(r"[*.](?=[0-9])")
"""Matches a mark that Cisco IOS writes before a time if its clock was never set, or has lost its time server."""
_ZONE_NAME_AT_END: Final = re.compile(r"(?:\[[\w/+-]+\]| Uhr|(?<=[+-][0-9]{4}) [A-Z]{3,5}(?: m=[+-][0-9.]+)?)\Z")
"""Matches the end of a time that has no meaning: the zone's name after its offset, Go's monotonic clock, or the German
word for "o'clock"."""
_DIGITS: Final = r"((?:19|20)[0-9]{2})([01][0-9])([0-3][0-9])[ T]?([0-2][0-9]):?([0-5][0-9]):?([0-5][0-9])"
_CLOCK: Final = r"([0-9]{1,2}:[0-9]{2}:[0-9]{2}(?:\.[0-9]{1,9})?)"
_STANDARD_FORMS: Final = tuple(
    (re.compile(pattern, re.ASCII), standard)
    for pattern, standard in (
        # .NET: milliseconds since 1970. The offset after them does not change the time.
        (r"\\?/Date\((-?[0-9]{1,13})(?:[+-][0-9]{4})?\)\\?/", r"\1"),
        # Nanoseconds since 1970.
        (r"([1-3][0-9]{9})([0-9]{9})", r"\1.\2"),
        # Without separators, with or without colons in the time. Counts of seconds or milliseconds have fewer digits.
        (_DIGITS + "(Z?)", r"\1-\2-\3 \4:\5:\6\7"),
        (_DIGITS + r"\.?([0-9]{3})(Z?)", r"\1-\2-\3 \4:\5:\6.\7\8"),
        # IBM's DB2: 2026-11-24-10.00.00.123456.
        (r"([0-9-]{10})-([0-9]{2})\.([0-9]{2})\.([0-9]{2})(?:(\.[0-9]{1,9})[0-9]{0,3})?", r"\1 \2:\3:\4\5"),
        # Cisco IOS and AudioCodes: 10:00:00.123 UTC Tue Nov 24 2026.
        (_CLOCK + r"(?: ([A-Z]{1,5}))? (?:[A-Za-z]{3} )?([A-Za-z]{3}) ([0-9]{1,2}),? ([0-9]{4})", r"\4 \3 \5 \1 \2"),
        # C and Java: Tue Nov 24 10:00:00 UTC 2026.
        (
            r"(?:[A-Za-z]{3} )?([A-Za-z]{3}) ([0-9]{1,2}) " + _CLOCK + r"(?: ([A-Z]{1,5}))? ([0-9]{4})",
            r"\2 \1 \5 \3 \4",
        ),
        # Web servers: 24/Nov/2026:10:00:00 +0000.
        (r"([0-9]{1,2})/([A-Za-z]{3})/([0-9]{4}):([0-9].*)", r"\1 \2 \3 \4"),
    )
)
"""Formats of programs, with the standard format that replaces each."""
_EAST_ASIAN: Final = re.compile(r"([0-9]{4})\u5e74 ?([0-9]{1,2})\u6708 ?([0-9]{1,2})\u65e5")
_KOREAN: Final = re.compile(r"([0-9]{4})\. ?([0-9]{1,2})\. ?([0-9]{1,2})\.?(?= )")
"""The Korean and Hungarian format: ``2026. 11. 24.``."""
_EAST_ASIAN_HALVES: Final = (
    (re.compile("(?:\u4e0a\u5348|\u5348\u524d|\uc624\uc804) ?([0-9:.]+)"), r" \1 AM"),
    (re.compile("(?:\u4e0b\u5348|\u5348\u5f8c|\uc624\ud6c4) ?([0-9:.]+)"), r" \1 PM"),
)
"""The words for AM and PM in Chinese, Japanese and Korean, which precede the time."""
_BETWEEN: Final = re.compile(r"(?<=[0-9]) (?:-|at|um|kl\.|\u00e0) (?=[0-9])")
_DAY_LAST: Final = re.compile(
    r"([0-9]{1,2}:[0-9]{2}(?::[0-9]{2}(?:\.[0-9]{1,9})?)?(?: ?[AP]M)?"
    r"(?: ?(?:(?:UTC|GMT)?[+-][0-9]{1,2}(?::?[0-9]{2})?|Z)| (?-i:[A-Z]{3,5}))?),? (?:on )?(?:[a-z]{3,9},? )??"
    r"([0-9]{1,4}([-/.])[0-9]{1,2}\3[0-9]{2,4}|[0-9]{1,2}[ -][a-z]{3,9}[ -][0-9]{2,4}|[a-z]{3,9} [0-9]{1,2}, [0-9]{4})",
    re.ASCII | re.IGNORECASE,
)
"""The time of day, perhaps its zone, and then the date: ``13:15:00 PST 2026-12-30``."""
_OFFSET: Final = re.compile(r" ?(?:UTC|GMT)([+-])([0-9]{1,2})(?::?([0-9]{2}))?(?: \([^()]*\))?\Z", re.ASCII)
"""The time zone as browsers write it: ``GMT+0100 (Central European Standard Time)``."""
_NAMED_ZONE: Final = re.compile(r"(.*[0-9](?: ?[AP]M)?) ([A-Z]{3,5})", re.ASCII)
_CZECH: Final = re.compile(r"\A([0-9]{1,2})\. ([0-9]{1,2})\. ([0-9]{4})\b")
_FRENCH: Final = re.compile(r"(?<= )([0-9]{1,2}) ?h ?([0-5][0-9])\Z")

_MIDNIGHT: Final = re.compile(
    r"[ T](?:0?0:00(?::00(?:\.0+)?)?|12:00(?::00)? AM)(?=[ T](?:[0-9]{0,4}[-/.:,][0-9]|[0-9]{6})(?<![ T]-[0-9]))",
    re.IGNORECASE,
)
"""The midnight that spreadsheets add to a date whose time is in the next column."""
_FIRST_DAY: Final = re.compile(
    r"(?<=[ T])(?:1899-12-3[01]|1900-01-0[01]|1970-01-01|3[01]([/.])12\1(?:18)?99|12/3[01]/(?:18)?99"
    r"|0?[01]([/.])0?[01]\2(?:19)?00)[ T](?=[0-9])"
)
"""The day that spreadsheets add to a time whose date is in the column before."""
_PART_OF_DAY: Final = re.compile(r"(.*[0-9])[ T]0?[.,]([0-9]{3,18})", re.ASCII)
_SERIAL_DAYS: Final = re.compile(r"[2-7][0-9]{4}(?:[.,]0+)?", re.ASCII)
_DAYS_AND_TIME: Final = re.compile(r"([2-7][0-9]{4})(?:[.,]0+)?[ T]([0-9]{1,2}):([0-9]{2})(?::([0-9]{2}))?", re.ASCII)


def normalize_date(text: str) -> str:
    """Return a time in a standard format, or the text unchanged."""
    text = _BLANKS.sub(" ", text).strip().replace("\u2212", "-").replace("(UTC)", "UTC")
    text = _ZONE_NAME_AT_END.sub("", _UNSET_CLOCK.sub("", text, count=1) if text[:1] in "*." else text)
    text = _merge_date_and_time(_reorder_time_parts(text))
    for pattern, standard in _STANDARD_FORMS:
        if found := pattern.fullmatch(text):
            return found.expand(standard).strip()
    return _FRENCH.sub(r"\1:\2", _EAST_ASIAN.sub(r"\1-\2-\3", text))


def split_zone_name(text: str) -> tuple[str, str]:
    """Return a normalized time without the abbreviation of its time zone, such as CEST, and that abbreviation."""
    named = _NAMED_ZONE.fullmatch(text)
    return (named[1], named[2]) if named else (text, "")


def _reorder_time_parts(text: str) -> str:
    """Return a time in the usual order: date, time of day, AM or PM, and the time zone as an offset."""
    if day_last := _DAY_LAST.fullmatch(text):
        text = day_last.expand(r"\2 \1")
    found = _OFFSET.search(text)
    if found:
        text = f"{text[: found.start()]} {found[1]}{found[2]:0>2}:{found[3] or '00'}"
    for half, behind in _EAST_ASIAN_HALVES:
        text = half.sub(behind, text)
    text = _KOREAN.sub(r"\1-\2-\3", _BETWEEN.sub(" ", _CZECH.sub(r"\1.\2.\3", text))).replace("  ", " ")
    return _DAY_LAST.sub(r"\2 \1", text) if _DAY_LAST.fullmatch(text) else text


def _merge_date_and_time(text: str) -> str:
    """Merge a date and a time from two columns, without the midnight or date that a spreadsheet adds."""
    text = _FIRST_DAY.sub("", _MIDNIGHT.sub("", text))
    part = _PART_OF_DAY.fullmatch(text)
    if part and _SERIAL_DAYS.fullmatch(part[1]):
        return f"{part[1][:5]}.{part[2]}"
    if part:
        second = round(int(part[2]) * DAY_S / 10 ** len(part[2]))
        clock = f"{second // 3600:02}:{second // 60 % 60:02}:{second % 60:02}"
        return f"{part[1]} {clock}" if second < DAY_S else text
    days = _DAYS_AND_TIME.fullmatch(text)
    if days:
        second = int(days[2]) * 3600 + int(days[3]) * 60 + int(days[4] or 0)
        return f"{days[1]}.{second * 10**9 // DAY_S:09}" if second < DAY_S else text
    return text


DateOrder = Literal["", "dmy", "mdy"]
"""The order of day and month in dates that end with the year; empty if unknown."""


_TIME_OF_DAY: Final = (
    r"(?P<hour>[0-9]{1,2})[:.](?P<minute>[0-9]{2})(?:[:.](?P<second>[0-9]{2})(?:[.,](?P<fraction>[0-9]{1,9}))?)?"
    r"(?: ?(?P<half>[AaPp])\.? ?[Mm]\.?)?"
)
_ZONE: Final = r"(?: ?(?P<zone>Z|z|UTC|GMT|[+-][0-9]{2}(?::?[0-9]{2})?))?"
_DAYS: Final = (
    r"(?P<year>[0-9]{4})(?P<mark>[-/.])(?P<month>[0-9]{1,2})(?P=mark)(?P<day>[0-9]{1,2})",
    r"(?P<first>[0-9]{1,2})(?P<mark>[-/.])(?P<next>[0-9]{1,2})(?P=mark)(?P<year>[0-9]{4}|[0-9]{2})",
    r"(?P<day>[0-9]{1,2})(?:\. ?|[ -])(?P<name>[^\W\d_]{3,10})\.?[ -](?P<year>[0-9]{4}|[0-9]{2})",
    r"(?P<name>[^\W\d_]{3,10})\.? (?P<day>[0-9]{1,2}),? (?P<year>[0-9]{4})",
)
_WRITTEN: Final = tuple(
    re.compile(rf"(?:[^\W\d_]{{2,10}}\.?,? )?{day}(?:, ?| |T){_TIME_OF_DAY}{_ZONE}") for day in _DAYS
)
"""Patterns of the common formats. A day of the week may precede them, and is ignored."""
_SERIAL: Final = re.compile(r"([2-7][0-9]{4})[.,]([0-9]{4,17})", re.ASCII)
"""Days since 30 December 1899. With fewer decimals, the minute would be lost."""
_EPOCH_TIME: Final = re.compile(r"([1-3][0-9]{9})([0-9]{3}(?:[0-9]{3})?)?(?:\.([0-9]{1,9}))?", re.ASCII)
"""Time since 1970 in seconds, milliseconds or microseconds, from 2001 on."""
_MONTHS: Final = {
    name: month
    for month, names in enumerate(
        (
            "jan ene gen янв oca",
            "feb fév fev фев şub",
            "mar mär mrz maa мар",
            "apr avr abr апр nis",
            "may mai mag mei maj май мая",
            "jun juin giu июн haz",
            "jul juil lug июл tem",
            "aug aoû aou ago авг ağu",
            "sep set сен eyl",
            "oct okt ott out окт eki",
            "nov ноя kas",
            "dec dez déc dic des дек ara",
        ),
        1,
    )
    for name in names.split()
}
"""Numbers of months by the first letters of their names, in western European languages, Russian and Turkish."""
_FIRST_LEDGER_YEAR: Final = 25
"""The first year of this century in which a ledger existed. A smaller number at the end of a date cannot be the year,
and is the day."""
_FORM: Final = re.compile(r"%([dm])(.)%([dm])\2%[yY]")


class ParsedTime(NamedTuple):
    """A time and its precision."""

    time: datetime
    """Without a time zone unless the text contains one."""
    step_ms: int
    """Precision: 1, 1000 or 60000, or that of a spreadsheet's number of days."""


def parse_date(
    text: str, field: str, order: DateOrder = "", mark: str = "", other: DateOrder = ""
) -> ParsedTime | None:
    """Parse a date; return None if ``text`` is not a date.

    order: the order of day and month in dates that end with the year. mark: the separator of the dates to which
    ``order`` applies; empty: any. other: the order in dates with other separators. Raises FieldError for an impossible
    or ambiguous date.
    """
    written = _parse_common(text, field, order, mark, other)
    if written is None and (usual := normalize_date(text)) != text:
        return _parse_common(usual, field, order, mark, other)
    return written


def _parse_common(text: str, field: str, order: DateOrder, mark: str, other: DateOrder) -> ParsedTime | None:
    """Parse a date in one of the common formats, like ``parse_date``."""
    serial = _SERIAL.fullmatch(text)
    if serial:
        return _parse_serial_date(int(serial[1]), serial[2])
    counted = _EPOCH_TIME.fullmatch(text)
    if counted:
        digits = (counted[2] or "") + (counted[3] or "")
        time = datetime.fromtimestamp(int(counted[1]), UTC) + timedelta(milliseconds=int(digits.ljust(3, "0")[:3]))
        return ParsedTime(time, 1 if digits else 1000)
    found = next((match for pattern in _WRITTEN if (match := pattern.fullmatch(text))), None)
    if found is None:
        return None
    parts = found.groupdict()
    if "first" in parts and is_year_first(parts["first"], parts["next"], parts["year"]):
        parts["year"], day, month = parts["first"], int(parts["year"]), int(parts["next"])
    elif "first" in parts:
        known = order if mark in ("", parts["mark"]) else other
        day, month = _day_and_month(int(parts["first"]), int(parts["next"]), parts["mark"], known, text, field)
    else:
        day = int(parts["day"])
        month = _month_number(parts["name"]) if "name" in parts else int(parts["month"])
    if not month:
        return None
    year = int(parts["year"]) + (2000 if len(parts["year"]) == 2 else 0)
    hour = int(parts["hour"])
    second = parts["second"]
    fraction = parts["fraction"]
    if parts["half"]:
        hour = hour % 12 + 12 * (parts["half"] in "pP") if 1 <= hour <= 12 else 24
    microsecond = int((fraction or "").ljust(6, "0")[:6])
    try:
        zone = parse_offset(parts["zone"])
        time = datetime(
            year,
            month,
            day,
            hour=hour,
            minute=int(parts["minute"]),
            second=int(second or 0),
            microsecond=microsecond,
            tzinfo=zone,
        )
    except (ValueError, OverflowError) as error:
        raise FieldError(
            f"invalid date: {error}", where=field, expected="a date from 1970 to 2099", actual=mask_text(text)
        ) from None
    return ParsedTime(time, MINUTE_MS if second is None else 1 if fraction else 1000)


def is_year_first(first: str, month: str, last: str) -> bool:
    """Return whether a date of three short numbers has its year first, ``26-11-24``, as in Sweden and Hungary.

    If the last number were the year, the date would be older than any ledger.
    """
    return len(first) == 2 and 0 < int(last) < _FIRST_LEDGER_YEAR <= int(first) and int(month) <= 12


def date_order_of_format(form: str) -> tuple[DateOrder, str]:
    """Return the order of day and month in a strptime format that ends with the year, and the separator between them.

    Both are empty for any other format.
    """
    found = _FORM.search(form)
    if not found or found[1] == found[3]:
        return "", ""
    return ("dmy" if found[1] == "d" else "mdy"), found[2]


def parse_offset(text: str | None) -> tzinfo | None:
    """Return the time zone of ``Z`` or ``+01:00``, None if there is none. Raises ValueError if it exceeds a day."""
    if not text or text in ("Z", "z", "UTC", "GMT"):
        return UTC if text else None
    minutes = int(text[1:3]) * 60 + int(text[3:].removeprefix(":") or 0)
    return timezone(timedelta(minutes=-minutes if text[0] == "-" else minutes))


def _day_and_month(first: int, following: int, mark: str, order: DateOrder, text: str, field: str) -> tuple[int, int]:
    """Return day and month of a date that ends with the year. Raises FieldError if it is ambiguous."""
    by_value: DateOrder = "mdy" if following > 12 >= first else "dmy" if first > 12 else ""
    if by_value and order and by_value != order:
        what = "day and month are swapped"
        expected = f"{order[0]}{mark}{order[1]}, as in the mapping"
    else:
        # In dates with points, the day always comes first.
        chosen = by_value or order or ("dmy" if first == following or mark == "." else "")
        if chosen:
            return (first, following) if chosen == "dmy" else (following, first)
        what = "ambiguous date"
        expected = "e.g. 2026-11-24"
    hint = "Specify the order in the mapping, or format the column as 2026-11-24 11:00:00"
    raise FieldError(what, where=field, expected=expected, actual=mask_text(text), hint=hint)


def _month_number(name: str) -> int:
    """Return the number of a month by its name or the beginning of it, 0 for none."""
    name = name.casefold()
    return _MONTHS.get(name[:4]) or _MONTHS.get(name[:3], 0)


def _parse_serial_date(days: int, fraction: str) -> ParsedTime:
    """Convert a spreadsheet's date, which is a number of days, to a time.

    Spreadsheets round the number. So the nearest full minute is returned if it fits the digits, else the nearest
    second.
    """
    off_ms = DAY_MS // (2 * 10 ** len(fraction)) + 1
    exact_ms = int(fraction) * DAY_MS // 10 ** len(fraction)
    for step_ms in (MINUTE_MS, 1000):
        whole_ms = (exact_ms + step_ms // 2) // step_ms * step_ms
        if abs(whole_ms - exact_ms) <= off_ms:
            break
    time = datetime(1899, 12, 30) + timedelta(days=days, milliseconds=whole_ms)  # noqa: DTZ001 - it has no zone
    return ParsedTime(time, max(1000, 2 * off_ms))
