"""Passes over the blocks of producers that hold finality up while votes are slow.

A voter has one vote at each height. A producer wastes a height if it does not wait for its parent's certificate, or if
its block reaches some voters just before a rival does. Nodes measure rounds separately, so they cannot agree on which
block was out of turn. But they all see whose blocks were in *conflict*. Producers that keep to the turns have few with
each other, so the producer at fault is in most of them. The other nodes then treat it as if it were down.

This is policy: declining to vote or to seal is always safe.

Source: docs/spec/consensus.md, "When votes are slow".
"""

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import pairwise
from typing import NamedTuple

from consensus.epochs import producer_at
from consensus.known_chain import KnownChain
from consensus.tree import BlockNode, choose_head
from consensus.vote_delay import VoteDelay
from consensus.votes import VotePool, faults_tolerated, makes_final

CONFLICTS_MIN = 4
"""A producer is passed over once it is in this many conflicts. Honest ones have a few while they adapt to a delay."""
MEMORY_HEIGHTS = 200
"""A conflict counts for this many blocks, so a producer gains little by pausing until it is forgotten."""
ACTIVE_HEIGHTS = 8
"""A voter is active if it has voted at most this far below the head. V2 may have barred it from the blocks since."""


class _Conflict(NamedTuple):
    """A wasted height, and the keys of the one or two producers whose blocks were involved."""

    height: int
    producers: frozenset[bytes]


class Obstruction:
    """Finds the producers that obstruct finality, and chooses a head without their blocks.

    Attributes:
        producers: The keys of the producers that are passed over. This node's own may be among them.
    """

    def __init__(self, chain: KnownChain, votes: VotePool, vote_delay: VoteDelay) -> None:
        self.producers: set[bytes] = set()
        self._chain = chain
        self._votes = votes
        self._vote_delay = vote_delay
        self._conflicts: set[_Conflict] = set()
        self._outage_slot = -1

    def note_block(self, node: BlockNode) -> None:
        """Note a block that is about to enter the tree."""
        parent = node.parent
        assert parent is not None
        if self._vote_delay.round_ms <= self._chain.genesis.parameters.slot_ms:
            self._forget()
            return

        for other in self._blocks_in_conflict(node, parent):
            if min(node.slot, other.slot) > self._outage_slot:
                self._conflicts.add(_Conflict(node.height, frozenset({_producer_of(node), _producer_of(other)})))
        # A conflict has done no harm if a block at its height has made its parent final all the same.
        if makes_final(parent.link) and makes_final(node.link):
            self._conflicts = {conflict for conflict in self._conflicts if conflict.height != parent.height}

        head_height = self._chain.head.height
        self._conflicts = {conflict for conflict in self._conflicts if conflict.height >= head_height - MEMORY_HEIGHTS}
        # Those at the head's height may still turn out harmless.
        settled = [conflict for conflict in self._conflicts if conflict.height < head_height]
        self.producers = _find_culprits(settled, faults_tolerated(len(node.schedule.order)))

    def note_outage(self, slot: int) -> None:
        """Note that no quorum is connected in ``slot``. That explains any conflict of the blocks sealed until then."""
        self._outage_slot = slot
        self._forget()

    def _forget(self) -> None:
        self._conflicts.clear()
        self.producers = set()

    def _blocks_in_conflict(self, node: BlockNode, parent: BlockNode) -> list[BlockNode]:
        """Return the block's rivals, and its parent if the block lacks that certificate without a reason."""
        # Such a block takes no votes. Many arrive when a partition ends.
        if node.height < self._chain.head.height:
            return []
        rivals = self._blocks_at(node.height)
        # Until producers leave slots empty, honest ones also seal without a certificate that is late.
        if makes_final(node.link) or self._vote_delay.stride == 1:
            return rivals
        # A parent may never get a certificate if a rival takes votes. Otherwise the block is early, or the parent late.
        others = [other for other in self._blocks_at(parent.height) if other is not parent]
        has_excuse = any(_producer_of(other) not in self.producers for other in others)
        return rivals if has_excuse else [*rivals, parent]

    def _blocks_at(self, height: int) -> list[BlockNode]:
        return [node for node in self._chain.tree.nodes.values() if node.height == height]

    def should_abstain(self, key_id: bytes, slot: int) -> bool:
        """Return whether this node should leave ``slot`` empty, because the others would pass over its block.

        That would also spend its vote at that height. But they may disagree, or abstain too, so it waits only for
        as many turns as there are producers.
        """
        head = self._chain.head
        is_others_turn = slot - head.slot <= len(head.schedule.order) * self._vote_delay.stride
        return key_id in self.producers and self._vote_delay.was_latest_slow and is_others_turn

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


def _find_culprits(conflicts: Collection[_Conflict], faulty: int) -> set[bytes]:
    """Return the producer with the most conflicts, then the one with the most of the rest: ``faulty`` at most.

    If two have conflicts only with each other, all nodes choose the same one. It may be the honest one, which then
    stops sealing, so the other must stop or turn against a third.
    """
    culprits: set[bytes] = set()
    for _ in range(faulty):
        unexplained = [conflict for conflict in conflicts if culprits.isdisjoint(conflict.producers)]
        counts = Counter(key_id for conflict in unexplained for key_id in conflict.producers)
        most, key_id = max(((count, key_id) for key_id, count in counts.items()), default=(0, b""))
        if most < CONFLICTS_MIN:
            break
        culprits.add(key_id)
    return culprits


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
