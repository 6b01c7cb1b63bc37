"""What a forger with full access to one node would do: change a record on disk, and mend every checksum."""

import json
from pathlib import Path
from typing import Any

import msgspec

from ledger.cdr import read_record
from ledger.codec import decode, encode
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import KeySpace, WriteBatch, space_range
from ledger.transaction import Kind, Transaction


def forge_record(data: Path) -> str:
    """Make an answered call in a copied data directory a minute longer; return what was done."""
    store = LevelStore(data)
    try:
        for row, _ in store.scan(*space_range(KeySpace.TRANSACTION)):
            tx_id = row[1:]
            forged = _forged(store.body(tx_id) or b"")
            if forged is not None:
                store.write(WriteBatch(bodies=[(tx_id, forged[0])]))
                return f"record {tx_id.hex()[:16]}.../{forged[1]} in a copy of the data: call extended by one minute"
    finally:
        store.close()
    raise ValueError("no record to forge")


def _forged(body: bytes) -> tuple[bytes, int] | None:
    """Return the transaction with one call made longer, and that call's index; None if it has no answered call."""
    transaction = decode(body, Transaction)
    if transaction.envelope.kind is not Kind.RECORDS:
        return None
    for index, item in enumerate(transaction.items):
        record = read_record(item)
        if record.answer_ms:
            longer = encode(msgspec.structs.replace(record, answer_ms=record.answer_ms - 60_000))
            items = [*transaction.items]
            items[index] = longer
            return encode(msgspec.structs.replace(transaction, items=items)), index
    return None


def forge_receipt(receipt: Path, forged: Path) -> str:
    """Write a receipt whose record costs the other side more; return what was done."""
    document: dict[str, Any] = json.loads(receipt.read_bytes())
    record = document["record"]
    record["end_ms"] += 60_000
    forged.write_text(json.dumps(document))
    return "the record in a copy of the receipt: call extended by one minute"
