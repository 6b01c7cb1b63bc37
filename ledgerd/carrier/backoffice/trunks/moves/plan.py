"""Decides which sides of calls leave and join which accounts, when the present trunks are applied to one partner.

Each side moves by itself. If a call went from A to B and should have gone from B to C, A's record is withdrawn and its
side passes to B. B has a record already, which turns round, and the side that it had passes to C.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from collections import Counter
from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.backoffice.trunks.moves.account_sides import AccountSide, AccountSides, read_call_id
from ledgerd.carrier.backoffice.trunks.moves.passing_on import NewPartners, Passage
from ledgerd.carrier.mediation.duplicates.delivered_calls import WithdrawnSide
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import Fate, WithdrawnCall
from ledgerd.carrier.mediation.trunks.open_moves import MoveKey, OpenMove
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING

SIDE_HASH_BYTES: Final = 4
_OTHER_SIDE: Final = {INCOMING: OUTGOING, OUTGOING: INCOMING}


class _KnownCall(NamedTuple):
    """What the accounts and the present trunks say about a call."""

    call_id: str | None
    records: list[AccountSide]
    """In all accounts, including the withdrawn ones."""
    owners: Mapping[str, str]
    """By side, the partner or the carrier itself that has the trunk."""


class MovePlan:
    """What a release changes. Creating it blocks, and stores nothing.

    Attributes:
        cancelled: the open moves that the present trunks no longer call for.
        taken_back: the records to withdraw from other accounts, with their durations.
    """

    def __init__(self, finder: NewPartners, sides: AccountSides) -> None:
        self._finder = finder
        self._sides = sides
        self._release = finder.release
        self._router = finder.router
        self._open = self._router.store.moves.find({call.setup_ms for call in self._release.calls})
        self.moves: list[OpenMove] = []
        self.cancelled: list[MoveKey] = []
        self.withdrawn: list[WithdrawnSide] = []
        self.restored: list[WithdrawnSide] = []
        self.taken_back: list[tuple[AccountSide, int]] = []
        self.fates = Counter(map(self._add, self._release.calls))

    def _add(self, call: WithdrawnCall) -> Fate:
        chain = self._finder.chain
        partner = self._release.partner
        if call.standing in {"returns", "elsewhere"} and not self._has_moved_out(call, chain, partner, call.place):
            return "unchanged"
        call_id = read_call_id(self._finder.vaults, call.record_key)
        records = list(self._sides.of_call(call, call_id)) if call_id else []
        known = _KnownCall(call_id, records, self._finder.owners_of(call))
        returns_turned = call.standing == "returns" and call.new_direction not in {"", call.direction}
        if returns_turned:
            call = replace(call, direction=call.new_direction)
        move = self._move_of(call, known, self._sides.amendment(chain, partner, call.place).talk_ms)
        if call.standing == "elsewhere":
            return self._pass_on_again(move, known)
        self._watch_other_side(call, known)
        if call.standing == "returns":
            return self._take_back(move, known, is_turned=returns_turned)
        move = replace(move, leaves=(chain, partner, call.place))
        return self._turn(move, known) if call.standing == "turns" else self._withdraw(move, known)

    def _move_of(self, call: WithdrawnCall, known: _KnownCall, corrected_ms: int | None) -> OpenMove:
        """Return a move of the side ``call.direction`` that goes nowhere yet. It continues any open one."""
        name = msgspec.msgpack.encode([ascii(known.call_id or call.place), call.talk_ms, call.direction])
        side = self._router.vault.content_hash(name)[:SIDE_HASH_BYTES]
        earlier = self._open.get((call.setup_ms, side))
        own = self._finder.chain, self._release.partner, call.place
        shift_ms = next((each.shift_ms for each in self._sides.with_times_of(call) if each.record == own), None)
        return OpenMove(
            side=side,
            chain=self._finder.chain,
            partner=self._release.partner,
            call=call,
            billed_ms=corrected_ms or (earlier.billed_ms if earlier else call.talk_ms),
            leaves=None,
            new_partner="",
            new_direction=call.direction,
            bystanders=earlier.bystanders if earlier else frozenset(),
            began_ms=now_ms(),
            reason=self._release.reason,
            actor=self._release.actor,
            is_loop=known.owners.get(INCOMING, "") == known.owners.get(OUTGOING),
            shift_ms=earlier.shift_ms if earlier and shift_ms is None else shift_ms,
        )

    def _holders(self, move: OpenMove, known: _KnownCall) -> list[AccountSide]:
        """Return the records of other partners that may bill the side of a move."""
        return [
            side
            for side in known.records
            if side.partner not in {move.partner, *move.bystanders}
            and side.may_go(move.call.direction)
            and not self._has_moved_out(move.call, side.chain, side.partner, side.place)
        ]

    def _has_moved_out(self, call: WithdrawnCall, chain: str, partner: str, place: str) -> bool:
        """Return whether a record was withdrawn because of its trunk, and not by a user."""
        amendment = self._sides.amendment(chain, partner, place)
        side = WithdrawnSide.of(call, partner)
        if amendment.talk_ms != 0 or chain == self._router.table.own_chain:
            return bool(amendment.moved_talk_ms)
        return partner in self._router.store.earlier.delivered.withdrawn_from(side.setup_ms, side.seconds)

    def _open_move(self, move: OpenMove, passage: Passage) -> Fate:
        direction = passage.direction or move.call.direction
        self.moves.append(replace(move, new_partner=passage.partner, new_direction=direction))
        return passage.fate

    def _withdraw(self, move: OpenMove, known: _KnownCall) -> Fate:
        """Pass on the side of a partner that is not at it any more."""
        passage = self._finder.pass_on(move.call, known.records)
        if move.key not in self._open:
            holders = frozenset(side.partner for side in self._holders(move, known))
            move = replace(move, bystanders=holders - {passage.partner})
        self.withdrawn.append(WithdrawnSide.of(move.call, move.partner))
        return self._open_move(move, passage)

    def _turn(self, move: OpenMove, known: _KnownCall) -> Fate:
        """Pass on the side of a partner that is at the other one now."""
        owner = known.owners.get(move.call.direction, move.partner)
        if owner == move.partner:
            return "unchanged"
        if owner == self._router.table.carrier:
            return self._open_move(move, Passage("unchanged"))
        if any(side.partner == owner and self._sides.corrected_ms(side) != 0 for side in known.records):
            return self._open_move(move, Passage("unchanged", owner))
        return self._open_move(move, self._finder.pass_on(move.call, known.records))

    def _watch_other_side(self, call: WithdrawnCall, known: _KnownCall) -> None:
        """Open a move for a call's other side if this change leaves it wrong. That stops its partners' signatures."""
        if (direction := _OTHER_SIDE.get(call.direction)) is None:
            return
        owner = known.owners.get(direction, "")
        other = replace(call, direction=direction)
        move = self._move_of(other, known, None)
        holders = [side for side in self._holders(move, known) if self._sides.corrected_ms(side) != 0]
        if len(holders) != 1 or not owner or not (holder := holders[0]).direction:
            return
        if holder.partner == owner:
            if move.key in self._open and self._open[move.key].leaves == holder.record:
                self.cancelled.append(move.key)
            return
        holder_turns = known.owners.get(call.direction) == holder.partner and owner != self._router.table.carrier
        if holder_turns or call.standing == "turns":
            move = self._move_of(other, known, self._sides.corrected_ms(holder))
            self.moves.append(replace(move, leaves=holder.record, new_partner=owner))

    def _take_back(self, move: OpenMove, known: _KnownCall, *, is_turned: bool) -> Fate:
        """Restore a call whose trunk has moved back, if it is known which account has that side, or that none has.

        is_turned: the record was withdrawn from the other side, so this one may never have been in an account.
        """
        holders = self._holders(move, known)
        earlier = self._open.get(move.key)
        if len(holders) == 1:
            holder = holders[0]
            corrected_ms = self._sides.corrected_ms(holders[0])
            if corrected_ms == 0:
                return "unchanged"
            shift_ms = move.shift_ms if holder.shift_ms is None else holder.shift_ms
            move = replace(move, billed_ms=corrected_ms or move.billed_ms, leaves=holder.record, shift_ms=shift_ms)
            is_only_record = [side.partner for side in known.records].count(holder.partner) == 1
            # Such a record turns round once the trunks are applied to its own partner.
            if not (is_only_record and holder.partner in known.owners.values()):
                move = replace(move, takes_back=True)
                self.taken_back.append((holder, move.billed_ms))
                self.withdrawn.append(WithdrawnSide.of(move.call, holder.partner))
        elif earlier is not None and earlier.new_partner == move.partner:
            return "restored"
        elif holders or not (earlier or is_turned) or not self._sides.is_complete:
            return "untraced"
        self.restored.append(WithdrawnSide.of(move.call, move.partner))
        return self._open_move(move, Passage("restored", move.partner))

    def _pass_on_again(self, move: OpenMove, known: _KnownCall) -> Fate:
        """Pass on a side that no account has, if its trunk has a new partner or the call was lost on its way."""
        if (earlier := self._open.get(move.key)) is None or self._holders(move, known):
            return "unchanged"
        partner = self._finder.pass_on(move.call, known.records, is_preview=True).partner
        has_arrived = self._finder.is_held(move.call) or any(side.partner == partner for side in known.records)
        # A held call is lost with the router's vault.
        is_lost = bool(partner) and self._sides.is_complete and not has_arrived
        if partner == earlier.new_partner and not is_lost:
            return "unchanged"
        if not self._sides.is_complete:
            return "untraced"
        self._open_move(move, self._finder.pass_on(move.call, known.records))
        return "restored"
