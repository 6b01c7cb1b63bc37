"""Measures for how long final records have been waiting to reach their accounts.

Source: docs/operate/runbook.md, "Calls are stuck".
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from ledger.errors import LedgerError
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.carrier.service.chain_runner import ChainRunner

SAMPLE_S: Final = 15.0


class _Sample(NamedTuple):
    """A final height at which the chain had new records."""

    height: int
    time_ms: int


class AccountLag:
    """How long final records have been waiting for their accounts, counted from the service's start at the earliest."""

    def __init__(self, chains: Mapping[str, ChainRunner]) -> None:
        self._chains = chains
        self._unread: dict[str, deque[_Sample]] = {}
        self._final_records: dict[str, int] = {}

    @property
    def age_ms(self) -> int:
        """The wait of the oldest such record on any open chain; 0 if there is none."""
        times_ms = [samples[0].time_ms for name, samples in self._unread.items() if samples and name in self._chains]
        return steady_ms() - min(times_ms) if times_ms else 0

    async def run(self) -> None:
        """Compare the accounts with the final blocks at intervals, until cancelled."""
        while True:
            await asyncio.sleep(SAMPLE_S)
            for name, runner in list(self._chains.items()):
                await self._sample(name, runner)

    async def _sample(self, name: str, runner: ChainRunner) -> None:
        samples = self._unread.setdefault(name, deque())
        if runner.running is not None:
            node = runner.running.node
            # The first sample stands for what was final before the start.
            if node.counters.records_final != self._final_records.get(name):
                self._final_records[name] = node.counters.records_final
                samples.append(_Sample(node.engine.final.height, steady_ms()))
        if (follower := runner.settlement.follower) is None:
            return
        # A database that cannot be read has no calls in their accounts.
        with suppress(LedgerError):
            while samples and await asyncio.to_thread(follower.wait_until_synced, samples[0].height, 0):
                samples.popleft()
