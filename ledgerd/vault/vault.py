"""The party vault: the private parts of a carrier's own records, encrypted at rest.

Beside each private part, the vault stores the record key and the record's position on the chain, so that the node
accepts each record only once. All other data is encrypted with AES-256-GCM, with keys for each subject (caller or
callee) and month. Only a line of a key file connects a subject with its records; ``erasure`` erases that line.

Encrypted data is in SQLite (write-ahead log, every commit synced), and keys are in separate files
(``ledgerd.vault.key_files``). Only one process can open a vault. Calls block; they may come from any thread, one at a
time.

Source: docs/operate/privacy.md, "The vault".
"""

from __future__ import annotations

import secrets
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from itertools import chain, compress, count, repeat
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.commitment import PrivateField, PrivatePart
from ledgerd.runtime.written_pages import PageMark
from ledgerd.vault.call_id_index import last_unindexed_record
from ledgerd.vault.encoding.route_lists import ROUTES_SQL, store_route_lists
from ledgerd.vault.encoding.seeded_fields import REST_FIELDS
from ledgerd.vault.erasure import VaultEraser
from ledgerd.vault.erasure_check import ErasureCheck
from ledgerd.vault.erasure_reports import ErasureReports
from ledgerd.vault.hash_index import Notify
from ledgerd.vault.key_files import derive_key, month_of
from ledgerd.vault.key_lines import NONCE_BYTES
from ledgerd.vault.private_parts import PrivateView, UnreadableBody, leaf_hashes_of
from ledgerd.vault.record_rows import (
    NONCES_BYTES,
    EncodedEntry,
    Row,
    RowPosition,
    VaultEntry,
    encode_entry,
    seal_rows,
)
from ledgerd.vault.shared_bodies import find_sharing, make_sharing_row
from ledgerd.vault.stored_record import (
    COLUMNS_SQL,
    PARTY_ROWS_SQL,
    TX_ID_SQL,
    PartyRow,
    RecentCallees,
    StoredRecord,
    decrypt_record,
    decrypt_side,
    document_hash_of,
)
from ledgerd.vault.vault_files import ALL_MONTHS, MonthRange, VaultFiles, freeze

__all__ = ["AnyEntry", "RecordPosition", "Vault", "VaultEntry", "VaultRow"]

NUMBER_MAX: Final = (1 << 63) - 1
"""Largest integer of SQLite."""

_INSERT: Final = """
INSERT INTO record
    (record_key, content, period, caller, callee, caller_body, callee_body, rest_body, tx_id, tx_index,
    route_list, post_dial_ms)
VALUES """
_INSERT_VALUES: Final = "(?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
INSERT_ROWS: Final = 50
"""Number of rows in one INSERT. Each statement updates ``sqlite_sequence`` and releases the interpreter lock."""
_BY_NUMBER_AND_KEY: Final = "number = ? AND record_key = ?"
"""Selects a record by number and key. ``RecordKeyIndex.find`` may return pairs without a record."""

_NO_POSITION: Final[RowPosition] = (None, None)

AnyEntry = VaultEntry | EncodedEntry


@dataclass(frozen=True, slots=True)
class VaultRow:
    """The data of a record beside its private part: a hash of its document, and its position on the chain."""

    content: bytes
    """Keyed hash of the document; empty if it was erased, so that a second submission can no longer be compared."""
    tx_id: bytes | None
    """Id of the transaction that contains the record; None if the vault does not know it yet."""
    index: int


class NumberedRecord(NamedTuple):
    """A record with its number, which counts the vault's records in order of arrival."""

    number: int
    record_key: bytes
    period: str


class RecordPosition(msgspec.Struct, frozen=True, gc=False):
    """The position of a record on the chain."""

    record_key: bytes
    tx_id: bytes
    index: int


class Vault:
    """The vault of one member at one node: stores the private parts of its records, encrypted.

    Attributes:
        directory: the vault's folder.
        content_hash: returns the 32-byte keyed hash of a document.
        erasure: erases parties and months, and applies dispute holds and the retention policy.
        erasure_check: checks that erased data is gone.
        erasure_reports: reports erasures to the chain.
    """

    def __init__(self, directory: Path, secret: bytes, notify: Notify = lambda _: None) -> None:
        """Open or create the vault in ``directory``, and finish erasures that a crash interrupted.

        secret: the member's 32 bytes. notify: is called with a sentence before work that takes long. Raises ConfigError
        for another member's secret, StoreLocked if another process has the vault open, StoreVersion for another format,
        StoreDamaged or StoreError if a file cannot be read.
        """
        self.directory = directory
        self._files = VaultFiles(directory, secret, notify)
        self._db, self._lock, self._translated = self._files.db, self._files.lock, self._files.converted_errors
        self.content_hash = self._files.names.content_hash
        self._sealing = AESGCM(derive_key(secret, "sealed"))
        self._recent = RecentCallees(self._files)
        self.erasure = VaultEraser(self._files)
        self.erasure_check = ErasureCheck(self._files)
        self.erasure_reports = ErasureReports(self._files)
        try:
            self.erasure.finish_interrupted()
        except BaseException:
            self._files.close()
            raise

    def store(self, entries: Sequence[AnyEntry], positions: Sequence[RecordPosition] = ()) -> None:
        """Store ``entries``, and the positions on the ledger of earlier records, in one durable commit.

        An entry replaces an older one with the same record key, without any check whether it may. Raises StoreFull if
        the disk is full; the vault stays usable.
        """
        with self.transaction(entries, positions):
            pass

    @contextmanager
    def transaction(
        self,
        entries: Sequence[AnyEntry] = (),
        positions: Sequence[RecordPosition] = (),
        discarded: Sequence[bytes] = (),
        record_keys_by_transaction: Sequence[tuple[bytes, Sequence[bytes]]] = (),
    ) -> Iterator[sqlite3.Connection]:
        """Store records like ``store``, and run the statements of the ``with`` block in the same commit.

        The agent keeps tables of its own in the same database. After the block, everything is durable. If the block or
        the commit raises, nothing is changed. Raises as ``store`` does.

        discarded: keys of records that will never be on the ledger; their data is deleted.

        record_keys_by_transaction: the id of each new transaction with records of this vault, and the keys of all its
        records in order.
        """
        with self._lock, self._translated():
            tx_ids = self._number_transactions(
                [*(place.tx_id for place in positions), *(tx_id for tx_id, _ in record_keys_by_transaction)]
            )
            at: dict[bytes, RowPosition] = {place.record_key: (tx_ids[place.tx_id], place.index) for place in positions}
            for tx_id, keys in record_keys_by_transaction:
                at.update(zip(keys, zip(repeat(tx_ids[tx_id]), count()), strict=False))
            # If several entries have the same record key, the last one counts.
            latest = {entry.record_key: entry for entry in entries}
            # New records are inserted with their positions, because updating them later would double the time.
            names = self._files.names
            new = [one if isinstance(one, EncodedEntry) else encode_entry(one, names) for one in latest.values()]
            rows = self._make_rows(new, [at.pop(key, _NO_POSITION) for key in latest])
            numbers = self._files.numbers
            replaced, placed, last = numbers.find([*latest, *discarded]), numbers.find(at), 0
            if entries:
                numbers.prepare_to_add()
                self._files.choose_journal_mode(len(entries))
            with self._files.transaction(keeps_recent=True) as db:
                # Replaced, not changed: it gets a new number, so that no earlier erasure affects it.
                db.executemany(f"DELETE FROM record WHERE {_BY_NUMBER_AND_KEY}", replaced)  # noqa: S608 - names only
                db.executemany("INSERT INTO tx (id, number) VALUES (?, ?)", tx_ids.items())
                lists = store_route_lists(db, [entry.routes for entry in new])
                _insert_rows(db, [row + lists[entry.routes] for row, entry in zip(rows, new, strict=True)])
                update = f"UPDATE record SET tx_id = ?, tx_index = ? WHERE {_BY_NUMBER_AND_KEY}"  # noqa: S608 - names only
                db.executemany(update, [(*at[key], number, key) for number, key in placed])
                if rows:
                    last = self._files.index_records([row[2:5] for row in rows], [entry.call for entry in new])
                yield db
            self._recent.update(new, discarded)
            if rows:
                numbers.add(list(latest), last)

    @contextmanager
    def read_connection(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection for read-only statements on tables that the agent keeps in this database."""
        with self._lock, self._translated():
            yield self._db

    def encrypt_with_member_secret(self, data: bytes, bound: bytes) -> bytes:
        """Encrypt ``data`` with the member's secret. ``bound`` is authenticated too, and needed again to decrypt it.

        Use it for temporary data only: private parts have keys that can be erased.
        """
        nonce = secrets.token_bytes(NONCE_BYTES)
        return nonce + self._sealing.encrypt(nonce, data, bound)

    def decrypt_with_member_secret(self, sealed: bytes, bound: bytes) -> bytes:
        """Decrypt the result of ``encrypt_with_member_secret``. Raises StoreDamaged for other data."""
        try:
            return self._sealing.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], bound)
        except (InvalidTag, ValueError):
            raise self._files.damage_error("an encrypted document") from None

    def find(self, record_keys: Sequence[bytes]) -> dict[bytes, VaultRow]:
        """Return the document's hash and the position on the chain of each record that the vault has, by record key."""
        with self._lock, self._translated():
            return self._read_rows(self._files.numbers.find(record_keys))

    def find_by_number(self, records: Sequence[NumberedRecord]) -> dict[bytes, VaultRow]:
        """Return the same as ``find`` for records that a search has returned, but faster."""
        with self._lock, self._translated():
            return self._read_rows([(one.number, one.record_key) for one in records])

    def _read_rows(self, records: Iterable[tuple[int, bytes]]) -> dict[bytes, VaultRow]:
        found: dict[bytes, VaultRow] = {}
        query = f"SELECT {COLUMNS_SQL}, {TX_ID_SQL}, tx_index FROM record AS r WHERE {_BY_NUMBER_AND_KEY}"  # noqa: S608 - names only
        for one in records:
            row = self._db.execute(query, one).fetchone()
            if row is not None:
                *columns, tx_id, index = row
                found[one[1]] = VaultRow(self._document_hash_of(StoredRecord(*columns)), tx_id, index or 0)
        return found

    def _document_hash_of(self, record: StoredRecord) -> bytes:
        try:
            return document_hash_of(self._files, record)
        except UnreadableBody:
            raise self._files.damage_error(f"the private part of record {record.record_key.hex()}") from None

    def routes_of(self, record_keys: Sequence[bytes]) -> dict[bytes, str]:
        """Return the routes of each record that the vault has, as in ``VaultEntry``."""
        query = f"SELECT {ROUTES_SQL} FROM record AS r WHERE {_BY_NUMBER_AND_KEY}"  # noqa: S608 - names only
        with self._lock, self._translated():
            numbered = self._files.numbers.find(record_keys)
            return {key: routes for number, key in numbered for (routes,) in self._db.execute(query, (number, key))}

    def routes_and_callees(self, record_keys: Sequence[bytes]) -> tuple[dict[bytes, str], dict[bytes, bytes]]:
        """Return the result of ``routes_of``, and each callee that was not erased. No other field is decrypted."""
        with self._lock, self._translated():
            routes, callees = self._recent.take(record_keys)
            rows = self._read_party_rows(self._files.numbers.find([key for key in record_keys if key not in routes]))
            return routes | {row[1]: row[2] for row in rows}, callees | self._decrypt_side(rows, "callee")

    def routes_and_parties(
        self, records: Sequence[RecordPosition]
    ) -> tuple[dict[bytes, str], dict[bytes, bytes], dict[bytes, bytes]]:
        """Return the result of ``routes_of``, and the callers and the callees that were not erased."""
        with self._lock, self._translated():
            # The records of a transaction usually have consecutive numbers, so the index is asked for one of them.
            samples = {record.record_key: record for record in {record.tx_id: record for record in records}.values()}
            numbered = self._files.numbers.find(samples)
            starts = {samples[key].tx_id: number - samples[key].index for number, key in numbered}
            rows = self._read_party_rows([(starts.get(at.tx_id, 0) + at.index, at.record_key) for at in records])
            others = {record.record_key for record in records}.difference([row[1] for row in rows])
            rows += self._read_party_rows(self._files.numbers.find(others))
            routes = {row[1]: row[2] for row in rows}
            return routes, self._decrypt_side(rows, "caller"), self._decrypt_side(rows, "callee")

    def _read_party_rows(self, records: Sequence[tuple[int, bytes]]) -> list[PartyRow]:
        """Return the rows that have one of these pairs of number and record key."""
        if not records:
            return []
        wanted, numbers = set(records), str(sorted({number for number, _ in records}))
        return [row for row in self._db.execute(PARTY_ROWS_SQL, (numbers,)).fetchall() if row[:2] in wanted]

    def _decrypt_side(self, rows: Sequence[PartyRow], side: str) -> dict[bytes, bytes]:
        try:
            return decrypt_side(self._files, rows, side)
        except UnreadableBody as error:
            raise self._files.damage_error(f"the private part of record {error.where}") from None

    def store_routes(self, routes: Mapping[bytes, str]) -> None:
        """Replace the routes of records, by record key, durably."""
        update = f"UPDATE record SET route_list = ?, post_dial_ms = ? WHERE {_BY_NUMBER_AND_KEY}"  # noqa: S608 - names only
        with self._lock, self._translated():
            numbered = self._files.numbers.find(list(routes))
            with self._files.transaction() as db:
                lists = store_route_lists(db, routes.values())
                db.executemany(update, [(*lists[routes[key]], number, key) for number, key in numbered])

    def private_part(self, record_key: bytes) -> PrivatePart | None:
        """Return the private part of a record; None if the record has none, or if any field of it was erased.

        Raises StoreDamaged if data is damaged or a key is missing.
        """
        view = self.private_view(record_key)
        return view.part if view is not None else None

    def private_view(self, record_key: bytes, number: int | None = None) -> PrivateView | None:
        """Return the private fields of a record, and why some were erased; None if the vault never had any of them.

        number: the record's number, if a search has found it. Raises as ``private_part`` does.
        """
        with self._lock, self._translated():
            if number is None:
                number = self._files.record_number(record_key)
            query = f"""SELECT {COLUMNS_SQL}, leaves, caller_shredding, callee_shredding, rest_shredding
                FROM record AS r WHERE {_BY_NUMBER_AND_KEY}"""  # noqa: S608 - names only
            row = self._db.execute(query, (number, record_key)).fetchone()
            if row is None:
                return None
            *columns, leaves, caller_shredding, callee_shredding, rest_shredding = row
            record, numbers = StoredRecord(*columns), (caller_shredding, callee_shredding, rest_shredding)
            if not any((record.caller_body, record.callee_body, record.rest_body, *numbers)):
                return None
            try:
                groups = decrypt_record(self._files, record).groups
            except UnreadableBody:
                raise self._files.damage_error(f"the private part of record {record_key.hex()}") from None
            reasons = self.erasure.erasures_by_number(numbers)
            if len(groups) < len(numbers) and (
                running := self.erasure.month_erasure_in_progress(record.period, record.number)
            ):
                reasons[None] = running
        fields: dict[str, PrivateField] = {field.name: field for group in groups.values() for field in group}
        erased = {
            name: reasons.get(number)
            for group, number in zip(("caller", "callee", "rest"), numbers, strict=True)
            if group not in groups
            for name in (REST_FIELDS if group == "rest" else (group,))
        }
        if not erased:
            return PrivateView(fields, {}, leaf_hashes_of(list(fields.values())))
        kept = [leaves[i : i + 32] for i in range(0, len(leaves), 32)] if leaves else None
        return PrivateView(fields, erased, kept)

    def records_of(self, party: str) -> list[tuple[bytes, str]]:
        """Return record key and month of every record of a caller or callee, in order of arrival."""
        return [(one.record_key, one.period) for one in self.calls_of(party)]

    def calls_of(self, party: str, months: MonthRange = ALL_MONTHS) -> list[NumberedRecord]:
        """Return the records of a caller or callee in these months, in order of arrival, without erased ones."""
        subject = self.erasure.party_hash(party)
        query = "SELECT number, record_key, period FROM record WHERE number IN (SELECT number FROM chosen)"
        with self._lock, self._translated():
            self._files.fill_chosen_table(self._files.key_names_of(subject, months))
            return [NumberedRecord(*row) for row in self._db.execute(f"{query} ORDER BY number")]

    def records_with_call_id(self, call_id: bytes) -> list[NumberedRecord] | None:
        """Return the records with this Call-ID, the last one first; very rarely, also a record with another Call-ID.

        Returns an empty list if no record has this Call-ID. Returns None if that is unknown, because records of older
        releases are not in the index.
        """
        mark = self._files.names.short_call_id_hash(call_id)
        query = "SELECT number, record_key, period FROM record WHERE number = ?"
        with self._lock, self._translated():
            rows = [
                self._db.execute(query, (number,)).fetchone() for number in self._files.record_numbers_by_call_id(mark)
            ]
            found = [NumberedRecord(*row) for row in rows if row is not None]
            return found if found or not last_unindexed_record(self._db) else None

    def records_before(self, number: int | None, limit: int) -> list[NumberedRecord]:
        """Return the ``limit`` newest records, newest first; with ``number``, only those before that record."""
        query = "SELECT number, record_key, period FROM record WHERE number < ? ORDER BY number DESC LIMIT ?"
        with self._lock, self._translated():
            return [NumberedRecord(*row) for row in self._db.execute(query, (number or NUMBER_MAX, limit))]

    def records_without_position(self, limit: int) -> list[bytes]:
        """Return at most ``limit`` record keys whose position on the chain is not stored yet, as after a crash."""
        with self._lock, self._translated():
            rows = self._db.execute("SELECT record_key FROM record WHERE tx_id IS NULL LIMIT ?", (limit,))
            return [row[0] for row in rows]

    def freeze(self) -> AbstractContextManager[Callable[[], None]]:
        """Keep the database file unchanged for a backup, see ``ledgerd.vault.vault_files.freeze``."""
        return freeze(self._files)

    def reserve_for_standby(self) -> AbstractContextManager[None]:
        """Keep backups and erasures waiting, so that ``freeze`` waits for neither. Raises StoreError."""
        return self._files.reserve_for_standby()

    def mark_pages(self) -> PageMark | None:
        """Return a name for the contents of a reserved and frozen database, by which later changes can be listed."""
        return self._files.mark_pages()

    def close(self) -> None:
        """Close the files. May be called twice."""
        self._files.close()

    def _number_transactions(self, tx_ids: Sequence[bytes]) -> dict[bytes, int]:
        """Return an unused number of the table ``tx`` for each id."""
        (last,) = self._db.execute("SELECT coalesce(max(number), 0) FROM tx").fetchone() if tx_ids else (0,)
        return dict(zip(dict.fromkeys(tx_ids), count(last + 1)))

    def _make_rows(self, entries: list[EncodedEntry], positions: list[RowPosition]) -> list[Row]:
        """Return the rows of ``entries``, which must get consecutive numbers. Shared fields are encrypted once."""
        are_sharing = find_sharing(entries)
        if not any(are_sharing):
            return self._encrypt(entries, positions)
        are_owners = [not is_sharing for is_sharing in are_sharing]
        encrypted = iter(self._encrypt(list(compress(entries, are_owners)), list(compress(positions, are_owners))))
        rows: list[Row] = []
        for entry, position, is_sharing in zip(entries, positions, are_sharing, strict=True):
            rows.append(make_sharing_row(entry.record_key, rows[-1], position) if is_sharing else next(encrypted))
        return rows

    def _encrypt(self, entries: list[EncodedEntry], positions: list[RowPosition]) -> list[Row]:
        """Return the encrypted rows of ``entries``, which are at ``positions``. Their keys are already durable."""
        periods = [month_of(entry.setup_ms) for entry in entries]
        if len(set(periods)) == 1:
            return self._encrypt_month(periods[0], entries, positions)
        made: dict[str, Iterator[Row]] = {}
        for period in dict.fromkeys(periods):
            is_own = [its_period == period for its_period in periods]
            own, own_positions = list(compress(entries, is_own)), list(compress(positions, is_own))
            made[period] = iter(self._encrypt_month(period, own, own_positions))
        return [next(made[period]) for period in periods]

    def _encrypt_month(self, period: str, entries: list[EncodedEntry], positions: list[RowPosition]) -> list[Row]:
        subjects = {entry.caller_subject for entry in entries if entry.rest}
        subjects.update([entry.callee_subject for entry in entries if entry.rest])
        # A crash after this leaves keys that open nothing yet.
        keys = self._files.key_file(period).ensure_keys(subjects) if subjects else {}
        return seal_rows(entries, keys, period, positions, secrets.token_bytes(NONCES_BYTES * len(entries)))


def _insert_rows(db: sqlite3.Connection, rows: list[Row]) -> None:
    grouped = len(rows) - len(rows) % INSERT_ROWS
    groups = (list(chain.from_iterable(rows[at : at + INSERT_ROWS])) for at in range(0, grouped, INSERT_ROWS))
    if grouped:
        db.executemany(_INSERT + ", ".join([_INSERT_VALUES] * INSERT_ROWS), groups)
    db.executemany(_INSERT + _INSERT_VALUES, rows[grouped:])
