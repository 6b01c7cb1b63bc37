"""Makes the receipts of all records in a final block. Their common parts are computed once.

Each receipt is byte for byte the one that ``make_receipt`` makes.

Source: docs/spec/protocol.md, "Receipt".
"""

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

import msgspec

from ledger import merkle
from ledger.block import Block, is_void
from ledger.cdr import read_record, record_key_of
from ledger.codec import decode
from ledger.errors import StoreDamaged
from ledger.genesis import Genesis
from ledger.readable_json import to_readable
from ledger.storage.store import Store
from ledger.transaction import Kind, Transaction
from ledgerd.audit.proofs.final_block import FinalBlock, ProofReader
from ledgerd.audit.receipts.receipt import receipt_fields
from ledgerd.audit.receipts.receipt_file import pack_path
from ledgerd.client.receipt_file import write_file

FIELD_SEPARATOR: Final = b",\n"
"""Separates the fields of a receipt."""
END: Final = b"}\n"
OWN_FIELDS: Final = ("index", "void", "record", "item_path")
"""The fields that are different in each receipt of the same transaction."""


class ReceiptTemplate(NamedTuple):
    """The common part of a transaction's receipts."""

    receipt: bytes
    """The receipt of the first record, which serves as a template for the others."""
    void_bitmap: bytes


class RecordReceipt(NamedTuple):
    """A final record that is not a duplicate, with its receipt."""

    record_key: bytes
    receipt: bytes


def transactions_of(store: Store, block: Block, member_id: str | None) -> Iterator[tuple[int, Transaction]]:
    """Yield the position and the content of each transaction with records in a block.

    member_id: only transactions of this member; None: of all. Raises StoreDamaged if one is missing.
    """
    bodies = store.bodies(item.tx_id for item in block.body)
    for position, (item, raw) in enumerate(zip(block.body, bodies, strict=True)):
        if raw is None:
            raise StoreDamaged("the transaction is missing", where=item.tx_id.hex())
        transaction = decode(raw, Transaction)
        envelope = transaction.envelope
        if envelope.kind is Kind.RECORDS and member_id in {None, envelope.member_id}:
            yield position, transaction


def make_receipt_template(
    reader: ProofReader, view: FinalBlock, genesis: Genesis, block: Block, position: int, transaction: Transaction
) -> ReceiptTemplate:
    """Return the common part of the receipts of a transaction. Raises StoreDamaged."""
    fields = receipt_fields(
        reader=reader, view=view, genesis=genesis, block=block, position=position, transaction=transaction, index=0
    )
    return ReceiptTemplate(write_file(fields), block.body[position].void_bitmap)


def make_receipts(
    common: ReceiptTemplate, transaction: Transaction, revealed: Mapping[int, bytes] = MappingProxyType({})
) -> Iterator[RecordReceipt]:
    """Yield the receipts of a transaction's records in order, without those of duplicates.

    revealed: private fields to reveal, as JSON, by the record's index.
    """
    lines = common.receipt.split(FIELD_SEPARATOR)
    names = [line.partition(b":")[0].strip(b'{"') for line in lines]
    index_at, void_at, record_at, path_at = (names.index(name.encode()) for name in OWN_FIELDS)
    member_id = transaction.envelope.member_id
    paths = merkle.inclusion_proofs([merkle.leaf_hash(item) for item in transaction.items])
    lines[void_at] = b'"void":0'
    for index, (item, path) in enumerate(zip(transaction.items, paths, strict=True)):
        if is_void(common.void_bitmap, index):
            continue
        record = read_record(item)
        lines[index_at] = b'"index":%d' % index
        lines[record_at] = b'"record":' + msgspec.json.encode(to_readable(record))
        lines[path_at] = b'"item_path":"%s"' % pack_path(path).encode()
        receipt = FIELD_SEPARATOR.join(lines)
        if index in revealed:
            receipt = receipt.replace(b'"personal_data":0', b'"personal_data":1', 1).removesuffix(END)
            receipt += FIELD_SEPARATOR + b'"revealed":' + revealed[index] + END
        yield RecordReceipt(record_key_of(member_id, record), receipt)
