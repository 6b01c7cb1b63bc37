"""Finds the dead letters of the chains, which keep their partners and may be recorded long after a change of trunks.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

from collections.abc import Collection

from ledger.util.time_units import DAY_MS
from ledgerd.agent.call_counts import RETRIED
from ledgerd.carrier.mediation.router.trunk_changes import TrunkChange
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_runner import ChainRunner


class RetriedCalls:
    """The open dead letters, and when those of each day were last retried."""

    def __init__(self, service: CarrierService, runners: Collection[ChainRunner]) -> None:
        """Read them. Blocks; raises StoreError."""
        adapters = service.router.adapters.by_kind
        table = service.router.table
        found = [service.dead_calls.find(runner.chain.spool, adapters, table) for runner in runners]
        self._open = {(call.partner, call.time_ms) for calls in found for call in calls.open if call.is_routed}
        self._last_ms: dict[int, int] = {}
        for count in (count for calls in found for count in calls.closed if count.outcome == RETRIED):
            self._last_ms[count.day] = max(self._last_ms.get(count.day, 0), count.changed_ms)

    @property
    def days(self) -> frozenset[int]:
        """The days of the calls whose dead letters were retried."""
        return frozenset(self._last_ms)

    def may_follow(self, change: TrunkChange) -> bool:
        """Return whether a retry may still record a call that a change concerns."""
        return any(change.may_concern(partner, setup_ms) for partner, setup_ms in self._open)

    def last_ms(self, setup_ms: int) -> int:
        """Return the last time for the day of a call; 0 if none of its dead letters was retried."""
        return self._last_ms.get(setup_ms // DAY_MS, 0)

    def last_within_ms(self, change: TrunkChange) -> int:
        """Return the same for all days that a change may concern."""
        days = range(change.from_ms // DAY_MS, change.until_ms // DAY_MS + 1)
        return max((last_ms for day, last_ms in self._last_ms.items() if day in days), default=0)

    def days_since_ms(self, time_ms: int) -> list[int]:
        """Return the start of each day whose dead letters were retried since a time."""
        return [day * DAY_MS for day, last_ms in self._last_ms.items() if last_ms > time_ms]
