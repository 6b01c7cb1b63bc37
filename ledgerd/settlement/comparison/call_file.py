"""Finds the columns of a call file that have the start, the called number, the talk time and other fields of each call.

The names and cells of the columns decide. If several columns remain possible, ``column_choice`` compares both files.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import ConfigError
from ledgerd.settlement.comparison.call_columns import CALL_COLUMNS
from ledgerd.tables.column_names import find_columns, split_column_name
from ledgerd.tables.duration_columns import find_duration_formats
from ledgerd.tables.phone_numbers import NATIONAL, is_phone_number, last_digits_sql, number_sql
from ledgerd.tables.table_file import Files, open_table
from ledgerd.tables.time_columns import (
    NO_TIME,
    ZERO_TIME_MS_MAX,
    TimeFormat,
    detect_time_format,
    is_empty_time,
    local_to_utc_sql,
)

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

HEAD_ROWS: Final = 20_000
"""Number of rows that are examined first; the rest of the file only if these do not show what a column has."""
SAMPLE_ROWS: Final = 2_000
"""Number of cells of a column that are examined."""
TIME_ZONE_MS_MIN: Final = 880_000
"""If two times of a call differ by more than this, they are of different time zones: no call rings so long."""
NUMBER_DIGITS: Final = 7
"""Called numbers with fewer digits are prefixes or extensions, if another column has longer ones."""
TALK_SHARE_MIN: Final = 0.2
"""A column of durations whose sum is a smaller share than this of the largest sum has hold time, not talk time."""
FULL_MINUTES_MIN: Final = 5
"""If this many calls all start at a full minute, the file has no seconds."""
CALL_TIMES: Final = ("start", "answer", "end")

_TIME_OF_DAY: Final = re.compile(r"[0-9]{1,2}:[0-9]{2}(?::[0-9]{2}(?:[.,][0-9]+)?)?(?: ?[AP]M)?", re.IGNORECASE)
_WHOLE_MINUTE: Final = re.compile(r"[^:]*\d{1,2}:\d{2}(:00)?( ?[AP]M)?", re.IGNORECASE)
_UTC: Final = re.compile(r"\b(utc|gmt)\b")
_SIP_CODE: Final = re.compile(r"[1-6][0-9]{2}")
_YES_OR_NO: Final = re.compile(r"yes|no|true|false|[ytnf]", re.IGNORECASE)
_ANSWERED_WORDS: Final = ("answered", "answer", "ok", "success", "successful", "completed", "connected", "normal")
_NOT_ANSWERED: Final = re.compile(
    r"no.?ans|unans|busy|fail|cancel|reject|missed|congest|not |error|abandon", re.IGNORECASE
)
_TIMED_OUT: Final = r"^44$|\b(?:102|0x66)\b|time.?out|timed.?out|timer.?expir|rtp.?conn\w*.broken"
"""How platforms say that a timer ended an answered call: the Q.850 cause, 44 for Asterisk's ``rtp_timeout``,
``RECOVERY_ON_TIMER_EXPIRE`` and ``MEDIA_TIMEOUT`` of FreeSWITCH, ``Lifetime Timeout`` of OpenSIPS, ``Idle-Timeout`` in
RADIUS, and AudioCodes' ``RTP_CONN_BROKEN``.
"""
_INCOMING: Final = r"in|incoming|inbound.*|received|terminating|.*_in"
_OUTGOING: Final = r"out|outgoing|outbound.*|dialed|originating|.*_out"


@dataclass(frozen=True, slots=True)
class CallFileOptions:
    """The user's options for reading one carrier's call file."""

    columns: dict[str, str] = field(default_factory=dict)
    """Column names by field, such as ``called``, for columns that are not recognised."""
    timezone: str = ""
    country: str = ""
    """Country code of numbers in national format."""
    dates: str = ""
    """``day-first`` or ``month-first``."""


class TalkSource(NamedTuple):
    """A way to find the talk time of calls: a column in a certain unit, or the difference of two times."""

    label: str
    """A description for the user: ``billsec, in seconds``."""
    sql: str
    """SQL of the talk time in milliseconds."""
    column: int = -1
    """Number of the column; -1: the talk time is the difference of two times."""
    is_usual: bool = True
    """Whether this is the most likely unit for the column."""
    is_certain: bool = False
    """Whether no other source needs to be considered."""


class CallFile:
    """One carrier's call file, and which of its columns have the start, the called number and other fields of a call.

    Attributes:
        head: name of an SQL table with the first rows.
        columns: the number of the column for each field, such as ``start``.
        called: columns that may have the called number, the most likely first.
        talk_sources: possible sources of the talk time, the most likely first; the first one is used.
    """

    def __init__(self, db: DuckDBPyConnection, name: str, files: Files, folder: Path, options: CallFileOptions) -> None:
        """Open the file and find its columns. Raises ConfigError if it has no calls or lacks a necessary column."""
        self._db = db
        self.name = name
        self.options = options
        self.sheet = open_table(files, CALL_COLUMNS, folder, options.columns.values())
        found = find_columns(self.sheet.names, CALL_COLUMNS, options.columns, self.sheet.name)
        self.head = f"{name}_head"
        db.execute(f"CREATE OR REPLACE TEMP TABLE {self.head} AS FROM {self.sheet.rows_sql()} LIMIT {HEAD_ROWS}")
        if db.execute(f"SELECT count(*) FROM {self.head}").fetchone() == (0,):
            raise ConfigError("no calls in it", where=self.sheet.name, expected="rows below the names of the columns")
        self._samples: dict[int, list[str]] = {}
        self._forms: dict[str, TimeFormat] = {}
        self.columns: dict[str, int] = {}
        self.called: list[int] = []
        self._causes = found.get("cause", [])
        self._assign_columns(found)
        self.talk_sources = self._find_talk_sources(found)
        if not self.talk_sources:
            raise ConfigError(
                "the talk time of the calls is unknown",
                where=self.sheet.name,
                expected="a column with the talk, or with the end",
                actual=", ".join(filter(None, self.sheet.names))[:400],
                hint="Name it: --columns talk=NAME",
            )

    def has_column(self, fact: str) -> bool:
        """Return whether the file has a column for a field, such as ``answer``."""
        return fact in self.columns

    def column_name(self, fact: str) -> str:
        """Return the name of the column for a field, such as ``answer``; empty if there is none."""
        return self.sheet.names[self.columns[fact]] if fact in self.columns else ""

    def time_range(self) -> tuple[int, int]:
        """Return when the first and the last call began, in milliseconds."""
        time = next((self.time_sql(fact) for fact in CALL_TIMES if fact in self.columns), "0")
        found = self._db.execute(f"SELECT min({time}), max({time}) FROM {self.sheet.rows_sql()}").fetchone()
        return (found[0] or 0, found[1] or 0) if found else (0, 0)

    # -- columns -----------------------------------------------------------------------------------------------------

    def sample_cells(self, column: int) -> list[str]:
        """Return cells of a column that are not empty."""
        if column not in self._samples:
            self._samples[column] = self._read_cells(column, self.head) or self._read_cells(
                column, self.sheet.rows_sql()
            )
        return self._samples[column]

    def _read_cells(self, column: int, table: str) -> list[str]:
        query = f"SELECT c{column} FROM {table} WHERE trim(c{column}) <> '' LIMIT {SAMPLE_ROWS}"
        return [row[0].strip() for row in self._db.execute(query).fetchall()]

    def _assign_columns(self, candidates: dict[str, list[int]]) -> None:
        """Choose a column for each field, such as ``start``: the first candidate whose cells fit."""
        named = {fact for fact in self.options.columns if fact in candidates}
        for fact in sorted(candidates, key=lambda fact: fact not in named):
            possible = candidates[fact]
            if fact in CALL_TIMES and fact not in named:
                # Prefer a column that is named as UTC: it needs no time zone.
                possible = sorted(
                    possible, key=lambda column: not _UTC.search(split_column_name(self.sheet.names[column]))
                )
            used = set() if fact in named else set(self.columns.values())
            fitting: Iterator[int] = (
                column for column in possible if column not in used and self._cells_fit(fact, column)
            )
            if fact == "called":
                self.called = sorted(fitting, key=self._has_short_numbers)
                fitting = iter(self.called)
            if fact != "talk" and (first := next(fitting, None)) is not None:
                self.columns[fact] = first
        if "called" not in self.columns:
            first = candidates["called"][0]
            raise ConfigError(
                "no telephone numbers in the column of called numbers",
                where=f"{self.sheet.name}, column {self.sheet.names[first]}",
                expected="+442079460101",
                actual=next(iter(self.sample_cells(first)), "nothing"),
                hint="Name the right one: --columns called=NAME",
            )

    def _has_short_numbers(self, column: int) -> bool:
        sample = self.sample_cells(column)
        return sum(sum(map(str.isdigit, text)) < NUMBER_DIGITS for text in sample) > len(sample) / 2

    def _cells_fit(self, fact: str, column: int) -> bool:
        sample = self.sample_cells(column)
        if fact in CALL_TIMES:
            return self._cells_fit_time(fact, column, sample)
        if not sample:
            return False
        tests: dict[str, Callable[[str], object]] = {
            "start_time": _TIME_OF_DAY.fullmatch,
            "called": is_phone_number,
            "direction": lambda text: re.fullmatch(f"{_INCOMING}|{_OUTGOING}", text, re.IGNORECASE),
        }
        test = tests.get(fact, bool)
        return sum(bool(test(text)) for text in sample) >= 0.8 * len(sample) - 2 and any(map(test, sample))

    def _cells_fit_time(self, fact: str, column: int, sample: list[str]) -> bool:
        sample = [text for text in sample if not is_empty_time(text)] or self._sample_times(column)
        if not sample:
            # An empty column of answer times shows that no call was answered. Other empty columns are useless.
            return fact == "answer"
        where = f"{self.sheet.name}, column {self.sheet.names[column]}"
        try:
            form = detect_time_format(sample, where, self.options.dates)
        except ConfigError:
            # The first twelve days of a month do not show whether the month comes first: look at all days.
            form = detect_time_format(self._sample_days(column), where, self.options.dates)
        if form is not None:
            self._forms[fact] = form
        return form is not None

    def _sample_times(self, column: int) -> list[str]:
        """Return times of a column, leaving out cells that say that there is no time."""
        is_none = f"regexp_full_match(trim(c{column}), '{NO_TIME}', 'i')"
        query = f"SELECT trim(c{column}) FROM {self.sheet.rows_sql()} WHERE trim(c{column}) <> '' AND NOT {is_none}"
        return [row[0] for row in self._db.execute(f"{query} LIMIT {SAMPLE_ROWS}").fetchall()]

    def _sample_days(self, column: int) -> list[str]:
        """Return all days in a column, the most frequent first."""
        day = f"regexp_extract(c{column}, '[0-9]+[./-][0-9]+[./-][0-9]+')"
        query = f"SELECT {day} AS day FROM {self.sheet.rows_sql()} WHERE day <> '' GROUP BY day ORDER BY count(*) DESC"
        return [row[0] for row in self._db.execute(f"{query} LIMIT {SAMPLE_ROWS}").fetchall()]

    def has_no_seconds(self) -> bool:
        """Return whether the file has the times of its calls only in whole minutes."""
        sample = self.sample_cells(next(self.columns[fact] for fact in CALL_TIMES if fact in self.columns))
        if "start_time" in self.columns and not any(":" in text for text in sample):
            sample = [f"0 {text}" for text in self.sample_cells(self.columns["start_time"])]
        times = [text for text in sample if not is_empty_time(text)]
        # A few calls may have begun at the full minute.
        is_plenty = len(times) >= FULL_MINUTES_MIN or not any(text.count(":") > 1 for text in times)
        return is_plenty and all(_WHOLE_MINUTE.fullmatch(text) for text in times)

    # -- talk --------------------------------------------------------------------------------------------------------

    def _find_talk_sources(self, candidates: dict[str, list[int]]) -> list[TalkSource]:
        """Return the possible sources of the talk time, the most likely first.

        If the user named the column, each possible unit of this column is a source.
        """
        columns = self._duration_column_sources(candidates.get("talk", ()))
        if "talk" in self.options.columns:
            return columns
        if columns and "end" not in self.options.columns and self._has_end_in_other_time_zone(columns[0].sql):
            del self.columns["end"]
        if not self.has_column("end"):
            return columns
        if self.has_column("answer") and not self.has_no_seconds():
            times = f"{self.time_sql('end')} - {self.time_sql('answer')}"
            return [TalkSource("from answer to end", times, is_certain=True), *columns]
        begun = next((fact for fact in ("answer", "start") if self.has_column(fact)), "")
        if columns or not begun:
            return columns
        return [TalkSource(f"from {begun} to end", f"{self.time_sql('end')} - {self.time_sql(begun)}")]

    def _duration_column_sources(self, columns_of_talk: Iterable[int]) -> list[TalkSource]:
        """Return a source for each column of durations and each unit that it may have, the shortest durations first.

        The shortest durations are most likely the talk time: longer ones include ringing, or were rounded up for
        billing. Columns with very short durations come last, because they have hold times.
        """
        columns = [
            [
                TalkSource(f"{self.sheet.names[column]}, in {form.unit}", form.sql(f"trim(c{column})"), column, at == 0)
                for at, form in enumerate(find_duration_formats(self.sample_cells(column), self.sheet.names[column]))
            ]
            for column in columns_of_talk
            if column not in self.columns.values()
        ]
        columns = [forms for forms in columns if forms]
        if len(columns) > 1:
            sums = ", ".join(f"coalesce(sum({forms[0].sql}), 0)" for forms in columns)
            totals = self._db.execute(f"SELECT {sums} FROM {self.head}").fetchone() or ()
            order = sorted(
                zip(totals, range(len(columns)), strict=True),
                key=lambda one: (one[0] < max(totals) * TALK_SHARE_MIN, one),
            )
            columns = [columns[at] for _, at in order]
        return [reading for forms in columns for reading in forms]

    def _has_end_in_other_time_zone(self, talk_sql: str) -> bool:
        """Return whether the end times are in another time zone than the other times.

        Then the time until the end does not fit the talk time at all. talk_sql: SQL of the talk time.
        """
        begun = next((fact for fact in ("answer", "start") if self.has_column(fact)), "")
        if not (begun and self.has_column("end")):
            return False
        rest = f"{self.time_sql('end')} - {self.time_sql(begun)} - ({talk_sql})"
        found = self._db.execute(f"SELECT median({rest}) FROM {self.head}").fetchone()
        return found is not None and found[0] is not None and abs(found[0]) > TIME_ZONE_MS_MIN

    # -- expressions -------------------------------------------------------------------------------------------------

    def time_sql(self, fact: str) -> str:
        """Return the SQL of a time of the call, such as ``answer``, in UTC milliseconds; null if the file lacks it."""
        if fact not in self.columns or fact not in self._forms:
            return "CAST(NULL AS BIGINT)"
        column, form = self.columns[fact], self._forms[fact]
        text = f"c{column}"
        is_day_alone = fact == "start" and all(":" not in one for one in self.sample_cells(column)[:100])
        if is_day_alone and "start_time" in self.columns and form.name not in {"epoch", "epoch-ms", "epoch-us", "days"}:
            text = f"trim({text}) || ' ' || trim(c{self.columns['start_time']})"
        # Some programs write a zero if there is no time: that is not an answer in 1970.
        has_zeros = any(is_empty_time(one) for one in self.sample_cells(column))
        milliseconds = (
            f"nullif(greatest({form.sql(text)}, {ZERO_TIME_MS_MAX}), {ZERO_TIME_MS_MAX})"
            if has_zeros
            else form.sql(text)
        )
        return milliseconds if form.is_zoned else local_to_utc_sql(milliseconds, self.options.timezone)

    def called_sql(self, column: int) -> str:
        """Return the SQL of the called number in a column."""
        return number_sql(f"c{column}", self.sample_cells(column), self.options.country)

    def value_columns_sql(self, *, has_callers: bool) -> dict[str, str]:
        """Return the SQL expressions that read a call from a row of the file, by column name of the resulting table.

        has_callers: include the callers' complete numbers.
        """
        found = {
            "start_ms": self.time_sql("start"),
            "answer_read": self.time_sql("answer"),
            "end_ms": self.time_sql("end"),
            "talk_read": self._talk_column_sql(),
            "number": self.called_sql(self.columns["called"]),
            "is_national": self._is_national_sql("called"),
            "call_key": self._call_key_sql(),
            "caller": self._caller_last_digits_sql(),
            "says_answered": self._is_answered_sql(),
            "is_timed_out": " OR ".join(f"regexp_matches(c{place}, '{_TIMED_OUT}', 'i')" for place in self._causes)
            or "FALSE",
        }
        if has_callers:
            found["caller_number"] = self._caller_number_sql()
        return found

    def _talk_column_sql(self) -> str:
        """Return the SQL of the talk time that the file itself states, null if it has no column for that.

        This is needed even if the talk time is calculated from the times of answer and end: it shows when that is an
        hour wrong, because summer time began or ended during the call.
        """
        column = next((source for source in self.talk_sources if source.column >= 0), None)
        return column.sql if column else "CAST(NULL AS BIGINT)"

    def _is_national_sql(self, fact: str) -> str:
        """Return the SQL condition for numbers that lack their country code.

        If the user named the country code, it is added to all such numbers. The condition is then always FALSE.
        """
        has_any = any(NATIONAL.match(one) for one in self.sample_cells(self.columns[fact]))
        if self.options.country or not has_any:
            return "FALSE"
        return f"regexp_matches(c{self.columns[fact]}, '{NATIONAL.pattern}')"

    def _caller_last_digits_sql(self) -> str:
        """Return the SQL of the last digits of the caller's number."""
        if "caller" not in self.columns:
            return "CAST(NULL AS VARCHAR)"
        column = self.columns["caller"]
        return last_digits_sql(f"c{column}", self.sample_cells(column))

    def _caller_number_sql(self) -> str:
        """Return the SQL of the caller's number with country code, null if the call has no such number.

        The number is -1 if its country is unknown, or if the file has no column for callers.
        """
        if "caller" not in self.columns:
            return "CAST(-1 AS BIGINT)"
        column = self.columns["caller"]
        number = number_sql(f"c{column}", self.sample_cells(column), self.options.country)
        return f"CASE WHEN {self._is_national_sql('caller')} THEN -1 ELSE {number} END"

    def _call_key_sql(self) -> str:
        """Return the SQL of a hash of the Call-ID."""
        if "call_id" not in self.columns:
            return "CAST(NULL AS UBIGINT)"
        text = f"c{self.columns['call_id']}"
        return f"CASE WHEN {text} <> '' THEN hash({text}) END"

    def _is_answered_sql(self) -> str:
        """Return SQL that tells by a call's status whether it was answered; null if the status does not show this."""
        if "status" not in self.columns:
            return "CAST(NULL AS BOOLEAN)"
        text, sample = f"trim(c{self.columns['status']})", self.sample_cells(self.columns["status"])
        if all(_SIP_CODE.fullmatch(one) for one in sample):
            return f"try_cast({text} AS INTEGER) BETWEEN 200 AND 299"
        if all(_YES_OR_NO.fullmatch(one) for one in sample):
            return f"CASE WHEN {text} <> '' THEN lower({text}[1]) IN ('y', 't') END"
        if any(one.lower() in _ANSWERED_WORDS for one in sample):
            return f"""CASE WHEN regexp_matches({text}, '{_NOT_ANSWERED.pattern}', 'i') THEN FALSE
                WHEN regexp_full_match({text}, 'answer(ed)?|connected', 'i') THEN TRUE END"""
        return "CAST(NULL AS BOOLEAN)"

    def is_incoming_sql(self) -> str:
        """Return the SQL condition for incoming calls, empty if all calls have the same direction."""
        if "direction" not in self.columns:
            return ""
        column = self.columns["direction"]
        ways = [
            any(re.fullmatch(way, one, re.IGNORECASE) for one in self.sample_cells(column))
            for way in (_INCOMING, _OUTGOING)
        ]
        return f"regexp_full_match(trim(c{column}), '{_INCOMING}', 'i')" if all(ways) else ""

    def alternative_columns(self) -> tuple[str, ...]:
        """Return names of columns that could also have been the talk time or the called number."""
        used = {*self.columns.values(), self.talk_sources[0].column}
        others = dict.fromkeys([*(source.column for source in self.talk_sources if source.column >= 0), *self.called])
        return tuple(self.sheet.names[column] for column in others if column not in used)
