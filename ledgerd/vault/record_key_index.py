"""An index of records by record key, in little memory and cheaper to update than an SQLite index.

Record keys are hashes, so in a B-tree each new one changes another page, which is slow with millions of records. Here,
the first bytes of a key select one of 65,536 buckets, and the next two bytes are its mark there. All marks are in
memory, and nearly always show at once that a key is new. The record numbers that belong to them are on disk in two
tables::

    key_recent   the first bytes of the record keys in each commit, in the order of their record numbers
    key_bucket   the marks and record numbers of a bucket

With each commit, some buckets take over their entries from ``key_recent``, so that it stays small. Two keys may have
the same mark, and a record may have been replaced, so the caller checks the record itself.

Source: docs/operate/privacy.md, "The vault".
"""

from __future__ import annotations

import sqlite3
import struct
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from ledgerd.vault.damaged_tables import rename_tables

MERGE_CYCLE_RECORDS: Final = 500_000
"""Number of new records during which every bucket takes over its entries from ``key_recent`` once.

So ``key_recent``, which is read at every start, has the keys of at most twice as many records."""

_BUCKETS: Final = 1 << 16
_KEY_PREFIX: Final = struct.Struct("!H2s")
"""The parts of a key's prefix: its bucket, and its mark there."""
_KEY: Final = struct.Struct("!H2s12x")
_MARK_BYTES: Final = 2
_NUMBER_BYTES: Final = 5

SCHEMA: Final = (
    """CREATE TABLE key_recent (
        last INTEGER PRIMARY KEY,   -- number of a record
        begins BLOB NOT NULL        -- of the record keys of it and those before it, 4 bytes each
    )""",
    """CREATE TABLE key_bucket (
        bucket INTEGER PRIMARY KEY, -- the first two bytes of a record key
        marks BLOB NOT NULL,        -- the next two of each, in the order of their numbers
        numbers BLOB NOT NULL       -- of the records, 5 bytes each
    )""",
)


class AddedKeys(NamedTuple):
    """The record keys of one commit, which are added to the index in memory once the commit is durable."""

    begins: bytes
    last: int
    """Number of the commit's last record."""
    merged_buckets: range
    """Buckets that have taken over their entries from ``key_recent`` in this commit."""


class RecordKeyIndex:
    """Finds the numbers of a vault's records by their keys. Needs the vault's lock."""

    def __init__(self, db: sqlite3.Connection) -> None:
        """Read the index. Raises ValueError if some records are missing in the tables."""
        self._db = db
        self._marks = [b""] * _BUCKETS
        self._recent = [b""] * _BUCKETS
        """For each bucket, the record numbers that ``key_bucket`` does not have yet; they belong to its last marks."""
        self._next_bucket = 0
        """The next bucket to take over its entries from ``key_recent``."""
        self._merge_credit = 0
        """The remainder of the last division that determined how many buckets to merge; it counts next time."""
        self._cycle_start = self._load()
        """Number of the last record when the present cycle of merging began, see MERGE_CYCLE_RECORDS."""

    def find(self, keys: Collection[bytes]) -> list[tuple[int, bytes]]:
        """Return record number and key for each of ``keys`` that is probably in the vault.

        The caller has to compare the key with that of the record.
        """
        marks = self._marks
        begins = _KEY.iter_unpack(b"".join(keys))
        known = [(key, begin) for key, begin in zip(keys, begins, strict=True) if begin[1] in marks[begin[0]]]
        return [(number, key) for key, begin in known for number in self._numbers_of(*begin)]

    def add(self, keys: Sequence[bytes], last: int) -> AddedKeys:
        """Add the keys of the records just inserted, up to number ``last``, in the same transaction.

        Call it once in a commit, and ``apply_to_memory`` after the commit.
        """
        begins = b"".join([key[: _KEY_PREFIX.size] for key in keys])
        self._db.execute("INSERT INTO key_recent VALUES (?, ?)", (last, begins))
        count = (self._merge_credit + len(keys) * _BUCKETS) // MERGE_CYCLE_RECORDS
        merged = range(self._next_bucket, min(self._next_bucket + count, _BUCKETS))
        self._db.executemany(
            """INSERT INTO key_bucket VALUES (?1, ?2, ?3) ON CONFLICT (bucket)
            DO UPDATE SET marks = ?2, numbers = CAST(numbers || ?3 AS BLOB)""",
            [
                (bucket, bytearray(self._marks[bucket]), bytearray(self._recent[bucket]))
                for bucket in merged
                if self._recent[bucket]
            ],
        )
        if merged.stop == _BUCKETS:
            self._db.execute("DELETE FROM key_recent WHERE last <= ?", (self._cycle_start,))
        return AddedKeys(begins, last, merged)

    def apply_to_memory(self, addition: AddedKeys) -> None:
        """Add the keys of a durable commit to the index in memory."""
        begins, last, merged = addition
        self._recent[merged.start : merged.stop] = [b""] * len(merged)
        count = self._add_marks(begins, last)
        self._merge_credit = (self._merge_credit + count * _BUCKETS) % MERGE_CYCLE_RECORDS
        self._next_bucket = merged.stop
        if merged.stop == _BUCKETS:
            self._next_bucket, self._cycle_start = 0, last

    def _add_marks(self, begins: bytes, last: int) -> int:
        """Add the first bytes of record keys to the index in memory; return how many records there are.

        last: the number of the last record.
        """
        count = len(begins) // _KEY_PREFIX.size
        marks, recent = self._marks, self._recent
        for number, (bucket, mark) in enumerate(_KEY_PREFIX.iter_unpack(begins), last + 1 - count):
            marks[bucket] += mark
            recent[bucket] += number.to_bytes(_NUMBER_BYTES)
        return count

    def _numbers_of(self, bucket: int, mark: bytes) -> list[int]:
        """Return the numbers of the records whose keys are in a bucket and have this mark (two bytes of the key)."""
        marks, recent = self._marks[bucket], self._recent[bucket]
        row = None
        if len(recent) // _NUMBER_BYTES < len(marks) // _MARK_BYTES:
            row = self._db.execute("SELECT numbers FROM key_bucket WHERE bucket = ?", (bucket,)).fetchone()
        numbers = (row[0] if row is not None else b"") + recent
        found = []
        at = marks.find(mark)
        while at >= 0:
            # The same bytes may also occur across two other marks.
            if at % _MARK_BYTES == 0:
                start = at // _MARK_BYTES * _NUMBER_BYTES
                found.append(int.from_bytes(numbers[start : start + _NUMBER_BYTES]))
            at = marks.find(mark, at + 1)
        return found

    def _load(self) -> int:
        """Load the index from its tables; return the number of the last record."""
        last = 0
        for last, begins in self._db.execute("SELECT last, begins FROM key_recent ORDER BY last"):
            self._add_marks(begins, last)
        for bucket, marks, numbers in self._db.execute("SELECT bucket, marks, numbers FROM key_bucket"):
            if len(marks) * _NUMBER_BYTES != len(numbers) * _MARK_BYTES:
                raise ValueError(bucket)
            recent, newest = self._recent[bucket], numbers[-_NUMBER_BYTES:]
            known = sum(recent[at : at + _NUMBER_BYTES] <= newest for at in range(0, len(recent), _NUMBER_BYTES))
            self._recent[bucket] = recent[known * _NUMBER_BYTES :]
            self._marks[bucket] = marks + self._marks[bucket][known * _MARK_BYTES :]
        query = "SELECT coalesce(max(seq), 0) FROM sqlite_sequence WHERE name = 'record'"
        if last != self._db.execute(query).fetchone()[0]:
            raise ValueError(last)
        return last


def rebuild_tables(db: sqlite3.Connection) -> None:
    """Rebuild the tables from the records, in an open transaction."""
    rename_tables(db, ("key_recent", "key_bucket"))
    for statement in SCHEMA:
        db.execute(statement)
    found = [b""] * _BUCKETS
    # SQLite answers this from its index in a vault of an older format, otherwise from the records.
    for number, key in db.execute("SELECT number, record_key FROM record"):
        bucket, mark = _KEY.unpack(key)
        found[bucket] += number.to_bytes(_NUMBER_BYTES) + mark
    size = _NUMBER_BYTES + _MARK_BYTES
    for bucket, entries in enumerate(found):
        if entries:
            ordered = sorted([entries[at : at + size] for at in range(0, len(entries), size)])
            marks = b"".join([entry[_NUMBER_BYTES:] for entry in ordered])
            numbers = b"".join([entry[:_NUMBER_BYTES] for entry in ordered])
            db.execute("INSERT INTO key_bucket VALUES (?, ?, ?)", (bucket, marks, numbers))
    # ``key_recent`` always has the number of the last record, here without keys.
    db.execute("INSERT INTO key_recent SELECT seq, x'' FROM sqlite_sequence WHERE name = 'record'")
