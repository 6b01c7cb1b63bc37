"""Opens one carrier's file of calls, decides how to read it, and provides the SQL for a call's times and duration.

Such files have no standard for their columns, dates, units or numbers. ``CallFile`` holds all these decisions for one
file. They are made in Python, mostly from a sample, and ``call_table`` then loads every row with SQL.

Terms:

- A *field* is what a column means, such as ``answer`` or ``called``; ``column_roles`` explains them.
- The *talk time* runs from answer to end, and is what is charged for. A *talk source* is one way to obtain it.
- A *switch* is the equipment that wrote the file. A *profile* declares the layout of a known switch, so that its
  columns are not guessed. The file of a known *platform* is first turned into a table by an *adapter*.
- A *date order* says whether 10/12/26 begins with the day, the month or the year.
- A ``Guess`` reports a choice between readings. With *evidence*, it is settled. Otherwise, its alternatives are priced,
  and the user is asked if they matter. Its ``confirm`` has the options that accept the choice.

A file goes through these steps:

1. The constructor decides what the file alone shows: the columns, then the date order, then the talk sources.
2. If there is a second file, ``column_choice`` may revise these decisions, and notes why in ``evidence``.
3. ``choose_numbering`` decides how the numbers were dialled.
4. ``time_sql`` and ``talk_sql`` give the expressions with which the rows are loaded.
5. ``guesses`` and ``reading`` report what was decided.

Example. Under ``connect,end,called,seconds``, every call ends 30 s after it connects, but half have 0 seconds. The two
times are the first talk source, so all calls last 30 s. But some platforms write a connect time for failed calls too,
so ``guesses`` offers the column ``seconds`` instead.

Invariants:

- The file has a called number, a time and a talk source, or the constructor raises.
- The first of ``talk_sources`` and of ``date_orders`` is in use. Change the date order only with ``use_date_order``,
  which also discards the cached SQL.
- ``columns`` is the same dictionary as ``roles.chosen``, so a change to either is seen in both.

Tests:

- tests/ledgerd/file_checks/calls/test_call_file_formats.py has formats, and the errors for unusable files.
- tests/ledgerd/file_checks/calls/test_guesses.py has the guesses, including the example.
- tests/ledgerd/file_checks/exports/test_switches.py has the profiles.
"""

from collections.abc import Callable, Iterator, Sequence
from datetime import date
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.base.tables.column_names import column_hint, find_columns
from ledgerd.base.tables.file_reading import ColumnReading, FileReading
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.phone_numbers import DialPlan, dialled_digits_sql
from ledgerd.base.tables.sql import render_sql
from ledgerd.base.tables.table_file import Files, as_file_list
from ledgerd.base.tables.time_columns import NUMERIC_DATE, find_date_orders, time_column_sql
from ledgerd.cdr.files.file_summary import CallDoubt
from ledgerd.file_checks.calls.call_columns import CALL_COLUMNS
from ledgerd.file_checks.calls.column_contents import FIRST_CELLS, Column, Sample
from ledgerd.file_checks.calls.column_roles import CALL_TIMES, ColumnRoles, have_same_numbers, is_named_utc
from ledgerd.file_checks.calls.combined_columns.ring_columns import RingColumn, find_ring_column
from ledgerd.file_checks.calls.combined_columns.split_values import SplitValues
from ledgerd.file_checks.calls.combined_columns.stated_zones import (
    TIME_ZONE,
    ZONE_FIELD,
    RowZones,
    find_bracketed_zones,
    find_unread_zone_column,
    find_zone_column,
    zone_in_header,
)
from ledgerd.file_checks.calls.full_numbers import find_completed
from ledgerd.file_checks.calls.numbering import NumberEvidence, Numbering
from ledgerd.file_checks.calls.platform_files import COLUMNS
from ledgerd.file_checks.calls.switch_files import open_source
from ledgerd.file_checks.calls.switch_records import ZONE_COLUMN
from ledgerd.file_checks.calls.talk_sources import TalkSource, find_talk_sources, other_columns, other_units, spans_ms
from ledgerd.file_checks.calls.transaction_rows import refuse_transactions
from ledgerd.file_checks.calls.unreadable_columns import (
    refuse_given_columns,
    refuse_named_columns,
    refuse_named_durations,
    refuse_unused_clock,
    unreadable_column_error,
)

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.verdict.choices import Choices

DATE_ORDER: Final = "date order"
DURATION_UNIT: Final = "duration unit"
COLUMN: Final = "column"
NO_CALLS: Final = "the file contains no calls"
FULL_MINUTES_MIN: Final = 5
"""If this many calls all start at a full minute, the file has no seconds."""
CONSECUTIVE_DAYS_MIN: Final = 3
"""So many different dates within a month or two show the order of day and month."""
BILLING_DAYS_MAX: Final = 62
"""The calls of one file are expected to lie within this many days."""
ALTERNATIVES_MAX: Final = 5
LABELS: Final = {
    "start": "start", "answer": "answer", "end": "end", "called": "called number", "lrn": "LRN", "caller": "caller",
    "call_id": "Call-ID", "status": "status", "direction": "direction", "charge": "charge", "billed": "billed duration",
}  # fmt: skip
"""The words for fields in reports."""


class CallFile:
    """One carrier's call file, and how it is read.

    Attributes:
        name: ``ours`` or ``theirs``.
        file: the file's name, for messages.
        choices: the user's options for the whole check.
        own: the options for this file alone, with those that its profile or adapter adds.
        sheet: the file as a table of text.
        sample: its first rows, by column.
        columns: the column of each field that has one.
        switch: the profile with which it is read, if any.
        offered_switch: a profile that it fits, but that the user's choices rule out.
        roles: its columns by field.
        talk_sources: possible sources of the calls' durations; the first one is used.
        date_orders: for dates such as 10/12/26, the days in each possible order; the first one is used.
        evidence: what the other file has shown, by ``called``, ``talk`` and ``dates``.
        numbering: how the called numbers were dialled.
        callers_plan: how the callers' numbers are read.
        callers_country: the calling code of most callers, or empty if it is unknown.
    """

    def __init__(
        self, db: DuckDBPyConnection, name: str, files: Files, folder: Path, choices: Choices, *, as_1_9: bool = False
    ) -> None:
        """Open the file and find its columns. Raises ConfigError if it has no calls or lacks a necessary column.

        as_1_9: ignore split values, zones and ringing times, to find the identities that release 1.9 gave the rows.
        """
        self._db = db
        self.name = name
        self.choices = choices
        # ``own`` begins as the user's choices for this file. If there is a platform, its choices replace them. A
        # switch's profile is applied last, because it needs the sample's columns.
        self.own = choices.for_side(name)
        opened = open_source(as_file_list(files), self.own, choices.where, folder)
        self.sheet, self._platform, self.switch, self.offered_switch = opened
        self.own = self._platform.choices if self._platform else self.own
        self.file = Path(self.sheet.name).name
        self.sample = Sample(db, self.sheet, f"{name}_head")
        self.own = self.switch.apply(self.own, self.sample.columns) if self.switch else self.own

        # Assign the columns.
        self._has_no_zone_column = self.own.columns.get(ZONE_FIELD, "").lower() == "none"
        if self._has_no_zone_column:
            others = {field: name for field, name in self.own.columns.items() if field != ZONE_FIELD}
            self.own = self.own._replace(columns=others)
        named = self._find_named_columns()
        if not self.sample.size:
            raise InputError(NO_CALLS, where=self.sheet.name, expected="rows below the header")
        self._may_guess = self.switch is None and self._platform is None and not as_1_9
        if self._may_guess:
            SplitValues(self.sample.columns, named, self.own.columns).rewrite(self.own.duration_unit)
        self.roles = ColumnRoles(self.sample.columns, named, self.own.columns, may_guess=self.switch is None)
        self.columns = self.roles.chosen
        self._check_columns([self.sample.columns[place] for place in named.get("called", ())])
        self.evidence: dict[str, str] = {}
        self._time_sql: dict[str, str] = {}
        self._numbers: dict[Column, list[str]] = {}

        # The dates come before the durations, which are compared with the times.
        self.date_orders = self._find_date_orders()
        self.use_date_order(next(iter(self.date_orders), ""))
        self.talk_sources = self._find_talk_sources()
        if self._may_guess:
            refuse_unused_clock(self.sheet.name, self.roles, self.talk_sources[0])

        # Until ``choose_numbering`` is called, numbers are read as written.
        self.numbering = Numbering(DialPlan())
        self.callers_plan = DialPlan()
        self.callers_country = ""

    def _find_talk_sources(self) -> list[TalkSource]:
        """Return at least one talk source, the most likely first. Raises ConfigError if none is usable."""
        # Measure these first, because ``find_talk_sources`` may discard an end that contradicts the durations.
        spans = spans_ms(self.roles) if self.switch else []
        sources = find_talk_sources(
            self.roles, self.own.duration_unit, is_given="talk" in self.own.columns, is_by_minute=self.is_by_minute
        )
        if not sources and self.switch and {"answer", "end"} <= self.columns.keys():
            # Some switches leave the duration empty for unanswered calls, and a file may have no others.
            sources = [TalkSource(begun="answer", evidence="the file contains answer and end times")]
        if self.switch is None:
            # A log with one row for a call's set-up (INVITE) and one for its hang-up (BYE) would give two calls of 0 s.
            refuse_transactions(self.sheet.name, self.roles, sources)
        if not sources:
            if unreadable := next((column for column in self.roles.named("talk") if column.filled), None):
                raise unreadable_column_error(self.sheet.name, "talk", unreadable)
            raise self._missing("no duration or end time column found", "talk")
        if self.switch is None:
            refuse_named_durations(self.sheet.name, self.roles, sources[0])
        if self.switch and (talk := sources[0]).column is not None:
            self.switch.check_durations(self.sheet.name, talk.column.name, spans, talk.durations_ms)
        return sources

    @cached_property
    def ring_column(self) -> RingColumn | None:
        """The ringing times, if they matter. A supplier's durations are what it bills, whatever they include."""
        is_open = self._may_guess and self.name == "ours" and not self.choices.ringing
        return find_ring_column(self.roles, self.talk_sources[0]) if is_open else None

    @property
    def subtracted_ringing(self) -> TalkSource | None:
        """The ringing times, if the durations include them."""
        ring = self.ring_column
        return ring.source if ring and ring.in_durations == "included" else None

    @property
    def differs_from_1_9(self) -> bool:
        """Return whether release 1.9 may have read other times from the file."""
        times = [self.columns[field] for field in CALL_TIMES if field in self.columns]
        has_other_zone = any(
            self._row_zones(column) or self._header_zone(column) != ("UTC" if is_named_utc(column) else "")
            for column in times
        )
        is_rewritten = any(column.sql != column.written_sql for column in self.sample.columns)
        return bool(self.subtracted_ringing) or has_other_zone or is_rewritten

    @property
    def is_from_platform(self) -> bool:
        """Return whether an adapter has read the file."""
        return self._platform is not None

    @property
    def platform_doubt(self) -> CallDoubt | None:
        """The calls whose durations the platform's adapter cannot vouch for."""
        return None if self._platform is None else self._platform.doubt

    def _find_named_columns(self) -> dict[str, list[int]]:
        """Return the columns that the user named, and those whose names suggest a field that no profile decides."""
        hint = Text(
            "To name the columns of each file separately, use ",
            Setting("ours_columns"),
            " and ",
            Setting("theirs_columns"),
        )
        vocabulary = CALL_COLUMNS._replace(needed=())
        named = find_columns(self.sheet.names, vocabulary, self.own.columns, self.sheet.name, hint)
        if self.switch is None:
            return named
        return {field: places for field, places in named.items() if field in self.own.columns or field == "talk"}

    def _missing(self, what: str, field: str) -> InputError:
        columns = ", ".join(self.sheet.names)[:400]
        hint = column_hint(field)
        return InputError(what, where=self.sheet.name, actual=columns, hint=hint)

    def _check_columns(self, named_called: Sequence[Column]) -> None:
        """Raise InputError if the called number or the time is missing, or a named column is unfit."""
        if "called" not in self.columns and named_called:
            raise unreadable_column_error(self.sheet.name, "called", named_called[0])
        if "called" not in self.columns:
            raise self._missing("no called number column found", "called")
        # A profile or an adapter also declares labels that a switch may leave unused.
        is_declared = self.switch is not None or self.is_from_platform
        given = [field for field in self.own.columns if field in CALL_TIMES or not is_declared]
        refuse_given_columns(self.sheet.name, self.roles, given)
        if not is_declared:
            refuse_named_columns(self.sheet.name, self.roles, self.own.columns)
        if not any(field in self.columns and self.columns[field].is_time for field in CALL_TIMES):
            raise self._missing("no date and time column found", "start")

    # -- times -------------------------------------------------------------------------------------------------------

    @property
    def _main_time(self) -> Column:
        """The column that dates a call: its start, or else its answer, or else its end."""
        return next(self.columns[field] for field in CALL_TIMES if field in self.columns)

    @cached_property
    def is_by_minute(self) -> bool:
        """Return whether the file has the times of its calls only in whole minutes."""
        moments = self._main_time.moments()
        rules_out_chance = len(moments) >= FULL_MINUTES_MIN or all(moment.step_ms >= MINUTE_MS for moment in moments)
        return rules_out_chance and all(moment.ms % MINUTE_MS == 0 for moment in moments)

    @property
    def is_zoned(self) -> bool:
        """Return whether the file says in which time zone its times are."""
        rows = self._row_zones(self._main_time)
        is_named = self.uses_stated_zone or self._header_zone(self._main_time) or (rows and rows.is_complete)
        return bool(is_named) or all(moment.is_zoned for moment in self._main_time.moments())

    def _header_zone(self, column: Column) -> str:
        """Return the zone in the name of a column of times; empty if there is none."""
        if self._may_guess:
            return zone_in_header(column)
        return "UTC" if is_named_utc(column) else ""

    @cached_property
    def zone_column(self) -> RowZones | None:
        """The column that has each row's time zone, if there is one."""
        if not self._may_guess or self._has_no_zone_column:
            return None
        if ZONE_FIELD not in self.own.columns:
            return find_zone_column(self.sample.columns, is_given=False)
        (given,) = self.roles.named(ZONE_FIELD)
        zones = find_zone_column([given], is_given=True)
        if zones is None and given.filled:
            where = f"{self.sheet.name}, column {given.name}"
            raise InputError("unknown time zone", where, "e.g. +02:00 or Europe/Athens", given.filled[0])
        return zones

    def _row_zones(self, column: Column) -> RowZones | None:
        """Return the zones that the rows state for a column of times; None if they state none, or it needs none."""
        if not self._may_guess or self._header_zone(column) or all(moment.is_zoned for moment in column.moments()):
            return None
        return find_bracketed_zones(column) or self.zone_column

    @property
    def uses_stated_zone(self) -> bool:
        """Return whether a switch's records state their time zone, and the user has not chosen one."""
        return self.switch is not None and self.switch.minutes_west is not None and not self.own.timezone

    def _find_date_orders(self) -> dict[str, list[date]]:
        """Return the file's days in each possible date order. The order that keeps them closest together is first."""
        column = self._main_time
        orders = find_date_orders(column.time_cells[:FIRST_CELLS], self.own.dates)
        if orders:
            # The first twelve days of a month do not show whether the month comes first: look at all days.
            dates = self.sample.distinct(f"regexp_extract({column.sql}, '{NUMERIC_DATE}')")
            orders = find_date_orders((text.strip(" T,") for text in dates), self.own.dates) or orders
        closest_first = sorted(orders, key=lambda order: _spread_days(orders[order]))
        return {order: orders[order] for order in closest_first}

    def use_date_order(self, order: str) -> None:
        """Read dates such as 10/12/26 in one of ``date_orders``."""
        if not order:
            return
        self.date_orders = {order: self.date_orders[order]} | self.date_orders
        self._time_sql.clear()
        for column in (self.columns[field] for field in CALL_TIMES if field in self.columns):
            column.prefer_date_order(order)

    def time_sql(self, field: str) -> str:
        """Return the SQL of a time of the call, such as ``answer``, in UTC milliseconds; null if the file lacks it."""
        column = self.columns.get(field)
        if column is None:
            return "CAST(NULL AS BIGINT)"
        if field not in self._time_sql:
            in_zone = partial(time_column_sql, column.sql, column.time_cells, self.sample.distinct, column.date_order)
            zone = self._header_zone(column) or self.own.timezone
            time = rows.time_sql(in_zone, zone) if (rows := self._row_zones(column)) else in_zone(zone)
            if self.switch and self.uses_stated_zone and not any(moment.is_zoned for moment in column.moments()):
                # Local time plus the minutes west of Greenwich is UTC. A row without them uses the file's value.
                west = self.sample.columns[self.sheet.names.index(ZONE_COLUMN)].sql
                time = render_sql(
                    t"({time:sql} + coalesce(CAST({west:sql} AS BIGINT), {self.switch.minutes_west}) * {MINUTE_MS})"
                )
            self._time_sql[field] = time
        return self._time_sql[field]

    def learn_other_time_formats(self) -> bool:
        """Look for times in formats that the first rows do not have; return whether there are any.

        Hundreds of rows like ``2026-11-10 10:00:00`` may be followed by ``11/13/2026 10:00:00 AM``. If so, ``time_sql``
        reads both from now on, and the caller has to load the file again.
        """
        if self.sample.is_whole:
            return False
        has_any = False
        for field in CALL_TIMES:
            if field not in self.columns:
                continue
            column = self.columns[field]
            unread = self.sample.distinct(f"CASE WHEN ({self.time_sql(field)}) IS NULL THEN {column.sql} END", 100)
            orders = find_date_orders(unread, self.own.dates)
            if len(orders) == 1 and not self.date_orders:
                (column.date_order,) = orders
            # Dates whose order is in doubt stay unreadable.
            is_clear = len(orders) < 2 or bool(self.date_orders)
            if readable := [cell.strip() for cell in unread if is_clear and column.read_time(cell)]:
                column.time_cells = [*column.time_cells, *readable]
                del self._time_sql[field]
                has_any = True
        return has_any

    def days(self) -> tuple[date, date]:
        """Return the first and the last day of the calls."""
        first, last = (date.fromordinal(date(1970, 1, 1).toordinal() + ms // DAY_MS) for ms in self.time_range())
        return first, last

    def time_range(self) -> tuple[int, int]:
        """Return when the first and the last call began, in milliseconds."""
        time = next(self.time_sql(field) for field in CALL_TIMES if field in self.columns)
        query = f"SELECT min(time), max(time) FROM (SELECT {time} AS time FROM {self.sheet.rows_sql()})"
        first, last = self._db.execute(query).fetchone() or (0, 0)
        return first or 0, last or 0

    # -- durations and numbers ---------------------------------------------------------------------------------------

    def talk_sql(self, source: TalkSource, *, is_whole_file: bool = False) -> str:
        """Return the SQL of a source's talk time in milliseconds.

        With ``is_whole_file``, durations such as ``5m 3s`` are collected from all rows, and not only from the sample.
        """
        if source.column is None or source.format is None:
            return f"({self.time_sql('end')}) - ({self.time_sql(source.begun)})"
        text = f"trim({source.column.sql})"
        form = source.format
        if is_whole_file and form.spelled and not self.sample.is_whole:
            form = form.for_cells(self.sample.distinct(text))
        return form.sql(text)

    def has_only_longer_durations(self) -> bool:
        """Return whether the file has other columns of durations, all of which may include ringing or rounding."""
        rivals = list(other_columns(self.talk_sources))
        return bool(rivals) and all(rival.is_longer for rival in rivals)

    def sample_durations_ms(self) -> list[int | None]:
        """Return the duration of each call in the sample."""
        source = self.talk_sources[0]
        return source.durations_ms if source.column else spans_ms(self.roles)

    def dialled_numbers(self, column: Column | None) -> list[str]:
        """Return the distinct numbers in the first rows of a column, as digits with or without a plus."""
        if column is None:
            return []
        if column in self._numbers:
            return self._numbers[column]
        # The hash shuffles them repeatably, so that the first few are a fair sample.
        query = f"""SELECT DISTINCT {dialled_digits_sql(column.sql)} AS digits FROM {self.sample.head}
            WHERE regexp_full_match(digits, '\\+?[0-9]{{1,24}}') ORDER BY hash(digits)"""
        return self._numbers.setdefault(column, [digits for (digits,) in self._db.execute(query).fetchall()])

    def choose_numbering(self, other: CallFile | None, expected: Callable[[], list[str]]) -> None:
        """Work out how the numbers were dialled.

        Args:
            other: the other carrier's file, if there is one.
            expected: returns the calling codes of the likely countries.
        """
        evidence = NumberEvidence(
            self.file,
            called=self.dialled_numbers(self.columns["called"]),
            callers=self.dialled_numbers(self.columns.get("caller")),
            other=lambda: other.dialled_numbers(other.columns["called"]) if other else [],
            expected=expected,
        )
        self.numbering = evidence.choose(self.choices)
        self.callers_plan = evidence.plan_for_callers(self.numbering.plan)
        self.callers_country = evidence.callers_country

    # -- what was decided --------------------------------------------------------------------------------------------

    def column_option(self, field: str, column: Column) -> dict[str, dict[str, str]]:
        """Return the choices that name a column."""
        return {f"{self.name}_columns": {field: column.name}}

    def guesses(self) -> Iterator[Guess]:
        """Yield the choices between plausible readings of this file."""
        yield from self._date_guesses()
        yield from self._zone_guesses()
        yield from self._called_guesses()
        if self.talk_sources[0].column is not None:
            yield from self._talk_column_guesses()
            yield from self._unit_guesses()
        elif "end" not in self.own.columns:
            yield from self._answer_time_guesses()
        if (ring := self.subtracted_ringing) and ring.column:
            reading = f"{ring.column.name} in {self.file} is subtracted from the durations"
            yield Guess("ringing", reading, evidence="they run from the start of the ringing to the end of the call")
        yield from self.numbering.guesses

    def _date_guesses(self) -> Iterator[Guess]:
        """Yield a guess if several date orders fit. 02/11 to 04/11 are three days in a row, or span two months."""
        if len(self.date_orders) < 2:
            return
        (order, days), *others = self.date_orders.items()
        spread, *other_spreads = map(_spread_days, self.date_orders.values())
        is_much_closer = spread <= min(BILLING_DAYS_MAX, min(other_spreads) // 4)
        evidence = self.evidence.get("dates", "")
        if len(set(days)) >= CONSECUTIVE_DAYS_MIN and is_much_closer:
            evidence = evidence or "any other order would spread them over several months"
        reading = f"dates in {self.file} are read {order.replace('-', ' ')}, starting on {min(days)}"
        alternatives = tuple(Alternative(f"they start on {min(days)}", {"dates": name}) for name, days in others)
        yield Guess(DATE_ORDER, reading, alternatives, evidence, {"dates": order})

    def _zone_guesses(self) -> Iterator[Guess]:
        """Ask if a column of zones contradicts the chosen one: it may only say where the subscribers are."""
        rows = self._row_zones(self._main_time)
        if rows is None:
            yield from self._unread_zone_guesses()
        if rows is None or rows.column is None or ZONE_FIELD in self.own.columns:
            return
        reading = f"times in {self.file} are read in the time zones of the column {rows.column.name}"
        moments = self._main_time.moments()
        zones = set(rows.zones.values())
        chosen = self.own.timezone
        if chosen and any(moment.utc_ms(zone) != moment.utc_ms(chosen) for zone in zones for moment in moments):
            other = Alternative(f"they are all in {chosen}", {f"{self.name}_columns": {ZONE_FIELD: "none"}})
            yield Guess(TIME_ZONE, reading, (other,), confirm=self.column_option(ZONE_FIELD, rows.column))
        else:
            yield Guess(TIME_ZONE, reading, evidence="they have no zone of their own")

    def _unread_zone_guesses(self) -> Iterator[Guess]:
        """Ask about a column of zones that cannot be used, such as one with minutes, whose sign has two conventions."""
        if not self._may_guess or self._has_no_zone_column or self.is_zoned:
            return
        zone = self.own.timezone or "UTC"
        # Windows names a zone by its offset in winter, all year round.
        moments = [
            each._replace(ms=each.ms - days * DAY_MS) for each in self._main_time.moments()[:1] for days in (0, 182)
        ]
        offsets_s = {(each.ms - each.utc_ms(zone)) // 1000 for each in (*moments, *self._main_time.moments())}
        if column := find_unread_zone_column(self.sample.columns, offsets_s):
            reading = f"times in {self.file} are read in {zone}, although {column.name} says {column.filled[0]}"
            advice = Text("if the times are in that zone, choose it by a name such as Europe/Berlin")
            yield Guess(TIME_ZONE, reading, confirm={f"{self.name}_columns": {ZONE_FIELD: "none"}}, advice=advice)

    def _is_rival_for_called(self, column: Column) -> bool:
        """Return whether a candidate is about as likely to have the called numbers as the chosen one, and differs."""
        called = self.columns["called"]
        if column is called or column.long_number_share < called.long_number_share / 2 or column.cells == called.cells:
            return False
        if "called" in self.roles.by_content:
            return True
        # A column that was chosen by its name is challenged only by another name.
        return column in self.roles.named_columns("called") and not have_same_numbers(column, called)

    def _called_guesses(self) -> Iterator[Guess]:
        """Yield a guess if another column may have the called numbers."""
        called = self.columns["called"]
        rivals = list(filter(self._is_rival_for_called, self.roles.candidates["called"]))
        fuller = self._fuller_columns
        if rivals := list(dict.fromkeys([*fuller, *rivals])):
            alternatives = tuple(
                Alternative(f"they are in {column.name}", self.column_option("called", column)) for column in rivals[:3]
            )
            reading = f"called numbers in {self.file} are taken from {called.name}"
            confirm = self.column_option("called", called)
            if fuller:
                reading = f"{fuller[0].name} has other country codes than those assumed, but {reading}"
            yield Guess(COLUMN, reading, alternatives, "" if fuller else self.evidence.get("called", ""), confirm)

    @cached_property
    def _fuller_columns(self) -> list[Column]:
        """The undeclared columns that have the called numbers in full, and contradict how they are read.

        ``Terminating number`` may mix Mexican and French numbers without the country codes that ``Full Terminating
        number`` has. That column is only offered: choosing it would change the identity of rows already imported.
        """
        if self.switch is not None or "called" in self.own.columns:
            return []
        called = self.columns["called"]
        read = self.numbering.plan.read

        def contradicts_plan(column: Column) -> bool:
            return any(read(digits) != number for digits, number in find_completed(called, column).items())

        unused = (column for column in self.roles.free() if column not in self.columns.values())
        return list(filter(contradicts_plan, unused))

    def _talk_column_guesses(self) -> Iterator[Guess]:
        """Yield a guess if several columns have durations, as ``duration`` and ``connect_duration`` do."""
        is_unnamed = "talk" in self.roles.by_content
        column = self.talk_sources[0].column
        rivals = list(other_columns(self.talk_sources, is_unnamed=is_unnamed))
        if column is None or not rivals:
            return
        evidence = self.evidence.get("talk", "")
        if all(rival.is_longer for rival in rivals):
            evidence = evidence or "the other duration columns are never shorter, so they include ringing or rounding"
        alternatives = tuple(
            Alternative(f"they are in {source.column.name}", self.column_option("talk", source.column))
            for source, is_longer in rivals
            if source.column is not None and not is_longer
        )[:ALTERNATIVES_MAX]
        reading = f"durations in {self.file} are taken from {column.name}"
        yield Guess(COLUMN, reading, alternatives, evidence, self.column_option("talk", column))

    def _answer_time_guesses(self) -> Iterator[Guess]:
        """Doubt the time from answer to end if a column has shorter durations, as when failed calls have an answer."""
        if len(self.talk_sources) < 2:
            return
        source = self.talk_sources[1]
        rows = zip(spans_ms(self.roles), source.durations_ms, strict=True)
        shortfalls_ms = [span - (talk or 0) for span, talk in rows if span]
        # Rounding explains a second or two, and one row in fifty may be odd.
        is_often_shorter = sum(shortfall > 2000 for shortfall in shortfalls_ms) > len(shortfalls_ms) // 50
        mostly_agrees = sum(abs(shortfall) <= 1000 for shortfall in shortfalls_ms) > len(shortfalls_ms) / 2
        is_named_and_proven = source.evidence and "talk" not in self.roles.by_content
        if source.column is not None and (is_named_and_proven or mostly_agrees) and is_often_shorter:
            other = Alternative(f"they are in {source.column.name}", self.column_option("talk", source.column))
            reading = f"durations in {self.file} are calculated from the answer and end times"
            end = self.columns["end"]
            yield Guess(COLUMN, reading, (other,), confirm={} if end.is_joined else self.column_option("end", end))

    def _unit_guesses(self) -> Iterator[Guess]:
        """Ask about the unit of the durations if it is open, and report it if it is settled but not obvious."""
        source = self.talk_sources[0]
        if self.own.duration_unit or (source.has_known_unit and not source.evidence):
            return
        field = "duration_unit" if self.name == "ours" else "theirs_duration_unit"
        reading = f"durations in {self.file} are read {source.description}"
        alternatives = tuple(
            Alternative(f"they are {other.description}", {field: other.unit_option})
            for other in other_units(self.talk_sources)
        )
        if alternatives and not source.evidence:
            yield Guess(DURATION_UNIT, reading, alternatives, confirm={field: source.unit_option})
        elif alternatives or source.unit_option not in {"seconds", "as written", "hours"}:
            evidence = source.evidence or "any other unit would give implausible call durations"
            yield Guess(DURATION_UNIT, reading, evidence=evidence)

    def reading(self) -> FileReading:
        """Return which column was taken for what."""
        order = next(iter(self.date_orders), "").replace("-", " ")
        columns = []
        for field, label in LABELS.items():
            if field in self.columns:
                chosen = self.columns[field]
                rivals = tuple(rival.name for rival in self.roles.candidates.get(field, ()) if rival is not chosen)
                note = order if chosen is self._main_time else ""
                columns.append(ColumnReading(field, label, chosen.name, note, rivals))

        source = self.talk_sources[0]
        others = (
            other.column.name for other in self.talk_sources if other.column and other.column is not source.column
        )
        talk = source.column.name if source.column else ""
        columns.append(ColumnReading("talk", "duration", talk, source.description, tuple(dict.fromkeys(others))))
        if self._platform is None:
            remarks = (*([self.switch.remark] if self.switch else []), *self.sheet.describe_parts())
            return FileReading(self.name, self.file, self.sheet.names, tuple(columns), remarks)
        # The columns that the adapter made are not in the user's file, so they are not reported.
        original_names = tuple(name for name in self.sheet.names if name not in COLUMNS.values())
        original_columns = tuple(column for column in columns if column.field not in COLUMNS)
        return FileReading(self.name, self.file, original_names, original_columns, (self._platform.remark,))


def _spread_days(days: Sequence[date]) -> int:
    return (max(days) - min(days)).days
