"""Converts the tables that the routers of releases 1.1 to 1.4 kept in their vaults."""

import sqlite3
from contextlib import closing
from typing import Final, NamedTuple

from ledger.storage.durable_files import is_regular_file
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.routed_calls.fingerprint import layout_of
from ledgerd.carrier.mediation.routed_calls.router_tables import create_missing_tables, read_columns
from ledgerd.records.vault.vault import Vault


class NewColumn(NamedTuple):
    """A column that a table may lack, with the change that adds it."""

    table: str
    name: str
    change: str = ""
    """Empty for a number that begins as 0."""


NEW_COLUMNS: Final = (
    NewColumn("held_call", "setup_ms"),
    NewColumn("held_call", "seconds"),
    NewColumn("held_call", "routes", "ADD COLUMN routes TEXT NOT NULL DEFAULT ''"),
    NewColumn("open_side", "is_one_sided"),
    NewColumn("delivered_call", "origin", "ADD COLUMN origin BLOB"),
    NewColumn("source_slot", "source", "RENAME COLUMN is_export TO source"),
    NewColumn("imported_row", "file", "ADD COLUMN file INTEGER"),
    NewColumn("seen_trunk", "repeats"),
    NewColumn("seen_trunk", "last_call_ms"),
    NewColumn("unpaired_leg", "bridge"),
)
DROPPED_TABLES: Final = (
    "cut_call", "layout_partner", "longest_call", "look_back", "parallel_calls", "separate_sources", "source_overlap",
    "span_calls", "stale_span", "twin_count", "twin_slot", "uncut_source", "unreviewed",
)  # fmt: skip


def convert_tables(db: sqlite3.Connection) -> None:
    """Do so in the open transaction of ``db``. Tables in the present form stay as they are."""
    present = create_missing_tables(db)
    missing = [column for column in NEW_COLUMNS if column.name not in read_columns(db, column.table)]
    for table, name, change in missing:
        db.execute(f"ALTER TABLE {table} {change or f'ADD COLUMN {name} INTEGER NOT NULL DEFAULT 0'}")
    if "open_side" not in present or any(column.table in {"held_call", "open_side"} for column in missing):
        # Without this row, the router examines its held calls again, which fills in what they lack.
        db.execute("DELETE FROM routing WHERE name = 'assignments'")
    if "source_overlap" in present:
        _drop_statistics(db, present)
    _move_trunk_changes(db)
    _shorten_senders(db)


def convert_stopped_router(carrier: Carrier) -> None:
    """Do so for a service that is not running. A lost vault is not created anew. Raises LedgerError."""
    directory = carrier.spool / "vault"
    if is_regular_file(directory / "vault.sqlite") and (directory / "vault.sqlite").stat().st_size:
        vault = Vault(directory, read_secret(carrier.secret), get_log("service").warning)
        with closing(vault), vault.transaction() as db:
            convert_tables(db)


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


def _move_trunk_changes(db: sqlite3.Connection) -> None:
    db.execute("""INSERT OR IGNORE INTO trunk_change (rowid, state)
        SELECT 1, value FROM routing WHERE name = 'trunk changes'""")
    db.execute("DELETE FROM routing WHERE name = 'trunk changes'")


def _shorten_senders(db: sqlite3.Connection) -> None:
    """Replace "NAME via SENDER" by the sender, and add up the rows that then have the same one."""
    chosen = "FROM switch_hour WHERE switch LIKE '% via %'"
    rows = db.execute(f"SELECT source, hour, file, switch, rows, calls, seconds {chosen}").fetchall()
    db.execute(f"DELETE {chosen}")
    insert = """INSERT INTO switch_hour VALUES (?, ?, ?, ?, ?, ?, ?, 0) ON CONFLICT DO UPDATE SET
        rows = rows + excluded.rows, calls = calls + excluded.calls, seconds = seconds + excluded.seconds"""
    for source, hour, file, switch, *counts in rows:
        db.execute(insert, (source, hour, file, switch.rpartition(" via ")[2], *counts))
