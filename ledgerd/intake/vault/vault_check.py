"""Checks that every private part in a vault can be decrypted, except for erased ones.

SQLite has no checksums, but the encryption authenticates each piece of a segment, and each field of a row.

Source: docs/operate/troubleshooting.md, "The store is damaged".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from ledger.errors import StoreDamaged
from ledger.storage.store import VerifiedPortion
from ledgerd.intake.vault.encoding.record_blocks import rows_after
from ledgerd.intake.vault.key_lines import RESTORE_HINT
from ledgerd.intake.vault.vault import Vault

PORTION_RECORDS: Final = 64
"""Number of records that are decrypted at once. It takes about a millisecond, so other threads need not wait long."""
_NEXT: Final = """
SELECT number, record_key,
    coalesce(length(caller_body), 0) + coalesce(length(callee_body), 0) + coalesce(length(rest_body), 0), 0
FROM record WHERE number > ? ORDER BY number LIMIT ?
"""
_PIECE: Final = """SELECT s.bytes / s.records, p.number FROM segment AS s JOIN piece AS p ON p.segment = s.number
WHERE s.number = ? AND ? BETWEEN p.first AND p.last"""


def check_vault(vault: Vault, start: bytes = b"") -> Iterator[VerifiedPortion]:
    """Decrypt all private parts, a portion at a time, to find damaged ones; yield the progress and any damage.

    After a damaged private part, the check continues with the next one; only the first in each piece of a segment is
    reported. If the database itself is damaged, the check ends.

    Raises StoreError if the vault is closed meanwhile.

    start: the position at which an earlier check stopped, ``VerifiedPortion.place``.
    """
    number = int.from_bytes(start)
    damaged_pieces = set[int]()
    while True:
        try:
            with vault.read_connection() as db:
                rows = _records_after(db, number)
        except StoreDamaged as error:
            yield VerifiedPortion(0, start, error)
            return
        if not rows:
            return
        size = 0
        complete = set[bytes]()
        # Only the other records are read one by one, which takes several times as long.
        with suppress(StoreDamaged):
            complete = vault.find_complete([(number, record_key) for number, record_key, _, _ in rows])
        for number, record_key, length, piece in rows:
            size += length
            if record_key in complete or piece in damaged_pieces:
                continue
            try:
                _check_record(vault, record_key, number)
            except StoreDamaged as error:
                damaged_pieces.update([piece] if piece else [])
                yield VerifiedPortion(size, number.to_bytes(8), error)
                size = 0
        yield VerifiedPortion(size, number.to_bytes(8))


def _records_after(db: sqlite3.Connection, number: int) -> list[tuple[int, bytes, int, int]]:
    """Return the next records: number, key, approximate size, and the number of the piece or 0."""
    records = db.execute(_NEXT, (number, PORTION_RECORDS)).fetchall()
    for row in rows_after(db, number, PORTION_RECORDS):
        size, piece = db.execute(_PIECE, (row.segment, row.number)).fetchone() or (0, 0)
        records.append((row.number, row.record_key, size, piece))
    return sorted(records)[:PORTION_RECORDS]


def _check_record(vault: Vault, record_key: bytes, number: int) -> None:
    """Decrypt the private fields of a record.

    Raises StoreDamaged if a field is damaged, or if its key is missing although the vault has not erased it.
    """
    view = vault.private_view(record_key, number)
    if view is not None and None in view.erased.values():
        what = f"the keys of record {record_key.hex()} are missing, but this vault did not erase them"
        raise StoreDamaged(what, where=str(vault.directory), hint=RESTORE_HINT)
