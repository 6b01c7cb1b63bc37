"""Finds the billing period in the text of an invoice, as people write it.

A period is two dates joined by a word or a dash, dates labelled as its start and end, or the name of a month. The dates
on which the invoice was issued and is due are not part of it.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from functools import lru_cache
from itertools import pairwise
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from ledger.texts import Setting
from ledgerd.rating.periods import parse_period

DAY: Final = timedelta(days=1)
PERIOD_MAX: Final = timedelta(days=370)
NEW_YEAR_RANGE_MAX: Final = timedelta(days=93)
"""A longer range that seems to cross New Year is misread, like "05.01. - 04.02.2027" as May to April."""

_MONTH_NAMES: Final = (
    "january jan januar jänner janvier janv enero ene gennaio janeiro januari styczeń stycznia leden январь января",
    "february feb februar février févr febrero febbraio fevereiro februari luty lutego únor февраль февраля",
    "march mar märz mrz mars marzo março maart mrt marts marzec marca březen март марта",
    "april apr avril avr abril abr aprile kwiecień kwietnia duben апрель апреля",
    "may mai mayo maggio maio mei maj maja květen май мая",
    "june jun juni juin junio giugno junho czerwiec czerwca červen июнь июня",
    "july jul juli juillet juil julio luglio julho lipiec lipca červenec июль июля",
    "august aug août agosto ago augustus augusti sierpień sierpnia srpen август августа",
    "september sep sept septembre septiembre settembre setembro wrzesień września září сентябрь сентября",
    "october oct oktober okt octobre octubre ottobre outubro październik października říjen октябрь октября",
    "november nov novembre noviembre novembro listopad listopada ноябрь ноября",
    "december dec dezember dez décembre déc diciembre dic dicembre dezembro desember grudzień grudnia декабрь декабря",
)
_MONTHS: Final = {name: number for number, names in enumerate(_MONTH_NAMES, 1) for name in names.split()}
_MONTH: Final = rf"(?:{'|'.join(sorted(_MONTHS, key=len, reverse=True))})\b\.?"
_DAY: Final = r"[0-9]{1,2}(?:st|nd|rd|th|er|\.)?"
_YEAR: Final = r"20[0-9]{2}"
_JOIN: Final = r" ?(?:[-\u2013\u2014~]|\.\.|to|until|till|through|thru|bis(?: zum)?|au|al?|hasta|até|t/m|tot|do|по) ?"
_DATE: Final = re.compile(
    rf"(?<![\w.])(?<![a-z0-9]/)(?<![a-z]-)(?:(?P<iso>{_YEAR}(?P<mark>[-/.])[0-9]{{1,2}}(?P=mark)[0-9]{{1,2}})"
    rf"|(?P<numbers>[0-9]{{1,2}}(?P<sign>[-/.]) ?[0-9]{{1,2}}(?P=sign) ?(?:{_YEAR}|[0-9]{{2}}))"
    rf"|(?P<day_first>{_DAY}[ /-]?(?:of |de )?{_MONTH},?[ /-]?(?:de )?(?:{_YEAR}|[0-9]{{2}}(?!:)))"
    rf"|(?P<month_first>{_MONTH} {_DAY},? {_YEAR})"
    rf"|(?P<month>{_MONTH},?[ /-]?(?:de |')?{_YEAR}|{_MONTH}[-'][2-9][0-9]"
    rf"|[01]?[0-9][/.]{_YEAR}|{_YEAR}[-/][01][0-9](?![-/][0-9])))"
    r"(?:[ t,]{1,2}(?P<time>[0-9]{1,2}:[0-9]{2}(?::[0-9]{2})?)(?:\.[0-9]+)?(?P<half> ?[ap]m)?)?(?![0-9]|[.,][0-9])"
)
_DAY_AND_MONTH: Final = rf"{_DAY}[ -]?(?:of |de )?{_MONTH}"
_SAME_YEAR: Final = " TO "
"""Joins a range whose start was given the year of its end. The rest of the text is in lower case."""
_NEXT_YEAR: Final = " UNTIL "
"""Joins a range whose end was given the year of its start."""
_NO_YEAR: Final = r"(?![,./ -]{0,3}(?:de )?[0-9]|\w)"
_END_YEAR: Final = rf"{_YEAR}|[2-9][0-9](?! ?[\w:]|[.,][0-9])"
"""Two digits before further figures or words are a quantity, as in "1 Nov - 15 Nov 54 calls"."""
_WEEKDAY: Final = re.compile(
    r"\b(?:(?:mon|tues?|wed(?:nes)?|thu(?:rs?)?|fri|sat(?:ur)?|sun)(?:day)?|(?:mon|diens|donners|frei|sams|sonn)tag|"
    rf"mittwoch|(?:lun|mar|mercre|jeu|vendre|same)di|dimanche)\b[.,]* (?=[0-9]|{_MONTH})"
)
_SHORT_RANGES: Final = (
    (rf"({_DAY}){_JOIN}({_DAY}) ?((?:de )?{_MONTH},? (?:de )?{_YEAR})", r"\1 \3 - \2 \3"),
    (rf"({_DAY_AND_MONTH}){_JOIN}({_DAY_AND_MONTH}),?[ -](?:de )?({_END_YEAR})", rf"\1 \3{_SAME_YEAR}\2 \3"),
    (rf"({_MONTH} {_DAY}){_JOIN}({_MONTH} {_DAY}),? ({_YEAR})", rf"\1 \3{_SAME_YEAR}\2 \3"),
    (rf"({_MONTH}) ({_DAY}){_JOIN}({_DAY}),? ({_YEAR})", r"\1 \2 \4 - \1 \3 \4"),
    (
        rf"([0-9]{{1,2}}([./])[0-9]{{1,2}})\.?{_JOIN}([0-9]{{1,2}}\2[0-9]{{1,2}})\2({_END_YEAR})",
        rf"\1\2\4{_SAME_YEAR}\3\2\4",
    ),
    (rf"([0-9]{{1,2}})\.{_JOIN}([0-9]{{1,2}})(\.[0-9]{{1,2}}\.{_YEAR})", r"\1\3 - \2\3"),
    (rf"({_DAY_AND_MONTH},?[ -]({_YEAR})){_JOIN}({_DAY_AND_MONTH}){_NO_YEAR}", rf"\1{_NEXT_YEAR}\3 \2"),
    (rf"({_MONTH} {_DAY},? ({_YEAR})){_JOIN}({_MONTH} {_DAY}){_NO_YEAR}", rf"\1{_NEXT_YEAR}\3 \2"),
)
"""Ranges that name the month or the year only once, and how to complete them."""
_NOT_PERIOD: Final = re.compile(
    r"issue|due|pay|invoice date|date of invoice|dated|tax point|print|creat|generat|next|contract|previous|since|"
    r"advance|rental|subscription|recurring|rechnungsdatum|fällig|zahl|ausgestellt|émission|échéance|date de factur|"
    r"emisión|vencimiento|fecha de factura|scadenza|factuurdatum|verval|(?:no|nr|number|nummer|ref)\b|#"
)
_PERIOD: Final = re.compile(
    r"p[eé]r[ií]od|month|usage|calls|traffic|cycle|zeitraum|monat|mois|\bmes[e]?\b|maand|okres|období|период"
)
_START: Final = re.compile(r"\b(?:from|start\w*|begin\w*|vo[nm]|du|début|desde|inicio|dal|van|od)\b|anfang|beginn")
_END: Final = re.compile(r"\b(?:to|until|till|through|end\w*|bis|au|fin|hasta|al|tot|do)\b|ende\b")
_ZONE: Final = re.compile(
    r"\b(?:(?:GMT|UTC) ?(?P<offset>[-+\u2212] ?[0-9]{1,2})(?::?(?P<minutes>[0-9]{2}))?(?![0-9])"
    r"|(?P<name>(?:Africa|America|Asia|Atlantic|Australia|Europe|Pacific|US)/[A-Za-z_/]+)"
    r"|(?P<short>UTC|GMT|BST|CES?T|MES?Z|EES?T|[ECMP][SD]T|AE[SD]T|SGT|HKT|JST|MSK|(?:Eastern|Central|Pacific) Time)\b)"
    r"|:[0-9]{2} ?(?P<iso>[-+][01][0-9]):?(?P<iso_minutes>00|30|45)(?![0-9-])|:[0-9]{2}(?P<zulu>Z)\b"
)
_ZONE_NAMES: Final = {
    short: name
    for name, shorts in {
        "UTC": "UTC GMT", "Europe/London": "BST", "Europe/Berlin": "CET CEST MEZ MESZ", "Europe/Athens": "EET EEST",
        "America/New_York": "EST EDT Eastern", "America/Chicago": "CST CDT Central", "America/Denver": "MST MDT",
        "America/Los_Angeles": "PST PDT Pacific", "Australia/Sydney": "AEST AEDT", "Asia/Singapore": "SGT",
        "Asia/Hong_Kong": "HKT", "Asia/Tokyo": "JST", "Europe/Moscow": "MSK",
    }.items()
    for short in shorts.split()
}  # fmt: skip


class Period(NamedTuple):
    """A span of local time."""

    start: datetime
    end: datetime
    """Exclusive."""

    @classmethod
    def of_days(cls, first: date, last: date) -> Period:
        """Return the period from the start of one day to the end of another."""
        return cls(datetime.combine(first, time()), datetime.combine(last, time()) + DAY)

    @classmethod
    def from_option(cls, text: str) -> Period:
        """Return the period in ``--period``: a month, a day, or two of them joined by ``..``. Raises ConfigError."""
        ends = [parse_period(part, Setting("period")) for part in text.split("..", 1)]
        return cls.of_days(ends[0][0], ends[-1][1])

    @property
    def days(self) -> tuple[date, date]:
        """Return the first and the last day."""
        return self.start.date(), (self.end - timedelta(seconds=1)).date()

    @property
    def option(self) -> str:
        """Return the days as ``--period`` takes them."""
        first, last = self.days
        is_month = first.day == 1 and (last + DAY).day == 1 and (last - first).days < 31
        return f"{first:%Y-%m}" if is_month else f"{first}..{last}"

    def bounds_ms(self, zone: tzinfo) -> tuple[int, int]:
        """Return the start and the end in UTC milliseconds."""
        start, end = (round(moment.replace(tzinfo=zone).timestamp() * 1000) for moment in self)
        return start, end

    def overlap(self, other: Period) -> timedelta:
        """Return the time that is in both periods; negative: the time between them."""
        return min(self.end, other.end) - max(self.start, other.start)

    def __str__(self) -> str:
        return "{} to {}".format(*self.days)


class WrittenDate(NamedTuple):
    """A date or a month in a text."""

    readings: dict[str, Period]
    """The day or month, by the order of its numbers: ``day-first`` and ``month-first``."""
    time: timedelta | None
    label: str
    """The text between the date before and this one."""
    is_month: bool


class StatedPeriod(NamedTuple):
    """A period that the text of an invoice may mean."""

    period: Period
    rank: int
    """Higher if the text is clearer about it."""


@lru_cache(maxsize=4096)
def find_dates(text: str) -> tuple[WrittenDate, ...]:
    """Return the dates and months in a text."""
    if not re.search("[0-9]{2}", text):
        return ()
    text = _WEEKDAY.sub("", " ".join(text.lower().split()))
    text = re.sub(r"([-/.]20[0-9]{2}|20[0-9]{2}-[0-9]{2}-[0-9]{2})[-\u2013](?=[0-9]+[-/.])", r"\1 - ", text)
    for pattern, whole in _SHORT_RANGES:
        text = re.sub(rf"(?<![\w./:-]){pattern}", whole, text)
    dates = list[WrittenDate]()
    end = 0
    for match in _DATE.finditer(text):
        if readings := _read_date(match):
            clock = [*map(int, (match["time"] or "0:0").split(":")), 0]
            hours = clock[0] % 12 + 12 * ("p" in match["half"]) if match["half"] else clock[0]
            offset = timedelta(hours=hours, minutes=clock[1], seconds=clock[2]) if match["time"] else None
            label = text[end : match.start()]
            if label == _SAME_YEAR:
                dates[-1] = _start_before(dates[-1], readings)
            elif label == _NEXT_YEAR:
                readings = _end_after(dates[-1].readings, readings)
            label = label.replace(_SAME_YEAR, " - ").replace(_NEXT_YEAR, " - ")
            dates.append(WrittenDate(readings, offset, label, bool(match["month"])))
            end = match.end()
    return tuple(dates)


def _start_before(start: WrittenDate, ends: Mapping[str, Period]) -> WrittenDate:
    """Return the start of a range in the year before its end if it crosses New Year, as "28 Dec - 3 Jan 2027" does."""
    readings = dict(start.readings)
    for order in readings.keys() & ends.keys():
        first_day, _ = readings[order].days
        last_day, _ = ends[order].days
        # The year before has no 29 February.
        with suppress(ValueError):
            earlier = first_day.replace(year=first_day.year - 1)
            if last_day - earlier <= NEW_YEAR_RANGE_MAX:
                readings[order] = Period.of_days(earlier, earlier)
    return start._replace(readings=readings)


def _end_after(starts: Mapping[str, Period], ends: Mapping[str, Period]) -> dict[str, Period]:
    """Return the end of a range in the year after its start if it crosses New Year, as "28 Dec 2026 - 3 Jan" does."""
    readings = dict(ends)
    for order in starts.keys() & ends.keys():
        first_day, _ = starts[order].days
        last_day, _ = ends[order].days
        # The year after has no 29 February.
        with suppress(ValueError):
            later = last_day.replace(year=last_day.year + 1)
            if later - first_day <= NEW_YEAR_RANGE_MAX:
                readings[order] = Period.of_days(later, later)
    return readings


def _read_date(match: re.Match[str]) -> dict[str, Period]:
    text = next(filter(None, match.group("iso", "numbers", "day_first", "month_first", "month")))
    numbers = [int(number) for number in re.findall("[0-9]+", text)]
    named = [_MONTHS[word] for word in re.findall(r"[^\W\d]+", text) if word in _MONTHS]
    if match["month"]:
        year, month = (numbers[0], named[0]) if named else sorted(numbers, reverse=True)
        orders = {"day-first": (year, month, 1)}
    elif match["iso"]:
        orders = {"day-first": (numbers[0], numbers[1], numbers[2])}
    elif named:
        orders = {"day-first": (numbers[1], named[0], numbers[0])}
    else:
        orders = {
            "day-first": (numbers[2], numbers[1], numbers[0]),
            "month-first": (numbers[2], numbers[0], numbers[1]),
        }
        orders |= {"year-first": (numbers[0], numbers[1], numbers[2])} if numbers[2] < 100 else {}
    readings = {}
    for order in ("day-first", "month-first", "year-first"):
        year, month, day = orders.get(order, (0, 0, 0) if match["numbers"] else orders["day-first"])
        with suppress(ValueError):
            first = date(year % 2000 + 2000, month, day)
            last = (first + 31 * DAY).replace(day=1) - DAY if match["month"] else first
            readings[order] = Period.of_days(first, last)
    return readings


def find_periods(lines: Iterable[str], order: str = "") -> list[StatedPeriod]:
    """Return every period that lines of text may state. order: of ambiguous dates, if the user named it."""
    dates = [written for line in lines for written in _labelled_dates(line)]
    periods = list[StatedPeriod]()
    paired = set[int]()
    for index, (first, last) in enumerate(pairwise(dates)):
        between = re.sub(
            r"\(?(?:utc|gmt|ces?t|[ecmp][sd]t|z)\b[-+0-9:]*\)?|^ ?[-+][0-9]{2}:?[0-9]{2}", "", last.label
        ).strip()
        is_range = re.fullmatch(_JOIN, between) or (not between and _PERIOD.search(first.label))
        is_labelled = (
            _START.search(first.label[-40:]) and _END.search(between[-40:]) and not _NOT_PERIOD.search(between[-40:])
        )
        if (is_range or is_labelled) and index not in paired:
            paired |= {index, index + 1}
            periods += _spans(first, last, order, 2 + _weight(first.label))
    for index, written in enumerate(dates):
        if written.is_month and index not in paired and _weight(written.label) >= 0:
            periods.append(StatedPeriod(written.readings["day-first"], _weight(written.label)))
    return periods


def _labelled_dates(line: str) -> Iterator[WrittenDate]:
    for index, written in enumerate(find_dates(line)):
        # A mark keeps the first date of a line from forming a range with the last one of the line above.
        yield written if index else written._replace(label=f"¶ {written.label}")


def _weight(label: str) -> int:
    """Return 3 if the nearest telling word before a date is one for a period, -3 if one for another date, else 0."""
    label = label.removeprefix("¶ ")[-50:]
    against, towards = ([match.end() for match in words.finditer(label)] for words in (_NOT_PERIOD, _PERIOD))
    if re.search("rental|advance|subscription|recurring|next|previous|contract", label[-30:]):
        return -3
    return 0 if not (against or towards) else 3 if max(towards, default=-1) > max(against, default=-1) else -3


def excludes_last_day(first: date, last: date, end_time: timedelta | None) -> bool:
    """Return whether a period ends at midnight before its last date.

    Spreadsheets add 00:00 to plain dates, so the last day of a month still belongs to that month or its second half.
    """
    is_end_of_month = (last + DAY).day == 1 and first.day in {1, 16} and (last - first).days % 7 != 0
    return end_time == timedelta() and last > first and not is_end_of_month


def _spans(first: WrittenDate, last: WrittenDate, given_order: str, rank: int) -> Iterator[StatedPeriod]:
    """Yield the periods that two dates may mean."""
    orders = [order for order in first.readings if order in last.readings]
    for order in [given_order] if given_order in orders else orders:
        start = first.readings[order].start + (first.time or timedelta())
        final = last.readings[order]
        # "1 November to 1 December" is one month, and so is a period that ends at 00:00 on 1 December.
        is_round = not last.is_month and final.start.day == start.day and final.start.month != start.month
        is_midnight = excludes_last_day(start.date(), final.start.date(), last.time)
        if last.time:
            ends = [
                final.start
                + last.time
                + timedelta(seconds=-last.time.seconds % 60 or 60 * (last.time.seconds % 3600 == 3540))
            ]
        elif is_midnight or (is_round and last.time is not None):
            ends = [final.start]
        else:
            ends = [final.start, final.end] if is_round else [final.end]
        yield from (StatedPeriod(Period(start, end), rank) for end in ends if start < end <= start + PERIOD_MAX)


def find_zone(lines: Sequence[str]) -> tzinfo | None:
    """Return the time zone that is named beside a date, or as the time zone of the invoice."""
    for line in lines:
        match = _ZONE.search(line)
        if match is None or not (
            find_dates(line) or re.search(r"zone|times?\b|zeit|horaire|horari", line, re.IGNORECASE)
        ):
            continue
        if offset := match["offset"] or match["iso"]:
            hours = int(offset[1:])
            minutes = int(match["minutes"] or match["iso_minutes"] or 0)
            if hours <= 14:
                return timezone(timedelta(hours=hours, minutes=minutes) * (1 if offset[0] == "+" else -1))
            continue
        with suppress(LookupError, ValueError, OSError):
            return UTC if match["zulu"] else ZoneInfo(match["name"] or _ZONE_NAMES[match["short"].split()[0]])
    return None
