"""Completes open moves: once the new account has a call's record, it gives that record the corrected times.

Every step can be repeated, so a move continues after a crash. Until it is complete, it stops both signatures. It
stays open until the legs of own accounts have its corrections, so that readers also wait for these after a crash.

Source: docs/settle/balances.md, "Correct your trunks".
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.structs import replace

from ledger.errors import LedgerError
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.carrier.backoffice.trunks.moves.account_sides import AccountSide, AccountSides, read_call_id
from ledgerd.carrier.backoffice.trunks.moves.resumption import open_reroutings, resume_interrupted
from ledgerd.carrier.backoffice.trunks.moves.trunk_check import keep_comparing
from ledgerd.carrier.billing.accounts.former_vaults import vaults_of
from ledgerd.carrier.billing.formats.account_parts import CorrectionKind
from ledgerd.carrier.billing.legs.rereading import find_unapplied
from ledgerd.carrier.billing.terms.correction_history import DIRECTIONS
from ledgerd.carrier.mediation.duplicates.delivered_calls import WithdrawnSide
from ledgerd.carrier.mediation.routed_calls.table import Cover, RoutingTable
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.trunks.open_moves import MoveKey, OpenMove
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.destinations import cover_of_agreements
from ledgerd.records.vault.vault import Vault

PAUSE_MIN_S: Final = 0.2
PAUSE_MAX_S: Final = 60.0
"""The pause between two rounds doubles up to this, because a new partner may have no rates for weeks."""


@asynccontextmanager
async def completing_moves(service: CarrierService) -> AsyncIterator[None]:
    """Complete open moves, and compare calls with changed trunks, in the background until the ``with`` block ends."""
    in_round = asyncio.Lock()
    task = run_in_background(_keep_completing(service, in_round))
    comparing = run_in_background(keep_comparing(service))
    try:
        yield
    finally:
        comparing.cancel()
        async with in_round, service.moves_lock:
            task.cancel()
        await asyncio.gather(task, comparing, return_exceptions=True)


async def _keep_completing(service: CarrierService, in_round: asyncio.Lock) -> None:
    """Take rounds of steps, and tell the gate at which readers wait whether any move is still under way."""
    pause_s = 0.0
    gate = service.move_gate
    while True:
        checked = service.moves_checked
        service.moves_checked = asyncio.Event()
        is_urgent = service.moves_due.is_set() or not gate.is_open
        pause_s = PAUSE_MIN_S if is_urgent else min(2 * pause_s + PAUSE_MIN_S, PAUSE_MAX_S)
        service.moves_due.clear()
        closings = gate.closings
        is_under_way = True
        has_progressed = False
        try:
            async with in_round:
                await asyncio.to_thread(resume_interrupted, service)
                # Before the moves are read, because a decision ends only after it has opened all of them.
                decisions = await asyncio.to_thread(open_reroutings(service).read)
                rounds = await _complete_all(service)
            has_progressed = any(each.finished or each.changed for each in rounds)
            is_under_way = bool(decisions) or any(each.is_under_way for each in rounds)
        except LedgerError as error:
            get_log("service").warning("moving calls failed", error=error.sentence())
        # If the gate was closed again meanwhile, it was for moves that this round has not seen.
        if closings == gate.closings:
            gate.note_round(is_under_way=is_under_way, has_progressed=has_progressed)
        checked.set()
        await asyncio.sleep(PAUSE_MIN_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(pause_s):
                await service.moves_due.wait()


def _find_outdated(runner: ChainRunner | None) -> set[str]:
    """Return the partners whose legs lack a step that their journals have. runner: of the carrier's chain."""
    import duckdb

    if runner is None or (follower := runner.settlement.follower) is None:
        return set()
    try:
        return {partner for partner, _ in find_unapplied(follower.tables, follower.settlement.list_terms())}
    except duckdb.Error:
        # The chain reports its own failure.
        return set(runner.partners)


def _read_covers(runner: ChainRunner | None) -> dict[str, Cover] | None:
    """Return the times that each own account takes calls of; None until its terms have been read."""
    if runner is None or (follower := runner.settlement.follower) is None or not follower.caught_up.is_set():
        return None
    return cover_of_agreements(follower.settlement.key_store.read_reference_keys(), follower.starts)


async def _complete_all(service: CarrierService) -> list[_Progress]:
    """Take a step of each move."""

    def read(after: MoveKey, router: Router) -> list[OpenMove]:
        return router.store.moves.read_watched(after)

    last = (0, b"")
    rounds = list[_Progress]()
    while True:
        async with service.moves_lock:
            if not (moves := await service.read_router(partial(read, last))):
                return rounds
            progress = _Progress(service.router.table)
            await asyncio.to_thread(_advance, dict(service.chains), moves, progress)
            await service.read_router(progress.save)
        last = moves[-1].key
        rounds.append(progress)


@dataclass
class _Progress:
    """What one round has found."""

    table: RoutingTable
    changed: list[OpenMove] = field(default_factory=list)
    finished: list[MoveKey] = field(default_factory=list)
    arrived: list[WithdrawnSide] = field(default_factory=list)
    unshifted: set[MoveKey] = field(default_factory=set)
    """The moves that wait for a person's time shift, because no message on a chain shifts single records."""
    partners: dict[MoveKey, set[str]] = field(default_factory=dict)
    """For each move, the partners whose accounts it changes."""
    is_under_way: bool = False

    def save(self, router: Router) -> None:
        if self.arrived:
            router.store.earlier.delivered.restore(self.arrived)
        if self.changed or self.finished:
            router.store.moves.save(self.changed, self.finished)
            router.store.copies.save()

    def is_imminent(self, move: OpenMove, covers: Mapping[str, Cover] | None) -> bool:
        """Return whether a move from an own account will change an account without a person's doing.

        covers: as from ``_read_covers``.
        """
        if move.chain != self.table.own_chain or (move.key in self.unshifted and move.leaves is None):
            return False
        if move.leaves is not None:
            is_taken_back = move.partner == move.new_partner and move.call.standing != "turns"
            # Otherwise, the trunks have yet to be applied to the partner at the call's other side.
            return move.partner == move.leaves[1] or is_taken_back
        destination = self.table.destinations.get(move.new_partner)
        if destination is None or covers is None:
            return bool(move.new_partner)
        if destination.chain == self.table.own_chain:
            # The router learns of an account's first day some time after the start.
            destination = destination._replace(cover=covers.get(move.new_partner, ()))
        return destination.covers(move.call.setup_ms)

    def delay_for(self, outdated: set[str]) -> bool:
        """Leave the moves as they are that change the accounts of some partners; return whether there were any."""
        delayed = {
            key for key in (*self.finished, *(move.key for move in self.changed)) if self.partners[key] & outdated
        }
        self.changed = [move for move in self.changed if move.key not in delayed]
        self.finished = [key for key in self.finished if key not in delayed]
        return bool(delayed)


def _advance(runners: Mapping[str, ChainRunner], moves: Sequence[OpenMove], progress: _Progress) -> None:
    sides = AccountSides(runners, {move.call.setup_ms for move in moves})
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
    # After the corrections were read, so that the legs have all on which a move's progress rests.
    own = runners.get(progress.table.own_chain)
    is_delayed = progress.delay_for(_find_outdated(own))
    finished = set(progress.finished)
    covers = _read_covers(own)
    unfinished = _without_blocked([move for move in moves if move.key not in finished])
    progress.is_under_way = is_delayed or any(progress.is_imminent(move, covers) for move in unfinished)


def _without_blocked(moves: Sequence[OpenMove]) -> list[OpenMove]:
    """Leave out the moves to a partner whose record stays at the call's other side until a person corrects it."""
    uncorrected = {
        (move.call.record_key, move.leaves[1]) for move in moves if move.leaves and move.leaves[1] != move.partner
    }
    return [move for move in moves if move.leaves or (move.call.record_key, move.new_partner) not in uncorrected]


def _advance_alike(
    runner: ChainRunner | None, sides: AccountSides, moves: Sequence[OpenMove], progress: _Progress
) -> None:
    """Take the next step of the moves between two partners. runner: None if their chain is closed."""
    first = moves[0]
    corrections = _Corrections()
    with _open_vaults(runner, first.partner) as vaults:
        for move in moves:
            target = _find_target(sides, move, read_call_id(vaults, move.call.record_key))
            _advance_one(move, target, sides, corrections, progress)
    corrections.apply(sides, reason=first.reason, actor=first.actor)


@dataclass
class _Corrections:
    """Those that some moves need, each as a record with its new value."""

    withdrawals: list[tuple[AccountSide, int]] = field(default_factory=list)
    directions: list[tuple[AccountSide, int]] = field(default_factory=list)
    durations_ms: list[tuple[AccountSide, int]] = field(default_factory=list)
    shifts_ms: list[tuple[AccountSide, int]] = field(default_factory=list)

    def apply(self, sides: AccountSides, *, reason: str, actor: str) -> None:
        sides.correct(CorrectionKind.WITHDRAW, self.withdrawals, reason=reason, actor=actor)
        # Before the durations, so that a restored record never counts at the side from which it was withdrawn.
        sides.correct(CorrectionKind.REDIRECT, self.directions, reason=reason, actor=actor)
        sides.correct(CorrectionKind.CORRECT, self.durations_ms, reason=reason, actor=actor)
        sides.shift(self.shifts_ms, reason=reason, actor=actor)


def _advance_one(
    move: OpenMove, target: AccountSide | None, sides: AccountSides, corrections: _Corrections, progress: _Progress
) -> None:
    """Note a move's next step. target: its record in the new account; None if that has not arrived.

    A move is finished once the call has left its former account, and the target has its duration and time shift.
    """
    has_left = _has_left(sides, move)
    progress.partners[move.key] = {move.leaves[1] if move.leaves else "", target.partner if target else ""}
    if not has_left and move.takes_back:
        former = (side for side in sides.with_times_of(move.call) if side.record == move.leaves)
        corrections.withdrawals += [(side, move.billed_ms) for side in former]
    if target is None:
        if move.leaves and has_left:
            progress.changed.append(replace(move, leaves=None))
        return

    shift_ms = sides.missing_shift_ms(target, move)
    if shift_ms and target.chain == progress.table.own_chain:
        corrections.shifts_ms.append((target, shift_ms))
    elif shift_ms:
        progress.unshifted.add(move.key)

    if _needs_duration(move, sides.corrected_ms(target)):
        corrections.durations_ms.append((target, move.billed_ms))
        if not target.may_go(move.new_direction):
            corrections.directions.append((target, DIRECTIONS.index(move.new_direction)))
    elif has_left and shift_ms:
        waits_for_shift = replace(move, leaves=None, new_partner=target.partner)
        if waits_for_shift != move:
            progress.changed.append(waits_for_shift)
    elif has_left:
        progress.finished.append(move.key)
        progress.arrived.append(WithdrawnSide.of(move.call, target.partner))


def _has_left(sides: AccountSides, move: OpenMove) -> bool:
    """Return whether the record that had the side was withdrawn, or is at the other side now."""
    if move.leaves is None:
        return True
    amendment = sides.amendment(*move.leaves)
    return amendment.talk_ms == 0 or {amendment.direction, move.call.direction} == set(DIRECTIONS)


def find_unexpected(runners: Mapping[str, ChainRunner], moves: Sequence[OpenMove], partner: str) -> list[OpenMove]:
    """Return the moves that do not name a partner whose account has their call, still without its corrected times.

    That happens if a held call follows its trunk, or a CDR is sent again. Blocks; raises LedgerError.
    """
    sides = AccountSides(runners, {move.call.setup_ms for move in moves})
    unexpected = []
    for move in moves:
        if move.new_partner == partner or all(side.partner != partner for side in sides.with_times_of(move.call)):
            continue
        with _open_vaults(runners.get(move.chain), move.partner) as vaults:
            target = _find_target(sides, move, read_call_id(vaults, move.call.record_key))
        if target is None or target.partner != partner:
            continue
        if _needs_duration(move, sides.corrected_ms(target)) or sides.missing_shift_ms(target, move):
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
    expected = [side for side in records if side.partner == move.new_partner]
    has_both_sides = len(expected) > 1 or move.is_loop
    if has_both_sides:
        expected = [side for side in expected if side.may_go(move.new_direction)]
    # A call that returns to an account gets back the record that was withdrawn there.
    withdrawn = [side for side in expected if sides.corrected_ms(side) == 0]
    targets = counted or withdrawn
    return targets[0] if len(targets) == 1 else None
