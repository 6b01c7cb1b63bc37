"""Copies some of the router's tables to files outside its directory, and puts them back if its vault is older.

These tables have open tasks and decisions, which neither the chains nor resent CDRs bring back. Triggers count the
changes of each table, so the code that writes one need not know of its copy. Backups omit the copies, because they have
the vault.

That count is the *version* of a table, or of one part of a busy table. The vault has it in ``table_version``, and each
file has the version that it was copied at. A file with a lower version is out of date, and ``save`` writes it again. A
file with a higher one shows that the vault has lost changes, and is put back at the start.

Source: docs/operate/runbook.md, "A file is damaged".
"""

import sqlite3
from pathlib import Path
from threading import Lock
from typing import Final, NamedTuple

import msgspec

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import replace_file
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.mediation.routed_calls.table_list import TABLES, Copy
from ledgerd.records.vault.vault import Vault

COPIED_TABLES: Final = [table.name for table in TABLES if table.copy]
BUSY_TABLES: Final = [table.name for table in TABLES if table.copy is Copy.IN_PARTS]
"""Their parts are named ``TABLE.NUMBER``."""
ROWS_MAX: Final = 1_000_000
"""A larger table is not copied, because each change writes all of it."""
PART_ROWS: Final = 4_096
MANIFEST_FILE: Final = "last-manifest"


class _Copy(msgspec.Struct, frozen=True):
    """The contents of a file."""

    version: int
    columns: list[str]
    rows: msgspec.Raw
    """Decoded only if they are put back."""


class _Part(NamedTuple):
    """The rows that one file has."""

    table: str
    columns: str = "*"
    condition: str = "true"

    @classmethod
    def named(cls, name: str) -> _Part:
        table, _, number = name.partition(".")
        if not number:
            return cls(table)
        first = int(number) * PART_ROWS
        return cls(table, "rowid, *", f"rowid >= {first} AND rowid < {first + PART_ROWS}")


def read_noted_manifest(directory: Path) -> int:
    """Return the number of the last manifest that the vault is known to have had; 0 if none was noted."""
    try:
        return int((directory / MANIFEST_FILE).read_bytes())
    except OSError, ValueError:
        return 0


def read_last_manifest(vault: Vault) -> int:
    """Return the number of a vault's last manifest; 0 if it has none. Raises StoreError."""
    with vault.read_connection() as db:
        return int(db.execute("SELECT coalesce(max(number), 0) FROM manifest").fetchone()[0])


class TableCopies:
    """The copies of one vault. Any thread can use it. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault, directory: Path) -> None:
        """Put back the tables whose copies are newer."""
        self._vault = vault
        self._directory = directory
        self._lock = Lock()
        self._copied_versions: dict[str, int] = {}
        """The version that needs no further copying, by file name; 0 if the file is missing or unreadable."""
        self._noted_manifest = 0
        with vault.transaction() as db:
            for table in COPIED_TABLES:
                _count_changes(db, table)
                for name in self._names_of(table):
                    copy = self._read(name)
                    _restore_if_newer(db, name, copy)
                    self._copied_versions[name] = copy.version

    def _names_of(self, table: str) -> list[str]:
        return [path.name for path in self._directory.glob(f"{table}.*[0-9]")] if table in BUSY_TABLES else [table]

    def _read(self, name: str) -> _Copy:
        try:
            data = self._vault.decrypt_with_member_secret((self._directory / name).read_bytes(), name.encode())
            return msgspec.msgpack.decode(data, type=_Copy)
        except OSError, StoreDamaged, msgspec.DecodeError:
            # The vault replaces it.
            return _Copy(0, [], msgspec.Raw())

    def is_vault_older(self) -> bool:
        """Return whether the vault lacks manifests that it once had, as when ``agent`` is from a disk snapshot."""
        self._noted_manifest = read_noted_manifest(self._directory)
        return read_last_manifest(self._vault) < self._noted_manifest

    def save(self) -> None:
        """Copy the tables that have changed. If a file cannot be written, the next call tries again."""
        with self._lock:
            with self._vault.read_connection() as db:
                versions = db.execute("SELECT name, version FROM table_version").fetchall()
            try:
                for name, version in versions:
                    if version != self._copied_versions.get(name, 0):
                        self._write(name)
            except OSError as error:
                _warn(error)

    def note_manifest(self) -> None:
        """Note how many manifests the vault has. This needs no sync: a lower number only notices less."""
        with self._lock:
            if (number := read_last_manifest(self._vault)) != self._noted_manifest:
                try:
                    self._directory.mkdir(mode=0o700, exist_ok=True)
                    (new := self._directory / f"{MANIFEST_FILE}.new").write_text(str(number))
                    new.replace(self._directory / MANIFEST_FILE)
                    self._noted_manifest = number
                except OSError as error:
                    _warn(error)

    def _write(self, name: str) -> None:
        part = _Part.named(name)
        with self._vault.read_connection() as db:
            query = t"SELECT {part.columns:sql} FROM {part.table:name} WHERE {part.condition:sql} LIMIT {ROWS_MAX + 1}"
            cursor = db.execute(render_sql(query))
            rows = cursor.fetchall()
            version = _version_of(db, name)
            columns = [column for column, *_ in cursor.description]
        if len(rows) <= ROWS_MAX:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            copy = _Copy(version, columns, msgspec.Raw(msgspec.msgpack.encode(rows)))
            sealed = self._vault.encrypt_with_member_secret(msgspec.msgpack.encode(copy), name.encode())
            replace_file(self._directory / name, sealed)
        else:
            _warn(f"the table {name} has over {ROWS_MAX:,} rows")
        self._copied_versions[name] = version


def _warn(error: object) -> None:
    get_log("agent").warning("copying the router's tables failed", error=str(error))


def _version_of(db: sqlite3.Connection, name: str) -> int:
    return int(db.execute("SELECT coalesce(max(version), 0) FROM table_version WHERE name = ?", (name,)).fetchone()[0])


def _count_changes(db: sqlite3.Connection, table: str) -> None:
    def name_sql(row: str) -> str:
        return f"'{table}.' || ({row}.rowid / {PART_ROWS})" if table in BUSY_TABLES else f"'{table}'"

    if db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (f"{table}_insert",)).fetchone():
        return
    db.execute(f"INSERT OR IGNORE INTO table_version SELECT DISTINCT {name_sql(table)}, 1 FROM {table}")  # noqa: S608 - constants
    for change, row in (("insert", "new"), ("update", "new"), ("delete", "old")):
        db.execute(f"""CREATE TRIGGER {table}_{change} AFTER {change} ON {table} BEGIN
            INSERT INTO table_version VALUES ({name_sql(row)}, 1) ON CONFLICT DO UPDATE SET version = version + 1;
        END""")  # noqa: S608 - constants


def _restore_if_newer(db: sqlite3.Connection, name: str, copy: _Copy) -> None:
    if copy.version > _version_of(db, name):
        part = _Part.named(name)
        marks = ", ".join("?" * len(copy.columns))
        db.execute(render_sql(t"DELETE FROM {part.table:name} WHERE {part.condition:sql}"))
        insert = render_sql(t"INSERT INTO {part.table:name} ({copy.columns:name}) VALUES ({marks:sql})")
        db.executemany(insert, msgspec.msgpack.decode(copy.rows))
        db.execute("INSERT OR REPLACE INTO table_version VALUES (?, ?)", (name, copy.version))
