"""Decides which column of a call file has the start, the called number, the status and so on.

A call file has a row for each call, but its header may be missing or in any language. So a column's cells must fit its
field. Among the columns that fit, a known name wins. Without one, the field goes to the column that agrees with the
others. ``CallFile`` supplies a sample of the rows, and ``talk_sources`` finds the durations afterwards.

Terms:

- A *field* is what a column can mean. A call has a ``start``, rings until its ``answer``, if there is one, and is
  charged from then to its ``end``. That duration is ``talk``. The call goes from ``caller`` to ``called``. The ``lrn``
  is the number by which it is routed if the called one has moved to another carrier.
- A field is *given* if the user has chosen its column. A column is *named* if it is given or its header suggests the
  field, and *free* while no field has taken it.
- A *day* is a column with only dates, and a *clock* one with only times of day. Joined, they make a time.
- The *labels* are ``call_id``, ``direction`` (inbound or outbound) and ``status`` (answered or not).
- A *trunk* is a connection to another carrier. A *PBX* is an office's exchange, with short *extension* numbers.

The constructor takes these steps, each among the columns that are still free:

1. Assign the named times, and then the named numbers.
2. Assign the missing times by their order within a call, and the missing numbers by their variety.
3. Assign the named labels.
4. Assign the missing labels by their values.

Example. A Finnish file has times under ``Aloitusaika``, ``Vastausaika`` and ``Lopetusaika``. The first and the last are
in every row, and the earlier of them is the start. ``Vastausaika`` follows it by seconds and precedes the third, so
these are the answer and the end. ``Soittaja`` has a few numbers of one office, and ``Kohde`` numbers all over the
world, so ``Kohde`` is the called number.

Invariants:

- A given column is reserved before step 1, so that no other field can guess it. Its field gets no other column.
- A field that step 2 or 4 assigns is listed in ``by_content``, so that the user can be asked about it.
- A missing field is not an error here. ``CallFile`` decides whether the file is usable.

Tests:

- tests/ledgerd/file_checks/calls/test_conventions.py has shuffled columns, with the example's headers or none.
- tests/ledgerd/file_checks/calls/test_call_file_formats.py has the formats of times and numbers.
- tests/ledgerd/file_checks/exports/test_answers_and_numbers.py has statuses, and rival columns of numbers.
"""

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
"""A call is assumed to be answered within this time, or not at all."""
ZONE_STEP_MS: Final = 900_000
"""Time zones differ by multiples of this."""
LONG_NUMBER_SHARE: Final = 0.3
"""A column without a known name has telephone numbers if this share of its cells is longer than an extension."""
LABELS_MAX: Final = 8
"""A column without a known name may name trunks if it has no more values than this."""
GROUP_COLUMNS_MAX: Final = 5
_UTC: Final = re.compile(r"\b(utc|gmt)\b")
_SETUP_NAME: Final = re.compile(r"\b(?:invite|setup|seiz|initiat|attempt)")
_BILLING_DATE_NAME: Final = re.compile(
    r"\b(?:invoice\w*|statement|due|paid|payment|export\w*|period|rechnung\w*|factur\w*)\b"
)
"""Matches the names of dates that belong to a bill or to the file, and not to a call."""
_WITHHELD: Final = re.compile(r"anonym\w*|restricted|private|unknown|unavailable|withheld|blocked", re.IGNORECASE)
_HOST_OR_NON_DIGIT: Final = re.compile(r"@.*|\D")
_IDENTIFIER: Final = re.compile(r"(?=.*[0-9])(?=.*[a-zA-Z@])\S{12,}")
"""Matches what may be a Call-ID: a long word with a digit, and with a letter or an @."""


def is_named_utc(column: Column) -> bool:
    """Return whether a column's name says that its times are in UTC."""
    return _UTC.search(split_column_name(column.name)) is not None


def typical_gap_ms(first: Column, second: Column) -> float | None:
    """Return by how much the times of ``second`` are usually later than those of ``first``; None if no row has both."""
    gaps = _gaps_ms(first, second)
    if not gaps:
        return None
    # Rows in which both times are equal say nothing about the order, so they count only if nearly all are like that.
    nonzero = [gap for gap in gaps if gap]
    return median(nonzero if len(nonzero) > len(gaps) / 5 else gaps)


def _gaps_ms(first: Column, second: Column) -> list[int]:
    """Return the time from one column to another in each row that has both."""
    rows = zip(first.times_ms(), second.times_ms(), strict=True)
    return [second_ms - first_ms for first_ms, second_ms in rows if first_ms and second_ms]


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

        Args:
            columns: all columns of the file, in its order.
            named: the indexes of each field's named columns, the most likely first.
            given: the fields whose columns the user has chosen.
            may_guess: whether to assign columns by their contents alone. It is false if the layout is known.
        """
        self._columns = columns
        self._given = set(given)
        self._named: dict[str, list[Column]] = {}
        for field, places in named.items():
            self._named[field] = [columns[place] for place in places]
        self._taken = {self._named[field][0] for field in self._given}
        self.chosen: dict[str, Column] = {}
        self.candidates: dict[str, list[Column]] = {}
        self.by_content: set[str] = set()
        self._assign_named_times()
        self._assign_named_numbers()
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
        """Give a field the first of its candidates, if there are any. The others stay free."""
        if is_by_content and field in self._given:
            return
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
            if field not in self._given:
                fitting = [column for column in fitting if not _is_billing_date(column)]
            if field != "start" and field not in self._given:
                fitting = [column for column in fitting if not column.is_day or len(column.filled) == 1]
            # A column in UTC is preferred, because its time zone need not be guessed.
            self._assign(field, sorted(fitting, key=lambda column: not is_named_utc(column)))
        self._complete_start()
        start = self.chosen.get("start")
        if start is not None and start.is_day:
            self._complete_day(start)
        # An empty column of answer times shows that no call was answered, unless a duration says otherwise.
        has_durations = any(column.values - {"0"} for column in self.named("talk"))
        if "answer" not in self.chosen and start is not None and not has_durations:
            self._assign("answer", (column for column in self.named("answer") if not column.time_cells))

    def _complete_start(self) -> None:
        """Date the calls without a start by the time of their INVITE. Teams gives only answered calls a start."""
        start = self.chosen.get("start") or (self._named["start"][0] if "start" in self._given else None)
        if start is None or start.is_day or (start.time_cells and not start.is_time):
            return
        if start.sample.is_whole and len(start.time_cells) == len(start.cells):
            return
        for setup in self.free():
            is_setup = _SETUP_NAME.search(split_column_name(setup.name)) and setup.is_time and not setup.is_day
            is_same_clock = is_setup and is_named_utc(setup) == is_named_utc(start) and _is_same_zone(setup, start)
            if is_same_clock:
                self._assign("start", [start.completed_by(setup), *self.candidates.get("start", ())[1:]])
                return

    def _complete_day(self, day: Column) -> None:
        """Find the times of day for a start that is only a date, or a better column for the start."""

        def is_clock(column: Column) -> bool:
            return not column.is_time and bool(column.time_cells) and day.joined_with(column).is_time

        clocks = [column for column in self.named("start_time") if is_clock(column)]
        full_times = [column for column in self.named("start") if column.is_time and not column.is_day]
        if full_times and not clocks and "start" not in self._given:
            self._assign("start", full_times)
            return
        if not clocks:
            unnamed = (column for column in self.free() if ":" in column.filled[0] and column not in self.named("talk"))
            # A duration such as 00:01:05 looks like a time of day, but is always shortly after midnight.
            clocks = sorted(filter(is_clock, unnamed), key=_is_mostly_below_an_hour)
        if not clocks:
            return
        self._taken.add(clocks[0])
        self.chosen["start"] = day.joined_with(clocks[0])
        # The one date also serves the clocks of the answer and the end.
        for field in ("answer", "end"):
            if field not in self.chosen and (later := [column for column in self.named(field) if is_clock(column)]):
                self._taken.add(later[0])
                self.chosen[field] = day.joined_with(later[0])

    def _assign_unnamed_times(self) -> None:
        """Find the start if no time is named, and then the answer and the end among the later times."""
        times = [column for column in self.free() if column.is_evident_time and not _is_billing_date(column)]
        # A number that could be a time, such as Asterisk's unique id, is only a last resort.
        if any(not column.is_counted_time for column in (*times, *self.chosen.values()) if column.is_time):
            times = [column for column in times if not column.is_counted_time]
        full_times = [column for column in times if not column.is_day]
        if times and "start" not in self._given and not any(field in self.chosen for field in CALL_TIMES):
            # Every call has a start, so it is the earliest of the times that all rows have, allowing for one odd row.
            fullest = max(full_times or times, key=lambda column: len(column.time_cells))
            in_all_rows = [column for column in full_times if len(column.time_cells) >= len(fullest.time_cells) - 1]
            starts = [column for column in in_all_rows if _is_same_zone(column, fullest)] or [fullest]
            starts.sort(key=lambda column: typical_gap_ms(fullest, column) or 0)
            self._assign("start", starts, is_by_content=True)
            if not full_times:
                self._complete_day(fullest)
                full_times = self._days_with_clocks(times)
        if "start" in self.chosen:
            remaining = [column for column in full_times if column not in self._taken]
            self._assign_later_times(self.chosen["start"], remaining)

    def _days_with_clocks(self, days: Sequence[Column]) -> list[Column]:
        """Return the times that are written as a date, followed by a column with the time of day."""
        times = []
        for day, clock in pairwise(self._columns):
            is_free = day in days and self._taken.isdisjoint((day, clock)) and bool(clock.filled)
            may_be_clock = is_free and ":" in clock.filled[0] and not clock.is_time
            if may_be_clock and (time := day.joined_with(clock)).is_time:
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
            # Prefer one that some rows lack, and then the latest: an earlier one is when the phone began to ring.
            self._assign("answer", sorted(answers, key=is_sparse)[::-1], is_by_content=True)
            later = later[later.index(self.chosen["answer"]) + 1 :]
        # Beside a duration, a further time may as well be when the row was written.
        if "end" not in self.chosen and not has_talk:
            self._assign("end", later[:1], is_by_content=True)

    # -- numbers -----------------------------------------------------------------------------------------------------

    def _assign_named_numbers(self) -> None:
        for field in ("lrn", "called", "caller"):
            if field == "called":
                for column in self.named(field):
                    column.look_further()
            fitting = [column for column in self.named(field) if column.is_phone]
            if field == "caller" and field in self._given:
                # Callers may have names, and some switches write a word for a withheld number.
                fitting += [column for column in self.named(field) if not all(map(_WITHHELD.fullmatch, column.values))]
            # Of two columns such as "destination" and "called", one may have only a prefix.
            best_share = max((column.long_number_share for column in fitting), default=0)
            with_full_numbers = [column for column in fitting if 2 * column.long_number_share >= best_share]
            self._assign(field, [*with_full_numbers, *fitting])

    def _assign_unnamed_numbers(self) -> None:
        """Find the called number if no named column has more than extensions; otherwise only add rivals for it."""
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
            # A PBX writes the caller's number twice. Under "src,clid,dst", clid is not the called number, even if
            # dst has only extensions.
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
            # The user is asked what the unknown words in a given column mean.
            return any(map(direction_of, column.values)) or ("direction" in self._given and bool(column.values))

        self._assign("call_id", filter(is_identifier, self.named("call_id")))
        self._assign("direction", filter(is_direction, self.named("direction")))
        is_status = partial(has_answer_status, is_named=True, is_given="status" in self._given)
        # Sippy's "result" is 0 for an answered call. Such a column is used only if there is no clearer one.
        self._assign("status", sorted(filter(is_status, self.named("status")), key=has_zero_for_success))

    def _assign_unnamed_labels(self) -> None:
        """Find the direction and the status among columns with few values, and the Call-ID among those with many."""
        labels = [column for column in self.free() if len(column.values) <= 2 * LABELS_MAX]
        # A few durations such as 200 and 486 look like SIP responses.
        labels = [column for column in labels if not (column in self.named("talk") and column.duration_formats)]
        if "direction" not in self.chosen:
            directions = (column for column in labels if column.mostly(direction_of) and len(column.values) > 1)
            self._assign("direction", directions, is_by_content=True)
        if "status" not in self.chosen:
            statuses = (column for column in labels if has_answer_status(column, is_named=False))
            self._assign("status", statuses, is_by_content=True)
        if "call_id" not in self.chosen:
            unique = (column for column in self.free() if len(column.values) >= FITTING_SHARE * len(column.filled))
            texts = (
                column for column in unique if not (self.is_suggested(column) or column.is_time or column.is_phone)
            )
            identifiers = (column for column in texts if column.mostly(_IDENTIFIER.fullmatch))
            self._assign("call_id", identifiers, is_by_content=True)

    def group_columns(self) -> list[Column]:
        """Return the columns that may say which trunk or account a call used, those named so first."""
        named = [*self.named("trunk"), *self.named("account")]
        labels = [
            column
            for column in self.free()
            if 1 < len(column.values) <= LABELS_MAX and not self.is_suggested(column) and not column.is_phone
        ]
        # A column that is constant in the sample may still vary further down the file.
        varying = (column for column in (*named, *labels) if len(column.values) > 1 or not column.sample.is_whole)
        return list(dict.fromkeys(column for column in varying if column.filled))[:GROUP_COLUMNS_MAX]


def have_same_numbers(first: Column, second: Column) -> bool:
    """Return whether most rows have the same number in two columns, however it is written."""
    # The last seven digits are the same with and without a country code.
    rows = zip(first.cells, second.cells, strict=True)
    equal_rows = sum(_digits_of(cell)[-7:] == _digits_of(other)[-7:] for cell, other in rows)
    return 2 * equal_rows > len(first.cells)


def _is_billing_date(column: Column) -> bool:
    return _BILLING_DATE_NAME.search(split_column_name(column.name)) is not None


def _digits_of(cell: str) -> str:
    """Return the digits of a number, which may be written as an address: ``sip:+442079460110@sbc.example``."""
    return _HOST_OR_NON_DIGIT.sub("", cell)


def _are_ringing_times(start: Column, time: Column) -> bool:
    """Return whether nearly all times of a column are as soon after the start as an answer is."""
    gaps = _gaps_ms(start, time)
    return sum(gap > RINGING_MS_MAX for gap in gaps) <= len(gaps) / 20


def _is_mostly_below_an_hour(column: Column) -> bool:
    return 2 * sum(cell.startswith(("0:", "00:")) for cell in column.filled) > len(column.filled)


def _variety(column: Column) -> int:
    """Return how many different beginnings the numbers of a column have, without their last four digits."""
    return len({_digits_of(cell)[:-4] for cell in column.values})


def _is_row_number(column: Column) -> bool:
    return column.is_counter and len(column.filled) > LABELS_MAX


def _is_same_zone(first: Column, second: Column) -> bool:
    """Return whether two columns have times of the same calls on the same clock."""
    return abs(typical_gap_ms(first, second) or 0) < 2 * ZONE_STEP_MS
