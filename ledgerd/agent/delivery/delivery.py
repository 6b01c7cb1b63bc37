"""Submits the transactions in the outbox to a node, follows them until they are final, and signs expired ones again.

The *outbox* is the agent's table of signed transactions. It keeps each until a node reports it as final, and not just
as stored, because that node could still lose its disk, and with it the only copy (ADR 0012). A *dead letter* is a CDR
that could not be recorded, and is kept for the operator. The API calls the status of a transaction a *promise*.

``run`` repeats three kinds of task, which share the loaded transactions. In the ordinary case:

1. ``submit_next`` loads a transaction from the outbox, and posts it to a node, which stores it.
2. ``poll_submitted`` asks that node for its status, at growing intervals. Once it is final, it is deleted. For a lone
   transaction, the first task also waits for finality at the node, and then ends the interval.

A request to the API of the agent's own node submits its transaction itself, and leaves only the second step.

The third task, ``probe_failed_nodes``, finds out when a node that has failed can be used again.

What else can happen to a transaction (see ``_apply_outcome`` and ``_apply_statuses``):

- The node fails, or no longer knows the transaction. The same bytes are submitted again, possibly to another node.
- The node refuses a single record. That record becomes a dead letter, and the others are signed again.
- The node refuses a record, and the chain's rules may have changed since it was built. All records of the transaction
  are rebuilt from their documents. Only those that were built from several documents are signed again unchanged.
- The transaction is too large, or has calls that are too old. It is divided, or those calls become dead letters.
- The transaction expires, or its key is no longer valid. Its records are signed again.
- Another agent has recorded some of its calls. Those that it recorded differently become dead letters.
- It was signed while the clock was far ahead, and cannot get into a block yet. Its records are signed again.

Two transactions with the same records should never both be able to get into a block. Expiry by the agent's clock
is therefore not enough to replace a transaction: a node must have a final block that is at least as late as the expiry.
One that was signed ahead is the exception: its replacement is final long before, and nodes then drop it as a duplicate.

Nothing is lost by a crash. What is known about nodes is only in memory, so the agent submits the whole outbox again. A
node recognises the transactions that it has, and the ledger counts a record once.

Source: docs/connect/agent.md, "What delivery promises".
"""

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import chain, islice
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import msgspec
import structlog

from ledger.cdr import read_records
from ledger.codec import decode, decode_noncanonical
from ledger.errors import StoreError
from ledger.transaction import Transaction
from ledgerd.agent.building.pending_documents import PendingDocuments
from ledgerd.agent.dead_letters.queue import AddDeadLetters, DeadLetter
from ledgerd.agent.delivery.node_answers import (
    NodeAnswer,
    StatusAnswer,
    SubmitOutcome,
    TransactionAnswer,
    failure_reason,
    is_key_revoked,
    parse_conflicts,
    parse_status_answer,
    parse_submit_answer,
)
from ledgerd.agent.delivery.node_selection import BACKOFF_MS_MAX, NodeSelector
from ledgerd.agent.delivery.outbox import OriginalDocuments, Outbox, OutboxEntry, SignableRecord, Signer
from ledgerd.agent.delivery.request_size import RequestSize
from ledgerd.base.runtime.clock import LedgerClock, now_ms
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.records.vault.expired_records import ExpiredRecord, mark_expired

LOADED_TRANSACTIONS_MAX: Final = 2_000
"""The most transactions that are loaded from the outbox at a time. All others are only on disk."""
STALL_MS: Final = 120_000
"""Finality has stalled if the node's final block is older than this: two heartbeats of an idle chain."""
STALLED_TRANSACTIONS_MAX: Final = 32
"""During a stall, no more is submitted once the nodes have this many transactions. A node keeps each in memory, with a
block, and validates them again at every start. Emergency calls are exempt."""
POST_TRANSACTIONS: Final = 32
"""The most transactions in one request to a node."""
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
"""The longest time between two status requests for a transaction."""
FOLLOW_DELAY_S: Final = 1.0
"""How long the transactions that requests have submitted are collected before they are loaded together."""
RETRY_DELAY_MS: Final = 5_000
"""The time until a transaction is submitted again if it was too early by the node's clock."""
ALLOWANCE_MS: Final = 60_000
"""The pause after a node has refused transactions because the member has used up its daily allowance of data. It is
short, because the members can vote for a higher allowance at any time."""
IDLE_S: Final = 0.25
"""The pause of a task that found nothing to do."""
EMPTY_QUEUE_PAUSE_S: Final = 10.0
"""Replaces ``IDLE_S`` while there is nothing to deliver. A new transaction ends the pause at once."""
CLOCK_CHECK_MS: Final = 60_000
"""How often a node is asked for its time if there are no other requests."""
SIGNED_AHEAD_MS_MAX: Final = 600_000
"""A transaction that is dated further ahead is replaced. With a smaller error, it simply waits for its time."""
CLOCK_ERROR_MIN_MS: Final = 60_000
"""The smallest error of the clock that is logged."""

OTHER_VERSION: Final = (
    "HTTP 409: another agent or node has recorded this call and leg with other times or another outcome"
)
BY_OLD_RULES: Final = "rebuilt because the rules have changed: "
"""The beginning of the reason in dead letters whose records are rebuilt by new rules."""
BY_OLD_RULES_1_0: Final = "made anew, for the rules have changed since: "
"""The other wording that stored dead letters may have."""

AskNode = Callable[[str, str, bytes | None], Awaitable[NodeAnswer]]
"""Sends a request to a node, given its method, URL and MessagePack body; returns an awaitable NodeAnswer, which never
raises."""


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
    """Records that are final, but do not count because they are duplicates."""
    resigned: int = 0
    """Records that were signed again, because they had expired or shared a transaction with a refused one."""
    unrecordable: int = 0
    """Acknowledged records that the chain has refused in the last seven days, also before the start."""


@dataclass(slots=True)
class _LoadedTransaction:
    """A transaction loaded from the outbox."""

    entry: OutboxEntry
    """Its row in the outbox, without the signed bytes."""
    node: str = ""
    """The address of the node that has the transaction; empty if none is known."""
    is_under_way: bool = False
    """Whether a task is submitting it, so that no other task takes it."""
    is_counted: bool = False
    """Whether ``DeliveryCounters.stored`` includes its records, so that a second submission does not add them."""
    not_before_ms: int = 0
    """The earliest time to submit the transaction or ask for its status, by the monotonic clock."""
    poll_interval_ms: int = POLL_INTERVAL_MS
    """The time between its next status request and the one after that."""
    is_signing_key_outdated: bool = False
    """Whether the transaction was signed with an earlier key of the agent, which a node does not accept any more."""
    key_id: bytes = b""
    """The key that signed the transaction; empty until it is submitted."""


class Delivery:
    """Delivers the transactions of an outbox to the ledger until it is cancelled.

    Attributes:
        counters: The counts of records since the start.
        final_time_ms: The time of the latest final block in the last answer of a node; 0 before the first.
        submitted_by_requests: The IDs of transactions that are not loaded yet, and that a request to the agent's own
            node submits. They are only polled, unless the node turns out not to have them.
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
        ask_when_final: Callable[[str], Awaitable[NodeAnswer]] | None = None,
    ) -> None:
        """Prepare the delivery. Nothing is sent before ``run`` is called.

        Args:
            outbox: The signed transactions to deliver.
            waiting: The agent's pending documents, from which those of refused records are deleted.
            targets: Chooses the node for each request, and tracks which nodes have failed.
            signer: Signs records again with the agent's present key.
            clock: Gives the time of new transactions. It is set by the nodes' answers.
            ask: Sends a request to a node.
            add_dead_letters: Stores the dead letters of refused records.
            steady_ms: Returns the monotonic clock.
            pause: Waits for the given number of seconds.
            remaking: Has records rebuilt after a change of the rules. It is None if the rules never change.
            adapters: Each adapter by its name, to find the original documents of records that have to be rebuilt.
            ask_when_final: Requests a status that the node holds back until it is final. Without it, all are polled.
        """
        self.counters = DeliveryCounters()
        self.final_time_ms = 0
        self.submitted_by_requests = set[bytes]()
        self._outbox = outbox
        self._waiting = waiting
        self._targets = targets
        self._signer = signer
        self._clock = clock
        self._ask = ask
        self._ask_when_final = ask_when_final
        self._add_dead_letters = add_dead_letters
        self._steady_ms = steady_ms
        self._pause = pause
        self._remaking = remaking
        self._originals = OriginalDocuments(outbox.vault, adapters)

        self._loaded: dict[int, _LoadedTransaction] = {}
        """The transactions that are in memory, by their number in the outbox."""
        self._last_loaded_number = 0
        """The number up to which the outbox has been loaded in order."""
        self._urgent_ids: list[bytes] = []
        """The ids of urgent transactions, which are loaded ahead of that order."""
        self._probe_transaction = b""
        """A transaction that a node has accepted, with which failed nodes are tested."""
        self._request_size = RequestSize()
        self._grown = asyncio.Event()
        """Is set when the outbox has new transactions or one is final, which ends the pause of the tasks."""
        self._is_all_loaded = False
        self._notification: asyncio.TimerHandle | None = None
        self._unreadable_since_ms: int | None = None
        """The time since which the outbox has been unreadable, or None. Its transactions are at least that old."""

        self._clock_check_due_ms = 0
        """When a node is next asked for its time, by the monotonic clock."""
        self._final_age_ms = 0
        """The age of the latest final block in the last answer of a node."""
        self._no_allowance_until_ms = 0
        """The end of the pause for a used-up allowance, by the monotonic clock."""
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="outbox")
        self._log = structlog.get_logger().bind(part="delivery")

    @property
    def oldest_ms(self) -> int | None:
        """Return the time of arrival of the oldest document that is signed but not final; None if there is none."""
        unloaded_ms = self._unreadable_since_ms if self._outbox.records else None
        return next((loaded.entry.taken_ms for loaded in self._loaded.values()), unloaded_ms)

    @property
    def is_stalled(self) -> bool:
        """Return whether nothing becomes final, and further transactions stay in the outbox meanwhile."""
        if self._final_age_ms <= STALL_MS:
            return False
        submitted = (loaded for loaded in self._loaded.values() if loaded.node or loaded.is_under_way)
        # Counting stops at the limit, because thousands of transactions may be loaded.
        return len(list(islice(submitted, STALLED_TRANSACTIONS_MAX))) == STALLED_TRANSACTIONS_MAX

    def notify(self, urgent: Sequence[bytes] = ()) -> None:
        """Notify the delivery of new transactions in the outbox. Call it from the event loop's thread.

        ``urgent`` has the ids of the transactions that are to be submitted first.
        """
        self._urgent_ids += urgent
        self._is_all_loaded = False
        self._grown.set()

    def notify_later(self) -> None:
        """Call ``notify`` within ``FOLLOW_DELAY_S``, for transactions that requests submit."""
        loop = asyncio.get_running_loop()
        if self._notification is None or self._notification.when() <= loop.time():
            self._notification = loop.call_later(FOLLOW_DELAY_S, self.notify)

    async def run(self) -> None:
        """Deliver until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(SIMULTANEOUS_POSTS_MAX):
                    group.create_task(self._repeat(self.submit_next))
                group.create_task(self._repeat(self.poll_submitted))
                group.create_task(self._repeat(self.probe_failed_nodes))
        finally:
            # The thread finishes its work. At the next start, the whole outbox is submitted again.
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
        """Return whether there is nothing to deliver, the clock is confirmed, and no node has failed."""
        return not self._outbox.records and self._clock.is_confirmed and not any(self._targets.failure_counts.values())

    async def _in_thread[T](self, work: Callable[..., T], *arguments: Any) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)

    # -- submitting --------------------------------------------------------------------------------------------------

    async def submit_next(self) -> bool:
        """Submit the next transactions, as many as fit into one request; return whether there were any."""
        if self._steady_ms() < self._no_allowance_until_ms:
            return False

        if self._urgent_ids:
            urgent_ids = self._urgent_ids
            self._urgent_ids = []
            for entry in await self._in_thread(self._outbox.find, urgent_ids):
                self._loaded.setdefault(entry.number, _LoadedTransaction(entry))
        if not self._is_all_loaded and len(self._loaded) < LOADED_TRANSACTIONS_MAX:
            await self._load_transactions()

        batch = self._take_unsent()
        if not batch:
            return False
        try:
            # Read only when a node is available, because this takes megabytes, and an outage may last long.
            url = await self._choose_node()
            raws = await self._in_thread(self._outbox.signed_bytes, [loaded.entry.number for loaded in batch])
            answer = await self._post(url, msgspec.msgpack.encode(raws))
            answers = parse_submit_answer(answer, len(batch))
            outcomes = [self._tolerate_key_fault(outcome, raw) for outcome, raw in zip(answers, raws, strict=True)]

            if any(outcome.fate is SubmitOutcome.AGAIN for outcome in outcomes):
                self._note_node_failure(url, answer, outcomes)
            else:
                self._targets.note_success(url)
                self._probe_transaction = raws[0]

            for loaded, outcome, raw in zip(batch, outcomes, raws, strict=True):
                loaded.key_id = decode_noncanonical(raw, Transaction).envelope.key_id
                await self._apply_outcome(loaded, outcome, url)
        finally:
            for loaded in batch:
                loaded.is_under_way = False
        if len(self._loaded) == 1 and batch[0].node:
            await self._poll_when_final(batch[0])
        return True

    async def _poll_when_final(self, loaded: _LoadedTransaction) -> None:
        """Have a lone transaction polled as soon as it is final. Many are cheaper to poll together, at intervals."""
        if self._ask_when_final is None:
            return
        tx_id = loaded.entry.tx_id
        report = parse_status_answer(await self._ask_when_final(f"{loaded.node}/v1/promises?tx_ids={tx_id.hex()}"))
        status = report.of.get(tx_id) if report is not None else None
        # The answer is not applied here, because the polling task may be applying another one at the same time.
        if status is not None and status.state == "final":
            loaded.not_before_ms = 0
            self._grown.set()

    async def _post(self, url: str, body: bytes) -> NodeAnswer:
        """Post transactions, and size later requests by the time that this takes."""
        began_ms = self._steady_ms()
        answer = await self._ask("POST", f"{url}/v1/transactions", body)
        if answer.status:
            self._request_size.note_answer(len(body), self._steady_ms() - began_ms)
        else:
            self._request_size.note_no_answer()
        return answer

    async def _load_transactions(self) -> None:
        """Load more transactions from the outbox. Concurrent calls are safe: none loads a transaction again."""
        room = LOADED_TRANSACTIONS_MAX - len(self._loaded)
        # This is set before the read, so that a ``notify`` during the read is not overwritten.
        self._is_all_loaded = True
        try:
            entries = await self._in_thread(self._outbox.load, self._last_loaded_number, room)
        except BaseException:
            # Otherwise, the outbox would not be read again before a new transaction arrives.
            self._is_all_loaded = False
            self._unreadable_since_ms = self._unreadable_since_ms or now_ms()
            raise
        self._unreadable_since_ms = None

        if len(entries) == room:
            self._is_all_loaded = False
        for entry in entries:
            if entry.number > self._last_loaded_number:
                self._loaded.setdefault(entry.number, self._newly_loaded(entry))
                self._last_loaded_number = entry.number

    def _newly_loaded(self, entry: OutboxEntry) -> _LoadedTransaction:
        if entry.tx_id not in self.submitted_by_requests:
            return _LoadedTransaction(entry)
        self.submitted_by_requests.remove(entry.tx_id)
        self.counters.stored += entry.records
        (own_node,) = self._targets.failure_counts
        return _LoadedTransaction(entry, own_node, is_counted=True, key_id=self._signer.key_id)

    def _take_unsent(self) -> list[_LoadedTransaction]:
        """Return unsent transactions, as many as fit into one request: emergency calls first, then the oldest."""
        now_ms = self._steady_ms()
        size = 0
        batch: list[_LoadedTransaction] = []
        urgent = [loaded for loaded in self._loaded.values() if loaded.entry.is_urgent]
        in_order = () if self.is_stalled else self._loaded.values()
        # An urgent transaction is in both. The second time, it is skipped because it is under way.
        for loaded in chain(urgent, in_order):
            if loaded.node or loaded.is_under_way or loaded.not_before_ms > now_ms:
                continue
            size += loaded.entry.size
            is_request_full = size > self._request_size.bytes_max or len(batch) == POST_TRANSACTIONS
            if batch and is_request_full:
                break
            loaded.is_under_way = True
            batch.append(loaded)
        return batch

    def _tolerate_key_fault(self, outcome: TransactionAnswer, raw: bytes) -> TransactionAnswer:
        """Return ``outcome``, or AGAIN in its place if the node refused the agent's present signing key.

        The transaction is then submitted again later: the key may become valid, or the node may not know it yet.
        """
        is_present_key_refused = (
            outcome.fate is SubmitOutcome.KEY and decode(raw, Transaction).envelope.key_id == self._signer.key_id
        )
        return TransactionAnswer(SubmitOutcome.AGAIN, outcome.reason) if is_present_key_refused else outcome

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
            reasons = (outcome.reason for outcome in outcomes if outcome.fate is SubmitOutcome.AGAIN)
            why = next(reasons, failure_reason(answer))
            self._log.warning("delivery failed, records kept", node=url, status=answer.status, why=why)

    async def _apply_outcome(self, loaded: _LoadedTransaction, outcome: TransactionAnswer, url: str) -> None:
        """Apply a node's answer to a submitted transaction."""
        if outcome.fate is SubmitOutcome.AGAIN:
            # The transaction stays unsent, so a later request takes it again.
            return
        if outcome.fate in {SubmitOutcome.STORED, SubmitOutcome.ENDED, SubmitOutcome.KEY}:
            # A transaction that has expired, or whose key is outdated, may have got into a block earlier. It is polled
            # like a stored one, and its status decides whether its records are signed again.
            loaded.is_signing_key_outdated = outcome.fate is SubmitOutcome.KEY
            if outcome.fate is SubmitOutcome.STORED and not loaded.is_counted:
                loaded.is_counted = True
                self.counters.stored += loaded.entry.records
            loaded.node = url
            loaded.poll_interval_ms = POLL_INTERVAL_MS
            loaded.not_before_ms = self._steady_ms() + FIRST_POLL_DELAY_MS
        elif outcome.fate is SubmitOutcome.LATER and self._is_signed_ahead(loaded.entry):
            await self._sign_again(loaded, _keep_together, reason="")
        elif outcome.fate is SubmitOutcome.LATER:
            self._log.warning("delivery too early, records kept", node=url, why=outcome.reason)
            loaded.not_before_ms = self._steady_ms() + RETRY_DELAY_MS
            # The agent's clock may be ahead, so it is checked at once.
            self._clock_check_due_ms = 0
        elif outcome.fate is SubmitOutcome.ALLOWANCE:
            if self._steady_ms() >= self._no_allowance_until_ms:
                self._log.warning("daily allowance used up, records kept", node=url, why=outcome.reason)
            self._no_allowance_until_ms = self._steady_ms() + ALLOWANCE_MS
        else:
            # The node will never accept this transaction: a record is invalid or too old, or it is too large.
            was_rebuilt = await self._rebuild_records(loaded, outcome)
            if not was_rebuilt:
                await self._sign_again(loaded, lambda items: _split_after_refusal(items, outcome), outcome.reason)

    # -- transaction status ------------------------------------------------------------------------------------------

    async def poll_submitted(self) -> bool:
        """Ask a node for the status of submitted transactions, as many as fit into one request.

        Returns whether there are more transactions to ask about now.
        """
        now_ms = self._steady_ms()
        due = [loaded for loaded in self._loaded.values() if loaded.node and loaded.not_before_ms <= now_ms]
        if not due:
            if self._clock_check_due_ms <= now_ms or not self._clock.is_confirmed:
                # A request without transactions only fetches the node's time.
                await self._request_statuses(await self._choose_node(), [])
            return False

        # The node that stored the first due transaction is asked, unless it is failing. Another node is then asked
        # about the transactions of both.
        storing_url = due[0].node
        is_failing = self._targets.failure_counts.get(storing_url)
        url = await self._choose_node() if is_failing else storing_url
        due_at_node = (loaded for loaded in due if loaded.node in {storing_url, url})
        batch = list(islice(due_at_node, STATUS_BATCH_SIZE))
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
        report = parse_status_answer(await self._ask_for_statuses(url, entries))
        if report is None:
            return False
        statuses = (report.of.get(entry.tx_id) for entry in entries)
        return all(status is not None and status.state in {"final", "void"} for status in statuses)

    async def _ask_for_statuses(self, url: str, entries: Sequence[OutboxEntry]) -> NodeAnswer:
        ids = ",".join(entry.tx_id.hex() for entry in entries)
        return await self._ask("GET", f"{url}/v1/promises?tx_ids={ids}", None)

    async def _request_statuses(self, url: str, batch: list[_LoadedTransaction]) -> None:
        """Ask a node for the statuses of ``batch`` and apply them. Its answer also sets the agent's clock."""
        # Revocations are read first. If one is final, and a later answer does not have a transaction of that key in a
        # block, it never will be in one. In the other order, it could have become final between the two answers.
        revoked = await self._find_revoked_keys(url, batch)
        offset_ms = self._clock.wall_offset_ms()
        answer = await self._ask_for_statuses(url, [loaded.entry for loaded in batch])
        report = parse_status_answer(answer)

        now_ms = self._steady_ms()
        for loaded in batch:
            loaded.not_before_ms = now_ms + loaded.poll_interval_ms
            loaded.poll_interval_ms = min(loaded.poll_interval_ms * 6 // 5, POLL_INTERVAL_MS_MAX)
        if report is None:
            self._note_node_failure(url, answer)
            return
        self._targets.note_success(url)

        self.final_time_ms = report.final_time_ms
        # If the system's clock was set during the request, the time in the answer is outdated.
        wrong_ms = 0 if self._clock.has_stepped_since(offset_ms) else self._clock.set_to_node_time(report.now_ms)
        self._clock_check_due_ms = now_ms + CLOCK_CHECK_MS
        self._final_age_ms = report.now_ms - report.final_time_ms
        if abs(wrong_ms) > CLOCK_ERROR_MIN_MS:
            self._log.warning("clock is wrong, using the node's time", node=url, wrong_ms=wrong_ms)
        await self._apply_statuses(url, batch, report, revoked)

    async def _find_revoked_keys(self, url: str, batch: list[_LoadedTransaction]) -> set[bytes]:
        """Return the agent's earlier keys that have signed some of ``batch``, and whose revocation is final."""
        revoked = set()
        earlier_keys = {loaded.key_id for loaded in batch} - {self._signer.key_id, b""}
        for key_id in earlier_keys:
            answer = await self._ask("GET", f"{url}/v1/state?key=key/{key_id.hex()}", None)
            if is_key_revoked(answer):
                revoked.add(key_id)
        return revoked

    async def _apply_statuses(
        self, url: str, batch: list[_LoadedTransaction], report: StatusAnswer, revoked: set[bytes]
    ) -> None:
        """Delete the transactions that a node reports as final, and replace those that can never become final.

        ``revoked`` has the keys whose transactions can no longer get into a block.
        """
        finished: list[tuple[_LoadedTransaction, int]] = []
        for loaded in batch:
            entry = loaded.entry
            status = report.of.get(entry.tx_id)
            if status is None:
                continue
            if status.state in {"final", "void"}:
                # A void transaction has only duplicates. A node reports that once the earlier records are final.
                void_count = entry.records if status.state == "void" else status.void
                if not void_count or await self._reject_conflicts(url, entry):
                    finished.append((loaded, void_count))
            elif status.state != "included" and (loaded.key_id in revoked or self._is_signed_ahead(entry)):
                await self._sign_again(loaded, _keep_together, reason="")
            elif status.state in {"expired", "unknown"}:
                has_expired_for_good = report.final_time_ms >= entry.expires_ms
                cannot_be_submitted = loaded.is_signing_key_outdated and status.state == "unknown"
                if has_expired_for_good or cannot_be_submitted:
                    await self._sign_again(loaded, _keep_together, reason="")
                elif status.state == "unknown":
                    # The node has lost its disk, or it is not the one that stored the transaction. Without a node, the
                    # transaction is submitted again.
                    loaded.node = ""
                    loaded.not_before_ms = 0
        if finished:
            await self._delete_final(finished)

    async def _reject_conflicts(self, url: str, entry: OutboxEntry) -> bool:
        """Make dead letters of the duplicates that contradict the records that count. Returns False to try later."""
        indexes = parse_conflicts(await self._ask("GET", f"{url}/v1/transactions/{entry.tx_id.hex()}/conflicts", None))
        if indexes:
            await self._in_thread(self._move_to_dead_letters, entry, set(indexes))
        return indexes is not None

    def _move_to_dead_letters(self, entry: OutboxEntry, indexes: set[int]) -> None:
        vault = self._outbox.vault
        items = [item for index, item in enumerate(self._outbox.records_of(entry.number)) if index in indexes]
        with self._outbox.moving:
            # After a crash, the vault may no longer have these records, and their dead letters already exist.
            rows = vault.find([item.record_key for item in items])
            items = [item for item in items if (row := rows.get(item.record_key)) and row.tx_id == entry.tx_id]
            dead_letters = [self._dead_letter_of(item, OTHER_VERSION) for item in items]
            self._add_dead_letters(dead_letters)
            # If the vault kept them, a retry of the dead letter would be taken for a repeat, and vanish.
            with vault.transaction(discarded=[item.record_key for item in items]) as db:
                for letter in dead_letters:
                    self._waiting.delete_finished(db, letter.kind, letter.document, letter.slip)

    def _is_signed_ahead(self, entry: OutboxEntry) -> bool:
        """Return whether a transaction is dated far after the present, as both clocks and the chain have it."""
        # A recent final block shows that the clocks are right now, and not behind.
        is_present_confirmed = self._clock.is_confirmed and 0 <= self._final_age_ms <= STALL_MS
        return is_present_confirmed and entry.created_ms > max(self._clock.now_ms(), now_ms()) + SIGNED_AHEAD_MS_MAX

    async def _delete_final(self, finished: list[tuple[_LoadedTransaction, int]]) -> None:
        """Delete final transactions from the outbox; each is given with the number of duplicates among its records."""

        def update_counters() -> None:
            self.counters.final += sum(loaded.entry.records for loaded, _ in finished)
            self.counters.void += sum(void_count for _, void_count in finished)

        all_void = [loaded.entry for loaded, void_count in finished if void_count == loaded.entry.records]
        entries = [loaded.entry for loaded, _ in finished]
        await self._in_thread(self._outbox.delete_final, entries, update_counters, all_void)
        for loaded, _ in finished:
            self._loaded.pop(loaded.entry.number, None)

    # -- nodes that failed -------------------------------------------------------------------------------------------

    async def probe_failed_nodes(self) -> bool:
        """Check whether failed nodes answer again, while another node is in use.

        This runs in the background, because a request to a dead node may take half a minute. Always returns False, so
        that ``_repeat`` pauses before the next check.
        """
        for url, is_refusing in self._targets.nodes_to_check(self._steady_ms()).items():
            # A node that answers status requests may still refuse transactions. So it gets a transaction that another
            # node has already stored.
            probe = self._probe_transaction
            if is_refusing and probe:
                answer = await self._ask("POST", f"{url}/v1/transactions", msgspec.msgpack.encode([probe]))
                (outcome,) = parse_submit_answer(answer, 1)
                is_back = self._tolerate_key_fault(outcome, probe).fate is not SubmitOutcome.AGAIN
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
        if outcome.fate is not SubmitOutcome.RECORD or not remaking:
            return False
        if not await remaking.may_have_changed_since(loaded.entry.taken_ms):
            return False
        rebuildable, others = await self._in_thread(self._split_rebuildable, loaded.entry)
        if not rebuildable:
            return False

        # A record is rebuilt by making its document a dead letter, and retrying that at once.
        dead_letters = await self._sign_again(loaded, lambda _: ([others], rebuildable), BY_OLD_RULES + outcome.reason)
        # The retry must follow their removal from the outbox, or their records would be recognised as known. After a
        # crash before this line, the next start requests it.
        remaking.send_again(dead_letters)
        return True

    async def _sign_again(self, loaded: _LoadedTransaction, split: Split, reason: str) -> list[DeadLetter]:
        """Sign the records of a transaction again, in the groups that ``split`` returns.

        Returns the dead letters of the records that ``split`` rejects.
        """
        resigned_count, dead_letters = await self._in_thread(self._replace_transaction, loaded.entry, split, reason)
        self._loaded.pop(loaded.entry.number, None)
        self.counters.resigned += resigned_count
        self.notify()
        return dead_letters

    def _replace_transaction(self, entry: OutboxEntry, split: Split, reason: str) -> tuple[int, list[DeadLetter]]:
        """Replace a transaction in the outbox by newly signed ones. This blocks, and runs in the thread.

        Returns the number of records that were signed again, and the dead letters of the others.
        """
        items = self._outbox.records_of(entry.number)
        groups, refused = split(items)
        # A later time gives the new transaction another id, even if its records and key are the same.
        earliest_ms = 0 if self._is_signed_ahead(entry) else entry.created_ms + 1
        now_ms = max(self._clock.now_ms(), earliest_ms)
        with self._outbox.moving:
            # A sender may have submitted a record again, which then has its new position already.
            rows = self._outbox.vault.find([item.record_key for item in items])
            moved = {key: (row.tx_id, row.index) for key, row in rows.items() if row.tx_id not in {None, entry.tx_id}}
            groups = [[item for item in group if item.record_key not in moved] for group in groups]
            refused = [item for item in refused if item.record_key not in moved]
            outgoing = [signed for group in groups for signed in self._signer.pack(group, now_ms=now_ms)]
            dead_letters = [self._dead_letter_of(item, reason) for item in refused]
            if dead_letters:
                self._add_dead_letters(dead_letters)
            positions = moved | {key: (new.tx_id, index) for new in outgoing for index, key in enumerate(new.keys)}
            refusal = "" if reason.startswith(BY_OLD_RULES) else reason.removeprefix("HTTP 422: ")
            expired = _expired_records(entry.tx_id, items, positions, refusal=refusal, now_ms=now_ms)

            def save(db: sqlite3.Connection) -> None:
                for letter in dead_letters:
                    self._waiting.delete_finished(db, letter.kind, letter.document, letter.slip)
                mark_expired(db, expired)

            # After a crash before this line, the record is refused again, and its dead letter already exists.
            self._outbox.replace(entry, outgoing, [item.record_key for item in refused], save)
        self._report_expired(expired)
        return sum(map(len, groups)), dead_letters

    def _report_expired(self, records: Sequence[ExpiredRecord]) -> None:
        log = self._log.bind(part="api")
        if count := sum(record.new_tx_id is not None for record in records):
            log.info("expired records signed again", tx_id=records[0].tx_id.hex(), records=count)
        for record in records:
            if record.refusal:
                self.counters.unrecordable += 1
                url = f"/v1/records/{record.tx_id.hex()}/{record.tx_index}"
                log.error("acknowledged record cannot be recorded", url=url, error=record.refusal)

    def _split_rebuildable(self, entry: OutboxEntry) -> tuple[list[SignableRecord], list[SignableRecord]]:
        """Split the records of a transaction into those that can be rebuilt from a document, and the others."""
        rebuildable: list[SignableRecord] = []
        others: list[SignableRecord] = []
        for item in self._outbox.records_of(entry.number):
            _, is_rebuildable = self._originals.find(item)
            if is_rebuildable:
                rebuildable.append(item)
            else:
                others.append(item)
        return rebuildable, others

    def _dead_letter_of(self, item: SignableRecord, reason: str) -> DeadLetter:
        """Return the dead letter of a record, with its original document if that still exists."""
        document, _ = self._originals.find(item)
        return DeadLetter(document or item.data, item.kind, "delivery", reason, self._originals.slip_of(item))


def _expired_records(
    tx_id: bytes,
    items: Sequence[SignableRecord],
    positions: Mapping[bytes, tuple[bytes | None, int]],
    *,
    refusal: str,
    now_ms: int,
) -> list[ExpiredRecord]:
    """Return what became of the acknowledged records of a transaction. Those not in ``positions`` get ``refusal``."""
    records = []
    for index, item in enumerate(items):
        if item.is_acknowledged:
            new_tx_id, new_index = positions.get(item.record_key, (None, 0))
            record = ExpiredRecord(tx_id, index, item.data, now_ms, new_tx_id, new_index)
            records.append(record._replace(refusal=refusal) if new_tx_id is None else record)
    return records


def _keep_together(items: list[SignableRecord]) -> tuple[list[list[SignableRecord]], list[SignableRecord]]:
    """Return all records as one group, and reject none. This is the ``Split`` for a transaction without a fault."""
    return [items], []


def _split_after_refusal(
    items: list[SignableRecord], outcome: TransactionAnswer
) -> tuple[list[list[SignableRecord]], list[SignableRecord]]:
    """Return the groups in which to sign ``items`` again after a refusal, and the items that are rejected."""
    if outcome.fate is SubmitOutcome.RECORD and outcome.index < len(items):
        # The records before the invalid one are valid, or will be checked again in a smaller transaction.
        before = items[: outcome.index]
        after = items[outcome.index + 1 :]
        return [before, after], [items[outcome.index]]

    if outcome.fate is SubmitOutcome.OLD:
        records = read_records([item.data for item in items])
        times_ms = [getattr(record, outcome.field) for record in records]
        too_old = [item for item, time_ms in zip(items, times_ms, strict=True) if time_ms < outcome.bound_ms]
        too_old_keys = {item.record_key for item in too_old}
        in_time = [item for item in items if item.record_key not in too_old_keys]
        return [in_time], too_old

    # The transaction is too large, or the node named no record of it. It is halved, down to a single refused record.
    if len(items) == 1:
        return [], items
    half = len(items) // 2
    return [items[:half], items[half:]], []
