"""The tree of blocks above the final one, the choice of the branch to follow, and blocks whose parents are missing.

Source: docs/spec/consensus.md, "Votes, certificates, finality".
"""

from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from consensus.election import ElectionResult
from consensus.epochs import ChainPosition, NextEpoch, Schedule, schedule_of, state_before_block, voting_sets
from consensus.votes import BranchFinality, Checkpoint, Link, VotingSet
from ledger.block import Block
from ledger.state.record_index import Overlay
from ledger.state.state import State
from ledger.state.transition import ChainState

ORPHANS_MAX = 64
"""Most blocks to keep while their parents are missing."""
ORPHANS_BYTES_MAX = 16 * 1024 * 1024
"""Greatest total size of these blocks: a few of the largest, or 64 of usual size."""
BLOCK_BYTES = 1_024
"""About the size of a header with a certificate of one voting set."""
ITEM_BYTES = 36
"""Size of a body item without its bitmap."""


class BlockNode:
    """A validated block in the tree, or the final block at its root.

    Attributes:
        block: the block itself; None for genesis.
        position: the chain up to this block, with the highest certified and the highest final block in it.
        chain, finality, height, slot, block_id, last_records_height: parts of ``position``.
        checkpoint: height and id of this block, by which votes name it.
        link: the source and the target that every vote for this block must name.
        schedule: which producer owns each slot of this block's epoch.
        voting: the voting sets that must sign a certificate on this block.
        next_voting: the voting sets that must sign a certificate on a child of this block.
        overlay: the record keys and transaction ids that this block adds to those of its ancestors.
        certified: whether this node knows a certificate on this block, even if no block contains it.
        justified_height: height of the highest certified block among this one and its ancestors.
    """

    def __init__(
        self,
        block: Block | None,
        position: ChainPosition,
        voting: tuple[VotingSet, ...],
        *,
        schedule: Schedule | None = None,
        parent: BlockNode | None = None,
        overlay: Overlay | None = None,
    ) -> None:
        """schedule: that of the block's epoch; None: it is computed from the state."""
        self.block = block
        self.position = position
        self.chain: ChainState = position.chain
        self.finality: BranchFinality = position.finality
        self.last_records_height: int = position.last_records_height
        self.height: int = position.chain.height
        self.slot: int = position.chain.slot
        self.block_id = position.chain.block_id
        self.checkpoint = Checkpoint(self.height, self.block_id)
        self.link = Link(self.finality.justified, self.checkpoint)
        state = position.chain.state
        self.schedule = schedule or schedule_of(state)
        self.voting = voting
        self.parent = parent
        self.overlay = overlay or Overlay()
        self.children: list[BlockNode] = []
        self.certified = False
        self.justified_height: int = parent.justified_height if parent else self.finality.justified.height
        is_same = parent is not None and parent.chain.state.voting is state.voting
        self.next_voting: tuple[VotingSet, ...] = parent.next_voting if parent and is_same else voting_sets(state)
        self._next_epoch: NextEpoch | None = None

    def make_child(
        self, block: Block, chain: ChainState, finality: BranchFinality, schedule: Schedule, overlay: Overlay
    ) -> BlockNode:
        """Return a tree node for a block on top of this one; the caller adds it to the tree."""
        position = ChainPosition(chain, finality, chain.height if block.body else self.last_records_height)
        return BlockNode(block, position, self.next_voting, schedule=schedule, parent=self, overlay=overlay)

    def voting_keys_of_owners(self, key_ids: AbstractSet[bytes]) -> set[bytes]:
        """Return the keys with which the owners of ``key_ids`` vote on a child of this block.

        While a member rotates its key, it may connect with one key and vote with another.
        """
        keys = self.chain.state.keys
        members = {keys[key_id].member_id for key_id in key_ids if key_id in keys}
        voters = (producer for voting_set in self.next_voting for producer in voting_set.producers)
        return {producer.key_id for producer in voters if producer.member_id in members}

    def branch(self) -> Iterator[BlockNode]:
        """Yield this block and its ancestors down to the root of the tree."""
        node: BlockNode | None = self
        while node is not None:
            yield node
            node = node.parent

    def schedule_at(self, slot: int) -> Schedule:
        """Return the schedule for a child of this block in ``slot``, which must not be before this block's slot."""
        epoch = slot // self.schedule.epoch_slots
        return self.schedule if epoch == self.schedule.epoch else self._after_epoch().schedule(epoch)

    def election_before(self, slot: int) -> ElectionResult | None:
        """Return the election before a child in ``slot``; None if the child is in the same epoch as this block."""
        is_same = slot // self.schedule.epoch_slots == self.schedule.epoch
        return None if is_same else self._after_epoch().election

    def state_before_child(self, slot: int, finality: BranchFinality) -> State:
        """Return the state to which the transactions of a child block in ``slot`` are applied.

        finality: the highest certified and final blocks, according to all certificates up to the one in the child.
        """
        return state_before_block(
            self.position, self.schedule_at(slot), self.election_before(slot), slot, finality.final
        )

    def _after_epoch(self) -> NextEpoch:
        if self._next_epoch is None:
            self._next_epoch = NextEpoch(self.position, self.schedule)
        return self._next_epoch


class VotableBlock(NamedTuple):
    """A block that can be certified: source and target of votes for it, and the voting sets that must sign."""

    link: Link
    voting: tuple[VotingSet, ...]


class BlockTree:
    """The final block and every validated block above it.

    Attributes:
        root: the final block.
        nodes: all blocks of the tree by id.
        below: ancestors of the root for which a later block may still contain a certificate, by id.
        made_final: blocks that became final and may not be on disk as final ones yet, by id.
    """

    def __init__(self, root: BlockNode, below: dict[bytes, VotableBlock] | None = None) -> None:
        self.root = root
        self.nodes: dict[bytes, BlockNode] = {root.block_id: root}
        self.below: dict[bytes, VotableBlock] = below or {}
        self.made_final: dict[bytes, BlockNode] = {}

    def add(self, node: BlockNode) -> None:
        """Add a child of a block in the tree."""
        assert node.parent is not None
        node.parent.children.append(node)
        self.nodes[node.block_id] = node

    def get(self, block_id: bytes) -> BlockNode | None:
        """Return a block by its id; None if the tree lacks it."""
        return self.nodes.get(block_id)

    def tips(self) -> list[BlockNode]:
        """Return the latest block of each branch."""
        return [node for node in self.nodes.values() if not node.children]

    def mark_certified(self, node: BlockNode) -> None:
        """Record that ``node`` has a certificate; update ``justified_height`` of the node and its descendants."""
        node.certified = True
        stack = [node]
        while stack:
            here = stack.pop()
            if here.justified_height < node.height:
                here.justified_height = node.height
                stack.extend(here.children)

    def overlays(self, node: BlockNode) -> list[Overlay]:
        """Return the record keys and transaction ids of each block above the final one, from ``node`` down."""
        return [here.overlay for here in node.branch() if here is not self.root]

    def votable_at(self, tip: BlockNode, height: int) -> VotableBlock | None:
        """Return the block at ``height`` on the branch up to ``tip``; None if it can no longer get a certificate."""
        for here in tip.branch():
            if here.height == height:
                return VotableBlock(here.link, here.voting)
        return next((votable for votable in self.below.values() if votable.link.target.height == height), None)

    def make_final(self, new_root: BlockNode) -> tuple[list[BlockNode], list[BlockNode]]:
        """Make ``new_root`` the final block; return the blocks that became final, ascending, and the abandoned ones."""
        path = [node for node in new_root.branch() if node is not self.root][::-1]
        keep: dict[bytes, BlockNode] = {}
        stack = [new_root]
        while stack:
            here = stack.pop()
            keep[here.block_id] = here
            stack.extend(here.children)
        final = {node.block_id for node in path}
        abandoned = [n for i, n in self.nodes.items() if i not in keep and i not in final and n is not self.root]
        justified = new_root.finality.justified.height
        passed = [*self.below.values(), *(VotableBlock(node.link, node.voting) for node in (self.root, *path[:-1]))]
        self.below = {v.link.target.block_id: v for v in passed if justified < v.link.target.height}
        self.nodes = keep
        self.made_final |= {node.block_id: node for node in path}
        self.root = new_root
        new_root.parent = None
        return path, abandoned


def choose_head(tips: Iterable[BlockNode]) -> BlockNode:
    """Return the latest block of the best branch.

    tips: the latest block of each branch above the final block. The best branch is the one with the highest certified
    block. Of several, it is the longest, then the one whose latest block has the earliest slot, then the lowest id.
    """
    return min(tips, key=lambda tip: (-tip.justified_height, -tip.height, tip.slot, tip.block_id))


class Orphans:
    """Blocks that arrived before their parents; the oldest are dropped first."""

    def __init__(self) -> None:
        self._by_parent: dict[bytes, list[Block]] = {}
        self._bytes = 0

    def __len__(self) -> int:
        return sum(map(len, self._by_parent.values()))

    def is_awaited(self, block_id: bytes) -> bool:
        """Return whether a block waits for ``block_id``, its parent."""
        return block_id in self._by_parent

    def add(self, block: Block) -> None:
        """Keep a block until its parent arrives."""
        held = self._by_parent.setdefault(block.sealed.header.parent_id, [])
        if block not in held:
            held.append(block)
            self._bytes += _size(block)
        while len(self) > ORPHANS_MAX or self._bytes > ORPHANS_BYTES_MAX:
            self.take_children(next(iter(self._by_parent)))

    def take_children(self, parent_id: bytes) -> list[Block]:
        """Remove and return the blocks that waited for ``parent_id``."""
        blocks = self._by_parent.pop(parent_id, [])
        self._bytes -= sum(map(_size, blocks))
        return blocks


def _size(block: Block) -> int:
    return BLOCK_BYTES + sum(ITEM_BYTES + len(item.void_bitmap) for item in block.body)
