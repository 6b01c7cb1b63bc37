"""Creates and prunes the tables that ``table_list`` declares. Functions block, and raise StoreError."""

import sqlite3
from contextlib import closing
from functools import cache
from pathlib import Path

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.installation.directory_format import not_converted
from ledgerd.carrier.mediation.routed_calls.fingerprint import NUMBER_SLOT_BITS, first_key_at
from ledgerd.carrier.mediation.routed_calls.table import KEEP_MS
from ledgerd.carrier.mediation.routed_calls.table_list import TABLES
from ledgerd.records.vault.vault import Vault


def create_tables(vault: Vault) -> None:
    """Create the tables that a router's vault lacks, in one commit. Tables that lack columns are refused.

    The router calls this, and so do the stores that an erasure opens without it.
    """
    with vault.transaction() as db:
        create_tables_in(db)


def create_tables_in(db: sqlite3.Connection) -> None:
    """Do the same in the open transaction of ``db``."""
    create_missing_tables(db)
    for table in TABLES:
        if not read_columns(db, table.name) >= _declared_columns()[table.name]:
            (file,) = db.execute("SELECT file FROM pragma_database_list WHERE name = 'main'").fetchone()
            raise not_converted("the router's tables", Path(file))
        for name, definition in table.indexes.items():
            db.execute(f"CREATE INDEX IF NOT EXISTS {name} ON {table.name} {definition}")


def create_missing_tables(db: sqlite3.Connection) -> set[str]:
    """Create them without their indexes; return the names of all that was there before."""
    present = {name for (name,) in db.execute("SELECT name FROM sqlite_master")}
    for table in TABLES:
        if table.name not in present:
            db.execute(f"CREATE TABLE {table.name} {table.definition}")
            db.execute(table.when_created)
    return present


def read_columns(db: sqlite3.Connection, table: str) -> set[str]:
    """Return the names of a table's columns."""
    return {name for (name,) in db.execute("SELECT name FROM pragma_table_info(?)", (table,))}


@cache
def _declared_columns() -> dict[str, set[str]]:
    with closing(sqlite3.connect(":memory:")) as db:
        create_missing_tables(db)
        return {table.name: read_columns(db, table.name) for table in TABLES}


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
