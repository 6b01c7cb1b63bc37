"""Creates, upgrades and prunes the tables that ``table_list`` declares. Functions block, and raise StoreError."""

from __future__ import annotations

import sqlite3

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.mediation.routed_calls.fingerprint import NUMBER_SLOT_BITS, first_key_at, layout_of
from ledgerd.carrier.mediation.routed_calls.table import KEEP_MS
from ledgerd.carrier.mediation.routed_calls.table_list import DROPPED_TABLES, TABLES, Table
from ledgerd.intake.vault.vault import Vault


def create_tables(vault: Vault) -> None:
    """Create the tables that a router's vault lacks, and add what the others lack, in one commit.

    The router calls this, and so do the stores that an erasure opens without it.
    """
    with vault.transaction() as db:
        create_tables_in(db)


def create_tables_in(db: sqlite3.Connection) -> None:
    """Do the same in the open transaction of ``db``."""
    present = {name for (name,) in db.execute("SELECT name FROM sqlite_master")}
    for table in TABLES:
        if table.name not in present:
            db.execute(f"CREATE TABLE {table.name} {table.definition}")
            db.execute(table.when_created)
    for table in TABLES:
        _upgrade(db, table)
    if "source_overlap" in present:
        _drop_statistics(db, present)


def _upgrade(db: sqlite3.Connection, table: Table) -> None:
    columns = {name for (name,) in db.execute("SELECT name FROM pragma_table_info(?)", (table.name,))}
    for column, statements in table.upgrades.items():
        if column not in columns:
            for statement in statements:
                db.execute(statement)
    for name, definition in table.indexes.items():
        db.execute(f"CREATE INDEX IF NOT EXISTS {name} ON {table.name} {definition}")


def _drop_statistics(db: sqlite3.Connection, present: set[str]) -> None:
    """Drop the unused tables of statistics, but keep which sources they had compared."""
    compared = db.execute("SELECT writer, other FROM source_overlap").fetchall()
    if "separate_sources" in present:
        compared += db.execute("SELECT layout, other FROM separate_sources").fetchall()
    pairs = [sorted(map(layout_of, pair), reverse=True) for pair in compared]
    db.executemany("INSERT OR IGNORE INTO compared_sources VALUES (?, ?)", pairs)
    for name in DROPPED_TABLES:
        db.execute(f"DROP TABLE IF EXISTS {name}")
        db.execute("DELETE FROM table_version WHERE name = ?", (name,))
    for name in ("erased_talk", "erased_duration"):
        db.execute(f"DROP INDEX IF EXISTS {name}")
    db.execute("DELETE FROM source_doubt WHERE subject = 'failovers'")


def delete_old_rows(vault: Vault, now_ms: int, *, is_new_day: bool) -> None:
    """Delete the rows about calls that are too old to be recorded."""
    before_ms = now_ms - KEEP_MS
    limits = {
        "ms": before_ms,
        "hour": before_ms // HOUR_MS,
        "day": before_ms // DAY_MS,
        "key": first_key_at(before_ms),
        "slot": before_ms >> NUMBER_SLOT_BITS,
    }
    with vault.transaction() as db:
        for table in TABLES:
            if condition := table.expiry or (is_new_day and table.daily_expiry):
                db.execute(f"DELETE FROM {table.name} WHERE {condition}", limits)  # noqa: S608 - constants


def forget_file(db: sqlite3.Connection, file: int) -> None:
    """Delete the rows about a file whose import is undone, in the open transaction of ``db``."""
    for table in TABLES:
        if table.undo_by:
            db.execute(f"DELETE FROM {table.name} WHERE {table.undo_by} = ?", (file,))  # noqa: S608 - constants
