"""Verifies the records of a statement's calls.

The proof has one receipt for each transaction. With the hashes of the transaction's records, that receipt proves all
of them, and only the records on the statement are disclosed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from ledger import merkle
from ledger.block import is_void
from ledger.cdr import read_record, talk_ms
from ledger.errors import InvalidProof
from ledger.genesis import Genesis
from ledgerd.audit.receipts.receipt import ReceiptFacts, verify_receipt
from ledgerd.audit.receipts.receipt_file import pack_path
from ledgerd.audit.statements.files import TransactionProof


class ProvenCall(NamedTuple):
    """What a record says about a call."""

    start_ms: int
    answer_ms: int
    """The start, if only a correction says that it was answered."""
    seconds: int


class _Envelope(msgspec.Struct):
    item_count: int


class _ReceiptPaths(msgspec.Struct):
    envelope: _Envelope
    item_path: str
    void_bitmap: bytes


def verify_transaction(proof: TransactionProof, genesis: Genesis) -> tuple[ReceiptFacts, dict[str, ProvenCall]]:
    """Return what the receipt proves, and the calls by record. Raises LedgerError."""
    receipt = verify_receipt(proof.receipt.encode(), genesis)
    paths, tx_id = msgspec.json.decode(proof.receipt, type=_ReceiptPaths), receipt.tx_id.hex()
    # The proven record and its path determine the root, and so all other leaves.
    if (
        read_record(proof.records[receipt.index]) != receipt.record
        or len(proof.leaves) != paths.envelope.item_count
        or pack_path(merkle.inclusion_proof(proof.leaves, receipt.index)) != paths.item_path
    ):
        raise InvalidProof("the records are not those of the receipt", where=f"transaction {tx_id}")
    if (history := proof.stamped) is not None:
        leaf = merkle.leaf_hash(receipt.block_id)
        merkle.verify_inclusion(leaf, receipt.height, history.size, path=history.path, expected_root=history.root)
    return receipt, dict(_read_calls(proof, tx_id, paths.void_bitmap))


def _read_calls(proof: TransactionProof, tx_id: str, void_bitmap: bytes) -> Iterator[tuple[str, ProvenCall]]:
    for index, item in proof.records.items():
        if index < 0 or merkle.leaf_hash(item) != proof.leaves[index] or is_void(void_bitmap, index):
            raise InvalidProof("the record was changed, or is a duplicate", where=f"record {tx_id}/{index}")
        record = read_record(item)
        seconds = (talk_ms(record) + 999) // 1000
        yield f"{tx_id}/{index}", ProvenCall(record.setup_ms, max(record.setup_ms, record.answer_ms), seconds)
