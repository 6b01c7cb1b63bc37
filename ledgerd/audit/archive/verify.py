"""Verifies an archive file with only the genesis file.

A quorum of producers confirmed the final block after the file, and hashes connect it with every block in the file. Ids,
roots, signatures, rules and totals are computed again. Only an audit of the whole chain can check which records are
duplicates, because that depends on earlier blocks.

Source: docs/operate/archive.md, "What a file proves".
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

import msgspec
from msgspec import to_builtins

from consensus.votes import VotingSet
from ledger import merkle
from ledger.block import (
    EMPTY_TOTALS,
    BodyItem,
    BodyItems,
    Header,
    SealedHeader,
    Totals,
    bitmap_indexes,
    block_id_of,
    body_root,
    certificate_hash,
    is_void,
    sum_totals,
)
from ledger.cdr import read_records
from ledger.codec import decode, encode
from ledger.crypto import is_valid_signature, key_id_of
from ledger.errors import InvalidProof, LedgerError
from ledger.genesis import Genesis, RuleSetPin, chain_id_of, rule_set_id_of
from ledger.readable_json import to_readable
from ledger.record_summary import totals_of
from ledger.rules.ruleset import RuleSet
from ledger.state.rule_set_cache import NoRules
from ledger.state.state import state_path
from ledger.state.state_tree import StateProof, verify_state_proof
from ledger.state.transition import block_time_ms
from ledger.state.validation import CheckedTransaction, Rules, check_envelope, check_transaction
from ledger.state_entries import KeyEntry
from ledger.transaction import Transaction, tx_id_of
from ledgerd.audit.archive.archive_file import ArchivedBlock, ArchiveProof, ArchiveReader, Span
from ledgerd.audit.chain.auditor import decode_part
from ledgerd.audit.chain.report import format_time
from ledgerd.audit.proofs.voting_sets import check_final_block, check_set_change, genesis_voting_set
from ledgerd.audit.unchecked import Unchecked


@dataclass(slots=True)
class ArchiveReport:
    """The result of verifying an archive file.

    Attributes:
        records: number of records, including duplicates.
        void: number of duplicates among them.
        unjudged: number of records whose contents were not checked here, because the members had changed the rules
            since genesis. The producers checked them when they voted.
        final_height: height of the final block that proves the blocks in the file.
        set_id: number of the voting set that made that block final.
        last_time_ms: the time of the last block in the file.
    """

    source: str
    chain_id: bytes
    first_height: int
    last_height: int
    last_id: bytes = b""
    transactions: int = 0
    records: int = 0
    void: int = 0
    unjudged: int = 0
    totals: Totals = field(default_factory=lambda: EMPTY_TOTALS)
    final_height: int = 0
    set_id: int = 0
    last_time_ms: int = 0

    def sentence(self) -> str:
        """Return the report as one line."""
        unjudged = f", {self.unjudged:,} of them not checked against the changed rules" if self.unjudged else ""
        return (
            f"OK: blocks {self.first_height} to {self.last_height}, {self.records:,} records ({self.void:,} void)"
            f"{unjudged}, proven final at height {self.final_height} by voting set {self.set_id}, "
            f"last block dated {format_time(self.last_time_ms)}, last block id {self.last_id.hex()}"
        )

    def to_json(self) -> dict[str, Any]:
        """Return the report as JSON."""
        unchecked = [Unchecked("Records under changed rules", self.unjudged)] if self.unjudged else []
        facts = {name: to_readable(getattr(self, name)) for name in self.__slots__}
        return {"ok": True, **facts, "not_checked": to_builtins(unchecked)}


def verify_archive(
    reader: ArchiveReader,
    genesis: Genesis,
    *,
    is_quick: bool = False,
    on_block: Callable[[int], None] = lambda _height: None,
) -> ArchiveReport:
    """Verify an archive in one pass; return a report on its contents.

    is_quick: skip the contents of records, for a node that has checked them before. on_block: called with the height of
    each block. Raises StoreDamaged if the file cannot be read, InvalidProof naming the invalid part.
    """
    span = reader.span
    chain_id = chain_id_of(genesis)
    # [REJECT] The archive file is of this chain
    if span.chain_id != chain_id:
        raise InvalidProof(
            "the archive and the genesis file belong to different chains",
            where="chain_id",
            expected=chain_id,
            actual=span.chain_id,
            hint="Use the genesis file of the archive's chain, from a source you trust",
        )
    _check_span(span)
    proof = reader.proof()
    voting_set = _check_final(proof, genesis, chain_id)
    keys = _check_keys(proof)
    rules = None if is_quick else RuleSet(genesis.rules, carbon_basis=genesis.parameters.carbon_basis)
    report = ArchiveReport(reader.name, chain_id, span.first_height, span.last_height)
    report.final_height = proof.final.header.height
    report.set_id = voting_set.set_id
    checker = _BlockVerifier(report, keys, rules, genesis.rules)
    for block in reader.blocks():
        checker.add(block)
        on_block(checker.height)
    checker.check_history(span, proof)
    report.last_time_ms = block_time_ms(genesis, checker.last_slot)
    return report


def _check_span(span: Span) -> None:
    """Check that the file has exactly the blocks of one complete subtree of the chain's Merkle tree."""
    leaves = span.leaf_count
    if span.first_height < 1 or leaves < 1 or leaves & (leaves - 1) or span.first_leaf % leaves:
        actual = f"{span.first_height} to {span.last_height}"
        raise InvalidProof("invalid block range for an archive file", where="span", actual=actual)


def _check_final(proof: ArchiveProof, genesis: Genesis, chain_id: bytes) -> VotingSet:
    """Verify that the block in ``proof.final`` is final; return the voting set whose votes show it.

    The proofs of all changes since genesis show that this voting set was entitled to vote.
    """
    trusted = genesis_voting_set(genesis)
    for number, change in enumerate(proof.set_changes):
        # [REJECT] Each voting set was agreed on by the one before it
        trusted = check_set_change(change, trusted, chain_id, where=f"set_changes[{number}]")
    # [REJECT] The last voting set has made the block final
    check_final_block(proof.final, trusted, chain_id, where="final")
    return trusted


def _check_keys(proof: ArchiveProof) -> dict[bytes, KeyEntry]:
    """Check that each key in a file is proven to be in the final block's state; return the keys by their ids."""
    keys = {}
    for number, key in enumerate(proof.keys):
        key_id = key_id_of(key.entry.public_key)
        # [REJECT] The key is in the state of the final block
        try:
            path = state_path("key", key_id)
            siblings = StateProof(tuple(key.siblings))
            verify_state_proof(proof.final.header.state_root, path, encode(key.entry), siblings)
        except InvalidProof as error:
            raise InvalidProof.from_error(error, where=f"keys[{number}]") from None
        keys[key_id] = key.entry
    return keys


class _BlockVerifier:
    """Verifies the blocks of a file, one after the other."""

    def __init__(
        self, report: ArchiveReport, keys: Mapping[bytes, KeyEntry], rules: Rules | None, pin: RuleSetPin
    ) -> None:
        """Begin before the file's first block.

        report: ``add`` adds the counts and totals of each block to it. keys: the keys that may sign, by id. rules: the
        rules for records; None: do not check the contents of records. pin: names the rules of genesis; records under
        other rules are not checked.
        """
        self.height = report.first_height - 1
        self._report = report
        self._keys = keys
        self._rules = rules
        self._first_rules = rule_set_id_of(pin)
        self._parent: Header | None = None
        self._leaves = [merkle.leaf_hash(report.chain_id)] if report.first_height == 1 else []

    @property
    def last_slot(self) -> int:
        """The slot of the last verified block."""
        return 0 if self._parent is None else self._parent.slot

    def add(self, block: ArchivedBlock) -> None:
        """Verify the next block. Raises InvalidProof naming height and field."""
        self.height += 1
        try:
            sealed = decode_part(block.sealed, SealedHeader, "header")
            self._check_header(sealed)
            body = decode_part(block.body, BodyItems, "body")
            # [REJECT] The body is the one that the header commits to, and has a transaction for each item
            _check_equal("tx_root", sealed.header.tx_root, body_root(body))
            _check_equal("transactions", len(body), len(block.transactions))
            totals = [
                self._check_transaction(f"transactions[{index}]", item, raw, sealed.header)
                for index, (item, raw) in enumerate(zip(body, block.transactions, strict=True))
            ]
            if self._rules is not None:
                # [REJECT] The records add up to what the header says
                _check_equal("totals", sealed.header.totals, sum_totals(totals))
        except LedgerError as error:
            where = f"height {self.height}, field {error.where}"
            raise InvalidProof.from_error(error, where=where) from None
        self._add_header(sealed.header)

    def _add_header(self, header: Header) -> None:
        report = self._report
        totals = header.totals
        report.last_id = block_id_of(header)
        self._parent = header
        self._leaves.append(merkle.leaf_hash(report.last_id))
        report.transactions += header.tx_count
        report.records += totals.records + totals.void
        report.void += totals.void
        report.totals = sum_totals([report.totals, totals])
        if header.rule_set != self._first_rules:
            report.unjudged += totals.records + totals.void

    def check_history(self, span: Span, proof: ArchiveProof) -> None:
        """Check that the verified blocks are ancestors of the final block in ``proof``. Raises InvalidProof."""
        index = span.last_height
        final = proof.final.header
        path = [*merkle.inclusion_proof(self._leaves, span.leaf_count - 1), *proof.path]
        # [REJECT] The blocks' IDs lead to the history root in the final block's header
        try:
            merkle.verify_inclusion(self._leaves[-1], index, final.height, path, final.history_root)
        except InvalidProof as error:
            what = f"the archived blocks are not part of the finalised chain: {error.what}"
            raise InvalidProof.from_error(error, what=what, where="path") from None

    def _check_header(self, sealed: SealedHeader) -> None:
        header = sealed.header
        parent = self._parent
        # [REJECT] The header is of this chain, and is that of the next block
        _check_equal("chain_id", self._report.chain_id, header.chain_id)
        _check_equal("height", self.height, header.height)
        if parent is not None:
            _check_equal("parent_id", self._report.last_id, header.parent_id)
        # [REJECT] The certificate has the hash that the header states, and the header is signed by its producer
        _check_equal("qc_hash", certificate_hash(sealed.certificate), header.qc_hash)
        producer = self._keys.get(header.producer_key_id)
        if producer is None or not is_valid_signature(producer.public_key, block_id_of(header), sealed.signature):
            raise InvalidProof("invalid producer signature", where="signature", actual=sealed.signature)

    def _check_transaction(self, where: str, item: BodyItem, raw: bytes, header: Header) -> Totals:
        """Check a transaction; return the totals of its records.

        Duplicates are counted in ``void``, and are not included in other totals such as talk time.
        """
        try:
            if self._rules is None:
                return self._check_all_but_records(item, raw, header)
            is_judged = header.rule_set == self._first_rules
            # Records under rules that are not in the genesis are reported as unjudged.
            rules = self._rules if is_judged else NoRules(header.version)
            rules.version = header.version
            tx = check_transaction(raw, chain_id=self._report.chain_id, key_of=self._keys.get, rules=rules)
            # [REJECT] The transaction has the ID that the body names
            _check_equal("tx_id", item.tx_id, tx.tx_id)
            return _record_totals(tx, item.void_bitmap, raw)
        except LedgerError as error:
            error.where = f"{where}.{error.where}" if error.where else where
            raise

    def _check_all_but_records(self, item: BodyItem, raw: bytes, header: Header) -> Totals:
        """Check the signature, envelope and size of a transaction, but not its records; return empty totals."""
        transaction = decode_part(raw, Transaction, "transaction")
        envelope = transaction.envelope
        check_envelope(transaction, chain_id=self._report.chain_id, version=header.version)
        _check_equal("tx_id", item.tx_id, tx_id_of(envelope))
        key = self._keys.get(envelope.key_id)
        if key is None or not is_valid_signature(key.public_key, item.tx_id, transaction.signature):
            raise InvalidProof("invalid signature", where="signature", actual=transaction.signature)
        return EMPTY_TOTALS


def _record_totals(tx: CheckedTransaction, bitmap: bytes, raw: bytes) -> Totals:
    """Return the totals of a transaction's records, such as talk time.

    bitmap: marks the duplicates. They are counted in ``void``, and are not included in other totals.
    """
    if not bitmap:
        return tx.totals
    records = read_records(decode(raw, Transaction).items)
    void = [index for index in bitmap_indexes(bitmap) if index < len(records)]
    counted = totals_of([record for index, record in enumerate(records) if not is_void(bitmap, index)])
    return msgspec.structs.replace(counted, void=len(void))


def _check_equal(name: str, expected: object, actual: object) -> None:
    if expected != actual:
        raise InvalidProof("does not match the recomputed value", where=name, expected=expected, actual=actual)
