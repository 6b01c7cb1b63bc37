"""A block's slot and epoch determine the counts of missed slots, elections, ejections and voting sets."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.epochs import (
    ChainPosition,
    NextEpoch,
    Schedule,
    genesis_position,
    producer_at,
    schedule_of,
    state_before_block,
    voting_sets,
)
from consensus.votes import BranchFinality, Checkpoint
from ledger.block import Slot
from ledger.state.state import State
from ledger.state_entries import (
    EjectionEntry,
    KeyStatus,
    PendingSet,
    Producer,
    ProducerSlotCounts,
    ProducerSlotCountsEntry,
    VotingEntry,
)
from ledgerd.node.simulator.sim_chain import EPOCH_SLOTS, make_genesis, member_name, producer_key


def producer(number: int) -> Producer:
    key = producer_key(number)
    return Producer(member_name(number), key.key_id, key.public_key)


def position(members: int = 5, seats: int = 4, *, slot: int = 0, owes: bool = True) -> ChainPosition:
    """Return a chain whose last block, of height 1, is in ``slot``; ``owes``: it has records that are not final."""
    at = genesis_position(make_genesis(members, seats))
    chain = replace(at.chain, height=1, slot=Slot(slot), block_id=b"b" * 32)
    return ChainPosition(chain, at.finality, 1 if owes else 0)


def with_state(at: ChainPosition, state: State) -> ChainPosition:
    return replace(at, chain=replace(at.chain, state=state))


def child(at: ChainPosition, slot: int, *, final: int = 0) -> State:
    """Return the state before the transactions of the next block."""
    schedule, election = schedule_of(at.chain.state), None
    if slot // EPOCH_SLOTS != schedule.epoch:
        following = NextEpoch(at, schedule)
        schedule, election = following.schedule(slot // EPOCH_SLOTS), following.election
    return state_before_block(at, schedule, election, slot, Checkpoint(final, b"f" * 32))


def turns_by_hand(schedule: Schedule, seats: list[Producer], skipped: range, slot: int) -> list[ProducerSlotCounts]:
    """Count slot by slot."""
    missed = [producer_at(schedule, s) for s in skipped]
    return [ProducerSlotCounts(int(producer_at(schedule, slot) == seat), missed.count(seat)) for seat in seats]


@given(st.integers(0, EPOCH_SLOTS - 2), st.data())
def test_skipped_slots_count_while_votes_are_owed(slot: int, data: st.DataObject) -> None:
    at = position(slot=slot)
    to = data.draw(st.integers(slot + 1, EPOCH_SLOTS - 1))
    schedule, seats = schedule_of(at.chain.state), at.chain.state.epoch.seats
    assert child(at, to).turns.turns == turns_by_hand(schedule, seats, range(slot + 1, to), to)
    idle = replace(at, last_records_height=0)
    assert child(idle, to).turns.turns == turns_by_hand(schedule, seats, range(0), to)


@given(st.integers(0, EPOCH_SLOTS - 1), st.integers(EPOCH_SLOTS, 5 * EPOCH_SLOTS))
def test_a_new_epoch_begins_with_fresh_turns(slot: int, to: int) -> None:
    at = position(slot=slot)
    state = child(at, to)
    schedule = schedule_of(state)
    assert schedule.epoch == to // EPOCH_SLOTS
    assert state.epoch.seed == at.finality.final.block_id
    assert state.turns.turns == turns_by_hand(schedule, state.epoch.seats, range(schedule.first_slot, to), to)


def test_producer_that_missed_more_than_half_ranks_last() -> None:
    at = position()
    turns = ProducerSlotCountsEntry(
        [ProducerSlotCounts(1, 1), ProducerSlotCounts(1, 2), ProducerSlotCounts(0, 0), ProducerSlotCounts(3, 0)]
    )
    at = with_state(replace(at, last_records_height=0), at.chain.state.changed({("turns",): turns}))
    seats = child(at, EPOCH_SLOTS).epoch.seats
    # The second seat's holder comes after the fifth member, who had no seat; one that missed half is not idle.
    assert [seat.member_id for seat in seats] == [member_name(n) for n in (0, 2, 3, 4)]


def test_missed_slots_at_the_end_of_an_epoch_count_in_the_election() -> None:
    at = position(slot=0)
    # Everybody but the one who sealed in slot 0 missed all its slots: nobody ranks before the other for it.
    state = at.chain.state
    sealer = producer_at(schedule_of(state), 0)
    place = state.epoch.seats.index(sealer)
    turns = [ProducerSlotCounts(9, 0) if i == place else ProducerSlotCounts(0, 0) for i in range(4)]
    at = with_state(at, state.changed({("turns",): ProducerSlotCountsEntry(turns)}))
    seats = child(at, EPOCH_SLOTS + 1).epoch.seats
    assert {seat.member_id for seat in seats[:2]} == {sealer.member_id, member_name(4)}


def test_the_slot_behind_the_last_block_of_an_epoch_counts_for_the_election() -> None:
    at = position(slot=EPOCH_SLOTS - 2)
    state = at.chain.state
    last = producer_at(schedule_of(state), EPOCH_SLOTS - 1)
    turns = [ProducerSlotCounts(1, 1) if seat == last else ProducerSlotCounts(1, 0) for seat in state.epoch.seats]
    at = with_state(at, state.changed({("turns",): ProducerSlotCountsEntry(turns)}))
    # With this slot it missed two of three, and the fifth member takes its seat.
    assert last.member_id not in {seat.member_id for seat in child(at, EPOCH_SLOTS).epoch.seats}


def pending_on(at: ChainPosition, height: int) -> ChainPosition:
    wanted = [producer(n) for n in (0, 1, 2, 4)]
    voting = VotingEntry(0, at.chain.state.voting.producers, PendingSet(height, wanted))
    return with_state(at, at.chain.state.changed({("voting",): voting}))


@pytest.mark.parametrize(("final", "set_id"), [(0, 0), (4, 0), (5, 1), (6, 1)])
def test_a_change_completes_when_the_block_that_scheduled_it_is_final(final: int, set_id: int) -> None:
    at = pending_on(position(), 5)
    state = child(at, 1, final=final)
    assert state.voting.set_id == set_id
    assert (state.voting.pending is None) == bool(set_id)
    # The block itself still needs both sets: they are read off its parent.
    assert [s.set_id for s in voting_sets(at.chain.state)] == [0, 1]


@pytest.mark.parametrize("final", [0, 5])
def test_no_change_is_scheduled_on_a_parent_with_one_pending(final: int) -> None:
    """No change of the voting set is scheduled while one is pending, even in the block that completes it."""
    at = pending_on(position(), 5)
    turns = ProducerSlotCountsEntry([ProducerSlotCounts(1, 0)] * 4)
    at = with_state(at, at.chain.state.changed({("turns",): turns}))
    state = child(at, EPOCH_SLOTS, final=final)
    assert state.epoch.epoch == 1
    assert (state.voting.pending is None) == (final == 5)
    assert state.voting.set_id == (1 if final == 5 else 0)


def test_the_same_voters_in_another_order_are_no_change() -> None:
    at = position()
    state = at.chain.state
    shuffled = VotingEntry(0, state.voting.producers[::-1], None)
    assert child(with_state(at, state.changed({("voting",): shuffled})), EPOCH_SLOTS).voting == shuffled


def struck(at: ChainPosition, *numbers: int, height: int = 1) -> ChainPosition:
    changes = {("struck", member_name(n)): EjectionEntry(height + i, 0) for i, n in enumerate(numbers)}
    return with_state(at, at.chain.state.changed(changes))


def test_ejected_member_is_out_at_the_next_epoch() -> None:
    at = struck(position(), 2)
    assert child(at, 1).struck[member_name(2)].is_out == 0
    state = child(at, EPOCH_SLOTS)
    assert member_name(2) not in {seat.member_id for seat in state.epoch.seats}
    assert state.struck[member_name(2)].is_out == 1
    assert member_name(2) not in state.candidates
    assert all(to != member_name(2) for _, to in state.delegations)
    assert state.voting.pending is not None
    assert member_name(2) not in {p.member_id for p in state.voting.pending.producers}


def test_at_most_f_leave_in_one_epoch_in_order_of_ejection() -> None:
    at = struck(position(), 3, 1)
    state = child(at, EPOCH_SLOTS)
    assert {name for name, entry in state.struck.items() if entry.is_out} == {member_name(3)}
    assert member_name(1) in {seat.member_id for seat in state.epoch.seats}
    later = replace(at.chain, state=state, slot=Slot(EPOCH_SLOTS))
    state = child(replace(at, chain=later), 2 * EPOCH_SLOTS)
    assert {name for name, entry in state.struck.items() if entry.is_out} == {member_name(1), member_name(3)}


def test_ejected_non_producers_take_no_place_in_the_queue() -> None:
    """Members without a seat do not count towards the limit on ejections, so they cannot delay a producer's."""
    at = struck(position(members=7), 5, 6, 3)
    state = child(at, EPOCH_SLOTS)
    assert {name for name, entry in state.struck.items() if entry.is_out} == {member_name(n) for n in (3, 5, 6)}


def test_seats_are_kept_without_candidates() -> None:
    at = position()
    state = at.chain.state.changed({("candidate", member_name(n)): None for n in range(5)})
    after = child(with_state(at, state), EPOCH_SLOTS)
    assert after.epoch.seats == at.chain.state.epoch.seats
    assert after.voting == at.chain.state.voting


def test_retiring_key_is_revoked_once_it_is_no_longer_in_use() -> None:
    at = pending_on(position(), 5)
    key_id = producer_key(3).key_id
    key = at.chain.state.keys[key_id]
    retiring = type(key)(key.member_id, key.public_key, key.roles, KeyStatus.RETIRING)
    at = with_state(at, at.chain.state.changed({("key", key_id): retiring, ("candidate", member_name(3)): None}))
    assert child(at, EPOCH_SLOTS).keys[key_id].standing is KeyStatus.RETIRING
    assert child(at, 1, final=5).keys[key_id].standing is KeyStatus.RETIRING
    assert child(at, EPOCH_SLOTS, final=5).keys[key_id].standing is KeyStatus.REVOKED


def test_justified_block_awaits_no_more_votes() -> None:
    at = position()
    assert at.awaits_votes
    here = Checkpoint(1, at.chain.block_id)
    assert not replace(at, finality=BranchFinality(here, at.finality.final)).awaits_votes
