"""The edge agent: accepts CDRs beside a SIP proxy, stores them on disk, and delivers them to the ledger as records.

``Agent`` connects intake, spool, building, outbox, delivery and dead letters; ``http_api`` answers requests. An agent
runs as its own process or inside ``ledgerd``.

Source: docs/connect/agent.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import shutil
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import structlog

from ledger.crypto import PrivateKey
from ledger.errors import StoreError, StoreFull
from ledger.genesis import Genesis, chain_id_of
from ledger.state.rule_set_cache import RuleInputs
from ledger.storage.durable_files import store_error_of
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.emergency_documents import EmergencyDocuments
from ledgerd.agent.building.pending_documents import PendingDocuments
from ledgerd.agent.building.record_builder import RulesInForce, compile_chain_rules
from ledgerd.agent.building.worker_pool import WorkerPool
from ledgerd.agent.dead_letter_handler import DeadLetterHandler
from ledgerd.agent.dead_letters.erasure import DocumentParser, erase_expired_letters
from ledgerd.agent.dead_letters.queue import DeadLetterQueue
from ledgerd.agent.delivery.delivery import BY_OLD_RULES, Delivery, RebuildCallbacks
from ledgerd.agent.delivery.erasure_reporter import ErasureReporter
from ledgerd.agent.delivery.node_client import NodeClient
from ledgerd.agent.delivery.node_selection import BACKOFF_MS_MAX, NodeSelector
from ledgerd.agent.delivery.outbox import Outbox, Signer
from ledgerd.agent.delivery.rules_monitor import RulesMonitor
from ledgerd.agent.delivery.submit_key_check import SubmitKeyCheck
from ledgerd.agent.intake.intake import Intake
from ledgerd.agent.spool.spool import FREE_ROOM, RESERVE_BYTES, Spool
from ledgerd.agent.spool.writer import SpoolWriter
from ledgerd.agent.spool_processor import IntakePriority, SpoolProcessor, align_spool_with_outbox
from ledgerd.cdr.builder import CarrierProfile
from ledgerd.cdr.energy_profile import EnergyProfile
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.runtime.clock import LedgerClock, now_ms, steady_ms
from ledgerd.runtime.disk_usage import free_bytes
from ledgerd.runtime.spool_files import spool_id
from ledgerd.vault.vault import Vault


@dataclass(frozen=True, slots=True)
class AgentSettings:
    """The settings and dependencies of an agent."""

    spool: Path
    """The spool's directory. No other process may write there."""
    nodes: tuple[str, ...]
    """The address of each node, ``http://HOST:PORT``, in the order in which they are tried."""
    genesis: Genesis
    """The genesis file of the chain for which the agent signs."""
    member_id: str
    submit_key: PrivateKey
    profile: CarrierProfile
    """The carrier's settings for all calls of its proxy, with the member's secret as ``record_key``."""
    vault: Path
    """The directory of the vault and the outbox."""
    energy_on: Callable[[RuleInputs], EnergyProfile | None] | None = None
    """Returns the carrier's energy settings for the chain's present rules; None: those in ``profile`` always apply."""
    token: Callable[[], str] = str
    """Returns the bearer token for requests to nodes, empty for none. It may change while the agent runs."""
    reserve_bytes: int = RESERVE_BYTES
    """The free space that the agent leaves on the spool's disk."""
    sources: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """The options of each adapter, by the adapter's name."""
    times: JoinTimeouts = field(default_factory=JoinTimeouts)
    why_not_trusted: Callable[[str, str], str] = lambda _url, reason: reason
    """Returns what to log about a node whose certificate was refused, from its address and the reason; may block."""


PACK_S: Final = 0.05
"""How long documents are collected, so that their records share a transaction, its signature and its disk syncs."""
PACK_DOCUMENTS: Final = 1_000
"""The number of documents for a full transaction. If there are as many, building begins at once."""
AWAY_S: Final = 5.0
"""How long documents are collected while no node answers. A backlog in few full transactions is delivered faster."""
REST_WORKERS_S: Final = 30.0
"""The idle time after which the worker processes are stopped."""
REST_S: Final = 0.1
"""How often the agent checks whether it may continue to build records, after it had to pause."""
IDLE_S: Final = 1.0
"""The longest pause without new CDRs. After it, the documents that wait for others of their call are checked."""
RETAIN_S: Final = 3_600.0
"""How often the retention policy is applied."""


class Agent:
    """An agent with its spool, vault and outbox; ``start`` begins the work.

    Attributes:
        counters: dead letters since the start, and how many were retried.
        build_counters: records signed since the start.
        delivery_counters: records delivered since the start.
        adapters: parse the documents of each platform.
        intake: stores the CDRs that proxies send.
        vault: stores the private parts of the records built.
        vault_damaged: returns the number of damaged places found in the vault.
        failure: the error that stopped the agent, None while it runs.
        ended: set when the agent has stopped.
    """

    def __init__(self, settings: AgentSettings, vault: Vault | None = None) -> None:
        """Open spool and vault.

        vault: an open vault, which the caller closes; None: the agent opens and closes its own. Raises StoreLocked or
        another StoreError, ConfigError for a wrong member secret or option.
        """
        self.failure: BaseException | None = None
        self.vault_damaged: Callable[[], int] = int
        self.ended = asyncio.Event()
        self.adapters = Adapters(settings.sources)
        self._log = structlog.get_logger().bind(part="agent")
        self._settings = settings
        self._node_client = NodeClient(settings.token, settings.why_not_trusted)
        self._tasks: list[asyncio.Task[None]] = []
        with contextlib.ExitStack() as stack:
            self._spool = Spool(settings.spool, reserve_bytes=settings.reserve_bytes)
            stack.callback(self._spool.close)
            self._dead_letters = DeadLetterQueue(settings.spool)
            stack.callback(self._dead_letters.close)
            if self._spool.has_room:
                self._dead_letters.compact()
                self._dead_letters.retry_by_reason(BY_OLD_RULES, now_ms())
            if vault is None:
                vault = Vault(settings.vault, settings.profile.record_key, self._log.warning)
                stack.callback(vault.close)
            self.vault = self._vault = vault
            self._outbox, self._waiting = Outbox(vault), PendingDocuments(vault)
            try:
                id_ = spool_id(settings.spool)
            except OSError as error:
                raise store_error_of(error, settings.spool) from error
            align_spool_with_outbox(self._spool, self._outbox, id_)
            self._close = stack.pop_all().close
        for notice in self._spool.notices:
            self._log.warning("spool: repaired at start", notice=notice)
        self._build_thread = ThreadPoolExecutor(1, thread_name_prefix="builder")
        self._writer = SpoolWriter(self._spool, now_ms)
        sensitive = settings.profile.sensitive
        self._letter_handler = DeadLetterHandler(
            self._dead_letters, self._writer, self.adapters.by_kind, now_ms, sensitive
        )
        self.counters = self._letter_handler.counters
        self._urgent = EmergencyDocuments(settings.profile.region, now_ms)
        self.intake = Intake(
            self._writer,
            add_dead_letters=self._letter_handler.add_rejected,
            has_room=lambda: self.has_room,
            where=settings.spool,
            on_stored=self._urgent.add_possible,
            sensitive=sensitive,
        )
        self._create_builder_and_delivery(id_)

    def _create_builder_and_delivery(self, id_: bytes) -> None:
        """Create the objects that build and deliver records, and those that check the rules and the signing key.

        id_: the spool's id, under which the outbox stores how far the spool was processed.
        """
        settings, genesis = self._settings, self._settings.genesis
        # Random numbers only spread retries over time; no secret depends on them.
        self._node_selector = NodeSelector(settings.nodes, random.random)
        self._rules_monitor = RulesMonitor(
            settings.spool,
            genesis,
            self._node_selector,
            ask=self._node_client.ask,
            take=self._use_rules,
            now_ms=now_ms,
            steady_ms=steady_ms,
        )
        in_force = self._rules_monitor.in_force
        self._clock = clock = LedgerClock(wall_ms=now_ms, steady_ms=steady_ms)
        self._signer = signer = Signer(
            settings.submit_key,
            member_id=settings.member_id,
            chain_id=chain_id_of(genesis),
            parameters=in_force.parameters,
        )
        self._builder = SpoolProcessor(
            self._spool,
            self._outbox,
            self._waiting,
            spool_id=id_,
            adapters=self.adapters.by_kind,
            profile=self._make_profile(in_force),
            chain=compile_chain_rules(in_force),
            signer=signer,
            clock=clock,
            add_dead_letters=self._letter_handler.add_dead_letters,
            times=settings.times,
            make_pool=lambda maker: WorkerPool(maker, in_force),
        )
        self._delivery = Delivery(
            self._outbox,
            self._waiting,
            self._node_selector,
            signer=signer,
            clock=clock,
            ask=self._node_client.ask,
            add_dead_letters=self._letter_handler.add_dead_letters,
            steady_ms=steady_ms,
            remaking=RebuildCallbacks(self._rules_monitor.may_have_changed_since, self._letter_handler.mark_for_retry),
            adapters=self.adapters.by_name,
        )
        self._key_check = SubmitKeyCheck(signer, self._node_selector, ask=self._node_client.ask, steady_ms=steady_ms)
        self._erasure_reporter = ErasureReporter(
            self._vault.erasure_reports,
            self._node_selector,
            signer=signer,
            clock=clock,
            ask=self._node_client.ask,
            version=lambda: self._rules_monitor.in_force.terms.version,
            steady_ms=steady_ms,
        )
        self.build_counters, self.delivery_counters = self._builder.counters, self._delivery.counters
        self._busy_ms = steady_ms()
        self._intake_priority = IntakePriority(steady_ms(), self.intake.counters.posts, self._unbuilt_count)

    def _make_profile(self, in_force: RulesInForce) -> CarrierProfile:
        """Return the carrier's settings with the energy figures that the rules in force allow."""
        profile, energy_on = self._settings.profile, self._settings.energy_on
        return replace(profile, energy=energy_on(in_force.terms)) if energy_on else profile

    async def _use_rules(self, in_force: RulesInForce) -> None:
        """Switch to the rules now in force. Raises ConfigError if this release does not support them."""
        chain, profile = compile_chain_rules(in_force), self._make_profile(in_force)
        self._signer.set_parameters(in_force.parameters)
        await asyncio.get_running_loop().run_in_executor(
            self._build_thread, self._builder.use_rules, chain, profile, lambda maker: WorkerPool(maker, in_force)
        )

    # -- running -----------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start building and delivering records."""
        self._node_client.open()
        self._log.info(
            "delivery started", nodes=self._settings.nodes, backlog=self.backlog, dead=len(self._dead_letters)
        )
        self._tasks = [
            asyncio.create_task(self._build_transactions(), name="builder"),
            asyncio.create_task(self._build_emergency_calls(), name="emergency calls"),
            asyncio.create_task(self._delivery.run(), name="delivery"),
            asyncio.create_task(self._rules_monitor.run(), name="rules"),
            asyncio.create_task(self._key_check.run(), name="submit key"),
            asyncio.create_task(self._letter_handler.retry_marked(), name="retries"),
            asyncio.create_task(self._apply_retention(), name="retention"),
            asyncio.create_task(self._erasure_reporter.run(), name="erasures"),
        ]
        for task in self._tasks:
            task.add_done_callback(self._request_stop_on_task_end)

    def _request_stop_on_task_end(self, task: asyncio.Task[None]) -> None:
        """Store the error of a background task that failed, and set ``ended``, so that the agent is stopped."""
        if not task.cancelled() and self.failure is None:
            self.failure = task.exception()
        self.ended.set()

    async def stop(self) -> None:
        """Stop the agent. Everything is on disk, and the next start continues from there."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self.intake.close()
        await asyncio.get_running_loop().run_in_executor(self._build_thread, self._builder.stop_workers)
        await asyncio.to_thread(self._build_thread.shutdown)
        await self._clean_spool()
        await self._writer.close()
        await asyncio.to_thread(self._letter_handler.close)
        await self._node_client.close()
        self._log.info("stopped", backlog=self.backlog)
        self._close()

    async def _build_transactions(self) -> None:
        """Build transactions from the documents in the spool, in the builder's own thread."""
        grown = self._writer.grown
        while True:
            await self._rules_monitor.is_able.wait()
            grown.clear()
            if self._unbuilt_count == 0:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(IDLE_S):
                        await grown.wait()
                if self._unbuilt_count == 0:
                    await self._clean_spool()
                    await self._stop_idle_workers()
            if 0 < self._unbuilt_count < PACK_DOCUMENTS:
                await asyncio.sleep(PACK_S)
            await self._wait_for_full_transaction()
            await self._pause_for_intake()
            try:
                if await asyncio.get_running_loop().run_in_executor(self._build_thread, self._build_batch):
                    self._delivery.notify()
                elif self._unbuilt_count:
                    # No node has reported its time yet, or the outbox is full.
                    await asyncio.sleep(REST_S)
            except StoreError as error:
                self._log.error("building records failed", error=error.sentence())
                await asyncio.sleep(BACKOFF_MS_MAX / 1000)

    async def _build_emergency_calls(self) -> None:
        """Build transactions with the records of emergency calls at once, before the rest of the spool."""
        urgent = self._urgent
        while True:
            await urgent.grown.wait()
            urgent.grown.clear()
            await self._rules_monitor.is_able.wait()
            try:
                made = await asyncio.get_running_loop().run_in_executor(
                    self._build_thread, lambda: self._builder.build_emergency_calls(urgent.take())
                )
            except StoreError as error:
                self._log.error("emergency calls: early building failed", error=error.sentence())
                continue
            if made:
                self._delivery.notify(made)

    async def _stop_idle_workers(self) -> None:
        """Stop the worker processes, which take memory, when there has been no backlog for a while."""
        if steady_ms() - self._busy_ms >= REST_WORKERS_S * 1000:
            await asyncio.get_running_loop().run_in_executor(self._build_thread, self._builder.stop_workers)

    async def _wait_for_full_transaction(self) -> None:
        """While no node answers, wait until there are enough documents for a full transaction, or for ``AWAY_S``.

        Nothing can be delivered meanwhile anyway, and later, few full transactions are delivered faster than many small
        ones.
        """
        until_ms = steady_ms() + round(AWAY_S * 1000)
        # There is no single event for the end of all three conditions.
        while self._node_selector.is_offline and self._unbuilt_count < PACK_DOCUMENTS and steady_ms() < until_ms:  # noqa: ASYNC110
            await asyncio.sleep(REST_S)

    async def _pause_for_intake(self) -> None:
        """Pause building while many CDR senders wait for an answer, unless worker processes build on other cores."""
        while self._intake_priority.is_building_paused(steady_ms(), self.intake.counters.posts, self._unbuilt_count):
            if await asyncio.get_running_loop().run_in_executor(self._build_thread, self._builder.has_workers):
                break
            await asyncio.sleep(REST_S)

    async def _clean_spool(self) -> None:
        """Delete processed CDRs from the spool, which is not encrypted; the vault keeps them encrypted."""
        try:
            await self._writer.delete_if_processed()
        except StoreError as error:
            self._log.error("spool: deleting delivered CDRs failed", error=error.sentence())

    def _build_batch(self) -> bool:
        """Build the records of the next batch; return whether there was one. Raises StoreError, or StoreFull."""
        # Half of the reserve is kept free for dead letters and the cursor, however many documents the spool has.
        free, least = shutil.disk_usage(self._settings.spool).free, self._settings.reserve_bytes // 2
        if free < least:
            raise StoreFull("the disk is full", where=str(self._settings.spool), actual=free, hint=FREE_ROOM)
        is_anything = self._builder.process_batch()
        self._busy_ms = steady_ms()
        if self._builder.failed_to_advance is not None:
            self._log.error("spool: saving the cursor failed", error=self._builder.failed_to_advance.sentence())
        return is_anything

    # -- retention ---------------------------------------------------------------------------------------------------

    async def _apply_retention(self) -> None:
        """Delete data past its retention period every hour, until cancelled."""
        while True:
            try:
                await asyncio.to_thread(self._delete_expired)
            except StoreError as error:
                self._log.error("retention: deletion failed", error=error.sentence())
            await asyncio.sleep(RETAIN_S if self._clock.is_confirmed else IDLE_S)

    def _delete_expired(self) -> None:
        """Delete months in the vault and dead letters that are past their retention period.

        Does nothing until a node has reported its time, because the clock of this machine may be wrong.
        """
        # Deletion is final, so a wrong clock, of this machine or of a single node, must not cause it.
        if not self._clock.is_confirmed:
            return
        time_ms, erasure = min(self._clock.now_ms(), now_ms()), self._vault.erasure
        for month in erasure.apply_retention(time_ms):
            self._log.info("retention: month deleted", month=month.what, records=month.records, held=month.held)
        reader = DocumentParser(self.adapters.by_kind, self._settings.profile.region)
        if count := erase_expired_letters(self._settings.spool, reader, erasure, time_ms):
            self._log.info("retention: dead letters deleted", count=count)

    # -- state -------------------------------------------------------------------------------------------------------

    @property
    def has_room(self) -> bool:
        """Return whether the disk has space for more CDRs."""
        with contextlib.suppress(OSError):
            return self._spool.has_room
        return False

    @property
    def disk_free_bytes(self) -> int:
        """Return the free space on the disk of the spool, 0 if it is not known."""
        return free_bytes(self._settings.spool)

    @property
    def _unbuilt_count(self) -> int:
        """Return the number of documents in the spool from which no record was built yet."""
        return int(self._spool.end.sequence - self._builder.position.sequence)

    @property
    def backlog(self) -> int:
        """Return the number of documents and records that are not final yet."""
        return self._unbuilt_count + self._waiting.count + self._outbox.records

    @property
    def unjoined_document_count(self) -> int:
        """Return the number of documents that wait for other documents of the same call."""
        return self._waiting.count

    @property
    def dead_letter_count(self) -> int:
        """Return the number of open dead letters."""
        return len(self._dead_letters)

    @property
    def oldest_age_ms(self) -> int:
        """Return the age of the oldest document that is not final yet, 0 if there is none."""
        times = [time_ms for time_ms in (self._delivery.oldest_ms, self._builder.oldest_ms) if time_ms is not None]
        return max(now_ms() - min(times), 0) if times else 0

    @property
    def failure_counts(self) -> dict[str, int]:
        """Return the number of consecutive failures of each node."""
        return self._node_selector.failure_counts
