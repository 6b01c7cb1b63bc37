"""Detects how a column writes its times, and makes the SQL that converts them to UTC milliseconds.

Whether 10/12 is in October or December is decided by the other dates of the column. If they leave it open, the user is
asked.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime
from typing import Final, NamedTuple

from ledger.errors import ConfigError

DAY_FIRST: Final = "day-first"
MONTH_FIRST: Final = "month-first"
ORDERS: Final = (DAY_FIRST, MONTH_FIRST)

_CLOCK: Final = r"(?:[ T]+\d{1,2}:\d{2}(?::\d{2}(?:[.,]\d{1,9})?)?(?: ?[AP]\.?M\.?)?)?"
_ISO: Final = re.compile(
    r"\d{4}-\d{1,2}-\d{1,2}(?:[ T]\d{1,2}:\d{2}(?::\d{2}(?:\.\d{1,9})?)?)?" + r"(?: ?(?:Z|UTC|GMT))?", re.IGNORECASE
)
_ISO_OFFSET: Final = re.compile(r"\d{4}-\d{2}-\d{2}[ T]\d{2}:\d{2}:\d{2}(?:\.\d{1,9})?(?:Z|[+-]\d{2}:\d{2})")
_LOOSE_OFFSET: Final = re.compile(
    r"\d{4}-\d{1,2}-\d{1,2}[ T]\d{1,2}:\d{2}(?::\d{2}(?:[.,]\d{1,9})?)? ?(?:Z|[+-]\d{2}(?::?\d{2})?)", re.IGNORECASE
)
_DASHED: Final = re.compile(r"\d{4}-\d{1,2}-\d{1,2}" + _CLOCK, re.IGNORECASE)
_NUMBERS: Final = re.compile(r"(\d{1,2})([./-])(\d{1,2})\2(\d{2}|\d{4})" + _CLOCK, re.IGNORECASE)
_NAMED_MONTH: Final = re.compile(
    r"(?:[A-Z]{3}, )?(?:\d{1,2}[ -][A-Z]{3,9}\.?[ -](?:\d{4}|\d{2})|[A-Z]{3,9}\.? \d{1,2},? \d{4})"
    + _CLOCK
    + "(?: (?:GMT|UTC))?",
    re.IGNORECASE,
)
_WEEKDAY: Final = re.compile(r"(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,? +\d.*", re.IGNORECASE)


TOTAL_ROWS_MAX: Final = 2
"""Maximum number of rows that may have totals instead of times."""
NO_TIME: Final = r"[-0:./ TZ]+|null|nil|none|n/?a|\\N|never|0001-01-01.*|1970-01-01.*|01.01.1970.*"
"""Regular expression for what programs write if there is no time, for example no answer."""
_NO_TIME: Final = re.compile(NO_TIME, re.IGNORECASE)
ZERO_TIME_MS_MAX: Final = 365 * 86_400_000
"""Times before this are zeros that were converted to a time, in whatever time zone."""


class AmbiguousDateError(ConfigError):
    """A column has dates such as 10/12/2026, and none of them shows whether the month comes first."""

    def __init__(self, where: str, dates: Sequence[re.Match[str]]) -> None:
        super().__init__(
            "a date that can be read in two ways",
            where=where,
            actual=dates[0][0],
            hint="Say which it is: --dates day-first, or --dates month-first",
        )
        self._days = {(int(match[4]) % 100 + 2000, int(match[1]), int(match[3])) for match in dates}

    def find_date_order(self, first: date, last: date) -> str:
        """Return how to read the dates, DAY_FIRST or MONTH_FIRST, so that all of them are between two days.

        The result is empty if both orders or none of them are possible.
        """
        fitting = [
            order
            for order, (day, month) in ((DAY_FIRST, (1, 2)), (MONTH_FIRST, (2, 1)))
            if all(first <= date(one[0], one[month], one[day]) <= last for one in self._days)
        ]
        return fitting[0] if len(fitting) == 1 else ""

    def is_outside_period(self, first_ms: int, last_ms: int) -> bool:
        """Return whether all dates are outside a period, no matter whether the day or the month comes first."""
        first, last = (datetime.fromtimestamp(time_ms / 1000, UTC).date() for time_ms in (first_ms, last_ms))
        both = [(date(year, a, b), date(year, b, a)) for year, a, b in self._days]
        return all(max(days) < first or min(days) > last for days in both)


class TimeFormat(NamedTuple):
    """The format of the times in a column."""

    name: str
    sql: Callable[[str], str]
    """Returns the SQL of the UTC milliseconds, given the SQL of the text; null for a text in another format."""
    is_zoned: bool = False
    """Whether the times have a time zone or are Unix times."""


def detect_time_format(texts: Sequence[str], where: str, order: str = "") -> TimeFormat | None:
    """Return the time format that nearly all texts have, None if they are not times.

    order: DAY_FIRST or MONTH_FIRST if the user named it. Raises AmbiguousDateError.
    """
    texts = [text.strip() for text in texts if text.strip() and not is_empty_time(text)]
    if not texts:
        return None
    for pattern, form in _FORMS:
        if _nearly_all_match(pattern, texts):
            return form
    if _nearly_all_match(_WEEKDAY, texts):
        bare = detect_time_format([text.split(" ", 1)[1] for text in texts if _WEEKDAY.fullmatch(text)], where, order)
        return bare and bare._replace(sql=lambda text: bare.sql(f"regexp_replace({text}, '^[A-Za-z]+,? +', '')"))
    if not _nearly_all_match(_NUMBERS, texts):
        return None
    return _detect_date_order(texts, where, order)


def is_empty_time(text: str) -> bool:
    """Return whether a cell says that there is no time, such as ``0000-00-00`` or ``N/A``."""
    return _NO_TIME.fullmatch(text.strip()) is not None


def mixed_time_sql(texts: Sequence[str], where: str, order: str = "") -> Callable[[str], str]:
    """Return a function that makes the SQL of a time from the SQL of its text, for a column with several time formats.

    Raises AmbiguousDateError.
    """
    left, forms = [text.strip() for text in texts], []
    for pattern, form in _FORMS:
        if any(pattern.fullmatch(text) for text in left):
            forms.append(form)
            left = [text for text in left if not pattern.fullmatch(text)]
    if numbers := [text for text in left if _NUMBERS.fullmatch(text)]:
        forms.append(_detect_date_order(numbers, where, order))
    return lambda text: f"coalesce({', '.join([*(form.sql(text) for form in forms), 'NULL'])})"


def _nearly_all_match(pattern: re.Pattern[str], texts: Sequence[str]) -> bool:
    """Return whether the texts match a pattern, except for a few that may be totals below the table."""
    fitting = sum(pattern.fullmatch(text) is not None for text in texts)
    return fitting >= min(0.9 * len(texts), len(texts) - TOTAL_ROWS_MAX) and fitting > len(texts) / 2


def _detect_date_order(texts: Sequence[str], where: str, order: str) -> TimeFormat:
    """Find out whether dates such as 10/12/2026 begin with the day or the month, and return their format.

    order: DAY_FIRST or MONTH_FIRST if the user named it. Raises AmbiguousDateError if nothing shows the order.
    """
    found = [match for match in map(_NUMBERS.fullmatch, texts) if match]
    separator = found[0][2]
    is_day_first = order == DAY_FIRST or separator == "." or any(int(match[1]) > 12 for match in found)
    is_month_first = order == MONTH_FIRST or any(int(match[3]) > 12 for match in found)
    if not order and is_day_first == is_month_first and any(match[1] != match[3] for match in found):
        raise AmbiguousDateError(where, found)
    year = "%Y" if len(found[0][4]) == 4 else "%y"
    day = separator.join(("%m", "%d") if is_month_first and order != DAY_FIRST else ("%d", "%m")) + separator + year
    return TimeFormat(day, _strptime_sql(day))


def _strptime_sql(day: str) -> Callable[[str], str]:
    clocks = (" %H:%M:%S", " %H:%M", " %H:%M:%S.%g", " %I:%M:%S %p", " %I:%M %p", "")
    forms = ", ".join(f"'{day}{clock}'" for clock in clocks)

    def sql(text: str) -> str:
        return f"epoch_ms(try_strptime(replace(replace({text}, 'T', ' '), ',', '.'), [{forms}]))"

    return sql


def _named_month_sql(text: str) -> str:
    """Return the SQL for times such as 10-DEC-26, Thu, 10 Dec 2026 10:00:00 GMT, and December 10, 2026."""
    plain = f"regexp_replace(lower({text}), '^[a-z]{{3}}, | (?:gmt|utc)$', '', 'g')"
    day_first = f"regexp_replace({plain}, '^([a-z]+)[.]? ([0-9]{{1,2}}),? ', '\\2-\\1-')"
    short = f"regexp_replace({day_first}, '^([0-9]{{1,2}})[ -]([a-z]{{3}})[a-z]*[.]?[ -]', '\\1-\\2-')"
    whole_year = f"regexp_replace({short}, '-([0-9]{{2}})( |$)', '-20\\1\\2')"
    return _strptime_sql("%d-%b-%Y")(whole_year)


def _utc_offset_time_sql(text: str) -> str:
    """Return the SQL for times with their offset from UTC, such as ``2026-12-10 10:00 +01``."""
    close = f"regexp_replace(replace({text}, ',', '.'), ' ?([+-][0-9]{{2}}):?([0-9]{{2}})?$', '\\1:\\2')"
    return f"epoch_ms(try_cast(regexp_replace(regexp_replace({close}, ':$', ':00'), ' ([Zz])$', '\\1') AS TIMESTAMPTZ))"


def _rewritten_time_format(pattern: str, standard: str, date_format: str) -> tuple[re.Pattern[str], TimeFormat]:
    """Return the pattern and the format of times that have to be rewritten, so that DuckDB can read them.

    standard: the rewritten text, with references to the groups of ``pattern``. date_format: the format of its date.
    """

    def sql(text: str) -> str:
        return _strptime_sql(date_format)(f"regexp_replace(lower({text}), '(?i)^(?:{pattern})$', '{standard}')")

    return re.compile(pattern, re.IGNORECASE), TimeFormat(date_format, sql)


def _number_time_format(
    pattern: str, name: str, sql: str, *, is_zoned: bool = False
) -> tuple[re.Pattern[str], TimeFormat]:
    """Return the pattern and the format of times that are only a number.

    sql: SQL of the milliseconds, with ``{}`` for the text.
    """
    return re.compile(pattern), TimeFormat(name, sql.format, is_zoned)


_FORMS: Final[tuple[tuple[re.Pattern[str], TimeFormat], ...]] = (
    (_ISO, TimeFormat("iso", lambda text: f"epoch_ms(try_cast({text} AS TIMESTAMP))")),
    (_ISO_OFFSET, TimeFormat("iso", lambda text: f"epoch_ms(try_cast({text} AS TIMESTAMPTZ))", is_zoned=True)),
    (_LOOSE_OFFSET, TimeFormat("iso", _utc_offset_time_sql, is_zoned=True)),
    (
        re.compile(r"\d{4}[/.]\d{1,2}[/.]\d{1,2}" + _CLOCK),
        TimeFormat("%Y/%m/%d", lambda text: _strptime_sql("%Y/%m/%d")(f"replace({text}, '.', '/')")),
    ),
    (_DASHED, TimeFormat("%Y-%m-%d", _strptime_sql("%Y-%m-%d"))),
    (_NAMED_MONTH, TimeFormat("%d-%b-%Y", _named_month_sql)),
    (
        # E-mail headers: Thu, 10 Dec 2026 10:00:00 +0100.
        re.compile(r"(?:[A-Z]{3}, )?\d{1,2} [A-Z]{3} \d{4} \d{2}:\d{2}:\d{2} [+-]\d{4}", re.IGNORECASE),
        TimeFormat(
            "mail",
            lambda text: f"epoch_ms(try_strptime(regexp_replace({text}, '^[A-Za-z]+, ', ''), '%d %b %Y %H:%M:%S %z'))",
            is_zoned=True,
        ),
    ),
    _rewritten_time_format(r"(20\d{6})[ T](\d{2}):?(\d{2}):?(\d{2})Z?", r"\1 \2:\3:\4", "%Y%m%d"),
    # German and Czech programs.
    _rewritten_time_format(
        r"(\d{1,2})\. ?(\d{1,2})\. ?(\d{4}),? (\d{1,2}:\d{2}(?::\d{2})?)", r"\1.\2.\3 \4", "%d.%m.%Y"
    ),
    # Cisco's gateways.
    _rewritten_time_format(
        r"[*.]?(\d{2}:\d{2}:\d{2}(?:\.\d{1,3})?) [A-Z]+ (?:[A-Z]{3} )?([A-Z]{3}) +(\d{1,2}) (\d{4})",
        r"\3-\2-\4 \1",
        "%d-%b-%Y",
    ),
    # The C library.
    _rewritten_time_format(r"[A-Z]{3} ([A-Z]{3}) +(\d{1,2}) (\d{2}:\d{2}:\d{2}) (\d{4})", r"\2-\1-\4 \3", "%d-%b-%Y"),
    _number_time_format(r"20\d{12}", "%Y%m%d%H%M%S", "epoch_ms(try_strptime({}, '%Y%m%d%H%M%S'))"),
    _number_time_format(r"20\d{6}", "%Y%m%d", "epoch_ms(try_strptime({}, '%Y%m%d'))"),
    _number_time_format(
        r"1\d{9}(?:\.\d+)?", "epoch", "CAST(try_cast({} AS DECIMAL(18, 3)) * 1000 AS BIGINT)", is_zoned=True
    ),
    _number_time_format(r"1\d{12}", "epoch-ms", "try_cast({} AS BIGINT)", is_zoned=True),
    _number_time_format(r"1\d{15}", "epoch-us", "try_cast({} AS BIGINT) // 1000", is_zoned=True),
    # Spreadsheets: days since 30 December 1899, which is 25,569 days before 1970.
    _number_time_format(
        r"[345]\d{4}(?:[.,]\d+)?",
        "days",
        "CAST(round((try_cast(replace({}, ',', '.') AS DECIMAL(18, 10)) - 25569) * 86400000) AS BIGINT)",
    ),
)


def format_utc(time_ms: int) -> str:
    """Return a time, given in UTC milliseconds, as ``2026-12-10T01:00:03.136Z``."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def local_to_utc_sql(milliseconds: str, zone: str) -> str:
    """Return the SQL that converts a local time to UTC. milliseconds: SQL of the local time, read as if it were UTC."""
    if not zone or zone == "UTC":
        return milliseconds
    return f"epoch_ms(timezone('{zone}', make_timestamp({milliseconds} * 1000)))"
