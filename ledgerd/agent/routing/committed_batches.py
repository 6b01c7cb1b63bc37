"""Remembers how many batches a chain has committed, which shows if its vault was replaced by an older one."""

from __future__ import annotations

import sqlite3
from typing import Final

from ledgerd.vault.vault import Vault

_SCHEMA: Final = "CREATE TABLE IF NOT EXISTS committed_batch (chain TEXT PRIMARY KEY, number INTEGER NOT NULL)"


class CommittedBatches:
    """The numbers in the router's vault.

    Attributes:
        latest: by chain, the number of its last batch.
    """

    def __init__(self, vault: Vault) -> None:
        """Read the numbers. Raises StoreError."""
        with vault.transaction() as db:
            db.execute(_SCHEMA)
            self.latest: dict[str, int] = dict(db.execute("SELECT chain, number FROM committed_batch"))

    def save(self, db: sqlite3.Connection) -> None:
        """Store the numbers in the open transaction of ``db``."""
        db.executemany("INSERT OR REPLACE INTO committed_batch VALUES (?, ?)", list(self.latest.items()))
