"""Numbers the batches that the carrier's chain has committed, and keeps each until a manifest has it.

Source: docs/adr/0062.
"""

import sqlite3
from collections.abc import Sequence
from typing import Final

import msgspec

from ledgerd.records.vault.vault import Vault

_SCHEMA: Final = "CREATE TABLE IF NOT EXISTS routed_batch (number INTEGER PRIMARY KEY, tx_ids BLOB NOT NULL)"
_decode: Final = msgspec.msgpack.Decoder(list[bytes]).decode


def read_last_batch(vault: Vault) -> int:
    """Return the number of the last batch; 0 if there was none. Raises StoreError."""
    with vault.read_connection() as db:
        if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'routed_batch'").fetchone() is None:
            return 0
        return int(db.execute("SELECT coalesce(max(number), 0) FROM routed_batch").fetchone()[0])


def save_batch(db: sqlite3.Connection, number: int, tx_ids: Sequence[bytes], *, manifested: int) -> list[bytes]:
    """Add a batch in the open transaction of ``db``; return the transactions of all batches after ``manifested``."""
    db.execute(_SCHEMA)
    db.execute("DELETE FROM routed_batch WHERE number <= ?", (manifested,))
    db.execute("INSERT INTO routed_batch VALUES (?, ?)", (number, msgspec.msgpack.encode(tx_ids)))
    rows = db.execute("SELECT tx_ids FROM routed_batch ORDER BY number")
    return [tx_id for (encoded,) in rows for tx_id in _decode(encoded)]
