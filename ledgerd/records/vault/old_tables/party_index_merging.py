"""Merges sixteen spans (sorted parts) of the party index into a run, so that a search reads fewer pages.

A span has 65,536 records, so a vault of ten million has 150 spans, and every search would read a page of each. Merging
sixteen spans into a run takes a second, so it is done in steps, one with each new span::

    party_run          for each run: its first and last record, its months, and how far the merging has come
    party_run_bucket   like ``party_bucket``, but a row has the key names of a run that share their first twelve bits

Source: docs/operate/privacy.md, "The vault".
"""

import sqlite3
import struct
from typing import Final

SPANS_PER_RUN: Final = 16
"""Number of spans that are merged into a run."""
BUCKETS_PER_STEP: Final = 32
"""Number of a span's buckets that each step merges, which takes 50 ms."""

BUCKETS: Final = 256
"""Number of buckets (rows) of a span: one for each first byte of a key name."""
PARTS_PER_BUCKET: Final = 16
"""Number of buckets of a run for each bucket of a span."""
PLACE_BYTES: Final = 4
ENTRY_BYTES: Final = 3 + PLACE_BYTES

SCHEMA: Final = (
    """CREATE TABLE party_run (
        last INTEGER PRIMARY KEY,   -- number of a record
        first INTEGER NOT NULL,
        periods TEXT NOT NULL,
        merged INTEGER NOT NULL     -- names whose first byte is below this are in it, the others in its spans
    )""",
    """CREATE TABLE party_run_bucket (
        number INTEGER PRIMARY KEY, -- 4,096 times the last of the run, and the first twelve bits of the names
        entries BLOB NOT NULL       -- the second to fourth byte of each, and its record's number less the run's first
    )""",
)


def merge_spans(db: sqlite3.Connection) -> bool:
    """Do the next step of merging the oldest sixteen spans, sorted parts of the party index, into one run.

    The caller has begun a transaction. Returns False if no merge is unfinished and there are fewer than sixteen spans.
    Raises ValueError if a part of a span is missing.
    """
    run = db.execute("SELECT last, first, merged FROM party_run WHERE merged < ?", (BUCKETS,)).fetchone()
    if run is None:
        spans = db.execute(
            "SELECT last, first, periods FROM party_span ORDER BY last LIMIT ?", (SPANS_PER_RUN,)
        ).fetchall()
        if len(spans) < SPANS_PER_RUN:
            return False
        run = spans[-1][0], spans[0][1], 0
        periods = sorted({period for span in spans for period in span[2].split()})
        db.execute("INSERT INTO party_run VALUES (?, ?, ?, ?)", (*run[:2], " ".join(periods), 0))
    last, first, merged = run
    spans = db.execute("SELECT last, first FROM party_span WHERE last <= ? ORDER BY last", (last,)).fetchall()
    end = min(merged + BUCKETS_PER_STEP, BUCKETS)
    for byte in range(merged, end):
        numbers = [(span_last * BUCKETS + byte,) for span_last, _ in spans]
        parts: list[list[bytes]] = [[] for _ in range(PARTS_PER_BUCKET)]
        for number, (_, span_first) in zip(numbers, spans, strict=True):
            row = db.execute("SELECT entries FROM party_bucket WHERE number = ?", number).fetchone()
            if row is None:
                raise ValueError(number)
            for (entry,) in struct.iter_unpack(f"{ENTRY_BYTES}s", _shift_positions(row[0], span_first - first)):
                parts[entry[0] >> 4].append(entry)
        row_number = (last * BUCKETS + byte) * PARTS_PER_BUCKET
        rows = [(row_number + part, b"".join(entries)) for part, entries in enumerate(parts)]
        db.executemany("INSERT INTO party_run_bucket VALUES (?, ?)", rows)
        db.executemany("DELETE FROM party_bucket WHERE number = ?", numbers)
    db.execute("UPDATE party_run SET merged = ? WHERE last = ?", (end, last))
    if end == BUCKETS:
        db.execute("DELETE FROM party_span WHERE last <= ?", (last,))
    return True


def _shift_positions(entries: bytes, by: int) -> bytes:
    """Return entries with ``by`` added to each record position. One large addition does it for all entries."""
    count = len(entries) // ENTRY_BYTES
    each = int.from_bytes((bytes(ENTRY_BYTES - 1) + b"\1") * count)
    return (int.from_bytes(entries) + by * each).to_bytes(len(entries))
