"""Checks who may seal a block, its signature, and the certificate in it: the votes of a quorum for an earlier block.

Nodes and audits use the same functions. ``ledger.state.transition`` checks the transactions.

Source: docs/spec/consensus.md, "Blocks".
"""

from collections.abc import Callable

from consensus.epochs import Schedule, producer_at
from consensus.pending_transactions import PendingTransactions
from consensus.tree import BlockNode, BlockTree, VotableBlock
from consensus.votes import BranchFinality, Link, SignatureCheck, VotePool, check_certificate, link_of
from ledger.block import Block, Certificate, SealedHeader, block_id_of, certificate_hash
from ledger.crypto import is_valid_signature
from ledger.errors import (
    EncodingError,
    InvalidBlock,
    InvalidTransaction,
    InvalidVote,
    UnusableTransaction,
    WrongProducer,
)
from ledger.genesis import Genesis
from ledger.state.record_index import RecordIndex, RecordsOnBranch
from ledger.state.transition import apply_block, block_time_ms
from ledger.state.validation import CheckedTransaction


def check_sealed_header(sealed: SealedHeader, public_key: bytes, chain_id: bytes, is_valid: SignatureCheck) -> None:
    """Check a block's header as far as possible without its parent: chain id, signature, hash of the certificate.

    Raises InvalidBlock.

    public_key: of the header's producer.
    """
    header = sealed.header
    # [REJECT] The header is for this chain
    if header.chain_id != chain_id:
        raise InvalidBlock(
            "the block is for a different chain", where="chain_id", expected=chain_id, actual=header.chain_id
        )
    # [REJECT] The header is signed by its producer
    if not is_valid(public_key, block_id_of(header), sealed.signature):
        raise InvalidBlock("invalid signature", where="signature", actual=sealed.signature)
    # [REJECT] The certificate has the hash that the header states
    if certificate_hash(sealed.certificate) != header.qc_hash:
        raise InvalidBlock("the certificate does not match the header", where="qc_hash", actual=header.qc_hash)


def check_slot(parent: BlockNode, slot: int, producer_key_id: bytes) -> Schedule:
    """Check that a producer may seal a child of ``parent`` in ``slot``; return the schedule of the slot's epoch.

    Raises InvalidBlock.
    """
    # [REJECT] The block's slot is later than its parent's
    if slot <= parent.slot:
        raise InvalidBlock(
            "the block's slot is not later than its parent's slot",
            where="slot",
            expected=f"> {parent.slot}",
            actual=slot,
        )
    schedule = parent.schedule_at(slot)
    owner = producer_at(schedule, slot)
    # [REJECT] The producer owns this slot
    if owner.key_id != producer_key_id:
        raise WrongProducer(
            "the slot belongs to a different producer",
            where="producer_key_id",
            expected=f"{owner.key_id.hex()} ({owner.member_id}) in slot {slot}",
            actual=producer_key_id,
        )
    return schedule


def check_carried_certificate(
    certificate: Certificate | None,
    parent: BlockNode,
    votable_at: Callable[[int], VotableBlock | None],
    verified_signature: Callable[[Link, bytes], bytes | None] = lambda _link, _key: None,
    is_valid: SignatureCheck = is_valid_signature,
) -> BranchFinality:
    """Check the certificate in a child of ``parent``; return the highest certified and final blocks of that branch.

    votable_at: returns the block at a height, from ``parent`` downwards; None if it can no longer get a certificate.
    verified_signature: returns the signature of a vote, given its link and key id, if this node has verified it before;
        else None.
    Raises InvalidBlock whose ``where`` begins with ``certificate.``
    """
    if certificate is None:
        return parent.finality
    link = link_of(certificate)
    last = parent.finality.justified.height
    votable = votable_at(link.target.height) if link.target.height > last else None
    # [REJECT] The certificate's target is an ancestor, and is higher than any that this branch has certified
    if votable is None:
        raise InvalidBlock(
            "the certificate must be for an ancestor of this block that is later than the last certified block",
            where="certificate.t_height",
            expected=f"{last + 1} to {parent.height}",
            actual=link.target.height,
        )
    # [REJECT] The certificate's target is this branch's block at that height, and its source is the highest block that
    # was certified in the chain up to the target
    for name, expected, actual in (
        ("t_id", votable.link.target.block_id, link.target.block_id),
        ("s_height", votable.link.source.height, link.source.height),
        ("s_id", votable.link.source.block_id, link.source.block_id),
    ):
        if actual != expected:
            raise InvalidBlock(
                "the value does not match the chain", where=f"certificate.{name}", expected=expected, actual=actual
            )
    try:
        check_certificate(certificate, votable.voting, parent.chain.chain_id, verified_signature, is_valid)
    except InvalidVote as error:
        raise InvalidBlock.from_error(error, where=f"certificate.{error.where}") from None
    return parent.finality.with_certificate_on(link)


class BlockValidator:
    """Validates blocks whose parents are in the block tree."""

    def __init__(
        self,
        genesis: Genesis,
        tree: BlockTree,
        index: RecordIndex,
        pending: PendingTransactions,
        votes: VotePool,
        is_valid: SignatureCheck,
    ) -> None:
        self._genesis = genesis
        self._tree = tree
        self._index = index
        self._pending = pending
        self._votes = votes
        self._is_valid = is_valid

    def validate(self, block: Block, *, is_signed: bool = True) -> BlockNode:
        """Validate a block, and return it as a node of the block tree. Raises InvalidBlock.

        is_signed: whether the header has already passed ``check_sealed_header``; if not, it is checked here.
        """
        header = block.sealed.header
        certificate = block.sealed.certificate
        parent = self._tree.nodes[header.parent_id]
        schedule = check_slot(parent, header.slot, header.producer_key_id)
        if not is_signed:
            public_key = producer_at(schedule, header.slot).public_key
            check_sealed_header(block.sealed, public_key, parent.chain.chain_id, self._is_valid)
        finality = check_carried_certificate(
            certificate, parent, lambda at: self._tree.votable_at(parent, at), self._votes.signature, self._is_valid
        )
        transactions = [self._transaction(index, item.tx_id, parent) for index, item in enumerate(block.body)]
        seen = RecordsOnBranch(self._index, self._tree.overlays(parent))
        time_ms = block_time_ms(self._genesis, header.slot)
        begin = parent.state_before_child(header.slot, finality)
        chain = apply_block(
            parent=parent.chain,
            begin=begin,
            block=block,
            transactions=transactions,
            time_ms=time_ms,
            seen=seen,
            read_items=self._pending.read_items,
        )
        return parent.make_child(block, chain, finality, schedule, seen.overlay)

    def _transaction(self, index: int, tx_id: bytes, parent: BlockNode) -> CheckedTransaction:
        try:
            return self._pending.transaction(tx_id, parent.chain.state)
        except (InvalidTransaction, EncodingError, UnusableTransaction) as error:
            # [REJECT] Every transaction follows the rules in force, which may have changed since it arrived
            where = f"body[{index}].{error.where}"
            raise InvalidBlock.from_error(error, where=where) from None
