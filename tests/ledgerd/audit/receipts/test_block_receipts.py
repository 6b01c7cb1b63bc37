"""Receipts made by the block are those made one by one."""

from pathlib import Path

import msgspec

from consensus.rows import read_block, read_final_id
from ledger.block import is_void
from ledger.cdr import record_key_of
from ledger.commitment import PrivateField
from ledger.genesis import Genesis
from ledger.storage.leveldb import LevelStore
from ledgerd.audit.proofs.final_block import ProofReader
from ledgerd.audit.receipts.block_receipts import make_receipt_template, make_receipts, transactions_of
from ledgerd.audit.receipts.receipt import make_receipt, verify_receipt
from ledgerd.audit.receipts.revealed_fields import RevealedField, revealed_to_json


def test_bulk_receipts_equal_the_single_receipts_of_non_void_records(data_dir: Path, genesis: Genesis) -> None:
    store = LevelStore(data_dir)
    reader = ProofReader(store, genesis)
    view = reader.final_block()
    assert view is not None
    members, void = set(), 0
    for height in range(1, view.header.height + 1):
        block = read_block(store, read_final_id(store, height) or b"")
        assert block is not None
        for position, transaction in transactions_of(store, block, None):
            item = block.body[position]
            proven = list(
                make_receipts(make_receipt_template(reader, view, genesis, block, position, transaction), transaction)
            )
            count = [index for index in range(len(transaction.items)) if not is_void(item.void_bitmap, index)]
            void += len(transaction.items) - len(count)
            assert [one.receipt for one in proven] == [
                make_receipt(store, genesis, item.tx_id, index, reader=reader) for index in count
            ]
            if proven:
                verdict = verify_receipt(proven[-1].receipt, genesis)
                assert proven[-1].record_key == record_key_of(verdict.member_id, verdict.record)
                members.add(verdict.member_id)
        own = [transaction.envelope.member_id for _, transaction in transactions_of(store, block, "alfa")]
        assert set(own) <= {"alfa"}
    item, field = block.body[position], RevealedField(PrivateField("call_id", bytes(32), b"a@b"), [bytes(32)])
    common = make_receipt_template(reader, view, genesis, block, position, transaction)
    shown = {index: msgspec.json.encode([revealed_to_json(field)]) for index in count[1:]}
    assert [one.receipt for one in make_receipts(common, transaction, shown)] == [
        make_receipt(store, genesis, item.tx_id, index, reader=reader, revealed=[field][: index in shown])
        for index in count
    ]
    store.close()
    assert void
    assert len(members) > 1
