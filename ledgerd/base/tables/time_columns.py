"""Reads whole columns of times in SQL, in every format that ``dates`` knows.

ISO 8601, Unix times and spreadsheets' day numbers are converted by SQL alone. In any other format, SQL takes off the
minutes and seconds, and ``dates`` parses what remains: a few hundred distinct texts for a month of calls.
"""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from ledger.errors import FieldError, InputError
from ledger.texts import Setting, Text
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.base.tables.cell_lookup import NO_VALUE, DistinctValues, lookup_sql
from ledgerd.base.tables.cell_values import clean_cell
from ledgerd.base.tables.dates import ParsedTime, is_year_first, normalize_date, parse_date, split_zone_name
from ledgerd.base.tables.sql import render_sql

DAY_FIRST: Final = "day-first"
MONTH_FIRST: Final = "month-first"
YEAR_FIRST: Final = "year-first"
NO_TIME: Final = rf"[-0:./ TZ]+|{NO_VALUE}|never|0001-01-01.*|1970-01-01.*|01.01.1970.*|1969-12-31.*"
"""Regular expression for what programs write if there is no time, for example no answer."""
NUMERIC_DATE: Final = r"(?:^|[^0-9:./+-])([0-9]{1,2})([-/.]) ?([0-9]{1,2})[-/.] ?([0-9]{4}|[0-9]{2})(?:$|[ T,])"
"""Regular expression for a date of three numbers whose order may be in doubt."""
RECENT_YEAR_MIN: Final = 2020
"""If ``26-12-01`` may be of this year or later in one order only, that order is taken."""
PLAUSIBLE_YEAR_MIN: Final = 2010
"""If the year-first order is the recent one, the usual orders stay possible for this year and later."""
ZERO_TIME_MS_MAX: Final = 365 * DAY_MS
"""Times before this are zeros that were converted to a time, in whatever time zone."""
VERIFIED_CELLS: Final = 100
"""Number of cells with which a way to take off minutes and seconds is verified."""

_NO_TIME: Final = re.compile(NO_TIME, re.IGNORECASE)
_NUMERIC_DATE: Final = re.compile(NUMERIC_DATE)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_ISO: Final = re.compile(
    r"[0-9]{4}-[0-9]{2}-[0-9]{2}[ T][0-9]{2}:[0-9]{2}:[0-9]{2}(?:\.[0-9]{1,9})?(?:Z| UTC|[+-][0-9]{2}(?::[0-9]{2})?)?"
)
UNIX_TIME: Final = re.compile(r"[1-3][0-9]{9}(?:[0-9]{3}){0,3}(?:\.[0-9]{1,9})?")
DAY_NUMBER: Final = re.compile(r"([2-7][0-9]{4})(?:[.,]([0-9]{1,17}))?")
"""A spreadsheet's days since 30 December 1899, which is 25,569 days before 1970."""
_CLOCKS: Final = (
    (r"^(.*[0-9]:)([0-5][0-9]):([0-5][0-9])(?:[.,]([0-9]+))?(.*)$", "00:00"),
    (r"^(.*[ T-][0-9]{1,2}\.)([0-5][0-9])\.([0-5][0-9])(?:[.,]([0-9]+))?([^0-9].*|)$", "00.00"),
    (r"^([0-9]{8}[ T]?[0-9]{2})([0-5][0-9])([0-5][0-9])\.?([0-9]*)(.*)$", "0000"),
    (r"^([^:]*[0-9]:)([0-5][0-9])()()([^:]*)$", "00"),
)
"""Patterns with the groups head, minutes, seconds, fraction and tail, and what replaces the three in the middle."""
_ZONE_HOURS: Final = {
    "UTC": 0, "GMT": 0, "WET": 0, "BST": 1, "WEST": 1, "CET": 1, "MEZ": 1, "CEST": 2, "MESZ": 2, "EET": 2, "SAST": 2,
    "EEST": 3, "MSK": 3, "SGT": 8, "HKT": 8, "JST": 9, "AEST": 10, "AEDT": 11, "NZST": 12, "NZDT": 13, "EDT": -4,
    "EST": -5, "CDT": -5, "MDT": -6, "MST": -7, "PDT": -7, "PST": -8,
}  # fmt: skip
"""Offsets of time zone abbreviations. Others are read as local time."""
_AMBIGUOUS_ZONE_HOURS: Final = {"CST": (-6, -5, 8), "IST": (1, 2, 5.5), "AST": (-4, 3)}


class Moment(NamedTuple):
    """The time in a cell."""

    ms: int
    """Since 1970. A time without a zone is counted as if it were UTC."""
    is_zoned: bool
    step_ms: int
    """Its precision; a day if the cell has only a date."""

    def utc_ms(self, zone: str) -> int:
        """Return the time in UTC. zone: applies if the cell names none. Of an hour that repeats, the later is taken."""
        if self.is_zoned or zone in {"", "UTC"}:
            return self.ms
        local = (_EPOCH + timedelta(milliseconds=self.ms)).replace(tzinfo=ZoneInfo(zone))
        return max((local.replace(fold=fold) - _EPOCH) // timedelta(milliseconds=1) for fold in (0, 1))


class AmbiguousDateError(InputError):
    """A column has dates such as 10/12/2026, and none of them shows whether the month comes first."""

    def __init__(self, where: str, example: str, days: dict[str, list[date]]) -> None:
        orders = Text.join(" or ", (Setting("dates", order) for order in days))
        hint = Text("Use ", *orders.parts, otherwise="Write the dates as YYYY-MM-DD")
        super().__init__("ambiguous date", where=where, actual=example, hint=hint)
        self._days = days

    def is_outside_period(self, first_ms: int, last_ms: int) -> bool:
        """Return whether each date is before or after a period in every order."""
        first, last = (datetime.fromtimestamp(time_ms / 1000, UTC).date() for time_ms in (first_ms, last_ms))
        return all(max(days) < first or min(days) > last for days in zip(*self._days.values(), strict=False))


def is_empty_time(text: str) -> bool:
    """Return whether a cell says that there is no time, such as ``0000-00-00`` or ``N/A``."""
    return _NO_TIME.fullmatch(text.strip()) is not None


@lru_cache(maxsize=16_384)
def read_time(text: str, order: str = DAY_FIRST) -> Moment | None:
    """Return the time or date in a cell, None if it has none. order: of dates such as 10/12/26."""
    text = clean_cell(text)
    if is_empty_time(text):
        return None
    if serial := DAY_NUMBER.fullmatch(text):
        fraction = serial[2] or ""
        moment = _to_moment(_parse(f"{serial[1]}.{fraction if len(fraction) > 3 else fraction.ljust(10, '0')}"))
        return moment and moment._replace(step_ms=moment.step_ms if fraction else DAY_MS)
    if _ISO.fullmatch(text):
        return _to_moment(_parse(text))
    text, name = split_zone_name(normalize_date(text))
    if numeric := _NUMERIC_DATE.search(text):
        day = _to_date(numeric, order)
        if day is None:
            return None
        text = f"{text[: numeric.start(1)]}{day}{text[numeric.end(4) :]}"
    moment = _to_moment(_parse(text))
    if moment is None and (midnight := _to_moment(_parse(f"{text} 00:00:00"))):
        moment = midnight._replace(step_ms=DAY_MS)
    if moment is not None and not moment.is_zoned and name in _ZONE_HOURS:
        return Moment(moment.ms - _ZONE_HOURS[name] * HOUR_MS, is_zoned=True, step_ms=moment.step_ms)
    return moment


def _parse(text: str) -> ParsedTime | None:
    try:
        return parse_date(text, "")
    except FieldError:
        return None


def _to_moment(parsed: ParsedTime | None) -> Moment | None:
    if parsed is None:
        return None
    time = parsed.time
    ms = (time.replace(tzinfo=time.tzinfo or UTC) - _EPOCH) // timedelta(milliseconds=1)
    return Moment(ms, time.tzinfo is not None, parsed.step_ms) if ms > ZERO_TIME_MS_MAX else None


# -- the order of day, month and year --------------------------------------------------------------------------------


def _to_date(numeric: re.Match[str], order: str) -> date | None:
    first, _, second, third = numeric.groups()
    year, month, day = {
        DAY_FIRST: (third, second, first),
        MONTH_FIRST: (third, first, second),
        YEAR_FIRST: (first, second, third),
    }[order]
    with suppress(ValueError):
        return date(int(year) + (2000 if len(year) == 2 else 0), int(month), int(day)) if len(year) > 1 else None
    return None


def find_date_orders(texts: Iterable[str], given: str = "") -> dict[str, list[date]]:
    """Return the days of dates such as 10/12/26 for each order that may be meant; nothing if there are no such dates.

    Orders that give the same days count as one. given: the user's order, which is taken unless another fits more dates.
    """
    dates = {match.groups(): match for text in texts if (match := _NUMERIC_DATE.search(normalize_date(text)))}
    days = {
        order: [day for match in dates.values() if (day := _to_date(match, order))]
        for order in (DAY_FIRST, MONTH_FIRST, YEAR_FIRST)
    }
    most = max(map(len, days.values()))
    days = {order: found for order, found in days.items() if found and len(found) == most}
    if given in days:
        return {given: days[given]}
    # In dates with points, the day comes before the month.
    if DAY_FIRST in days and (days[DAY_FIRST] == days.get(MONTH_FIRST) or all(key[1] == "." for key in dates)):
        days.pop(MONTH_FIRST, None)
    if YEAR_FIRST in days and len(days) > 1:
        years = range(RECENT_YEAR_MIN, datetime.now(UTC).year + 2)
        recent = {order: found for order, found in days.items() if all(day.year in years for day in found)}
        spans = {order: max(found) - min(found) for order, found in days.items()}
        if not recent and spans[YEAR_FIRST] >= min(span for order, span in spans.items() if order != YEAR_FIRST):
            del days[YEAR_FIRST]
        is_likely = all(is_year_first(first, month, last) for first, _, month, last in dates)
        if list(recent) == [YEAR_FIRST] and not (is_likely and all(key[1] == "-" for key in dates)):
            years = range(PLAUSIBLE_YEAR_MIN, years.stop)
            recent = {order: found for order, found in days.items() if all(day.year in years for day in found)}
        days = recent or days
        if YEAR_FIRST in days and is_likely:
            days = {YEAR_FIRST: days[YEAR_FIRST]} | days
    return days


# -- SQL -------------------------------------------------------------------------------------------------------------


def time_column_sql(text: str, sample: Sequence[str], distinct: DistinctValues, order: str, zone: str) -> str:
    """Return the SQL of a column's times in UTC milliseconds; null for a cell without one.

    Args:
        text: SQL of the cell.
        sample: cells, among them some of each format that the column has.
        distinct: returns the distinct values of an expression in the column's table.
        order: of dates such as 10/12/26.
        zone: of times that name none.
    """
    times = [cell for cell in sample if read_time(cell, order)]
    parts = []
    for pattern, convert in ((_ISO, _iso_sql), (UNIX_TIME, _unix_sql), (DAY_NUMBER, _day_number_sql)):
        others = [cell for cell in times if not pattern.fullmatch(cell)]
        if len(others) < len(times) and (pattern is not _ISO or not others):
            parts.append(convert(text, zone))
            times = others
    if times:
        parts.append(_parsed_sql(f"trim({text})", times, distinct, order, zone))
    return f"coalesce({', '.join(parts)})" if parts else "CAST(NULL AS BIGINT)"


def _iso_sql(text: str, zone: str) -> str:
    # The cast to TIMESTAMP is several times faster, but ignores an offset.
    plain = f"epoch_ms(try_cast({text} AS TIMESTAMP))"
    local = local_to_utc_sql(plain, zone)
    time = f"""CASE WHEN ends_with({text}, 'Z') THEN {plain} WHEN strlen({text}) = 19 THEN {local}
        WHEN regexp_matches({text}, ':.*[-+U]') THEN epoch_ms(try_cast({text} AS TIMESTAMPTZ)) ELSE {local} END"""
    return f"CASE WHEN {text} >= '1971' THEN {time} END"


def _unix_sql(text: str, _zone: str) -> str:
    return f"""CASE WHEN regexp_full_match(trim({text}), '{UNIX_TIME.pattern}')
        THEN CAST(rpad(replace(trim({text}), '.', ''), 13, '0') AS BIGINT) END"""


def _day_number_sql(text: str, zone: str) -> str:
    """Return SQL that rounds as ``dates`` does: to the minute if the digits allow it, otherwise to the second."""
    exact = f"(CAST(replace(trim({text}), ',', '.') AS DOUBLE) - 25569) * {DAY_MS}"
    places = f"strlen(trim({text})) - 6"
    minute = f"round({exact} / {MINUTE_MS}) * {MINUTE_MS}"
    is_minute = f"{places} > 3 AND abs({minute} - {exact}) <= {DAY_MS // 2} / pow(10, {places}) + 1"
    local = f"CAST(CASE WHEN {is_minute} THEN {minute} ELSE round({exact} / 1000) * 1000 END AS BIGINT)"
    return f"CASE WHEN regexp_full_match(trim({text}), '{DAY_NUMBER.pattern}') THEN {local_to_utc_sql(local, zone)} END"


def _parsed_sql(text: str, sample: Sequence[str], distinct: DistinctValues, order: str, zone: str) -> str:
    key = text
    rest = "0"
    cells = sample[:: len(sample) // VERIFIED_CELLS + 1]
    if clock := next((clock for clock in _CLOCKS if _splits_correctly(*clock, cells, order)), None):
        pattern, zeros = clock
        key = f"regexp_replace({text}, '{pattern}', '\\1{zeros}\\5')"
        parts = f"regexp_extract({text}, '{pattern}', ['head', 'minutes', 'seconds', 'fraction'])"
        rest = f"""('0' || {parts}.minutes)::BIGINT * {MINUTE_MS} + ('0' || {parts}.seconds)::BIGINT * 1000
            + rpad({parts}.fraction, 3, '0')::BIGINT"""
    return f"{lookup_sql(key, {cell: _utc_ms(cell, order, zone) for cell in distinct(key)})} + {rest}"


def _utc_ms(cell: str, order: str, zone: str) -> int | None:
    """Return the time in a cell; None if it has none, or ends in an abbreviation that contradicts the chosen zone."""
    moment = read_time(cell, order)
    if moment is None:
        return None
    time_ms = moment.utc_ms(zone)
    name = "" if moment.is_zoned or not zone else split_zone_name(normalize_date(clean_cell(cell)))[1]
    if name in _AMBIGUOUS_ZONE_HOURS:
        return time_ms if (moment.ms - time_ms) / HOUR_MS in _AMBIGUOUS_ZONE_HOURS[name] else None
    # Any other abbreviation is a local name, which may be that of the chosen zone.
    return None if name and zone == "UTC" else time_ms


def _splits_correctly(pattern: str, zeros: str, cells: Sequence[str], order: str) -> bool:
    """Return whether the cells' times are those of their full hours plus the minutes and seconds that are taken off."""
    matches = [match for cell in cells if (match := re.match(pattern, cell))]
    for match in matches:
        head, minutes, seconds, fraction, tail = match.groups("")
        hour = read_time(head + zeros + tail, order)
        whole = read_time(match[0], order)
        rest = int(minutes) * MINUTE_MS + int(seconds or 0) * 1000 + int(fraction.ljust(3, "0")[:3])
        if hour is None or whole is None or hour.ms + rest != whole.ms:
            return False
    return 2 * len(matches) > len(cells)


def format_utc(time_ms: int) -> str:
    """Return a time, given in UTC milliseconds, as ``2026-12-10T01:00:03.136Z``."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def local_to_utc_sql(milliseconds: str, zone: str) -> str:
    """Return the SQL that converts a local time to UTC. milliseconds: SQL of the local time, read as if it were UTC."""
    if zone in {"", "UTC"}:
        return milliseconds
    return render_sql(t"epoch_ms(timezone({zone}, make_timestamp({milliseconds:sql} * 1000)))")
