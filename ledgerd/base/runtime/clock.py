"""The two clocks of a node: the wall clock for the slots of the chain, and a monotonic clock for timeouts.

If somebody sets the wall clock while the node runs, a timeout of three seconds must not become an hour.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
STEP_MS = 2_000
"""If the wall clock moves this much relative to the monotonic clock, it was set, or the machine was paused."""
_STEADY_OFFSET_MS = time.time_ns() // 1_000_000 - time.monotonic_ns() // 1_000_000


def parse_time_ms(text: str) -> int:
    """Parse a time such as ``2026-11-21T18:30Z`` or a date, by default in UTC. Raises ValueError."""
    moment = datetime.fromisoformat(text)
    return ((moment if moment.tzinfo else moment.replace(tzinfo=UTC)) - EPOCH) // timedelta(milliseconds=1)


def now_ms() -> int:
    """Return the time of the wall clock in UTC milliseconds."""
    return time.time_ns() // 1_000_000


def now_utc() -> datetime:
    """Return ``now_ms`` as a date and time. Unlike ``datetime.now``, this follows the virtual time of tests."""
    return EPOCH + timedelta(milliseconds=now_ms())


def format_time(time_ms: int) -> str:
    """Return a time as text, such as ``2026-11-21T18:30:00Z``."""
    return datetime.fromtimestamp(time_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def steady_ms() -> int:
    """Return the time of a monotonic clock in milliseconds, which was set to the wall clock at the program's start."""
    return time.monotonic_ns() // 1_000_000 + _STEADY_OFFSET_MS


class LedgerClock:
    """A clock that is set to the time that a node reports, and begins with this machine's time."""

    def __init__(self, *, wall_ms: Callable[[], int], steady_ms: Callable[[], int]) -> None:
        """Start with the time of the wall clock; ``steady_ms``: returns a time that only increases."""
        self._wall_ms = wall_ms
        self._steady_ms = steady_ms
        self._offset_ms = wall_ms() - steady_ms()
        self._confirmed_offset_ms: int | None = None
        """``wall_offset_ms`` when a node last reported its time."""

    @property
    def is_confirmed(self) -> bool:
        """Whether a node has reported its time since the start, and since the wall clock last stepped."""
        return self._confirmed_offset_ms is not None and not self.has_stepped_since(self._confirmed_offset_ms)

    def wall_offset_ms(self) -> int:
        """Return the wall clock minus the monotonic clock."""
        return self._wall_ms() - self._steady_ms()

    def has_stepped_since(self, offset_ms: int) -> bool:
        """Return whether the wall clock has stepped since ``wall_offset_ms`` returned ``offset_ms``."""
        return abs(self.wall_offset_ms() - offset_ms) >= STEP_MS

    def now_ms(self) -> int:
        """Return the time in UTC milliseconds."""
        return self._steady_ms() + self._offset_ms

    def set_to_node_time(self, node_ms: int) -> int:
        """Set this clock to the time that a node reported.

        Returns by how many milliseconds this clock was ahead; negative if it was behind.
        """
        wrong_ms = self.now_ms() - node_ms
        self._offset_ms -= wrong_ms
        self._confirmed_offset_ms = self.wall_offset_ms()
        return wrong_ms
