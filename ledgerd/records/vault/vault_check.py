"""Checks that every private part in a vault can be decrypted, except for erased ones.

SQLite has no checksums, but the encryption authenticates each piece of a segment, and each field of a row. So a piece
is decrypted once for all its records, and only old rows and the records that it does not vouch for are read one by one.

Source: docs/operate/runbook.md, "The store is damaged".
"""

import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from ledger.errors import StoreDamaged
from ledger.storage.store import VerifiedPortion
from ledgerd.records.vault.encoding.record_blocks import rows_after
from ledgerd.records.vault.key_lines import RESTORE_HINT
from ledgerd.records.vault.segments.reader import CheckedPiece
from ledgerd.records.vault.vault import Vault

PORTION_RECORDS: Final = 64
"""Number of records that are checked at once. It takes about a millisecond, so other threads need not wait long."""
CHECKED_SEGMENTS_MAX: Final = 64
"""For how many segments the last piece is remembered. Late calls alternate between the segments of several months."""
_NEXT: Final = """
SELECT number, record_key,
    coalesce(length(caller_body), 0) + coalesce(length(callee_body), 0) + coalesce(length(rest_body), 0), NULL
FROM record WHERE number > ? ORDER BY number LIMIT ?
"""


class _Record(NamedTuple):
    number: int
    record_key: bytes
    row_bytes: int
    """The size of an old row; 0 for a record in a segment."""
    segment: int | None


def check_vault(vault: Vault, start: bytes = b"") -> Iterator[VerifiedPortion]:
    """Decrypt all private parts, a portion at a time, to find damaged ones; yield the progress and any damage.

    After a damaged private part, the check continues with the next one; only the first in each piece of a segment is
    reported. If the database itself is damaged, the check ends.

    Raises StoreError if the vault is closed meanwhile.

    start: the position at which an earlier check stopped, ``VerifiedPortion.place``.
    """
    number = int.from_bytes(start)
    damaged_pieces = set[int]()
    pieces = dict[int, CheckedPiece]()
    while True:
        try:
            with vault.read_connection() as db:
                rows = _records_after(db, number)
            checked = [_piece_of(vault, row, pieces) for row in rows]
        except StoreDamaged as error:
            yield VerifiedPortion(0, start, error)
            return
        if not rows:
            return
        size = 0
        complete = set[bytes]()
        with suppress(StoreDamaged):
            if old_rows := [(row.number, row.record_key) for row in rows if row.segment is None]:
                complete = vault.find_complete(old_rows)
        for (number, record_key, row_bytes, _), own in zip(rows, checked, strict=True):
            size += row_bytes if own is None else own.record_bytes
            piece = 0 if own is None else own.piece.number
            is_complete = record_key in complete if own is None else number in own.complete
            if is_complete or piece in damaged_pieces:
                continue
            try:
                _check_record(vault, record_key, number)
            except StoreDamaged as error:
                damaged_pieces.update([piece] if piece else [])
                yield VerifiedPortion(size, number.to_bytes(8), error)
                size = 0
        yield VerifiedPortion(size, number.to_bytes(8))


def _records_after(db: sqlite3.Connection, number: int) -> list[_Record]:
    records = list(map(_Record._make, db.execute(_NEXT, (number, PORTION_RECORDS))))
    records += [_Record(row.number, row.record_key, 0, row.segment) for row in rows_after(db, number, PORTION_RECORDS)]
    return sorted(records)[:PORTION_RECORDS]


def _piece_of(vault: Vault, record: _Record, pieces: dict[int, CheckedPiece]) -> CheckedPiece | None:
    """Return a record's piece. pieces: the last one that was checked of some segments, which is updated."""
    if record.segment is None:
        return None
    checked = pieces.get(record.segment)
    if checked is None or record.number > checked.piece.last:
        if len(pieces) >= CHECKED_SEGMENTS_MAX:
            pieces.clear()
        checked = None
        # The damage is reported when the record is read.
        with suppress(StoreDamaged):
            checked = vault.check_piece(record.segment, record.number)
        if checked is not None:
            pieces[record.segment] = checked
    return checked


def _check_record(vault: Vault, record_key: bytes, number: int) -> None:
    """Decrypt the private fields of a record.

    Raises StoreDamaged if a field is damaged, or if its key is missing although the vault has not erased it.
    """
    view = vault.private_view(record_key, number)
    if view is not None and None in view.erased.values():
        what = f"the keys of record {record_key.hex()} are missing, but this vault did not erase them"
        raise StoreDamaged(what, where=str(vault.directory), hint=RESTORE_HINT)
