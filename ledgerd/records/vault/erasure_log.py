"""Logs erasures for the chain: how many records of which months lost private fields, and by which rule.

The entries are written in the same commit as the erasure, so a crash cannot separate them.

Source: docs/operate/privacy.md, "Erasure receipts".
"""

import sqlite3
from collections.abc import Mapping
from itertools import groupby
from typing import Final

from ledger.state.erasures import REQUEST, ErasureNote, make_erasure_note
from ledger.util.time_units import DAY_MS

_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS shredding_rule (  -- of those that nobody asked for
        shredding INTEGER PRIMARY KEY, rule TEXT NOT NULL
    )""",
    """CREATE TABLE IF NOT EXISTS erased (
        number INTEGER PRIMARY KEY,
        day_ms INTEGER NOT NULL,
        rule TEXT NOT NULL,
        month TEXT NOT NULL,
        records INTEGER NOT NULL,
        tx_id BLOB              -- of the transaction that tells of it; null before
    )""",
    """CREATE TABLE IF NOT EXISTS erasure_receipt (
        number INTEGER PRIMARY KEY,
        tx_id BLOB NOT NULL,
        raw BLOB NOT NULL,
        expires_ms INTEGER NOT NULL,
        is_final INTEGER NOT NULL DEFAULT 0
    )""",
    "CREATE INDEX IF NOT EXISTS erased_unreported ON erased (day_ms, rule, month) WHERE tx_id IS NULL",
    "CREATE INDEX IF NOT EXISTS erasure_receipt_waiting ON erasure_receipt (number) WHERE is_final = 0",
)


def create_tables(db: sqlite3.Connection) -> None:
    """Create the tables if they do not exist, in an open transaction."""
    for statement in _SCHEMA:
        db.execute(statement)


def save_rule(db: sqlite3.Connection, shredding: int | None, rule: str) -> None:
    """Save the rule by which an erasure is made, in the database transaction that begins the erasure.

    shredding: the number of the erasure. Nothing is saved for an erasure that somebody requested.
    """
    if rule != REQUEST:
        db.execute("INSERT INTO shredding_rule VALUES (?, ?)", (shredding, rule))


def save_erased_record_counts(db: sqlite3.Connection, shredding: int, time_ms: int, months: Mapping[str, int]) -> None:
    """Save how many records of which months lost private fields, in the database transaction that erases the fields.

    shredding: the number of the erasure. months: the number of these records in each month.
    """
    query = "SELECT rule FROM shredding_rule WHERE shredding = ?"
    (rule,) = db.execute(query, (shredding,)).fetchone() or (REQUEST,)
    for month, records in months.items():
        what = (time_ms // DAY_MS * DAY_MS, rule, month)
        same = "day_ms = ? AND rule = ? AND month = ? AND tx_id IS NULL"
        if not db.execute(f"UPDATE erased SET records = records + ? WHERE {same}", (records, *what)).rowcount:  # noqa: S608 - names only
            db.execute("INSERT INTO erased (day_ms, rule, month, records) VALUES (?, ?, ?, ?)", (*what, records))


def unreported_erasures(db: sqlite3.Connection) -> list[tuple[ErasureNote, list[int]]]:
    """Return the erasures that have not been reported to the chain, with the numbers of their log entries.

    The erasures of a day are combined, so that the report does not show whether they concern one person or several.
    """
    query = "SELECT day_ms, rule, month, records, number FROM erased WHERE tx_id IS NULL ORDER BY day_ms, rule, month"
    rows = db.execute(query).fetchall()
    parts = []
    for _, group in groupby(rows, key=lambda row: (*row[:2], "" if row[1] == REQUEST else row[2])):
        same = list(group)
        day_ms, rule = same[0][:2]
        months = [row[2] for row in same]
        records = sum(row[3] for row in same)
        parts.append((make_erasure_note(rule, (months[0], months[-1]), records, day_ms), [row[4] for row in same]))
    return parts
