"""Reads records wherever they are stored: in a segment, or in a row of a format before 10.

Source: docs/operate/privacy.md, "The vault".
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from ledger.commitment import PRIVATE_FIELDS
from ledgerd.intake.vault.encoding.record_blocks import RecordRow, find_rows
from ledgerd.intake.vault.encoding.route_lists import ROUTES_SQL
from ledgerd.intake.vault.old_rows.stored_record import document_hash_of, fields_of_row, parties_of_rows, read_row
from ledgerd.intake.vault.private_parts import GROUP_OF_FIELD, GROUPS, RecordFields, UnreadableBody
from ledgerd.intake.vault.schema import TX_ID_SQL
from ledgerd.intake.vault.segments.reader import SegmentReader
from ledgerd.intake.vault.vault_files import VaultFiles

_ROUTES: Final = f"""SELECT r.route_list, r.post_dial_ms, {ROUTES_SQL} FROM (
    SELECT json_extract(value, '$[0]') AS route_list, json_extract(value, '$[1]') AS post_dial_ms FROM json_each(?)
) AS r"""  # noqa: S608 - names only

Located = tuple[int, bytes, int | None, Any, Any]
"""A record's number, key and segment, which is None for a row; then two values that depend on the method."""


class RecordLookup:
    """Reads many records at once. Its methods need the vault's lock, and raise StoreError or sqlite3.Error."""

    def __init__(self, files: VaultFiles, reader: SegmentReader) -> None:
        self._files, self._reader = files, reader

    def locate(self, records: Sequence[tuple[int, bytes]]) -> list[Located]:
        """Return those of some pairs of number and record key that exist, each with its transaction's id and index."""
        rows = find_rows(self._files.db, records)
        query = "SELECT number, id FROM tx WHERE number IN (SELECT value FROM json_each(?))"
        tx_ids = dict(self._files.db.execute(query, (json.dumps(list({row.tx_id for row in rows})),)))
        located: list[Located] = [(*row[:3], tx_ids.get(row.tx_id), row.tx_index) for row in rows]
        return located + self._old_rows(records, rows, f"{TX_ID_SQL}, r.tx_index")

    def locate_with_routes(self, records: Sequence[tuple[int, bytes]]) -> list[Located]:
        """Return the same records as ``locate``, each with its routes."""
        rows = find_rows(self._files.db, records)
        stored = json.dumps(list({row[-2:] for row in rows}))
        routes = {row[:2]: row[2] for row in self._files.db.execute(_ROUTES, (stored,))}
        located: list[Located] = [(*row[:3], routes[row[-2:]], None) for row in rows]
        return located + self._old_rows(records, rows, f"{ROUTES_SQL}, NULL")

    def _old_rows(self, records: Sequence[tuple[int, bytes]], others: list[RecordRow], columns: str) -> list[Located]:
        if not (wanted := set(records).difference([row[:2] for row in others])):
            return []
        query = f"""SELECT r.number, r.record_key, NULL, {columns}
            FROM json_each(?) CROSS JOIN record AS r ON r.number = value"""  # noqa: S608 - names only
        rows = self._files.db.execute(query, (str(sorted({number for number, _ in wanted})),)).fetchall()
        return [row for row in rows if row[:2] in wanted]

    def fields_of(self, record: Located) -> RecordFields | None:
        """Return what is left of a record's private part; None if it never had one."""
        number, record_key, segment = record[:3]
        with self._reported_damage((), record_key):
            return fields_of_row(self._files, number) if segment is None else self._reader.fields_of(segment, number)

    def values_of(self, records: Sequence[Located]) -> dict[bytes, dict[str, bytes]]:
        """Return by record key the values of the fields that ``fields_of`` returns, without deriving their salts."""
        with self._reported_damage(records):
            stored = self._reader.records([(row[2], row[0]) for row in records if row[2] is not None])
        values = dict[bytes, dict[str, bytes]]()
        for row in records:
            if (record := stored.get(row[0])) is not None and not record.fields.erased:
                values[row[1]] = dict(zip(PRIVATE_FIELDS, record.fields.values, strict=True))
            elif (left := self.fields_of(row)) is not None:
                values[row[1]] = {field.name: field.value for field in left.fields}
        return values

    def document_hashes(self, records: Sequence[Located]) -> dict[bytes, bytes]:
        """Return the keyed hash of each record's document, by record key; empty if it was erased."""
        hashes = {}
        with self._reported_damage(records):
            stored = self._reader.records([(row[2], row[0]) for row in records if row[2] is not None])
            for number, record_key, segment, *_ in records:
                if segment is None:
                    with self._reported_damage((), record_key):
                        hashes[record_key] = document_hash_of(self._files, read_row(self._files, number))
                elif number in stored:
                    hashes[record_key] = stored[number].fields.content_hash(self._files.names)
                else:
                    remains = self._reader.remains_of(number)
                    hashes[record_key] = remains.content if remains else b""
        return hashes

    def parties(self, records: Sequence[Located], sides: Sequence[str]) -> list[dict[bytes, bytes]]:
        """Return for each side, ``caller`` or ``callee``, the parties that were not erased, by record key.

        ``call_id`` may follow as a last side. Only records in segments return it.
        """
        with self._reported_damage(records):
            numbers, people = [row[0] for row in records if row[2] is None], [side for side in sides if side in GROUPS]
            parties = parties_of_rows(self._files, numbers, people) + [{} for _ in sides[len(people) :]]
            stored = self._reader.records([(row[2], row[0]) for row in records if row[2] is not None])
        fields = [(row[1], stored[row[0]].fields) for row in records if row[0] in stored]
        for side, by_key in zip(sides, parties, strict=True):
            index, group = PRIVATE_FIELDS.index(side), GROUPS[GROUP_OF_FIELD[side]]
            by_key.update({record_key: own.values[index] for record_key, own in fields if not own.erased & group})
        return parties

    @contextmanager
    def _reported_damage(self, records: Sequence[Located], record_key: bytes = b"") -> Iterator[None]:
        """Convert UnreadableBody to StoreDamaged, which names ``record_key`` or the one of ``records`` that failed."""
        try:
            yield
        except UnreadableBody as error:
            name = record_key.hex() or next(
                (row[1].hex() for row in records if str(row[0]) == error.where), error.where
            )
            raise self._files.damage_error(f"the private part of record {name}") from None
