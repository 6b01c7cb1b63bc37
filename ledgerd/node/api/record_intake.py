"""Stores submitted records exactly once, also if the node crashes or a sender repeats a request.

There are three steps: the private fields are written to the vault; the node signs the records and stores them for the
ledger; the vault gets each record's position, and the transaction for ``record_follower``. Only then is the request
confirmed. After a crash between the first two steps, the sender repeats the request, and the vault's row is replaced.
After a crash between the last two, ``add_missing_positions`` adds the positions at the next start.
Small requests take these steps together, see ``request_groups``.

Source: docs/develop/api.md, "Submit records".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from typing import Final, NamedTuple, Protocol, TypeVar

from ledger.cdr import CallRecord, LinkedRecord, StreamRecord, read_records
from ledger.codec import decode
from ledger.commitment import PrivatePart
from ledger.emergency_priority import are_all_emergency
from ledger.errors import (
    AllowanceExceeded,
    EncodingError,
    InvalidTransaction,
    LedgerError,
    StoreDamaged,
    StoreFull,
    UnusableTransaction,
)
from ledger.state.validation import record_keys
from ledger.storage.durable_files import DISK_FULL_HINT
from ledger.storage.leveldb import RESERVE_BYTES
from ledger.transaction import Transaction
from ledgerd.base.http.errors import ContentConflict, Overloaded, TransactionRefused
from ledgerd.base.runtime.disk_usage import free_bytes
from ledgerd.intake.vault.packed_transactions import PackedTransaction, add_packed
from ledgerd.intake.vault.private_parts import PrivateView
from ledgerd.intake.vault.vault import RecordPosition, Vault, VaultEntry, VaultRow
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.request_groups import RequestGroups
from ledgerd.node.api.views import find_transaction
from ledgerd.node.core.record_packer import RecordRef

T = TypeVar("T")
RECORDS_WAITING_MAX: Final = 20_000
"""Maximum number of records that are being stored at the same time: about 100 MB with their raw documents."""
COMMIT_RECORDS_MAX: Final = 5_000
"""Maximum number of records in one commit of the vault. Large commits save waits for the disk, but delay others."""
NOT_SETTLED: Final = "this call will not be settled, because its record names no partner: send CDRs to an agent instead"
RECONCILE_MAX: Final = 1_000_000
"""Maximum number of records whose missing position on the ledger is searched for when the node starts."""


@dataclass(frozen=True, slots=True)
class IncomingRecord:
    """A record that passed all checks and is to be stored."""

    record: CallRecord
    item: bytes
    """The record's canonical encoding."""
    record_key: bytes
    content: bytes
    """Keyed hash of the submitted document, by which a repeated submission is told from a contradicting one."""
    private: PrivatePart | None
    warnings: tuple[str, ...] = ()
    """One sentence for each value that was left out of the record."""
    refusal: LedgerError | None = None
    """Why the record is too late for any new block, else None. Ignored if the record is already on the ledger."""
    after_conflict: Callable[[bytes], IncomingRecord | None] | None = None
    """Gets the document of an earlier record with the same key and other content. If that was a failed attempt at this
    call, returns the record to store instead."""
    cdr: bytes = b""
    """The CDR that the record was built from; empty if a record was submitted."""
    routes: str = ""
    """As in ``VaultEntry``."""


@dataclass(frozen=True, slots=True)
class StoredRecordResult:
    """The result for a record that is stored on disk, now or before."""

    record_key: bytes
    tx_id: bytes
    """Empty if a carrier's service has stored the CDR, but it has no record on this chain yet."""
    index: int
    is_new: bool
    """False if the record had already been stored."""
    warnings: tuple[str, ...] = ()


Outcome = StoredRecordResult | LedgerError
"""The result of submitting one record."""


class RecordStore(Protocol):
    """Stores checked records."""

    async def store(self, incoming: Sequence[IncomingRecord]) -> list[Outcome]:
        """Store records durably; return the result of each, in order."""


class _Write(NamedTuple):
    entries: list[VaultEntry]
    places: list[RecordPosition]
    transactions: Sequence[tuple[PackedTransaction, bytes]]
    done: asyncio.Future[None]


class VaultWriter:
    """Writes to the vault in a thread, and combines the writes of several requests in one commit."""

    def __init__(self, vault: Vault) -> None:
        self.vault = vault
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="vault")
        self._pending: list[_Write] = []
        self._task: asyncio.Task[None] | None = None

    async def run(self, work: Callable[[Vault], T]) -> T:
        """Return ``work(vault)``, called in the writer's thread."""
        return await asyncio.get_running_loop().run_in_executor(self._executor, work, self.vault)

    async def find(self, keys: Sequence[bytes]) -> dict[bytes, VaultRow]:
        """Return the vault's rows for these record keys."""
        return await self.run(lambda vault: vault.find(keys))

    async def private_view(self, record_key: bytes) -> PrivateView | None:
        """Return the private fields of a record, or None."""
        return await self.run(lambda vault: vault.private_view(record_key))

    async def records_without_position(self) -> list[bytes]:
        """Return the keys of records whose position on the ledger is missing."""
        return await self.run(lambda vault: vault.records_without_position(RECONCILE_MAX))

    async def store(
        self,
        entries: list[VaultEntry],
        places: list[RecordPosition],
        transactions: Sequence[tuple[PackedTransaction, bytes]] = (),
    ) -> None:
        """Write records, their positions and their transactions to the vault, together with those of other requests."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._pending.append(_Write(entries, places, transactions, future))
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._write_pending())
        await future

    async def close(self) -> None:
        """Finish all writes, and stop the thread."""
        if self._task is not None:
            await self._task
        await asyncio.to_thread(self._executor.shutdown)

    async def _write_pending(self) -> None:
        while self._pending:
            group = self._take_next_commit()
            failure: BaseException | None = None
            try:
                await self.run(partial(_commit, group))
            except BaseException as error:  # noqa: BLE001 - raised in all waiting requests
                failure = error
            for write in group:
                if write.done.done():
                    continue
                if failure is None:
                    write.done.set_result(None)
                else:
                    write.done.set_exception(failure)

    def _take_next_commit(self) -> list[_Write]:
        """Remove and return the writes for the next commit, from at least one request."""
        count = size = 0
        for write in self._pending:
            size += len(write.entries) + len(write.places)
            if count and size > COMMIT_RECORDS_MAX:
                break
            count += 1
        group = self._pending[:count]
        self._pending = self._pending[count:]
        return group


def _commit(group: list[_Write], vault: Vault) -> None:
    entries = [entry for write in group for entry in write.entries]
    places = [place for write in group for place in write.places]
    transactions = {packed: raw for write in group for packed, raw in write.transactions}
    with vault.transaction(entries, places) as db:
        add_packed(db, list(transactions.items()))


class RecordIntake:
    """Accepts submitted records and stores each exactly once, even if several requests contain it.

    Attributes:
        unfinal: the transactions that the vault keeps until they are final, by their IDs.
    """

    def __init__(self, node: Backend, writer: VaultWriter) -> None:
        self.unfinal: dict[bytes, PackedTransaction] = {}
        # The requests that share a transaction ask for it one after the other.
        self._read_packed = lru_cache(maxsize=1)(partial(_read_packed, node))
        self._node = node
        self._writer = writer
        self._in_flight: dict[bytes, asyncio.Future[None]] = {}
        self._waiting = 0
        self._groups = RequestGroups(self._store_now)

    async def store(self, incoming: Sequence[IncomingRecord]) -> list[Outcome]:
        """Store records durably; return the result of each, in order.

        Raises Overloaded or StoreError. After such an error, none of the new records counts as stored.
        """
        is_full = self._waiting + len(incoming) > RECORDS_WAITING_MAX or self._node.engine.pool.is_full
        if is_full and not are_all_emergency([record.record for record in incoming]):
            raise Overloaded(
                "the node cannot accept more records at the moment", hint="Keep the records and retry later"
            )
        self._waiting += len(incoming)
        try:
            outcomes = await self._store_with_others(incoming)
            others = await self._records_after_failed_attempts(incoming, outcomes)
            for i, outcome in zip(others, await self._store_now(list(others.values())), strict=True):
                outcomes[i] = outcome
        finally:
            self._waiting -= len(incoming)
        return outcomes

    async def close(self) -> None:
        """Stop storing the records of senders that have disconnected. Call it after the last request."""
        await self._groups.close()

    async def _store_with_others(self, incoming: Sequence[IncomingRecord]) -> list[Outcome]:
        """Store the records of a request together with those of other requests, unless one is of an emergency call."""
        if any(are_all_emergency([record.record]) for record in incoming):
            return await self._store_now(incoming)
        try:
            return await self._groups.submit(incoming)
        except StoreDamaged:
            # The damaged record may be one that another request repeats.
            return await self._store_now(incoming)

    async def _store_now(self, incoming: Sequence[IncomingRecord]) -> list[Outcome]:
        outcomes: list[Outcome | None] = [None] * len(incoming)
        todo = list(range(len(incoming)))
        while todo:
            todo = await self._store_unless_in_flight(incoming, todo, outcomes)
        return [outcome for outcome in outcomes if outcome is not None]

    async def _records_after_failed_attempts(
        self, incoming: Sequence[IncomingRecord], outcomes: Sequence[Outcome]
    ) -> dict[int, IncomingRecord]:
        """Return the records to store for answered calls that conflict with a failed attempt, by index."""
        others = {}
        for i, (record, outcome) in enumerate(zip(incoming, outcomes, strict=True)):
            if isinstance(outcome, ContentConflict) and record.after_conflict is not None:
                view = await self._writer.private_view(record.record_key)
                raw = view.fields.get("raw") if view is not None else None
                if raw is not None and (other := record.after_conflict(raw.value)) is not None:
                    others[i] = other
        return others

    async def add_missing_positions(self) -> int:
        """Add positions on the ledger that are missing after a crash; return how many were found.

        Must be called before the first request, while the transactions from before the crash are still pending.
        """
        missing = set(await self._writer.records_without_position())
        if not missing:
            return 0
        places: list[RecordPosition] = []
        for tx in self._node.engine.pool:
            raw = self._node.store.body(tx.tx_id)
            if raw is None or tx.payload is not None or tx.envelope.member_id != self._node.member_id:
                continue
            records = read_records(decode(raw, Transaction).items)
            keys = record_keys(tx.envelope.member_id, records)
            places += [RecordPosition(key, tx.tx_id, index) for index, key in enumerate(keys) if key in missing]
        await self._store_positions(places)
        return len(places)

    async def _store_positions(self, places: list[RecordPosition]) -> None:
        transactions = [self._read_packed(tx_id) for tx_id in {place.tx_id for place in places}]
        await self._writer.store([], places, transactions)
        self.unfinal.update({packed.tx_id: packed for packed, _ in transactions})

    @asynccontextmanager
    async def claiming(self, keys: Collection[bytes]) -> AsyncIterator[None]:
        """Wait until nobody else is storing these records, and keep others from it while the context is open."""
        while others := {self._in_flight[key] for key in keys if key in self._in_flight}:
            await asyncio.wait(others)
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._in_flight.update(dict.fromkeys(keys, done))
        try:
            yield
        finally:
            for key in keys:
                del self._in_flight[key]
            done.set_result(None)

    async def _store_unless_in_flight(
        self, incoming: Sequence[IncomingRecord], todo: list[int], outcomes: list[Outcome | None]
    ) -> list[int]:
        """Store the records that no other request is storing at the moment, then wait until other requests are done.

        todo: indexes in ``incoming`` of the records to store. Returns the indexes of the records that another request
        was storing: ``outcomes`` has no result for them yet.
        """
        mine: dict[bytes, list[int]] = {}
        theirs: list[int] = []
        for i in todo:
            key = incoming[i].record_key
            if key in self._in_flight:
                theirs.append(i)
            else:
                mine.setdefault(key, []).append(i)
        waited = [self._in_flight[incoming[i].record_key] for i in theirs]
        async with self.claiming(mine):
            await self._store_exclusively(incoming, mine, outcomes)
        if waited:
            await asyncio.wait(set(waited))
        return theirs

    async def _store_exclusively(
        self, incoming: Sequence[IncomingRecord], groups: dict[bytes, list[int]], outcomes: list[Outcome | None]
    ) -> None:
        """Store records that no other request may store meanwhile, because their keys are in ``_in_flight``.

        groups: indexes in ``incoming`` by record key. Several records have the same key if they are of the same leg.
        """
        rows = await self._writer.find(list(groups))
        new: list[int] = []
        for key, members in groups.items():
            row = rows.get(key)
            if row is not None and row.tx_id is not None and self._is_in_block_or_pending(row.tx_id):
                for i in members:
                    outcomes[i] = outcome_of_repeat(incoming[i], row.content, row.tx_id, row.index)
                continue
            late = {i: refusal for i in members if (refusal := incoming[i].refusal) is not None}
            for i, refusal in late.items():
                outcomes[i] = refusal
            groups[key] = [i for i in members if i not in late]
            new += groups[key][:1]
        if not new:
            return
        self._check_disk_space()
        await self._writer.store([_vault_entry(incoming[i]) for i in new], [])
        refs = await self._submit([incoming[i].item for i in new])
        places = [
            RecordPosition(incoming[i].record_key, ref.tx_id, ref.index) for i, ref in zip(new, refs, strict=True)
        ]
        await self._store_positions(places)
        has_agreement = self._has_agreement()
        for first, place in zip(new, places, strict=True):
            record = incoming[first]
            if has_agreement and record.record.answer_ms and not isinstance(record.record, LinkedRecord | StreamRecord):
                record = replace(record, warnings=(*record.warnings, NOT_SETTLED))
                self._node.counters.unsettled_records += 1
            self._node.counters.count_flags(record.record)
            outcomes[first] = StoredRecordResult(
                record.record_key, place.tx_id, place.index, is_new=True, warnings=record.warnings
            )
            for i in groups[record.record_key][1:]:
                outcomes[i] = outcome_of_repeat(incoming[i], record.content, place.tx_id, place.index)

    def _has_agreement(self) -> bool:
        """Return whether this node's member has an agreement in force."""
        agreements = self._node.engine.head.chain.state.entries_of("agreement")
        return any(self._node.member_id in pair and entry.last_day is None for pair, entry in agreements.items())

    def _check_disk_space(self) -> None:
        """Raise StoreFull before anything is written if the disk is so full that the ledger would refuse the records.

        Otherwise the vault would fill up the space that the ledger reserves for deleting old data.
        """
        directory = self._writer.vault.directory
        free = free_bytes(directory)
        if free < RESERVE_BYTES:
            expected = f"at least {RESERVE_BYTES} bytes free"
            raise StoreFull(
                "not enough disk space", where=str(directory), expected=expected, actual=free, hint=DISK_FULL_HINT
            )

    async def _submit(self, items: list[bytes]) -> Sequence[RecordRef]:
        """Have the node sign and store records.

        Raises AllowanceExceeded, and TransactionRefused if the transaction is refused for another reason, such as a
        revoked key.
        """
        try:
            return await self._node.submit_records(items)
        except AllowanceExceeded:
            raise
        except (EncodingError, InvalidTransaction, UnusableTransaction) as error:
            raise TransactionRefused(
                f"the node's own transaction was rejected: {error.sentence()}",
                where="submit_key",
                hint="Keep the records, check that the submit key still belongs to the member, and retry",
            ) from error

    def _is_in_block_or_pending(self, tx_id: bytes) -> bool:
        """Return whether a transaction is in a block, or may still get into one.

        If not, its records must be submitted again.
        """
        promise = self._node.transaction_status(tx_id)
        return promise is not None and promise.state != "expired"


def _read_packed(node: Backend, tx_id: bytes) -> tuple[PackedTransaction, bytes]:
    raw, transaction = find_transaction(node, tx_id)
    return PackedTransaction(tx_id, transaction.envelope.created_ms, transaction.envelope.expires_ms), raw


def _vault_entry(incoming: IncomingRecord) -> VaultEntry:
    return VaultEntry(
        incoming.record_key, incoming.record.setup_ms, incoming.content, incoming.private, incoming.routes
    )


def outcome_of_repeat(incoming: IncomingRecord, content: bytes, tx_id: bytes, index: int) -> Outcome:
    """Return the result for a record whose call and leg are already on the ledger.

    The result is an error if the earlier record had other content.

    content: keyed hash of the earlier document; empty if the document was erased.
    """
    if content in {incoming.content, b""}:
        return StoredRecordResult(incoming.record_key, tx_id, index, is_new=False)
    return ContentConflict(
        "a record of this call and leg was already submitted with different content",
        where="record_key",
        actual=incoming.record_key,
        hint=f"The existing record is at /v1/records/{tx_id.hex()}/{index}",
    )
