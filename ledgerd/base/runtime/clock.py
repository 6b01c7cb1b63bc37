"""The two clocks of a node: the wall clock for the slots of the chain, and a monotonic clock for timeouts.

If somebody sets the wall clock while the node runs, a timeout of three seconds must not become an hour.

Whatever is deleted or closed by its age goes by ``confirmed_ms``, because that cannot be undone after a wrong clock.

A carrier's service also reads the wall clock through ``STEP_GUARD``. Hundreds of its decisions depend on the date, from
expired tokens to monthly fees, so a far step is kept from all of them here, and not at each of them.

Read the time with ``now_ms``, and not with ``time.time``. Sealing a block asks
``SigningPermissions.is_time_confirmed``.
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

from ledger.texts import Command, Text

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
STEP_MS = 2_000
"""If the wall clock moves this much relative to the monotonic clock, it was set, or the machine was paused."""
_STEADY_OFFSET_MS = time.time_ns() // 1_000_000 - time.monotonic_ns() // 1_000_000


def parse_time_ms(text: str) -> int:
    """Parse a time such as ``2026-11-21T18:30Z`` or a date, by default in UTC. Raises ValueError."""
    moment = datetime.fromisoformat(text)
    return ((moment if moment.tzinfo else moment.replace(tzinfo=UTC)) - EPOCH) // timedelta(milliseconds=1)


def system_ms() -> int:
    """Return what the machine's clock shows, in UTC milliseconds."""
    return time.time_ns() // 1_000_000


class StepGuard:
    """Ignores a far forward step of the machine's clock, until the clock is back or the new time is confirmed.

    Meanwhile, the time continues from before the step by the monotonic clock. Any thread may use this.
    """

    def __init__(self) -> None:
        self.users = 0
        """The number of open ``guarding`` contexts. Without one, the machine's clock is used as it is."""
        self._lock = threading.RLock()
        self._step_max_ms = 0
        self._latest_ms = 0
        """The latest time that was accepted. A clock that was behind may return to it."""
        self._offset_ms = 0
        """The wall clock minus the monotonic clock, when the wall clock was last accepted."""
        self._is_holding = False

    @contextmanager
    def guarding(self, step_max_ms: int) -> Iterator[None]:
        """Accept the present time, and ignore steps of more than ``step_max_ms`` while the context is open."""
        with self._lock:
            self._step_max_ms = step_max_ms
            self._latest_ms = system_ms()
            self._offset_ms = self._latest_ms - steady_ms()
            self.users += 1
        try:
            yield
        finally:
            with self._lock:
                self.users -= 1

    def confirm(self, time_ms: int) -> None:
        """Accept a time that is known to have come."""
        with self._lock:
            self._latest_ms = max(self._latest_ms, time_ms)

    def now_ms(self) -> int:
        """Return the machine's time, or the time without the step that is being ignored."""
        with self._lock:
            shown_ms = system_ms()
            monotonic_ms = steady_ms()
            expected_ms = monotonic_ms + self._offset_ms
            self._latest_ms = max(self._latest_ms, expected_ms)
            self._is_holding = shown_ms - self._latest_ms > self._step_max_ms
            if self._is_holding:
                return expected_ms
            self._offset_ms = shown_ms - monotonic_ms
            return shown_ms

    @property
    def is_holding(self) -> bool:
        """Whether a step is being ignored."""
        if not self.users:
            return False
        with self._lock:
            self.now_ms()
            return self._is_holding


STEP_GUARD = StepGuard()


def now_ms() -> int:
    """Return the time of the wall clock in UTC milliseconds."""
    return STEP_GUARD.now_ms() if STEP_GUARD.users else system_ms()


def confirmed_ms(clock_ms: int, final_ms: int) -> int:
    """Return the time by which ages are judged: the earlier of a clock's time and the final block's time.

    It is 0 while a step of the clock is being ignored, so that nothing is old.
    """
    return 0 if STEP_GUARD.is_holding else min(clock_ms, final_ms)


def describe_held_clock() -> Text | None:
    """Return a hint for an error about a date, if the cause may be a step of the clock that is being ignored."""
    if not STEP_GUARD.is_holding:
        return None
    problem = f"The clock has jumped to {format_time(system_ms())}, and the service keeps the earlier time"
    remedy = Text(
        "If the clock is right, run ",
        Command("ledgerctl confirm-clock"),
        " with today's date",
        otherwise="Ask your operator to confirm the clock",
    )
    return Text(f"{problem}. ", remedy)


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
