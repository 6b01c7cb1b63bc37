"""Reads records wherever they are stored: in a segment, or in a row of a format before 10.

Source: docs/operate/privacy.md, "The vault".
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import starmap
from typing import Final

import msgspec

from ledger.commitment import PRIVATE_FIELDS
from ledgerd.records.vault.encoding.record_blocks import RecordRow, find_rows
from ledgerd.records.vault.encoding.route_lists import ROUTES_SQL
from ledgerd.records.vault.old_rows.stored_record import document_hash_of, fields_of_row, parties_of_rows, read_row
from ledgerd.records.vault.private_parts import GROUP_OF_FIELD, GROUPS, RecordFields, UnreadableBody
from ledgerd.records.vault.schema import TX_ID_SQL
from ledgerd.records.vault.segments.pieces import SegmentRecord
from ledgerd.records.vault.segments.reader import SegmentReader
from ledgerd.records.vault.vault_files import VaultFiles

_ROUTES: Final = f"""SELECT r.route_list, r.post_dial_ms, {ROUTES_SQL} FROM (
    SELECT json_extract(value, '$[0]') AS route_list, json_extract(value, '$[1]') AS post_dial_ms FROM json_each(?)
) AS r"""  # noqa: S608 - names only


class Located(msgspec.Struct, gc=False):
    """Where a record is stored. One is made for each record read, and a struct costs no more than a tuple."""

    number: int
    record_key: bytes
    segment: int | None
    """None for a record in an old row."""
    tx_id: bytes | None
    """Only ``locate`` sets this and ``tx_index``."""
    tx_index: int | None
    routes: str
    """Only ``locate_with_routes`` sets this."""


class RecordLookup:
    """Reads many records at once. Its methods need the vault's lock, and raise StoreError or sqlite3.Error."""

    def __init__(self, files: VaultFiles, reader: SegmentReader) -> None:
        self._files = files
        self._reader = reader

    def locate(self, wanted: Sequence[tuple[int, bytes]]) -> list[Located]:
        """Return the records that exist, with their transactions. wanted: pairs of number and record key."""
        rows = find_rows(self._files.db, wanted)
        # A row names its transaction by a number in the table "tx".
        tx_numbers = list({row.tx_id for row in rows})
        query = "SELECT number, id FROM tx WHERE number IN (SELECT value FROM json_each(?))"
        tx_ids = dict(self._files.db.execute(query, (json.dumps(tx_numbers),)))
        in_segments = [
            Located(row.number, row.record_key, row.segment, tx_ids.get(row.tx_id), row.tx_index, "") for row in rows
        ]
        return in_segments + self._locate_old_rows(wanted, rows, f"{TX_ID_SQL}, r.tx_index, ''")

    def locate_with_routes(self, wanted: Sequence[tuple[int, bytes]]) -> list[Located]:
        """Return the same records as ``locate``, each with its routes instead of its transaction."""
        rows = find_rows(self._files.db, wanted)
        # Many records have the same routes, so each distinct text is built once.
        route_keys = list({(row.route_list, row.post_dial_ms) for row in rows})
        route_rows = self._files.db.execute(_ROUTES, (json.dumps(route_keys),))
        routes = {(route_list, post_dial_ms): text for route_list, post_dial_ms, text in route_rows}
        in_segments = [
            Located(row.number, row.record_key, row.segment, None, None, routes[row.route_list, row.post_dial_ms])
            for row in rows
        ]
        return in_segments + self._locate_old_rows(wanted, rows, f"NULL, NULL, {ROUTES_SQL}")

    def _locate_old_rows(
        self, wanted: Sequence[tuple[int, bytes]], in_segments: list[RecordRow], columns: str
    ) -> list[Located]:
        """Find the wanted records that no segment has. columns: the SQL of the last three fields of ``Located``."""
        missing = set(wanted).difference([(row.number, row.record_key) for row in in_segments])
        if not missing:
            return []
        numbers = sorted({number for number, _ in missing})
        query = f"""SELECT r.number, r.record_key, NULL, {columns}
            FROM json_each(?) CROSS JOIN record AS r ON r.number = value"""  # noqa: S608 - names only
        rows = self._files.db.execute(query, (str(numbers),)).fetchall()
        # Callers may guess a number, so the key must match too.
        return [record for record in starmap(Located, rows) if (record.number, record.record_key) in missing]

    def fields_of(self, record: Located) -> RecordFields | None:
        """Return what is left of a record's private part; None if it never had one."""
        with self._reporting_damage_of(record):
            if record.segment is None:
                return fields_of_row(self._files, record.number)
            return self._reader.fields_of(record.segment, record.number)

    def fields_of_each(self, records: Sequence[Located]) -> dict[bytes, RecordFields]:
        """Return by record key the results of ``fields_of``, without those that are None."""
        with self._reporting_damage_among(records):
            stored_by_number = self._read_segments(records)
        fields = {}
        for record in records:
            stored = stored_by_number.get(record.number)
            if stored is not None and not stored.fields.erased:
                fields[record.record_key] = RecordFields(stored.private_fields(), None, ())
            elif (remaining := self.fields_of(record)) is not None:
                fields[record.record_key] = remaining
        return fields

    def values_of(self, records: Sequence[Located]) -> dict[bytes, dict[str, bytes]]:
        """Return by record key the values of the fields that ``fields_of`` returns, without deriving their salts."""
        with self._reporting_damage_among(records):
            stored_by_number = self._read_segments(records)
        values = dict[bytes, dict[str, bytes]]()
        for record in records:
            stored = stored_by_number.get(record.number)
            if stored is not None and not stored.fields.erased:
                values[record.record_key] = dict(zip(PRIVATE_FIELDS, stored.fields.values, strict=True))
                continue
            # Old rows and partly erased records are read one by one.
            remaining = self.fields_of(record)
            if remaining is not None:
                values[record.record_key] = {field.name: field.value for field in remaining.fields}
        return values

    def document_hashes(self, records: Sequence[Located]) -> dict[bytes, bytes]:
        """Return the keyed hash of each record's document, by record key; empty if it was erased."""
        hashes = {}
        with self._reporting_damage_among(records):
            stored_by_number = self._read_segments(records)
            for record in records:
                if record.segment is None:
                    with self._reporting_damage_of(record):
                        document_hash = document_hash_of(self._files, read_row(self._files, record.number))
                elif record.number in stored_by_number:
                    document_hash = stored_by_number[record.number].fields.content_hash(self._files.names)
                else:
                    remains = self._reader.remains_of(record.number)
                    document_hash = remains.content if remains else b""
                hashes[record.record_key] = document_hash
        return hashes

    def parties(self, records: Sequence[Located], sides: Sequence[str]) -> list[dict[bytes, bytes]]:
        """Return for each side, ``caller`` or ``callee``, the parties that were not erased, by record key.

        ``call_id`` may follow as a last side. Only records in segments return it.
        """
        old_numbers = [record.number for record in records if record.segment is None]
        sides_in_old_rows = [side for side in sides if side in GROUPS]
        with self._reporting_damage_among(records):
            parties_by_side = parties_of_rows(self._files, old_numbers, sides_in_old_rows)
            stored_by_number = self._read_segments(records)
        parties_by_side += [{} for side in sides if side not in GROUPS]
        stored_fields = [
            (record.record_key, stored_by_number[record.number].fields)
            for record in records
            if record.number in stored_by_number
        ]
        for side, parties in zip(sides, parties_by_side, strict=True):
            field_index = PRIVATE_FIELDS.index(side)
            erased_bit = GROUPS[GROUP_OF_FIELD[side]]
            for record_key, fields in stored_fields:
                if not fields.erased & erased_bit:
                    parties[record_key] = fields.values[field_index]
        return parties_by_side

    def _read_segments(self, records: Sequence[Located]) -> dict[int, SegmentRecord]:
        """Return by number the records in segments that still have private data. Raises UnreadableBody."""
        places = [(record.segment, record.number) for record in records if record.segment is not None]
        return self._reader.records(places)

    @contextmanager
    def _reporting_damage_of(self, record: Located) -> Iterator[None]:
        """Convert UnreadableBody to StoreDamaged."""
        try:
            yield
        except UnreadableBody:
            raise self._files.damage_error(f"the private part of record {record.record_key.hex()}") from None

    @contextmanager
    def _reporting_damage_among(self, records: Sequence[Located]) -> Iterator[None]:
        """Convert UnreadableBody, which has a record's number, to StoreDamaged, which has its key."""
        try:
            yield
        except UnreadableBody as error:
            keys = (record.record_key.hex() for record in records if str(record.number) == error.where)
            raise self._files.damage_error(f"the private part of record {next(keys, error.where)}") from None
