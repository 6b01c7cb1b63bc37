"""Measures how long a quorum takes to vote, and so how many slots must lie between two blocks.

A *round* lasts from the start of a block's slot until a quorum has voted at its height. Certificates would be simpler
to time, but on a slow link rival blocks split the votes, and none forms. A round without a quorum is not measured:
missing votes are not slow ones.

A dishonest voter cannot prolong a round more than by not voting. A dishonest producer can, by releasing its block late.
The rounds of other producers therefore count only if those of f + 1 are slow.

Source: docs/spec/consensus.md, "When votes are slow".
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable
from typing import NamedTuple

from consensus.epochs import producer_at
from consensus.tree import BlockNode
from consensus.votes import faults_tolerated
from ledger.genesis import Genesis
from ledger.state.transition import block_time_ms
from ledger.util.caches import drop_oldest

ROUNDS_KEPT = 2
"""A producer's blocks count as slow only if so many rounds in a row were. One slow round follows every outage."""
STRIDES = 2, 4, 7, 11, 17, 26
"""The distances between blocks, in slots, from which producers choose while votes are slow.

Producers measure different rounds, and may choose neighbouring strides. Each is over 1.5 times the one before, and a
block travels for half a round. So a block sealed after the shorter stride arrives before the turn of the longer one.
"""


def certificate_wait_ms(slot_ms: int) -> int:
    """Return how far into its slot a producer waits for the certificate of its block's parent."""
    return slot_ms // 2


class _OpenRound(NamedTuple):
    """The keys that have voted at one height, and the slots of the blocks at that height, by producer."""

    voters: set[bytes]
    slots: dict[bytes, int]


class VoteDelay:
    """The duration of the latest rounds of votes.

    Attributes:
        round_ms: How long a round takes by the latest measurements; 0 before there are enough.
        stride: How many slots a block should follow its parent: 1, or the first of ``STRIDES`` that a round fits into.
    """

    def __init__(self, genesis: Genesis, own_key_ids: Collection[bytes]) -> None:
        self.round_ms = 0
        self.stride = 1
        self._genesis = genesis
        self._slot_ms = genesis.parameters.slot_ms
        self._own_key_ids = own_key_ids
        self._open_rounds: dict[int, _OpenRound] = {}
        """The rounds that lack a quorum so far, by height."""
        self._measured_height = 0
        self._latest_ms = 0
        self._rounds_ms: OrderedDict[bytes, OrderedDict[int, int]] = OrderedDict()
        """The latest rounds, by the key of the block's producer, and then by the slot in which they ended."""

    @property
    def is_slow(self) -> bool:
        """Whether slots are left empty, and the latest round gives no sign that this is about to end."""
        return self.stride > 1 and self.was_latest_slow

    @property
    def was_latest_slow(self) -> bool:
        """Whether the latest round, of any producer, took longer than a slot."""
        return self._latest_ms > self._slot_ms

    def add_votes(self, target: BlockNode, key_ids: Iterable[bytes], *, now_ms: int) -> None:
        """Record that these keys have voted for ``target``."""
        if target.height <= self._measured_height:
            return
        open_round = self._open_rounds.setdefault(target.height, _OpenRound(set(), {}))
        open_round.voters.update(key_ids)
        open_round.slots[producer_at(target.schedule, target.slot).key_id] = target.slot
        if not all(voting_set.is_quorum(open_round.voters) for voting_set in target.voting):
            return

        self.forget_up_to(target.height)
        seats = len(target.schedule.order)
        for producer, slot in open_round.slots.items():
            self._add_round(producer, slot, now_ms)
        drop_oldest(self._rounds_ms, seats)
        self.round_ms = self._trusted_round_ms(faults_tolerated(seats))
        self.stride = self._choose_stride()

    def forget_up_to(self, height: int) -> None:
        """Stop measuring the rounds up to this height."""
        self._measured_height = max(self._measured_height, height)
        self._open_rounds = {above: votes for above, votes in self._open_rounds.items() if above > height}

    def _add_round(self, producer: bytes, slot: int, now_ms: int) -> None:
        took_ms = max(now_ms - block_time_ms(self._genesis, slot), 0)
        self._latest_ms = took_ms
        # Rounds that end in one slot count once: they are the backlog after a pause of this node or its link.
        rounds_ms = self._rounds_ms.setdefault(producer, OrderedDict())
        rounds_ms[slot + took_ms // self._slot_ms] = took_ms
        drop_oldest(rounds_ms, ROUNDS_KEPT)
        self._rounds_ms.move_to_end(producer)

    def _choose_stride(self) -> int:
        # Waiting for the certificate covers a round that is a little longer than a slot, but not one after another.
        # Once slots are left empty, that therefore ends only if a round fits into a slot.
        tolerance_ms = certificate_wait_ms(self._slot_ms) if self.stride == 1 else 0
        if self.round_ms <= self._slot_ms + tolerance_ms:
            return 1
        return next((stride for stride in STRIDES if self.round_ms <= stride * self._slot_ms), STRIDES[-1])

    def _trusted_round_ms(self, faulty: int) -> int:
        """Return the longest round that the blocks of an honest producer have certainly needed."""
        by_producer = {
            key_id: min(rounds_ms.values())
            for key_id, rounds_ms in self._rounds_ms.items()
            if len(rounds_ms) == ROUNDS_KEPT
        }
        # Its own blocks alone must convince a node. While it seals too often, the others may never get a turn.
        own_ms = [took_ms for key_id, took_ms in by_producer.items() if key_id in self._own_key_ids]
        return max([*own_ms, *sorted(by_producer.values(), reverse=True)[faulty:]], default=0)
