"""Decides which rows are under a dispute hold.

Source: docs/operate/privacy.md, "Dispute hold".
"""

from collections.abc import Sequence
from typing import Final

from ledgerd.records.vault.old_rows.stored_record import COLUMNS_SQL, StoredRecord, party_hashes_in, read_row
from ledgerd.records.vault.vault_files import VaultFiles

IS_HELD_SQL: Final = """(EXISTS (SELECT 1 FROM hold_target AS t WHERE
    (t.what = r.record_key AND t.kind IN ('record', 'pinned')) OR (t.what = r.period AND t.kind = 'period'))
    OR EXISTS (SELECT 1 FROM held_name AS h WHERE h.name IN (r.caller, r.callee) AND h.period = r.period))"""
"""An SQL condition: whether the record ``r`` is under a hold. ``fill_held_key_names`` must be called first."""


def fill_held_key_names(files: VaultFiles, *, is_exact: bool = True) -> None:
    """Fill the table ``held_name`` with the names of the encryption keys of all callers and callees under a hold.

    Records contain these names instead of phone numbers. Needs the vault's lock.

    is_exact: as in ``VaultFiles.key_names_of``.
    """
    db = files.db
    db.execute("CREATE TEMP TABLE IF NOT EXISTS held_name (name BLOB, period TEXT, hold INTEGER)")
    db.execute("DELETE FROM held_name")
    for hold, subject in db.execute("SELECT hold, what FROM hold_target WHERE kind = 'subject'").fetchall():
        names = [(name, period, hold) for period, name in files.key_names_of(subject, is_exact=is_exact)]
        db.executemany("INSERT INTO held_name VALUES (?, ?, ?)", names)


def deferred_record_keys(files: VaultFiles, subjects: Sequence[bytes]) -> list[bytes]:
    """Return the record keys of these parties' calls that should be erased, but are still under an earlier hold.

    subjects: the keyed hashes of callers and callees.

    The erasure has removed the link between such records and their parties, so all of them are decrypted and
    compared.
    """
    query = f"SELECT {COLUMNS_SQL} FROM record AS r WHERE number IN (SELECT number FROM kept_back)"  # noqa: S608 - names only
    records = [StoredRecord(*row) for row in files.db.execute(query).fetchall()]
    return [one.record_key for one in records if not set(subjects).isdisjoint(party_hashes_in(files, one))]


def is_held(files: VaultFiles, number: int) -> bool:
    """Return whether a row is under a hold. Needs the vault's lock."""
    fill_held_key_names(files)
    query = f"SELECT {IS_HELD_SQL} FROM record AS r WHERE r.number = ?"  # noqa: S608 - names only
    return bool(files.db.execute(query, (number,)).fetchone()[0])


def party_hashes_of(files: VaultFiles, number: int) -> list[bytes]:
    """Return the keyed hashes of a row's caller and callee, unless they were erased. Needs the vault's lock."""
    return list(filter(None, party_hashes_in(files, read_row(files, number))))
