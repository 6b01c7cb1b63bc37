"""Keeps the transactions that a node has signed for its senders until they are final, and what became of expired ones.

They are in the vault's database, because that outlasts a store that is rebuilt from peers. They have no private fields.
The tables are created with the first such transaction, and earlier releases ignore them. Functions raise StoreError.

Source: docs/develop/api.md, "Expired records".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from ledgerd.intake.vault.vault import Vault

_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS packed_transaction (
        tx_id BLOB PRIMARY KEY, taken_ms INTEGER NOT NULL, expires_ms INTEGER NOT NULL, raw BLOB NOT NULL
    )""",
    """CREATE TABLE IF NOT EXISTS expired_record (
        tx_id BLOB, tx_index INTEGER, item BLOB NOT NULL, time_ms INTEGER NOT NULL,
        new_tx_id BLOB, new_index INTEGER NOT NULL, refusal TEXT NOT NULL,
        PRIMARY KEY (tx_id, tx_index)
    )""",
)


class PackedTransaction(NamedTuple):
    """A transaction that is not final yet."""

    tx_id: bytes
    taken_ms: int
    """When its records were first acknowledged."""
    expires_ms: int


class ExpiredRecord(NamedTuple):
    """A record of an expired transaction, with its new position or the reason why it has none."""

    tx_id: bytes
    tx_index: int
    item: bytes
    time_ms: int
    new_tx_id: bytes | None = None
    new_index: int = 0
    refusal: str = ""


def add_packed(db: sqlite3.Connection, transactions: Sequence[tuple[PackedTransaction, bytes]]) -> None:
    """Store transactions with their signed bytes, in the open transaction of ``db``."""
    if transactions:
        for statement in _SCHEMA:
            db.execute(statement)
        rows = [(*packed, raw) for packed, raw in transactions]
        db.executemany("INSERT OR IGNORE INTO packed_transaction VALUES (?, ?, ?, ?)", rows)


def mark_expired(db: sqlite3.Connection, tx_id: bytes, records: Iterable[ExpiredRecord]) -> None:
    """Replace a transaction with what became of its records, in the open transaction of ``db``."""
    db.execute("DELETE FROM packed_transaction WHERE tx_id = ?", (tx_id,))
    db.executemany("INSERT OR REPLACE INTO expired_record VALUES (?, ?, ?, ?, ?, ?, ?)", records)


def delete_packed(vault: Vault, tx_ids: Iterable[bytes]) -> None:
    """Delete transactions whose records are on the chain."""
    with vault.transaction() as db:
        db.executemany("DELETE FROM packed_transaction WHERE tx_id = ?", [(tx_id,) for tx_id in tx_ids])


def list_packed(vault: Vault) -> list[PackedTransaction]:
    """Return the transactions that are kept."""
    rows = _select(vault, "SELECT tx_id, taken_ms, expires_ms FROM packed_transaction")
    return [PackedTransaction(*row) for row in rows]


def read_packed(vault: Vault, tx_id: bytes) -> bytes | None:
    """Return the signed bytes of a transaction; None if it is not kept."""
    rows = _select(vault, "SELECT raw FROM packed_transaction WHERE tx_id = ?", tx_id)
    return bytes(rows[0][0]) if rows else None


def find_expired(vault: Vault, tx_id: bytes, index: int) -> ExpiredRecord | None:
    """Return what became of a record; None unless this node signed its transaction, and that has expired."""
    rows = _select(vault, "SELECT * FROM expired_record WHERE tx_id = ? AND tx_index = ?", tx_id, index)
    return ExpiredRecord(*rows[0]) if rows else None


def count_refused(vault: Vault, since_ms: int) -> int:
    """Return how many records could not be signed again since a time."""
    rows = _select(vault, "SELECT count(*) FROM expired_record WHERE refusal != '' AND time_ms >= ?", since_ms)
    return int(rows[0][0]) if rows else 0


def _select(vault: Vault, query: str, *values: object) -> list[Any]:
    with vault.read_connection() as db:
        if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'packed_transaction'").fetchone() is None:
            return []
        return db.execute(query, values).fetchall()
