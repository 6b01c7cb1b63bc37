"""Finds the record numbers that are missing within and between the files of a source. No I/O.

Source: docs/connect/import.md, "Missing record numbers".
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.cdr.files.file_summary import NumberRun, RecordNumbers

STEPS_MIN: Final = 10
CONSECUTIVE_SHARE: Final = 0.8
"""Numbers are plainly consecutive if this share of at least ``STEPS_MIN`` follows its predecessor in a file."""
PLAIN_RUN: Final = 100
"""They are too if so many follow each other anywhere, which a filter hardly leaves by chance."""
RINGING_MS: Final = 3 * MINUTE_MS
DISORDER_MS_MAX: Final = 6 * HOUR_MS
"""A switch numbers a call at its start or its end, so numbers and times differ in order by the longest call."""
RATE_FACTOR_MAX: Final = 20
"""A counter that advances so much faster than usual has jumped, or is another switch's."""
OPEN_COUNTERS_MAX: Final = 16


class NumberGap(NamedTuple):
    """Record numbers that no file has."""

    first: int
    last: int
    rows: int
    """Fewer than the numbers from ``first`` to ``last`` if only their count is known."""
    from_ms: int
    until_ms: int


class _Counter:
    """The files that one counter has numbered, until it began again."""

    def __init__(self, file: RecordNumbers) -> None:
        self.files = [file]
        self.first = file.runs[0].first
        self.last = file.runs[-1].last
        self.from_ms = file.from_ms
        self.until_ms = file.until_ms

    def is_continued_by(self, file: RecordNumbers, disorder_ms: int) -> bool:
        """Return whether a file that begins no earlier has later numbers, or those of the same time."""
        if file.runs[0].first > self.last:
            return file.until_ms + disorder_ms >= self.until_ms
        is_restart = file.runs[0].first <= self.first and file.from_ms > self.from_ms + disorder_ms
        return file.runs[-1].last >= self.first and file.from_ms <= self.until_ms + disorder_ms and not is_restart

    def add(self, file: RecordNumbers) -> None:
        self.files.append(file)
        self.first = min(self.first, file.runs[0].first)
        self.last = max(self.last, file.runs[-1].last)
        self.until_ms = max(self.until_ms, file.until_ms)

    def find_gaps(self, disorder_ms: int) -> Iterator[NumberGap]:
        """Yield its gaps, except those of calls that may be before its first file or after its last."""
        previous, *runs = sorted(run for file in self.files for run in file.runs)
        rows = sum(file.rows for file in self.files)
        span_ms = sum(f.until_ms - f.from_ms for f in self.files)
        for run in runs:
            missing = run.first - previous.last - 1
            elapsed_ms = run.first_ms - previous.last_ms
            is_plausible = missing * span_ms <= RATE_FACTOR_MAX * rows * (max(elapsed_ms, 0) + HOUR_MS)
            from_ms, until_ms = sorted((previous.last_ms, run.first_ms))
            is_inside = until_ms > self.from_ms + disorder_ms and from_ms < self.until_ms - disorder_ms
            if missing > 0 and elapsed_ms >= -disorder_ms and is_plausible and is_inside:
                yield NumberGap(previous.last + 1, run.first - 1, missing, from_ms, until_ms + 1)
            previous = run if run.last > previous.last else previous
        whole = [run for file in self.files for run in file.runs if not run.lacking]
        for run in {run for file in self.files for run in file.runs if run.lacking}:
            if (lacking := run.lacking - _count_within(run, whole)) > 0:
                yield NumberGap(run.first, run.last, lacking, run.first_ms, run.last_ms + 1)


def _count_within(outer: NumberRun, runs: Sequence[NumberRun]) -> int:
    return sum(max(min(run.last, outer.last) - max(run.first, outer.first) + 1, 0) for run in runs)


def _are_consecutive(files: Sequence[RecordNumbers]) -> bool:
    steps = sum(file.rows - 1 for file in files)
    breaks = sum(file.breaks for file in files)
    if steps >= STEPS_MIN and steps - breaks >= CONSECUTIVE_SHARE * steps:
        return True
    return any(run.last - run.first >= PLAIN_RUN and not run.lacking for file in files for run in file.runs)


def find_number_gaps(files: Sequence[RecordNumbers]) -> list[NumberGap]:
    """Return the gaps in one column of a source, by time. files: the earliest first."""
    if not _are_consecutive(files):
        return []
    disorder_ms = min(max(file.longest_ms for file in files) + RINGING_MS, DISORDER_MS_MAX)
    counters = list[_Counter]()
    for file in files:
        fitting = (each for each in counters[-OPEN_COUNTERS_MAX:] if each.is_continued_by(file, disorder_ms))
        if counter := min(fitting, key=lambda each: abs(file.runs[0].first - each.last), default=None):
            counter.add(file)
        else:
            counters.append(_Counter(file))
    return sorted((gap for each in counters for gap in each.find_gaps(disorder_ms)), key=lambda gap: gap.from_ms)
