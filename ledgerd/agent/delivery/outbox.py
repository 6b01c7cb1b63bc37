"""The outbox: signed transactions, on disk until they are final.

It has two tables in the vault's database, so that private parts, records, transactions and the position in the
spool are written in one commit::

    outbox      each signed transaction, until it is final
    progress    the position up to which each spool was processed, written in the same commit as the results

After a crash, a commit is there completely or not at all: there is no record without a transaction, and none is signed
twice.

All methods block. Several threads may use them at the same time.

Source: docs/connect/agent.md, "What delivery promises".
"""

import sqlite3
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgspec

from ledger.cdr import LinkedRecord, read_records, talk_ms
from ledger.codec import decode, encode
from ledger.crypto import PrivateKey
from ledger.emergency_priority import URGENT_RECORDS_MAX, is_urgent_record, may_be_urgent
from ledger.genesis import Parameters
from ledger.state.block_eligibility import member_limits_in_block
from ledger.state.erasures import ErasureNote
from ledger.transaction import (
    ITEMS_MAX,
    LIFETIME_MS_MAX,
    TRANSACTION_BYTES_MAX,
    Transaction,
    make_transaction,
    tx_id_of,
)
from ledgerd.agent.building.build_results import content_hash_input
from ledgerd.base.runtime.spool_files import SpoolPosition
from ledgerd.cdr.joining import has_several_documents
from ledgerd.cdr.platforms.amended_rows import is_amended
from ledgerd.cdr.platforms.base import Adapter, DocumentKind
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter
from ledgerd.records.partners.account_tags import account_tag
from ledgerd.records.partners.call_routes import RoutingSlip, decode_routes, encode_slip
from ledgerd.records.sensitive_calls import is_reduced
from ledgerd.records.vault import void_transactions
from ledgerd.records.vault.erasure_reports import ErasureTransaction, sign_erasures
from ledgerd.records.vault.vault import AnyEntry, RecordPosition, Vault

ENVELOPE_BYTES: Final = 512
"""The space in a transaction for envelope, signature and array headers."""
ITEM_HEAD_BYTES: Final = 5
LIFETIME_MS: Final = LIFETIME_MS_MAX // 2
"""How long a transaction is valid: longer than a usual outage of the producers, but short enough to notice problems."""
KEY_BYTES: Final = 16
NO_DOCUMENT: Final = 0
"""The kind of a record that was submitted as such, and so cannot be built again."""
ACKNOWLEDGED: Final = 0x80
"""The bit in a stored kind that stands for ``SignableRecord.is_acknowledged``."""

_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS outbox (
        number INTEGER PRIMARY KEY AUTOINCREMENT,   -- the order they were signed in; never used again
        tx_id BLOB NOT NULL UNIQUE,
        raw BLOB NOT NULL,
        created_ms INTEGER NOT NULL,
        expires_ms INTEGER NOT NULL,
        taken_ms INTEGER NOT NULL,                  -- when the oldest of its documents came in
        records INTEGER NOT NULL,
        keys BLOB NOT NULL,                         -- record keys, 16 bytes each, in the order of the items
        kinds BLOB NOT NULL                         -- what their documents were, a byte each
    )""",
    """CREATE TABLE IF NOT EXISTS progress (
        spool BLOB PRIMARY KEY, segment INTEGER NOT NULL, offset INTEGER NOT NULL, sequence INTEGER NOT NULL
    )""",
    void_transactions.SCHEMA,
)


class SignableRecord(msgspec.Struct, frozen=True, gc=False):
    """A record ready to be signed, with the kind and the time of arrival of its document."""

    data: bytes
    """The record's canonical encoding."""
    record_key: bytes
    kind: int
    """The type of the record's document, see ``ledgerd.cdr.platforms.base.DocumentKind``."""
    taken_ms: int
    """The time at which the record's document arrived."""
    is_acknowledged: bool = False
    """Whether its sender was told its position, which must lead to the record even after it is signed again."""


@dataclass(frozen=True, slots=True)
class SignedTransaction:
    """A signed transaction of records, with the details that the outbox stores of them."""

    tx_id: bytes
    raw: bytes
    created_ms: int
    expires_ms: int
    taken_ms: int
    """The time at which the oldest of the records' documents arrived."""
    keys: tuple[bytes, ...]
    """The record keys, in order."""
    kinds: bytes
    """For each record, the kind of its document and the bit ``ACKNOWLEDGED``, in a byte."""


class OutboxEntry(NamedTuple):
    """The size and state of a transaction in the outbox, without its content."""

    number: int
    tx_id: bytes
    created_ms: int
    expires_ms: int
    taken_ms: int
    records: int
    size: int
    is_urgent: bool = False
    """The transaction is submitted before the others, see ``ledger.emergency_priority``."""


class Signer:
    """Packs records into signed transactions of a member.

    Attributes:
        key_id: id of the signing key.
    """

    def __init__(self, key: PrivateKey, *, member_id: str, chain_id: bytes, parameters: Parameters) -> None:
        self.member_id = member_id
        self.key_id = key.key_id
        self._key = key
        self._chain_id = chain_id
        self.set_parameters(parameters)

    def set_parameters(self, parameters: Parameters) -> None:
        """Set the chain's parameters, which limit the size of a member's transactions."""
        records_max, bytes_max = member_limits_in_block(parameters)
        # A transaction above the member's share of a block would never get into one.
        self._items_max = max(min(ITEMS_MAX, records_max), 1)
        self._bytes_max = min(TRANSACTION_BYTES_MAX, bytes_max) - ENVELOPE_BYTES

    def pack(
        self, items: Sequence[SignableRecord], *, now_ms: int, items_max: int = ITEMS_MAX
    ) -> list[SignedTransaction]:
        """Sign records in order in as few transactions as possible, with at most ``items_max`` records in each.

        Emergency calls get transactions of their own, before all others.
        """
        most = min(self._items_max, items_max)
        urgent = [item for item in items if is_urgent_record(item.data)]
        if not urgent:
            return self._pack(items, most, now_ms)
        others = [item for item in items if not is_urgent_record(item.data)]
        return self._pack(urgent, min(most, URGENT_RECORDS_MAX), now_ms) + self._pack(others, most, now_ms)

    def _pack(self, items: Sequence[SignableRecord], most: int, now_ms: int) -> list[SignedTransaction]:
        groups: list[list[SignableRecord]] = []
        room = 0
        for item in items:
            size = len(item.data) + ITEM_HEAD_BYTES
            if not groups or len(groups[-1]) >= most or size > room:
                groups.append([])
                room = self._bytes_max
            groups[-1].append(item)
            room -= size
        return [self._sign(group, now_ms) for group in groups]

    def sign_erasures(self, parts: list[ErasureNote], now_ms: int) -> ErasureTransaction:
        """Return a signed transaction that reports erasures."""
        return sign_erasures(parts, key=self._key, member_id=self.member_id, chain_id=self._chain_id, now_ms=now_ms)

    def _sign(self, items: list[SignableRecord], now_ms: int) -> SignedTransaction:
        expires_ms = now_ms + LIFETIME_MS
        transaction = make_transaction(
            [item.data for item in items],
            key=self._key,
            member_id=self.member_id,
            chain_id=self._chain_id,
            created_ms=now_ms,
            expires_ms=expires_ms,
        )
        return SignedTransaction(
            tx_id=tx_id_of(transaction.envelope),
            raw=encode(transaction),
            created_ms=now_ms,
            expires_ms=expires_ms,
            taken_ms=min(item.taken_ms for item in items),
            keys=tuple(item.record_key for item in items),
            kinds=bytes(item.kind | ACKNOWLEDGED if item.is_acknowledged else item.kind for item in items),
        )


class Outbox:
    """The transactions of one agent that are not final, in its vault's database.

    Attributes:
        records: number of records in the outbox.
        vault: the vault in whose database the outbox is.
        moving: is held from reading a record's position until it has another, because two threads sign records again.
    """

    def __init__(self, vault: Vault) -> None:
        """Create the tables if they are missing. Raises StoreError."""
        self.vault = vault
        self.records: int = 0
        self.moving = threading.Lock()
        self._counting = threading.Lock()
        with vault.transaction() as db:
            for statement in _SCHEMA:
                db.execute(statement)
        with vault.read_connection() as db:
            (self.records,) = db.execute("SELECT coalesce(sum(records), 0) FROM outbox").fetchone()

    def put(
        self,
        entries: Sequence[AnyEntry],
        outgoing: Sequence[SignedTransaction],
        *,
        spool: bytes = b"",
        position: SpoolPosition | None = None,
        also: Callable[[sqlite3.Connection], None] | None = None,
    ) -> None:
        """Store records and their transactions in one durable commit, or none of them.

        spool: the id of the spool. position: the position up to which the spool is now processed; None if that has not
        changed. also: a function that writes more in the same commit. Raises StoreFull or another StoreError.
        """
        with self.vault.transaction(entries, record_keys_by_transaction=_keys_by_transaction(outgoing)) as db:
            _insert(db, outgoing)
            if position is not None:
                db.execute("INSERT OR REPLACE INTO progress VALUES (?, ?, ?, ?)", (spool, *position))
            if also is not None:
                also(db)
        self._add_to_count(_count_records(outgoing))

    def take_over(
        self,
        signed: Sequence[SignedTransaction],
        positions: Sequence[RecordPosition],
        also: Callable[[sqlite3.Connection], object],
    ) -> None:
        """Add transactions whose records the vault has already, in one commit. Only ``positions`` are changed."""
        by_id = {transaction.tx_id: transaction for transaction in signed}
        kept = {entry.tx_id for entry in self.find(list(by_id))}
        new = [transaction for tx_id, transaction in by_id.items() if tx_id not in kept]
        with self.vault.transaction(positions=positions) as db:
            _insert(db, new)
            also(db)
        self._add_to_count(_count_records(new))

    def position(self, spool: bytes) -> SpoolPosition | None:
        """Return the position up to which a spool was processed, None if it never was."""
        with self.vault.read_connection() as db:
            query = "SELECT segment, offset, sequence FROM progress WHERE spool = ?"
            row = db.execute(query, (spool,)).fetchone()
        return SpoolPosition(*row) if row else None

    def is_behind(self, spool: bytes, cursor: SpoolPosition) -> bool:
        """Return whether results of documents before a spool's cursor are missing, because the vault was replaced."""
        if (position := self.position(spool)) is not None:
            return position.sequence < cursor.sequence
        # If there is a position under another id, only the spool's id was lost.
        with self.vault.read_connection() as db:
            return cursor.sequence > 1 and db.execute("SELECT 1 FROM progress").fetchone() is None

    def load(self, after: int, limit: int) -> list[OutboxEntry]:
        """Return at most ``limit`` transactions with numbers above ``after``, in order."""
        with self.vault.read_connection() as db:
            rows = db.execute(_SENT + "WHERE number > ? ORDER BY number LIMIT ?", (URGENT_RECORDS_MAX, after, limit))
            return [_to_entry(row) for row in rows]

    def find(self, tx_ids: Sequence[bytes]) -> list[OutboxEntry]:
        """Return those of the given transactions that are still in the outbox."""
        with self.vault.read_connection() as db:
            query = _SENT + "WHERE tx_id = ?"
            rows = [db.execute(query, (URGENT_RECORDS_MAX, tx_id)).fetchone() for tx_id in tx_ids]
        return [_to_entry(row) for row in rows if row is not None]

    def signed_bytes(self, numbers: Sequence[int]) -> list[bytes]:
        """Return the signed bytes of transactions. All of them must exist."""
        with self.vault.read_connection() as db:
            query = "SELECT raw FROM outbox WHERE number = ?"
            return [db.execute(query, (number,)).fetchone()[0] for number in numbers]

    def find_signed(self, tx_id: bytes) -> bytes | None:
        """Return the signed bytes of a transaction; None if it is not in the outbox."""
        with self.vault.read_connection() as db:
            row = db.execute("SELECT raw FROM outbox WHERE tx_id = ?", (tx_id,)).fetchone()
        return None if row is None else bytes(row[0])

    def signed_after(self, after: int, limit: int) -> list[tuple[int, bytes]]:
        """Return the number and the signed bytes of at most ``limit`` transactions with numbers above ``after``."""
        with self.vault.read_connection() as db:
            query = "SELECT number, raw FROM outbox WHERE number > ? ORDER BY number LIMIT ?"
            return db.execute(query, (after, limit)).fetchall()

    def records_of(self, number: int) -> list[SignableRecord]:
        """Return the records of a transaction, by its number, each with its key, kind and time of arrival."""
        with self.vault.read_connection() as db:
            query = "SELECT raw, keys, kinds, taken_ms FROM outbox WHERE number = ?"
            raw, keys, kinds, taken_ms = db.execute(query, (number,)).fetchone()
        datas = decode(raw, Transaction).items
        starts = range(0, len(keys), KEY_BYTES)
        return [
            SignableRecord(
                data, keys[start : start + KEY_BYTES], kind & ~ACKNOWLEDGED, taken_ms, bool(kind & ACKNOWLEDGED)
            )
            for data, start, kind in zip(datas, starts, kinds, strict=True)
        ]

    def delete_final(
        self, sent: Sequence[OutboxEntry], count: Callable[[], None], void: Sequence[OutboxEntry] = ()
    ) -> None:
        """Delete final transactions, durably.

        count: a function that adds the records to the caller's count of final ones. It is called before they are
        subtracted from ``records``, so that no record is missing in both counts.
        void: those that have only duplicates.
        """
        raws = self.signed_bytes([row.number for row in void]) if void else []
        setups_ms = [[record.setup_ms for record in read_records(decode(raw, Transaction).items)] for raw in raws]
        with self.moving, self.vault.transaction() as db:
            for row, times_ms in zip(void, setups_ms, strict=True):
                void_transactions.save_setup_times(db, row.tx_id, times_ms)
            db.executemany("DELETE FROM outbox WHERE number = ?", [(row.number,) for row in sent])
        count()
        self._add_to_count(-sum(row.records for row in sent))

    def replace(
        self,
        sent: OutboxEntry,
        outgoing: Sequence[SignedTransaction],
        gone: Sequence[bytes] = (),
        also: Callable[[sqlite3.Connection], None] | None = None,
    ) -> None:
        """Delete a transaction that can no longer get into a block, and store ``outgoing`` in its place, durably.

        gone: keys of rejected records. also: a function that writes more in the same commit.
        """
        with self.vault.transaction(discarded=gone, record_keys_by_transaction=_keys_by_transaction(outgoing)) as db:
            db.execute("DELETE FROM outbox WHERE number = ?", (sent.number,))
            _insert(db, outgoing)
            if also is not None:
                also(db)
        self._add_to_count(_count_records(outgoing) - sent.records)

    def _add_to_count(self, records: int) -> None:
        """Add to the record count after a commit; several threads may do so."""
        with self._counting:
            self.records += records


_SENT: Final = """SELECT number, tx_id, created_ms, expires_ms, taken_ms, records, length(raw),
    CASE WHEN records <= ? THEN raw ELSE x'' END FROM outbox """


def _to_entry(row: Sequence[Any]) -> OutboxEntry:
    *known, raw = row
    return OutboxEntry(*known)._replace(is_urgent=may_be_urgent(raw))


def _count_records(outgoing: Sequence[SignedTransaction]) -> int:
    return sum(len(transaction.keys) for transaction in outgoing)


def _keys_by_transaction(outgoing: Sequence[SignedTransaction]) -> list[tuple[bytes, Sequence[bytes]]]:
    return [(transaction.tx_id, transaction.keys) for transaction in outgoing]


def _insert(db: sqlite3.Connection, outgoing: Sequence[SignedTransaction]) -> None:
    db.executemany(
        """INSERT INTO outbox (tx_id, raw, created_ms, expires_ms, taken_ms, records, keys, kinds)
        VALUES (?, ?, ?, ?, ?, ?, ?, ?)""",
        [
            (t.tx_id, t.raw, t.created_ms, t.expires_ms, t.taken_ms, len(t.keys), b"".join(t.keys), t.kinds)
            for t in outgoing
        ],
    )


class OriginalDocuments:
    """Finds the original documents of the records in one vault."""

    def __init__(self, vault: Vault, adapters: Mapping[str, Adapter]) -> None:
        """adapters: each adapter by its name."""
        self._vault = vault
        self._mappings = [adapter for adapter in adapters.values() if isinstance(adapter, MappedAdapter)]

    def slip_of(self, item: SignableRecord) -> bytes:
        """Return a routing slip with the route that a record is stored with; empty if it has none."""
        routes = decode_routes(self._vault.routes_of([item.record_key]).get(item.record_key, ""))
        if not routes:
            return b""
        (record,) = read_records([item.data])
        partners = tuple(route.partner for route in routes)
        link = record.link if isinstance(record, LinkedRecord) else b""
        account = next((route.partner for route in routes if link.startswith(account_tag(route.partner))), "")
        is_further_side = record.energy is None
        seconds = -(-talk_ms(record) // 1000)
        return encode_slip(
            RoutingSlip(routes, record.setup_ms, seconds, partners, account=account, is_further_side=is_further_side)
        )

    def find(self, item: SignableRecord) -> tuple[bytes, bool]:
        """Return the original document of a record, and whether the record can be rebuilt from it.

        The document is empty if it was erased.
        """
        private = self._vault.private_part(item.record_key)
        raw = next((field.value for field in private.fields if field.name == "raw"), b"") if private else b""
        if not raw or item.kind == NO_DOCUMENT or has_several_documents(raw):
            return raw, False
        if item.kind != DocumentKind.MAPPED or is_reduced(raw) or is_amended(raw):
            return raw, True
        row = raw.decode("utf-8", "replace")
        content = self._vault.find([item.record_key])[item.record_key].content
        for adapter in self._mappings:
            if self._vault.content_hash(content_hash_input(adapter.name, row).encode()) == content:
                return adapter.document_of(raw), True
        return raw, False
