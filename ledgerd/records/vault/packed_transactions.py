"""Reads the table in which a node's vault may still have transactions of its API that are not final."""

from typing import Final, NamedTuple

from ledgerd.records.vault.vault import Vault

DROP_TABLE: Final = "DROP TABLE IF EXISTS packed_transaction"


class PackedTransaction(NamedTuple):
    """A transaction that may not be final yet."""

    taken_ms: int
    """When its records were first acknowledged."""
    raw: bytes


def read_packed(vault: Vault) -> list[PackedTransaction] | None:
    """Return the transactions, the oldest first; None if the vault has no such table. Raises StoreError."""
    with vault.read_connection() as db:
        if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'packed_transaction'").fetchone() is None:
            return None
        rows = db.execute("SELECT taken_ms, raw FROM packed_transaction ORDER BY rowid")
        return [PackedTransaction(*row) for row in rows]
