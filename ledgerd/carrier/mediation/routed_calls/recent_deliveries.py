"""Remembers how old the calls are that the router has just passed on. Its counts have only their day in UTC."""

from collections import deque
from collections.abc import Iterable
from typing import Final

from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall

RECENT_MS: Final = MINUTE_MS


class RecentDeliveries:
    """The earliest setup of the answered calls in each recent delivery. Only for the event loop's thread."""

    def __init__(self) -> None:
        self._deliveries = deque[tuple[int, int]]()

    def add(self, calls: Iterable[RoutedCall], now_ms: int) -> None:
        """Note a delivery."""
        while self._deliveries and self._deliveries[0][0] < now_ms - RECENT_MS:
            self._deliveries.popleft()
        self._deliveries.append((now_ms, min((call.setup_ms for call in calls if call.seconds), default=now_ms)))

    def has_call_before(self, until_ms: int, now_ms: int) -> bool:
        """Return whether a recently delivered call was set up before a time."""
        return any(setup_ms < until_ms and time_ms >= now_ms - RECENT_MS for time_ms, setup_ms in self._deliveries)
