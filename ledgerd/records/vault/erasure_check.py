"""Checks that erased data is gone: the private fields, and the keys that could decrypt them.

A key is reported if no segment or row needs it. The check changes nothing.

Source: docs/operate/privacy.md, "Verify an erasure".
"""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from ledger import merkle
from ledgerd.base.runtime.copies.sqlite_copies import read_sqlite
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.records.vault.encoding.record_blocks import read_rows
from ledgerd.records.vault.erasure_search import MentionSearch, MentionSearcher
from ledgerd.records.vault.old_rows.stored_record import HAS_PRIVATE_DATA_SQL, SIDES
from ledgerd.records.vault.schema import TX_ID_SQL
from ledgerd.records.vault.segments.reader import SegmentReader
from ledgerd.records.vault.vault_files import VaultFiles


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

    def __init__(self, files: VaultFiles, segments: SegmentReader) -> None:
        self._files = files
        self._segments = segments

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
        query = """SELECT coalesce(sum(p.records), 0) FROM segment AS s JOIN piece AS p ON p.segment = s.number
            WHERE s.period = ? AND s.key_name IS NULL"""
        records += db.execute(query, (period,)).fetchone()[0]
        # A temporary table, because a month may have more keys than fit into memory.
        db.execute("CREATE TEMP TABLE IF NOT EXISTS key_name (name BLOB)")
        with self._files.transaction():
            db.execute("DELETE FROM key_name")
            db.executemany("INSERT INTO key_name VALUES (?)", zip(self._files.key_file(period).names()))
        used = [f"EXCEPT SELECT {side} FROM record WHERE number IN (SELECT number FROM chosen)" for side in SIDES]  # noqa: S608 - names only
        used.append("EXCEPT SELECT key_name FROM segment WHERE key_file = ?")
        query = f"SELECT COUNT(*) FROM (SELECT name FROM key_name {' '.join(used)})"  # noqa: S608 - names only
        (keys,) = db.execute(query, (period,)).fetchone()
        return MonthRemains(period, records, keys)

    def find_mentions(self, finder: MentionFinder, earlier: MentionSearch | None = None) -> MentionSearch:
        """Search the private fields of all records.

        earlier: a search for the same party; only its findings and newer records are read. Raises StoreError.
        """
        return MentionSearcher(self._files, self._segments).find(finder, earlier or MentionSearch())

    def count_erased_mentions_in(self, database: Path) -> int:
        """Return how many rows that were erased for mentioning a party are whole in a copy of the database.

        Their keys are those of other persons, and still exist. A segment's key does not; see
        ``count_erased_keys_in``. Raises StoreError, sqlite3.Error.
        """
        erased = """SELECT number, record_key FROM record WHERE rest_body IS NULL AND rest_shredding IS NOT NULL
            AND caller_body IS NOT NULL AND callee_body IS NOT NULL"""
        whole = "SELECT 1 FROM record WHERE number = ? AND record_key = ? AND rest_body IS NOT NULL"
        with self._files.lock, self._files.converted_errors():
            records = self._files.db.execute(erased).fetchall()
        with read_sqlite(database) as copy:
            return sum(copy.execute(whole, record).fetchone() is not None for record in records)

    def is_own(self, database: Path) -> bool:
        """Return whether a vault's database was made with this vault's secret. Raises StoreError, sqlite3.Error."""
        query = "SELECT value FROM vault WHERE name = 'member'"
        with self._files.lock, self._files.converted_errors():
            own = self._files.db.execute(query).fetchone()
        with read_sqlite(database) as copy:
            return bool(copy.execute(query).fetchone() == own)

    def count_erased_keys_in(self, folder: Path) -> dict[Path, int]:
        """Return how many keys that this vault has erased are still in each key file of the backups in ``folder``.

        Key files without such keys, and those of other vaults, are left out. Raises StoreError.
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
        query = f"""SELECT number, {TX_ID_SQL}, tx_index, leaves FROM record AS r
            WHERE leaves IS NOT NULL AND tx_id IS NOT NULL ORDER BY number DESC LIMIT ?"""  # noqa: S608 - names only
        db = self._files.db
        with self._files.lock, self._files.converted_errors():
            rows = db.execute(query, (limit,)).fetchall()
            query = "SELECT number, leaves FROM record_remains WHERE leaves IS NOT NULL ORDER BY number DESC LIMIT ?"
            remains = dict(db.execute(query, (limit,)))
            for row in read_rows(db, remains):
                tx_ids = db.execute("SELECT id FROM tx WHERE number = ?", (row.tx_id,))
                rows += [(row.number, tx_id, row.tx_index, remains[row.number]) for (tx_id,) in tx_ids]
        for _, tx_id, index, leaves in sorted(rows, reverse=True)[:limit]:
            yield CommitmentAfterErasure(
                tx_id, index, merkle.root([leaves[at : at + 32] for at in range(0, len(leaves), 32)])
            )
