"""Decides when a producer seals an empty block, and makes the block.

Source: docs/spec/consensus.md, "When a block is sealed".
"""

from consensus.tree import BlockNode
from consensus.votes import BranchFinality, VotePool, link_of
from ledger.block import Block, Certificate, SealedHeader, block_id_of
from ledger.crypto import PrivateKey
from ledger.state.transition import BodyBuilder, chain_after, make_header

UNCERTIFIED_BLOCKS_MAX = 2_000
"""After this many blocks without a certificate, each empty block waits one slot longer than the one before."""


def needs_votes(head: BlockNode, final: BlockNode) -> bool:
    """Return whether records or a change of the voting set wait for finality."""
    return head.last_records_height > final.height or head.chain.state.voting.pending is not None


def is_empty_block_due(head: BlockNode, final: BlockNode, slot: int, *, has_active_quorum: bool) -> bool:
    """Return whether to seal a block without transactions: to get votes for earlier blocks, or as a heartbeat.

    After ``max_unfinal`` blocks that are not final, empty blocks are sealed only while a quorum of producers is
    connected: without a quorum, no block can become final. If they are connected but do not vote, for example with a
    full disk, empty blocks become ever rarer, so that the head stays within ``TARGET_AHEAD_MAX`` for years.
    """
    parameters = head.chain.state.parameters
    is_heartbeat = slot - head.slot >= parameters.heartbeat_slots
    if not needs_votes(head, final) and not is_heartbeat:
        return False
    if slot - head.slot < head.height - head.justified_height - UNCERTIFIED_BLOCKS_MAX:
        return False
    return head.height - final.height < parameters.max_unfinal or has_active_quorum


def certificate_to_carry(parent: BlockNode, votes: VotePool, best: Certificate | None) -> Certificate | None:
    """Return the certificate to put into a child of ``parent``; None if the branch contains the latest one already.

    best: the certificate for the highest block that this node knows.
    """
    for node in parent.branch():
        if node.height <= parent.finality.justified.height:
            return None
        if best is not None and link_of(best) == node.link:
            return best
        certificate = votes.certificate(node.link, node.voting)
        if certificate is not None:
            return certificate
    return None


def finality_with(parent: BlockNode, certificate: Certificate | None) -> BranchFinality:
    """Return the highest certified and final blocks of the branch, once a child of ``parent`` has ``certificate``."""
    return parent.finality.with_certificate_on(link_of(certificate)) if certificate else parent.finality


def seal_block(
    parent: BlockNode, slot: int, key: PrivateKey, builder: BodyBuilder, certificate: Certificate | None
) -> BlockNode:
    """Make a block on top of ``parent``, sign it with ``key``, and return it as a node of the block tree."""
    header = make_header(parent.chain, slot, key.key_id, builder, certificate)
    sealed = SealedHeader(header, key.sign(block_id_of(header)), certificate)
    return parent.make_child(
        Block(sealed, builder.body),
        chain_after(parent.chain, header, builder.state_after()),
        finality_with(parent, certificate),
        parent.schedule_at(slot),
        builder.seen.overlay,
    )
