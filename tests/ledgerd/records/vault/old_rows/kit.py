"""Stores records as rows, as releases before vault format 10 did, so that tests can make any old vault."""

import secrets
import sqlite3
from collections.abc import Sequence

import pytest

from ledgerd.records.vault.encoding.route_lists import store_route_lists
from ledgerd.records.vault.entries import EncodedEntry
from ledgerd.records.vault.key_files import month_of
from ledgerd.records.vault.old_rows.encryption import DecryptedFields, PartyKeys, encrypt_fields
from ledgerd.records.vault.old_tables import call_id_index, party_index
from ledgerd.records.vault.record_key_index import last_record_number
from ledgerd.records.vault.segments.pieces import SegmentRecord
from ledgerd.records.vault.segments.writer import RowPosition, SegmentWriter

_INSERT = """INSERT INTO record (record_key, period, caller, callee, caller_body, callee_body, rest_body, content,
    tx_id, tx_index, route_list, post_dial_ms) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"""


def store_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make all vaults store new records as rows."""
    monkeypatch.setattr(SegmentWriter, "add", _add_rows)


def _add_rows(writer: SegmentWriter, entries: Sequence[EncodedEntry], positions: Sequence[RowPosition]) -> int:
    files, parties, marks = writer._files, [], []
    routes = store_route_lists(files.db, [entry.routes for entry in entries])
    for entry, position in zip(entries, positions, strict=True):
        period, names, mark = month_of(entry.setup_ms), [b"", b""], b""
        bodies: Sequence[bytes | None] = (None, None, None, entry.content)
        if entry.fields is not None:
            fields = SegmentRecord(0, entry.fields, entry.leaf).private_fields()
            subjects = files.names.party_hashes(entry.fields.values[:2])
            keys = list(map(files.key_file(period).ensure_keys(set(subjects)).__getitem__, subjects))
            groups = DecryptedFields({"caller": fields[:1], "callee": fields[1:2], "rest": fields[2:]}, entry.content)
            own_keys = PartyKeys(keys[0][:32], keys[1][:32])
            bodies = encrypt_fields(groups, entry.record_key, own_keys, secrets.token_bytes(48))
            names, mark = [key[32:] for key in keys], files.names.short_call_id_hash(fields[2].value)
        files.db.execute(_INSERT, (entry.record_key, period, *names, *bodies, *position, *routes[entry.routes]))
        parties.append((period, names[0], names[1]))
        marks.append(mark)
    last = last_record_number(files.db)
    party_index.add_parties(files.db, parties, last)
    add_call_ids(files.db, marks, last)
    return last


def add_call_ids(db: sqlite3.Connection, marks: Sequence[bytes], last: int) -> None:
    """Add the rows up to the number ``last`` to the index by Call-ID."""
    for number, mark in enumerate(marks, last + 1 - len(marks)):
        block, place = divmod(number, call_id_index._ROW_RECORDS)
        (before,) = db.execute("SELECT marks FROM call_mark WHERE block = ?", (block,)).fetchone() or (b"",)
        row = before.ljust(4 * place, b"\0") + (mark or bytes(4))
        db.execute("INSERT OR REPLACE INTO call_mark VALUES (?, ?)", (block, row))
