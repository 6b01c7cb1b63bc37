"""Weighs empty hours by the share of a day's rows that they usually have. No I/O.

Shares do not depend on how busy a day is, so all working days can be compared, and so can all days of weekends.
Unanswered rows count too. This shows the gaps of a source that has too few answered calls on any one weekday.

Source: docs/connect/import.md, "Hours without calls".
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from functools import cached_property
from itertools import compress
from math import log, sqrt
from statistics import median_high
from typing import Final

DAYS_MIN: Final = 3
CELL_ROWS_MIN: Final = 1
"""An hour that should have fewer rows says little about bursts."""
CHANCE_DEVIATIONS: Final = 2
"""The dispersion of a few days may be so many standard deviations too high by chance."""
RATE_FACTOR: Final = 2
TIMES_MIN: Final = 8
"""Bursts are measured at the times of day with up to that many times the rate, and at no fewer than these."""
SHARE_MAX: Final = 0.9
DAYS_PER_GAP: Final = 7
"""One in so many of the other days may have a gap too, so those that fit least are left out."""


class DayShares:
    """How a source's rows are spread over the hours of similar days."""

    def __init__(self, days: Sequence[Sequence[int]]) -> None:
        """days: the rows in each hour of each day."""
        self._days = [day for day in days if any(day)]

    def evidence(self, times: range, rows: int) -> float:
        """Return the evidence that some times of a day are not empty by chance, if the others have so many rows."""
        parts = [sum(day[time % len(day)] for time in times) for day in self._days]
        return self.evidence_of(parts, rows, hours=len(times))

    def evidence_of(self, parts: Sequence[float], rows: int, *, hours: float) -> float:
        """Do the same as ``evidence`` for a time of any length. parts: the rows that each of the days has in it."""
        if len(self._days) < DAYS_MIN:
            return 0
        pairs = list(zip(parts, map(sum, self._days), strict=True))
        pairs = sorted(pairs, key=lambda pair: pair[0] / pair[1])[len(pairs) // DAYS_PER_GAP :]
        share = min(sum(part for part, _ in pairs) / sum(whole for _, whole in pairs), SHARE_MAX)
        if not share:
            return 0
        freedom = len(pairs) - 1
        dispersion = sum((part - share * whole) ** 2 / (share * (1 - share) * whole) for part, whole in pairs) / freedom
        dispersion = max(dispersion / (1 + CHANCE_DEVIATIONS * sqrt(2 / freedom)), self.burst_size(max(parts) / hours))
        # A day may have more rows than usual because a file was sent twice.
        rows = min(rows, median_high(whole for _, whole in pairs))
        # The dispersion is about the number of rows in a burst, and each burst counts once.
        return -rows * log(1 - share) / dispersion

    def burst_size(self, hourly_rows: float) -> float:
        """Return about how many rows come together at a rate, by the dispersion of the hours that are not far busier.

        Many hours show it better than a few days do. Busier hours also vary for other reasons than bursts.
        """
        rates, dispersions = self._dispersions
        count = min(max(bisect_right(rates, RATE_FACTOR * hourly_rows), TIMES_MIN), len(rates))
        return max(dispersions[count - 1], 1) if count else 1

    @cached_property
    def _dispersions(self) -> tuple[list[float], list[float]]:
        """The average rows at each time of day, the fewest first, and the dispersion of all times up to each."""
        if (count := len(self._days)) < DAYS_MIN:
            return [], []
        by_time = [sum(rows) for rows in zip(*self._days, strict=True)]
        times = sorted(compress(range(len(by_time)), by_time), key=by_time.__getitem__)
        total, by_day = sum(by_time), list[list[tuple[float, bool]]]()
        for day in self._days:
            level = sum(day) / total
            cells = ((day[time], by_time[time] * level) for time in times)
            by_day.append(
                [((n - usual) ** 2 / usual, True) if usual >= CELL_ROWS_MIN else (0, False) for n, usual in cells]
            )
        kept = sorted(by_day, key=lambda day: sum(square for square, _ in day))[: count - count // DAYS_PER_GAP]
        # Each time of day, and each day, has used up a degree of freedom.
        free = (1 - 1 / count) * (1 - 1 / max(len(times), 2))
        rates, dispersions, squares, cell_count = list[float](), list[float](), 0.0, 0
        for time, column in zip(times, zip(*kept, strict=True), strict=True):
            if counted := [square for square, counts in column if counts]:
                squares, cell_count = squares + sum(counted), cell_count + len(counted)
                rates.append(by_time[time] / count)
                dispersions.append(squares / (cell_count * free))
        return rates, dispersions
