"""Submits the transactions in the outbox to a node, follows them until they are final, and signs expired ones again.

A transaction stays in the outbox until a node reports it as final. If a node refuses a single record, that record
becomes a dead letter, and the other records of the transaction are signed again. Otherwise, records are signed again
only when a node has a final block that is later than the expiry of their transaction, or that revokes its key.
No later block can contain it.

If a record was refused because the chain's rules have changed, all records of its transaction are rebuilt from their
documents. Only those that were built from several documents are signed again unchanged.

Nothing is lost by a crash: the agent asks the nodes again which transactions they have, and the ledger counts a record
once.

Source: docs/connect/agent.md, "What delivery promises".
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import chain, islice
from types import MappingProxyType
from typing import Any, Final, NamedTuple, TypeVar

import msgspec
import structlog

from ledger.cdr import read_records
from ledger.codec import decode, decode_noncanonical
from ledger.errors import StoreError
from ledger.transaction import Transaction
from ledgerd.base.runtime.clock import LedgerClock, now_ms
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.intake.agent.building.pending_documents import PendingDocuments
from ledgerd.intake.agent.dead_letters.queue import AddDeadLetters, DeadLetter
from ledgerd.intake.agent.delivery.node_answers import (
    NodeAnswer,
    StatusAnswer,
    SubmitOutcome,
    TransactionAnswer,
    failure_reason,
    is_key_revoked,
    parse_status_answer,
    parse_submit_answer,
)
from ledgerd.intake.agent.delivery.node_selection import BACKOFF_MS_MAX, NodeSelector
from ledgerd.intake.agent.delivery.outbox import OriginalDocuments, Outbox, OutboxEntry, SignableRecord, Signer
from ledgerd.intake.cdr.platforms.base import Adapter

LOADED_TRANSACTIONS_MAX: Final = 2_000
"""The most transactions that are loaded from the outbox at a time. All others are only on disk."""
STALL_MS: Final = 120_000
"""Finality has stalled if the node's final block is older than this: two heartbeats of an idle chain."""
STALLED_TRANSACTIONS_MAX: Final = 32
"""During a stall, no more is submitted once the nodes have this many transactions. A node keeps each in memory, with a
block, and validates them again at every start. Emergency calls are exempt."""
POST_TRANSACTIONS: Final = 32
"""The most transactions in one request to a node."""
POST_BYTES: Final = 1024 * 1024
SIMULTANEOUS_POSTS_MAX: Final = 3
"""The number of simultaneous requests, because a node answers each only after a disk sync."""
STATUS_BATCH_SIZE: Final = 64
"""The most transactions in one status request."""
FIRST_POLL_DELAY_MS: Final = 500
"""The time between submitting a transaction and the first request for its status."""
POLL_INTERVAL_MS: Final = 250
"""The time until the second status request; each later interval is a fifth longer. Most transactions are final within
two seconds."""
POLL_INTERVAL_MS_MAX: Final = 5_000
RETRY_DELAY_MS: Final = 5_000
ALLOWANCE_MS: Final = 60_000
"""The pause after a node has refused transactions because the member has used up its daily allowance of data. It is
short, because the members can vote for a higher allowance at any time."""
IDLE_S: Final = 0.25
EMPTY_QUEUE_PAUSE_S: Final = 10.0
"""Replaces ``IDLE_S`` while there is nothing to deliver. A new transaction ends the pause at once."""
CLOCK_CHECK_MS: Final = 60_000
"""How often a node is asked for its time if there are no other requests."""
CLOCK_ERROR_MIN_MS: Final = 60_000
"""The smallest error of the clock that is logged."""

BY_OLD_RULES: Final = "rebuilt because the rules have changed: "
"""The beginning of the reason in dead letters whose records are rebuilt by new rules."""
BY_OLD_RULES_1_0: Final = "made anew, for the rules have changed since: "
"""The same in dead letters that release 1.0.0 stored."""

AskNode = Callable[[str, str, bytes | None], Awaitable[NodeAnswer]]
"""Sends a request to a node, given its method, URL and MessagePack body; returns an awaitable NodeAnswer, which never
raises."""

T = TypeVar("T")

Split = Callable[[list[SignableRecord]], tuple[list[list[SignableRecord]], list[SignableRecord]]]
"""Divides the records of a transaction: returns the groups in which they are signed again, each in transactions of its
own, and the rejected records."""


class RebuildCallbacks(NamedTuple):
    """Functions with which ``Delivery`` has records rebuilt after the chain's rules have changed."""

    may_have_changed_since: Callable[[int], Awaitable[bool]]
    """Returns whether the record of a document that arrived at this time may have been built by earlier rules."""
    send_again: Callable[[Sequence[DeadLetter]], None]
    """Requests a retry of dead letters, so that their records are built again by the present rules."""


@dataclass(slots=True)
class DeliveryCounters:
    """Counts of records since the start."""

    stored: int = 0
    """Records that a node has stored on its disk."""
    final: int = 0
    """Records that are final. They include the duplicates, which are counted in ``void``."""
    void: int = 0
    resigned: int = 0
    """Records that were signed again, because they had expired or shared a transaction with a refused one."""


@dataclass(slots=True)
class _LoadedTransaction:
    """A transaction loaded from the outbox."""

    sent: OutboxEntry
    node: str = ""
    """The address of the node that has the transaction; empty if none is known."""
    is_under_way: bool = False
    is_counted: bool = False
    not_before_ms: int = 0
    """The earliest time to submit the transaction or ask for its status, by the monotonic clock."""
    wait_ms: int = POLL_INTERVAL_MS
    is_signing_key_outdated: bool = False
    """The transaction was signed with an earlier key of the agent, which a node does not accept any more."""
    key_id: bytes = b""
    """The key that signed the transaction; empty until it is submitted."""


class Delivery:
    """Delivers the transactions of an outbox to the ledger until it is cancelled.

    Attributes:
        counters: counts since the start.
    """

    def __init__(
        self,
        outbox: Outbox,
        waiting: PendingDocuments,
        targets: NodeSelector,
        *,
        signer: Signer,
        clock: LedgerClock,
        ask: AskNode,
        add_dead_letters: AddDeadLetters,
        steady_ms: Callable[[], int],
        pause: Callable[[float], Awaitable[None]] = asyncio.sleep,
        remaking: RebuildCallbacks | None = None,
        adapters: Mapping[str, Adapter] = MappingProxyType({}),
    ) -> None:
        """pause: waits for the given number of seconds. remaking: None if the rules never change.

        adapters: each adapter by its name, to find the original documents of records that have to be rebuilt.
        """
        self.counters = DeliveryCounters()
        self._outbox = outbox
        self._waiting = waiting
        self._targets = targets
        self._signer = signer
        self._clock = clock
        self._ask = ask
        self._add_dead_letters = add_dead_letters
        self._steady_ms = steady_ms
        self._pause = pause
        self._remaking = remaking
        self._originals = OriginalDocuments(outbox.vault, adapters)
        self._in_hand: dict[int, _LoadedTransaction] = {}
        self._last_number = 0
        self._hurried: list[bytes] = []
        self._taken = b""
        """A transaction that a node has accepted, with which failed nodes are tested."""
        self._grown = asyncio.Event()
        self._is_all_loaded = False
        self._unreadable_since_ms: int | None = None
        """Since when the outbox cannot be read. Its transactions are at least that old."""
        self._time_due_ms = 0
        self._final_age_ms = 0
        self._no_allowance_until_ms = 0
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="outbox")
        self._log = structlog.get_logger().bind(part="delivery")

    @property
    def oldest_ms(self) -> int | None:
        """Return the time of arrival of the oldest document that is signed but not final; None if there is none."""
        unloaded_ms = self._unreadable_since_ms if self._outbox.records else None
        return next((loaded.sent.taken_ms for loaded in self._in_hand.values()), unloaded_ms)

    @property
    def is_stalled(self) -> bool:
        """Return whether nothing becomes final, and further transactions stay in the outbox meanwhile."""
        if self._final_age_ms <= STALL_MS:
            return False
        submitted = (loaded for loaded in self._in_hand.values() if loaded.node or loaded.is_under_way)
        return next(islice(submitted, STALLED_TRANSACTIONS_MAX - 1, None), None) is not None

    def notify(self, urgent: Sequence[bytes] = ()) -> None:
        """Notify the delivery of new transactions in the outbox. Call it from the event loop's thread.

        urgent: ids of transactions that are submitted first.
        """
        self._hurried += urgent
        self._is_all_loaded = False
        self._grown.set()

    async def run(self) -> None:
        """Deliver until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(SIMULTANEOUS_POSTS_MAX):
                    group.create_task(self._repeat(self.submit_next))
                group.create_task(self._repeat(self.poll_submitted))
                group.create_task(self._repeat(self.probe_failed_nodes))
        finally:
            # The thread finishes its work. At the next start, nodes are asked which transactions they have.
            await asyncio.to_thread(self._thread.shutdown)

    async def _repeat(self, work: Callable[[], Awaitable[bool]]) -> None:
        """Call ``work`` repeatedly, with a pause whenever it returns False because there was nothing to do."""
        while True:
            try:
                if await work():
                    continue
                await wait_for_event(self._grown, EMPTY_QUEUE_PAUSE_S if self._is_resting else IDLE_S)
                self._grown.clear()
            except StoreError as error:
                self._log.error("outbox: access failed", error=error.sentence())
                await self._pause(BACKOFF_MS_MAX / 1000)

    @property
    def _is_resting(self) -> bool:
        return not self._outbox.records and self._clock.is_confirmed and not any(self._targets.failure_counts.values())

    async def _in_thread(self, work: Callable[..., T], *arguments: Any) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)

    # -- submitting --------------------------------------------------------------------------------------------------

    async def submit_next(self) -> bool:
        """Submit the next transactions, as many as fit into one request; return whether there were any."""
        if self._steady_ms() < self._no_allowance_until_ms:
            return False
        if self._hurried:
            hurried = self._hurried
            self._hurried = []
            for sent in await self._in_thread(self._outbox.find, hurried):
                self._in_hand.setdefault(sent.number, _LoadedTransaction(sent))
        if not self._is_all_loaded and len(self._in_hand) < LOADED_TRANSACTIONS_MAX:
            await self._load_transactions()
        batch = self._take_unsent()
        if not batch:
            return False
        try:
            # Read only when a node is available, because this takes megabytes, and an outage may last long.
            url = await self._choose_node()
            raws = await self._in_thread(self._outbox.signed_bytes, [loaded.sent.number for loaded in batch])
            answer = await self._ask("POST", f"{url}/v1/transactions", msgspec.msgpack.encode(raws))
            outcomes = [
                self._tolerate_key_fault(outcome, raw)
                for outcome, raw in zip(parse_submit_answer(answer, len(batch)), raws, strict=True)
            ]
            if any(outcome.fate is SubmitOutcome.AGAIN for outcome in outcomes):
                self._note_node_failure(url, answer, outcomes)
            else:
                self._targets.note_success(url)
                self._taken = raws[0]
            for loaded, outcome, raw in zip(batch, outcomes, raws, strict=True):
                loaded.key_id = decode_noncanonical(raw, Transaction).envelope.key_id
                await self._apply_outcome(loaded, outcome, url)
        finally:
            for loaded in batch:
                loaded.is_under_way = False
        return True

    async def _load_transactions(self) -> None:
        """Load more transactions from the outbox. Concurrent calls are safe: none loads a transaction again."""
        room = LOADED_TRANSACTIONS_MAX - len(self._in_hand)
        self._is_all_loaded = True
        try:
            found = await self._in_thread(self._outbox.load, self._last_number, room)
        except BaseException:
            # Otherwise, the outbox would not be read again before a new transaction arrives.
            self._is_all_loaded = False
            self._unreadable_since_ms = self._unreadable_since_ms or now_ms()
            raise
        self._unreadable_since_ms = None
        if len(found) == room:
            self._is_all_loaded = False
        for sent in found:
            if sent.number > self._last_number:
                self._in_hand.setdefault(sent.number, _LoadedTransaction(sent))
                self._last_number = sent.number

    def _take_unsent(self) -> list[_LoadedTransaction]:
        """Return unsent transactions, as many as fit into one request: emergency calls first, then the oldest."""
        now_ms = self._steady_ms()
        size = 0
        batch: list[_LoadedTransaction] = []
        urgent = [loaded for loaded in self._in_hand.values() if loaded.sent.is_urgent]
        for loaded in chain(urgent, () if self.is_stalled else self._in_hand.values()):
            if loaded.node or loaded.is_under_way or loaded.not_before_ms > now_ms:
                continue
            size += loaded.sent.size
            if batch and (size > POST_BYTES or len(batch) == POST_TRANSACTIONS):
                break
            loaded.is_under_way = True
            batch.append(loaded)
        return batch

    def _tolerate_key_fault(self, outcome: TransactionAnswer, raw: bytes) -> TransactionAnswer:
        """Return ``outcome``, or AGAIN in its place if the node refused the agent's present signing key.

        The transaction is then submitted again later: the key may become valid, or the node may not know it yet.
        """
        if outcome.fate is not SubmitOutcome.KEY or decode(raw, Transaction).envelope.key_id != self._signer.key_id:
            return outcome
        return TransactionAnswer(SubmitOutcome.AGAIN, outcome.reason)

    async def _choose_node(self) -> str:
        """Return the address of the node for the next request. If all have failed, wait until one may be tried."""
        url, wait_ms = self._targets.choose(self._steady_ms())
        while wait_ms:
            await self._pause(wait_ms / 1000)
            url, wait_ms = self._targets.choose(self._steady_ms())
        return url

    def _note_node_failure(self, url: str, answer: NodeAnswer, outcomes: Sequence[TransactionAnswer] = ()) -> None:
        if self._targets.note_failure(url, self._steady_ms(), is_refusing=answer.status > 0):
            # The answer of a node can be logged: transactions contain no private fields that it could quote.
            why = next(
                (outcome.reason for outcome in outcomes if outcome.fate is SubmitOutcome.AGAIN), failure_reason(answer)
            )
            self._log.warning("delivery failed, records kept", node=url, status=answer.status, why=why)

    async def _apply_outcome(self, loaded: _LoadedTransaction, outcome: TransactionAnswer, url: str) -> None:
        """Apply a node's answer to a submitted transaction."""
        sent = loaded.sent
        if outcome.fate in {SubmitOutcome.STORED, SubmitOutcome.ENDED, SubmitOutcome.KEY}:
            loaded.is_signing_key_outdated = outcome.fate is SubmitOutcome.KEY
            if outcome.fate is SubmitOutcome.STORED and not loaded.is_counted:
                loaded.is_counted = True
                self.counters.stored += sent.records
            loaded.node = url
            loaded.wait_ms = POLL_INTERVAL_MS
            loaded.not_before_ms = self._steady_ms() + FIRST_POLL_DELAY_MS
        elif outcome.fate is SubmitOutcome.LATER:
            self._log.warning("delivery too early, records kept", node=url, why=outcome.reason)
            loaded.not_before_ms = self._steady_ms() + RETRY_DELAY_MS
            self._time_due_ms = 0
        elif outcome.fate is SubmitOutcome.ALLOWANCE:
            if self._steady_ms() >= self._no_allowance_until_ms:
                self._log.warning("daily allowance used up, records kept", node=url, why=outcome.reason)
            self._no_allowance_until_ms = self._steady_ms() + ALLOWANCE_MS
        elif outcome.fate is not SubmitOutcome.AGAIN and not await self._rebuild_records(loaded, outcome):
            await self._sign_again(loaded, lambda items: _split_after_refusal(items, outcome), outcome.reason)

    # -- transaction status ------------------------------------------------------------------------------------------

    async def poll_submitted(self) -> bool:
        """Ask a node for the status of submitted transactions, as many as fit into one request.

        Returns whether there are more transactions to ask about now.
        """
        now_ms = self._steady_ms()
        due = [held for held in self._in_hand.values() if held.node and held.not_before_ms <= now_ms]
        if not due:
            if self._time_due_ms <= now_ms or not self._clock.is_confirmed:
                await self._request_statuses(await self._choose_node(), [])
            return False
        # The node that stored the transaction is asked, unless it fails.
        failing = self._targets.failure_counts
        url = due[0].node if not failing.get(due[0].node) else await self._choose_node()
        batch = list(islice((held for held in due if held.node in {due[0].node, url}), STATUS_BATCH_SIZE))
        await self._request_statuses(url, batch)
        return len(due) > len(batch)

    async def is_outbox_final(self) -> bool:
        """Return whether a node has all transactions of the outbox as final. Changes nothing. Raises StoreError.

        Polling removes them only seconds later. The result is False if they do not fit into one request.
        """
        entries = await asyncio.to_thread(self._outbox.load, 0, STATUS_BATCH_SIZE + 1)
        if len(entries) > STATUS_BATCH_SIZE:
            return False
        url, _ = self._targets.choose(self._steady_ms())
        promises = parse_status_answer(await self._ask_for_statuses(url, entries))
        if promises is None:
            return False
        statuses = (promises.of.get(entry.tx_id) for entry in entries)
        return all(status is not None and status.state in {"final", "void"} for status in statuses)

    async def _ask_for_statuses(self, url: str, entries: Sequence[OutboxEntry]) -> NodeAnswer:
        ids = ",".join(entry.tx_id.hex() for entry in entries)
        return await self._ask("GET", f"{url}/v1/promises?tx_ids={ids}", None)

    async def _request_statuses(self, url: str, batch: list[_LoadedTransaction]) -> None:
        # Before the statuses: what is not final after the revocation is, never will be.
        revoked = await self._find_revoked_keys(url, batch)
        offset_ms = self._clock.wall_offset_ms()
        answer = await self._ask_for_statuses(url, [loaded.sent for loaded in batch])
        promises = parse_status_answer(answer)
        now_ms = self._steady_ms()
        for loaded in batch:
            loaded.not_before_ms = now_ms + loaded.wait_ms
            loaded.wait_ms = min(loaded.wait_ms * 6 // 5, POLL_INTERVAL_MS_MAX)
        if promises is None:
            self._note_node_failure(url, answer)
            return
        self._targets.note_success(url)
        # An answer from before a step of the clock has an outdated time.
        wrong_ms = 0 if self._clock.has_stepped_since(offset_ms) else self._clock.set_to_node_time(promises.now_ms)
        self._time_due_ms = now_ms + CLOCK_CHECK_MS
        self._final_age_ms = promises.now_ms - promises.final_time_ms
        if abs(wrong_ms) > CLOCK_ERROR_MIN_MS:
            self._log.warning("clock is wrong, using the node's time", node=url, wrong_ms=wrong_ms)
        await self._apply_statuses(batch, promises, revoked)

    async def _find_revoked_keys(self, url: str, batch: list[_LoadedTransaction]) -> set[bytes]:
        """Return the agent's earlier keys that have signed some of ``batch``, and whose revocation is final."""
        revoked = set()
        for key_id in {loaded.key_id for loaded in batch} - {self._signer.key_id, b""}:
            if is_key_revoked(await self._ask("GET", f"{url}/v1/state?key=key/{key_id.hex()}", None)):
                revoked.add(key_id)
        return revoked

    async def _apply_statuses(
        self, batch: list[_LoadedTransaction], promises: StatusAnswer, revoked: set[bytes]
    ) -> None:
        """Apply the transaction statuses that a node returned. revoked: keys that can no longer get into a block."""
        settled: list[tuple[_LoadedTransaction, int]] = []
        for loaded in batch:
            sent = loaded.sent
            promised = promises.of.get(sent.tx_id)
            if promised is None:
                continue
            if promised.state == "final":
                settled.append((loaded, promised.void))
            elif promised.state == "void":
                # All records are duplicates. A node only reports this once the blocks with the earlier records are
                # final.
                settled.append((loaded, sent.records))
            elif loaded.key_id in revoked and promised.state != "included":
                await self._sign_again(loaded, lambda items: ([items], []), "")
            elif promised.state in {"expired", "unknown"}:
                is_over = loaded.is_signing_key_outdated and promised.state == "unknown"
                if promises.final_time_ms >= sent.expires_ms or is_over:
                    await self._sign_again(loaded, lambda items: ([items], []), "")
                elif promised.state == "unknown":
                    # The node has lost its disk, or it is not the one that stored the transaction.
                    loaded.node = ""
                    loaded.not_before_ms = 0
        if settled:
            await self._delete_final(settled)

    async def _delete_final(self, settled: list[tuple[_LoadedTransaction, int]]) -> None:
        """Delete final transactions from the outbox; each is given with the number of duplicates among its records."""

        def count() -> None:
            self.counters.final += sum(loaded.sent.records for loaded, _ in settled)
            self.counters.void += sum(void for _, void in settled)

        duplicates = [loaded.sent for loaded, void in settled if void == loaded.sent.records]
        await self._in_thread(self._outbox.delete_final, [loaded.sent for loaded, _ in settled], count, duplicates)
        for loaded, _ in settled:
            self._in_hand.pop(loaded.sent.number, None)

    # -- nodes that failed -------------------------------------------------------------------------------------------

    async def probe_failed_nodes(self) -> bool:
        """Check whether failed nodes answer again, while another node is in use.

        This runs in the background, because a request to a dead node may take half a minute. Always returns False, so
        that ``_repeat`` pauses before the next check.
        """
        for url, is_refusing in self._targets.nodes_to_check(self._steady_ms()).items():
            # A node that answers status requests may still refuse transactions. So it gets a transaction that another
            # node has already stored.
            raws = [self._taken] if is_refusing and self._taken else []
            if raws:
                answer = await self._ask("POST", f"{url}/v1/transactions", msgspec.msgpack.encode(raws))
                is_back = (
                    self._tolerate_key_fault(parse_submit_answer(answer, 1)[0], raws[0]).fate is not SubmitOutcome.AGAIN
                )
            else:
                answer = await self._ask("GET", f"{url}/v1/promises?tx_ids=", None)
                is_back = parse_status_answer(answer) is not None
            if is_back:
                self._targets.note_success(url)
                self._log.info("node answers again", node=url)
            else:
                # The reason was logged when the node failed first.
                self._targets.note_failure(url, self._steady_ms(), is_refusing=answer.status > 0)
        return False

    # -- signing again -----------------------------------------------------------------------------------------------

    async def _rebuild_records(self, loaded: _LoadedTransaction, outcome: TransactionAnswer) -> bool:
        """Rebuild the records of a refused transaction if they may have been built by earlier rules.

        Returns whether any record was rebuilt. The others, which were built from several documents, are then signed
        again unchanged.
        """
        remaking = self._remaking
        if (
            outcome.fate is not SubmitOutcome.RECORD
            or not remaking
            or not await remaking.may_have_changed_since(loaded.sent.taken_ms)
        ):
            return False
        whole, others = await self._in_thread(self._split_rebuildable, loaded.sent)
        if not whole:
            return False
        dead = await self._sign_again(loaded, lambda _: ([others], whole), BY_OLD_RULES + outcome.reason)
        # Only after they were removed from the outbox, because their records would be recognized as known there. After
        # a crash before this line, the next start does it.
        remaking.send_again(dead)
        return True

    async def _sign_again(self, loaded: _LoadedTransaction, split: Split, reason: str) -> list[DeadLetter]:
        """Sign the records of a transaction again, in the groups that ``split`` returns.

        Returns the dead letters of the records that ``split`` rejects.
        """
        count, dead = await self._in_thread(self._replace_transaction, loaded.sent, split, reason)
        self._in_hand.pop(loaded.sent.number, None)
        self.counters.resigned += count
        self.notify()
        return dead

    def _replace_transaction(self, sent: OutboxEntry, split: Split, reason: str) -> tuple[int, list[DeadLetter]]:
        groups, refused = split(self._records_of(sent))
        now_ms = max(self._clock.now_ms(), sent.created_ms + 1)
        outgoing = [signed for group in groups for signed in self._signer.pack(group, now_ms=now_ms)]
        dead = [self._dead_letter_of(item, reason) for item in refused]
        if dead:
            self._add_dead_letters(dead)

        def delete_finished(db: sqlite3.Connection) -> None:
            for letter in dead:
                self._waiting.delete_finished(db, letter.kind, letter.document, letter.slip)

        # After a crash before this line, the record is refused again, and its dead letter already exists.
        self._outbox.replace(sent, outgoing, [item.record_key for item in refused], delete_finished)
        return sum(map(len, groups)), dead

    def _split_rebuildable(self, sent: OutboxEntry) -> tuple[list[SignableRecord], list[SignableRecord]]:
        """Split the records of a transaction into those that can be rebuilt from a document, and the others."""
        whole: list[SignableRecord] = []
        others: list[SignableRecord] = []
        for item in self._records_of(sent):
            _, is_whole = self._originals.find(item)
            (whole if is_whole else others).append(item)
        return whole, others

    def _records_of(self, sent: OutboxEntry) -> list[SignableRecord]:
        transaction = decode(self._outbox.signed_bytes([sent.number])[0], Transaction)
        return self._outbox.records_of(sent.number, transaction.items)

    def _dead_letter_of(self, item: SignableRecord, reason: str) -> DeadLetter:
        """Return the dead letter of a record, with its original document if that still exists."""
        document, _ = self._originals.find(item)
        return DeadLetter(document or item.data, item.kind, "delivery", reason, self._originals.slip_of(item))


def _split_after_refusal(
    items: list[SignableRecord], outcome: TransactionAnswer
) -> tuple[list[list[SignableRecord]], list[SignableRecord]]:
    """Return the groups in which to sign ``items`` again after a refusal, and the items that are rejected."""
    if outcome.fate is SubmitOutcome.RECORD and outcome.index < len(items):
        # The records before the invalid one are valid, or will be checked again in a smaller transaction.
        return [items[: outcome.index], items[outcome.index + 1 :]], [items[outcome.index]]
    if outcome.fate is SubmitOutcome.OLD:
        records = read_records([item.data for item in items])
        times_ms = [getattr(record, outcome.field) for record in records]
        old = [item for item, time_ms in zip(items, times_ms, strict=True) if time_ms < outcome.bound_ms]
        gone = {item.record_key for item in old}
        return [[item for item in items if item.record_key not in gone]], old
    if len(items) == 1:
        return [], items
    half = len(items) // 2
    return [items[:half], items[half:]], []
