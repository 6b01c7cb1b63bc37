"""Completes open moves: once the new account has a call's record, it gives that record the corrected duration.

Every step can be repeated, so a move continues after a crash. Until it is complete, it stops both signatures.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.structs import replace

from ledger.errors import LedgerError
from ledgerd.agent.routing.delivered_calls import WithdrawnSide
from ledgerd.agent.routing.open_moves import MoveKey, OpenMove
from ledgerd.agent.routing.router import Router
from ledgerd.billing.formats.account_parts import CorrectionKind
from ledgerd.billing.service.former_vaults import vaults_of
from ledgerd.billing.terms.correction_history import DIRECTIONS
from ledgerd.carrier_service.chain_runner import ChainRunner
from ledgerd.carrier_service.moves.account_sides import AccountSide, AccountSides, read_call_id
from ledgerd.carrier_service.service import CarrierService
from ledgerd.runtime.logs import get_log, run_in_background
from ledgerd.vault.vault import Vault

PAUSE_MIN_S: Final = 0.2
PAUSE_MAX_S: Final = 60.0
"""The pause between two rounds doubles up to this, because a new partner may have no rates for weeks."""


@asynccontextmanager
async def completing_moves(service: CarrierService) -> AsyncIterator[None]:
    """Complete open moves in the background until the ``with`` block ends."""
    task = run_in_background(_keep_completing(service))
    try:
        yield
    finally:
        async with service.moves_lock:
            task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def _keep_completing(service: CarrierService) -> None:
    pause_s = 0.0
    while True:
        checked, service.moves_checked = service.moves_checked, asyncio.Event()
        pause_s = PAUSE_MIN_S if service.moves_due.is_set() else min(2 * pause_s + PAUSE_MIN_S, PAUSE_MAX_S)
        service.moves_due.clear()
        try:
            await _complete_all(service)
        except LedgerError as error:
            get_log("service").warning("moving calls failed", error=error.sentence())
        checked.set()
        await asyncio.sleep(PAUSE_MIN_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(pause_s):
                await service.moves_due.wait()


async def _complete_all(service: CarrierService) -> None:
    def read(after: MoveKey, router: Router) -> list[OpenMove]:
        return router.moves.read_watched(after)

    last = 0, b""
    while True:
        async with service.moves_lock:
            if not (moves := await service.read_router(partial(read, last))):
                return
            progress = await asyncio.to_thread(_advance, dict(service.chains), moves)
            await service.read_router(progress.save)
        last = moves[-1].key


@dataclass
class _Progress:
    """What one round has found."""

    changed: list[OpenMove] = field(default_factory=list)
    finished: list[MoveKey] = field(default_factory=list)
    arrived: list[WithdrawnSide] = field(default_factory=list)

    def save(self, router: Router) -> None:
        if self.arrived:
            router.earlier.delivered.restore(self.arrived)
        if self.changed or self.finished:
            router.moves.save(self.changed, self.finished)


def _advance(runners: Mapping[str, ChainRunner], moves: Sequence[OpenMove]) -> _Progress:
    sides, progress = AccountSides(runners, {move.call.setup_ms for move in moves}), _Progress()
    groups = defaultdict[tuple[str, ...], list[OpenMove]](list)
    for move in moves:
        groups[move.chain, move.partner, move.new_partner, move.reason, move.actor].append(move)
    for (chain, partner, *_), alike in groups.items():
        runner = runners.get(chain)
        if runner is not None and (runner.agent is None or runner.settlement.follower is None):
            continue
        try:
            _advance_alike(runner, sides, alike, progress)
        except LedgerError as error:
            get_log("service").warning("moving calls failed", partner=partner, error=error.sentence())
    return progress


def _advance_alike(
    runner: ChainRunner | None, sides: AccountSides, moves: Sequence[OpenMove], progress: _Progress
) -> None:
    """Take the next step of the moves between two partners. runner: None if their chain is closed."""
    first, durations_ms, directions = moves[0], list[tuple[AccountSide, int]](), list[tuple[AccountSide, int]]()
    with _open_vaults(runner, first.partner) as vaults:
        for move in moves:
            has_left = _has_left(sides, move)
            target = _find_target(sides, move, read_call_id(vaults, move.call.record_key))
            if target is not None and _needs_duration(move, sides.corrected_ms(target)):
                durations_ms.append((target, move.billed_ms))
                if not target.may_go(move.new_direction):
                    directions.append((target, DIRECTIONS.index(move.new_direction)))
            elif target is not None and has_left:
                progress.finished.append(move.key)
                progress.arrived.append(WithdrawnSide.of(move.call, target.partner))
            elif move.leaves and has_left:
                progress.changed.append(replace(move, leaves=None))
    # First, so that a restored record never counts at the side from which it was withdrawn.
    sides.correct(CorrectionKind.REDIRECT, directions, reason=first.reason, actor=first.actor)
    sides.correct(CorrectionKind.CORRECT, durations_ms, reason=first.reason, actor=first.actor)


def _has_left(sides: AccountSides, move: OpenMove) -> bool:
    """Return whether the record that had the side was withdrawn, or is at the other side now."""
    if move.leaves is None:
        return True
    amendment = sides.amendment(*move.leaves)
    return amendment.talk_ms == 0 or {amendment.direction, move.call.direction} == set(DIRECTIONS)


def find_unexpected(runners: Mapping[str, ChainRunner], moves: Sequence[OpenMove], partner: str) -> list[OpenMove]:
    """Return the moves that do not name a partner whose account has their call, still without its corrected duration.

    That happens if a held call follows its trunk, or a CDR is sent again. Blocks; raises LedgerError.
    """
    sides, unexpected = AccountSides(runners, {move.call.setup_ms for move in moves}), []
    for move in moves:
        if move.new_partner == partner or all(side.partner != partner for side in sides.with_times_of(move.call)):
            continue
        with _open_vaults(runners.get(move.chain), move.partner) as vaults:
            target = _find_target(sides, move, read_call_id(vaults, move.call.record_key))
        if target is not None and target.partner == partner and _needs_duration(move, sides.corrected_ms(target)):
            unexpected.append(move)
    return unexpected


def _open_vaults(runner: ChainRunner | None, partner: str) -> AbstractContextManager[list[Vault]]:
    if runner is None or (agent := runner.agent) is None:
        return nullcontext([])
    return vaults_of(runner, agent.vault, partner)


def _needs_duration(move: OpenMove, corrected_ms: int | None) -> bool:
    """Return whether the record in the new account needs a correction. One that a user has made there stays."""
    return move.billed_ms != move.call.talk_ms if corrected_ms is None else corrected_ms == 0


def _find_target(sides: AccountSides, move: OpenMove, call_id: str | None) -> AccountSide | None:
    """Return the record in the new account; None if there is none yet, or several fit."""
    if call_id is None:
        records = [side for side in sides.with_times_of(move.call) if side.partner == move.new_partner]
    else:
        records = [side for side in sides.of_call(move.call, call_id) if side.partner not in move.bystanders]
    records = [side for side in records if side.record != move.leaves]
    # A held call follows its trunk, so it may have reached another partner than the expected one.
    counted = [side for side in records if sides.corrected_ms(side) != 0 and side.may_go(move.new_direction)]
    own = [side for side in records if side.partner == move.new_partner]
    if len(own) > 1 or move.is_loop:
        own = [side for side in own if side.may_go(move.new_direction)]
    targets = counted or [side for side in own if sides.corrected_ms(side) == 0]
    return targets[0] if len(targets) == 1 else None
