"""Keeps the setup times of records whose whole transaction was void, because another agent had recorded the calls.

No block has such a transaction, but the vault still names it as the records' position. With the setup time, a search
finds the record that counted. The times are public on the chain.

Source: docs/operate/release-notes.md, "From earlier releases".
"""

import sqlite3
import struct
from collections.abc import Sequence
from typing import Final

from ledgerd.records.vault.vault import Vault

SCHEMA: Final = "CREATE TABLE IF NOT EXISTS void_transaction (tx_id BLOB PRIMARY KEY, setups BLOB NOT NULL)"
_TIME: Final = struct.Struct(">Q")


def save_setup_times(db: sqlite3.Connection, tx_id: bytes, setups_ms: Sequence[int]) -> None:
    """Store the setup time of each record of a void transaction, in the open transaction of ``db``."""
    db.execute("INSERT OR REPLACE INTO void_transaction VALUES (?, ?)", (tx_id, b"".join(map(_TIME.pack, setups_ms))))


def read_setup_time(vault: Vault, tx_id: bytes, index: int) -> int | None:
    """Return the setup time of a record in a void transaction; None for other transactions. Raises StoreError."""
    with vault.read_connection() as db:
        if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'void_transaction'").fetchone() is None:
            return None
        row = db.execute("SELECT setups FROM void_transaction WHERE tx_id = ?", (tx_id,)).fetchone()
    return None if row is None else int(_TIME.unpack_from(row[0], index * _TIME.size)[0])
