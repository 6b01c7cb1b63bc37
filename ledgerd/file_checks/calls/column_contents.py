"""Tells from its cells what a column of a call file can be: times, telephone numbers, durations, amounts or labels."""

import re
from collections.abc import Callable, Sequence
from functools import cached_property
from itertools import pairwise
from statistics import median
from typing import TYPE_CHECKING, Final

from ledger.util.time_units import DAY_MS
from ledgerd.base.tables.cell_lookup import DISTINCT_CELLS_MAX
from ledgerd.base.tables.duration_columns import DurationFormat, find_duration_formats, is_no_value
from ledgerd.base.tables.phone_numbers import EXTENSION_DIGITS_MAX, is_phone_number
from ledgerd.base.tables.time_columns import (
    DAY_FIRST,
    DAY_NUMBER,
    NO_TIME,
    UNIX_TIME,
    Moment,
    find_date_orders,
    is_empty_time,
    read_time,
)

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.base.tables.table_file import TableFile

HEAD_ROWS: Final = 20_000
"""Number of rows in which two files are compared to choose their columns."""
SAMPLE_ROWS: Final = 600
"""Number of rows whose cells are examined."""
FIRST_CELLS: Final = 12
"""A test that none of these first cells passes is not tried on the rest."""
FITTING_SHARE: Final = 0.8
ODD_ROWS_MAX: Final = 2
"""Number of further rows that need not fit, such as totals."""
SPAN_DAYS_MAX: Final = 400
"""Numbers are taken for times, without a name that says so, only if they are this close together."""
_NOT_A_NUMBER: Final = re.compile(r"(?:[0-9]{1,3}\.){3}[0-9]{1,3}|[0-9]+[.,][0-9]*[1-9][0-9]*|.*[0-9]/[0-9]+/[0-9].*")
"""IP addresses, decimals and dates, which have only the characters of a telephone number."""
_ZERO_DECIMALS: Final = re.compile(r"(?<=[0-9])[.,]0+\Z")
"""A spreadsheet may add these to a telephone number, but they do not make one of the duration ``7.000000``."""
_DECIMAL: Final = re.compile(r"[0-9]{1,3}[.,][0-9]*[1-9][0-9]*")


class Sample:
    """The first rows of a call file.

    Attributes:
        head: name of an SQL table with the first HEAD_ROWS rows.
        is_whole: ``columns`` have the cells of all rows.
    """

    def __init__(self, db: DuckDBPyConnection, sheet: TableFile, head: str) -> None:
        """Read the first rows."""
        self.db = db
        self.sheet = sheet
        self.head = head
        db.execute(f"CREATE OR REPLACE TEMP TABLE {head} AS FROM {sheet.rows_sql()} LIMIT {HEAD_ROWS}")
        rows = db.execute(f"FROM {head} LIMIT {SAMPLE_ROWS}").fetchall()
        self.is_whole = len(rows) < SAMPLE_ROWS
        cells = [tuple((cell or "").strip() for cell in row) for row in rows]
        # Files that were joined repeat their header.
        cells = [row for row in cells if any(row) and row != sheet.names]
        self.size = len(cells)
        self.columns = [
            Column(self, name, f"c{place}", [row[place] for row in cells]) for place, name in enumerate(sheet.names)
        ]

    def distinct(self, expression: str, limit: int = DISTINCT_CELLS_MAX) -> list[str]:
        """Return the values that a text expression has in the whole file, the most frequent first."""
        rows = self.head if self.is_whole else self.sheet.rows_sql()
        query = f"""SELECT value FROM (SELECT {expression} AS value FROM {rows}) WHERE value <> ''
            GROUP BY value ORDER BY count(*) DESC, value LIMIT {limit}"""
        return [value for (value,) in self.db.execute(query).fetchall()]


class Column:
    """A column, or a date and a time of day from two columns.

    Attributes:
        sql: of its text.
        written_sql: of the text in the file, which differs if the column was rewritten.
        cells: those of the sample's rows, empty ones included.
        is_joined: it is made of two columns.
    """

    def __init__(self, sample: Sample, name: str, sql: str, cells: Sequence[str]) -> None:
        """Describe a column."""
        self.sample = sample
        self.name = name
        self.sql = self.written_sql = sql
        self.cells = cells
        self.filled = [cell for cell in cells if not is_no_value(cell)]
        self.is_joined = False

    def rewritten(self, sql: str, cells: Sequence[str]) -> Column:
        """Return this column with its cells in another spelling."""
        column = Column(self.sample, self.name, sql, cells)
        column.written_sql = self.written_sql
        return column

    def joined_with(self, clock: Column) -> Column:
        """Return the times that this column's dates and another one's times of day make."""
        cells = [f"{day} {time}" if time else "" for day, time in zip(self.cells, clock.cells, strict=True)]
        sql = f"(trim({self.sql}) || ' ' || nullif(trim({clock.sql}), ''))"
        joined = Column(self.sample, f"{self.name} and {clock.name}", sql, cells)
        joined.is_joined = True
        return joined

    def completed_by(self, other: Column) -> Column:
        """Return this column of times, with those of another in the rows that have none."""
        rows = zip(self.cells, other.cells, strict=True)
        cells = [spare if is_empty_time(cell) else cell for cell, spare in rows]
        is_empty = f"regexp_full_match(coalesce(trim({self.sql}), ''), '{NO_TIME}', 'i')"
        completed = Column(
            self.sample, self.name, f"(CASE WHEN {is_empty} THEN {other.sql} ELSE {self.sql} END)", cells
        )
        completed.filled = completed.filled or self.filled
        return completed

    def look_further(self) -> None:
        """Take cells from the whole file if the first rows have no values, as at night when nobody answers."""
        if not self.sample.is_whole and all(map(is_empty_time, self.filled)):
            self.filled = [cell for cell in self.sample.distinct(f"trim({self.sql})", SAMPLE_ROWS) if cell]

    def mostly(self, test: Callable[[str], object], cells: Sequence[str] | None = None) -> bool:
        """Return whether nearly all cells that have a value pass a test."""
        cells = self.filled if cells is None else cells
        if not any(map(test, cells[:FIRST_CELLS])):
            return False
        passed = sum(bool(test(cell)) for cell in cells)
        return passed >= FITTING_SHARE * len(cells) - ODD_ROWS_MAX and 2 * passed >= len(cells)

    @cached_property
    def values(self) -> set[str]:
        """Return the distinct cells."""
        return set(self.filled)

    # -- times -------------------------------------------------------------------------------------------------------

    @cached_property
    def time_cells(self) -> list[str]:
        """Return the cells that do not say that there is no time."""
        return [cell for cell in self.filled if not is_empty_time(cell)]

    @cached_property
    def date_order(self) -> str:
        """Return the order in which dates such as 10/12/26 are read; the file may set another."""
        is_numeric = find_date_orders(self.time_cells[:FIRST_CELLS])
        return next(iter(find_date_orders(self.time_cells)), DAY_FIRST) if is_numeric else DAY_FIRST

    def prefer_date_order(self, order: str) -> None:
        """Read the dates in a certain order, unless they do not fit it."""
        self.date_order = next(iter(find_date_orders(self.time_cells, order)), order)

    def read_time(self, cell: str) -> Moment | None:
        """Return the time in one of the cells."""
        return read_time(cell, self.date_order)

    @cached_property
    def is_time(self) -> bool:
        """Return whether the cells are times or dates."""
        return self.mostly(self.read_time, self.time_cells)

    def moments(self) -> list[Moment]:
        """Return the times in the cells."""
        return [moment for cell in self.time_cells if (moment := self.read_time(cell))]

    def times_ms(self) -> list[int | None]:
        """Return the time in each row."""
        return [moment.ms if (moment := self.read_time(cell)) else None for cell in self.cells]

    @cached_property
    def is_day(self) -> bool:
        """Return whether the cells are dates, at most with the midnight that a spreadsheet adds."""
        return self.is_time and all(moment.ms % DAY_MS == 0 for moment in self.moments())

    @property
    def is_written_day(self) -> bool:
        """Return whether the cells are dates, and not numbers such as 91030 that a spreadsheet may mean as one."""
        return self.is_day and not self.is_counted_time

    @cached_property
    def is_counted_time(self) -> bool:
        """Return whether the cells are numbers that could be times: Unix times or a spreadsheet's days."""
        return self.mostly(lambda cell: UNIX_TIME.fullmatch(cell) or DAY_NUMBER.fullmatch(cell), self.time_cells)

    @cached_property
    def is_evident_time(self) -> bool:
        """Return whether the cells are times, whatever the column's name is."""
        if not self.is_time:
            return False
        times = [moment.ms for moment in self.moments()]
        is_close = max(times) - min(times) <= SPAN_DAYS_MAX * DAY_MS
        return not self.is_counted_time or (is_close and not self.is_day)

    # -- numbers -----------------------------------------------------------------------------------------------------

    @cached_property
    def is_phone(self) -> bool:
        """Return whether the cells may be telephone numbers or extensions."""
        # A PBX writes a letter or a service code for calls to its own menus, which may be most of its calls.
        cells = [cell for cell in self.filled if len(cell) > 1 and cell[0] not in "*#"]
        return self.mostly(_may_be_dialled, cells) or self.long_number_share > 1 - FITTING_SHARE

    @cached_property
    def long_number_share(self) -> float:
        """Return the share of the cells that are telephone numbers, and longer than an extension."""
        long = (
            is_phone_number(cell)
            and sum(map(str.isdigit, _ZERO_DECIMALS.sub("", cell))) > EXTENSION_DIGITS_MAX
            and not _NOT_A_NUMBER.fullmatch(cell)
            for cell in self.filled
        )
        return sum(long) / max(len(self.filled), 1)

    @cached_property
    def is_counter(self) -> bool:
        """Return whether the cells number the rows."""
        numbers = [int(cell) for cell in self.filled if cell.isdecimal() and len(cell) < 20]
        steps = [after - before for before, after in pairwise(numbers)]
        is_sorted = all(step > 0 for step in steps) or all(step < 0 for step in steps)
        return len(steps) > ODD_ROWS_MAX and is_sorted and abs(median(steps)) < FIRST_CELLS

    @cached_property
    def duration_formats(self) -> list[DurationFormat]:
        """Return the formats in which the cells may be durations, the most likely first."""
        return find_duration_formats(self.filled, self.name)


def _may_be_dialled(cell: str) -> bool:
    return is_phone_number(cell) and not _DECIMAL.fullmatch(cell)
