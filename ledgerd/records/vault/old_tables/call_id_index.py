"""An index of the rows by Call-ID.

For each record, the index has a *mark*: four bytes of the Call-ID's keyed hash. The marks are not sorted, so a search
reads all of them: 40 MB for ten million records. Very rarely, two Call-IDs have the same mark, so the calling code must
compare the Call-ID itself. A stored record may have no mark.

Source: docs/operate/privacy.md, "The vault".
"""

import sqlite3
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final

from ledgerd.records.vault.damaged_tables import rename_tables

MARK_BYTES: Final = 4
_NONE: Final = bytes(MARK_BYTES)
_ROW_RECORDS: Final = 2_048
"""Number of records whose marks are in one row."""

_SCHEMA: Final = """CREATE TABLE call_mark (
    block INTEGER PRIMARY KEY,  -- of 2,048 numbers of records
    marks BLOB NOT NULL         -- 4 bytes each, zeros for none
)"""


def create_table(db: sqlite3.Connection) -> None:
    """Create the table of this index, ``call_mark``, if it does not exist, in an open transaction."""
    if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'call_mark'").fetchone() is None:
        recreate_table(db)


def recreate_table(db: sqlite3.Connection) -> None:
    """Replace the table of this index by an empty one, in an open transaction.

    The new index does not contain the records that the vault already has.
    """
    rename_tables(db, ("call_mark",))
    db.execute(_SCHEMA)
    db.execute("INSERT OR REPLACE INTO vault SELECT 'unmarked', coalesce(max(number), 0) FROM record")


def last_unindexed_record(db: sqlite3.Connection) -> int:
    """Return the number of the last record that is not in the index, 0 if all are."""
    return int(db.execute("SELECT value FROM vault WHERE name = 'unmarked'").fetchone()[0])


def delete_call_ids(db: sqlite3.Connection, numbers: Sequence[int]) -> None:
    """Remove erased records from the index, in an open transaction.

    Otherwise the hashes of their Call-IDs could still identify a person, together with other files.
    """
    for block, group in groupby(sorted(numbers), key=lambda number: number // _ROW_RECORDS):
        (before,) = db.execute("SELECT marks FROM call_mark WHERE block = ?", (block,)).fetchone() or (b"",)
        marks = bytearray(before)
        for number in group:
            at = number % _ROW_RECORDS * MARK_BYTES
            if at < len(marks):
                marks[at : at + MARK_BYTES] = _NONE
        if marks:
            db.execute("UPDATE call_mark SET marks = ? WHERE block = ?", (bytes(marks), block))


def find_record_numbers(db: sqlite3.Connection, mark: bytes) -> Iterator[int]:
    """Yield the numbers of the records whose Call-ID has this mark (a hash of 4 bytes), the last record first."""
    rows = db.execute("SELECT block, marks FROM call_mark WHERE instr(marks, ?) ORDER BY block DESC", (mark,))
    for block, marks in rows:
        at = marks.rfind(mark)
        while at >= 0:
            # The same bytes may also occur across two other marks.
            if at % MARK_BYTES == 0:
                yield block * _ROW_RECORDS + at // MARK_BYTES
            at = marks.rfind(mark, 0, at + MARK_BYTES - 1)
