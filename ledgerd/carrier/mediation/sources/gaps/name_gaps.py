"""Finds the files that are missing from a sequence of numbered or dated names. No I/O.

Source: docs/connect/import.md, "Missing files".
"""

import re
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from itertools import pairwise
from statistics import fmean
from typing import Final, NamedTuple

from ledgerd.carrier.mediation.sources.file_log import NAME_DATE
from ledgerd.carrier.mediation.sources.gaps.silent_days import WEEK_DAYS
from ledgerd.rating.periods import EPOCH

BREAK_HOURS_MAX: Final = 6
"""A longer gap may be a night or a day off."""
BUSY_ROWS: Final = 14
BUSY_DAY_ROWS: Final = 30
"""Some switches write no empty file. One is missing only if comparable files, or daily ones, all have so many rows."""
BURST_ROWS_MAX: Final = 8
_FIXED_HOLIDAYS: Final = frozenset({(1, 1), (5, 1), (12, 24), (12, 25), (12, 26), (12, 31)})
FILES_MIN: Final = 5
REGULAR_SHARE: Final = 0.7
"""A sequence is regular if this share of its files follows its predecessor by one step."""
JUMP_MIN: Final = 100
"""A counter that skips so many numbers, and more than it has files, has jumped or begun again."""
CALENDAR_NUMBER_MAX: Final = 59
"""Numbers of up to two digits, and up to this, may be days, hours, minutes or weeks, which advance without a file."""
COMPARED_WEEKS: Final = 4
COMPARED_MIN: Final = 2
_DAY_MINUTES: Final = 1440
_CLOCK_CHANGE_MONTHS: Final = frozenset({3, 4, 9, 10})
_CLOCK_CHANGE_HOURS: Final = range(4)
_SUNDAY: Final = 6
_DIGITS: Final = re.compile(r"[0-9]+")
_COMPRESSION: Final = re.compile(r"\.(gz|bz2|xz|zst|zip)\Z")
_TIME: Final = re.compile(r"(?:[-_T ][0-2][0-9](?![0-9]))?(?:[-_:.][0-5][0-9](?![0-9])){0,2}")
_DATE_DIGITS: Final = 8


class NamedFile(NamedTuple):
    """A file that has arrived."""

    name: str
    source: str = ""
    """Empty if it has no calls."""
    hours: range = range(0)
    """In which its calls were set up."""
    rows: int = 0
    is_empty: bool = False
    """It was written without any call."""


class NameGap(NamedTuple):
    """Consecutive files that are missing."""

    before: str
    after: str
    """With ``before``, the names on either side."""
    files: int
    source: str
    hours: range
    """In which their calls would have been set up."""
    rows: int
    """An estimate."""


class _Sequence:
    """The files whose names differ only in a number or a time.

    Attributes:
        places: the files, by the steps that they are from the first.
    """

    def __init__(self, files: Mapping[int, NamedFile], *, is_dated: bool) -> None:
        """files: by their numbers, or by their times in minutes."""
        values = sorted(files)
        is_padded = f"{values[-1]:03}" in files[values[-1]].name
        self._is_dated = is_dated
        self._is_calendar = values[-1] <= CALENDAR_NUMBER_MAX and not is_padded
        steps = [later - earlier for earlier, later in pairwise(values)]
        self._step = Counter(steps).most_common(1)[0][0] if is_dated else 1
        self.places = {0: files[values[0]]}
        self._values = {0: values[0]}
        place = 0
        for value, step in zip(values[1:], steps, strict=True):
            # A switch may write a file a little late.
            place += max(round(step / self._step), 1)
            self.places[place] = files[value]
            self._values[place] = value
        self._with_calls = [place for place, file in self.places.items() if file.hours]
        self._writes_empty_files = any(file.is_empty for file in files.values())
        self._fewest_rows = min((file.rows for file in files.values() if file.rows), default=1)
        regular = sum(abs(step - self._step) <= self._step // 5 for step in steps)
        # Numbers that tell switches apart are not in the order of time.
        spans = [self.places[place].hours for place in self._with_calls]
        in_order = sum(later.start >= earlier.stop - 1 - len(earlier) // 2 for earlier, later in pairwise(spans))
        self.is_regular = regular >= REGULAR_SHARE * len(steps) and 0 < in_order >= REGULAR_SHARE * (len(spans) - 1)

    def find_gaps(self) -> Iterator[NameGap]:
        """Yield the missing files, except those that the switch may have had no reason to write."""
        for last, following in pairwise(self.places):
            missing = range(last + 1, following)
            if not missing or (not self._is_dated and len(missing) > max(JUMP_MIN, len(self.places))):
                continue
            if not 0 < (index := bisect_left(self._with_calls, following)) < len(self._with_calls):
                continue
            earlier, later = (self.places[at] for at in self._with_calls[index - 1 : index + 1])
            if earlier.hours.start <= later.hours.start and (rows := self._count_rows(missing)):
                first_hour, last_hour = sorted((earlier.hours[-1], later.hours[0]))
                yield NameGap(
                    before=self.places[last].name,
                    after=self.places[following].name,
                    files=len(missing),
                    source=earlier.source,
                    hours=range(first_hour, last_hour + 1),
                    rows=rows,
                )

    def _count_rows(self, missing: range) -> int:
        """Return the rows that some missing files would have; 0 if none of them was to be expected."""
        if not self._is_dated:
            # A counter advances only with a file.
            is_expected = self._writes_empty_files or not self._is_calendar
            near = range(missing.start - 2, missing.stop + 2)
            rows_a_file = fmean(self.places[at].rows for at in near if at in self.places)
            return max(round(rows_a_file * len(missing)), 1) * is_expected
        first_minute = self._values[missing.start - 1] + self._step
        if _may_be_clock_change(first_minute, len(missing) * self._step):
            return 0
        minutes = len(missing) * self._step
        others = [self._compared_with(place, minutes) for place in missing]
        samples = [[self.places[at].rows if at in self.places else 0 for at in own] for own in others]
        if self._writes_empty_files:
            is_expected = any(2 * sum(at in self.places for at in own) >= len(own) for own in others)
        else:
            # A file is named after the beginning or the end of its time.
            days = range((first_minute - self._step) // _DAY_MINUTES, (first_minute + minutes - 1) // _DAY_MINUTES + 1)
            beside = [self.places[missing.start - 1].rows, self.places[missing.stop].rows]
            is_expected = all(map(self._are_busy, [beside, *samples])) and not any(map(_is_holiday, days))
        return max(round(sum(fmean(rows) for rows in samples if rows)), 1) * is_expected

    def _compared_with(self, place: int, gap_minutes: int) -> list[int]:
        """Return the places of the same time in other weeks, or on other days if the gap cannot be a day off."""
        weeks = self._same_time(place, WEEK_DAYS * _DAY_MINUTES, COMPARED_WEEKS)
        may_be_day_off = gap_minutes > 60 * BREAK_HOURS_MAX and not self._writes_empty_files
        is_enough = len(weeks) >= COMPARED_MIN or may_be_day_off
        return weeks if is_enough else self._same_time(place, _DAY_MINUTES, WEEK_DAYS)

    def _are_busy(self, rows: Sequence[int]) -> bool:
        """Return whether some files are all too large for a time like theirs to have no call by chance."""
        rows_min = BUSY_DAY_ROWS if self._step >= _DAY_MINUTES else BUSY_ROWS
        # The smallest file may be one burst of calls.
        burst = min(self._fewest_rows, BURST_ROWS_MAX) if self._fewest_rows < rows_min else 1
        return len(rows) >= COMPARED_MIN and min(rows) >= rows_min * burst

    def _same_time(self, place: int, minutes: int, count: int) -> list[int]:
        """Return the other places that are up to ``count`` times some minutes away, within the sequence."""
        distance = max(round(minutes / self._step), 1)
        end = next(reversed(self.places))
        return [at for times in range(-count, count + 1) if times and 0 <= (at := place + times * distance) <= end]


def _is_holiday(day: int) -> bool:
    """Return whether a day is a public holiday in many countries."""
    when = EPOCH + timedelta(day)
    return (when.month, when.day) in _FIXED_HOLIDAYS or (when - _easter_sunday(when.year)).days in {-2, 1}


def _easter_sunday(year: int) -> date:
    """Return the first Sunday after the ecclesiastical full moon of spring, for 1900 to 2199."""
    moon_days = (19 * (year % 19) + 24) % 30
    full_moon = date(year, 3, 21) + timedelta(moon_days - (moon_days >= 28))
    return full_moon + timedelta(WEEK_DAYS - full_moon.isoweekday() % WEEK_DAYS)


def _may_be_clock_change(minute: int, length: int) -> bool:
    """Return whether names in local time may lack some minutes because summer time began."""
    time = datetime.fromtimestamp(60 * minute, UTC)
    is_that_night = time.weekday() == _SUNDAY and time.hour in _CLOCK_CHANGE_HOURS
    return length == 60 and is_that_night and time.month in _CLOCK_CHANGE_MONTHS


def _read_name(name: str) -> Iterator[tuple[tuple[str, ...], int]]:
    """Yield each sequence that a name may belong to, with its number or its time in minutes."""
    name = _COMPRESSION.sub("", name).upper()
    if dated := NAME_DATE.search(name):
        time = _TIME.match(name, dated.end())
        end = time.end() if time else dated.end()
        digits = "".join(_DIGITS.findall(name[dated.start() : end]))
        name = f"{name[: dated.start()]}/{name[end:]}"
        with suppress(ValueError):
            if len(digits) >= _DATE_DIGITS:
                moment = datetime.fromisoformat(f"{digits[:_DATE_DIGITS]}T{digits[_DATE_DIGITS:]:0<4.4}Z")
                yield ("time", name), int(moment.timestamp()) // 60
    for number in _DIGITS.finditer(name):
        pattern = "counter", name[: number.start()], name[number.end() :]
        yield pattern, int(number[0])
        if dated:
            # The counter may begin again each day.
            yield (*pattern, dated[0]), int(number[0])


def find_name_gaps(files: Iterable[NamedFile]) -> list[NameGap]:
    """Return the gaps in all regular sequences, except those that a file with another name has filled."""
    groups = defaultdict[tuple[str, ...], dict[int, NamedFile]](dict)
    files = sorted(files, key=_last_hour)
    for file in files:
        for pattern, value in _read_name(file.name):
            # A counter that has begun again leaves its latest file.
            groups[pattern][value] = file
    sequences = [
        sequence
        for (kind, *_), own in groups.items()
        if len(own) >= FILES_MIN
        if (sequence := _Sequence(own, is_dated=kind == "time")).is_regular
    ]
    in_sequences = {file for sequence in sequences for file in sequence.places.values()}
    others = [file for file in files if file.hours and file not in in_sequences]
    gaps = {(gap.before, gap.after): gap for sequence in sequences for gap in sequence.find_gaps()}
    return sorted((gap for gap in gaps.values() if not _is_filled(gap, others)), key=lambda gap: gap.hours.start)


def _last_hour(file: NamedFile) -> int:
    return file.hours.stop


def _is_filled(gap: NameGap, others: Sequence[NamedFile]) -> bool:
    """Return whether some file of a gap's source spans most of its time, apart from the hours at its ends."""
    inner = gap.hours[1:-1] or gap.hours
    own = (file.hours for file in others if file.source == gap.source)
    return any(2 * (min(hours.stop, inner.stop) - max(hours.start, inner.start)) >= len(inner) for hours in own)
