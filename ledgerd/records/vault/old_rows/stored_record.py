"""Reads and decrypts a row of the table ``record``.

Source: docs/operate/privacy.md, "The vault".
"""

from collections import defaultdict
from collections.abc import Sequence
from itertools import compress
from typing import Final, NamedTuple

from ledgerd.records.vault.key_files import HELD_FILE
from ledgerd.records.vault.old_rows.encryption import (
    DecryptedFields,
    EncryptedBodies,
    PartyKeys,
    decrypt_fields,
    decrypt_fields_under_both_keys,
    decrypt_parties,
)
from ledgerd.records.vault.old_tables.shared_bodies import JOIN_PREVIOUS_SQL, body_sql, sealed_for_sql
from ledgerd.records.vault.private_parts import RecordFields, UnreadableBody
from ledgerd.records.vault.vault_files import VaultFiles

COLUMNS_SQL: Final = (
    "r.number, r.record_key, r.period, r.caller, r.callee, r.has_own_keys, "
    f"{body_sql('caller_body')}, {body_sql('callee_body')}, {body_sql('rest_body')}, r.content, {sealed_for_sql()}"
)
"""The columns of a StoredRecord, from the table ``record``, which must be called ``r``."""
_PARTY_ROWS_SQL: Final = f"""
    SELECT r.number, r.record_key, r.period, r.has_own_keys, {sealed_for_sql(is_joined=True)},
        r.caller, {body_sql("caller_body", is_joined=True)}, r.callee, {body_sql("callee_body", is_joined=True)}
    FROM json_each(?) CROSS JOIN record AS r ON r.number = value {JOIN_PREVIOUS_SQL}"""  # noqa: S608 - names only
"""Takes a JSON array of record numbers."""
HAS_PRIVATE_DATA_SQL: Final = "(r.caller_body IS NOT NULL OR r.callee_body IS NOT NULL OR r.rest_body IS NOT NULL)"
"""An SQL condition: whether the record ``r`` still has any encrypted field."""


class StoredRecord(NamedTuple):
    """The columns of a record that are needed to decrypt it."""

    number: int
    record_key: bytes
    period: str
    caller: bytes
    """Name of the caller's key, which identifies a line of the month's key file."""
    callee: bytes
    has_own_keys: int
    caller_body: bytes | None
    callee_body: bytes | None
    rest_body: bytes | None
    content: bytes
    sealed_for: bytes
    """The record key with which the fields were encrypted."""

    @property
    def bodies(self) -> EncryptedBodies:
        """Return the encrypted fields."""
        return EncryptedBodies(self.caller_body, self.callee_body, self.rest_body, self.content)


def decrypt_record(files: VaultFiles, record: StoredRecord) -> DecryptedFields:
    """Decrypt the fields of a record whose keys still exist. Needs the vault's lock.

    Raises UnreadableBody, StoreDamaged.
    """
    return decrypt_fields(record.bodies, record.record_key, _keys_of(files, record), record.sealed_for)


PartyRow = tuple[int, bytes, str, int, bytes, bytes, bytes | None, bytes, bytes | None]
"""The result of _PARTY_ROWS_SQL. A plain tuple, because a check of an invoice reads millions."""


def _decrypt_side(files: VaultFiles, rows: Sequence[PartyRow], side: str) -> dict[bytes, bytes]:
    """Return the ``caller`` or ``callee`` of the records that still have one. Raises as ``decrypt_record`` does."""
    months = defaultdict[str, list[tuple[bytes, bytes, bytes, bytes]]](list)
    label = side.encode()
    parties = dict[bytes, bytes]()
    for _, record_key, period, has_own_keys, sealed_for, caller, caller_body, callee, callee_body in rows:
        name, body = (caller, caller_body) if side == "caller" else (callee, callee_body)
        if has_own_keys:
            name = _held_key_name(files, side, record_key) or b""
        if name and body is not None:
            months[HELD_FILE if has_own_keys else period].append((name, record_key, body, sealed_for))
    for period, records in months.items():
        with files.key_file_to_read(period) as file:
            keys = file.keys_of([name for name, _, _, _ in records])
        if readable := list(compress(records, keys)):
            _, record_keys, bodies, bounds = zip(*readable, strict=True)
            decrypted = decrypt_parties(label, list(bodies), bounds, list(filter(None, keys)))
            parties.update(zip(record_keys, decrypted, strict=True))
    return parties


def _held_key_name(files: VaultFiles, side: str, record_key: bytes) -> bytes | None:
    return files.key_file(HELD_FILE).key_name_of(files.names.party_hash_under_hold(side, record_key))


def read_row(files: VaultFiles, number: int) -> StoredRecord:
    """Return a row that exists."""
    query = f"SELECT {COLUMNS_SQL} FROM record AS r WHERE number = ?"  # noqa: S608 - names only
    return StoredRecord(*files.db.execute(query, (number,)).fetchone())


def fields_of_row(files: VaultFiles, number: int) -> RecordFields | None:
    """Return what is left of a row's private part; None if it never had one. Raises as ``decrypt_record`` does."""
    query = "SELECT leaves, caller_shredding, callee_shredding, rest_shredding FROM record WHERE number = ?"
    record = read_row(files, number)
    leaves, *erasures = files.db.execute(query, (number,)).fetchone()
    if not any((record.caller_body, record.callee_body, record.rest_body, *erasures)):
        return None
    groups = decrypt_record(files, record).groups
    if len(groups) < len(erasures):
        # The erasure of a month deletes the keys long before it reaches the last row.
        query = "SELECT number FROM shredding WHERE state = 'asked' AND what = ? AND up_to >= ?"
        (running,) = files.db.execute(query, (record.period, number)).fetchone() or (None,)
        erasures = [erasure or running for erasure in erasures]
    return RecordFields([field for group in groups.values() for field in group], leaves, erasures)


def parties_of_rows(files: VaultFiles, numbers: Sequence[int], sides: Sequence[str]) -> list[dict[bytes, bytes]]:
    """Return for each of some SIDES the party of each row that still has one, by record key.

    Raises as ``decrypt_record`` does.
    """
    rows = files.db.execute(_PARTY_ROWS_SQL, (str(sorted(numbers)),)).fetchall() if numbers else []
    return [_decrypt_side(files, rows, side) for side in sides]


def document_hash_of(files: VaultFiles, record: StoredRecord) -> bytes:
    """Return the keyed hash of a record's document, empty if it was erased. Raises as ``decrypt_record`` does."""
    if record.content or record.rest_body is None:
        return record.content
    return decrypt_fields_under_both_keys(record.bodies, record.sealed_for, _keys_of(files, record))[1]


def party_hashes_in(files: VaultFiles, record: StoredRecord) -> tuple[bytes | None, bytes | None]:
    """Return the keyed hashes of caller and callee; None for one that was erased."""
    try:
        groups = decrypt_record(files, record).groups
    except UnreadableBody:
        return None, None
    caller, callee = (files.names.party_hash(groups[side][0].value) if side in groups else None for side in SIDES)
    return caller, callee


SIDES: Final = ("caller", "callee")


def _keys_of(files: VaultFiles, record: StoredRecord) -> PartyKeys:
    """Return the keys with which a record is encrypted."""
    needed = [body is not None or record.rest_body is not None for body in (record.caller_body, record.callee_body)]
    found: list[bytes | None] = []
    for side, name, is_needed in zip(SIDES, (record.caller, record.callee), needed, strict=True):
        if not is_needed:
            found.append(None)
        elif record.has_own_keys:
            own = _held_key_name(files, side, record.record_key)
            found.append(files.key_file(HELD_FILE).key_of(own) if own else None)
        else:
            with files.key_file_to_read(record.period) as file:
                found.append(file.key_of(name) if name else None)
    return PartyKeys(*found)
