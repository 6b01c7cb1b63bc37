"""Virtual time: a queue of scheduled actions, and the possibly wrong clocks of nodes."""

import heapq
from collections.abc import Callable
from itertools import count
from typing import Any

DRIFT_UNIT = 1_000
"""The drift of clocks is in thousandths. Real clocks drift much less, but that would have no effect in a short run."""


class TooManySteps(Exception):
    """Raised if a run has more actions than expected, probably because of an endless loop of messages."""


class SimClock:
    """Runs scheduled actions in order of their time.

    steps_max: number of actions after which TooManySteps is raised.

    Attributes:
        now_ms: the virtual time, in UTC milliseconds.
        steps: number of actions run.
    """

    def __init__(self, start_ms: int, *, steps_max: int = 1_000_000) -> None:
        self.now_ms = start_ms
        self.steps = 0
        self._steps_max = steps_max
        self._queue: list[tuple[int, int, Callable[..., Any], tuple[Any, ...]]] = []
        self._numbers = count()

    def call_at(self, time_ms: int, action: Callable[..., Any], *arguments: Any) -> None:
        """Schedule ``action(*arguments)`` at ``time_ms``, or now if that has passed."""
        heapq.heappush(self._queue, (max(time_ms, self.now_ms), next(self._numbers), action, arguments))

    def call_later(self, delay_ms: int, action: Callable[..., Any], *arguments: Any) -> None:
        """Schedule ``action(*arguments)`` after ``delay_ms``, which is not negative."""
        heapq.heappush(self._queue, (self.now_ms + delay_ms, next(self._numbers), action, arguments))

    def run_until(self, until_ms: int) -> None:
        """Run all actions before ``until_ms``, including newly scheduled ones. Raises TooManySteps."""
        plans = self._queue
        pop = heapq.heappop
        while plans and plans[0][0] < until_ms:
            self.now_ms, _, action, arguments = pop(plans)
            self.steps += 1
            if self.steps > self._steps_max:
                raise TooManySteps(f"more than {self._steps_max} steps")
            action(*arguments)
        self.now_ms = until_ms


class NodeClock:
    """The clock of a node, with an offset and a drift.

    Attributes:
        rate: drift in thousandths; positive if it is too fast.
        jump_ms: a further error of the wall clock, which the monotonic clock does not share.
    """

    def __init__(self, true: SimClock) -> None:
        self._true = true
        self._since_ms = true.now_ms
        self._offset_ms = 0
        self.rate = 0
        self.jump_ms = 0

    @property
    def offset_ms(self) -> int:
        """Return by how much this clock is ahead of the virtual time."""
        if not self.rate:
            return self._offset_ms
        return self._offset_ms + (self._true.now_ms - self._since_ms) * self.rate // DRIFT_UNIT

    @property
    def now_ms(self) -> int:
        """Return the time that this clock shows."""
        return self.steady_ms + self.jump_ms

    @property
    def steady_ms(self) -> int:
        """Return the time for timeouts, which no far jump changes."""
        return self._true.now_ms + self.offset_ms

    def adjust(self, step_ms: int, rate: int) -> None:
        """Set this clock forward or back by ``step_ms``, and set its drift."""
        self._offset_ms = self.offset_ms + step_ms
        self._since_ms = self._true.now_ms
        self.rate = rate

    def true_ms(self, shown_ms: int) -> int:
        """Return the virtual time at which this clock will show ``shown_ms``."""
        ahead_ms = shown_ms - self.now_ms
        if self.rate:
            ahead_ms = -(-ahead_ms * DRIFT_UNIT // (DRIFT_UNIT + self.rate))
        return self._true.now_ms + ahead_ms
