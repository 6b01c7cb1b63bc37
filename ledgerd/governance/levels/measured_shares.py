"""Finds the members that have lately stopped reporting a MOS or energy for many of their calls.

Source: docs/operate/service-levels.md, "Alarms".
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final

from ledgerd.base.schemas.levels import LevelWarning
from ledgerd.governance.levels.counting_loop import TrafficCounts
from ledgerd.governance.levels.results import format_share
from ledgerd.governance.levels.tally import Tally, add_columns, date_of

CALLS_MIN: Final = 20
"""Fewer calls say nothing about a share."""
RECENT_DAYS: Final = 3
COMPARED_DAYS: Final = 31


def find_collapses(traffic: Tally, today: int) -> Iterator[LevelWarning]:
    """Yield each member's measured shares that are below half of what they were on the days before."""
    members = defaultdict[str, defaultdict[int, list[list[int]]]](lambda: defaultdict(list))
    for month in traffic.months.values():
        for cell, columns in month.cells.items():
            if today - COMPARED_DAYS <= cell.day <= today:
                members[cell.member_id][cell.day].append(columns)
    for member_id, rows_by_day in sorted(members.items()):
        days = {day: TrafficCounts(*add_columns(rows)) for day, rows in rows_by_day.items()}
        with_mos = {day: (counts.mos_calls, counts.answered) for day, counts in days.items()}
        with_energy = {day: (counts.energy_records, counts.calls + counts.sessions) for day, counts in days.items()}
        for what, shares in (("answered calls with a MOS", with_mos), ("records with energy", with_energy)):
            if change := _collapse(shares, today):
                yield LevelWarning("", member_id, f"the share of {member_id}'s {what} has fallen {change}", "")


def _collapse(shares: Mapping[int, tuple[int, int]], today: int) -> str:
    """Return a collapse in words; empty if there is none. shares: the measured and all calls of each day."""
    # The period begins as late as possible, so that earlier calls do not hide a fresh collapse.
    for first in range(today, today - RECENT_DAYS, -1):
        measured, calls = add_columns([(0, 0), *(counts for day, counts in shares.items() if day >= first)])
        if calls >= CALLS_MIN:
            break
    measured_before, calls_before = add_columns([(0, 0), *(counts for day, counts in shares.items() if day < first)])
    was_measured = calls_before >= CALLS_MIN and 4 * measured_before >= calls_before
    if calls < CALLS_MIN or not was_measured or 2 * measured * calls_before >= measured_before * calls:
        return ""
    before = format_share(measured_before, calls_before)
    return f"from {before} to {format_share(measured, calls)} since {date_of(first)}"
