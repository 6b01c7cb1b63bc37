"""Stores which record numbers each export has.

Source: docs/connect/import.md, "Missing record numbers".
"""

import sqlite3
from collections import defaultdict
from typing import Final

import msgspec

from ledgerd.cdr.files.file_summary import RecordNumbers
from ledgerd.records.vault.vault import Vault

SUBJECT: Final = "record_numbers"
"""Under which a person accepts that a source's numbers are not consecutive."""
_decode: Final = msgspec.msgpack.Decoder(RecordNumbers).decode


class NumberedFiles:
    """The table in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    @staticmethod
    def save(
        db: sqlite3.Connection, file: int, source: str, numbers: RecordNumbers | None, *, has_grown: bool = False
    ) -> None:
        """Replace the numbers of a file. has_grown: they also replace those that it had with fewer rows."""
        if numbers is None:
            return
        beginning = source, numbers.from_ms, numbers.runs[0].first
        if has_grown:
            db.execute("DELETE FROM numbered_file WHERE (source, from_ms, first) = (?, ?, ?)", beginning)
        row = file, *beginning, msgspec.msgpack.encode(numbers)
        db.execute("REPLACE INTO numbered_file VALUES (?, ?, ?, ?, ?)", row)

    def read(self, from_ms: int, until_ms: int) -> dict[str, list[RecordNumbers]]:
        """Return the files that begin in a span of time, by each source whose numbers count; the earliest first."""
        query = """SELECT source, body FROM numbered_file WHERE from_ms >= ? AND from_ms < ?
            AND source NOT IN (SELECT source FROM accepted_doubt WHERE subject = ?) ORDER BY from_ms, first"""
        files = defaultdict[str, list[RecordNumbers]](list)
        with self._vault.read_connection() as db:
            for source, body in db.execute(query, (from_ms, until_ms, SUBJECT)):
                files[source].append(_decode(body))
        return files
