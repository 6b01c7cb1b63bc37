"""Alarms for the carrier's staff: suspected fraud, and calls that did not arrive as they were sent.

Source: docs/develop/api.md, "Call verification".
"""

from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

ALARMS_MAX: Final = 1_000

NOT_ARRIVED: Final = "call-not-arrived"
NOT_ANSWERED: Final = "call-not-answered"
LONGER: Final = "call-longer"
ALTERED: Final = "call-altered"
KINDS: Final = (NOT_ARRIVED, NOT_ANSWERED, LONGER, ALTERED)
"""Kinds of alarms whose counters exist from the start, as 0: Prometheus would miss the first alarm of a new counter."""


class Alarm(msgspec.Struct, frozen=True, omit_defaults=True):
    """An alarm about suspected fraud, or about a call that did not arrive as it was sent.

    Caller, callee and Call-IDs are personal data, for the carrier's own staff only.
    """

    kind: str
    at_ms: int
    member_id: str = ""
    """The other carrier."""
    route: str = ""
    """The trunk or carrier through which the proxy sent the call."""
    id: str = ""
    """The id with which the call was announced to the other carrier, in hex."""
    why: str = ""
    caller: str = ""
    callee: str = ""
    call_id: str = ""
    calls: tuple[str, ...] = ()
    """Call-IDs of example calls, oldest first."""

    def public_event(self) -> dict[str, str | int]:
        """Return the alarm as an event for the live stream, without personal data."""
        shown = {"member_id": self.member_id, "route": self.route, "id": self.id, "why": self.why}
        return {"event": self.kind, "at_ms": self.at_ms, **{name: value for name, value in shown.items() if value}}


class AlarmHistory:
    """The latest alarms, and how many of each kind there were since the start."""

    def __init__(self) -> None:
        self.newest: deque[Alarm] = deque(maxlen=ALARMS_MAX)
        self.counts: dict[str, int] = dict.fromkeys(KINDS, 0)
        self.listeners: list[Callable[[Alarm], object]] = []

    def add(self, alarm: Alarm) -> None:
        """Add an alarm and call all listeners."""
        self.newest.appendleft(alarm)
        self.counts[alarm.kind] = self.counts.get(alarm.kind, 0) + 1
        for listener in self.listeners:
            listener(alarm)
