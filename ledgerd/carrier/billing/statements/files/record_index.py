"""Finds the records of a statement by their leaves, in a temporary database, because time stamps have only those."""

import sqlite3
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from ledger.errors import StoreError, StoreFull
from ledger.storage.durable_files import DISK_FULL_HINT, disk_errors
from ledgerd.audit.statements.record_tree import StatedRecord

_CACHE_KIB: Final = 32 * 1024
_SCHEMA: Final = f"""PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -{_CACHE_KIB};
    BEGIN;
    CREATE TABLE record (leaf BLOB, id TEXT, start_ms INTEGER, answer_ms INTEGER, talk_ms INTEGER, is_taken INTEGER);
    CREATE INDEX by_leaf ON record (leaf);"""


class RecordIndex:
    """The records that are not in the proof yet.

    Attributes:
        count: how many there are.
    """

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self.count = 0

    def add(self, records: Iterable[StatedRecord]) -> None:
        """Add records, in the order of the statement."""
        rows = [(record.leaf(), *record) for record in records]
        self._db.executemany("INSERT INTO record VALUES (?, ?, ?, ?, ?, FALSE)", rows)
        self.count += len(rows)

    def first_start_ms(self) -> int:
        """Return when the earliest call began; 0 if there is none."""
        return int(self._db.execute("SELECT coalesce(min(start_ms), 0) FROM record").fetchone()[0])

    def take(self, leaves: Sequence[bytes]) -> dict[bytes, StatedRecord]:
        """Remove the records with some leaves, and return them by leaf."""
        query = f"""SELECT rowid, leaf, id, start_ms, answer_ms, talk_ms FROM record
            WHERE leaf IN ({",".join("?" * len(leaves))}) AND NOT is_taken"""
        rows = self._db.execute(query, leaves).fetchall()
        # Deleting them would rewrite pages all over the index.
        numbers = [number for number, *_ in rows]
        self._db.execute(f"UPDATE record SET is_taken = TRUE WHERE rowid IN ({','.join('?' * len(rows))})", numbers)
        self.count -= len(rows)
        return {leaf: StatedRecord._make(fields) for _, leaf, *fields in rows}

    def list_remaining(self) -> Iterator[StatedRecord]:
        """Yield the records in the order of the statement."""
        query = "SELECT id, start_ms, answer_ms, talk_ms FROM record WHERE NOT is_taken ORDER BY rowid"
        return map(StatedRecord._make, self._db.execute(query))


@contextmanager
def open_record_index(directory: Path) -> Iterator[RecordIndex]:
    """Yield an empty index. Its file has no name, so that neither a crash nor a backup keeps it. Raises StoreError."""
    try:
        with disk_errors(directory), tempfile.NamedTemporaryFile(dir=directory, suffix=".new") as file:
            db = sqlite3.connect(file.name, isolation_level=None)
            db.executescript(_SCHEMA)
        with closing(db):
            yield RecordIndex(db)
    except sqlite3.Error as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_FULL:
            raise StoreFull("the disk is full", where=str(directory), hint=DISK_FULL_HINT) from None
        raise StoreError("a temporary file cannot be written", where=str(directory), actual=str(error)) from None
