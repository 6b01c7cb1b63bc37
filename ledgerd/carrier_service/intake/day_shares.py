"""Weighs empty hours by the share of a day's rows that they usually have. No I/O.

Shares do not depend on how busy a day is, so all working days can be compared, and so can all days of weekends.
Unanswered rows count too. This shows the gaps of a source that has too few answered calls on any one weekday.

Source: docs/connect/import.md, "Hours without calls".
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from math import log, sqrt
from statistics import median_high
from typing import Final

DAYS_MIN: Final = 3
CELL_ROWS_MIN: Final = 1
"""An hour that should have fewer rows says little about bursts."""
CHANCE_DEVIATIONS: Final = 2
"""The dispersion of a few days may be so many standard deviations too high by chance."""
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
        if len(self._days) < DAYS_MIN:
            return 0
        pairs = [(sum(day[time % len(day)] for time in times), sum(day)) for day in self._days]
        pairs = sorted(pairs, key=lambda pair: pair[0] / pair[1])[len(pairs) // DAYS_PER_GAP :]
        share = min(sum(part for part, _ in pairs) / sum(whole for _, whole in pairs), SHARE_MAX)
        if not share:
            return 0
        freedom = len(pairs) - 1
        dispersion = sum((part - share * whole) ** 2 / (share * (1 - share) * whole) for part, whole in pairs) / freedom
        dispersion = max(dispersion / (1 + CHANCE_DEVIATIONS * sqrt(2 / freedom)), self._hourly_dispersion)
        # A day may have more rows than usual because a file was sent twice.
        rows = min(rows, median_high(whole for _, whole in pairs))
        # The dispersion is about the number of rows in a burst, and each burst counts once.
        return -rows * log(1 - share) / max(dispersion, 1)

    @cached_property
    def _hourly_dispersion(self) -> float:
        """The dispersion that bursts cause. Many hours show it better than a few days do."""
        by_time = [sum(rows) for rows in zip(*self._days, strict=True)]
        total = sum(by_time)
        by_day = [
            [
                (rows - usual) ** 2 / usual
                for rows, of_time in zip(day, by_time, strict=True)
                if (usual := of_time * sum(day) / total) >= CELL_ROWS_MIN
            ]
            for day in self._days
        ]
        kept = sorted(by_day, key=sum)[: len(by_day) - len(by_day) // DAYS_PER_GAP]
        freedom = sum(map(len, kept)) * (1 - 1 / len(by_day)) - len(kept)
        return sum(map(sum, kept)) / max(freedom, 1)
