"""Finds the rows of a call file that are partial records, and reads the long calls that they make.

Source: docs/settle/call-files.md, "Partial records".
"""

from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ledger.util.time_units import MINUTE_MS
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.sql import render_sql
from ledgerd.cdr.platforms.parsed_calls import CUMULATIVE, INCREMENTAL
from ledgerd.cdr.rows.parts import (
    AMBIGUOUS_DURATIONS,
    AMBIGUOUS_REPEAT,
    TIMER_STEP_MS,
    TOLERANCE_MS,
    Part,
    PartsReading,
    find_calls,
    read_parts,
)
from ledgerd.file_checks.calls.part_columns import COMPLETE, FIRST, LAST, MIDDLE, MORE, NOT_LAST, WHOLE

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.file_checks.calls.call_table import CallTable

PARTIAL_RECORDS: Final = "partial records"
CALL_ID_CHARACTERS_MIN: Final = 12
"""A shorter identifier may be a row number, which differs between two exports of the same call."""
UNMARKED_TALK_MS_MIN: Final = 5 * MINUTE_MS
"""No switch cuts a shorter call into parts, so rows without a number or flag are then repeats."""
LONG_CALL_MS: Final = 30 * MINUTE_MS
"""Equal rows that add up to no more are repeats, unless their switch is known to cut calls."""
ROW_NUMBER_MIN: Final = 100
"""No call has so many parts that a file would have only later ones."""
_READINGS: Final = {INCREMENTAL: "each have their own duration", CUMULATIVE: "each have the call's duration so far"}
_SAYS_MORE: Final = f"coalesce(flag IN ('{FIRST}', '{MIDDLE}', '{MORE}') OR flag = '{NOT_LAST}' AND is_answered, FALSE)"


class LongCall(NamedTuple):
    """The partial records that a file has of one call."""

    rows: list[int]
    parts: list[Part]


class PartialRecords:
    """The partial records in the table ``ours`` or ``theirs``.

    Attributes:
        calls: those with a row that cannot be a whole call.
        durations: INCREMENTAL or CUMULATIVE; empty if nothing shows which.
        guesses: about the durations.
        is_marked: the file numbers or flags its partial records.
        open_rows_sql: a query for the ``row`` and ``place`` of those that may be part of a call in another file.
    """

    def __init__(self, db: DuckDBPyConnection, side: CallTable, *, has_equal_parts: bool = False) -> None:
        """Find the records. has_equal_parts: look for them too, because equal rows would be dropped, not listed."""
        self._db = db
        self._file = side.file
        self._columns = side.parts
        self._has_equal_parts = has_equal_parts
        self._view = f"{side.file.name}_marked"
        self._tolerance_ms = MINUTE_MS if side.file.is_by_minute else TOLERANCE_MS
        self._create_view(side.file.name, has_number=side.parts.has_number)
        self._has_number = side.parts.has_number and self._are_parts_numbered()
        self._create_view(side.file.name, has_number=self._has_number)
        self._has_flag = side.parts.has_flag and not self._flags_only_attempts()
        self.is_marked = self._has_number or self._has_flag
        self.open_rows_sql = f"SELECT row, place FROM {self._view} WHERE FALSE"
        self.calls = list(self._marked_calls() if self.is_marked else self._unmarked_calls())
        self.durations = side.file.own.part_durations
        self.guesses = list[Guess]()
        if self.calls and not self.durations:
            self._choose_durations()

    def read(self, call: LongCall, durations: str | None = None) -> PartsReading:
        """Return the duration of a call, by the file's kind of durations or another."""
        return read_parts(call.parts, self.durations if durations is None else durations, self._tolerance_ms)

    def _create_view(self, name: str, *, has_number: bool) -> None:
        self._db.execute(f"""CREATE OR REPLACE TEMP VIEW {self._view} AS
            SELECT row, coalesce(answer_ms, start_ms) AS begun_ms, talk_ms, answer_ms IS NOT NULL AS is_answered,
                {"part_number" if has_number else "NULL::UINTEGER"} AS place,
                {"part_flag" if self._columns.has_flag else "NULL::VARCHAR"} AS flag,
                coalesce(length(call_id) >= {CALL_ID_CHARACTERS_MIN}, FALSE) AS has_call_id,
                hash(number, trunks, CASE WHEN has_call_id THEN call_id ELSE caller END) AS call
            FROM {name} JOIN {name}_text texts ON texts.rowid = row""")

    def _first_row(self, values: str, condition: str = "TRUE") -> Any:
        return self._db.execute(f"SELECT {values} FROM {self._view} WHERE {condition}").fetchone()

    def _exists(self, condition: str) -> bool:
        return bool(self._first_row("count(*)", condition)[0])

    def _followed_by_answer(self) -> str:
        """Return the SQL condition that an answered row of the same call has the next number."""
        return f"(call, place + 1) IN (SELECT (call, place) FROM {self._view} WHERE is_answered AND place > 0)"

    def _are_parts_numbered(self) -> bool:
        """Return whether the column of numbers counts the parts of each call, and not rows or attempts."""
        values, pairs, calls, lowest = self._first_row(
            "count(DISTINCT place), count(DISTINCT hash(place, call)), count(DISTINCT call), min(place)",
            "place IS NOT NULL",
        )
        if not values or self._columns.is_number_certain:
            return bool(values)
        if lowest >= ROW_NUMBER_MIN or (values == pairs and calls >= (2 if lowest <= 1 else 3)):
            return False
        is_attempt = f"NOT is_answered AND NOT {_SAYS_MORE} AND {self._followed_by_answer()}"
        if self._exists(f"has_call_id AND {is_attempt}" if self._exists(_SAYS_MORE) else is_attempt):
            return False
        shows_parts = f"{_SAYS_MORE} OR flag = '{LAST}' OR is_answered AND place = 1 AND {self._followed_by_answer()}"
        return self._exists(shows_parts)

    def _flags_only_attempts(self) -> bool:
        return self._exists(f"flag = '{NOT_LAST}'") and not self._exists(_SAYS_MORE)

    def _marked_calls(self) -> Iterator[LongCall]:
        flags = {flag for (flag,) in self._db.execute(f"SELECT DISTINCT flag FROM {self._view}").fetchall()}
        whole = [WHOLE, *([COMPLETE] if LAST in flags else [])]
        later = [*([MIDDLE] if FIRST in flags else []), *([LAST] if flags.intersection(whole) else [])]
        is_whole = f"coalesce(list_contains({whole!r}, flag), FALSE)"
        goes_on = _SAYS_MORE if self._has_flag else f"is_answered AND {self._followed_by_answer()}"
        counts_from_0 = self._exists(f"place = 0 AND {goes_on}")
        has_earlier = f"coalesce(list_contains({later!r}::VARCHAR[], flag) OR {counts_from_0} AND place = 1, FALSE)"
        has_more = _SAYS_MORE if self._has_flag else self._has_more_without_flag()
        is_partial = f"({has_more} OR is_answered AND ({has_earlier} OR coalesce(place > 1, FALSE)))"
        is_open = (
            "FALSE" if self._has_number and self._has_flag else "place IS NOT NULL" if self._has_number else "TRUE"
        )
        is_open = f"is_answered AND NOT {is_whole} AND {is_open}"
        self.open_rows_sql = f"SELECT row, place FROM {self._view} WHERE {is_open}"
        rows = self._db.execute(f"""
            SELECT call, has_call_id, row, begun_ms, talk_ms, coalesce(place, 0), {has_more}, {has_earlier}
            FROM {self._view} WHERE ({is_partial} OR {is_open} OR place > 1 AND flag = '{LAST}')
                AND call IN (SELECT call FROM {self._view} WHERE {is_partial})
            ORDER BY call, row""").fetchall()
        for (_, have_call_id), group in groupby(rows, itemgetter(0, 1)):
            similar = list(group)
            parts = [Part(*row[3:]) for row in similar]
            chained = parts if self._has_flag else [part._replace(has_more=True) for part in parts]
            for indexes in find_calls(chained, have_call_id=have_call_id, tolerance_ms=self._tolerance_ms):
                own = [parts[index] for index in indexes]
                if any(part.is_partial for part in own):
                    yield LongCall([similar[index][2] for index in indexes], self._with_flags(own))

    def _has_more_without_flag(self) -> str:
        """Return the SQL condition that a numbered row is not the last, whether or not the file has a later one."""
        (interval_ms,) = self._first_row(
            "mode(talk_ms)", f"talk_ms > 0 AND place <= 1 AND {self._followed_by_answer()}"
        )
        is_interval = interval_ms is not None and interval_ms % MINUTE_MS == 0
        is_cut = render_sql(t"talk_ms > 0 AND talk_ms % {interval_ms} = 0") if is_interval else "FALSE"
        are_whole_calls_blank = self._exists("is_answered AND place IS NULL")
        return f"(place IS NOT NULL AND is_answered AND ({is_cut} OR {are_whole_calls_blank} AND place = 1))"

    def _with_flags(self, parts: list[Part]) -> list[Part]:
        last = max(part.number for part in parts)
        return parts if self._has_flag else [p._replace(has_more=p.has_more or p.number < last) for p in parts]

    def _unmarked_calls(self) -> Iterator[LongCall]:
        """Yield the rows that have one Call-ID and answer time, unless they merely repeat each other."""
        name = self._file.name
        same = "call_key, number, caller, trunks, start_ms, answer_ms"
        if "call_id" not in self._file.columns:
            return
        # Nearly every row has its own Call-ID, so that few rows have to be compared in full.
        self._db.execute(f"""CREATE OR REPLACE TEMP TABLE {name}_alike AS
            WITH shared AS (SELECT call_key FROM {name} WHERE talk_ms > 0 GROUP BY 1 HAVING count(*) > 1),
                likely AS MATERIALIZED (FROM {name} SEMI JOIN shared USING (call_key) WHERE talk_ms > 0)
            SELECT list((row, answer_ms, talk_ms) ORDER BY talk_ms, row) AS members, min(row) AS first_row,
                min(talk_ms) AS least_ms, max(talk_ms) AS most_ms, most_ms - least_ms <= {TOLERANCE_MS} AS are_equal
            FROM likely GROUP BY {same} HAVING count(*) > 1""")
        are_parts = f"NOT are_equal OR {self._are_equal_parts_sql() if self._has_equal_parts else 'FALSE'}"
        calls = self._db.execute(f"""SELECT members, are_equal FROM {name}_alike
            WHERE most_ms >= {UNMARKED_TALK_MS_MIN} AND ({are_parts}) ORDER BY first_row""").fetchall()
        for rows, are_equal in calls:
            last = rows[0] if self._file.own.part_durations == INCREMENTAL else rows[-1]
            # A repeated last part shows that equal earlier ones may be repeats too.
            lasts = [last] if are_equal else [row for row in rows if row[2] == last[2]]
            parts = [Part(row[1], row[2], has_more=row not in lasts) for row in rows]
            yield LongCall([row[0] for row in rows], parts)

    def _are_equal_parts_sql(self) -> str:
        """Return the SQL condition that equal rows last as long as a timer, and outnumber the file's repeated rows."""
        name = self._file.name
        is_timer = f"(least_ms + {TOLERANCE_MS}) % {TIMER_STEP_MS} <= {2 * TOLERANCE_MS}"
        # Parts with their own durations are the longest rows. A last cumulative one is longer than the one before.
        is_longest = f"most_ms + {TOLERANCE_MS} >= (SELECT max(talk_ms) FROM {name})"
        may_be_cut = f"{is_timer} AND ({is_longest} OR most_ms > least_ms)"
        repeats = f"SELECT coalesce(max(len(members)), 1) FROM {name}_alike WHERE are_equal AND NOT ({may_be_cut})"
        has_parts = f"EXISTS (FROM {name}_alike WHERE NOT are_equal AND most_ms >= {UNMARKED_TALK_MS_MIN})"
        is_likely = f"{bool(self._file.own.part_durations)} OR {has_parts} OR len(members) * most_ms > {LONG_CALL_MS}"
        return f"{may_be_cut} AND len(members) > ({repeats}) AND ({is_likely})"

    def _choose_durations(self) -> None:
        """Take the kind of durations that the calls show; add a guess if any call depends on it."""
        readings = [self.read(call) for call in self.calls] if self.is_marked else []
        shown = {reading.durations for reading in readings if not reading.fault} - {""}
        faults = {reading.fault for reading in readings}
        evidence = "other calls in the file can be read in no other way"
        has_spans = self._file.talk_sources[0].begun == "answer" and all(map(_has_one_time, self.calls))
        if not shown and has_spans and AMBIGUOUS_DURATIONS in faults:
            shown = {CUMULATIVE}
            evidence = "the file contains answer and end times"
        if len(shown) == 1 and (AMBIGUOUS_REPEAT not in faults or shown == {CUMULATIVE}):
            self.durations = shown.pop()
            self.guesses = [self._guess(evidence)] if AMBIGUOUS_DURATIONS in faults else []
        elif not self.is_marked or faults & {AMBIGUOUS_DURATIONS, AMBIGUOUS_REPEAT}:
            self.durations = INCREMENTAL if self.is_marked else CUMULATIVE
            self.guesses = [self._guess("")]

    def _guess(self, evidence: str) -> Guess:
        field = "part_durations" if self._file.name == "ours" else "theirs_part_durations"
        other = CUMULATIVE if self.durations == INCREMENTAL else INCREMENTAL
        return Guess(
            PARTIAL_RECORDS,
            f"the partial records of a long call in {self._file.file} {_READINGS[self.durations]}",
            () if evidence else (Alternative(f"they {_READINGS[other]}", {field: other}),),
            evidence,
            {field: self.durations},
        )


def _has_one_time(call: LongCall) -> bool:
    return len({part.answer_ms for part in call.parts}) == 1


def insert_integers(db: DuckDBPyConnection, table: str, names: Sequence[str], rows: Sequence[Sequence[int]]) -> None:
    """Create a temporary table of integers. This is much faster than passing the rows as parameters."""
    columns = ", ".join(f"cells[{place}] AS {name}" for place, name in enumerate(names, 1))
    text = str([[int(value) for value in row] for row in rows])
    db.execute(
        f"CREATE OR REPLACE TEMP TABLE {table} AS SELECT {columns} FROM (SELECT unnest(?::BIGINT[][]) AS cells)", [text]
    )
