"""Finds the numbers of a vault's records by their record keys.

Record keys are hashes, so in an SQLite index each new one would change another page, which is slow with millions of
records. They are in a ``HashIndex`` beside the database instead.

Source: docs/operate/privacy.md, "The vault".
"""

import sqlite3
from collections.abc import Collection, Iterator, Sequence
from itertools import chain
from pathlib import Path

from ledgerd.records.vault.damaged_tables import is_damage
from ledgerd.records.vault.encoding.record_blocks import BLOCK_RECORDS, read_rows
from ledgerd.records.vault.hash_index import HashIndex, Notify


class RecordKeyIndex(HashIndex):
    """The index of all records by record key."""

    def __init__(self, directory: Path, db: sqlite3.Connection, notify: Notify) -> None:
        super().__init__(directory, "records", _RecordTable(db), notify)
        self._absent: set[bytes] = set()
        """Keys that the latest unsuccessful lookup did not find. New records are looked up again as they are stored."""

    def find(self, keys: Collection[bytes]) -> list[tuple[int, bytes]]:
        """Return record number and key for each of ``keys`` that is probably in the vault.

        The record may have been replaced or deleted, so the caller has to check it.
        """
        unknown = set(keys) - self._absent
        matches = super().find(unknown) if unknown else []
        self._absent = unknown.difference(key for _, key in matches) or self._absent
        return matches

    def add(self, keys: Sequence[bytes], last: int) -> None:
        """Add the keys of the records of a durable commit, whose last record has the number ``last``."""
        self._absent = set()
        super().add(keys, last)


def last_record_number(db: sqlite3.Connection) -> int:
    """Return the highest record number that was ever used, 0 if none."""
    return int(db.execute("SELECT coalesce(max(seq), 0) FROM sqlite_sequence WHERE name = 'record'").fetchone()[0])


def take_record_numbers(db: sqlite3.Connection, count: int) -> range:
    """Return the next record numbers, which are used up when the open transaction is committed."""
    last = last_record_number(db)
    if not db.execute("UPDATE sqlite_sequence SET seq = ? WHERE name = 'record'", (last + count,)).rowcount:
        db.execute("INSERT INTO sqlite_sequence VALUES ('record', ?)", (last + count,))
    return range(last + 1, last + count + 1)


class _RecordTable:
    """The tables of records as an ``IndexSource``."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db

    def last_position(self) -> int:
        return last_record_number(self._db)

    def keys_between(self, first: int, last: int) -> Iterator[tuple[int, bytes]]:
        """Skip records in damaged pages, so that the others stay usable. ``check_vault`` reports the damage."""
        for start in range(first - first % BLOCK_RECORDS, last + 1, BLOCK_RECORDS):
            numbers = range(max(first, start), min(last + 1, start + BLOCK_RECORDS))
            try:
                yield from [row[:2] for row in read_rows(self._db, numbers)]
            except sqlite3.DatabaseError as error:
                if not is_damage(error):
                    raise
        yield from self._keys_of_old_rows(first, last)

    def _keys_of_old_rows(self, first: int, last: int) -> Iterator[tuple[int, bytes]]:
        # The LIMIT keeps SQLite from reading one row beyond the range, which may be in a damaged page.
        query = "SELECT number, record_key FROM record WHERE number BETWEEN ?1 AND ?2 LIMIT ?2 + 1 - ?1"
        try:
            yield from self._db.execute(query, (first, last)).fetchall()
        except sqlite3.DatabaseError as error:
            if not is_damage(error):
                raise
            if first < last:
                middle = (first + last) // 2
                yield from chain(self._keys_of_old_rows(first, middle), self._keys_of_old_rows(middle + 1, last))

    def anchor_at(self, position: int) -> bytes:
        return next((key for _, key in self.keys_between(position, position)), b"")
