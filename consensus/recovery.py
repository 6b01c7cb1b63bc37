"""Stores the data that a node needs about the latest final block, and restores them after a restart.

Source: docs/spec/protocol.md, "Storage".
"""

from collections.abc import Callable, Iterable, Sequence

from consensus.epochs import ChainPosition, genesis_position, voting_sets
from consensus.rows import FinalPoint, VotableBlockRow, VotingSetRow, read_block, read_final_point
from consensus.tree import BlockNode, BlockTree, VotableBlock
from consensus.votes import BranchFinality, Checkpoint, Link, VotingSet
from ledger.block import BlockId, Height, Slot
from ledger.errors import StoreDamaged
from ledger.genesis import Genesis, chain_id_of
from ledger.state.state import State, state_from_rows
from ledger.state.transition import ChainState
from ledger.storage.store import KeySpace, Store, space_range


def genesis_node(genesis: Genesis) -> BlockNode:
    """Return the root of the block tree for a chain without blocks."""
    position = genesis_position(genesis)
    return BlockNode(None, position, voting_sets(position.chain.state))


def restore_tree(genesis: Genesis, store: Store, check_version: Callable[[int, int], None]) -> BlockTree:
    """Return a block tree that has only the final block of the store.

    Raises StoreDamaged if rows of the store contradict each other.
    check_version: gets the chain's protocol version and the final height; raises ProgramTooOld if the program does not
        support that version.
    """
    point = read_final_point(store)
    if point is None:
        return BlockTree(genesis_node(genesis))
    chain_id = chain_id_of(genesis)
    block = read_block(store, point.block_id)
    if block is None or block.sealed.header.chain_id != chain_id:
        raise StoreDamaged(
            "the final block is missing or belongs to a different chain",
            where=f"height {point.height}",
            expected=f"chain {chain_id.hex()}",
            actual="no block" if block is None else block.sealed.header.chain_id.hex(),
            hint="Use the genesis file that this data directory was created with, or use an empty directory",
        )
    # A later version may keep entries in the state that this program cannot read.
    check_version(block.sealed.header.version, point.height)
    state = state_from_rows(store.scan(*space_range(KeySpace.STATE)), block.sealed.header.state_root)
    position, voting, votables = restore_position(point, chain_id, state)
    return BlockTree(BlockNode(block, position, voting), {v.link.target.block_id: v for v in votables})


def restore_position(
    point: FinalPoint, chain_id: bytes, state: State
) -> tuple[ChainPosition, tuple[VotingSet, ...], list[VotableBlock]]:
    """Return the position and voting sets of the final block in ``point``, and its ancestors that can still get votes.

    This reverses ``make_final_point``. state: the state after the final block.
    """
    chain = ChainState(
        chain_id,
        Height(point.height),
        Slot(point.slot_after - 1),
        BlockId(point.block_id),
        state,
        point.frontier(),
    )
    finality = BranchFinality(
        Checkpoint(point.justified_height, point.justified_id),
        Checkpoint(point.branch_final_height, point.branch_final_id),
    )
    sets = {row.set_id: VotingSet(row.set_id, tuple(row.producers)) for row in point.sets}
    below = [
        VotableBlock(
            Link(Checkpoint(row.s_height, row.s_id), Checkpoint(row.t_height, row.t_id)),
            tuple(sets[i] for i in row.set_ids),
        )
        for row in point.below
    ]
    return ChainPosition(chain, finality, point.last_records_height), tuple(sets[i] for i in point.set_ids), below


def make_final_point(position: ChainPosition, voting: Sequence[VotingSet], below: Iterable[VotableBlock]) -> FinalPoint:
    """Return the row with the position of a final block, and with the voting sets of the block and its ancestors.

    voting: the voting sets that had to sign the block. below: the block's ancestors that can still get a certificate.
    """
    chain = position.chain
    votables = list(below)
    sets = {s.set_id: s for group in (voting, *(v.voting for v in votables)) for s in group}
    return FinalPoint(
        height=chain.height,
        block_id=chain.block_id,
        slot_after=chain.slot + 1,
        history_size=chain.history.size,
        history=list(chain.history.subtrees),
        justified_height=position.finality.justified.height,
        justified_id=position.finality.justified.block_id,
        branch_final_height=position.finality.final.height,
        branch_final_id=position.finality.final.block_id,
        last_records_height=position.last_records_height,
        set_ids=[s.set_id for s in voting],
        below=[VotableBlockRow(*v.link.source, *v.link.target, [s.set_id for s in v.voting]) for v in votables],
        sets=[VotingSetRow(set_id, list(s.producers)) for set_id, s in sorted(sets.items())],
    )
