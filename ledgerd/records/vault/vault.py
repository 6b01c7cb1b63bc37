"""The party vault: the private parts of a carrier's own records, encrypted at rest.

A record on the chain has only a salted commitment to its *private part*: the numbers, the Call-ID, the raw CDR and so
on. The values are kept here, where they can be erased. ``Vault`` is the interface to the modules of this package.

Terms:

- A *party* is a caller or callee, and a *period* is the month in which a call was set up.
- The *record key* identifies a call and leg. The *number* of a record counts the vault's records in order of arrival.
- The *position* of a record is the id of its transaction and its index there. Its *routes* name the call's partners.
- A *segment* holds the private parts of about 1,000 calls of one month, compressed and encrypted with its own key.
- *Old rows* are the records that earlier formats stored one by one, in the table ``record``. They are not converted, so
  many methods here look in both places.

Reading a record takes three steps. The index ``_files.numbers`` gives the number for a record key, ``RecordLookup``
finds the row with that number, and the row names the segment to decrypt. The index may also return records that were
replaced or deleted, which is why records are passed around as pairs of number and key, and looked up by both.

Invariants:

- Everything that one ``transaction`` stores is in one synced SQLite commit, so a crash leaves all of it or none. The
  index is derived from the database, and is updated after the commit.
- Encrypted data is in SQLite, but its keys are in separate files (``key_files``), because SQLite leaves copies of
  deleted values in its pages and its log. ``erasure`` rewrites a segment under a new key, and destroys the old one. An
  erasure that a crash interrupted is finished when the vault is next opened.
- Record keys, positions and routes are not encrypted, and outlast an erasure. The node thus still accepts each record
  only once.
- Only one process can open a vault. Calls block; they may come from any thread, and take turns by one lock.

A row and a key for each call or person would be simpler, but take several times the space of the content (ADR 0057).

Source: docs/operate/privacy.md, "The vault".
"""

import secrets
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from itertools import count, repeat
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.commitment import PRIVATE_FIELDS, PrivateField, PrivatePart
from ledgerd.base.runtime.written_pages import PageMark
from ledgerd.records.vault.encoding.record_blocks import (
    RecordRow,
    find_rows,
    read_rows,
    rows_after,
    rows_before,
    rows_without_position,
    write_rows,
)
from ledgerd.records.vault.encoding.route_lists import store_route_lists
from ledgerd.records.vault.entries import EncodedEntry, VaultEntry, encode_entry
from ledgerd.records.vault.erasure import VaultEraser, encode_party
from ledgerd.records.vault.erasure_check import ErasureCheck
from ledgerd.records.vault.erasure_reports import ErasureReports
from ledgerd.records.vault.hash_index import Notify
from ledgerd.records.vault.key_files import derive_key
from ledgerd.records.vault.key_lines import NONCE_BYTES
from ledgerd.records.vault.old_tables.call_id_index import last_unindexed_record
from ledgerd.records.vault.private_parts import (
    GROUP_OF_FIELD,
    GROUPS,
    HASH_BYTES,
    PrivateView,
    RecordFields,
    leaf_hashes_of,
)
from ledgerd.records.vault.record_lookup import Located, RecordLookup
from ledgerd.records.vault.segments.reader import CheckedPiece, SegmentReader
from ledgerd.records.vault.segments.writer import RowPosition, SegmentWriter
from ledgerd.records.vault.vault_files import ALL_MONTHS, PAGE_BYTES, MonthRange, VaultFiles, freeze

__all__ = ["AnyEntry", "RecordPosition", "Vault", "VaultEntry", "VaultRow"]

SEARCHED_SEGMENTS: Final = 16
"""The number of segments after which a search lets other threads use the vault."""
NUMBER_MAX: Final = (1 << 63) - 1
"""The largest integer of SQLite."""

_OLD_ROWS: Final = "SELECT number, record_key, period FROM record"
_BY_NUMBER_AND_KEY: Final = "number = ? AND record_key = ?"
"""Selects a record by number and key. ``RecordKeyIndex.find`` may return pairs without a record."""

_NO_POSITION: Final[RowPosition] = (None, None)

AnyEntry = VaultEntry | EncodedEntry


@dataclass(frozen=True, slots=True)
class VaultRow:
    """The data of a record beside its private part: a hash of its document, and its position on the chain."""

    content: bytes
    """The keyed hash of the document. It is empty after an erasure, when a repeat can no longer be compared with it."""
    tx_id: bytes | None
    """The id of the transaction that contains the record, or None if the vault does not know it yet."""
    index: int
    """The index of the record in that transaction, or 0 if that is not known."""


class NumberedRecord(NamedTuple):
    """A record with its number, which counts the vault's records in order of arrival."""

    number: int
    record_key: bytes
    period: str
    """The month in which the call was set up."""


class RoutedRecords(NamedTuple):
    """The routes of some records, and those of their callees and Call-IDs that were not erased, by record key."""

    routes: dict[bytes, str]
    callees: dict[bytes, bytes]
    call_ids: dict[bytes, bytes]


class RecordPosition(msgspec.Struct, frozen=True, gc=False):
    """The position of a record on the chain."""

    record_key: bytes
    tx_id: bytes
    index: int


class Vault:
    """The vault of one member at one node: stores the private parts of its records, encrypted.

    Attributes:
        directory: The vault's directory.
        content_hash: Returns the 32-byte keyed hash of a document.
        content_hashes: The same for each of several.
        erasure: Erases parties and months, and applies dispute holds and the retention policy.
        erasure_check: Checks that erased data is gone.
        erasure_reports: Reports erasures to the chain.
        temporary_keys: The keys that encrypt copies of fields and routes outside the vault.
    """

    def __init__(
        self, directory: Path, secret: bytes, notify: Notify = lambda _: None, *, page_bytes: int = PAGE_BYTES
    ) -> None:
        """Open or create the vault in ``directory``, and finish erasures that a crash interrupted.

        Args:
            directory: The vault's directory.
            secret: The member's secret of 32 bytes.
            notify: Is called with a sentence before work that takes long.
            page_bytes: The page size of a new database. An existing one keeps its own.

        Raises:
            ConfigError: The secret is another member's.
            StoreLocked: Another process has the vault open.
            StoreVersion: The vault has another format.
            StoreError: A file cannot be read. If it is damaged, the error is StoreDamaged.
        """
        self.directory = directory
        self._files = VaultFiles(directory, secret, notify, page_bytes)
        self._db = self._files.db
        self._lock = self._files.lock
        self._converted_errors = self._files.converted_errors
        """Returns a context in which SQLite's errors become StoreError and its subclasses."""
        self.content_hash = self._files.names.content_hash
        self.content_hashes = self._files.names.content_hashes
        self._sealing = AESGCM(derive_key(secret, "sealed"))

        self._segments = SegmentReader(self._files)
        self._writer = SegmentWriter(self._files, self._segments)
        self._lookup = RecordLookup(self._files, self._segments)
        self.erasure_check = ErasureCheck(self._files, self._segments)
        self.erasure_reports = ErasureReports(self._files)
        self.temporary_keys = self._files.temporary_keys
        try:
            self.erasure = VaultEraser(self._files, self._segments, self._writer)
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
        the commit raises, nothing is changed. Raises as ``store`` does. A block that changes stored routes must call
        ``temporary_keys.destroy``.

        Args:
            entries: The records to store. Each replaces an older one with the same record key.
            positions: The positions of records, which may be among ``entries`` or have been stored before.
            discarded: The keys of records that will never be on the ledger. Their data is deleted.
            record_keys_by_transaction: The positions of whole transactions: the id of each new transaction with records
                of this vault, and the keys of all its records in order.
        """
        with self._lock, self._converted_errors():
            # A row names its transaction by a number in the table "tx", and not by its id.
            tx_ids = [place.tx_id for place in positions]
            tx_ids += [tx_id for tx_id, _ in record_keys_by_transaction]
            tx_numbers = self._number_transactions(tx_ids)
            position_by_key: dict[bytes, RowPosition] = {
                place.record_key: (tx_numbers[place.tx_id], place.index) for place in positions
            }
            for tx_id, keys in record_keys_by_transaction:
                consecutive_positions = zip(repeat(tx_numbers[tx_id]), count())
                position_by_key.update(zip(keys, consecutive_positions, strict=False))

            # If several entries have the same record key, the last one counts.
            entry_by_key = {entry.record_key: entry for entry in entries}
            new_entries = [
                entry if isinstance(entry, EncodedEntry) else encode_entry(entry) for entry in entry_by_key.values()
            ]
            # New records are inserted with their positions, because updating them later would double the time. That
            # leaves only the positions of earlier records in ``position_by_key``.
            new_positions = [position_by_key.pop(key, _NO_POSITION) for key in entry_by_key]

            key_index = self._files.numbers
            to_delete = key_index.find([*entry_by_key, *discarded])
            to_position = key_index.find(position_by_key)
            if entries:
                # Whatever can fail in the index is done now, because adding to it after the commit must not fail.
                key_index.prepare_to_add()
                self._files.choose_journal_mode(len(entries))

            last_number = 0
            with self._files.transaction(keeps_records=not to_delete) as db:
                # A record is replaced, and not changed: it gets a new number, so that no earlier erasure affects it.
                # The record to delete may be an old row, or in a segment.
                db.executemany(f"DELETE FROM record WHERE {_BY_NUMBER_AND_KEY}", to_delete)  # noqa: S608 - names only
                db.executemany("INSERT INTO tx (id, number) VALUES (?, ?)", tx_numbers.items())
                self._writer.delete(find_rows(db, to_delete))
                earlier_positions = {(number, key): position_by_key[key] for number, key in to_position}
                self._update(("tx_id", "tx_index"), earlier_positions)
                if new_entries:
                    last_number = self._writer.add(new_entries, new_positions)
                yield db

            if new_entries:
                key_index.add(list(entry_by_key), last_number)

    @contextmanager
    def read_connection(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection for read-only statements on tables that the agent keeps in this database."""
        with self._lock, self._converted_errors():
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
        except InvalidTag, ValueError:
            raise self._files.damage_error("an encrypted document") from None

    def find(self, record_keys: Sequence[bytes]) -> dict[bytes, VaultRow]:
        """Return the document's hash and the position on the chain of each record that the vault has, by record key."""
        with self._lock, self._converted_errors():
            return self._read_rows(self._files.numbers.find(record_keys))

    def find_by_number(self, records: Sequence[NumberedRecord]) -> dict[bytes, VaultRow]:
        """Return the same as ``find`` for records that a search has returned, but faster."""
        with self._lock, self._converted_errors():
            return self._read_rows([(record.number, record.record_key) for record in records])

    def _read_rows(self, records: Sequence[tuple[int, bytes]]) -> dict[bytes, VaultRow]:
        rows = self._lookup.locate(records)
        contents = self._lookup.document_hashes(rows)
        return {row.record_key: VaultRow(contents[row.record_key], row.tx_id, row.tx_index or 0) for row in rows}

    def routes_of(self, record_keys: Sequence[bytes]) -> dict[bytes, str]:
        """Return the routes of each record that the vault has, as in ``VaultEntry``."""
        with self._lock, self._converted_errors():
            rows = self._lookup.locate_with_routes(self._files.numbers.find(record_keys))
            return {row.record_key: row.routes for row in rows}

    def routes_and_callees(self, record_keys: Sequence[bytes]) -> tuple[dict[bytes, str], dict[bytes, bytes]]:
        """Return the result of ``routes_of``, and each callee that was not erased."""
        routed = self.routed_records(record_keys)
        return routed.routes, routed.callees

    def routes_and_values(self, record_keys: Sequence[bytes]) -> dict[bytes, tuple[str, dict[str, bytes]]]:
        """Return the routes and the remaining private fields of each record for which ``private_view`` has a result."""
        with self._lock, self._converted_errors():
            rows = self._lookup.locate_with_routes(self._files.numbers.find(record_keys))
            values = self._lookup.values_of(rows)
            return {row.record_key: (row.routes, values[row.record_key]) for row in rows if row.record_key in values}

    def values_at(self, positions: Sequence[RecordPosition]) -> list[dict[str, bytes] | None]:
        """Return the remaining private fields of the record at each position, or None if the vault lacks them.

        A duplicate has its original's key, but may be of another CDR, so the key alone does not identify a record.
        """
        with self._lock, self._converted_errors():
            rows = self._lookup.locate(self._files.numbers.find([position.record_key for position in positions]))
            values = self._lookup.values_of(rows)
        known = {
            row.record_key: RecordPosition(row.record_key, row.tx_id, row.tx_index or 0) for row in rows if row.tx_id
        }
        # Until the vault knows a record's transaction, its key has to suffice.
        return [values.get(each.record_key) if known.get(each.record_key, each) == each else None for each in positions]

    def find_complete(self, records: Sequence[tuple[int, bytes]]) -> set[bytes]:
        """Decrypt records, given by number and key; return the keys of those that have all their private fields."""
        with self._lock, self._converted_errors():
            values = self._lookup.values_of(self._lookup.locate(records))
        return {record_key for record_key, fields in values.items() if len(fields) == len(PRIVATE_FIELDS)}

    def check_piece(self, segment: int, number: int) -> CheckedPiece | None:
        """Authenticate the piece of a segment that has a record; return None if there is none."""
        with self._lock, self._converted_errors():
            return self._segments.check_piece(segment, number)

    def routed_records(self, record_keys: Sequence[bytes], positions: Sequence[RecordPosition] = ()) -> RoutedRecords:
        """Return what settlement needs of the records that the vault has. Their positions make the search faster."""
        with self._lock, self._converted_errors():
            rows = self._locate_with_routes(record_keys, positions)
            callees, call_ids = self._lookup.parties(rows, ["callee", "call_id"])
            return RoutedRecords({row.record_key: row.routes for row in rows}, callees, call_ids)

    def routes_and_parties(
        self, records: Sequence[RecordPosition]
    ) -> tuple[dict[bytes, str], dict[bytes, bytes], dict[bytes, bytes]]:
        """Return the result of ``routes_of``, and the callers and the callees that were not erased."""
        with self._lock, self._converted_errors():
            rows = self._locate_with_routes([record.record_key for record in records], records)
            callers, callees = self._lookup.parties(rows, ["caller", "callee"])
            return {row.record_key: row.routes for row in rows}, callers, callees

    def _locate_with_routes(self, record_keys: Sequence[bytes], positions: Sequence[RecordPosition]) -> list[Located]:
        rows = self._lookup.locate_with_routes(self._guess_numbers(positions)) if positions else []
        # A wrong guess finds nothing, because the key must match too. Those records are looked up in the index.
        missed_keys = set(record_keys).difference([row.record_key for row in rows])
        return rows + self._lookup.locate_with_routes(self._files.numbers.find(missed_keys))

    def _guess_numbers(self, records: Sequence[RecordPosition]) -> list[tuple[int, bytes]]:
        """Return the probable number and the key of each record."""
        # The records of a transaction usually have consecutive numbers, so the index is asked for only one of them.
        # If the record at index 3 has the number 503, that at index 7 probably has 507.
        sample_by_tx = {record.tx_id: record for record in records}
        sample_by_key = {sample.record_key: sample for sample in sample_by_tx.values()}
        first_number_by_tx: dict[bytes, int] = {}
        for number, key in self._files.numbers.find(sample_by_key):
            sample = sample_by_key[key]
            first_number_by_tx[sample.tx_id] = number - sample.index
        return [(first_number_by_tx.get(record.tx_id, 0) + record.index, record.record_key) for record in records]

    def store_routes(self, routes: Mapping[bytes, str]) -> None:
        """Replace the routes of records, by record key, durably."""
        with self._lock, self._converted_errors():
            numbered = self._files.numbers.find(list(routes))
            with self._files.transaction() as db:
                lists = store_route_lists(db, routes.values())
                values = {(number, key): lists[routes[key]] for number, key in numbered}
                self._update(("route_list", "post_dial_ms"), values)

    def private_part(self, record_key: bytes) -> PrivatePart | None:
        """Return the private part of a record; None if the record has none, or if any field of it was erased.

        Raises StoreDamaged if data is damaged or a key is missing.
        """
        view = self.private_view(record_key)
        return view.part if view is not None else None

    def private_view(self, record_key: bytes, number: int | None = None) -> PrivateView | None:
        """Return the private fields of a record, and why some were erased; None if the vault never had any of them.

        ``number`` saves the lookup in the index if a search has found the record. Raises as ``private_part`` does.
        """
        with self._lock, self._converted_errors():
            candidates = self._files.numbers.find([record_key]) if number is None else [(number, record_key)]
            rows = self._lookup.locate(candidates)
            stored = self._lookup.fields_of(rows[0]) if rows else None
            return None if stored is None else self._view_of(stored)

    def routes_and_views(self, record_keys: Sequence[bytes]) -> tuple[dict[bytes, str], dict[bytes, PrivateView]]:
        """Return the result of ``routes_of``, and each record's ``private_view`` unless that is None."""
        with self._lock, self._converted_errors():
            rows = self._lookup.locate_with_routes(self._files.numbers.find(record_keys))
            views = {key: self._view_of(stored) for key, stored in self._lookup.fields_of_each(rows).items()}
            return {row.record_key: row.routes for row in rows}, views

    def _view_of(self, stored: RecordFields) -> PrivateView:
        """Return a record's remaining fields, the erasure of each missing one, and the hashes of its commitment."""
        fields: dict[str, PrivateField] = {field.name: field for field in stored.fields}
        if len(fields) == len(PRIVATE_FIELDS):
            return PrivateView(fields, {}, leaf_hashes_of(stored.fields))

        # Fields are erased in groups, and the record has the number of the erasure for each group.
        erasure_by_number = self.erasure.erasures_by_number(stored.erasures)
        number_by_group = dict(zip(GROUPS, stored.erasures, strict=True))
        erased = {
            name: erasure_by_number.get(number_by_group[group])
            for name, group in GROUP_OF_FIELD.items()
            if name not in fields
        }

        # The hashes of erased fields cannot be computed any more, so the stored ones are used.
        leaves = stored.leaves or b""
        leaf_hashes = [leaves[start : start + HASH_BYTES] for start in range(0, len(leaves), HASH_BYTES)]
        return PrivateView(fields, erased, leaf_hashes or None)

    def records_of(self, party: str) -> list[tuple[bytes, str]]:
        """Return record key and month of every record of a caller or callee, in order of arrival."""
        return [(record.record_key, record.period) for record in self.calls_of(party)]

    def calls_of(self, party: str, months: MonthRange = ALL_MONTHS) -> list[NumberedRecord]:
        """Return the records of a caller or callee in these months, in order of arrival, without erased ones."""
        return self.calls_of_each([party], months)[party]

    def calls_of_each(self, parties: Sequence[str], months: MonthRange) -> dict[str, list[NumberedRecord]]:
        """Return the result of ``calls_of`` for each party, with one pass over the segments."""
        party_by_hash = {self.erasure.party_hash(party): party for party in parties}
        numbers = dict[str, list[int]]()
        with self._lock, self._converted_errors():
            # First the old rows: the numbers of a party's records are collected in the table "chosen".
            for party_hash, party in party_by_hash.items():
                self._files.fill_chosen_table(self._files.key_names_of(party_hash, months))
                numbers[party] = [number for (number,) in self._db.execute("SELECT number FROM chosen")]

            # Then the segments. Only those with a short hash (a mark) of one of the parties are searched.
            segments = self._segments.segments_with("parties", party_by_hash, months, may_pause=True)
            for searched, (segment, matching_hashes) in enumerate(segments.items(), 1):
                for party_hash in matching_hashes:
                    party = party_by_hash[party_hash]
                    numbers[party] += self._segments.numbers_of_party(segment, encode_party(party))
                if searched % SEARCHED_SEGMENTS == 0:
                    self._files.pause()
            return {party: self._numbered(party_numbers) for party, party_numbers in numbers.items()}

    def records_with_call_id(self, call_id: bytes) -> list[NumberedRecord] | None:
        """Return the records with this Call-ID, the last one first; very rarely, also a record with another Call-ID.

        Returns an empty list if no record has this Call-ID. Returns None if that is unknown, because records of older
        releases are not in the index.
        """
        mark = self._files.names.short_call_id_hash(call_id)
        with self._lock, self._converted_errors():
            numbers = self._files.record_numbers_by_call_id(mark)
            for segment in self._segments.segments_with("call_ids", [mark]):
                numbers += self._segments.numbers_of_call_id(segment, call_id)
            newest_first = self._numbered(numbers)[::-1]
            if not newest_first and last_unindexed_record(self._db):
                return None
            return newest_first

    def records_before(self, number: int | None, limit: int) -> list[NumberedRecord]:
        """Return the ``limit`` newest records, newest first; with ``number``, only those before that record."""
        number = number or NUMBER_MAX
        query = f"{_OLD_ROWS} WHERE number < ? ORDER BY number DESC LIMIT ?"
        with self._lock, self._converted_errors():
            old_rows = self._db.execute(query, (number, limit)).fetchall()
            oldest_first = self._merged(old_rows, rows_before(self._db, number, limit))
            return oldest_first[::-1][:limit]

    def records_after(self, number: int, limit: int) -> list[NumberedRecord]:
        """Return the ``limit`` oldest records after the one with this number, oldest first."""
        with self._lock, self._converted_errors():
            old_rows = self._db.execute(
                f"{_OLD_ROWS} WHERE number > ? ORDER BY number LIMIT ?", (number, limit)
            ).fetchall()
            return self._merged(old_rows, rows_after(self._db, number, limit))[:limit]

    def records_without_position(self, limit: int) -> list[bytes]:
        """Return at most ``limit`` record keys whose position on the chain is not stored yet, as after a crash."""
        with self._lock, self._converted_errors():
            old_rows = self._db.execute(
                "SELECT record_key FROM record WHERE tx_id IS NULL LIMIT ?", (limit,)
            ).fetchall()
            keys = [key for (key,) in old_rows]
            keys += [row.record_key for row in rows_without_position(self._db, limit - len(old_rows))]
            return keys

    def freeze(self) -> AbstractContextManager[Callable[[], None]]:
        """Keep the database file unchanged for a backup, see ``ledgerd.records.vault.vault_files.freeze``."""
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
        self._segments.forget()

    def _number_transactions(self, tx_ids: Sequence[bytes]) -> dict[bytes, int]:
        """Return an unused number of the table ``tx`` for each id."""
        if not tx_ids:
            return {}
        (last_number,) = self._db.execute("SELECT coalesce(max(number), 0) FROM tx").fetchone()
        distinct_ids = dict.fromkeys(tx_ids)
        return {tx_id: number for number, tx_id in enumerate(distinct_ids, last_number + 1)}

    def _numbered(self, numbers: list[int]) -> list[NumberedRecord]:
        """Return the records with these numbers, in order of arrival. Numbers without a record are left out."""
        query = f"{_OLD_ROWS} WHERE number IN (SELECT value FROM json_each(?))"  # noqa: S608 - names only
        # The text of a list of integers is also a JSON array.
        old_rows = self._db.execute(query, (str(numbers),)).fetchall()
        return self._merged(old_rows, read_rows(self._db, numbers))

    def _merged(self, old_rows: list[tuple[int, bytes, str]], rows: list[RecordRow]) -> list[NumberedRecord]:
        """Return old rows and records in segments together, in order of arrival."""
        segments = {row.segment for row in rows}
        periods = {segment: self._segments.segment(segment).period for segment in segments}
        new = [(row.number, row.record_key, periods[row.segment]) for row in rows]
        return sorted(map(NumberedRecord._make, old_rows + new))

    def _update(self, columns: tuple[str, str], values: Mapping[tuple[int, bytes], tuple[Any, Any]]) -> None:
        """Change two columns of records, given by number and record key, in an open transaction."""
        rows = find_rows(self._db, values)
        changed_rows = []
        for row in rows:
            changes = dict(zip(columns, values[row.number, row.record_key], strict=True))
            changed_rows.append(row._replace(**changes))
        write_rows(self._db, changed_rows)

        # The records that are in no segment may be old rows.
        if len(rows) < len(values):
            update = f"UPDATE record SET {columns[0]} = ?, {columns[1]} = ? WHERE {_BY_NUMBER_AND_KEY}"  # noqa: S608 - names only
            self._db.executemany(
                update, [(*new_values, *number_and_key) for number_and_key, new_values in values.items()]
            )
