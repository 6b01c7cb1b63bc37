"""Counts the calls that have reached a chain's accounts, and finds since when others may be on their way.

Source: docs/operate/service.md, "Reconciliation".
"""

import asyncio

from ledger.errors import LedgerError
from ledgerd.agent.call_counts import read_call_counts
from ledgerd.agent.chain_agent import ChainAgent
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.service.chain_calls import DELIVERY_MS, SYNC_WAIT_S, ChainCalls
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.rating.periods import Days


async def count_chain(runner: ChainRunner, days: Days) -> ChainCalls:
    """Return what a chain has counted. While it cannot tell, all its calls are on their way."""
    running = runner.running
    follower = runner.settlement.follower
    name = runner.chain.name
    if running is None or (agent := running.agent) is None:
        return ChainCalls(name, (), (), pending_since_ms=0)
    backlog_since_ms = now_ms() - agent.oldest_age_ms - DELIVERY_MS if agent.backlog else None
    # A document that waits for the end of its call has no age.
    is_known = not agent.unjoined_document_count

    def count(height: int, unfinal_since_ms: int | None) -> ChainCalls:
        counts = read_call_counts(agent.vault, *days)
        if follower is None:
            return ChainCalls(name, counts, (), pending_since_ms=0)
        is_synced = follower.wait_until_synced(height, SYNC_WAIT_S)
        pending_since_ms = backlog_since_ms if is_known and is_synced else 0
        return ChainCalls(name, counts, follower.count_own_calls(days), pending_since_ms, unfinal_since_ms)

    try:
        is_final = backlog_since_ms is None or await _is_backlog_final(agent)
        # The height is read last, so that it includes the blocks of all records that were found to be final.
        return await asyncio.to_thread(count, running.node.engine.final.height, None if is_final else backlog_since_ms)
    except LedgerError:
        if runner.running is running and runner.settlement.follower is follower:
            raise
        return ChainCalls(name, (), (), pending_since_ms=0)


async def _is_backlog_final(agent: ChainAgent) -> bool:
    try:
        async with asyncio.timeout(SYNC_WAIT_S):
            return await agent.is_backlog_final()
    except TimeoutError:
        return False
