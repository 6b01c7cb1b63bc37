"""Converts a vault of an older format to the present one.

Format 7 only loses two index tables, in one commit. The records and keys of formats 7 to 10 stay as they are.

Formats before 7 identify callers and callees by hashes with a key derived from the member's secret, so anyone who has
the secret can test a number. Overwriting them is not enough, because SQLite leaves copies of moved rows in its pages.
So a new database is written, and replaces the old one when it is complete. After a crash the conversion starts again.

Source: docs/operate/privacy.md, "The vault".
"""

import os
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from ledger.errors import StoreDamaged, StoreFull
from ledger.storage.durable_files import disk_errors, sync_directory
from ledgerd.base.tables.sql import render_sql
from ledgerd.records.vault.damaged_tables import is_damage, rename_tables
from ledgerd.records.vault.hash_index import Notify
from ledgerd.records.vault.key_files import (
    HELD_FILE,
    KeyFile,
    key_file_path,
    months_with_keys,
    replace_key_file,
)
from ledgerd.records.vault.key_lines import chunks_in, lines_with_keys
from ledgerd.records.vault.old_tables import party_index
from ledgerd.records.vault.private_parts import BY_REQUEST
from ledgerd.records.vault.schema import FORMAT_VERSION, create_tables

STEP_RECORDS: Final = 5_000
"""Number of records that are copied and then indexed together, while they are still in memory."""
NOTIFY_RECORDS_MIN: Final = 200_000
"""Number of records from which on the operator is told that the conversion takes a while."""
SECONDS_PER_MILLION: Final = 20

_OBSOLETE_TABLES: Final = ("key_recent", "key_bucket")
_CONVERTED_TABLES: Final = (
    *_OBSOLETE_TABLES,
    "record",
    "shredding",
    "party",
    "party_span",
    "party_bucket",
    "party_run",
    "party_run_bucket",
)
_COPY: Final = f"""
INSERT INTO record SELECT number, record_key,
    CASE WHEN rest_body IS NULL AND rest_shredding IS NULL OR has_rest THEN content ELSE x'' END,
    tx_id, tx_index, period, caller_name, callee_name, has_own_keys,
    CASE WHEN has_caller THEN caller_body END, CASE WHEN has_callee THEN callee_body END,
    CASE WHEN has_rest THEN rest_body END, leaves,
    iif(caller_shredding IN by_request OR has_caller < (caller_body IS NOT NULL), {BY_REQUEST}, caller_shredding),
    iif(callee_shredding IN by_request OR has_callee < (callee_body IS NOT NULL), {BY_REQUEST}, callee_shredding),
    iif(rest_shredding IN by_request OR has_rest < (rest_body IS NOT NULL), {BY_REQUEST}, rest_shredding)
FROM (SELECT *, caller_body IS NOT NULL AND (has_own_keys OR caller_name <> x'') AS has_caller,
        callee_body IS NOT NULL AND (has_own_keys OR callee_name <> x'') AS has_callee,
        rest_body IS NOT NULL AND (has_own_keys OR (caller_name <> x'' AND callee_name <> x'')) AS has_rest
    FROM (SELECT *,
        iif(coalesce(caller_body, rest_body) IS NULL, x'', name_of(period, caller, has_own_keys)) AS caller_name,
        iif(coalesce(callee_body, rest_body) IS NULL, x'', name_of(period, callee, has_own_keys)) AS callee_name
        FROM old.record WHERE number > ? ORDER BY number LIMIT ?) LIMIT -1)
"""  # noqa: S608 - numbers only
"""Copies records. A field whose key is missing is left out, because a crash interrupted its erasure.

``LIMIT -1`` is necessary: without it, SQLite would call ``name_of`` again wherever its result is used."""
_PARTIES: Final = "SELECT period, caller, callee FROM old.record WHERE number > ? ORDER BY number LIMIT ?"
"""Selects the parties of the records that ``_COPY`` copies next."""
_KEPT_BACK: Final = """
INSERT INTO kept_back
    SELECT s.number, r.number, s.kind = 'period' OR r.caller = s.what, s.kind = 'period' OR r.callee = s.what
    FROM old.record AS r INDEXED BY record_own_keys JOIN old.shredding AS s ON s.what IN (r.period, r.caller, r.callee)
    WHERE r.has_own_keys = 1 AND r.number <= s.up_to AND s.state <> 'asked' AND (r.rest_body IS NOT NULL
        OR (r.caller_body IS NOT NULL AND s.what IN (r.caller, r.period))
        OR (r.callee_body IS NOT NULL AND s.what IN (r.callee, r.period)))
"""
_PINNED: Final = """
INSERT INTO hold_target SELECT DISTINCT t.hold, 'pinned', r.record_key
    FROM old.record AS r INDEXED BY record_own_keys JOIN old.hold_target AS t ON t.what IN (r.caller, r.callee)
    WHERE r.has_own_keys = 1 AND t.kind = 'subject'
"""


def delete_old_key_indexes(directory: Path) -> None:
    """Delete any ``.places`` files, whose hashes of subjects erasures would not reach any more.

    Raises StoreError.
    """
    with disk_errors(directory):
        for path in directory.glob("keys-*.places*"):
            path.unlink()
        sync_directory(directory)


def migrate_in_place(db: sqlite3.Connection) -> None:
    """Convert a database of format 7 or later, in an open transaction. ``drop_renamed_tables`` then frees the space."""
    rename_tables(db, _OBSOLETE_TABLES)
    db.execute(f"PRAGMA user_version = {FORMAT_VERSION}")


def migrate(path: Path, keys: Callable[[str], KeyFile], notify: Notify) -> None:
    """Convert the vault at ``path`` from a format before 7. No process may have it open.

    keys: returns the key file of a month. Raises StoreFull if there is no space for both databases, StoreDamaged,
    sqlite3.Error.
    """
    size = path.stat().st_size
    free = shutil.disk_usage(path.parent).free
    if free < size:
        hint = "Free some disk space, or return to the previous release. The vault has not been changed"
        what = "not enough disk space to convert the vault"
        raise StoreFull(what, where=str(path.parent), expected=f"{size:,} bytes free", actual=f"{free:,}", hint=hint)
    for period in (*months_with_keys(path.parent), HELD_FILE):
        _remove_erased_lines(key_file_path(path.parent, period))
    made = path.with_name("vault-new.sqlite")
    made.unlink(missing_ok=True)
    os.close(os.open(made, os.O_CREAT | os.O_WRONLY, 0o600))
    db = sqlite3.connect(made, isolation_level=None)
    try:
        _copy_all(db, path, _KeyNames(keys, months_with_keys(path.parent)), notify)
        db.close()
        with made.open("rb") as file:
            os.fsync(file.fileno())
        # A crash before this leaves the old vault as it was.
        made.replace(path)
        sync_directory(path.parent)
    finally:
        db.close()
        made.unlink(missing_ok=True)


def _remove_erased_lines(path: Path) -> None:
    """Remove the lines of erased keys from a key file: older formats still named the subject in them."""
    try:
        for _ in chunks_in(path):
            pass
    except StoreDamaged:
        replace_key_file(path, lines_with_keys(path))


class _KeyNames:
    """Finds the names of a party's keys from the party's keyed hash, which old records have in place of the names."""

    def __init__(self, keys: Callable[[str], KeyFile], periods: list[str]) -> None:
        self._keys = keys
        self._periods = periods
        self._forgotten: dict[bytes, set[str]] = {}
        """Erased subjects, and the months in which records need their keys."""
        self._loaded: dict[str, dict[bytes, bytes]] = {}

    def load(self, records: list[tuple[str, bytes, bytes]]) -> bool:
        """Look up the key names of the next records, given as month, caller and callee; return False if none."""
        subjects: dict[str, set[bytes]] = {}
        for period, *parties in records:
            subjects.setdefault(period, set()).update(filter(None, parties))
        self._loaded = {period: self._keys(period).key_names_of(own) for period, own in subjects.items()}
        return bool(records)

    def find(self, period: str, subject: bytes, has_own_keys: int) -> bytes:
        """Return the name of a subject's key in a month, after ``load``; empty if the key was erased."""
        if subject in self._forgotten and not has_own_keys:
            self._forgotten[subject].add(period)
        return self._loaded[period].get(subject, b"")

    def names_of(self, subject: bytes) -> list[party_index.PartyName]:
        """Return the names of a subject's keys in all months."""
        return [(period, name) for period in self._periods for name in self._keys(period).scan_key_names([subject])]

    def track_keys(self, subjects: list[bytes]) -> None:
        """From now on, record which keys of these erased subjects are still needed, for ``erase_unneeded_keys``."""
        self._forgotten = {subject: set() for subject in subjects}

    def erase_unneeded_keys(self) -> None:
        """Erase the keys of erased subjects that no record uses, because early releases did not erase them."""
        for subject, needed in self._forgotten.items():
            for period, name in self.names_of(subject):
                if period not in needed:
                    self._keys(period).erase({name})


def _copy_all(db: sqlite3.Connection, path: Path, names: _KeyNames, notify: Notify) -> None:
    """Copy a vault of an older format into the new database ``db``, in one commit."""
    damaged = _damaged_indexes(path)
    for pragma in ("page_size = 16384", "journal_mode = OFF", "synchronous = OFF", "cache_size = -64000"):
        db.execute(f"PRAGMA {pragma}").fetchone()
    db.execute("ATTACH ? AS old", (str(path),))
    db.execute("BEGIN EXCLUSIVE")
    create_tables(db)
    (records,) = db.execute("SELECT coalesce(max(number), 0) FROM old.record").fetchone()
    if records >= NOTIFY_RECORDS_MIN:
        notify(f"converting the vault: {records:,} records, about {SECONDS_PER_MILLION} s per million")
    _copy_tables(db, damaged)
    db.execute(
        """INSERT INTO shredding SELECT number, kind, iif(kind = 'period', what, ''), reason, time_ms, up_to,
        CASE state WHEN 'asked' THEN state ELSE 'done' END, records FROM old.shredding"""
    )
    shredded = db.execute("SELECT number, what, state FROM old.shredding WHERE kind = 'subject'").fetchall()
    for number, subject, state in shredded:
        if state == "asked":
            found = [(number, *name) for name in names.names_of(subject)]
            db.executemany("INSERT INTO shredding_name VALUES (?, ?, ?)", found)
    names.track_keys([subject for _, subject, state in shredded if state != "asked"])
    _copy_records(db, names)
    db.execute(_KEPT_BACK)
    db.execute(_PINNED)
    names.erase_unneeded_keys()
    db.execute("COMMIT")
    db.execute("DETACH old")


def _copy_records(db: sqlite3.Connection, names: _KeyNames) -> None:
    db.create_function("name_of", 3, names.find, deterministic=True)
    db.execute("CREATE TEMP TABLE by_request AS SELECT number FROM shredding WHERE kind = 'subject'")
    last = 0
    while names.load(db.execute(_PARTIES, (last, STEP_RECORDS)).fetchall()):
        db.execute(_COPY, (last, STEP_RECORDS))
        party_index.index_some_missing_records(db)
        (last,) = db.execute("SELECT max(number) FROM record").fetchone()


def _damaged_indexes(path: Path) -> set[str]:
    """Return the index tables of an older vault that are damaged, and so are not copied."""
    # A connection of its own, because one that has found damage cannot write any more.
    with closing(sqlite3.connect(path)) as db:
        try:
            if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'call_mark'").fetchone():
                db.execute("SELECT sum(length(hex(marks))) FROM call_mark").fetchone()
        except sqlite3.DatabaseError as error:
            if not is_damage(error):
                raise
            return {"call_mark"}
    return set()


def _copy_tables(db: sqlite3.Connection, damaged: set[str]) -> None:
    """Copy the tables that are the same in all formats, and those of the agent."""
    query = """SELECT name, tbl_name, sql FROM old.sqlite_master WHERE sql IS NOT NULL
        AND name NOT LIKE 'sqlite_%' AND name NOT LIKE 'lost_%' ORDER BY type DESC"""
    for name, table, sql in db.execute(query).fetchall():
        if table not in damaged.union(_CONVERTED_TABLES):
            _copy_table(db, name, table, sql)
    db.execute("DELETE FROM vault WHERE name IN ('unnoted', 'left_keys_dropped')")
    db.execute("DELETE FROM sqlite_sequence")
    db.execute("INSERT INTO sqlite_sequence SELECT * FROM old.sqlite_sequence")


def _copy_table(db: sqlite3.Connection, name: str, table: str, sql: str) -> None:
    """Copy a table with its rows, or create an index."""
    if db.execute("SELECT 1 FROM main.sqlite_master WHERE name = ?", (name,)).fetchone() is None:
        db.execute(sql)
    if name == table:
        db.execute(render_sql(t"INSERT INTO {name:name} SELECT * FROM old.{name:name}"))
