"""Finds out whether a file has the daily rhythm of its source, but at other times of day. No I/O.

Source: docs/connect/import.md, "Columns and profiles".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from math import sqrt
from typing import Final
from zoneinfo import ZoneInfo

from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.sources.gaps.empty_hours import DAY_HOURS, WEEK_DAYS

ROWS_MIN: Final = 200
FILE_HOURS_MIN: Final = 8
"""A shorter file shows only a part of the day. The source's other files must span more than a day."""
SHIFT_HOURS_MIN: Final = 2
"""Summer time alone moves the day of a switch that writes UTC by an hour."""
MISFIT_MIN: Final = 0.12
"""The share of a file's calls that must be at other times than the source's, besides chance."""
FIT_FACTOR: Final = 3
"""The shift must reduce that share so many times."""
_WORKING_DAYS: Final = WEEK_DAYS - 2


def find_shift(file: Mapping[int, int], source: Mapping[int, int], zone: str) -> int:
    """Return by how many hours a file's working day is later than its source's; 0 unless that is clear.

    file, source: their rows by hour since 1970. zone: in which both were read.
    """
    if len(file) < FILE_HOURS_MIN or max(source, default=0) - min(source, default=0) < DAY_HOURS:
        return 0
    own, usual = _by_time_of_day(file, zone), _by_time_of_day(source, zone)
    if (rows := min(sum(own), sum(usual))) < ROWS_MIN:
        return 0
    misfits = {shift: _misfit(own, usual, shift) for shift in range(1 - DAY_HOURS // 2, DAY_HOURS // 2 + 1)}
    best = min(misfits, key=misfits.__getitem__)
    is_clear = misfits[0] >= max(MISFIT_MIN + sqrt(DAY_HOURS / rows) / 2, FIT_FACTOR * misfits[best])
    return best if is_clear and abs(best) >= SHIFT_HOURS_MIN else 0


def _by_time_of_day(hours: Mapping[int, int], zone: str) -> list[int]:
    """Return the rows of working days by their hour on the switch's clock."""
    rows, clock = [0] * DAY_HOURS, ZoneInfo(zone)
    for hour, count in hours.items():
        local = datetime.fromtimestamp(hour * HOUR_MS // 1000, clock)
        rows[local.hour] += count if local.weekday() < _WORKING_DAYS else 0
    return rows


def _misfit(own: Sequence[int], usual: Sequence[int], shift: int) -> float:
    rows, usual_rows = sum(own), sum(usual)
    return sum(abs(own[(hour + shift) % DAY_HOURS] / rows - usual[hour] / usual_rows) for hour in range(DAY_HOURS)) / 2
