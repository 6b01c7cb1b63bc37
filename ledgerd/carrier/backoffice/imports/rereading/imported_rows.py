"""Remembers how imported rows were read, so that other settings, such as a time zone, cannot make them new calls.

Source: docs/connect/import.md, "Import a file again".
"""

import struct
from collections import defaultdict
from collections.abc import Sequence
from hashlib import sha256
from typing import NamedTuple

import msgspec

from ledger.batch_crypto import hmac_each
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.duplicates.same_call import SHIFT_MS_MAX
from ledgerd.carrier.mediation.sources.file_log import SkippedRows
from ledgerd.cdr.platforms.base import Adapter, DocumentKind
from ledgerd.cdr.platforms.mapping.adapter import export_adapter
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.file_checks.exports.export_file import cells_of
from ledgerd.records.partners.call_routes import talk_seconds
from ledgerd.records.vault.vault import Vault


class RowDigest(NamedTuple):
    """The hashes of a row as it is written, and of that row with the call that it was read as."""

    cells: bytes
    reading: bytes

    @classmethod
    def of(cls, call: SourceCall, adapter: Adapter) -> RowDigest:
        """Hash the row of a call."""
        # An export's own IDs number its equal rows.
        call_id = "" if call.call_id == call.from_tag else call.call_id
        reading = call.setup_ms, call.answer_ms, call.end_ms, call.caller, call.callee, call_id
        cells = msgspec.json.encode(_written_row(call, adapter))
        return cls(sha256(cells).digest(), sha256(b"[%b,%b]" % (cells, msgspec.json.encode(reading))).digest())


def _written_row(call: SourceCall, adapter: Adapter) -> str | list[str]:
    if adapter.kind is DocumentKind.ASTERISK_CSV:
        # As for an export, because the Import page may read the same file as one. The column names are an option.
        return [cell.strip() for cell in msgspec.json.decode(call.raw).values() if cell]
    return cells_of(call.raw) if adapter.name == export_adapter().name else call.raw


def skipped_as_reread(file: int, source: str, calls: Sequence[SourceCall]) -> list[SkippedRows]:
    """Return the sum of the answered ones among some skipped calls. Their first reading may be in any time zone."""
    answered = [call for call in calls if talk_seconds(call)]
    if not answered:
        return []
    setups_ms = [call.setup_ms for call in answered]
    seconds = sum(map(talk_seconds, answered))
    span_ms = min(setups_ms) - SHIFT_MS_MAX, max(setups_ms) + SHIFT_MS_MAX
    return [SkippedRows(file, "reread", source, *span_ms, len(answered), seconds)]


class ImportedRows:
    """Keyed hashes of the imported rows, in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self._key = vault.content_hash(b"imported rows")

    def find_reread(self, rows: Sequence[RowDigest]) -> set[RowDigest]:
        """Return the rows that were imported before, but never as the same call."""
        keys = self._keys(rows)
        readings = defaultdict[int, set[int]](set)
        query = "SELECT cells, reading FROM imported_row WHERE cells IN (SELECT value FROM json_each(?))"
        with self._vault.read_connection() as db:
            for cells, reading in db.execute(query, (str([cells for cells, _ in keys]),)):
                readings[cells].add(reading)
        return {
            row
            for row, (cells, reading) in zip(rows, keys, strict=True)
            if cells in readings and reading not in readings[cells]
        }

    def find_known(self, rows: Sequence[RowDigest]) -> set[RowDigest]:
        """Return the rows that were imported before, however they were read."""
        keys = [cells for cells, _ in self._keys(rows)]
        query = "SELECT cells FROM imported_row WHERE cells IN (SELECT value FROM json_each(?))"
        with self._vault.read_connection() as db:
            known = {cells for (cells,) in db.execute(query, (str(keys),))}
        return {row for row, cells in zip(rows, keys, strict=True) if cells in known}

    def count_repeated(self, rows: Sequence[RowDigest]) -> int:
        """Return how many of the rows were imported before as the same call."""
        query = """SELECT count(*) FROM json_each(?) CROSS JOIN imported_row
            ON cells = json_extract(value, '$[0]') AND reading = json_extract(value, '$[1]')"""
        with self._vault.read_connection() as db:
            return int(db.execute(query, (msgspec.json.encode(self._keys(rows)).decode(),)).fetchone()[0])

    def save(self, rows: Sequence[RowDigest], now_ms: int, file: int = 0) -> None:
        """Remember rows. file: the number of theirs, by which they can be forgotten; 0 if they have none."""
        query = """INSERT OR IGNORE INTO imported_row (cells, reading, import_day, file)
            SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]'), ?, ? FROM json_each(?)"""
        keys = msgspec.json.encode(sorted(self._keys(rows))).decode()
        with self._vault.transaction() as db:
            db.execute(query, (now_ms // DAY_MS, file, keys))

    def _keys(self, rows: Sequence[RowDigest]) -> list[tuple[int, int]]:
        hashes = hmac_each(self._key, b"", [digest for row in rows for digest in row], 8)
        return list(struct.iter_unpack("<qi4x", b"".join(hashes)))
