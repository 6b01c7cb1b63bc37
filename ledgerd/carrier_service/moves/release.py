"""Begins to move the calls of one partner's account to the accounts that the present trunks give them.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import ExitStack
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.util.time_units import DAY_MS
from ledgerd.agent.agent import Agent
from ledgerd.agent.call_counts import read_call_counts
from ledgerd.agent.routing.delivered_calls import WithdrawnSide
from ledgerd.agent.routing.open_moves import OpenMove
from ledgerd.agent.routing.withdrawn_calls import Fate, Release, WithdrawnCall
from ledgerd.carrier_service.chain_runner import ChainRunner
from ledgerd.carrier_service.destinations import destinations_of
from ledgerd.carrier_service.intake.chain_counts import count_chain
from ledgerd.carrier_service.moves.account_sides import AccountSide, AccountSides, read_call_id
from ledgerd.carrier_service.moves.passing_on import NewPartners, Passage
from ledgerd.carrier_service.service import CarrierService
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.messages.account_messages import CorrectionKind
from ledgerd.settlement.service.former_vaults import vaults_of

SEARCH_S: Final = 5.0
"""How long to wait for accounts that are receiving calls or reading them again."""
POLL_S: Final = 0.2
SIDE_HASH_BYTES: Final = 4


async def release_calls(service: CarrierService, runner: ChainRunner, agent: Agent, release: Release) -> Counter[Fate]:
    """Open the moves of some calls, and count the calls by what becomes of them. Raises LedgerError."""
    async with service.moves_lock:
        sides = await _search_accounts(service, release)
        async with service.paused_router() as router:
            with ExitStack() as stack:
                vaults = await asyncio.to_thread(stack.enter_context, vaults_of(runner, agent.vault, release.partner))
                facts, carrier = [chain._replace(is_ready=True) for chain in service.chain_facts()], service.carrier
                finder = await asyncio.to_thread(
                    NewPartners,
                    router,
                    runner.chain.name,
                    agent,
                    release,
                    windows_ms=service.record_windows(),
                    destinations=destinations_of(facts, carrier.name, carrier.settings.other_calls),
                    vaults=vaults,
                )
                plan = await asyncio.to_thread(_Plan, finder, sides)
            if release.is_preview:
                return plan.fates
            # First, so that a crash at any later point stops the signatures until the command is repeated.
            await asyncio.to_thread(router.moves.save, plan.moves)
            await asyncio.to_thread(router.earlier.delivered.withdraw, plan.withdrawn)
            # At once: while a call counts as withdrawn from all its partners, its CDR would go to a further one.
            await asyncio.to_thread(router.earlier.delivered.restore, plan.restored)
            await router.reroute(finder.held, finder.recovered)
        service.moves_due.set()
        await asyncio.to_thread(
            sides.correct, CorrectionKind.WITHDRAW, plan.taken_back, reason=release.reason, actor=release.actor
        )
    return plan.fates


async def _search_accounts(service: CarrierService, release: Release) -> AccountSides:
    """Return the records of the calls in all accounts. If any has moved before, it may still be on its way."""
    setups_ms, clock = {call.setup_ms for call in release.calls}, asyncio.get_running_loop().time
    has_moved = any(call.standing != "leaves" for call in release.calls)
    # Even if a move names no new partner, its call may have followed its trunk since.
    is_under_way = has_moved and bool(await service.read_router(lambda router: router.moves.find(setups_ms)))
    deadline_s = clock() + (SEARCH_S if has_moved else 0)
    while True:
        has_arrived = not is_under_way or await _have_deliveries_arrived(service, setups_ms)
        sides = await asyncio.to_thread(AccountSides, dict(service.chains), setups_ms)
        sides.is_complete &= has_arrived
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


class _Plan:
    """What a release changes. Creating it blocks, and stores nothing.

    Attributes:
        taken_back: the records to withdraw from other accounts, with their durations.
    """

    def __init__(self, finder: NewPartners, sides: AccountSides) -> None:
        self._finder, self._sides, self._release, self._router = finder, sides, finder.release, finder.router
        self._open = self._router.moves.find({call.setup_ms for call in self._release.calls})
        self.moves: list[OpenMove] = []
        self.withdrawn: list[WithdrawnSide] = []
        self.restored: list[WithdrawnSide] = []
        self.taken_back: list[tuple[AccountSide, int]] = []
        self.fates = Counter(map(self._add, self._release.calls))

    def _add(self, call: WithdrawnCall) -> Fate:
        chain, partner = self._finder.chain, self._release.partner
        call_id = read_call_id(self._finder.vaults, call.record_key)
        name = msgspec.msgpack.encode([ascii(call_id or call.place), call.talk_ms, call.direction])
        corrected_ms = self._sides.amendment(chain, partner, call.place).talk_ms
        move = OpenMove(
            side=self._router.vault.content_hash(name)[:SIDE_HASH_BYTES],
            chain=chain,
            partner=partner,
            call=call,
            billed_ms=corrected_ms or call.talk_ms,
            leaves=None,
            new_partner=partner,
            new_direction="",
            began_ms=now_ms(),
            reason=self._release.reason,
            actor=self._release.actor,
        )
        if (earlier := self._open.get(move.key)) is not None:
            move = replace(move, billed_ms=corrected_ms or earlier.billed_ms, bystanders=earlier.bystanders)
        holders = [
            side
            for side in (self._sides.of_call(call, call_id) if call_id else ())
            if side.partner not in {partner, *move.bystanders}
            and side.may_go(call.direction)
            and not self._has_moved_out(call, side.chain, side.partner, side.place)
        ]
        if call.standing == "leaves":
            passage = self._finder.pass_on(call)
            if earlier is None:
                move = replace(move, bystanders=frozenset(side.partner for side in holders) - {passage.partner})
            self._open_move(replace(move, leaves=(chain, partner, call.place)), passage)
            return passage.fate
        if not self._has_moved_out(call, chain, partner, call.place):
            return "unchanged"
        if call.standing == "returns":
            return self._take_back(move, holders, earlier)
        return "unchanged" if holders or earlier is None else self._pass_on_again(move, earlier)

    def _has_moved_out(self, call: WithdrawnCall, chain: str, partner: str, place: str) -> bool:
        """Return whether a record was withdrawn because of its trunk, and not by a user."""
        amendment, side = self._sides.amendment(chain, partner, place), WithdrawnSide.of(call, partner)
        if amendment.talk_ms != 0 or chain == self._router.table.own_chain:
            return bool(amendment.moved_talk_ms)
        return partner in self._router.earlier.delivered.withdrawn_from(side.setup_ms, side.seconds)

    def _open_move(self, move: OpenMove, passage: Passage) -> None:
        direction = passage.direction or move.call.direction
        self.moves.append(replace(move, new_partner=passage.partner, new_direction=direction))
        if move.leaves is not None:
            self.withdrawn.append(WithdrawnSide.of(move.call, move.leaves[1]))

    def _take_back(self, move: OpenMove, holders: list[AccountSide], earlier: OpenMove | None) -> Fate:
        """Restore a call whose trunk has moved back, if it is known which account has it, or that none has."""
        if len(holders) == 1:
            holder, corrected_ms = holders[0], self._sides.corrected_ms(holders[0])
            if corrected_ms == 0:
                return "unchanged"
            move = replace(
                move, billed_ms=corrected_ms or move.billed_ms, leaves=(holder.chain, holder.partner, holder.place)
            )
            self.taken_back.append((holder, move.billed_ms))
        elif earlier is not None and earlier.new_partner == move.partner:
            return "restored"
        elif holders or earlier is None or not self._sides.is_complete:
            return "untraced"
        self._open_move(move, Passage("restored", move.partner))
        self.restored.append(WithdrawnSide.of(move.call, move.partner))
        return "restored"

    def _pass_on_again(self, move: OpenMove, earlier: OpenMove) -> Fate:
        """Pass on a call that no account has, if its trunk has a new partner."""
        passage = self._finder.pass_on(move.call, is_preview=True)
        if passage.partner == earlier.new_partner:
            return "unchanged"
        if not self._sides.is_complete:
            return "untraced"
        self._open_move(move, self._finder.pass_on(move.call))
        return "restored"
