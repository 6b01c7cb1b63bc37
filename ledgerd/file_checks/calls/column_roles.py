"""Assigns the columns of a call file to fields, such as ``start`` and ``called``.

A column's cells must fit its field. Among those that do, a known name wins; without one, the field goes to the column
that agrees with the others, as an answer lies between start and end. ``talk_sources`` deals with durations.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import pairwise
from statistics import median
from typing import Final

from ledgerd.base.tables.column_names import split_column_name
from ledgerd.file_checks.calls.call_labels import direction_of, has_answer_status, has_zero_for_success
from ledgerd.file_checks.calls.column_contents import FITTING_SHARE, Column

CALL_TIMES: Final = ("start", "answer", "end")
RINGING_MS_MAX: Final = 180_000
ZONE_STEP_MS: Final = 900_000
"""Time zones differ by multiples of this."""
LONG_NUMBER_SHARE: Final = 0.3
"""A column without a known name has telephone numbers if this share of its cells is longer than an extension."""
LABELS_MAX: Final = 8
"""A column without a known name may name trunks if it has no more values than this."""
GROUP_COLUMNS_MAX: Final = 5
_UTC: Final = re.compile(r"\b(utc|gmt)\b")
_IDENTIFIER: Final = re.compile(r"(?=.*[0-9])(?=.*[a-zA-Z@])\S{12,}")


def is_named_utc(column: Column) -> bool:
    """Return whether a column's name says that its times are in UTC."""
    return _UTC.search(split_column_name(column.name)) is not None


def typical_gap_ms(first: Column, second: Column) -> float | None:
    """Return by how much the times of one column are usually later than another's; None if no row has both."""
    gaps = [b - a for a, b in zip(first.times_ms(), second.times_ms(), strict=True) if a and b]
    return median([gap for gap in gaps if gap] if sum(map(bool, gaps)) > len(gaps) / 5 else gaps) if gaps else None


class ColumnRoles:
    """The columns of a call file by field.

    Attributes:
        chosen: the column for each field that has one.
        candidates: for some fields, all columns that fit, the most likely first.
        by_content: the fields whose column has no known name.
    """

    def __init__(
        self, columns: Sequence[Column], named: Mapping[str, list[int]], given: Iterable[str], *, may_guess: bool = True
    ) -> None:
        """Assign the columns.

        named: by field, those whose names suggest it. given: the fields that the user named. may_guess: also assign
        columns by their contents alone.
        """
        self._columns = columns
        self._given = set(given)
        self._named = {field: [columns[place] for place in places] for field, places in named.items()}
        self._taken = {self._named[field][0] for field in self._given}
        self.chosen: dict[str, Column] = {}
        self.candidates: dict[str, list[Column]] = {}
        self.by_content: set[str] = set()
        self._assign_named_times()
        self._assign_numbers()
        if may_guess:
            self._assign_unnamed_times()
            self._assign_unnamed_numbers()
        self._assign_named_labels()
        if may_guess:
            self._assign_unnamed_labels()

    def named(self, field: str) -> list[Column]:
        """Return the unassigned columns whose names suggest a field."""
        return [column for column in self._named.get(field, ()) if field in self._given or column not in self._taken]

    def named_columns(self, field: str) -> list[Column]:
        """Return all columns whose names suggest a field."""
        return self._named.get(field, [])

    def free(self) -> list[Column]:
        """Return the unassigned columns that have values."""
        return [column for column in self._columns if column.filled and column not in self._taken]

    def is_suggested(self, column: Column) -> bool:
        """Return whether a column's name suggests any field."""
        return any(column in columns for columns in self._named.values())

    def _assign(self, field: str, candidates: Iterable[Column], *, is_by_content: bool = False) -> None:
        if fitting := list(dict.fromkeys(candidates)):
            self.chosen[field] = fitting[0]
            self.candidates[field] = fitting
            self._taken.add(fitting[0])
            if is_by_content:
                self.by_content.add(field)

    # -- times -------------------------------------------------------------------------------------------------------

    def _assign_named_times(self) -> None:
        # "Answer time" also has a word that suggests the start, so the start is what the other two leave.
        for field in ("answer", "end", "start"):
            for column in self.named(field):
                column.look_further()
            fitting = [column for column in self.named(field) if column.is_time]
            if field != "start" and field not in self._given:
                fitting = [column for column in fitting if not column.is_day or len(column.filled) == 1]
            self._assign(field, sorted(fitting, key=lambda column: not is_named_utc(column)))
        start = self.chosen.get("start")
        if start is not None and start.is_day:
            self._complete_day(start)
        # An empty column of answer times shows that no call was answered, unless a duration says otherwise.
        has_durations = any(column.values - {"0"} for column in self.named("talk"))
        if "answer" not in self.chosen and start is not None and not has_durations:
            self._assign("answer", (column for column in self.named("answer") if not column.time_cells))

    def _complete_day(self, day: Column) -> None:
        """Find the times of day for a start that is only a date, or a better column for the start."""

        def is_clock(column: Column) -> bool:
            return not column.is_time and bool(column.time_cells) and day.joined_with(column).is_time

        clocks = [column for column in self.named("start_time") if is_clock(column)]
        whole = [column for column in self.named("start") if column.is_time and not column.is_day]
        if whole and not clocks and "start" not in self._given:
            self._assign("start", whole)
            return
        if not clocks:
            unnamed = (column for column in self.free() if ":" in column.filled[0] and column not in self.named("talk"))
            # A duration such as 00:01:05 looks like a time of day, but is always shortly after midnight.
            clocks = sorted(filter(is_clock, unnamed), key=_is_mostly_below_an_hour)
        if not clocks:
            return
        self._taken.add(clocks[0])
        self.chosen["start"] = day.joined_with(clocks[0])
        for field in ("answer", "end"):
            if field not in self.chosen and (later := [column for column in self.named(field) if is_clock(column)]):
                self._taken.add(later[0])
                self.chosen[field] = day.joined_with(later[0])

    def _assign_unnamed_times(self) -> None:
        times = [column for column in self.free() if column.is_evident_time]
        # A number that could be a time, such as Asterisk's unique id, is only a last resort.
        if any(not column.is_counted_time for column in (*times, *self.chosen.values()) if column.is_time):
            times = [column for column in times if not column.is_counted_time]
        whole = [column for column in times if not column.is_day]
        if times and not any(field in self.chosen for field in CALL_TIMES):
            fullest = max(whole or times, key=lambda column: len(column.time_cells))
            complete = [column for column in whole if len(column.time_cells) >= len(fullest.time_cells) - 1]
            near = [column for column in complete if _is_same_zone(column, fullest)] or [fullest]
            self._assign(
                "start", sorted(near, key=lambda other: typical_gap_ms(fullest, other) or 0), is_by_content=True
            )
            if not whole:
                self._complete_day(fullest)
                whole = self._days_with_clocks(times)
        if "start" in self.chosen:
            self._assign_later_times(self.chosen["start"], [column for column in whole if column not in self._taken])

    def _days_with_clocks(self, days: Sequence[Column]) -> list[Column]:
        """Return the times that are written as a date, followed by a column with the time of day."""
        times = []
        for day, clock in pairwise(self._columns):
            is_free = day in days and self._taken.isdisjoint((day, clock)) and bool(clock.filled)
            if is_free and ":" in clock.filled[0] and not clock.is_time and (time := day.joined_with(clock)).is_time:
                self._taken.add(clock)
                times.append(time)
        return times

    def _assign_later_times(self, start: Column, times: Sequence[Column]) -> None:
        """Take the times shortly after the start for the answer, and the next ones for the end."""
        gaps = {column: gap for column in times if (gap := typical_gap_ms(start, column) or 0) > 0}
        later = sorted((column for column in gaps if _is_same_zone(start, column)), key=lambda column: gaps[column])
        has_talk = any(column.duration_formats for column in self.named("talk"))
        end = self.chosen.get("end") or (later[-1] if len(later) > 1 else None)

        def is_sparse(column: Column) -> bool:
            return len(column.time_cells) < len(start.time_cells) - 1

        def may_be_answer(column: Column) -> bool:
            # The last time of a row is its end, unless it is missing in some rows, as an answer is.
            if end is None:
                return is_sparse(column)
            return (typical_gap_ms(column, end) or 0) > 1000 and _are_ringing_times(start, column)

        answers = [column for column in later if gaps[column] <= RINGING_MS_MAX and may_be_answer(column)]
        if "answer" not in self.chosen and answers:
            # An earlier one is when the phone began to ring.
            self._assign("answer", sorted(answers, key=is_sparse)[::-1], is_by_content=True)
            later = later[later.index(self.chosen["answer"]) + 1 :]
        # Beside a duration, a further time may as well be when the row was written.
        if "end" not in self.chosen and not has_talk:
            self._assign("end", later[:1], is_by_content=True)

    # -- numbers -----------------------------------------------------------------------------------------------------

    def _assign_numbers(self) -> None:
        for field in ("lrn", "called", "caller"):
            if field == "called":
                for column in self.named(field):
                    column.look_further()
            fitting = [column for column in self.named(field) if column.is_phone]
            # Of two columns such as "destination" and "called", one may have only a prefix.
            longest = max((column.long_number_share for column in fitting), default=0)
            fitting = [*(column for column in fitting if 2 * column.long_number_share >= longest), *fitting]
            self._assign(field, fitting)

    def _assign_unnamed_numbers(self) -> None:
        numbers = [
            column
            for column in self.free()
            if column.long_number_share >= LONG_NUMBER_SHARE
            and not (column.is_evident_time or column in self.named("talk") or column in self.named("call_id"))
        ]
        # Row numbers come last. Otherwise, calls go to more different places than they come from, and callers are
        # usually written first.
        numbers.sort(key=lambda column: (not _is_row_number(column), _variety(column), self._columns.index(column)))
        numbers.reverse()
        called = self.chosen.get("called")
        caller = self.chosen.get("caller")
        if called is not None and caller is not None:
            # A PBX writes the caller's number twice, the second time with a name.
            numbers = [column for column in numbers if not have_same_numbers(column, caller)]
        if "called" in self._given:
            return
        if called is None or (numbers and not called.long_number_share):
            self._assign("called", [*numbers, *self.candidates.get("called", ())], is_by_content=True)
        elif numbers:
            self.candidates["called"] += [column for column in numbers if column not in self.candidates["called"]]
        if "caller" not in self.chosen and "called" in self.by_content:
            others = (column for column in numbers if not have_same_numbers(column, self.chosen["called"]))
            self._assign("caller", (column for column in others if not _is_row_number(column)), is_by_content=True)

    def choose_called(self, column: Column) -> None:
        """Take another of the candidates for the called number."""
        if self.chosen.get("caller") is column:
            self.chosen["caller"] = self.chosen["called"]
        self.chosen["called"] = column

    # -- labels ------------------------------------------------------------------------------------------------------

    def _assign_named_labels(self) -> None:
        def is_identifier(column: Column) -> bool:
            return len(column.values) > len(column.filled) / LABELS_MAX

        def is_direction(column: Column) -> bool:
            return any(map(direction_of, column.values))

        self._assign("call_id", filter(is_identifier, self.named("call_id")))
        self._assign("direction", filter(is_direction, self.named("direction")))
        is_status = partial(has_answer_status, is_named=True, is_given="status" in self._given)
        self._assign("status", sorted(filter(is_status, self.named("status")), key=has_zero_for_success))

    def _assign_unnamed_labels(self) -> None:
        labels = [column for column in self.free() if len(column.values) <= 2 * LABELS_MAX]
        # A few durations such as 200 and 486 look like SIP responses.
        labels = [column for column in labels if not (column in self.named("talk") and column.duration_formats)]
        if "direction" not in self.chosen:
            directions = (column for column in labels if column.mostly(direction_of) and len(column.values) > 1)
            self._assign("direction", directions, is_by_content=True)
        if "status" not in self.chosen:
            self._assign("status", (c for c in labels if has_answer_status(c, is_named=False)), is_by_content=True)
        if "call_id" not in self.chosen:
            unique = (column for column in self.free() if len(column.values) >= FITTING_SHARE * len(column.filled))
            texts = (
                column for column in unique if not (self.is_suggested(column) or column.is_time or column.is_phone)
            )
            self._assign("call_id", (c for c in texts if c.mostly(_IDENTIFIER.fullmatch)), is_by_content=True)

    def group_columns(self) -> list[Column]:
        """Return the columns that may say which trunk or account a call used, those named so first."""
        named = [column for field in ("trunk", "account") for column in self.named(field)]
        labels = [
            column
            for column in self.free()
            if 1 < len(column.values) <= LABELS_MAX and not self.is_suggested(column) and not column.is_phone
        ]
        varying = (column for column in (*named, *labels) if len(column.values) > 1 or not column.sample.is_whole)
        return list(dict.fromkeys(column for column in varying if column.filled))[:GROUP_COLUMNS_MAX]


def have_same_numbers(first: Column, second: Column) -> bool:
    """Return whether most rows have the same number in two columns, however it is written."""
    pairs = [[re.sub(r"@.*|\D", "", cell)[-7:] for cell in row] for row in zip(first.cells, second.cells, strict=True)]
    return 2 * sum(a == b for a, b in pairs) > len(pairs)


def _are_ringing_times(start: Column, time: Column) -> bool:
    """Return whether nearly all times of a column are as soon after the start as an answer is."""
    gaps = [b - a for a, b in zip(start.times_ms(), time.times_ms(), strict=True) if a and b]
    return sum(gap > RINGING_MS_MAX for gap in gaps) <= len(gaps) / 20


def _is_mostly_below_an_hour(column: Column) -> bool:
    return 2 * sum(cell.startswith(("0:", "00:")) for cell in column.filled) > len(column.filled)


def _variety(column: Column) -> int:
    """Return how many different beginnings the numbers of a column have, without their last four digits."""
    return len({re.sub(r"@.*|\D", "", cell)[:-4] for cell in column.values})


def _is_row_number(column: Column) -> bool:
    return column.is_counter and len(column.filled) > LABELS_MAX


def _is_same_zone(first: Column, second: Column) -> bool:
    """Return whether two columns have times of the same calls on the same clock."""
    return abs(typical_gap_ms(first, second) or 0) < 2 * ZONE_STEP_MS
