"""Copies some of the router's tables to files outside its directory, and puts them back if its vault is older.

These tables have open tasks and decisions, which neither the chains nor resent CDRs bring back. Triggers count the
changes of each table, so the code that writes one need not know of its copy. Backups omit the copies, because they have
the vault.

Source: docs/operate/troubleshooting.md, "A file is damaged".
"""

from __future__ import annotations

import sqlite3
from pathlib import Path
from threading import Lock
from typing import Any, Final

import msgspec

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import replace_file
from ledgerd.runtime.logs import get_log
from ledgerd.vault.vault import Vault

COPIED_TABLES: Final = (
    *("recorded_copy", "source_overlap", "twin_slot", "look_back", "separate_call", "doubtful_side"),
    *("open_move", "withdrawn_side", "unheld_side", "single_leg", "unpaired_leg", "erased_cdr", "expired_call"),
)
ROWS_MAX: Final = 1_000_000
"""A larger table is not copied, because each change writes all of it."""
BUSY_TABLES: Final = {"unpaired_leg": 10_000}
"""The lower limits of the tables that may change with every batch, and are large in ordinary use."""
MANIFEST_FILE: Final = "last-manifest"
_SCHEMA: Final = "CREATE TABLE IF NOT EXISTS table_version (name TEXT PRIMARY KEY, version INTEGER) WITHOUT ROWID"


class _Copy(msgspec.Struct, frozen=True):
    """The contents of a file."""

    version: int
    columns: list[str]
    rows: list[list[Any]]


class TableCopies:
    """The copies of one vault. Any thread can use it. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault, directory: Path) -> None:
        """Put back the tables whose copies are newer. Those that the vault does not have yet are left out."""
        self._vault, self._directory, self._lock = vault, directory, Lock()
        self._copied_versions: dict[str, int] = {}
        self._noted_manifest = 0
        copies = {table: self._read(table) for table in COPIED_TABLES}
        with vault.transaction() as db:
            db.execute(_SCHEMA)
            for table, copy in copies.items():
                if _columns_of(db, table):
                    _count_changes(db, table)
                    _restore_if_newer(db, table, copy)
                    self._copied_versions[table] = copy.version

    def _read(self, table: str) -> _Copy:
        try:
            data = self._vault.decrypt_with_member_secret((self._directory / table).read_bytes(), table.encode())
            return msgspec.msgpack.decode(data, type=_Copy)
        except (OSError, StoreDamaged, msgspec.DecodeError):
            # The vault replaces it.
            return _Copy(0, [], [])

    def is_vault_older(self) -> bool:
        """Return whether the vault lacks manifests that it once had, as when ``agent`` is from a disk snapshot."""
        try:
            noted = int((self._directory / MANIFEST_FILE).read_bytes())
        except (OSError, ValueError):
            return False
        return self._last_manifest() < noted

    def _last_manifest(self) -> int:
        with self._vault.read_connection() as db:
            return int(db.execute("SELECT coalesce(max(number), 0) FROM manifest").fetchone()[0])

    def save(self) -> None:
        """Copy the tables that have changed. If a file cannot be written, the next call tries again."""
        with self._lock:
            with self._vault.read_connection() as db:
                versions = db.execute("SELECT name, version FROM table_version").fetchall()
            try:
                for table, version in versions:
                    if version != self._copied_versions.get(table, version):
                        self._write(table)
            except OSError as error:
                _warn(error)

    def note_manifest(self) -> None:
        """Note how many manifests the vault has. This needs no sync: a lower number only notices less."""
        with self._lock:
            if (number := self._last_manifest()) != self._noted_manifest:
                try:
                    self._directory.mkdir(mode=0o700, exist_ok=True)
                    (new := self._directory / f"{MANIFEST_FILE}.new").write_text(str(number))
                    new.replace(self._directory / MANIFEST_FILE)
                    self._noted_manifest = number
                except OSError as error:
                    _warn(error)

    def _write(self, table: str) -> None:
        rows_max = BUSY_TABLES.get(table, ROWS_MAX)
        with self._vault.read_connection() as db:
            rows = db.execute(f"SELECT * FROM {table} LIMIT {rows_max + 1}").fetchall()  # noqa: S608 - constants
            copy = _Copy(_version_of(db, table), _columns_of(db, table), rows)
        if len(rows) <= rows_max:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            sealed = self._vault.encrypt_with_member_secret(msgspec.msgpack.encode(copy), table.encode())
            replace_file(self._directory / table, sealed)
        elif table not in BUSY_TABLES:
            _warn(f"the table {table} has over {rows_max:,} rows")
        self._copied_versions[table] = copy.version


def _warn(error: object) -> None:
    get_log("agent").warning("copying the router's tables failed", error=str(error))


def _columns_of(db: sqlite3.Connection, table: str) -> list[str]:
    return [name for (name,) in db.execute("SELECT name FROM pragma_table_info(?)", (table,))]


def _version_of(db: sqlite3.Connection, table: str) -> int:
    return int(db.execute("SELECT version FROM table_version WHERE name = ?", (table,)).fetchone()[0])


def _count_changes(db: sqlite3.Connection, table: str) -> None:
    db.execute(f"INSERT OR IGNORE INTO table_version SELECT '{table}', EXISTS (SELECT 1 FROM {table})")  # noqa: S608 - constants
    for change in ("insert", "update", "delete"):
        db.execute(f"""CREATE TRIGGER IF NOT EXISTS {table}_{change} AFTER {change} ON {table}
            BEGIN UPDATE table_version SET version = version + 1 WHERE name = '{table}'; END""")  # noqa: S608 - constants


def _restore_if_newer(db: sqlite3.Connection, table: str, copy: _Copy) -> None:
    if copy.version > _version_of(db, table):
        columns, marks = ", ".join(copy.columns), ", ".join("?" * len(copy.columns))
        db.execute(f"DELETE FROM {table}")  # noqa: S608 - a constant
        db.executemany(f"INSERT INTO {table} ({columns}) VALUES ({marks})", copy.rows)  # noqa: S608 - authenticated
        db.execute("UPDATE table_version SET version = ? WHERE name = ?", (copy.version, table))
