"""The agent of the carrier's chain. It has no spool, because the router keeps each call until it is committed here.

Dead letters that are retried, and calls that had to wait for their end, are committed as *late batches*. The
router then writes a manifest that names their transactions, so that their loss with the vault is noticed too.

Source: docs/adr/0070.
"""

import asyncio
import contextlib
import sqlite3
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from typing import Protocol

from ledger.emergency_priority import URGENT_RECORDS_MAX, may_be_urgent
from ledger.errors import StoreError
from ledger.storage.durable_files import disk_errors
from ledgerd.agent.agent_service import PURGE_POLL_S, PURGE_S
from ledgerd.agent.building.build_results import BuiltRecord, RejectedDocument
from ledgerd.agent.building.routed_sides import BatchReceipt, RoutedSide, SideFate
from ledgerd.agent.chain_agent import IDLE_S, PACING_MS_MAX, RESUME_POLL_S, AgentSettings, ChainAgent
from ledgerd.agent.delivery.node_selection import BACKOFF_MS_MAX
from ledgerd.agent.delivery.outbox import Outbox, SignedTransaction
from ledgerd.agent.delivery.record_window import WaitingCallScanner
from ledgerd.agent.delivery.routed_batches import read_last_batch, save_batch
from ledgerd.agent.recorder import BuiltBatch, CandidateRecord, PriceRecords, Recorder
from ledgerd.agent.spool.frames import Frame, detach_slip
from ledgerd.agent.spool_processor import AHEAD_RECORDS_MAX
from ledgerd.base.runtime.batch_turns import batch_turn
from ledgerd.base.runtime.clock import LedgerClock, now_ms, steady_ms
from ledgerd.base.runtime.spool_files import check_or_write_format
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.partners.call_routes import decode_slip
from ledgerd.records.vault.vault import Vault


class LeftoverSpool(Protocol):
    """A spool in the agent's directory, which is recorded and then deleted. Methods block, and raise StoreError."""

    unread_count: int
    oldest_ms: int | None

    @property
    def exists(self) -> bool:
        """Whether its files are still there."""

    def compare_with(self, outbox: Outbox, open_gap: Callable[[], None]) -> None:
        """Skip the documents that the vault has, and open a gap if it lacks earlier ones."""

    def record_next(self, outbox: Outbox, recorder: Recorder, clock: LedgerClock) -> bool:
        """Record the next batch; return whether there was one."""

    def close(self) -> None:
        """Release its files."""


class OwnChainAgent(ChainAgent):
    """Commits the router's batches with their legs; ``start`` begins the work."""

    def __init__(
        self,
        settings: AgentSettings,
        vault: Vault,
        *,
        price_records: PriceRecords,
        manifested_batch: int,
        wake_router: Callable[[], None],
        open_leftover_spool: Callable[[Path], LeftoverSpool | None],
    ) -> None:
        """manifested_batch: the last batch that the router has a manifest of. Raises StoreError, ConfigError."""
        self._manifested_batch = manifested_batch
        self._wake_router = wake_router
        self._open_leftover_spool = open_leftover_spool
        self._last_late_batch = 0
        super().__init__(
            settings.spool,
            vault,
            adapters=Adapters(settings.sources),
            sensitive=settings.profile.sensitive,
            reserve_bytes=settings.reserve_bytes,
        )
        self._connect(settings, price_records)
        self._scanner = WaitingCallScanner(None, self._waiting, self._outbox, self._recorder.parse)

    def _open_directory(self, stack: contextlib.ExitStack) -> None:
        with disk_errors(self.directory):
            self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            # Commands and restores recognise an agent's directory by this file.
            check_or_write_format(self.directory)
        self._leftover_spool = self._open_leftover_spool(self.directory)
        if self._leftover_spool is not None:
            stack.callback(self._leftover_spool.close)

    @property
    def _has_leftover_spool(self) -> bool:
        return self._leftover_spool is not None and self._leftover_spool.exists

    def _compare_with_vault(self) -> None:
        if self._leftover_spool is not None:
            self._leftover_spool.compare_with(self._outbox, self._open_gap)
        self._last_batch = read_last_batch(self.vault)
        if self._last_batch < self._manifested_batch:
            self._open_gap()
            with self.vault.transaction() as db:
                save_batch(db, self._manifested_batch, [], manifested=self._last_batch)
            self._last_batch = self._manifested_batch

    def _building_tasks(self) -> dict[str, Coroutine[object, object, None]]:
        return {"waiting calls": self._record_waiting_calls()}

    async def commit_sides(self, sides: Sequence[RoutedSide], manifested: int) -> BatchReceipt:
        """Commit the records of calls that the router has kept durably.

        manifested: the last batch that the router has a manifest of. Raises StoreError.
        """
        await self._wait_until_able()
        receipt, outgoing = await self._in_thread(partial(self._commit_sides, sides, manifested))
        self.intake_counters.spooled += sum([len(side.documents) for side in sides])
        self._deliver(outgoing)
        return receipt

    def _commit_sides(
        self, sides: Sequence[RoutedSide], manifested: int
    ) -> tuple[BatchReceipt, list[SignedTransaction]]:
        batch = self._begin_batch()
        self._manifested_batch = manifested
        with batch_turn(len(sides)):
            documents = [side.frames(batch.now_ms) for side in sides]
            for frames, made in zip(documents, self._recorder.builder.build_sides(sides, batch.now_ms), strict=True):
                if isinstance(made, BuiltRecord):
                    batch.candidates.append(CandidateRecord(made, frames))
                elif isinstance(made, RejectedDocument):
                    batch.reject(frames, made.reason)
                else:
                    # The call ends in the future, so its documents wait.
                    self._recorder.add_documents(batch, frames)
            outgoing, unmanifested = self._commit(batch)
        fates = [batch.unrecorded.get(id(frames[0]), SideFate.RECORDED) for frames in documents]
        return BatchReceipt(self._last_batch, fates, unmanifested), outgoing

    async def _resubmit(self, documents: Sequence[tuple[int, bytes]]) -> None:
        def commit() -> list[SignedTransaction]:
            batch = self._begin_batch()
            time_ms = now_ms()
            detached = (detach_slip(kind, data) for kind, data in documents)
            self._recorder.add_documents(
                batch, [Frame(0, time_ms, kind, cdr, slip=slip) for kind, cdr, slip in detached]
            )
            return self._commit_late(batch)

        await self._wait_until_able()
        try:
            self._deliver(await self._in_thread(commit))
        finally:
            self._announce_late_batch()

    async def _record_waiting_calls(self) -> None:
        """Record the calls that are due, and those in a leftover spool, until cancelled."""
        while True:
            await poll_until(lambda: self._is_able and (self._waiting.count or self._has_leftover_spool), IDLE_S)
            try:
                while self._is_able and await self._in_thread(self._commit_waiting_calls):
                    self._announce_late_batch()
            except StoreError as error:
                self._announce_late_batch()
                self._log.error("building records failed", error=error.sentence())
                await asyncio.sleep(BACKOFF_MS_MAX / 1000)

    def _announce_late_batch(self) -> None:
        """Start its delivery and its manifest. Call this after an error too, which may have followed the commit."""
        self._delivery.notify()
        self._wake_router()

    def _commit_waiting_calls(self) -> bool:
        """Commit the next batch of them; return whether there was one."""
        batch = self._begin_batch()
        if self._leftover_spool is not None and self._leftover_spool.exists:
            return self._leftover_spool.record_next(self._outbox, self._recorder, self._clock)
        self._recorder.add_due_calls(batch, batch.now_ms)
        if batch.is_empty:
            return False
        with batch_turn(len(batch.candidates)):
            self._commit_late(batch)
        return True

    def _commit_late(self, batch: BuiltBatch) -> list[SignedTransaction]:
        outgoing, _ = self._commit(batch)
        if outgoing:
            self._last_late_batch = self._last_batch
        # The router has summed the repeats that it knew of.
        unexpected = (slip for slip in batch.repeated_slips if slip and not decode_slip(slip).is_repeat)
        self._letter_handler.add_duplicates(unexpected)
        return outgoing

    def last_late_batch(self) -> int:
        """Return the number of the last late batch with records since the start; 0 if there was none."""
        return self._last_late_batch

    def _begin_batch(self) -> BuiltBatch:
        self._check_free_space()
        if self._outbox.records >= AHEAD_RECORDS_MAX:
            raise StoreError("too many records are not final", where=str(self.directory), actual=self._outbox.records)
        return BuiltBatch(self._clock.now_ms())

    def _commit(self, batch: BuiltBatch) -> tuple[list[SignedTransaction], list[bytes]]:
        """Commit a batch under the next number; return its transactions, and the IDs of all that no manifest has."""
        number = self._last_batch + 1
        unmanifested = list[bytes]()

        def save(db: sqlite3.Connection, outgoing: Sequence[SignedTransaction]) -> None:
            tx_ids = [transaction.tx_id for transaction in outgoing]
            unmanifested.extend(save_batch(db, number, tx_ids, manifested=self._manifested_batch))

        outgoing = self._recorder.commit(batch, save)
        self._last_batch = number
        return outgoing, unmanifested

    def _deliver(self, outgoing: Sequence[SignedTransaction]) -> None:
        urgent = [each.tx_id for each in outgoing if len(each.keys) <= URGENT_RECORDS_MAX and may_be_urgent(each.raw)]
        self._delivery.notify(urgent)

    @property
    def _is_able(self) -> bool:
        return self._rules_monitor.is_able.is_set() and self._clock.is_confirmed

    async def _wait_until_able(self) -> None:
        """Wait briefly for the rules and the node's time, as just after a start. Raises StoreError."""
        until_ms = steady_ms() + PACING_MS_MAX
        while not self._is_stopping and not self._is_able:
            if steady_ms() >= until_ms:
                raise StoreError("the agent lacks the chain's rules or its node's time", where=str(self.directory))
            self._delivery.notify()
            await asyncio.sleep(RESUME_POLL_S)
        if self._is_stopping:
            raise StoreError("the agent is stopping", where=str(self.directory))

    async def wait_until_purged(self) -> None:
        """Wait, at most ``PURGE_S``, until any leftover spool is deleted."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PURGE_S):
                while self._has_leftover_spool and not self._is_stopping:  # noqa: ASYNC110 - a thread changes it
                    await asyncio.sleep(PURGE_POLL_S)

    @property
    def _unbuilt_count(self) -> int:
        return 0 if self._leftover_spool is None else self._leftover_spool.unread_count

    @property
    def _oldest_unbuilt_ms(self) -> int | None:
        return None if self._leftover_spool is None else self._leftover_spool.oldest_ms
