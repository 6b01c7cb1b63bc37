"""Records a gap if a port for HEP or RADIUS was closed while calls may have been sent to it.

Source: docs/operate/sources.md, "Downtime".
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.agent.dead_letters.waiting_cdrs import call_in
from ledgerd.agent.sources.position_file import PositionFile
from ledgerd.agent.sources.source_gaps import SourceGap, SourceGaps
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.parsed_calls import SourceCall

DOWNTIME_MS_MAX: Final = 5 * MINUTE_MS
SAVE_INTERVAL_MS: Final = 20_000
WEEK_HOURS: Final = 7 * 24
WEEKS: Final = 4
"""How many earlier weeks show whether an hour is quiet."""
WINDOW_MARGIN_MS: Final = 30 * MINUTE_MS
"""By how much a recurring downtime may exceed the one that was confirmed."""
BACKLOG_WAIT_MS: Final = DAY_MS


class _Uptime(msgspec.Struct):
    since_ms: int
    until_ms: int
    """When the port was last known to be open."""
    busy_hours: set[int] = set()
    """Those with an answered call, counted from 1970."""


class RecurringDowntime:
    """The times of day at which a person has confirmed that a port misses no calls. Methods block."""

    def __init__(self, directory: Path, name: str) -> None:
        self._file = PositionFile(directory / f"{name}.windows.json", list[tuple[int, int]])

    def add(self, gap: SourceGap) -> None:
        """Accept downtime at the gap's time of day from now on. Raises OSError."""
        self._file.write([*(self._file.read() or ()), (gap.from_ms, gap.until_ms)])

    def covers(self, gap: SourceGap) -> bool:
        """Return whether a downtime lies within a confirmed one, on any day."""
        for from_ms, until_ms in self._file.read() or ():
            offset_ms = (gap.from_ms - from_ms + WINDOW_MARGIN_MS) % DAY_MS
            if gap.from_ms and offset_ms + gap.until_ms - gap.from_ms <= until_ms - from_ms + 2 * WINDOW_MARGIN_MS:
                return True
        return False


class DowntimeMonitor:
    """That of one port. Its file is small, and is written every few seconds at most."""

    def __init__(self, directory: Path, name: str, *, has_backlog: bool, clock: Callable[[], int] = now_ms) -> None:
        """has_backlog: the senders may keep their CDRs while the port is closed."""
        self.gaps = SourceGaps(directory, name)
        self._file = PositionFile(directory / f"{name}.uptime.json", _Uptime)
        self._recurring = RecurringDowntime(directory, name)
        self._has_backlog = has_backlog
        self._clock = clock
        self._uptime: _Uptime | None = None
        self._saved_ms = 0
        self._latest: SourceGap | None = None
        """The gap that a backlog may still close."""

    def note_open(self) -> None:
        """Note that the port is open. If the disk fails, the next call tries again."""
        time_ms = self._clock()
        with contextlib.suppress(OSError):
            uptime = self._uptime = self._uptime or self._file.read() or _Uptime(time_ms, time_ms)
            if time_ms - uptime.until_ms > DOWNTIME_MS_MAX:
                self._judge(uptime, time_ms)
            uptime.until_ms = time_ms
            if abs(time_ms - self._saved_ms) >= SAVE_INTERVAL_MS:
                oldest = time_ms // HOUR_MS - (WEEKS + 1) * WEEK_HOURS
                uptime.busy_hours = {hour for hour in uptime.busy_hours if hour >= oldest}
                self._file.write(uptime)
                self._saved_ms = time_ms

    def note_closed(self) -> None:
        """Save when the port was last open."""
        if self._uptime is not None:
            with contextlib.suppress(OSError):
                self._file.write(self._uptime)

    def note_stored(self, adapter: Adapter, found: Sequence[FoundDocument]) -> None:
        """Note the hours with answered calls, and close the latest gap if these CDRs are from its beginning."""
        time_ms = self._clock()
        gap = self._latest if self._latest and time_ms - self._latest.until_ms < BACKLOG_WAIT_MS else None
        if self._uptime is None or (gap is None and time_ms // HOUR_MS in self._uptime.busy_hours):
            return
        for call in _calls_in(adapter, found):
            if call.answer_ms:
                first_ms = max(call.answer_ms, call.end_ms - DAY_MS)
                self._uptime.busy_hours.update(range(first_ms // HOUR_MS, call.end_ms // HOUR_MS + 1))
            # Every sender repeats a request for some seconds, so the last CDRs of a downtime prove nothing.
            if gap is not None and gap.from_ms <= call.end_ms <= self._backlog_start_ms(gap):
                with contextlib.suppress(OSError):
                    self.gaps.remove([gap])
                    self._latest = gap = None

    def _backlog_start_ms(self, gap: SourceGap) -> int:
        """Return by when the oldest CDR of a whole backlog has ended: within an hour of the first usual traffic."""
        assert self._uptime is not None
        hours = _hours_of(gap.from_ms, gap.until_ms)
        first = next((hour for hour in hours if _was_busy(self._uptime, hour)), hours[0])
        start_ms = max(gap.from_ms, first * HOUR_MS)
        return start_ms + min(HOUR_MS, (gap.until_ms - start_ms) // 2)

    def _judge(self, uptime: _Uptime, time_ms: int) -> None:
        from_ms = uptime.until_ms
        hours = _hours_of(from_ms, time_ms)
        gap = SourceGap(f"its port was closed from {format_time(from_ms)}", time_ms, from_ms)
        has_earlier_week = uptime.since_ms <= from_ms - WEEK_HOURS * HOUR_MS and len(hours) <= WEEK_HOURS
        is_quiet = has_earlier_week and not any(_was_busy(uptime, hour) for hour in hours)
        if is_quiet or self._recurring.covers(gap):
            return
        self.gaps.add_gap(gap)
        self._latest = gap if self._has_backlog else None


def _hours_of(from_ms: int, until_ms: int) -> range:
    return range(from_ms // HOUR_MS, until_ms // HOUR_MS + 1)


def _was_busy(uptime: _Uptime, hour: int) -> bool:
    return any(hour - week * WEEK_HOURS in uptime.busy_hours for week in range(1, WEEKS + 1))


def _calls_in(adapter: Adapter, found: Sequence[FoundDocument]) -> Iterator[SourceCall]:
    for one in found:
        with contextlib.suppress(LedgerError):
            if (call := call_in(one.source or adapter.parse(one.document))) is not None:
                yield call
