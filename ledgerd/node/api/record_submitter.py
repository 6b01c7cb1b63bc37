"""Stores the records of senders that wait for their position: exactly once, also after a crash or a repeated request.

A record's *record key* identifies the member's call and leg. Its *position* is the id of its transaction and its index
there. A request takes two steps:

1. The node's agent signs the records that have no position yet. It commits their private fields, their positions and
   their transaction together, and from then on delivers that transaction until it is final.
2. The request submits the transaction to the node, and waits until the node has checked it; see ``OwnTransactions``.

If the second step fails, the request gets an error although its records are stored. A retry repeats that step.

A record whose key has a position is a *repeat*, and gets that position, or ``ContentConflict`` if its content differs.
Only if the node lacks that transaction, or it has expired, does a repeat take the two steps again.

Source: docs/develop/api.md, "Submit records".
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

import msgspec

from ledger.cdr import CallRecord, LinkedRecord, StreamRecord, read_record
from ledger.emergency_priority import is_urgent_record
from ledger.errors import (
    LedgerError,
    StoreDamaged,
    StoreFull,
)
from ledger.state.duplicates import read_identities
from ledger.storage.durable_files import DISK_FULL_HINT
from ledger.storage.leveldb import RESERVE_BYTES
from ledgerd.agent.delivery.delivery import STALL_MS
from ledgerd.agent.direct_records import DirectRecord, Placement
from ledgerd.base.http.errors import ContentConflict, Overloaded
from ledgerd.base.runtime.disk_usage import free_bytes
from ledgerd.node.api.agent_link import AgentLink
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.own_transactions import OwnTransactions, SubmissionTask, refusal_of_own_transaction
from ledgerd.node.api.request_groups import RequestGroups
from ledgerd.node.api.vault_reader import VaultReader
from ledgerd.node.core.other_minutes import OTHER_SETUP, OtherMinutes
from ledgerd.records.vault.vault import AnyEntry

RECORDS_WAITING_MAX: Final = 20_000
"""The most records that are being stored at the same time: about 100 MB with their raw documents."""
NOT_SETTLED: Final = (
    "this call will not be settled, because its record names no partner: add a [partners] table, or use ledgerd serve"
)
"""The warning for an answered call whose record has no partner reference, although its member has an agreement."""


class IncomingRecord(msgspec.Struct, frozen=True, gc=False):
    """A record that passed all checks and is to be stored."""

    item: bytes
    """The record's canonical encoding."""
    record_key: bytes
    entry: AnyEntry
    """What goes to the vault."""
    kind: int
    """The kind of its document, as in ``SignableRecord``."""
    flags: Sequence[str] = ()
    """The names of the flags that mark it as suspicious."""
    warnings: tuple[str, ...] = ()
    """One sentence for each value that was left out of the record."""
    refusal: LedgerError | None = None
    """The error if the record may not get into a new block. It is ignored if the record is already on the ledger."""
    after_conflict: Callable[[bytes], Awaitable[IncomingRecord | None]] | None = None
    """This is called with the key of an earlier record of this call that has other content. If that was a failed
    attempt, it returns the record to store instead, and otherwise None."""
    cdr: bytes = b""
    """The CDR that the record was built from; empty if a record was submitted."""
    waits_for: str = ""
    """Why the CDR is not recorded yet: a question to a person, or its quality reports."""
    onward: IncomingRecord | None = None
    """The second record of a transit call."""

    @property
    def record(self) -> CallRecord:
        """Decode the record."""
        return read_record(self.item)


@dataclass(frozen=True, slots=True)
class StoredRecordResult:
    """The result for a record that is stored on disk, now or before."""

    record_key: bytes
    tx_id: bytes
    """The id of its transaction. It is empty if the CDR is stored, but this chain has no record of it yet."""
    index: int
    """The index of the record in that transaction."""
    is_new: bool
    """Whether this request stored the record. It is false if the record had already been stored."""
    warnings: tuple[str, ...] = ()
    is_waiting: bool = False
    """Its CDR is stored, and waits for a person's answer."""


Outcome = StoredRecordResult | LedgerError
"""The result of submitting one record."""


class RecordStore(Protocol):
    """Stores checked records."""

    async def store(self, incoming: Sequence[IncomingRecord]) -> list[Outcome]:
        """Store records durably; return the result of each, in order."""


class _Stored(NamedTuple):
    """A record after the first step."""

    outcome: Placement | LedgerError
    submission: SubmissionTask | None
    """Takes the second step for its transaction; None if that was signed earlier."""


class RecordSubmitter:
    """Accepts submitted records and stores each exactly once, even if several requests contain it."""

    def __init__(
        self,
        node: Backend,
        link: AgentLink,
        reader: VaultReader,
        now_ms: Callable[[], int],
        *,
        has_partners: bool,
        restored_ms: int = 0,
    ) -> None:
        """Prepare the intake. ``has_partners`` and ``restored_ms`` are as in ``ApiParts``."""
        self._restored_ms = restored_ms
        self._has_partners = has_partners
        self._node = node
        self._link = link
        self._reader = reader
        self._now_ms = now_ms
        self._waiting_records = 0
        """The number of records in all requests that have not been answered yet."""
        self._groups = RequestGroups(self._commit)
        self.own_transactions = OwnTransactions(node, link)

    async def store(self, incoming: Sequence[IncomingRecord]) -> list[Outcome]:
        """Store records durably; return the result of each, in order.

        Raises Overloaded, AllowanceExceeded, TransactionRefused or StoreError. Records may be stored despite an error.
        The sender can submit all again: none is stored twice.
        """
        are_urgent = [is_urgent_record(record.item) for record in incoming]
        is_full = self._waiting_records + len(incoming) > RECORDS_WAITING_MAX or self._node.engine.pool.is_full
        if is_full and not all(are_urgent):
            raise Overloaded(
                "the node cannot accept more records at the moment", hint="Keep the records and retry later"
            )

        incoming = self._refusing_repeats(incoming)
        self._waiting_records += len(incoming)
        try:
            outcomes = await self._store_by(self._commit if any(are_urgent) else self._commit_with_others, incoming)
            # A failed attempt at a call may have taken the key of the answered call, which is then stored differently.
            if replacements := await self._records_after_failed_attempts(incoming, outcomes):
                replacement_outcomes = await self._store_by(self._commit, list(replacements.values()))
                for index, outcome in zip(replacements, replacement_outcomes, strict=True):
                    outcomes[index] = outcome
        finally:
            self._waiting_records -= len(incoming)
        return outcomes

    async def close(self) -> None:
        """Stop working for senders that have disconnected. Call it after the last request."""
        await self._groups.close()
        await self.own_transactions.close()

    def _refusing_repeats(self, incoming: Sequence[IncomingRecord]) -> list[IncomingRecord]:
        """Return the records, with a refusal for each whose call the chain has with a setup in another minute."""
        assert self._node.member_id is not None
        search = OtherMinutes(
            self._node.engine,
            self._node.store,
            self._node.member_id,
            key_filter=self._node.pending_key_filter,
            restored_ms=self._restored_ms,
        )
        checked = list(incoming)
        for index in search.find_repeats(read_identities(record.item for record in incoming)):
            conflict = ContentConflict(OTHER_SETUP, where="record_key", actual=checked[index].record_key)
            checked[index] = msgspec.structs.replace(checked[index], refusal=conflict, after_conflict=None)
        return checked

    async def _store_by(
        self, commit: Callable[[Sequence[IncomingRecord]], Awaitable[list[_Stored]]], incoming: Sequence[IncomingRecord]
    ) -> list[Outcome]:
        """Take both steps, the first with ``commit``; return the results once the node has checked everything."""
        stored = await commit(incoming)
        await _wait_for_submissions(stored)

        earlier = {
            index: outcome.tx_id
            for index, (outcome, submission) in enumerate(stored)
            if isinstance(outcome, Placement) and submission is None
        }
        if earlier:
            await self.own_transactions.wait_for_writes()
        if missing := {tx_id for tx_id in set(earlier.values()) if not self._is_in_block_or_pending(tx_id)}:
            indexes = [index for index, tx_id in earlier.items() if tx_id in missing]
            again = await self._store_again([incoming[index] for index in indexes], missing)
            for index, result in zip(indexes, again, strict=True):
                stored[index] = result

        has_agreement = self._has_agreement()
        return [
            self._outcome_of(record, outcome, has_agreement=has_agreement)
            for record, (outcome, _) in zip(incoming, stored, strict=True)
        ]

    async def _store_again(self, repeats: Sequence[IncomingRecord], missing: Collection[bytes]) -> list[_Stored]:
        """Take both steps for repeats whose transactions are ``missing``. What the node then stores counts as new."""
        results = await self._commit(repeats, missing)
        await _wait_for_submissions(results)
        counted = set[bytes]()
        for index, (record, (outcome, submission)) in enumerate(zip(repeats, results, strict=True)):
            if not isinstance(outcome, Placement) or submission is None or record.record_key in counted:
                continue
            if outcome.tx_id in submission.result() and outcome.content == record.entry.content:
                counted.add(record.record_key)
                results[index] = _Stored(outcome._replace(is_new=True), submission)
        return results

    async def _commit_with_others(self, incoming: Sequence[IncomingRecord]) -> list[_Stored]:
        try:
            return await self._groups.submit(incoming)
        except StoreDamaged:
            # The damaged record may belong to another request of the group, so this one is tried again alone.
            return await self._commit(incoming)

    async def _commit(self, incoming: Sequence[IncomingRecord], missing: Collection[bytes] = ()) -> list[_Stored]:
        """Take the first step, and start the second. missing: as in ``DirectRecorder.commit_again``."""
        agent = await self._link.wait_for_agent()
        obstacle = self._find_obstacle()

        def to_direct(record: IncomingRecord) -> DirectRecord:
            may_be_signed = not (record.refusal or obstacle)
            onward = to_direct(record.onward) if record.onward else None
            return DirectRecord(record.item, record.entry, record.kind, may_be_signed, onward)

        records = list(map(to_direct, incoming))
        now_ms = self._now_ms()
        if missing:
            is_whole = self._has_whole_chain()
            placements, raws = await agent.record_directly(
                lambda recorder: recorder.commit_again(records, now_ms, missing, is_chain_whole=is_whole)
            )
        else:
            placements, raws = await agent.record_directly(lambda recorder: recorder.commit(records, now_ms))
        submissions: dict[bytes, SubmissionTask] = {}
        if raws:
            # In a task, so that the next group can be committed meanwhile. Of several repeats, only the write tells
            # which one has stored the transaction.
            own = self.own_transactions
            task = own.start_writing(list(raws.values())) if missing else own.start_checking(raws)
            submissions = dict.fromkeys(raws, task)

        results = []
        for record, placement in zip(incoming, placements, strict=True):
            if placement is not None:
                results.append(_Stored(placement, submissions.get(placement.tx_id)))
            elif record.refusal is not None:
                results.append(_Stored(record.refusal, None))
            else:
                assert obstacle is not None
                raise obstacle
        return results

    def _find_obstacle(self) -> LedgerError | None:
        """Return why no new record can be stored now, if there is a reason. Repeats are still answered."""
        if problem := self._node.signing_problem:
            return refusal_of_own_transaction(problem)
        # The vault must not fill the space that the ledger reserves for deleting old data.
        directory = self._reader.vault.directory
        free = free_bytes(directory)
        reserve = RESERVE_BYTES + self._node.store.compaction_bytes
        if free < reserve:
            expected = f"at least {reserve} bytes free"
            return StoreFull(
                "not enough disk space", where=str(directory), expected=expected, actual=free, hint=DISK_FULL_HINT
            )
        return None

    def _outcome_of(self, incoming: IncomingRecord, placed: Placement | LedgerError, *, has_agreement: bool) -> Outcome:
        """Return the result of a record, and count it if it is new."""
        if isinstance(placed, LedgerError):
            return placed
        if not placed.is_new:
            return outcome_of_repeat(incoming, placed.content, placed.tx_id, placed.tx_index)
        counters = self._node.counters
        warnings = incoming.warnings
        if has_agreement and self._lacks_partner(incoming):
            warnings = (*warnings, NOT_SETTLED)
            counters.unsettled_records += 1
        for flag in incoming.flags:
            counters.flagged[flag] += 1
        return StoredRecordResult(incoming.record_key, placed.tx_id, placed.tx_index, is_new=True, warnings=warnings)

    async def _records_after_failed_attempts(
        self, incoming: Sequence[IncomingRecord], outcomes: Sequence[Outcome]
    ) -> dict[int, IncomingRecord]:
        """Return the records to store for answered calls that conflict with a failed attempt, by index."""
        replacements = {}
        for index, (record, outcome) in enumerate(zip(incoming, outcomes, strict=True)):
            if not isinstance(outcome, ContentConflict) or record.after_conflict is None:
                continue
            replacement = await record.after_conflict(record.record_key)
            if replacement is not None:
                replacements[index] = replacement
        return replacements

    def _lacks_partner(self, incoming: IncomingRecord) -> bool:
        """Return whether an answered call cannot be settled, whoever its partner is."""
        record = incoming.record
        # A link in a record that the agent has built need not be that of an agreement.
        may_be_settled = self._has_partners if incoming.cdr else isinstance(record, LinkedRecord)
        return bool(record.answer_ms) and not may_be_settled and not isinstance(record, StreamRecord)

    def _has_agreement(self) -> bool:
        """Return whether this node's member has an agreement in force."""
        agreements = self._node.engine.head.chain.state.entries_of("agreement")
        return any(self._node.member_id in pair and entry.last_day is None for pair, entry in agreements.items())

    def _is_in_block_or_pending(self, tx_id: bytes) -> bool:
        """Return whether the node has a transaction in a block, or may still get it into one."""
        status = self._node.transaction_status(tx_id)
        return status is not None and status.state != "expired"

    def _has_whole_chain(self) -> bool:
        status = self._node.status()
        # An empty store may seem to be in step until a peer has reported its height, but its final block is old.
        return status.first_height == 1 and status.sync.state == "in-step" and status.final_age_ms <= STALL_MS


async def _wait_for_submissions(stored: Sequence[_Stored]) -> None:
    for submission in {record.submission for record in stored if record.submission is not None}:
        # A sender that disconnects must not cancel it for the others.
        await asyncio.shield(submission)


def outcome_of_repeat(incoming: IncomingRecord, content: bytes, tx_id: bytes, index: int) -> Outcome:
    """Return the result for a record whose call and leg are already on the ledger.

    ``content`` is the keyed hash of the earlier document, and the result is an error if it differs. It is empty if that
    document was erased. The two can then no longer be compared, and count as the same.
    """
    if content in {incoming.entry.content, b""}:
        return StoredRecordResult(incoming.record_key, tx_id, index, is_new=False)
    return ContentConflict(
        "a record of this call and leg was already submitted with different content",
        where="record_key",
        actual=incoming.record_key,
        hint=f"The existing record is at /v1/records/{tx_id.hex()}/{index}",
    )
