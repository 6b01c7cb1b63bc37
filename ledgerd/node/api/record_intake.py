"""Stores submitted records exactly once, also if the node crashes or a sender repeats a request.

A record is stored in two places: its private fields in the vault, and the record itself, signed, in the ledger's store.
Its *record key* identifies the member's call and leg. Its *position* is the id of its transaction and its index there.

No commit can span both stores, so ``_store_exclusively`` takes three steps:

1. The private fields are written to the vault, still without a position.
2. The node signs the records and stores them for the ledger.
3. The vault gets each record's position, and the transaction for ``record_follower``.

Only then is the request confirmed. In this order, the ledger never has a record whose private fields were not stored.
After a crash between the first two steps, the sender repeats the request, and the vault's row is replaced. After a
crash between the last two, ``add_missing_positions`` adds the positions at the next start.

What happens to a record depends on the vault's row for its key:

- If there is no row, no position, or its transaction has expired or is unknown, the record is stored as new.
- Otherwise it is a *repeat*, and gets the earlier position. A repeat with other content gets ``ContentConflict``.

Two requests could both find that a key is new. A request therefore *claims* its keys from the lookup until the third
step is done, and any other request with such a key waits and then looks it up again.

A request passes through ``RecordIntake.store``, ``_store_with_others`` (which combines small requests, see
``request_groups``), ``_store_now``, ``_store_unless_in_flight`` (which claims the keys) and ``_store_exclusively``.

Source: docs/develop/api.md, "Submit records".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from dataclasses import dataclass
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
"""The most records that are being stored at the same time: about 100 MB with their raw documents."""
COMMIT_RECORDS_MAX: Final = 5_000
"""The most records in one commit of the vault. Large commits save waits for the disk, but delay others."""
NOT_SETTLED: Final = "this call will not be settled, because its record names no partner: send CDRs to an agent instead"
"""The warning for an answered call whose record has no partner reference, although its member has an agreement."""
RECONCILE_MAX: Final = 1_000_000
"""The most records whose missing position on the ledger is searched for when the node starts."""


@dataclass(frozen=True, slots=True)
class IncomingRecord:
    """A record that passed all checks and is to be stored."""

    record: CallRecord
    item: bytes
    """The record's canonical encoding."""
    record_key: bytes
    content: bytes
    """The keyed hash of the submitted document, which distinguishes a repeated submission from a contradicting one."""
    private: PrivatePart | None
    """The fields that go to the vault, or None if the record has none."""
    warnings: tuple[str, ...] = ()
    """One sentence for each value that was left out of the record."""
    refusal: LedgerError | None = None
    """The error if the record is too late for any new block. It is ignored if the record is already on the ledger."""
    after_conflict: Callable[[bytes], IncomingRecord | None] | None = None
    """This is called with the document of an earlier record that has the same key and other content. If that was a
    failed attempt at this call, it returns the record to store instead, and otherwise None."""
    cdr: bytes = b""
    """The CDR that the record was built from; empty if a record was submitted."""
    routes: str = ""
    """The encoded routes of the call, as in ``VaultEntry``. It is empty if they are not decided yet."""


@dataclass(frozen=True, slots=True)
class StoredRecordResult:
    """The result for a record that is stored on disk, now or before."""

    record_key: bytes
    tx_id: bytes
    """The id of its transaction. It is empty if a carrier's service has the CDR, but this chain has no record yet."""
    index: int
    """The index of the record in that transaction."""
    is_new: bool
    """Whether this request stored the record. It is false if the record had already been stored."""
    warnings: tuple[str, ...] = ()


Outcome = StoredRecordResult | LedgerError
"""The result of submitting one record."""


class RecordStore(Protocol):
    """Stores checked records."""

    async def store(self, incoming: Sequence[IncomingRecord]) -> list[Outcome]:
        """Store records durably; return the result of each, in order."""


class _Write(NamedTuple):
    """What one request has to write to the vault. ``done`` gets the result of the commit."""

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
        """Commit until no write is left. The writes that arrive during one commit share the next."""
        while self._pending:
            group = self._take_next_commit()
            failure: BaseException | None = None
            try:
                await self.run(partial(_commit, group))
            except BaseException as error:  # noqa: BLE001 - raised in all waiting requests
                failure = error
            for write in group:
                # The request was cancelled, so nobody waits for the result.
                if write.done.done():
                    continue
                if failure is None:
                    write.done.set_result(None)
                else:
                    write.done.set_exception(failure)

    def _take_next_commit(self) -> list[_Write]:
        """Remove and return the writes for the next commit, from at least one request."""
        write_count = 0
        record_count = 0
        for write in self._pending:
            record_count += len(write.entries) + len(write.places)
            if write_count and record_count > COMMIT_RECORDS_MAX:
                break
            write_count += 1
        group = self._pending[:write_count]
        self._pending = self._pending[write_count:]
        return group


def _commit(group: list[_Write], vault: Vault) -> None:
    """Write several requests' records, positions and transactions in one commit."""
    entries = [entry for write in group for entry in write.entries]
    places = [place for write in group for place in write.places]
    # Several requests may share a transaction, which is added only once.
    transactions = {packed: raw for write in group for packed, raw in write.transactions}
    with vault.transaction(entries, places) as db:
        add_packed(db, list(transactions.items()))


class RecordIntake:
    """Accepts submitted records and stores each exactly once, even if several requests contain it.

    Attributes:
        unfinal: The transactions that the vault keeps until they are final, by their IDs.
    """

    def __init__(self, node: Backend, writer: VaultWriter) -> None:
        self.unfinal: dict[bytes, PackedTransaction] = {}
        # The requests that share a transaction ask for it one after the other, so it is enough to cache the last.
        self._read_packed = lru_cache(maxsize=1)(partial(_read_packed, node))
        self._node = node
        self._writer = writer
        self._in_flight: dict[bytes, asyncio.Future[None]] = {}
        """The claimed record keys, each with a future that is done when its claim ends."""
        self._waiting_records = 0
        """The number of records in all requests that have not been answered yet."""
        self._groups = RequestGroups(self._store_now)

    async def store(self, incoming: Sequence[IncomingRecord]) -> list[Outcome]:
        """Store records durably; return the result of each, in order.

        Raises Overloaded, AllowanceExceeded, TransactionRefused or StoreError. A request may take several writes, so
        some of its records may be stored despite an error. The sender can submit all again: none is stored twice.
        """
        is_full = self._waiting_records + len(incoming) > RECORDS_WAITING_MAX or self._node.engine.pool.is_full
        if is_full and not are_all_emergency([record.record for record in incoming]):
            raise Overloaded(
                "the node cannot accept more records at the moment", hint="Keep the records and retry later"
            )

        self._waiting_records += len(incoming)
        try:
            outcomes = await self._store_with_others(incoming)
            # A failed attempt at a call may have taken the key of the answered call, which is then stored differently.
            replacements = await self._records_after_failed_attempts(incoming, outcomes)
            replacement_outcomes = await self._store_now(list(replacements.values()))
            for index, outcome in zip(replacements, replacement_outcomes, strict=True):
                outcomes[index] = outcome
        finally:
            self._waiting_records -= len(incoming)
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
            # The damaged record may belong to another request of the group, so this one is tried again alone.
            return await self._store_now(incoming)

    async def _store_now(self, incoming: Sequence[IncomingRecord]) -> list[Outcome]:
        """Store records without waiting for a group. Those that another request has claimed take a further round."""
        outcomes: list[Outcome | None] = [None] * len(incoming)
        remaining = list(range(len(incoming)))
        while remaining:
            remaining = await self._store_unless_in_flight(incoming, remaining, outcomes)
        return [outcome for outcome in outcomes if outcome is not None]

    async def _records_after_failed_attempts(
        self, incoming: Sequence[IncomingRecord], outcomes: Sequence[Outcome]
    ) -> dict[int, IncomingRecord]:
        """Return the records to store for answered calls that conflict with a failed attempt, by index."""
        replacements = {}
        for index, (record, outcome) in enumerate(zip(incoming, outcomes, strict=True)):
            if not isinstance(outcome, ContentConflict) or record.after_conflict is None:
                continue
            earlier = await self._writer.private_view(record.record_key)
            earlier_document = earlier.fields.get("raw") if earlier is not None else None
            if earlier_document is None:
                continue
            replacement = record.after_conflict(earlier_document.value)
            if replacement is not None:
                replacements[index] = replacement
        return replacements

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
            # Only this member's transactions of records matter. The other kinds have a payload.
            if raw is None or tx.payload is not None or tx.envelope.member_id != self._node.member_id:
                continue
            records = read_records(decode(raw, Transaction).items)
            keys = record_keys(tx.envelope.member_id, records)
            places += [RecordPosition(key, tx.tx_id, index) for index, key in enumerate(keys) if key in missing]
        await self._store_positions(places)
        return len(places)

    async def _store_positions(self, places: list[RecordPosition]) -> None:
        """Write positions to the vault, with their transactions, which it keeps until they are final."""
        transactions = [self._read_packed(tx_id) for tx_id in {place.tx_id for place in places}]
        await self._writer.store([], places, transactions)
        self.unfinal.update({packed.tx_id: packed for packed, _ in transactions})

    @asynccontextmanager
    async def claiming(self, keys: Collection[bytes]) -> AsyncIterator[None]:
        """Wait until nobody else is storing these records, and keep others from it while the context is open."""
        # While this waits, a third request may claim one of the keys, so they are checked again each time.
        while other_claims := {self._in_flight[key] for key in keys if key in self._in_flight}:
            await asyncio.wait(other_claims)

        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._in_flight.update(dict.fromkeys(keys, done))
        try:
            yield
        finally:
            for key in keys:
                del self._in_flight[key]
            done.set_result(None)

    async def _store_unless_in_flight(
        self, incoming: Sequence[IncomingRecord], remaining: list[int], outcomes: list[Outcome | None]
    ) -> list[int]:
        """Store the records that no other request is storing at the moment, then wait until other requests are done.

        ``remaining`` has the indexes in ``incoming`` of the records to store, and their results are put into
        ``outcomes`` at the same indexes. Returns the indexes of the records that another request was storing, which
        have no result yet.
        """
        unclaimed: dict[bytes, list[int]] = {}
        claimed_by_others: list[int] = []
        for index in remaining:
            key = incoming[index].record_key
            if key in self._in_flight:
                claimed_by_others.append(index)
            else:
                unclaimed.setdefault(key, []).append(index)
        other_claims = [self._in_flight[incoming[index].record_key] for index in claimed_by_others]

        # This request ends its own claim before it waits for others, so two requests never wait for each other.
        async with self.claiming(unclaimed):
            await self._store_exclusively(incoming, unclaimed, outcomes)
        if other_claims:
            await asyncio.wait(set(other_claims))
        return claimed_by_others

    async def _store_exclusively(
        self, incoming: Sequence[IncomingRecord], groups: dict[bytes, list[int]], outcomes: list[Outcome | None]
    ) -> None:
        """Store records that no other request may store meanwhile, because their keys are in ``_in_flight``.

        ``groups`` has the indexes in ``incoming`` for each record key. A key has several if the same leg was submitted
        more than once. The result of each record is put into ``outcomes``, at its index.
        """
        new_groups = await self._answer_repeated_and_late(incoming, groups, outcomes)
        if not new_groups:
            return

        # Only the first record with each key is stored, in the three steps that the module's docstring describes.
        new_records = [incoming[indexes[0]] for indexes in new_groups]
        self._check_disk_space()
        await self._writer.store([_vault_entry(new) for new in new_records], [])
        refs = await self._submit([new.item for new in new_records])
        places = [
            RecordPosition(new.record_key, ref.tx_id, ref.index) for new, ref in zip(new_records, refs, strict=True)
        ]
        await self._store_positions(places)

        has_agreement = self._has_agreement()
        for indexes, new, place in zip(new_groups, new_records, places, strict=True):
            record = new.record
            warnings = new.warnings
            should_be_settled = has_agreement and record.answer_ms
            if should_be_settled and not isinstance(record, LinkedRecord | StreamRecord):
                warnings = (*warnings, NOT_SETTLED)
                self._node.counters.unsettled_records += 1
            self._node.counters.count_flags(record)
            outcomes[indexes[0]] = StoredRecordResult(
                new.record_key, place.tx_id, place.index, is_new=True, warnings=warnings
            )
            # Any further records with this key are repeats of the one that was just stored.
            for index in indexes[1:]:
                outcomes[index] = outcome_of_repeat(incoming[index], new.content, place.tx_id, place.index)

    async def _answer_repeated_and_late(
        self, incoming: Sequence[IncomingRecord], groups: dict[bytes, list[int]], outcomes: list[Outcome | None]
    ) -> list[list[int]]:
        """Put the results of repeats, and of records that are too late, into ``outcomes``.

        Returns the indexes of all other records, as one list for each record key. The arguments are those of
        ``_store_exclusively``.
        """
        rows = await self._writer.find(list(groups))
        new_groups: list[list[int]] = []
        for key, indexes in groups.items():
            row = rows.get(key)
            if row is not None and row.tx_id is not None and self._is_in_block_or_pending(row.tx_id):
                for index in indexes:
                    outcomes[index] = outcome_of_repeat(incoming[index], row.content, row.tx_id, row.index)
                continue

            in_time: list[int] = []
            for index in indexes:
                refusal = incoming[index].refusal
                if refusal is None:
                    in_time.append(index)
                else:
                    outcomes[index] = refusal
            if in_time:
                new_groups.append(in_time)
        return new_groups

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
        reserve = RESERVE_BYTES + self._node.store.compaction_bytes
        if free < reserve:
            expected = f"at least {reserve} bytes free"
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
        status = self._node.transaction_status(tx_id)
        return status is not None and status.state != "expired"


def _read_packed(node: Backend, tx_id: bytes) -> tuple[PackedTransaction, bytes]:
    """Return the id and lifetime of a stored transaction, and its encoding."""
    raw, transaction = find_transaction(node, tx_id)
    return PackedTransaction(tx_id, transaction.envelope.created_ms, transaction.envelope.expires_ms), raw


def _vault_entry(incoming: IncomingRecord) -> VaultEntry:
    return VaultEntry(
        incoming.record_key, incoming.record.setup_ms, incoming.content, incoming.private, incoming.routes
    )


def outcome_of_repeat(incoming: IncomingRecord, content: bytes, tx_id: bytes, index: int) -> Outcome:
    """Return the result for a record whose call and leg are already on the ledger.

    ``content`` is the keyed hash of the earlier document, and the result is an error if it differs. It is empty if that
    document was erased. The two can then no longer be compared, and count as the same.
    """
    if content in {incoming.content, b""}:
        return StoredRecordResult(incoming.record_key, tx_id, index, is_new=False)
    return ContentConflict(
        "a record of this call and leg was already submitted with different content",
        where="record_key",
        actual=incoming.record_key,
        hint=f"The existing record is at /v1/records/{tx_id.hex()}/{index}",
    )
