"""Keeps what became of a record whose sender was told its position, after its transaction had to be replaced.

The rows are in the vault's database, because that outlasts a store that is rebuilt from peers. They have no private
fields. The table is created with its first row. Functions raise StoreError.

Source: docs/develop/api.md, "Expired records".
"""

import sqlite3
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.records.vault.vault import Vault

REPORTED_MS: Final = 7 * DAY_MS
"""How long the status counts a record that can no longer be recorded."""
FORWARDED_MS: Final = 90 * DAY_MS
"""How long an old position leads to the new one."""

_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS expired_record (
        tx_id BLOB, tx_index INTEGER, item BLOB NOT NULL, time_ms INTEGER NOT NULL,
        new_tx_id BLOB, new_index INTEGER NOT NULL, refusal TEXT NOT NULL,
        PRIMARY KEY (tx_id, tx_index)
    )"""


class ExpiredRecord(NamedTuple):
    """A record of a replaced transaction, with its new position or the reason why it has none."""

    tx_id: bytes
    tx_index: int
    item: bytes
    time_ms: int
    new_tx_id: bytes | None = None
    new_index: int = 0
    refusal: str = ""


def mark_expired(db: sqlite3.Connection, records: Sequence[ExpiredRecord]) -> None:
    """Store what became of records, in the open transaction of ``db``."""
    if records:
        db.execute(_SCHEMA)
        db.executemany("INSERT OR REPLACE INTO expired_record VALUES (?, ?, ?, ?, ?, ?, ?)", records)


def find_expired(vault: Vault, tx_id: bytes, index: int) -> ExpiredRecord | None:
    """Return what became of a record in the end; None unless it was acknowledged, and its transaction replaced."""
    query = "SELECT * FROM expired_record WHERE tx_id = ? AND tx_index = ?"
    rows = _select(vault, query, tx_id, index)
    if not rows:
        return None
    first = last = ExpiredRecord(*rows[0])
    # A replacement is replaced in turn if it expires too, or if the node refuses one of its records.
    while last.new_tx_id is not None and (rows := _select(vault, query, last.new_tx_id, last.new_index)):
        last = ExpiredRecord(*rows[0])
    return first._replace(new_tx_id=last.new_tx_id, new_index=last.new_index, refusal=last.refusal)


def count_refused(vault: Vault, now_ms: int) -> int:
    """Return how many records the chain has lately refused when they were signed again."""
    query = "SELECT count(*) FROM expired_record WHERE refusal != '' AND time_ms >= ?"
    rows = _select(vault, query, now_ms - REPORTED_MS)
    return int(rows[0][0]) if rows else 0


def delete_old_positions(vault: Vault, now_ms: int) -> None:
    """Forget the earlier positions of records that were signed again long ago. Refused records stay."""
    old = "FROM expired_record WHERE refusal = '' AND time_ms < ?"
    if _select(vault, f"SELECT 1 {old} LIMIT 1", now_ms - FORWARDED_MS):
        with vault.transaction() as db:
            db.execute(f"DELETE {old}", (now_ms - FORWARDED_MS,))


def _select(vault: Vault, query: str, *values: object) -> list[Any]:
    with vault.read_connection() as db:
        if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'expired_record'").fetchone() is None:
            return []
        return db.execute(query, values).fetchall()
