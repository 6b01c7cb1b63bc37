"""Reads the counts of each stage of a carrier's service, and compares them.

Source: docs/operate/service.md, "Reconciliation".
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.agent.call_counts import CallCount, read_call_counts
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.assurance.reconciliation.call_flow import CallFlow, balance_calls
from ledgerd.carrier.billing.findings import Finding
from ledgerd.carrier.installation.reconciliation import ReconciledDay
from ledgerd.carrier.mediation.routed_calls.table import HOLD_MS
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.trunks.open_moves import MoveGroup
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_calls import PASSING_MS, SYNC_WAIT_S, ChainCalls
from ledgerd.carrier.service.chain_counts import count_chain
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.rating.periods import Days


class Balance(NamedTuple):
    """Where the received calls of some days are."""

    flow: CallFlow
    days: list[ReconciledDay]
    findings: list[Finding]
    """The calls that are in no account."""
    moves: list[MoveGroup]


async def read_balance(
    service: CarrierService, runners: list[ChainRunner], partner: str, days: Days, span_ms: tuple[int, int]
) -> Balance:
    """Return the balance of some days, with all older calls within a span that are held. Raises LedgerError."""
    time_ms = now_ms()
    from_ms, until_ms = span_ms
    # The stages are read in the order in which calls pass them, so that none is missed between two.
    moves = await _count_moves(service, partner, days[0] * DAY_MS, until_ms)
    before = set(await service.read_router(lambda router: read_call_counts(router.vault, *days)))
    chains = await asyncio.gather(*(count_chain(runner, days) for runner in runners))
    chains += [former for pair in zip(runners, chains, strict=True) for former in _count_former_chains(*pair, days)]
    flow = await service.read_router(partial(_read_flow, service, runners, days, from_ms // DAY_MS))
    changing = (set(flow.router) - before) | {count for count in flow.closed_letters if count.changed_ms >= time_ms}
    flow = flow._replace(
        chains=chains,
        changing=changing,
        closed_partners={partner for chain in service.closed.values() for partner in chain.partners},
        stored_chains={*service.chains, *service.closed},
        record_window_ms=max(service.record_windows().values(), default=HOLD_MS),
    )
    return Balance(flow, *balance_calls(flow), moves)


async def _count_moves(service: CarrierService, partner: str, from_ms: int, until_ms: int) -> list[MoveGroup]:
    """Return the open moves, after giving the new ones and those of a partner a chance to complete."""

    def count(router: Router) -> list[MoveGroup]:
        return router.store.moves.count(from_ms, until_ms)

    groups = await service.read_router(count)
    if not any(group.partner == partner or now_ms() - group.began_ms < PASSING_MS for group in groups):
        return groups
    service.moves_due.set()
    with suppress(TimeoutError):
        async with asyncio.timeout(SYNC_WAIT_S):
            await service.moves_checked.wait()
    return await service.read_router(count)


def _read_flow(
    service: CarrierService, runners: list[ChainRunner], days: Days, first_held_day: int, router: Router
) -> CallFlow:
    """Return the router's counts and the dead letters, without the counts of the chains. Blocks."""
    table = router.table
    adapters = router.adapters.by_kind
    dead = list(service.dead_calls.find(router.directory, adapters, table).open)
    closed_letters = list[CallCount]()
    for runner in runners:
        calls = service.dead_calls.find(runner.chain.spool, adapters, table)
        dead += calls.open
        closed = (count for count in calls.closed if days[0] <= count.day <= days[1])
        closed_letters += [count._replace(chain=runner.chain.name) for count in closed]
    counts, held, open_sides = router.store.held.count_by_day(days, first_held_day)
    return CallFlow(
        table=table,
        router=counts,
        changing=(),
        held=held,
        dead=dead,
        chains=(),
        days=days,
        counted_since_ms=router.store.held.counted_since_ms,
        now_ms=now_ms(),
        open_sides=open_sides,
        closed_letters=closed_letters,
    )


def _count_former_chains(runner: ChainRunner, counted: ChainCalls, days: Days) -> Iterator[ChainCalls]:
    """Yield what the former chains of a chain's accounts had counted. Their calls are settled with its own."""
    for move in runner.moves.values():
        counts = [count for count in map(CallCount._make, move.counts) if days[0] <= count.day <= days[1]]
        yield ChainCalls(move.chain, counts, (), counted.pending_since_ms, counted.unfinal_since_ms)
