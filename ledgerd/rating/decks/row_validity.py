"""Reads when each row of a deck applies: its dates, times and zone, and whether it closes or blocks its code."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import InputError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.tables.cell_lookup import NO_VALUE, lookup_sql
from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.digit_spellings import DATES
from ledgerd.base.tables.sql import render_sql
from ledgerd.base.tables.time_columns import (
    DAY_FIRST,
    MONTH_FIRST,
    NO_TIME,
    AmbiguousDateError,
    Moment,
    find_date_orders,
    format_utc,
    read_time,
)
from ledgerd.rating.decks.column_names import DELETION_NAME
from ledgerd.rating.decks.price_conditions import CONDITION_KINDS
from ledgerd.rating.decks.row_places import describe_lines
from ledgerd.rating.decks.zone_names import describe_zone, find_zone

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.base.tables.table_file import TableFile
    from ledgerd.rating.decks.stated_terms import StatedTerms

DATES_MAX: Final = 50_000
"""Maximum number of different dates and times in a column."""
STATUSES_MAX: Final = 20
"""A column with more different texts than this contains comments."""

_NO_DATE: Final = re.compile(rf"{NO_TIME}|asap|now|immediate.*|current|sofort|open|.*\b9999\b.*", re.IGNORECASE)
_NO_TIME_SQL: Final = "CAST(NULL AS BIGINT)"
_SUBJECT: Final = "((new|code change) ?[-:,/] ?)?((code|prefix|destination|rate|to be|pending) )*"
_DISABLED: Final = "ina[ck]tive?|not active|disabled?|deactivated|off"
_CLOSED: Final = (
    f"{_SUBJECT}(del|delet.*|remov.*|discontinu.*|withdrawn|clos(e|ed|ing|ure)( .*)?|expired|{_DISABLED}|"
    "terminated|cancell?ed|ceased|gelöscht)"
)
_BLOCKED: Final = (
    f"{_SUBJECT}(block(ed|ing)?( ?[-:(,].*| (code|prefix|destination|route|for|due|by|from|until).*)?|barred|"
    "suspend.*|not (available|offered|supported)|unavailable|no (route|service)|reject.*|"
    "forbidden|gesperrt)"
)
_HARMLESS: Final = re.compile(
    rf"{NO_VALUE}|[\W0-9]*|.*(?:creas|new|change|current|same|add|updat|modif|pending|equal|exist|unblock).*|"
    "active|enabled|open|ok|up|down|inc|dec|n/?c|sa|[adinus]|yes|no|true|false|available|live|valid"
)
_MAY_END: Final = re.compile(r"\b(?:block|delet|remov|clos|barred|discontinu)")
_INCREASED: Final = ".*increas.*|inc|i|up"
_YES: Final = ("true", "yes", "t", "y", "x", "1", "1.0", "ja", "wahr", "oui", "vrai", "si", "sí")
_NO: Final = ("false", "no", "f", "n", "0", "0.0", "nein", "falsch", "non", "faux", "falso")


class DateOptions(NamedTuple):
    """What is known about dates, apart from the deck."""

    order: str = ""
    zone: str = ""
    time_range: Callable[[], tuple[int, int]] | None = None
    """Returns when the first and the last call began."""
    default_zone: str = ""
    """Applies if neither the deck nor the user states a zone; empty: UTC."""


class RowValidity:
    """Makes the SQL for the validity of the rows in the table ``price_list_text``.

    Attributes:
        zone: of the times that name none; empty if neither the deck nor the user states it.
        ambiguous_note: a sentence whose date was read day first, although the month may come first.
        applied_zone: that zone, or else the default; empty: UTC.
    """

    def __init__(
        self,
        db: DuckDBPyConnection,
        sheet: TableFile,
        columns: Mapping[str, Sequence[int]],
        *,
        stated: StatedTerms,
        options: DateOptions,
    ) -> None:
        self._db = db
        self._sheet = sheet
        self._columns = columns
        self._stated = stated
        self._options = options
        names = (sheet.names[columns[field][0]] for field in ("valid_from", "from_time", "day") if field in columns)
        in_names = next(filter(None, (find_zone(name.replace("_", " ")) for name in names)), "")
        self.zone = in_names or options.zone or next(iter(stated.zones), "")
        self.ambiguous_note = ""
        self.applied_zone = self.zone or options.default_zone

    def _cell(self, field: str) -> str:
        return f"coalesce(trim(c{self._columns[field][0]}), '')" if field in self._columns else "''"

    # -- status --------------------------------------------------------------------------------------------------------

    def _statuses(self) -> Iterator[tuple[str, str]]:
        """Yield the SQL of each status cell, with the words of its column's name."""
        for column in self._columns.get("status", ()):
            yield f"lower(trim(c{column}))", split_column_name(self._sheet.names[column])

    def _says_sql(self, pattern: str, tests: Sequence[str] = ()) -> str:
        """Return the SQL condition that a row meets a test, or has a word as its status, comment or rate."""
        columns = [column for field in ("status", "origin") for column in self._columns.get(field, ())]
        columns += self._columns.get("next_rate", self._columns.get("rate", ()))[:1]
        words = [f"regexp_full_match(trim(c{column}), '{pattern}', 'i')" for column in columns]
        return f"coalesce({' OR '.join(['FALSE', *tests, *words])}, FALSE)"

    def is_blocked_sql(self) -> str:
        """Return the SQL condition that calls to a row's code are not carried."""
        flags = [
            f"{cell} IN {_YES}" for cell, name in self._statuses() if re.search("reject|block|forbid|barred", name)
        ]
        return self._says_sql(_BLOCKED, flags)

    def is_closed_sql(self) -> str:
        """Return the SQL condition that a row removes its code."""
        flags = []
        for cell, name in self._statuses():
            if re.search("discontinu|deleted|removed|expired", name):
                flags.append(f"{cell} IN {_YES}")
            elif name.startswith("action"):
                # Under any other heading, D is a decrease.
                flags.append(f"{cell} = 'd'")
        for column in filter(self._is_deletion, self._columns.get("valid_to", ())):
            # Such a row only announces the deletion: it has no rate, or no time in which that would apply.
            deleted = self._end_times[column]
            flags.append(f"{deleted} <= {self.start_sql} OR ({deleted} > 0 AND NOT {self._has_rate_sql()})")
        return self._says_sql(_CLOSED, [*flags, *self._disabled_flags()])

    def _has_rate_sql(self) -> str:
        fields = ("rate", "next_rate", *(name for kind in CONDITION_KINDS for name in kind))
        return f"regexp_matches(concat({', '.join(map(self._cell, fields))}), '[0-9]')"

    def _disabled_flags(self) -> Iterator[str]:
        for cell, name in self._statuses():
            if re.search("disable|inactive", name):
                yield f"{cell} IN {_YES}"
            elif re.search("enable|a[ck]ti[vf]", name):
                yield f"{cell} IN {_NO}"
            elif name in {"status", "state"}:
                yield f"{cell} = 'false'"

    def is_disabled_sql(self) -> str:
        """Return the SQL condition that a row is switched off although it has not expired, so it prices no call."""
        flags = [f"({flag} AND {self.end_sql} IS NULL)" for flag in self._disabled_flags()]
        if "valid_to" in self._columns:
            flags.append(f"({self._says_sql(_DISABLED, list(self._disabled_flags()))} AND {self.end_sql} > {now_ms()})")
        return f"coalesce({' OR '.join(['FALSE', *flags])}, FALSE)"

    def is_inbound_sql(self) -> str:
        """Return the SQL condition that a row prices received calls."""
        tests = [f"{cell} = 'inbound'" for cell, _ in self._statuses()]
        return f"coalesce({' OR '.join(['FALSE', *tests])}, FALSE)"

    def marks_increases(self) -> bool:
        """Return whether some row's status is an increase."""
        query = f"FROM price_list_text WHERE {self._says_sql(_INCREASED)} LIMIT 1"
        return "status" in self._columns and bool(self._db.execute(query).fetchall())

    def unknown_statuses(self) -> list[str]:
        """Return the statuses that may close or block a code, but are read as an ordinary rate."""
        unknown = list[str]()
        for cell, name in self._statuses():
            if re.search("status|change|action", name):
                rows = self._db.execute(f"""SELECT DISTINCT {cell} FROM price_list_text
                    WHERE {cell} <> '' AND regexp_matches({self._cell("prefix")}, '^[+0-9]')
                    AND NOT regexp_full_match({cell}, '{_CLOSED}|{_BLOCKED}') ORDER BY 1 LIMIT {STATUSES_MAX}""")
                unknown += [
                    text for (text,) in rows.fetchall() if _MAY_END.search(text) or not _HARMLESS.fullmatch(text)
                ]
        return unknown

    # -- dates ---------------------------------------------------------------------------------------------------------

    @cached_property
    def has_undated_rows(self) -> bool:
        """Return whether some codes have no effective date in their row."""
        query = f"""FROM price_list_text WHERE {self._cell("valid_from")} = ''
            AND regexp_matches({self._cell("country")} || {self._cell("prefix")}, '^\\W*[0-9]') LIMIT 1"""
        return bool(self._db.execute(query).fetchall())

    @cached_property
    def effective_ms(self) -> int:
        """Return the time that the deck's text states for rows without a date; 0 if there is none."""
        return self._read_stated_date(self._stated.dates, "rows without a date")

    def _read_stated_date(self, dates: Mapping[str, str], rows: str) -> int:
        if not dates or not self.has_undated_rows:
            return 0
        date, sentence = next(iter(dates.items()))
        # Americans write 5.01.27 too.
        date = re.sub(r"^([0-9]{1,2})\.([0-9]{1,2})\.([0-9]{2})\b", r"\1/\2/20\3", date)
        try:
            order = self._choose_order([date], self._sheet.name)
        except AmbiguousDateError:
            order = DAY_FIRST
            self.ambiguous_note = sentence
        moment = read_time(date, order)
        if moment is None:
            return 0
        time_ms = moment.utc_ms(self.applied_zone)
        self._stated.record(sentence, f"{rows} take effect on {format_utc(time_ms)[:16].replace('T', ' at ')} UTC")
        return time_ms

    @cached_property
    def start_sql(self) -> str:
        """Return the SQL of the time at which a row takes effect; null if it has none."""
        own = self._time_sql(self._columns["valid_from"][0]) if "valid_from" in self._columns else _NO_TIME_SQL
        if "status" in self._columns and (later := self._read_stated_date(self._stated.increase_dates, "increases")):
            return render_sql(t"coalesce({own:sql}, CASE WHEN {self._says_sql(_INCREASED):sql} THEN {later} END)")
        return own

    @cached_property
    def end_sql(self) -> str:
        """Return the SQL of the time at which a row expires; null if it has none."""
        return f"least({', '.join([_NO_TIME_SQL, *self._end_times.values()])})"

    @cached_property
    def _end_times(self) -> dict[int, str]:
        """The SQL of each column of end dates. A deck may have a deletion date beside an expiry date."""
        return {column: self._time_sql(column, is_end=True) for column in self._columns.get("valid_to", ())}

    def _is_deletion(self, column: int) -> bool:
        return DELETION_NAME.search(split_column_name(self._sheet.names[column])) is not None

    def _time_sql(self, place: int, *, is_end: bool = False) -> str:
        column = self._sheet.names[place]
        where = f"{self._sheet.name}, column {column}"

        def place_of(row: int) -> str:
            return describe_lines(self._db, self._sheet, row + self._sheet.head_lines + 1, column=column)

        has_clock = not is_end or place == self._columns["valid_to"][0]
        clock_sql = self._cell("to_time" if is_end else "from_time") if has_clock else "''"
        cells = f"coalesce(trim(c{place}), ''), {clock_sql}, {self._cell('timezone')}"
        key = f"concat_ws('|', {cells})"
        rows = self._db.execute(f"""SELECT min(rowid), {key}, [{cells}] FROM price_list_text
            WHERE regexp_matches({self._cell("country")} || {self._cell("prefix")}, '[0-9]')
            GROUP BY ALL ORDER BY 1 LIMIT {DATES_MAX + 1}""").fetchall()
        if len(rows) > DATES_MAX:
            raise InputError("too many different dates", where=where, expected=f"at most {DATES_MAX:,}")
        rows = [(row, text, (_with_separators(date), clock, zone)) for row, text, (date, clock, zone) in rows]
        order = self._choose_order([date for _, _, (date, _, _) in rows], where)
        times = {}
        for row, text, (date, clock, zone) in rows:
            # A column such as Deleted may have flags instead of dates.
            if _NO_DATE.fullmatch(date) or (
                place in self._columns.get("status", ()) and read_time(date, order) is None
            ):
                continue
            moment = _read_moment(date, clock, order)
            if moment is None:
                raise InputError("invalid date", place_of(row), "e.g. 2026-12-31", f"{date} {clock}".strip())
            if zone and not (find_zone(zone) or self._options.zone):
                raise InputError("unknown time zone", place_of(row), "e.g. UTC+8 or Asia/Singapore", zone)
            if is_end and not self._is_deletion(place):
                moment = _end_of(moment)
            times[text] = moment.utc_ms(find_zone(zone) or self.applied_zone)
        return lookup_sql(key, times)

    def _choose_order(self, dates: Sequence[str], where: str) -> str:
        """Return the order of day and month. Raises AmbiguousDateError if it is in doubt and matters.

        A column's name may show it, and in a deck with rates by US state the month comes first.
        """
        names = " ".join(self._sheet.names).lower()
        named = DAY_FIRST if re.search("dd.mm.yy", names) else MONTH_FIRST if re.search("mm.dd.yy", names) else ""
        orders = find_date_orders(dates, named or self._options.order)
        if len(orders) <= 1:
            return next(iter(orders), DAY_FIRST)
        example = next((date for date in dates if len(find_date_orders([date])) > 1), dates[0])
        error = AmbiguousDateError(where, example, orders)
        time_range = self._options.time_range
        if "intrastate" in self._columns or (time_range and error.is_outside_period(*time_range())):
            return MONTH_FIRST if MONTH_FIRST in orders else next(iter(orders))
        if len(shared := orders.keys() & find_date_orders(self._dates_of_all_columns()).keys()) == 1:
            return shared.pop()
        raise error

    def _dates_of_all_columns(self) -> list[str]:
        columns = [*self._columns.get("valid_from", ())[:1], *self._columns.get("valid_to", ())]
        cells = ", ".join(["''", *(f"c{column}" for column in columns)])
        query = f"SELECT DISTINCT unnest([{cells}]) FROM price_list_text LIMIT {DATES_MAX}"
        return [_with_separators(cell) for (cell,) in self._db.execute(query).fetchall() if cell]

    def describe_zone(self) -> str:
        """Return the zone of the dates, for the description of their column; empty if none is stated."""
        return f"in {describe_zone(self.applied_zone)}" if self.applied_zone and "timezone" not in self._columns else ""


def is_date_or_open(cell: str) -> bool:
    """Return whether a cell has a date, or says that there is none."""
    return bool(_NO_DATE.fullmatch(cell) or read_time(cell, DAY_FIRST) or read_time(cell, MONTH_FIRST))


def _with_separators(cell: str) -> str:
    """Return a date such as ``28122026`` with slashes, and any other cell as it is."""
    spelled = (spelling.rewrite(cell) for spelling in DATES if spelling.fits(cell) and not is_date_or_open(cell))
    return next(filter(lambda date: find_date_orders([date]), spelled), cell)


def _read_moment(date: str, clock: str, order: str) -> Moment | None:
    """Return the time in a date cell and the cell for its time of day."""
    day = read_time(date, order)
    if day is None or re.fullmatch(NO_VALUE, clock, re.IGNORECASE):
        return day
    if re.fullmatch(r"0(?:\.[0-9]+)?", clock):
        # A spreadsheet's fraction of a day.
        seconds = round(float(clock) * DAY_MS / 1000)
        clock = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    clock = re.sub(r"^([0-9]{1,2})[.h]?([0-9]{2})$", r"\1:\2", clock)
    return read_time(f"{format_utc(day.ms)[:10]} {clock}")


def _end_of(moment: Moment) -> Moment:
    """Return the first instant at which a rate no longer applies: its last day, or 23:59 on it, is included."""
    is_last_minute = moment.ms % DAY_MS >= DAY_MS - 60_000
    if moment.step_ms == DAY_MS:
        return moment._replace(ms=moment.ms + DAY_MS)
    return moment._replace(ms=(moment.ms // DAY_MS + 1) * DAY_MS) if is_last_minute else moment
