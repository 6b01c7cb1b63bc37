"""Passes over the blocks of producers that keep anything from becoming final while votes are slow.

A voter has one vote at each height. If a producer does not wait for certificates, its blocks use up the heights at
which a block with its parent's certificate could have got the votes. The other nodes then treat it as if it were down.

This is policy: declining to vote is always safe. It does not start at the first block without a certificate, because
honest producers seal those too, and because a producer that uses all its slots often speeds the chain up.

Source: docs/spec/consensus.md, "When votes are slow".
"""

from collections.abc import Collection, Sequence
from itertools import pairwise
from typing import NamedTuple

from consensus.epochs import producer_at
from consensus.known_chain import KnownChain
from consensus.tree import BlockNode, choose_head
from consensus.votes import VotePool, faults_tolerated, makes_final

OBSTRUCTING_BLOCKS = 4
"""A producer obstructs once it has sealed this many blocks without their parents' certificates, and none is final."""
ACTIVE_HEIGHTS = 2 * OBSTRUCTING_BLOCKS
"""A voter is active if it has voted at most this far below the head. V2 may have barred it from the blocks since."""


class _Streak(NamedTuple):
    """How many blocks a producer has sealed without their parents' certificates, and when that is forgotten."""

    blocks: int
    end_slot: int


class Obstruction:
    """Finds the producers that obstruct finality, and chooses a head without their blocks."""

    def __init__(self, chain: KnownChain, votes: VotePool, own_key_ids: Collection[bytes]) -> None:
        self._chain = chain
        self._votes = votes
        self._own_key_ids = own_key_ids
        self._streaks: dict[bytes, _Streak] = {}

    @property
    def producers(self) -> set[bytes]:
        """The keys of the producers that obstruct."""
        suspects = {key_id for key_id, streak in self._streaks.items() if streak.blocks >= OBSTRUCTING_BLOCKS - 1}
        # If there are more than f, the others are no quorum. Those that are one block short count, to see this in time.
        if len(suspects) > faults_tolerated(len(self._chain.head.schedule.order)):
            return set()
        return {key_id for key_id in suspects if self._streaks[key_id].blocks >= OBSTRUCTING_BLOCKS}

    def note_block(self, node: BlockNode, *, stride: int) -> None:
        """Note a received block. ``stride`` is that of ``VoteDelay``."""
        if stride == 1:
            self._streaks.clear()
            return
        self._streaks = {key_id: streak for key_id, streak in self._streaks.items() if node.slot <= streak.end_slot}

        key_id = _producer_of(node)
        if not makes_final(node.link) and key_id not in self._own_key_ids:
            blocks = self._streaks[key_id].blocks if key_id in self._streaks else 0
            # A producer that uses all its slots seals another such block within this time.
            self._streaks[key_id] = _Streak(blocks + 1, node.slot + 2 * (len(node.schedule.order) + stride))

    def note_final(self) -> None:
        """Note that a block has become final. That clears all but the producers whose blocks were passed over."""
        self._streaks = {key_id: self._streaks[key_id] for key_id in self.producers}

    def choose_head(self, tips: Sequence[BlockNode]) -> BlockNode:
        """Return the best block whose branch has no block of an obstructing producer that a quorum can still avoid."""
        producers = self.producers
        if not producers:
            return choose_head(tips)
        spent_height = self._spent_height()
        head = choose_head(_last_block_before(producers, tip, spent_height) for tip in tips)
        if head.height >= spent_height:
            return head
        # Too many have voted for such a block. Nodes that kept refusing it would split the voters for good.
        return choose_head(_last_block_before(producers, tip, spent_height + 1) for tip in tips)

    def _spent_height(self) -> int:
        """Return the lowest height above which a quorum of active voters has not voted; else the head's."""
        head = self._chain.head
        voted_heights: dict[bytes, int] = {}
        for node in self._chain.tree.nodes.values():
            if node.height >= head.height - ACTIVE_HEIGHTS:
                for key_id in self._votes.voters(node.link):
                    voted_heights[key_id] = max(voted_heights.get(key_id, 0), node.height)

        free_voters = set()
        for key_id in sorted(voted_heights, key=voted_heights.__getitem__):
            free_voters.add(key_id)
            if all(voting_set.is_quorum(free_voters) for voting_set in head.next_voting):
                return voted_heights[key_id]
        return head.height


def _last_block_before(producers: Collection[bytes], tip: BlockNode, from_height: int) -> BlockNode:
    """Return the parent of the branch's first uncertified block by ``producers`` from that height on; else ``tip``."""
    last = tip
    for node, parent in pairwise(tip.branch()):
        if node.height < from_height or node.certified:
            break
        if _producer_of(node) in producers:
            last = parent
    return last


def _producer_of(node: BlockNode) -> bytes:
    return producer_at(node.schedule, node.slot).key_id
