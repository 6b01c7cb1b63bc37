"""The event loop of a node: connects consensus, gossip and sync with clock, store and network.

One task does everything that changes the chain, in turns: it processes messages, writes the results to disk, and only
then sends and answers. During a write, transactions for the next one are checked.

Source: docs/develop/architecture.md, "Pure cores, one driver".
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Protocol, TypeVar

from consensus.engine import Engine
from consensus.engine_output import (
    BlockFinal,
    Event,
    FaultProven,
    HeadChanged,
    MessageVerdict,
    StepOutput,
    TransactionDropped,
)
from consensus.pending_transactions import PENDING
from ledger.block import Block, Vote, block_id_of
from ledger.errors import LedgerError, ProgramTooOld, StoreError, StoreFull, UnknownParent
from ledger.state.validation import CheckedTransaction
from ledger.storage.store import Store, WriteBatch
from ledger.util.caches import drop_oldest
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.logs import get_log, is_debugging
from ledgerd.base.runtime.node_counters import NodeCounters
from ledgerd.node.core.admission_queue import AdmissionQueue, ValidTransaction
from ledgerd.node.core.evidence import log_fault
from ledgerd.node.core.inbox import Inbox
from ledgerd.node.core.monitoring.signing_monitor import SigningMonitor
from ledgerd.node.core.scrubber import describe_damage
from p2p import limits
from p2p.clock_and_signature_reports import PeerReportExchange
from p2p.decisions import DecisionExchange
from p2p.gossip import Gossip
from p2p.links import LinkState
from p2p.messages import Decisions, Message, Seen
from p2p.peer_scores import PeerId
from p2p.sync import Sync, is_for_sync
from p2p.transport import Transport

T = TypeVar("T")

REMEMBERED_MAX = 50_000
"""Accepted and dropped transactions to remember for status requests."""
DISK_FULL_RETRY_S = 1.0
CLOCK_SET_MS = 100
"""If the wall clock moves this much relative to the monotonic clock, it was set by hand or by NTP."""
REST_MS_MAX = 5_000
"""An idle node skips slots for at most this long, so that it notices if the wall clock is set."""
FATAL_ERRORS = (StoreError, ProgramTooOld)
"""Errors after which a node stops."""


def log_block(event: str, block: Block) -> None:
    """Log an event of a block at the level ``debug``."""
    if is_debugging():
        header = block.sealed.header
        get_log("driver").debug(
            event,
            height=header.height,
            id=block_id_of(header).hex(),
            slot=header.slot,
            transactions=len(block.body),
            records=header.totals.records,
        )


class EventListener(Protocol):
    """Receives the events of the engine in order, after they are on disk."""

    def on_event(self, event: Event) -> None:
        """Process an event of the engine, such as a final block."""


class Driver:
    """Runs a node: passes peers' messages to consensus, gossip and sync, and writes the results before it sends them.

    Attributes:
        interceptors: functions that get each message first; one that returns True has processed it.
        changes: a number that grows whenever the chain or the state of sync may have changed.
    """

    def __init__(
        self,
        *,
        engine: Engine,
        gossip: Gossip,
        sync: Sync,
        seen: PeerReportExchange,
        decisions: DecisionExchange,
        rows: Callable[[], list[tuple[bytes, bytes | None]]] = list,
        store: Store,
        check: Callable[[bytes], CheckedTransaction],
        check_together: Callable[[Sequence[bytes]], Sequence[CheckedTransaction | None]],
        start_checks: Callable[[Sequence[bytes]], None],
        listener: EventListener,
        clock: Callable[[], int] = now_ms,
    ) -> None:
        """rows: returns further rows to write in each turn. clock: returns the wall clock in UTC milliseconds."""
        self.engine = engine
        self.gossip = gossip
        self.sync = sync
        self.seen = seen
        self.decisions = decisions
        self._rows = rows
        self.changes = 0
        self.counters = NodeCounters()
        self.accepted: OrderedDict[bytes, None] = OrderedDict()
        self.dropped: OrderedDict[bytes, str] = OrderedDict()
        self.failure: StoreError | ProgramTooOld | None = None
        self.is_disk_full = False
        self.transport: Transport | None = None
        self.interceptors: list[Callable[[Message, PeerId], bool]] = []
        self._store = store
        self._listener = listener
        self._clock = clock
        self._keys = engine.head.chain.state.keys
        self._inbox = Inbox(gossip.wasted_time)
        self._admission_queue = AdmissionQueue(
            engine,
            gossip,
            sync,
            check=check,
            check_together=check_together,
            start_checks=start_checks,
            reject=self.reject,
            clock=clock,
        )
        self._writing: list[ValidTransaction] = []
        self._clock_offset_ms = self._clock() - steady_ms()
        self._wake = asyncio.Event()
        self._idle_until_ms: int | None = None
        """While slots are skipped, when the engine next has something to do without input."""
        self._timer_head: object = None
        """The head when the engine's timer last ran."""
        self._sent_votes: dict[bytes, Vote] = {}
        self._writer = ThreadPoolExecutor(1, thread_name_prefix="store")
        self._is_over = False
        self._log = get_log("driver")
        for height, block_id, error in engine.discarded:
            self._log.warning(
                "invalid stored block discarded", height=height, id=block_id.hex(), error=error.sentence()
            )
        engine.pending.new_spread_check = lambda: gossip.seal_filter(now_ms=steady_ms()).admits
        latest = engine.signing.latest
        producers = engine.head.chain.state.voting.producers
        gossip.votes_restored(vote for producer in producers if (vote := latest.vote_of(producer.key_id)) is not None)
        self.signing_monitor = SigningMonitor(engine, lambda: seen.skews_ms, self._log)

    # -- interface ---------------------------------------------------------------------------------------------------

    def attach(self, transport: Transport) -> None:
        """Send messages over ``transport`` from now on."""
        self.transport = transport

    def submit(self, raw: bytes) -> asyncio.Future[bool]:
        """Submit an encoded transaction.

        The future is done when the transaction is on disk: True if it is new, False if it was stored before. If the
        transaction is refused, the future raises the error.
        """
        self._wake.set()
        future = self._admission_queue.submit(raw)
        if self._is_over:
            # Records may still be packed when the store has failed already.
            self._fail_submissions()
        return future

    @property
    def is_busy(self) -> bool:
        """Return whether ``submit`` refuses transactions at the moment."""
        return self._admission_queue.is_overloaded or self.gossip.is_backlogged()

    def wake(self) -> None:
        """Start the next turn at once, because there is something to send."""
        self._wake.set()

    def send(self, peer_id: PeerId, message: Message) -> None:
        """Send a message to a peer, if it is connected."""
        if self.transport is not None:
            self.transport.send(peer_id, message)

    def link_state(self, peer_id: PeerId) -> LinkState:
        """Return the state of the connection to a peer."""
        return LinkState() if self.transport is None else self.transport.link_state(peer_id)

    async def write_rows(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        """Write rows to the store, between the driver's own writes. Raises StoreError."""
        await self.run_between_writes(lambda: self._store.write(WriteBatch([*rows], [])))

    async def run_between_writes(self, work: Callable[[], None]) -> None:
        """Run ``work`` in the thread that writes to the store. Raises StoreError."""
        if self._is_over:
            raise self.failure or StoreError("the node is stopping")
        await asyncio.get_running_loop().run_in_executor(self._writer, work)

    def receive(self, peer_id: PeerId, message: Message, octets: int = 0) -> Awaitable[object] | None:
        """Queue a message of a peer. If the result is not None, await it before reading the peer's next message.

        octets: size of the message as received.
        """
        self._wake.set()
        return self._inbox.put(message, peer_id, octets)

    def peer_up(self, peer_id: PeerId, version: int = 1, *, is_direct: bool = True) -> None:
        """Add a peer that has connected, with the negotiated protocol version; a peer's id is its key id."""
        self.gossip.peer_up(peer_id, peer_id, now_ms=steady_ms(), version=version, is_direct=is_direct)
        self.engine.note_message_from(peer_id, now_ms=self._clock())
        self.engine.set_supported_decisions(peer_id, ())  # it may have another program now
        self.sync.peer_up(peer_id, now_ms=steady_ms(), version=version)
        self.seen.peer_up(peer_id, now_ms=steady_ms())
        self.decisions.peer_up(peer_id, version, now_ms=steady_ms())
        self._wake.set()

    def peer_down(self, peer_id: PeerId) -> None:
        """Remove a peer that has disconnected."""
        self.gossip.peer_down(peer_id, now_ms=steady_ms())
        self.sync.peer_down(peer_id, now_ms=steady_ms())
        self.seen.peer_down(peer_id)
        self.decisions.peer_down(peer_id)
        self._wake.set()

    def is_being_stored(self, tx_id: bytes) -> bool:
        """Return whether a checked transaction is being written: it may be on disk, but is not in the pool yet."""
        return any(c.tx.tx_id == tx_id for c in (*self._writing, *self._admission_queue.checked))

    # -- the loop ----------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run until cancelled, or until a fatal error, which is then in ``failure``."""
        try:
            while True:
                await self._wait()
                await self._run_turn()
        except FATAL_ERRORS as error:
            self.failure = error
            is_store = isinstance(error, StoreError)
            self._log.error("store failed" if is_store else "program too old", error=describe_damage(error))
        finally:
            self._is_over = True
            self._fail_submissions()
            self._writer.shutdown(wait=True)

    def _wait_ms(self) -> int:
        """Return the milliseconds until the next timer; 0 or less if something is due."""
        if self._admission_queue:
            return 0
        timers = [core.next_timer_ms() for core in (self.gossip, self.sync, self.seen, self.decisions)]
        engine_ms = self._engine_wait_ms()
        self._idle_until_ms = None
        if engine_ms > 0 and self.engine.head is self._timer_head and self.signing_monitor.is_quiet:
            self._idle_until_ms = self.engine.idle_until_ms(self.seen.is_delivered)
        if self._idle_until_ms is not None:
            engine_ms = max(engine_ms, min(self._idle_until_ms - self._clock(), REST_MS_MAX))
        return min([engine_ms, *(due_ms - steady_ms() for due_ms in timers if due_ms is not None)])

    async def _wait(self) -> None:
        """Sleep until something arrives or a timer is due."""
        delay_s = self._wait_ms() / 1000
        if delay_s > 0 and not self._wake.is_set():
            timer = asyncio.get_running_loop().call_later(delay_s, self._wake.set)
            try:
                await self._wake.wait()
            finally:
                timer.cancel()
        else:
            await asyncio.sleep(0)
        self._wake.clear()

    def _engine_wait_ms(self) -> int:
        """Return the milliseconds until the engine's next timer; 0 if the wall clock was set back."""
        wait_ms = self.engine.next_timer_ms() - self._clock()
        return wait_ms if wait_ms <= 2 * self.engine.genesis.parameters.slot_ms else 0

    async def _run_turn(self) -> None:
        """Run one turn: process input, write to disk once, then send."""
        if self._idle_until_ms is not None and (time_ms := self._clock()) < self._idle_until_ms:
            # Input meets the engine in the same state as if it had not skipped the start of this slot.
            self._handle_engine_timer(time_ms)
        self._process_messages()
        self._handle_timers()
        self._run_gossip()
        self._run_sync()
        ready = self.engine.take_ready()
        self.changes += 1
        ready.puts.extend(self._rows())
        if not ready:
            await self._admission_queue.fill_next_write()
        self._writing = self._admission_queue.take_checked()
        await self._write(ready, self._writing)
        self._after_write(ready, self._writing)
        self._writing = []
        self._run_gossip()
        self._run_sync()
        self.changes += 1

    def _process_messages(self) -> None:
        """Pass received messages to gossip, sync and others; penalise senders of invalid ones."""
        time_ms = steady_ms()
        has_block = False
        for message, peer_id in self._inbox.take():
            try:
                if any(intercept(message, peer_id) for intercept in self.interceptors):
                    self._inbox.verdict = MessageVerdict.ACCEPT
                    continue
                if isinstance(message, Seen):
                    self.seen.receive(message, peer_id, wall_ms=self._clock())
                elif isinstance(message, Decisions):
                    self.decisions.receive(message, peer_id, now_ms=time_ms)
                elif is_for_sync(message):
                    self._inbox.verdict = self.sync.receive(message, peer_id, now_ms=time_ms)
                else:
                    self._inbox.verdict = self.gossip.receive(message, peer_id, now_ms=time_ms)
            except FATAL_ERRORS:
                # An error of this node, not of the peer.
                raise
            except LedgerError as error:
                self.reject(peer_id, error)
            else:
                has_block = has_block or isinstance(message, Block)
        if has_block:
            self._admission_queue.put_needed_first()

    def _handle_timers(self) -> None:
        time_ms = self._clock()
        self._check_clock(time_ms)
        if self.transport is not None:
            # On an idle chain connected peers send nothing, but are alive.
            for peer in self.transport.peers:
                self.engine.note_message_from(peer.key_id, now_ms=time_ms)
        for core in (self.gossip, self.sync, self.seen, self.decisions):
            due_ms = core.next_timer_ms()
            if due_ms is not None and due_ms <= steady_ms():
                core.handle_timer(now_ms=steady_ms())
        self._handle_engine_timer(time_ms)

    def _handle_engine_timer(self, time_ms: int) -> None:
        if self._engine_wait_ms() <= 0:
            self._timer_head = self.engine.head
            self.engine.handle_timer(now_ms=time_ms)
            if self.transport is not None:
                self.transport.close_connections_with_old_keys()

    def _check_clock(self, time_ms: int) -> None:
        """Detect whether the wall clock was set, and compare it with the peers' clocks, before a block is sealed."""
        set_by_ms = time_ms - steady_ms() - self._clock_offset_ms
        if abs(set_by_ms) >= CLOCK_SET_MS:
            self._clock_offset_ms += set_by_ms
            self.seen.clock_set(set_by_ms)
        self.signing_monitor.check(now_ms=time_ms)

    def _run_gossip(self) -> None:
        """Process the results of gossip: send messages, pass blocks and votes to the engine."""
        ready = self.gossip.take_ready()
        self._send(ready.sends)
        for peer_id, reason in ready.banned:
            self._log.warning("peer banned", peer=peer_id.hex(), reason=reason, for_ms=limits.BAN_MS)
            if self.transport is not None:
                self.transport.ban(peer_id, reason)
        for received in ready.transactions:
            self._admission_queue.receive(received)
        for tx_id in ready.accepted:
            self._remember(self.accepted, tx_id, None)
        if ready.is_confirmed:
            self.engine.note_sealable_transactions()
        for block, sender in ready.blocks:
            with self._inbox.measure(sender, block) as work:
                work.is_useful = self._receive_block(block, sender)
        for vote, sender in ready.votes:
            with self._inbox.measure(sender) as work:
                work.is_useful = self._receive_vote(vote, sender)

    def _receive_block(self, block: Block, sender: PeerId) -> bool:
        """Pass a block from gossip to the engine; return whether the engine accepted it."""
        try:
            if self.engine.receive_block(block, now_ms=self._clock()) is MessageVerdict.ACCEPT:
                log_block("block accepted", block)
                self.gossip.block_accepted(block, sender, now_ms=steady_ms())
                return True
            if block.sealed.header.slot > self.engine.slot_at(self._clock()):
                # Its slot has not begun yet: another copy may be accepted later.
                self.gossip.forget_block(block)
        except UnknownParent:
            self.gossip.forget_block(block)
            self.sync.note_unknown_parent(block, sender, now_ms=steady_ms())
        except FATAL_ERRORS:
            raise
        except LedgerError as error:
            self.gossip.forget_block(block)
            self.reject(sender, error)
        return False

    def _receive_vote(self, vote: Vote, sender: PeerId) -> bool:
        """Pass a vote to the engine; return whether the engine has counted it."""
        if self.gossip.scores.is_banned(sender, now_ms=steady_ms()):
            # Banned for earlier votes of the same message: the others are not checked.
            self.gossip.forget_vote(vote)
            return False
        try:
            if self.engine.receive_vote(vote, now_ms=self._clock()) is MessageVerdict.ACCEPT:
                self.counters.count_vote(vote)
                self.gossip.vote_accepted(vote, sender, now_ms=steady_ms())
                return True
            self.gossip.forget_vote(vote)
        except FATAL_ERRORS:
            raise
        except LedgerError as error:
            self.reject(sender, error)
        return False

    async def _write(self, ready: StepOutput, checked: list[ValidTransaction]) -> None:
        """Write the results of one turn to disk, before messages are sent and submitters answered."""
        distinct = {c.tx.tx_id: c.raw for c in checked}
        # Transactions that are on disk already were sorted out before.
        bodies: list[tuple[bytes, bytes]] = [
            (tx_id, raw) for tx_id, raw in distinct.items() if tx_id not in self.engine.pool
        ]
        puts = [*ready.puts, *((PENDING + tx_id, b"") for tx_id in distinct)]
        if bodies:
            try:
                await self._write_batch(WriteBatch(puts, bodies), is_urgent=bool(ready.messages))
            except StoreFull as error:
                self._refuse_for_full_disk(checked, error)
                await self._write_until_done(ready.puts)
        elif puts:
            await self._write_until_done(puts)
        self.engine.written()

    async def _write_batch(self, batch: WriteBatch, *, is_urgent: bool) -> None:
        """Write a batch in a thread; meanwhile check transactions, unless a block or vote waits for the write."""
        writing = asyncio.get_running_loop().run_in_executor(self._writer, self._timed_write, batch)
        if not is_urgent:
            writing.add_done_callback(lambda _: self._wake.set())
            while not writing.done():
                if not await self._admission_queue.check_and_yield():
                    self._wake.clear()
                    await self._wake.wait()
            # A message may have arrived meanwhile.
            self._wake.set()
        self.counters.count_disk_sync(await writing, now_ms=steady_ms())
        self.is_disk_full = False

    def _timed_write(self, batch: WriteBatch) -> float:
        """Write a batch, and return the seconds that it took. This runs in the thread that writes to the store."""
        began_s = time.perf_counter()
        self._store.write(batch)
        return time.perf_counter() - began_s

    async def _write_until_done(self, puts: list[tuple[bytes, bytes | None]]) -> None:
        """Write rows of the engine, and retry while the disk is full: nothing may be sent before they are on disk."""
        while puts:
            try:
                return await self._write_batch(WriteBatch(puts, []), is_urgent=True)
            except StoreFull as error:
                self.is_disk_full = True
                self._log.error("disk full, waiting for free space", error=error.sentence())
                # Submitters must not wait for free space as well.
                self._admission_queue.fail_submissions(error)
                await asyncio.sleep(DISK_FULL_RETRY_S)
        return None

    def _refuse_for_full_disk(self, checked: list[ValidTransaction], error: StoreFull) -> None:
        """Refuse transactions because the disk is full: submitters keep them, peers announce them again."""
        self.is_disk_full = True
        self._log.error("disk full, transactions refused", error=error.sentence(), transactions=len(checked))
        for c in checked:
            if c.submission is not None:
                c.submission.fail(error)
            else:
                self.gossip.transaction_refused(c.tx.tx_id, b"", invalid=False, now_ms=steady_ms())
        checked.clear()

    def _after_write(self, ready: StepOutput, checked: list[ValidTransaction]) -> None:
        """Send messages, answer submitters and report events after a write."""
        time_ms = steady_ms()
        for message in ready.messages:
            if isinstance(message, Block):
                self.counters.blocks_sealed += 1
                log_block("block sealed", message)
                self.gossip.send_own_block(message)
            elif self._sent_votes.get(message.key_id) != message or not self.seen.is_delivered(message):
                self._sent_votes[message.key_id] = message
                self.counters.votes_cast += 1
                self.counters.count_vote(message)
                self.gossip.send_own_vote(message)
        self._report_events(ready.events)
        groups: tuple[list[ValidTransaction], list[ValidTransaction]] = ([], [])
        for c in checked:
            # The same transaction may have arrived twice before it was on disk.
            is_new = c.tx.tx_id not in self.engine.pool
            if is_new:
                self.engine.add_transaction(c.tx)
                self.counters.transactions_stored += 1
                self.counters.records_stored += c.tx.record_count
            groups[c.submission is None].append(c)
            if c.submission is not None:
                c.submission.succeed(is_new=is_new)
        for is_own, group in zip((True, False), groups, strict=True):
            if group:
                ids = [c.tx.tx_id for c in group]
                raws = [c.raw for c in group]
                self.gossip.transactions_stored(ids, own=is_own, now_ms=time_ms, raws=raws)
                self.sync.transactions_stored(ids, now_ms=time_ms)

    def _report_events(self, events: list[Event]) -> None:
        """Count events, remove final and dropped transactions from gossip, and notify the listener."""
        for event in events:
            self.counters.count_event(event)
            if self.sync.status().state != "syncing":
                self.counters.measure_block(event, self.engine, now_ms=self._clock())
            if isinstance(event, BlockFinal):
                self.gossip.forget(item.tx_id for item in event.block.body)
                for item in event.block.body:
                    self.accepted.pop(item.tx_id, None)
            elif isinstance(event, TransactionDropped):
                self.gossip.forget([event.tx_id])
                self.accepted.pop(event.tx_id, None)
                self._remember(self.dropped, event.tx_id, event.reason)
            elif isinstance(event, HeadChanged) and event.head.chain.state.keys is not self._keys:
                self._keys = event.head.chain.state.keys
                self.gossip.keys_changed(now_ms=steady_ms())
                self.sync.keys_changed(now_ms=steady_ms())
            elif isinstance(event, FaultProven):
                log_fault(self._log, event, self.engine.ids_of_own_keys)
            self._listener.on_event(event)

    def _run_sync(self) -> None:
        """Process the results of sync: send messages, and pass fetched blocks to the engine."""
        ready = self.sync.take_ready()
        self._send([*ready.sends, *self.seen.take_sends(), *self.decisions.take_sends()])
        if ready.gap is not None:
            self._log.warning("no peer has a complete block", height=ready.gap)
        for block, sender in ready.blocks:
            try:
                if self.engine.receive_block(block, now_ms=self._clock()) is MessageVerdict.ACCEPT:
                    log_block("block accepted", block)
            except FATAL_ERRORS:
                raise
            except UnknownParent:
                # An earlier block was ignored, because its slot has not begun: sync requests it again.
                continue
            except LedgerError as error:
                self.sync.block_refused(block, now_ms=steady_ms())
                self.reject(sender, error)

    def _send(self, sends: list[tuple[PeerId, Message]]) -> None:
        for peer_id, message in sends:
            self.send(peer_id, message)

    def reject(self, peer_id: PeerId, error: LedgerError) -> None:
        """Penalise a peer for an invalid message."""
        self.counters.rejected[error.code] = self.counters.rejected.get(error.code, 0) + 1
        self._log.warning("peer message rejected", peer=peer_id.hex(), error=error.sentence())
        self.gossip.penalise(peer_id, error.sentence(), now_ms=steady_ms())

    def _fail_submissions(self) -> None:
        """Answer all waiting submitters with an error."""
        error = self.failure or StoreError("the node is stopping", hint="Keep the records and retry")
        self._admission_queue.fail_submissions(error)
        for c in (*self._writing, *self._admission_queue.checked):
            if c.submission is not None:
                c.submission.fail(error)

    @staticmethod
    def _remember(memory: OrderedDict[bytes, T], tx_id: bytes, value: T) -> None:
        memory[tx_id] = value
        drop_oldest(memory, REMEMBERED_MAX)
