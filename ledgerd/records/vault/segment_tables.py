"""The database tables of segments. Nothing in them identifies a person without a segment's key.

Source: docs/adr/0057.
"""

import sqlite3
from typing import Final

_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS segment (
        number INTEGER PRIMARY KEY,
        period TEXT NOT NULL,
        key_file TEXT NOT NULL,     -- the month; "held" once it has only what holds keep of an erased month
        key_name BLOB,              -- null if it has no private data
        records INTEGER NOT NULL DEFAULT 0,     -- added so far, and their approximate size
        bytes INTEGER NOT NULL DEFAULT 0,
        is_open INTEGER NOT NULL DEFAULT 1,     -- 1: it takes the month's new records
        shredding INTEGER           -- the erasure of its month
    )""",
    "CREATE INDEX IF NOT EXISTS segment_open ON segment (period) WHERE is_open",
    """CREATE TABLE IF NOT EXISTS piece (
        number INTEGER PRIMARY KEY AUTOINCREMENT,   -- never used again, because a piece never changes
        segment INTEGER NOT NULL REFERENCES segment (number),
        first INTEGER NOT NULL,     -- numbers of records; the pieces of a segment do not overlap
        last INTEGER NOT NULL,
        records INTEGER NOT NULL,
        parties BLOB NOT NULL,
        call_ids BLOB NOT NULL,
        body BLOB NOT NULL
    )""",
    "CREATE INDEX IF NOT EXISTS piece_place ON piece (segment, first, last, records)",
    "CREATE INDEX IF NOT EXISTS piece_first ON piece (first)",
    """CREATE TABLE IF NOT EXISTS record_block (    -- see ``record_blocks``
        number INTEGER PRIMARY KEY,
        has_unplaced INTEGER NOT NULL,  -- 1: the position of one of its records is not stored yet
        data BLOB NOT NULL
    )""",
    "CREATE INDEX IF NOT EXISTS record_block_unplaced ON record_block (number) WHERE has_unplaced",
    """CREATE TABLE IF NOT EXISTS record_remains (  -- see ``entries.Remains``
        number INTEGER PRIMARY KEY,
        content BLOB NOT NULL,
        leaves BLOB,
        caller_shredding INTEGER,
        callee_shredding INTEGER,
        rest_shredding INTEGER
    )""",
    """CREATE TABLE IF NOT EXISTS due_erasure (     -- what an erasure still has to take from a segment
        segment INTEGER NOT NULL,
        shredding INTEGER NOT NULL REFERENCES shredding (number),
        number INTEGER NOT NULL,    -- of the record; 0: only the segment's key
        field_groups INTEGER NOT NULL,
        due_ms INTEGER,             -- when it counts as erased; null while a hold keeps the record
        PRIMARY KEY (segment, number, shredding)
    ) WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS due_erasure_held ON due_erasure (shredding) WHERE due_ms IS NULL",
)


def create_tables(db: sqlite3.Connection) -> None:
    """Create the tables if they do not exist, in an open transaction."""
    for statement in _SCHEMA:
        db.execute(statement)
