"""Verifies the records of a statement's calls.

The proof has a tree of its own. Before format 3, it had one receipt for each transaction, which proves all the
transaction's records by their hashes.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from ledger import merkle
from ledger.block import is_void
from ledger.cdr import read_record, talk_ms
from ledger.errors import InvalidProof
from ledger.genesis import Genesis
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.audit.receipts.receipt_file import pack_path
from ledgerd.audit.statements.files import (
    PROOF_FILE,
    ClosedStatement,
    TransactionProof,
    format_utc,
    records_timestamp_file,
)
from ledgerd.audit.statements.record_tree import RecordGroup, StampedRoute, follow_path, root_of_set

TREE_CHUNK: Final = 2**12
"""A power of two, so that each chunk of leaves is a subtree."""


class ProvenCall(NamedTuple):
    """What a record says about a call."""

    start_ms: int
    answer_ms: int
    """The start, if only a correction says that it was answered."""
    seconds: int
    route: StampedRoute | None = None
    """What the daily time stamp has of it."""


class ProvenGroup(NamedTuple):
    """What a line of the proof says."""

    member_id: str
    recorded_by: str
    calls: list[tuple[str, ProvenCall]]
    """Each with its record."""
    stamp: tuple[str, bytes] | None
    """The file with the time stamp of these calls, and the message that it must be for."""
    leaves: Sequence[bytes] = ()
    """Of these calls in the statement's tree; none before format 3."""


class _Envelope(msgspec.Struct):
    item_count: int


class _ReceiptPaths(msgspec.Struct):
    envelope: _Envelope
    item_path: str
    void_bitmap: bytes


def read_tree_proof(lines: Iterable[str], statement: ClosedStatement) -> Iterator[ProvenGroup]:
    """Yield the calls of each line. They are proven only if all leaves give ``records_root``. Raises LedgerError."""
    for line in lines:
        group = msgspec.json.decode(line, type=RecordGroup)
        stamp = None
        leaves = [record.leaf() for record in group.records]
        if group.stamped is not None:
            root = follow_path(root_of_set([*leaves, *group.stamped.others]), group.stamped.path)
            stamp = records_timestamp_file(group.stamped.day), root
        calls = [(record.id, _make_call(record.start_ms, record.answer_ms, record.talk_ms)) for record in group.records]
        if group.stamped is not None and group.stamped.routes:
            routes = list(zip(calls, group.stamped.routes, strict=True))
            route_leaves = [route.leaf(record) for (record, _), route in routes]
            if [root_of_set([*route_leaves, *group.stamped.other_routes])] != group.stamped.path[:1]:
                raise InvalidProof("the destinations are not those that were time-stamped", where=PROOF_FILE)
            calls = [(record, call._replace(route=route)) for (record, call), route in routes]
        yield ProvenGroup(statement.issuer, statement.closed_utc, calls, stamp, leaves)


def root_of_stream(leaves: Iterator[bytes]) -> bytes:
    """Return the root over leaves in their order, which need not fit into memory."""
    tree = merkle.Frontier()
    while chunk := list(islice(leaves, TREE_CHUNK)):
        tree = tree.append(merkle.root(chunk))
    return tree.root()


def read_receipt_proof(lines: Iterable[str], genesis: Genesis) -> Iterator[ProvenGroup]:
    """Yield the calls of each line of a proof before format 3. Raises LedgerError."""
    return (_verify_transaction(msgspec.json.decode(line, type=TransactionProof), genesis) for line in lines)


def _verify_transaction(proof: TransactionProof, genesis: Genesis) -> ProvenGroup:
    receipt = verify_receipt(proof.receipt.encode(), genesis)
    paths = msgspec.json.decode(proof.receipt, type=_ReceiptPaths)
    tx_id = receipt.tx_id.hex()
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
    stamp = None if history is None else (records_timestamp_file(history.size), history.root)
    calls = list(_read_calls(proof, tx_id, paths.void_bitmap))
    return ProvenGroup(receipt.member_id, format_utc(receipt.block_ms), calls, stamp)


def _read_calls(proof: TransactionProof, tx_id: str, void_bitmap: bytes) -> Iterator[tuple[str, ProvenCall]]:
    for index, item in proof.records.items():
        if index < 0 or merkle.leaf_hash(item) != proof.leaves[index] or is_void(void_bitmap, index):
            raise InvalidProof("the record was changed, or is a duplicate", where=f"record {tx_id}/{index}")
        record = read_record(item)
        yield f"{tx_id}/{index}", _make_call(record.setup_ms, record.answer_ms, talk_ms(record))


def _make_call(start_ms: int, answer_ms: int, duration_ms: int) -> ProvenCall:
    return ProvenCall(start_ms, max(start_ms, answer_ms), (duration_ms + 999) // 1000)
