"""Measures for how long final records have been waiting to reach their accounts.

Source: docs/operate/runbook.md, "Calls are stuck".
"""

import asyncio
from collections import deque
from collections.abc import Mapping
from typing import Final, NamedTuple

from ledger.errors import LedgerError
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.carrier.service.chain_runner import ChainRunner

SAMPLE_S: Final = 15.0


class _Sample(NamedTuple):
    """A final height at which the chain had new records."""

    height: int
    time_ms: int


class _ChainLag:
    """The final heights of one chain that its accounts have not reached."""

    def __init__(self, runner: ChainRunner) -> None:
        self.unread: deque[_Sample] = deque()
        self._runner = runner
        self._final_records: int | None = None

    async def update(self) -> None:
        """Note any new final records, and forget those that are in their accounts."""
        if (running := self._runner.running) is not None:
            height = running.node.engine.final.height
            final_records = running.node.counters.records_final
            # The first sample stands for what was final before the start.
            if height and final_records != self._final_records:
                self._final_records = final_records
                self.unread.append(_Sample(height, steady_ms()))
        while self.unread:
            if not await asyncio.to_thread(self._is_read, self.unread[0].height):
                return
            self.unread.popleft()

    def _is_read(self, height: int) -> bool:
        import duckdb

        follower = self._runner.settlement.follower
        try:
            return follower is not None and follower.wait_until_synced(height, 0)
        except LedgerError, duckdb.Error:
            # The database is damaged, or has just been closed.
            return False


class AccountLag:
    """How long final records have been waiting for their accounts, counted from the service's start at the earliest."""

    def __init__(self, chains: Mapping[str, ChainRunner]) -> None:
        self._chains = chains
        # Not by name, because a successor takes the name of its closed chain.
        self._lags: dict[ChainRunner, _ChainLag] = {}

    @property
    def age_ms(self) -> int:
        """The wait of the oldest such record on any open chain; 0 if there is none."""
        times_ms = [lag.unread[0].time_ms for lag in self._lags.values() if lag.unread]
        return steady_ms() - min(times_ms) if times_ms else 0

    async def run(self) -> None:
        """Compare the accounts with the final blocks at intervals, until cancelled."""
        while True:
            await asyncio.sleep(SAMPLE_S)
            self._lags = {runner: self._lags.get(runner) or _ChainLag(runner) for runner in self._chains.values()}
            for lag in self._lags.values():
                await lag.update()
