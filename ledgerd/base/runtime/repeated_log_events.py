"""Limits how often a lasting problem, such as a full disk, is logged: at once, and then at growing intervals.

The code that detects the problem logs it each time, and repetitions are dropped here. All other events are logged.

Source: docs/reference/messages.md, "Logs".
"""

import re
from collections import OrderedDict
from collections.abc import Callable, MutableMapping
from dataclasses import dataclass, field
from typing import Any, Final

import structlog

from ledger.util.caches import drop_oldest
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import steady_ms

REPEATED_EVENTS: Final = frozenset(
    {
        "access denied",
        # The node's
        "repair of a damaged file failed, trying again",
        "repair waits for other nodes",
        "decision: submission failed",
        "disk full, transactions refused",
        "disk full, waiting for free space",
        "evidence: submission failed",
        "peer connection failed",
        "no peer sends a snapshot",
        "archiving failed, old blocks are kept",
        "archive unreadable: peers get no archived blocks",
        "statistics: update failed",
        "scrub failed",
        "record table: update failed",
        "user lookups: limit reached",
        "number status: limit reached",
        "STIR certificate rejected",
        "number status: lookup failed, call not denied",
        "a second node uses this node's key",
        # The agent's
        "dead letters: retry failed",
        "delivery failed, records kept",
        "building records failed",
        "spool: saving the cursor failed",
        "outbox: access failed",
        "delivery too early, records kept",
        "spool: deleting delivered CDRs failed",
        # Of ledger-settle
        "settlement: reading calls failed",
        "no agreement found",
        "agreement incomplete",
        "calls without prices",
    }
)
"""Log events that are repeated as long as a problem lasts."""
PLACES: Final = ("address", "node", "member_id")
"""Fields with an address or member. A problem is logged separately for each address and member."""
REASONS: Final = ("error", "reason", "why")
"""Fields with the reason of a problem. A new reason is logged at once, unless only numbers in it have changed."""
FIRST_INTERVAL_MS: Final = 60_000
INTERVAL_MS_MAX: Final = HOUR_MS
RESOLVED_AFTER_MS: Final = 600_000
"""A problem that did not occur for this long, which is longer than any retry interval, has ended."""
TRACKED_EVENTS_MAX: Final = 1_024
_FIGURES: Final = re.compile(r"\d+")


class Reminder:
    """Decides when to log a lasting problem: at once, then after one minute, two, four, and so on up to an hour."""

    def __init__(self) -> None:
        self._told_ms: int | None = None
        self._distance_ms = FIRST_INTERVAL_MS

    def is_due(self, now_ms: int) -> bool:
        """Return whether to log the problem now; if so, a longer interval begins. True if the clock was set back."""
        if self._told_ms is not None:
            if self._told_ms <= now_ms < self._told_ms + self._distance_ms:
                return False
            self._distance_ms = min(2 * self._distance_ms, INTERVAL_MS_MAX)
        self._told_ms = now_ms
        return True


@dataclass(slots=True)
class _RepeatedEvent:
    """When a problem last occurred, and how many events were dropped since it was logged."""

    at_ms: int
    reminder: Reminder = field(default_factory=Reminder)
    left_out: int = 0


class RepeatFilter:
    """A processor for structlog that drops events which were logged a short while ago."""

    def __init__(self, clock: Callable[[], int] = steady_ms) -> None:
        self._clock = clock
        self._met: OrderedDict[tuple[str, ...], _RepeatedEvent] = OrderedDict()

    def __call__(self, _logger: Any, _method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        """Return the event, with the number of dropped repetitions. Raises DropEvent for a repetition."""
        if event.get("event") not in REPEATED_EVENTS:
            return event
        places = (str(event.get(name, "")) for name in PLACES)
        reasons = (_FIGURES.sub("", str(event.get(name, ""))) for name in REASONS)
        key = (event["event"], *places, *reasons)
        now_ms = self._clock()
        met = self._met.pop(key, None)
        if met is None or now_ms - met.at_ms >= RESOLVED_AFTER_MS:
            met = _RepeatedEvent(now_ms)
        self._met[key] = met
        met.at_ms = now_ms
        drop_oldest(self._met, TRACKED_EVENTS_MAX)
        if not met.reminder.is_due(now_ms):
            met.left_out += 1
            raise structlog.DropEvent
        if met.left_out:
            event["left_out"] = met.left_out
            met.left_out = 0
        return event
