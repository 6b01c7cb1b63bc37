"""Stores what was assumed or left unchecked when a file was read. It is shown with its source, and stops no closing.

Source: docs/connect/import.md, "Sources".
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable

from ledgerd.cdr.files.file_summary import NoteSubject
from ledgerd.records.vault.vault import Vault


class FileNotes:
    """The table in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    @classmethod
    def save(
        cls, db: sqlite3.Connection, file: int, source: str, subjects: Iterable[NoteSubject], *, read_ms: int
    ) -> None:
        """Replace the notes on a file."""
        cls.forget(db, file)
        db.executemany("INSERT INTO file_note VALUES (?, ?, ?, ?)", [(file, s, source, read_ms) for s in subjects])

    @staticmethod
    def forget(db: sqlite3.Connection, file: int) -> None:
        """Forget the notes on a file."""
        db.execute("DELETE FROM file_note WHERE file = ?", (file,))

    def read(self) -> dict[tuple[str, NoteSubject], list[int]]:
        """Return the files by source and subject."""
        files = defaultdict[tuple[str, NoteSubject], list[int]](list)
        with self._vault.read_connection() as db:
            for file, subject, source, _ in db.execute("SELECT * FROM file_note"):
                files[source, subject].append(file)
        return files
