"""Computes who may produce in which slot, and the state changes made before a block's transactions are applied.

The voting sets that must sign a block are in the state of its parent: the current set and, while a change is pending,
the new one as well.

Source: docs/spec/consensus.md, "Slots", "Elections" and "Changing the voting set".
"""

from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from consensus.election import ElectionResult, founding_state, hold_election
from consensus.votes import BranchFinality, Checkpoint, VotingSet
from ledger.codec import decode, encode
from ledger.crypto import hash_of
from ledger.errors import LedgerError
from ledger.genesis import Genesis
from ledger.state.governance import keys_in_office
from ledger.state.state import State, StateKey
from ledger.state.transition import ChainState, genesis_chain
from ledger.state_entries import (
    EjectionEntry,
    EpochEntry,
    KeyStatus,
    PendingSet,
    Producer,
    ProducerSlotCounts,
    ProducerSlotCountsEntry,
    VotingEntry,
)


@dataclass(frozen=True, slots=True)
class Schedule:
    """Which producer owns each slot of one epoch.

    Attributes:
        epoch: ``slot // epoch_slots``.
        seed: id of the latest block that was final when the epoch began, as the certificates in the branch prove.
        order: the producers; slot ``first_slot + i`` belongs to ``order[i % n]``.
    """

    epoch: int
    epoch_slots: int
    seed: bytes
    order: tuple[Producer, ...]

    @property
    def first_slot(self) -> int:
        """Return the first slot of the epoch."""
        return self.epoch * self.epoch_slots


def compute_schedule(producers: tuple[Producer, ...], epoch: int, epoch_slots: int, seed: bytes) -> Schedule:
    """Return the schedule of ``epoch``: a Fisher-Yates shuffle by hashes of seed, epoch and step."""
    order = list(producers)
    for i in range(len(order) - 1, 0, -1):
        j = int.from_bytes(hash_of("schedule", (seed, epoch, i))) % (i + 1)
        order[i], order[j] = order[j], order[i]
    return Schedule(epoch, epoch_slots, seed, tuple(order))


def schedule_of(state: State) -> Schedule:
    """Return the schedule of the epoch that ``state`` is in."""
    epoch = state.epoch
    return compute_schedule(tuple(epoch.seats), epoch.epoch, state.parameters.epoch_slots, epoch.seed)


def producer_at(schedule: Schedule, slot: int) -> Producer:
    """Return the producer that may seal a block in ``slot``.

    Raises LedgerError for a slot outside the schedule's epoch.
    """
    if slot // schedule.epoch_slots != schedule.epoch:
        raise LedgerError(
            "the slot is outside the epoch", where="slot", expected=f"a slot in epoch {schedule.epoch}", actual=slot
        )
    return schedule.order[(slot - schedule.first_slot) % len(schedule.order)]


@dataclass(frozen=True, slots=True)
class ChainPosition:
    """The data about a chain up to one block that are needed to check the next block.

    Attributes:
        chain: height, state and history after the block.
        finality: the highest certified and the highest final block, as certificates in the blocks up to this one prove.
        last_records_height: height of the latest block with transactions, this one included; 0 without one.
    """

    chain: ChainState
    finality: BranchFinality
    last_records_height: int

    @property
    def awaits_votes(self) -> bool:
        """Return whether the chain has no certificate yet for its latest block with transactions.

        Only this first certificate counts here. A second one, for the next block, makes the block final, but on an idle
        chain there may be no later block that could contain it.
        """
        return self.last_records_height > self.finality.justified.height


def genesis_position(genesis: Genesis) -> ChainPosition:
    """Return the position of genesis, which is final. Cached, since one process may run many nodes of a chain."""
    return _genesis_position(encode(genesis))


@lru_cache(maxsize=16)
def _genesis_position(encoded: bytes) -> ChainPosition:
    genesis = decode(encoded, Genesis)
    chain = genesis_chain(genesis, founding_state(genesis))
    here = Checkpoint(0, chain.block_id)
    return ChainPosition(chain, BranchFinality(here, here), 0)


def voting_sets(state: State) -> tuple[VotingSet, ...]:
    """Return the voting sets whose votes the next block needs; ``state``: the state after the block below it."""
    voting = state.voting
    current = VotingSet(voting.set_id, tuple(voting.producers))
    if voting.pending is None:
        return (current,)
    return current, VotingSet(voting.set_id + 1, tuple(voting.pending.producers))


class NextEpoch:
    """Holds the election at the end of a block's epoch, and computes the schedules of the epochs after it."""

    def __init__(self, parent: ChainPosition, schedule: Schedule) -> None:
        """schedule: of the parent's epoch."""
        self._parent = parent
        state = parent.chain.state
        turns = state.turns.turns
        if parent.awaits_votes:
            end = schedule.first_slot + schedule.epoch_slots
            turns = _count_missed(turns, state.epoch.seats, schedule, parent.chain.slot + 1, end)
        self.election: ElectionResult = hold_election(state, turns)

    def schedule(self, epoch: int) -> Schedule:
        """Return the schedule of ``epoch``, which is later than the parent's."""
        epoch_slots = self._parent.chain.state.parameters.epoch_slots
        return compute_schedule(tuple(self.election.seats), epoch, epoch_slots, self._parent.finality.final.block_id)


def state_before_block(
    parent: ChainPosition, schedule: Schedule, election: ElectionResult | None, slot: int, final: Checkpoint
) -> State:
    """Return the state to which the transactions of a child of ``parent`` in ``slot`` are applied.

    schedule: of the epoch of ``slot``.
    election: the one held between ``parent`` and the child; None if both are in the same epoch.
    final: the latest final block that the certificates in the chain prove, including the one in the child.
    """
    state = parent.chain.state
    changes: dict[StateKey, Any] = {}
    voting = _complete_change(state.voting, final)
    turns = state.turns.turns
    seats = state.epoch.seats
    first = parent.chain.slot + 1
    if election is not None:
        changes["epoch",] = EpochEntry(schedule.epoch, schedule.seed, election.seats)
        seats = election.seats
        turns = [ProducerSlotCounts(0, 0)] * len(seats)
        first = schedule.first_slot
        changes |= _eject(state, election.struck)
        if state.voting.pending is None:
            voting = _begin_change(voting, election, parent.chain.height + 1)
    if parent.awaits_votes:
        turns = _count_missed(turns, seats, schedule, first, slot)
    place = seats.index(producer_at(schedule, slot))
    turns = [ProducerSlotCounts(t.sealed + 1, t.missed) if i == place else t for i, t in enumerate(turns)]
    changes["turns",] = ProducerSlotCountsEntry(turns)
    if voting is not state.voting:
        changes["voting",] = voting
    begun = state.changed(changes)
    return begun.changed(_revoke_retired_keys(begun)) if len(changes) > 1 else begun


def _complete_change(voting: VotingEntry, final: Checkpoint) -> VotingEntry:
    """Return the voting sets after ``final`` became final: this completes a change that began in or below the block."""
    pending = voting.pending
    if pending is None or final.height < pending.height:
        return voting
    return VotingEntry(voting.set_id + 1, pending.producers, None)


def _begin_change(voting: VotingEntry, election: ElectionResult, height: int) -> VotingEntry:
    """Return the voting sets with a pending change to the elected producers, unless these are in office already."""
    wanted = election.voting
    if not wanted or {p.key_id for p in wanted} == {p.key_id for p in voting.producers}:
        return voting
    return VotingEntry(voting.set_id, voting.producers, PendingSet(height, wanted))


def _eject(state: State, names: list[str]) -> dict[StateKey, Any]:
    """Return the changes of the state that eject members: their candidacies end, and all delegations to them."""
    changes: dict[StateKey, Any] = {}
    for name in names:
        changes["struck", name] = EjectionEntry(state.struck[name].height, 1)
        if name in state.candidates:
            changes["candidate", name] = None
        changes |= {("delegation", *pair): None for pair in state.delegations if pair[1] == name}
    return changes


def _revoke_retired_keys(state: State) -> dict[StateKey, Any]:
    """Return the changes of the state that revoke replaced keys, once these no longer produce or vote."""
    retiring = {key_id: key for key_id, key in state.keys.items() if key.standing is KeyStatus.RETIRING}
    office = keys_in_office(state) if retiring else set()
    return {
        ("key", key_id): type(key)(key.member_id, key.public_key, key.roles, KeyStatus.REVOKED)
        for key_id, key in retiring.items()
        if key_id not in office
    }


def _count_missed(
    turns: list[ProducerSlotCounts], seats: list[Producer], schedule: Schedule, first: int, end: int
) -> list[ProducerSlotCounts]:
    """Return ``turns`` with the slots from ``first`` up to before ``end`` counted as missed by their owners."""
    if end <= first:
        return turns
    size = len(schedule.order)
    missed: dict[bytes, int] = {}
    for offset, producer in enumerate(schedule.order):
        own = schedule.first_slot + offset
        missed[producer.key_id] = _count_multiples(end - own, size) - _count_multiples(first - own, size)
    return [ProducerSlotCounts(t.sealed, t.missed + missed[seat.key_id]) for t, seat in zip(turns, seats, strict=True)]


def _count_multiples(slots: int, size: int) -> int:
    """Return how many of the numbers 0, ``size``, ``2 * size`` and so on are below ``slots``."""
    return max(0, -(-slots // size))
