"""Erases the private fields of rows.

A phone number is connected with its rows only by a line of a key file. Once the line is erased, nobody can tell whose
records they were, even from remains of the database on disk or in a backup.

The steps are durable and safe to repeat: encrypt rows under a hold with keys of their own; save the proofs of the other
rows' remaining fields; erase the keys; erase the encrypted fields and their index entries.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import secrets
import sqlite3
from collections import Counter
from collections.abc import Sequence
from typing import Final

from ledger.commitment import PRIVATE_FIELDS
from ledgerd.records.vault.erasure_log import save_erased_record_counts
from ledgerd.records.vault.key_files import HELD_FILE
from ledgerd.records.vault.key_lines import DATA_KEY_BYTES, NONCE_BYTES
from ledgerd.records.vault.old_rows.encryption import PartyKeys, encrypt_fields
from ledgerd.records.vault.old_rows.holds import IS_HELD_SQL, fill_held_key_names
from ledgerd.records.vault.old_rows.stored_record import (
    COLUMNS_SQL,
    HAS_PRIVATE_DATA_SQL,
    SIDES,
    StoredRecord,
    decrypt_record,
)
from ledgerd.records.vault.old_tables import party_index
from ledgerd.records.vault.old_tables.call_id_index import delete_call_ids
from ledgerd.records.vault.private_parts import (
    BY_REQUEST,
    UnreadableBody,
    leaf_hashes_of,
)
from ledgerd.records.vault.record_key_index import last_record_number
from ledgerd.records.vault.vault_files import VaultFiles

BATCH_RECORDS: Final = 1000
"""Number of records in one commit, so that the commit and the write-ahead log stay short."""

_SELECTED_RECORDS_SQL: Final = "meant AS m JOIN record AS r ON r.number = m.number"
"""The records that an erasure affects, with the parties to erase; see ``VaultEraser._select_records``."""
_ERASE: Final = """UPDATE record SET
    caller_shredding = CASE WHEN :caller AND caller_body IS NOT NULL THEN :mark ELSE caller_shredding END,
    callee_shredding = CASE WHEN :callee AND callee_body IS NOT NULL THEN :mark ELSE callee_shredding END,
    rest_shredding = CASE WHEN rest_body IS NOT NULL THEN :mark ELSE rest_shredding END,
    caller_body = CASE WHEN :caller THEN NULL ELSE caller_body END,
    callee_body = CASE WHEN :callee THEN NULL ELSE callee_body END,
    caller = CASE WHEN :caller THEN x'' ELSE caller END,
    callee = CASE WHEN :callee THEN x'' ELSE callee END,
    rest_body = NULL,
    content = x'',
    leaves = CASE WHEN :mark = -1 THEN leaves END
    WHERE number = :record"""


class RowEraser:
    """The part of ``VaultEraser`` for rows. Its methods need both locks of the vault, unless they only read."""

    def __init__(self, files: VaultFiles) -> None:
        self._files = files
        with files.converted_errors():
            files.db.execute("CREATE TEMP TABLE meant (number INTEGER PRIMARY KEY, caller INTEGER, callee INTEGER)")

    def count(self, subject: bytes | None, period: str, mentions: Sequence[int]) -> tuple[int, int]:
        """Return how many rows an erasure concerns, and how many of those are under a hold."""
        query = f"""SELECT COUNT(*), COALESCE(SUM({IS_HELD_SQL}), 0) FROM record AS r
            WHERE r.number IN (SELECT number FROM chosen) AND {HAS_PRIVATE_DATA_SQL}"""  # noqa: S608 - names only
        fill_held_key_names(self._files)
        names = self._files.key_names_of(subject, is_exact=True) if subject else []
        self._files.fill_chosen_table(period or names)
        self._files.db.executemany("INSERT INTO chosen VALUES (?)", zip(mentions))
        count, held = self._files.db.execute(query).fetchone()
        return count, held

    def plan(self, number: int, names: Sequence[party_index.PartyName], mentions: Sequence[int]) -> None:
        """Save the key names of an erased party, and the rows that mention it, in an open transaction."""
        db = self._files.db
        db.executemany("INSERT INTO shredding_name VALUES (?, ?, ?)", [(number, *name) for name in names])
        # Like rows whose hold has ended, they are erased next unless a hold protects them.
        insert = "INSERT INTO kept_back SELECT ?, number, 0, 0 FROM record WHERE number = ?"
        db.executemany(insert, [(number, mention) for mention in mentions])

    def has_released(self) -> bool:
        """Return whether ``erase_released`` may have work to do, without reading whole key files as it does."""
        db = self._files.db
        if not db.execute("SELECT 1 FROM kept_back").fetchone():
            return False
        fill_held_key_names(self._files, is_exact=False)
        query = f"""SELECT 1 FROM kept_back AS k LEFT JOIN record AS r ON r.number = k.number
            WHERE NOT {HAS_PRIVATE_DATA_SQL} OR NOT {IS_HELD_SQL}"""  # noqa: S608 - names only
        return db.execute(query).fetchone() is not None

    def erase_released(self) -> None:
        """Erase the rows that were waiting for a hold that has been released."""
        db = self._files.db
        if not db.execute("SELECT 1 FROM kept_back").fetchone():
            return
        fill_held_key_names(self._files)
        # Records that were replaced or erased since need no hold any more.
        db.execute(
            f"""DELETE FROM kept_back WHERE NOT EXISTS
            (SELECT 1 FROM record AS r WHERE r.number = kept_back.number AND {HAS_PRIVATE_DATA_SQL})"""  # noqa: S608 - names only
        )
        # Then the records whose hold was released since. They count as erased at that time, not at the request.
        query = f"""SELECT DISTINCT s.number, s.kind, max(s.time_ms, coalesce((SELECT max(released_ms) FROM hold), 0))
            FROM shredding AS s JOIN kept_back AS k ON k.shredding = s.number JOIN record AS r ON r.number = k.number
            WHERE NOT {IS_HELD_SQL} ORDER BY s.number"""  # noqa: S608 - names only
        settled = db.execute(query).fetchall()
        for number, kind, time_ms in settled:
            db.execute("DELETE FROM meant")
            db.execute(
                "INSERT INTO meant SELECT number, caller, callee FROM kept_back WHERE shredding = ?",
                (number,),
            )
            if kind == "subject":
                self._save_field_hashes()
            self._erase(number, kind, time_ms)

    def complete(self, number: int, kind: str, month: str, time_ms: int) -> None:
        """Carry out a logged erasure. That of a month erases its whole key file before it lets other threads in."""
        db = self._files.db
        # An erasure affects all present records. If it was interrupted, also those that were added since: they may be
        # encrypted with the keys that it erases.
        db.execute("UPDATE shredding SET up_to = ? WHERE number = ?", (last_record_number(db), number))
        fill_held_key_names(self._files)
        names = db.execute("SELECT period, name FROM shredding_name WHERE shredding = ?", (number,)).fetchall()
        self._select_records(number, kind, month, names)
        self._rekey_records_under_hold(number)
        if kind == "subject":
            self._save_field_hashes()
            for period, name in names:
                # Also if no record uses the key any more: a backup of the vault may have one that does.
                self._files.key_file(period).erase({name})
        else:
            self._files.key_file(month).erase_all()
        self._erase(number, kind, time_ms)
        if kind == "period":
            party_index.delete_month(db, month, self._files.transaction, self._files.pause)
        with self._files.transaction():
            for name in names:
                party_index.delete_key_name(db, name)
            db.execute("DELETE FROM shredding_name WHERE shredding = ?", (number,))

    def _select_records(self, number: int, kind: str, month: str, names: list[party_index.PartyName]) -> None:
        """Fill the table ``meant`` with the records to erase, and whether caller, callee or both are to be erased."""
        self._files.fill_chosen_table(names if kind == "subject" else month)
        is_named = f"""EXISTS (SELECT 1 FROM shredding_name AS n
            WHERE n.shredding = {number} AND n.period = r.period AND n.name = r.%s)"""  # noqa: S608 - names only
        sides = ", ".join(is_named % side for side in SIDES) if kind == "subject" else "1, 1"
        self._files.db.execute("DELETE FROM meant")
        self._files.db.execute(
            f"""INSERT INTO meant SELECT r.number, {sides} FROM record AS r
            WHERE r.number IN (SELECT number FROM chosen) AND {HAS_PRIVATE_DATA_SQL}
            AND r.number <= (SELECT up_to FROM shredding WHERE number = ?)""",  # noqa: S608 - names only
            (number,),
        )

    def _rekey_records_under_hold(self, number: int) -> None:
        """Encrypt records under a hold with keys of their own, because the shared keys are about to be erased.

        The names of the shared keys are erased too, so the hold then refers to these records by their record keys.
        """
        db = self._files.db
        file = self._files.key_file(HELD_FILE)
        query = f"""SELECT {COLUMNS_SQL}, m.caller, m.callee FROM {_SELECTED_RECORDS_SQL}
            WHERE {IS_HELD_SQL} AND NOT EXISTS
            (SELECT 1 FROM kept_back AS k WHERE k.shredding = ? AND k.number = r.number) LIMIT {BATCH_RECORDS}"""  # noqa: S608 - names only
        pin = """INSERT INTO hold_target SELECT DISTINCT hold, 'pinned', ?1 FROM held_name AS h
            WHERE period = ?2 AND name IN (?3, ?4) AND NOT EXISTS
            (SELECT 1 FROM hold_target AS t WHERE t.hold = h.hold AND t.kind = 'pinned' AND t.what = ?1)"""
        while rows := db.execute(query, (number,)).fetchall():
            records = [StoredRecord(*row[:-2]) for row in rows]
            moved = [record for record in records if not record.has_own_keys]
            # A crash after this leaves keys that open nothing yet.
            keys = file.ensure_keys({name for record in moved for name in self._separate_key_names(record)})
            with self._files.transaction():
                for record in moved:
                    values = (*self._encrypt_with_separate_keys(record, keys), record.number)
                    db.execute(
                        """UPDATE record SET has_own_keys = 1, caller_body = ?, callee_body = ?, rest_body = ?,
                        content = ?, sealed_for = NULL WHERE number = ?""",
                        values,
                    )
                for record, (*_, caller, callee) in zip(records, rows, strict=True):
                    db.execute(pin, (record.record_key, record.period, record.caller, record.callee))
                    db.execute("INSERT INTO kept_back VALUES (?, ?, ?, ?)", (number, record.number, caller, callee))
                    db.execute(
                        """UPDATE record SET caller = CASE WHEN ? THEN x'' ELSE caller END,
                        callee = CASE WHEN ? THEN x'' ELSE callee END WHERE number = ?""",
                        (caller, callee, record.number),
                    )

    def _separate_key_names(self, record: StoredRecord) -> list[bytes]:
        return [self._files.names.party_hash_under_hold(side, record.record_key) for side in SIDES]

    def _encrypt_with_separate_keys(self, record: StoredRecord, keys: dict[bytes, bytes]) -> tuple[bytes | None, ...]:
        try:
            opened = decrypt_record(self._files, record)
        except UnreadableBody:
            name = record.record_key.hex()
            raise self._files.damage_error(f"the private part of record {name} (on hold)") from None
        own = PartyKeys(*(keys[name][:DATA_KEY_BYTES] for name in self._separate_key_names(record)))
        return encrypt_fields(opened, record.record_key, own, secrets.token_bytes(4 * NONCE_BYTES))

    def _save_field_hashes(self) -> None:
        """Save the hash of each private field of the affected records, to prove the fields that stay."""
        query = f"""SELECT {COLUMNS_SQL} FROM {_SELECTED_RECORDS_SQL}
            WHERE r.number > ? AND r.leaves IS NULL AND NOT {IS_HELD_SQL}
            AND r.caller_body IS NOT NULL AND r.callee_body IS NOT NULL AND r.rest_body IS NOT NULL
            ORDER BY r.number LIMIT {BATCH_RECORDS}"""  # noqa: S608 - names only
        after = 0
        while rows := self._files.db.execute(query, (after,)).fetchall():
            after = rows[-1][0]
            leaves = [(self._leaf_hashes_of(StoredRecord(*row)), row[0]) for row in rows]
            with self._files.transaction() as db:
                db.executemany("UPDATE record SET leaves = ? WHERE number = ?", leaves)

    def _leaf_hashes_of(self, record: StoredRecord) -> bytes | None:
        try:
            groups = decrypt_record(self._files, record).groups
        except UnreadableBody:
            # Damage must not keep a subject from being forgotten.
            return None
        fields = [field for group in groups.values() for field in group]
        return b"".join(leaf_hashes_of(fields)) if len(fields) == len(PRIVATE_FIELDS) else None

    def _erase(self, number: int, kind: str, time_ms: int) -> None:
        """Erase the selected records (table ``meant``), except those under a hold.

        Their keys are erased first, then their encrypted contents. The number of records is logged, to be reported to
        the chain.
        """
        mark = BY_REQUEST if kind == "subject" else number
        query = f"""SELECT {COLUMNS_SQL}, m.caller, m.callee FROM {_SELECTED_RECORDS_SQL}
            WHERE r.number > ? AND NOT {IS_HELD_SQL} ORDER BY r.number LIMIT {BATCH_RECORDS}"""  # noqa: S608 - names only
        after = 0
        while rows := self._files.db.execute(query, (after,)).fetchall():
            after = rows[-1][0]
            own = [
                key
                for *row, caller, callee in rows
                if (record := StoredRecord(*row)).has_own_keys
                for key, is_meant in zip(self._separate_key_names(record), (caller, callee), strict=True)
                if is_meant
            ]
            file = self._files.key_file(HELD_FILE)
            file.erase(set(file.scan_key_names(own)))
            with self._files.transaction() as db:
                values = [
                    {"caller": caller, "callee": callee, "mark": mark, "record": row[0]}
                    for *row, caller, callee in rows
                ]
                # The last one first, so that no record gets a copy of shared fields that it is about to lose.
                db.executemany(_ERASE, reversed(values))
                if kind == "period":
                    _repack(db, [(row[0],) for row in rows])
                delete_call_ids(db, [row[0] for row in rows])
                db.executemany(
                    "DELETE FROM kept_back WHERE shredding = ? AND number = ?", [(number, row[0]) for row in rows]
                )
                db.execute("UPDATE shredding SET records = records + ? WHERE number = ?", (len(rows), number))
                save_erased_record_counts(db, number, time_ms, Counter(row[2] for row in rows))
            if kind == "period":
                # A month may take hours, and new calls must not wait for it.
                self._files.pause()


def _repack(db: sqlite3.Connection, numbers: list[tuple[int]]) -> None:
    """Delete and reinsert erased records, so that new records can use their space.

    SQLite frees no page when rows shrink, and new records are only ever appended.
    """
    rows = [db.execute("SELECT * FROM record WHERE number = ?", number).fetchone() for number in numbers]
    db.executemany("DELETE FROM record WHERE number = ?", numbers)
    db.executemany(f"INSERT INTO record VALUES ({', '.join('?' * len(rows[0]))})", rows)  # noqa: S608 - placeholders only
