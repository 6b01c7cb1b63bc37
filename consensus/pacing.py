"""Decides at which moment a producer seals. This is policy: no node checks it, and safety does not depend on it.

A block makes its parent final only if it carries the parent's certificate. It should therefore be sealed as soon as
that certificate exists:

- If the certificate comes before the block's slot, the block is sealed *early*, in the slot before its own.
- If it comes in the first half of the slot, the producer waits for it.
- If votes take longer than that, producers leave slots empty.

Nothing here is stored. After a start, a node seals in each of its slots until it has measured the votes again.

Source: docs/spec/consensus.md, "When a block is sealed".
"""

from collections.abc import Callable, Collection, Sequence
from enum import Enum, auto
from itertools import count, pairwise
from math import gcd

from consensus.epochs import producer_at
from consensus.known_chain import KnownChain
from consensus.sealing import needs_votes
from consensus.tree import BlockNode
from consensus.vote_delay import VoteDelay, certificate_wait_ms
from consensus.votes import VotingSet, makes_final
from ledger.state.transition import block_time_ms

LATEST_SEAL = 2, 3
"""Latest time in a slot to seal a block, as a fraction of the slot: two thirds.

The rest of the slot is for sending the block to the next producer, which takes at most a quarter of a slot; see
docs/spec/consensus.md, "Slot length and distance".
"""
EARLY_PARTS = 16
"""A block counts as early if it arrives over a sixteenth of a slot before its slot. Less may be a clock's error."""
ABSENT_SLOTS = 100
"""A producer that has missed a turn is not relied on for this many slots."""


class SlotUse(Enum):
    """What a producer does with its slot."""

    SEAL = auto()
    WAIT = auto()
    """It waits for the head's certificate, until ``Pacer.wait_end_ms`` at most."""
    SKIP = auto()


class Pacer:
    """Chooses the moments at which this node seals.

    Attributes:
        vote_delay: How long the votes for a block take.
        skew_ms_of: Returns by how much the clock of the node with a key is ahead; None if that is unknown.
    """

    def __init__(self, chain: KnownChain, own_key_ids: Collection[bytes]) -> None:
        self.vote_delay = VoteDelay(chain.genesis, own_key_ids)
        self.skew_ms_of: Callable[[bytes], int | None] = lambda _key_id: None
        self._chain = chain
        self._own_key_ids = own_key_ids
        self._slot_ms = chain.genesis.parameters.slot_ms
        self._early_slot = -1
        """The slot of the latest block that was sealed early."""
        self._tried_slot = -1
        """The latest slot for which this node has tried to seal early."""
        self._missed_slots: dict[bytes, int] = {}
        """The latest turn that each producer has missed on the final chain."""

    # -- input -------------------------------------------------------------------------------------------------------

    def note_block(self, node: BlockNode, *, now_ms: int) -> None:
        """Note whether a block of another producer has arrived before its slot, by that producer's clock."""
        ahead_ms = self._bounded(self.skew_ms_of(producer_at(node.schedule, node.slot).key_id) or 0)
        if now_ms + ahead_ms + self._slot_ms // EARLY_PARTS < self._start_ms(node.slot):
            self._early_slot = node.slot

    def note_early_attempt(self, slot: int) -> None:
        """Note that this node has tried to seal the block of ``slot`` early. A failed attempt is not repeated."""
        self._tried_slot = slot
        if self._chain.head.slot == slot:
            self._early_slot = slot

    def note_final(self, branch: Sequence[BlockNode]) -> None:
        """Note the turns that were missed between these blocks: the former final block, and those that follow it."""
        self.vote_delay.forget_up_to(branch[-1].height)
        for parent, node in pairwise(branch):
            if not parent.position.awaits_votes:
                continue
            schedule = node.schedule
            first_slot = max(parent.slot + 1, node.slot - len(schedule.order), schedule.first_slot)
            # A block without its parent's certificate does no more for finality than an empty slot.
            end_slot = node.slot if makes_final(node.link) else node.slot + 1
            self._missed_slots |= {producer_at(schedule, slot).key_id: slot for slot in range(first_slot, end_slot)}

    # -- the current slot --------------------------------------------------------------------------------------------

    def use_of_slot(self, slot: int, now_ms: int, *, is_new_slot: bool, was_waiting: bool) -> SlotUse:
        """Return what to do now with ``slot``, which is the current one and belongs to this node.

        Args:
            slot: It is later than the head's slot.
            now_ms: The time.
            is_new_slot: Whether this is the first decision in the slot.
            was_waiting: Whether the previous decision in the slot was to wait.
        """
        head = self._chain.head
        age = slot - head.slot
        is_ready = head.certified or not needs_votes(head, self._chain.tree.root)
        stride = self.vote_delay.stride

        if not was_waiting:
            if stride > 1:
                seats = len(head.schedule_at(slot).order)
                is_turn = is_slow_turn(age, stride, seats, is_ready=is_ready, is_smooth=makes_final(head.link))
                return SlotUse.SEAL if is_turn and is_new_slot else SlotUse.SKIP
            if not is_new_slot and self._is_too_late(slot, now_ms) and not self._is_own(slot + 1):
                return SlotUse.SKIP

        may_be_certified_soon = not is_ready and age == 1 and now_ms < self.wait_end_ms(slot)
        return SlotUse.WAIT if may_be_certified_soon else SlotUse.SEAL

    def wait_end_ms(self, slot: int) -> int:
        """Return the time in ``slot`` at which its producer stops waiting for a certificate."""
        return self._start_ms(slot) + certificate_wait_ms(self._slot_ms)

    def _is_too_late(self, slot: int, now_ms: int) -> bool:
        """Return whether a block sealed now might arrive after the next producer has sealed its own."""
        numerator, denominator = LATEST_SEAL
        # The fractions are compared by multiplying, because consensus uses no floating-point numbers.
        return (now_ms - self._start_ms(slot)) * denominator > self._slot_ms * numerator

    def _is_own(self, slot: int) -> bool:
        return producer_at(self._chain.head.schedule_at(slot), slot).key_id in self._own_key_ids

    # -- the next slot -----------------------------------------------------------------------------------------------

    def is_early_block_due(self, slot: int) -> bool:
        """Return whether the block after ``slot``, which is the current one, should be sealed early."""
        head = self._chain.head
        needs_child = head.slot == slot and head.certified and needs_votes(head, self._chain.tree.root)
        # If an early block could follow an early one, all would be early, and each would again wait for a whole slot.
        if not needs_child or slot in {self._early_slot, self._tried_slot - 1}:
            return False
        # Records that just miss the early block need the two blocks after it. Without one of these, they would be final
        # up to a slot later than if the block had waited for them.
        return not any(self._is_absent_in(later) for later in (slot + 2, slot + 3))

    def early_start_ms(self, slot: int) -> int:
        """Return when ``slot`` has begun by the clocks of a quorum. Until then, they ignore the next slot's block."""
        return self._start_ms(slot) + max(map(self._lag_of_quorum_ms, self._chain.head.next_voting))

    def _lag_of_quorum_ms(self, voting_set: VotingSet) -> int:
        """Return how far the slowest clock of the fastest quorum is behind. Up to f false clocks cannot raise it."""
        key_ids = [voter.key_id for voter in voting_set.producers]
        skews_ms = [0 if key_id in self._own_key_ids else self.skew_ms_of(key_id) for key_id in key_ids]
        lags_ms = sorted(self._bounded(-skew_ms) for skew_ms in skews_ms if skew_ms is not None)
        return max(lags_ms[: voting_set.quorum], default=0)

    def _is_absent_in(self, slot: int) -> bool:
        """Return whether the producer of a future slot has missed a turn recently."""
        key_id = producer_at(self._chain.head.schedule_at(slot), slot).key_id
        return key_id in self._missed_slots and slot - self._missed_slots[key_id] <= ABSENT_SLOTS

    def _bounded(self, skew_ms: int) -> int:
        """Limit a reported skew to the range from 0 to half a slot, beyond which a node does not seal."""
        return min(max(skew_ms, 0), self._slot_ms // 2)

    def _start_ms(self, slot: int) -> int:
        return block_time_ms(self._chain.genesis, slot)


def is_slow_turn(age: int, stride: int, seats: int, *, is_ready: bool, is_smooth: bool) -> bool:
    """Return whether to seal in the slot that is ``age`` slots after the head's, while votes take ``stride`` slots.

    The usual turn is at ``stride``. If it passes unused, or after rival blocks, producers use the multiples of a step.
    Steps are powers of one number, so a producer with a longer step uses some of the others' turns, and none between
    them. A step is long enough for a block to arrive, and has no factor in common with ``seats``, so all get a turn.

    Args:
        age: At least 1.
        stride: One of ``STRIDES``.
        seats: The number of producers.
        is_ready: Whether the head is certified, or needs no certificate.
        is_smooth: Whether the head carries its parent's certificate, which shows that producers agree on the turns.
    """
    if is_ready and (age == 1 or (is_smooth and age == stride)):
        return True
    base = next(number for number in count(2) if gcd(number, seats) == 1)
    step = base
    while 2 * step <= stride:
        step *= base
    # A block may be under way from the turn at ``stride``, or the head's votes may still arrive.
    first_age = stride if is_ready and not is_smooth else stride + (stride + 1) // 2
    return age >= first_age and age % step == 0
