"""Notices calls that arrive late, as in a daily file, so that their hours can be checked afterwards.

Calls from before yesterday that are also over ``RECENT_MS`` old are history, and raise no alarm.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.carrier.assurance.detectors.findings import AMOUNT, END, RECENT_MS, Calls

LATE_MS: Final = HOUR_MS
"""Until so long after its end, the ordinary checks cover an hour."""
GROWTH_FACTOR: Final = 1.25
PAUSE_MS: Final = 5 * MINUTE_MS
"""An hour that has grown by less is checked again only after this pause, so that a slow switch costs little."""
HOURS_PER_CHECK: Final = 24


class Hour(NamedTuple):
    """The attempts that ended in an hour, and their charges."""

    calls: int = 0
    units: int = 0


def count_hours(calls: Calls) -> dict[int, Hour]:
    """Return the hours that can still raise an alarm, by their end."""
    from_ms = min(calls.now_ms - RECENT_MS, calls.now_ms // DAY_MS * DAY_MS - DAY_MS) // HOUR_MS * HOUR_MS
    rows = calls.query(
        f"""SELECT {END} // {HOUR_MS}, count(*), sum({AMOUNT}) FROM call
        WHERE {END} >= {from_ms} AND start_ms < {calls.now_ms + DAY_MS} GROUP BY 1"""
    )
    return {(number + 1) * HOUR_MS: Hour(count, units) for number, count, units in rows}


class LateCalls:
    """Remembers each hour as it was when it was checked. After a start, all are checked once."""

    def __init__(self) -> None:
        self._checked: dict[int, Hour] = {}
        self._changed: dict[int, Hour] = {}
        self._checked_ms = 0

    @property
    def is_waiting(self) -> bool:
        """Whether some hour is yet to be checked."""
        return bool(self._changed)

    def note(self, hours: dict[int, Hour], now_ms: int) -> None:
        """Compare the result of ``count_hours`` with what was checked."""
        self._checked = {
            end_ms: hour if end_ms > now_ms - LATE_MS else self._checked.get(end_ms, Hour())
            for end_ms, hour in hours.items()
        }
        self._changed = {end_ms: hour for end_ms, hour in hours.items() if hour != self._checked[end_ms]}

    def find_due(self, now_ms: int) -> list[int]:
        """Return the ends of the hours to check now."""
        has_paused = abs(now_ms - self._checked_ms) >= PAUSE_MS
        due = (
            end_ms
            for end_ms, hour in self._changed.items()
            if has_paused
            or any(now > GROWTH_FACTOR * then for now, then in zip(hour, self._checked[end_ms], strict=True))
        )
        return sorted(due, reverse=True)[:HOURS_PER_CHECK]

    def note_checked(self, ends_ms: Collection[int], now_ms: int) -> None:
        """Note that some hours have been checked."""
        self._checked |= {end_ms: self._changed.pop(end_ms) for end_ms in ends_ms}
        if ends_ms and len(ends_ms) < HOURS_PER_CHECK:
            self._checked_ms = now_ms
