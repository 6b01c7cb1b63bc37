"""Checks that erased data is gone: the private fields, and the keys that could decrypt them.

A key of an erased party may still exist, because later calls of the party use it. It is only reported if no record
needs it. The check changes nothing.

Source: docs/operate/privacy.md, "Verify an erasure".
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from ledger import merkle
from ledgerd.vault.erasure import HAS_PRIVATE_DATA_SQL
from ledgerd.vault.stored_record import SIDES
from ledgerd.vault.vault_files import VaultFiles


@dataclass(frozen=True, slots=True)
class MonthRemains:
    """The data that an erasure should have deleted from a month, but did not."""

    period: str
    records: int
    """Number of erased records of which some data still exists."""
    keys: int
    """Number of keys that no record needs."""


@dataclass(frozen=True, slots=True)
class CommitmentAfterErasure:
    """A partly erased record's commitment, computed from the hashes that the vault still has of its fields."""

    tx_id: bytes
    index: int
    root: bytes


class ErasureCheck:
    """Checks the erasures of one vault."""

    def __init__(self, files: VaultFiles) -> None:
        self._files = files

    def remaining_data(self) -> list[MonthRemains]:
        """Return the data that should be erased but is not, for each month with erasures, the oldest first.

        Raises StoreError.
        """
        query = "SELECT month FROM erased UNION SELECT what FROM shredding WHERE kind = 'period' ORDER BY 1"
        with self._files.lock, self._files.converted_errors():
            return [self._remaining_data_of(period) for (period,) in self._files.db.execute(query).fetchall()]

    def _remaining_data_of(self, period: str) -> MonthRemains:
        db = self._files.db
        self._files.fill_chosen_table(period)
        query = f"""SELECT COUNT(*) FROM record AS r WHERE r.number IN (SELECT number FROM chosen)
            AND {HAS_PRIVATE_DATA_SQL}
            AND r.number <= (SELECT coalesce(max(up_to), 0) FROM shredding WHERE what = ? AND state = 'done')
            AND r.number NOT IN (SELECT number FROM kept_back)"""  # noqa: S608 - names only
        (records,) = db.execute(query, (period,)).fetchone()
        # A temporary table, because a month may have more keys than fit into memory.
        db.execute("CREATE TEMP TABLE IF NOT EXISTS key_name (name BLOB)")
        with self._files.transaction():
            db.execute("DELETE FROM key_name")
            db.executemany("INSERT INTO key_name VALUES (?)", zip(self._files.key_file(period).names()))
        used = [f"EXCEPT SELECT {side} FROM record WHERE number IN (SELECT number FROM chosen)" for side in SIDES]  # noqa: S608 - names only
        (keys,) = db.execute(f"SELECT COUNT(*) FROM (SELECT name FROM key_name {' '.join(used)})").fetchone()  # noqa: S608 - names only
        return MonthRemains(period, records, keys)

    def count_erased_keys_in(self, folder: Path) -> dict[Path, int]:
        """Return how many keys that this vault has erased are still in each key file of the backups in ``folder``.

        Key files without such keys are left out. Raises StoreError.
        """
        found = {}
        for path in sorted(folder.rglob("keys-*.jsonl")):
            with self._files.lock:
                count = self._files.key_file(path.name[5:-6]).count_erased_keys_in_copy(path)
            if count:
                found[path] = count
        return found

    def commitments(self, limit: int) -> Iterator[CommitmentAfterErasure]:
        """Yield the commitments of partly erased records, the latest first, to compare them with the chain.

        They are computed from the hashes that the vault still has. limit: the greatest number of records.
        """
        query = """SELECT tx_id, tx_index, leaves FROM record
            WHERE leaves IS NOT NULL AND tx_id IS NOT NULL ORDER BY number DESC LIMIT ?"""
        with self._files.lock, self._files.converted_errors():
            rows = self._files.db.execute(query, (limit,)).fetchall()
        for tx_id, index, leaves in rows:
            yield CommitmentAfterErasure(
                tx_id, index, merkle.root([leaves[at : at + 32] for at in range(0, len(leaves), 32)])
            )
