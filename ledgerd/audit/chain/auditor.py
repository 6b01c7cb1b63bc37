"""Verifies blocks one after the other, each computed again from its raw bytes.

Source: docs/spec/audit-checks.md, "What is checked, in order".
"""

from collections.abc import Callable
from dataclasses import dataclass

from consensus.block_checks import check_carried_certificate, check_slot
from consensus.epochs import Schedule, producer_at
from consensus.recovery import genesis_node, make_final_point, restore_position
from consensus.rows import FinalPoint
from consensus.tree import BlockNode, VotableBlock
from consensus.votes import check_certificate
from consensus.voting_set_proof import VotingProof, prove_voting_sets
from ledger.block import (
    Block,
    BodyItem,
    BodyItems,
    Certificate,
    Header,
    SealedHeader,
    Totals,
    block_id_of,
    certificate_hash,
)
from ledger.cdr import RECORD_TYPES
from ledger.codec import decode, decode_noncanonical, type_name
from ledger.errors import EncodingError, InvalidBlock, InvalidVote, LedgerError
from ledger.genesis import Genesis
from ledger.state.record_index import Overlay, RecordsOnBranch
from ledger.state.state import State
from ledger.state.transition import ChainState, apply_block, block_time_ms
from ledger.state.validation import CheckedTransaction, Rules, check_transaction
from ledger.transaction import Transaction
from ledgerd.audit.chain.prechecks import NO_PRECHECKS, BlockPrechecks
from ledgerd.audit.chain.raw_blocks import RawBlock, RawFinality
from ledgerd.audit.chain.seen_records import SeenRecords

RulesOf = Callable[[State], Rules]
"""Returns the rules for records that apply to the block after the given state of the chain."""


@dataclass(frozen=True, slots=True)
class VerifiedBlock:
    """A verified block, and the changes that it made.

    Attributes:
        is_election: the block begins an epoch, so producers were elected.
        struck: members that this election ejected because they had signed contradicting messages.
        set_id: number of the voting set that is in office after the block.
    """

    height: int
    block_id: bytes
    tx_ids: list[bytes]
    totals: Totals
    overlay: Overlay
    is_election: bool
    struck: list[str]
    set_id: int


class ChainAuditor:
    """Verifies the blocks of a chain one after the other.

    Attributes:
        last: the last block that was verified; at first genesis.
        header: the header of ``last``; None for genesis.
        founders: the voting set of genesis.
        index: the records and transactions in the verified blocks, without duplicates.
    """

    def __init__(self, genesis: Genesis, rules_of: RulesOf, index: SeenRecords | None = None) -> None:
        """Begin at genesis.

        rules_of: returns the rules for the next block's records; raises ProgramTooOld if this program lacks them.
        index: the records and transactions that an earlier audit has seen, if this one continues it. ``close`` closes
        the index.
        """
        self.genesis = genesis
        self._rules_of = rules_of
        self.index = SeenRecords() if index is None else index
        self._raw: dict[bytes, bytes] = {}
        self.last = genesis_node(genesis)
        self.founders = self.last.voting[0]
        self.header: Header | None = None
        self._prechecked = NO_PRECHECKS
        self._votables: dict[int, VotableBlock] = {}
        """The blocks that may still get a certificate, by height, each with the voting sets that must sign it."""

    @property
    def chain(self) -> ChainState:
        """Return the state of the chain after the last verified block."""
        return self.last.chain

    def continue_after(self, point: FinalPoint, header: Header, state: State) -> None:
        """Begin after a block that is already verified, by an earlier audit or by the proof of a snapshot.

        point, header: that block. state: the chain's state after it.
        """
        position, voting, below = restore_position(point, self.chain.chain_id, state)
        self.last = BlockNode(None, position, voting)
        self.header = header
        votables = [*below, VotableBlock(self.last.link, voting)]
        self._votables = {votable.link.target.height: votable for votable in votables}

    def close(self) -> None:
        """Remove temporary files."""
        self.index.close()

    def verify_next(self, raw: RawBlock, prechecked: BlockPrechecks = NO_PRECHECKS) -> VerifiedBlock:
        """Verify the next block. Raises a LedgerError whose ``where`` names the first difference.

        prechecked: results of checks of this block that were made in advance.
        """
        self._prechecked = prechecked
        # Unknown rules must be reported first, because they may change the encoding.
        self._rules = self._rules_of(self.chain.state)
        sealed = decode_part(raw.sealed, SealedHeader, "header")
        parent = self.last
        header = sealed.header
        self._check_continues_chain(header, raw.stated_id)
        schedule = check_slot(parent, header.slot, header.producer_key_id)
        finality = check_carried_certificate(
            sealed.certificate, parent, self._votables.get, is_valid=prechecked.is_valid
        )
        block = Block(sealed, decode_part(raw.body, BodyItems, "body"))
        transactions = self._check_transactions(raw, block.body)
        counted = RecordsOnBranch(self.index, [])
        time_ms = block_time_ms(self.genesis, header.slot)
        begin = parent.state_before_child(header.slot, finality)
        # [REJECT] The block is within the limits, and its void records, counts, totals and roots follow from its
        # contents
        chain = apply_block(
            parent=parent.chain,
            begin=begin,
            block=block,
            transactions=transactions,
            time_ms=time_ms,
            seen=counted,
            read_items=self._read_items,
        )
        self._check_signature(sealed, schedule)
        # [REJECT] The block is stored under its own ID
        if raw.stated_id is not None and raw.stated_id != chain.block_id:
            raise InvalidBlock(
                "the block is stored under a different id",
                where="block_id",
                expected=chain.block_id,
                actual=raw.stated_id,
            )
        expiries: dict[bytes, int] = {tx.tx_id: tx.envelope.expires_ms for tx in transactions}
        self.index.add_block_contents(header.height, counted.overlay, expiries, time_ms)
        self._raw.clear()
        self.last = parent.make_child(block, chain, finality, schedule, counted.overlay)
        self.header = header
        # Without this, every block would stay in memory.
        self.last.parent = None
        self._votables[header.height] = VotableBlock(self.last.link, self.last.voting)
        for height in [height for height in self._votables if height <= finality.justified.height]:
            del self._votables[height]
        election = parent.election_before(header.slot)
        return VerifiedBlock(
            height=chain.height,
            block_id=chain.block_id,
            tx_ids=[tx.tx_id for tx in transactions],
            totals=header.totals,
            overlay=counted.overlay,
            is_election=election is not None,
            struck=election.struck if election else [],
            set_id=chain.state.voting.set_id,
        )

    def verify_finality(self, proof: RawFinality) -> Certificate | None:
        """Verify the certificate (a quorum's votes) that makes the last block final, and return it.

        Return None for a chain without blocks.

        Raises a LedgerError like ``verify_next``.
        """
        if not self.chain.height:
            return None
        # [REJECT] There is a certificate on a link from the last block to a child of it
        if proof.certificate is None or proof.child is None:
            raise InvalidBlock(
                "the last block has no finality proof",
                where="finality",
                expected="a certificate linking the block to its child, and the child's header",
                actual=f"proof of finality only up to height {self.last.finality.final.height}",
            )
        certificate = decode_part(proof.certificate, Certificate, "final_certificate")
        child = decode_part(proof.child, SealedHeader, "child")
        is_valid = self._prechecked.is_valid
        try:
            self._check_continues_chain(child.header, None)
            schedule = check_slot(self.last, child.header.slot, child.header.producer_key_id)
            finality = check_carried_certificate(child.certificate, self.last, self._votables.get, is_valid=is_valid)
            _check_equal("qc_hash", certificate_hash(child.certificate), child.header.qc_hash)
            self._check_signature(child, schedule)
        except LedgerError as error:
            error.where = f"child.{error.where}"
            raise
        # [REJECT] The last block is justified by what its child carries, and the link leads from it to that child
        _check_equal("final_certificate.s_height", self.chain.height, certificate.s_height)
        _check_equal("final_certificate.s_id", self.chain.block_id, certificate.s_id)
        _check_equal("final_certificate.t_height", child.header.height, certificate.t_height)
        _check_equal("final_certificate.t_id", block_id_of(child.header), certificate.t_id)
        _check_equal("child.certificate.t_id", self.chain.block_id, finality.justified.block_id)
        try:
            check_certificate(certificate, self.last.next_voting, self.chain.chain_id, is_valid=is_valid)
        except InvalidVote as error:
            error.where = f"final_certificate.{error.where}"
            raise
        return certificate

    def voting_proof(self, certificate: Certificate) -> VotingProof:
        """Return the proof that the last block is final. certificate: the result of ``verify_finality``."""
        assert self.header is not None
        return prove_voting_sets(self.header, self.chain.state, certificate)

    def final_point(self) -> FinalPoint:
        """Return the last verified block in the form in which a node's database stores its last final block."""
        below = [votable for height, votable in sorted(self._votables.items()) if height < self.chain.height]
        return make_final_point(self.last.position, self.last.voting, below)

    def _check_continues_chain(self, header: Header, stated_id: bytes | None) -> None:
        """Check that a header belongs to the next block of this chain.

        stated_id: the id under which a data directory stores the block at this height; None for other sources.
        """
        # [REJECT] The header is for this chain
        _check_equal("chain_id", self.chain.chain_id, header.chain_id)
        if header.height != self.chain.height + 1 and stated_id == block_id_of(header):
            raise InvalidBlock(
                "the height index refers to a block at a different height",
                where="height_row",
                expected=f"the block at height {self.chain.height + 1}",
                actual=f"{stated_id.hex()} at height {header.height}",
            )
        # [REJECT] The block has the next height, builds on the last block, and follows the rules in force
        _check_equal("height", self.chain.height + 1, header.height)
        _check_equal("parent_id", self.chain.block_id, header.parent_id)
        _check_equal("rule_set", self.chain.state.rule_set, header.rule_set)

    def _check_signature(self, sealed: SealedHeader, schedule: Schedule) -> None:
        owner = producer_at(schedule, sealed.header.slot)
        block_id = block_id_of(sealed.header)
        # [REJECT] The header is signed by its producer
        if not self._prechecked.is_valid(owner.public_key, block_id, sealed.signature):
            raise InvalidBlock(
                "invalid producer signature",
                where="signature",
                expected=f"a signature by {owner.member_id} over {block_id.hex()}",
                actual=sealed.signature,
            )

    def _check_transactions(self, raw: RawBlock, body: list[BodyItem]) -> list[CheckedTransaction]:
        """Decode and check each transaction of a block body, and return them."""
        # [REJECT] The body has a transaction for each of its items
        _check_equal("transactions", len(body), len(raw.transactions))
        checked = []
        for index, (item, data) in enumerate(zip(body, raw.transactions, strict=True)):
            where = f"transactions[{index}]"
            if data is None:
                raise InvalidBlock("the transaction is missing", where=where, expected=item.tx_id)
            try:
                tx = self._prechecked_transaction(index) or check_transaction(
                    data, chain_id=self.chain.chain_id, key_of=self.chain.state.keys.get, rules=self._rules
                )
            except LedgerError as error:
                error.where = where + _field_suffix(error.where)
                raise
            # [REJECT] The transaction has the ID that the body names
            _check_equal(f"{where}.tx_id", item.tx_id, tx.tx_id)
            self._raw[tx.tx_id] = data
            checked.append(tx)
        return checked

    def _prechecked_transaction(self, index: int) -> CheckedTransaction | None:
        """Return a transaction that was found valid in advance, None if it has to be checked now.

        A transaction that was found valid is checked again if its key or the rules have changed in the meantime.
        """
        prechecked = self._prechecked.transactions[index] if index < len(self._prechecked.transactions) else None
        key = self.chain.state.keys.get(prechecked.tx.envelope.key_id) if prechecked is not None else None
        if prechecked is None or key is None:
            return None
        used = prechecked.key
        is_same = (key.member_id, key.public_key, key.roles) == (used.member_id, used.public_key, used.roles)
        return prechecked.tx if is_same and prechecked.tx.is_checked_for(self.chain.state) else None

    def _read_items(self, tx_id: bytes) -> list[bytes]:
        return decode_noncanonical(self._raw[tx_id], Transaction).items


def _field_suffix(where: str) -> str:
    """Return a dot and the field that a transaction's error names; an empty text if the error names none."""
    # If the value as a whole is wrong, the error names its type.
    for name in (Transaction.__name__, *(kind.__name__ for kind in RECORD_TYPES.values())):
        where = where.removesuffix(name)
    where = where.rstrip(".")
    return f".{where}" if where else ""


def _check_equal(name: str, expected: object, actual: object) -> None:
    if actual != expected:
        raise InvalidBlock("the value does not match the chain", where=name, expected=expected, actual=actual)


def decode_part[T](data: bytes, kind: type[T], name: str) -> T:
    """Decode a part of a block called ``name``. Raises EncodingError with the path of the wrong field."""
    try:
        return decode(data, kind)
    except EncodingError as error:
        # If the value as a whole is wrong, the error names its type.
        where = "" if error.where == type_name(kind) else error.where
        error.where = f"{name}.{where}" if where and not where.startswith("[") else f"{name}{where}"
        raise
