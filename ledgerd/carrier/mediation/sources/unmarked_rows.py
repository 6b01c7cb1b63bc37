"""Remembers the file of each imported row whose document does not name it.

A row of an export names its file. A platform's own CDR, a sensitive call and an unreadable row do not, and are
recognised by a short keyed hash of the document. If a call's CDR arrives again unchanged from elsewhere, the call
belongs to both, and undoing one import leaves it recorded.

Source: docs/connect/import.md, "Undo an import".
"""

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Final

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.duplicates.fingerprints import make_fingerprints
from ledgerd.carrier.mediation.duplicates.sightings import CdrName, name_of
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.mediation.routed_calls.table import HOLD_MS
from ledgerd.records.vault.vault import Vault

NO_FILE: Final = 0
ONLY_IN_FILE: Final = """file_row AS own WHERE own.file = :file
    AND NOT EXISTS (SELECT 1 FROM file_row WHERE digest = own.digest AND file != :file)
    AND NOT EXISTS (SELECT 1 FROM file_row WHERE key = own.key AND content = own.content AND file != :file)"""
"""The rows that nothing but the file with the number ``:file`` has delivered."""


class UnmarkedRows:
    """The hashes in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault, delivered: DeliveredCalls) -> None:
        self._vault = vault
        self._keys = delivered.keys
        self._hash_of = delivered.doubts.hash_of

    def add(self, file: int, kind: int, documents: Iterable[tuple[bytes, bool]], now_ms: int) -> None:
        """Remember the documents that an import is about to store, each with whether it is readable."""
        insert = """INSERT INTO file_row VALUES (?, ?, ?, ?, ?, NULL, NULL)
            ON CONFLICT DO UPDATE SET awaited = awaited + excluded.awaited, import_day = excluded.import_day"""
        rows = [(self._hash_of(data), file, kind, now_ms // DAY_MS, is_readable) for data, is_readable in documents]
        if rows:
            with self._vault.transaction() as db:
                db.executemany(insert, rows)

    @staticmethod
    def awaited_kinds(db: sqlite3.Connection) -> set[int]:
        """Return the kinds of the imported documents that have not become calls yet."""
        return {kind for (kind,) in db.execute("SELECT DISTINCT kind FROM file_row WHERE awaited > 0")}

    def file_of(self, db: sqlite3.Connection, document: bytes, *, is_awaited: bool) -> int:
        """Return the file of a document that has just arrived, or else of one that was held; NO_FILE if it has none."""
        query = "SELECT max(file) FROM file_row WHERE digest = ? AND awaited >= ?"
        return db.execute(query, (self._hash_of(document), is_awaited)).fetchone()[0] or NO_FILE

    def is_only_in(self, file: int, document: bytes) -> bool:
        """Return whether a document is from a file, and from nowhere else."""
        query = f"SELECT 1 FROM {ONLY_IN_FILE} AND own.digest = :digest"  # noqa: S608 - a constant
        with self._vault.read_connection() as db:
            return db.execute(query, {"file": file, "digest": self._hash_of(document)}).fetchone() is not None

    @staticmethod
    def has_any(db: sqlite3.Connection) -> bool:
        """Return whether any such row has become a call."""
        return db.execute("SELECT 1 FROM file_row WHERE key IS NOT NULL LIMIT 1").fetchone() is not None

    def save(self, db: sqlite3.Connection, calls: Sequence[tuple[int, RoutedCall]], now_ms: int) -> None:
        """Note which files have the new calls of a step, before their CDRs are remembered.

        calls: each with its file. Those with NO_FILE are needed only if they are repeats.
        """
        described = [routed.call for _, routed in calls if routed.call is not None]
        names = map(name_of, make_fingerprints(self._keys, described, [()] * len(described)))
        rows = [
            (_is_known(db, routed, name), file, routed, name) for (file, routed), name in zip(calls, names, strict=True)
        ]
        upsert = """INSERT INTO file_row VALUES (?, ?, ?, ?, 0, ?, ?)
            ON CONFLICT DO UPDATE SET awaited = max(awaited - 1, 0), key = excluded.key, content = excluded.content"""
        # A repeat may be that of a call in the same step.
        for is_known, file, routed, name in sorted(rows, key=lambda row: row[0]):
            documents = [(self._hash_of(data), file, kind) for kind, data in routed.documents]
            is_imported = db.execute("SELECT 1 FROM file_row WHERE key = ? AND content = ?", name).fetchone()
            if is_imported or (file != NO_FILE and not is_known):
                db.executemany(upsert, [(*document, now_ms // DAY_MS, *name) for document in documents])
            else:
                db.executemany("DELETE FROM file_row WHERE digest = ? AND file = ? AND kind = ?", documents)

    @staticmethod
    def stop_awaiting(db: sqlite3.Connection, now_ms: int) -> None:
        """Stop waiting for the rows of old imports."""
        db.execute(
            "UPDATE file_row SET awaited = 0 WHERE awaited > 0 AND import_day < ?", ((now_ms - HOLD_MS) // DAY_MS,)
        )


def _is_known(db: sqlite3.Connection, routed: RoutedCall, name: CdrName) -> bool:
    """Return whether a CDR adds nothing to its call, or has arrived before."""
    if not routed.is_repeat or routed.sent <= routed.repeated_for:
        return routed.is_repeat or routed.is_held_twice
    return db.execute("SELECT 1 FROM delivered_call WHERE key = ? AND content = ?", name).fetchone() is not None
