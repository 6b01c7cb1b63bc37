"""Compares this machine's clock with those of the peers: logs a warning, and suspends sealing if the skew is too large.

Slots follow the wall clock, so a node with a wrong clock would seal in slots of other producers. Correcting the clock
is the task of NTP.

Source: docs/operate/node.md, "The clock".
"""

from collections.abc import Sequence
from statistics import median_low
from typing import Any, Final

from ledgerd.base.runtime.repeated_log_events import Reminder

WARN_SLOT_DIVISOR: Final = 4
"""Log a warning if the skew exceeds a quarter of a slot, because blocks may arrive too late."""
SUSPEND_SLOT_DIVISOR: Final = 2
"""Suspend sealing if the skew exceeds half a slot: a block would be nearer to the slot of another producer."""
FAR_MS: Final = 30_000
"""Above this skew, sealing is suspended at once, because no message is delayed that long. After a block for a future
slot, the node could not seal another one until that slot has passed (rule V3 in docs/spec/consensus.md)."""
CHECK_MS: Final = 1_000
SKEW_DURATION_MIN_MS: Final = 10_000
"""A skew must last this long: a single message may have been delayed."""


class ClockMonitor:
    """Compares this machine's clock with those of peers, and decides whether sealing has to be suspended.

    slot_ms: length of a slot. log: has the methods ``warning`` and ``info``.
    is_off: whether sealing is suspended. It stays so until the skew is below the limit for warnings.
    """

    def __init__(self, slot_ms: int, log: Any) -> None:
        self.is_off = False
        self._allowed_ms = slot_ms // WARN_SLOT_DIVISOR
        self._refused_ms = slot_ms // SUSPEND_SLOT_DIVISOR
        self._log = log
        self._check_ms = 0
        self._since_ms: int | None = None
        self._far_since_ms: int | None = None
        self._reminder: Reminder | None = None

    def is_due(self, *, now_ms: int) -> bool:
        """Return whether the next comparison is due, also after the clock was set back."""
        return not self._check_ms - CHECK_MS <= now_ms < self._check_ms

    def is_in_sync(self, skews_ms: Sequence[int]) -> bool:
        """Return whether all clocks agree, and did at the last comparison."""
        was_in_sync = not self.is_off and self._since_ms is None and self._far_since_ms is None
        return was_in_sync and all(abs(skew_ms) <= self._allowed_ms for skew_ms in skews_ms)

    def check(self, skews_ms: Sequence[int], *, now_ms: int) -> None:
        """Compare this machine's clock with the peers': update ``is_off``, and log a warning if it stays wrong.

        skews_ms: by how much the peers' clocks are ahead, in ascending order.
        """
        # After the start in every turn, until two peers have reported: only then blocks may be sealed.
        self._check_ms = now_ms + (CHECK_MS if len(skews_ms) > 1 else 0)
        skew_ms = median_skew(skews_ms)
        self._update_is_off(skews_ms, now_ms)
        if skew_ms is None or abs(skew_ms) <= self._allowed_ms:
            if self._reminder is not None and skew_ms is not None:
                self._log.info("clock in sync again", skew_ms=skew_ms)
            self._since_ms = self._reminder = None
            return
        self._since_ms = _start_of_condition(self._since_ms, now_ms)
        if self._since_ms == now_ms:
            self._reminder = None
        if now_ms - self._since_ms < SKEW_DURATION_MIN_MS:
            return
        self._reminder = self._reminder or Reminder()
        if self._reminder.is_due(now_ms):
            self._log.warning(
                "clock skew too large",
                skew_ms=skew_ms,
                allowed_ms=self._allowed_ms,
                this_clock="behind its peers" if skew_ms > 0 else "ahead of its peers",
                hint="Run an NTP client (chrony, ntpd or systemd-timesyncd), and check that it is synchronised",
            )

    def _update_is_off(self, skews_ms: Sequence[int], now_ms: int) -> None:
        """Update ``is_off``; without reports it does not change."""
        if not skews_ms:
            return
        # Its own clock counts as well: with only two clocks it is unknown which one is wrong, and one must continue.
        off_ms = min(map(abs, _middle_numbers([*skews_ms, 0])))
        if off_ms <= self._allowed_ms:
            self.is_off = False
            self._far_since_ms = None
        elif off_ms > self._refused_ms:
            self._far_since_ms = _start_of_condition(self._far_since_ms, now_ms)
            self.is_off = self.is_off or off_ms > FAR_MS or now_ms - self._far_since_ms >= SKEW_DURATION_MIN_MS
        else:
            self._far_since_ms = None


def median_skew(skews_ms: Sequence[int]) -> int | None:
    """Return the median of the clock skews to all peers; None if no peer has reported."""
    return median_low(skews_ms) if skews_ms else None


def _middle_numbers(numbers: Sequence[int]) -> list[int]:
    """Return the middle one of the sorted numbers, or the two middle ones if their count is even."""
    ordered = sorted(numbers)
    return ordered[(len(ordered) - 1) // 2 : len(ordered) // 2 + 1]


def _start_of_condition(since_ms: int | None, now_ms: int) -> int:
    """Return when a condition began: ``since_ms``, or now if it is new or the clock was set back."""
    return now_ms if since_ms is None or now_ms < since_ms else since_ms
