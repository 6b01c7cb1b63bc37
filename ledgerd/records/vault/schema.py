"""The tables of a vault's database.

Formats:
    2: SQLite indexes of callers, callees, months and record keys.
    3: the table ``party`` replaces the indexes of callers, callees and months.
    4: the tables ``key_recent`` and ``key_bucket`` replace the index of record keys.
    5: ``party`` indexes only the latest records; the new tables ``party_span`` and ``party_bucket`` index older ones.
    6: the new tables ``party_run`` and ``party_run_bucket`` index the oldest records; ``party`` has only the first
       bytes of each caller's and callee's keyed hash.
    7: records refer to lines of the key files, and contain no keyed hashes of callers, callees and documents.
    8: index files beside the database replace the tables ``key_recent`` and ``key_bucket`` and the ``.places`` files.
    9: new records use ``seeded_fields``, ``shared_bodies`` and the table ``tx``; new key files have shorter lines.
    10: new records are in the tables of ``segment_tables``. The rows of ``record`` stay, see ``old_rows``.
    11: needs no conversion. Release 1.9 would reject or miscount the documents of Asterisk and of sensitive calls, here
        and in the spool. Every node and agent opens its vault before it reads the spool, so this number covers both.

``migration`` converts older formats to the present one.

Source: docs/operate/privacy.md, "The vault".
"""

import sqlite3
from typing import Final

from ledgerd.records.vault.old_tables import party_index

FORMAT_VERSION: Final = 11
"""Version of the database's tables. Other versions are refused, except for CONVERTIBLE_VERSIONS."""
CONVERTIBLE_VERSIONS: Final = (2, 3, 4, 5, 6, 7, 8, 9, 10)
"""Versions that are converted when a vault is opened."""
KEY_NAMES_SINCE: Final = 7
"""The first version whose database has no keyed hashes of callers and callees."""
TX_ID_SQL: Final = "iif(typeof(r.tx_id) = 'integer', (SELECT id FROM tx WHERE number = r.tx_id), r.tx_id)"
"""The id of the transaction of the record ``r``. Before format 9, records had the id itself."""
PENDING_LEGS_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS pending_legs (
    number INTEGER PRIMARY KEY, tx_id BLOB NOT NULL UNIQUE, batch BLOB NOT NULL
)"""
"""The table of ``billing.legs.batches``. Erasing the name of a trunk empties it, because legs have such names."""

_SCHEMA: Final = """
CREATE TABLE vault (name TEXT PRIMARY KEY, value BLOB NOT NULL);
CREATE TABLE record (
    number INTEGER PRIMARY KEY AUTOINCREMENT,   -- never used again: a shredding means those up to a number
    record_key BLOB NOT NULL,   -- found by ``record_key_index``
    content BLOB NOT NULL,      -- keyed hash of what was handed in, where there is no private part
    tx_id BLOB,                 -- number in the table tx, or the id; null until the ledger has it on disk
    tx_index INTEGER,
    period TEXT NOT NULL,
    caller BLOB NOT NULL,       -- names of lines in the month's key file; empty for nobody, and once it was shredded
    callee BLOB NOT NULL,
    has_own_keys INTEGER NOT NULL DEFAULT 0,    -- 1: its keys are in the file of records under a hold
    caller_body BLOB,           -- null where there never was one, or where it was shredded
    callee_body BLOB,
    rest_body BLOB,             -- under both keys
    leaves BLOB,                -- hashes of all fields, kept when some are shredded: the others stay provable
    caller_shredding INTEGER,   -- which shredding took it; -1: that of a caller or callee
    callee_shredding INTEGER,
    rest_shredding INTEGER
);
CREATE INDEX record_unplaced ON record (record_key) WHERE tx_id IS NULL;
CREATE INDEX record_leaves ON record (number) WHERE leaves IS NOT NULL;
CREATE TABLE shredding (
    number INTEGER PRIMARY KEY,
    kind TEXT NOT NULL,         -- subject, period
    what TEXT NOT NULL,         -- the month; empty for a subject
    reason TEXT NOT NULL,
    time_ms INTEGER NOT NULL,
    up_to INTEGER NOT NULL,     -- number of the last record that it means
    state TEXT NOT NULL,        -- asked, done
    records INTEGER NOT NULL DEFAULT 0
);
CREATE TABLE shredding_name (   -- of a subject, until it is shredded
    shredding INTEGER NOT NULL REFERENCES shredding (number),
    period TEXT NOT NULL,
    name BLOB NOT NULL
);
CREATE TABLE kept_back (        -- what a shredding leaves to a hold, until that is released
    shredding INTEGER NOT NULL REFERENCES shredding (number),
    number INTEGER NOT NULL,    -- of the record
    caller INTEGER NOT NULL,    -- 1: this side is to go
    callee INTEGER NOT NULL,
    PRIMARY KEY (shredding, number)
) WITHOUT ROWID;
CREATE TABLE hold (
    number INTEGER PRIMARY KEY,
    reason TEXT NOT NULL,
    who TEXT NOT NULL,
    since_ms INTEGER NOT NULL,
    released_ms INTEGER,
    released_by TEXT
);
CREATE TABLE hold_target (      -- of holds that are in force
    hold INTEGER NOT NULL REFERENCES hold (number),
    kind TEXT NOT NULL,         -- record, subject, period; pinned: a record that is held for another of the three
    what NOT NULL               -- record key, keyed hash of the subject, or the month
);
CREATE INDEX hold_target_what ON hold_target (what, kind);
"""


def add_transaction_table(db: sqlite3.Connection) -> None:
    """Add the table of transaction ids, unless it exists. Hundreds of records may refer to each."""
    db.execute("CREATE TABLE IF NOT EXISTS tx (number INTEGER PRIMARY KEY, id BLOB NOT NULL)")


def create_tables(db: sqlite3.Connection) -> None:
    """Create the tables of a new vault, in an open transaction."""
    for statement in (*_SCHEMA.split(";\n"), *party_index.SCHEMA):
        db.execute(statement)
    db.execute(f"PRAGMA user_version = {FORMAT_VERSION}")
