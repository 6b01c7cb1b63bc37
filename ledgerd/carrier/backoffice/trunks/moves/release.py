"""Begins to move the calls of one partner's account to the accounts that the present trunks give them.

Source: docs/settle/balances.md, "Correct your trunks".
"""

import asyncio
from collections import Counter
from contextlib import ExitStack
from typing import Final

from ledger.util.time_units import DAY_MS
from ledgerd.agent.call_counts import read_call_counts
from ledgerd.agent.chain_agent import ChainAgent
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.backoffice.trunks.moves.account_sides import AccountSides
from ledgerd.carrier.backoffice.trunks.moves.passing_on import NewPartners
from ledgerd.carrier.backoffice.trunks.moves.plan import MovePlan
from ledgerd.carrier.billing.accounts.former_vaults import vaults_of
from ledgerd.carrier.billing.formats.account_parts import CorrectionKind
from ledgerd.carrier.installation.activity import ACTOR, record_activity
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import TO_PARTNER, Release
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_counts import count_chain
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.destinations import destinations_of

SEARCH_S: Final = 5.0
"""How long to wait for accounts that are receiving calls or reading them again."""
POLL_S: Final = 0.2


async def release_calls(
    service: CarrierService, runner: ChainRunner, agent: ChainAgent, release: Release
) -> Counter[str]:
    """Open the moves of some calls, and count the calls by their fate and their new partner. Raises LedgerError."""
    async with service.moves_lock:
        sides = await _search_accounts(service, release)
        async with service.paused_router() as router:
            finder, plan = await _plan_moves(service, router, runner, agent, release, sides)
            receivers = Counter(
                move.new_partner for move in plan.moves if move.new_partner not in {"", release.partner}
            )
            counts = Counter[str]({TO_PARTNER + partner: calls for partner, calls in receivers.items()})
            counts.update(plan.fates.elements())
            if release.is_preview:
                return counts
            if plan.moves and runner.chain.is_carriers_own:
                service.move_gate.close()
            await asyncio.to_thread(_store_plan, router, plan)
            await router.reroute(finder.held, finder.recovered)
        service.moves_due.set()
        await asyncio.to_thread(
            sides.correct, CorrectionKind.WITHDRAW, plan.taken_back, reason=release.reason, actor=release.actor
        )
    if changed := plan.fates.total() - plan.fates["unchanged"]:
        passed_on = "".join(f", {calls:,} passed on to {partner}" for partner, calls in sorted(receivers.items()))
        text = f"Applied the trunks to {format_count(changed, 'earlier call')}{passed_on}: {release.reason}"
        # The request is the service's own, and this task has its own copy of the variable.
        ACTOR.set(release.actor or ACTOR.get())
        await asyncio.to_thread(record_activity, service.carrier, "trunks", text, release.partner)
    return counts


async def _plan_moves(
    service: CarrierService,
    router: Router,
    runner: ChainRunner,
    agent: ChainAgent,
    release: Release,
    sides: AccountSides,
) -> tuple[NewPartners, MovePlan]:
    """Find the partners that the present trunks give the calls, and what must change for that. Stores nothing."""
    carrier = service.carrier
    # A chain that is still starting gets its calls later, so it must not change where they go.
    chains = [chain._replace(is_ready=True) for chain in service.chain_facts()]
    with ExitStack() as stack:
        vaults = await asyncio.to_thread(stack.enter_context, vaults_of(runner, agent.vault, release.partner))
        finder = await asyncio.to_thread(
            NewPartners,
            router,
            runner.chain.name,
            agent,
            release,
            windows_ms=service.record_windows(),
            destinations=destinations_of(chains, carrier.name, carrier.settings.other_calls),
            vaults=vaults,
        )
        return finder, await asyncio.to_thread(MovePlan, finder, sides)


def _store_plan(router: Router, plan: MovePlan) -> None:
    """Open the moves, and note which partners no longer have each call, or have it again. Blocks."""
    # First, so that a crash at any later point stops the signatures until the move is complete.
    router.store.moves.save(plan.moves, plan.cancelled)
    delivered = router.store.earlier.delivered
    delivered.withdraw(plan.withdrawn)
    # At once: while a call counts as withdrawn from all its partners, its CDR would go to a further one.
    delivered.restore(plan.restored)


async def _search_accounts(service: CarrierService, release: Release) -> AccountSides:
    """Return the records of the calls in all accounts. If any has moved before, it may still be on its way."""
    setups_ms = {call.setup_ms for call in release.calls}
    if not any(call.standing in {"returns", "elsewhere"} for call in release.calls):
        return await asyncio.to_thread(AccountSides, dict(service.chains), setups_ms)
    # Even if a move names no new partner, its call may have followed its trunk since.
    is_under_way = bool(await service.read_router(lambda router: router.store.moves.find(setups_ms)))
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + SEARCH_S
    while True:
        has_arrived = not is_under_way or await _have_deliveries_arrived(service, setups_ms)
        sides = await asyncio.to_thread(AccountSides, dict(service.chains), setups_ms)
        if not has_arrived:
            sides.is_complete = False
        if sides.is_complete or clock() >= deadline_s:
            return sides
        await asyncio.sleep(POLL_S)


async def _have_deliveries_arrived(service: CarrierService, setups_ms: set[int]) -> bool:
    """Return whether the accounts have all calls of these days that the router has delivered."""
    days = min(setups_ms) // DAY_MS, max(setups_ms) // DAY_MS
    async with service.paused_router() as router:
        counts = await asyncio.to_thread(read_call_counts, router.vault, *days)
    last_ms = max((count.changed_ms for count in counts), default=0)
    chains = await asyncio.gather(*(count_chain(runner, days) for runner in service.chains.values()))
    return all(chain.pending_since_ms is None or chain.pending_since_ms > last_ms for chain in chains)
