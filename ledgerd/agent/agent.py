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
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

from ledger.crypto import PrivateKey
from ledger.errors import StoreError, StoreFull
from ledger.genesis import Genesis, chain_id_of
from ledger.state.rule_set_cache import RuleInputs
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.emergency_documents import EmergencyDocuments
from ledgerd.agent.building.record_builder import BuilderCopy, RulesInForce, compile_chain_rules
from ledgerd.agent.building.routed_sides import BatchReceipt, RoutedSide
from ledgerd.agent.building.worker_pool import WorkerPool
from ledgerd.agent.dead_letters.erasure import DocumentParser, erase_expired_letters
from ledgerd.agent.delivery.delivery import Delivery, RebuildCallbacks
from ledgerd.agent.delivery.erasure_reporter import ErasureReporter
from ledgerd.agent.delivery.node_client import NodeClient, NodeConnection
from ledgerd.agent.delivery.node_selection import BACKOFF_MS_MAX, NodeSelector
from ledgerd.agent.delivery.outbox import Signer
from ledgerd.agent.delivery.record_window import CHECK_INTERVAL_S, WaitingCallScanner
from ledgerd.agent.delivery.routed_batches import read_last_batch, save_batch
from ledgerd.agent.delivery.rules_monitor import RulesMonitor
from ledgerd.agent.delivery.submit_key_check import SubmitKeyCheck
from ledgerd.agent.spool.frames import PREPARED
from ledgerd.agent.spool.spool import DISK_FULL_HINT, RESERVE_BYTES
from ledgerd.agent.spool_processor import (
    AHEAD_RECORDS_MAX,
    IntakePriority,
    PriceRecords,
    SpoolProcessor,
)
from ledgerd.agent.spool_service import SpoolService, VaultLocation
from ledgerd.cdr.builder import CarrierProfile
from ledgerd.cdr.energy_profile import EnergyProfile
from ledgerd.cdr.partner_references import PartnerReferences
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.sensitive_calls import SensitiveCallDetector
from ledgerd.runtime.clock import LedgerClock, now_ms, steady_ms
from ledgerd.runtime.ticks import poll_until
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
    collect: Callable[[], Awaitable[None]] | None = None
    """Returns when the documents that have arrived are to be built; None: after ``BATCH_DELAY_S``."""
    is_admitted: Callable[[], bool] = lambda: True
    """Returns False while the member is known to await admission, so that the chain cannot have its key yet."""
    connection: NodeConnection | None = None
    """Reaches the nodes; None: HTTP, with ``token``."""
    price_records: PriceRecords | None = None
    committed_batches: int = 0
    """How many batches a router knows that this agent has committed."""


BATCH_DELAY_S: Final = 0.05
"""How long documents are collected, so that their records share a transaction, its signature and its disk syncs."""
PACK_DOCUMENTS: Final = 1_000
"""The number of documents for a full transaction. If there are as many, building begins at once."""
OFFLINE_BATCH_DELAY_S: Final = 5.0
"""How long documents are collected while no node answers. A backlog in few full transactions is delivered faster."""
STALLED_BATCH_DELAY_S: Final = 60.0
"""The same while nothing becomes final, which may last for weeks. The spool is not encrypted, so this is short."""
REST_WORKERS_S: Final = 30.0
"""The idle time after which the worker processes are stopped."""
RESUME_POLL_S: Final = 0.1
"""How often the agent checks whether it may continue to build records, after it had to pause."""
IDLE_S: Final = 1.0
"""The longest pause without new CDRs. After it, the documents that wait for others of their call are checked."""
PACING_MS_MAX: Final = 10_000
"""The longest time for which a busy agent delays the router."""
RETAIN_S: Final = 3_600.0
"""How often the retention policy is applied."""


class Agent(SpoolService):
    """An agent with its spool, vault and outbox; ``start`` begins the work."""

    def __init__(self, settings: AgentSettings, vault: Vault | None = None) -> None:
        """Open spool and vault.

        vault: an open vault, which the caller closes; None: the agent opens and closes its own. Raises StoreLocked or
        another StoreError, ConfigError for a wrong member secret or option.
        """
        self._settings = settings
        self._node_client = settings.connection or NodeClient(settings.token, settings.why_not_trusted)
        self._urgent = EmergencyDocuments(settings.profile.region, now_ms)
        self._collected_until = 0
        super().__init__(
            settings.spool,
            vault or VaultLocation(settings.vault, settings.profile.record_key),
            adapters=Adapters(settings.sources),
            sensitive=settings.profile.sensitive,
            reserve_bytes=settings.reserve_bytes,
            on_stored=self._urgent.add_possible,
        )
        self._batch_count = self._read_batch_count()
        self._create_builder_and_delivery()
        self._scanner = WaitingCallScanner(self._spool, self._waiting, self._outbox, self._builder.parse)

    def _read_batch_count(self) -> int:
        """Return the number of the last batch from a router. If the vault lacks some, report that it was replaced."""
        count, expected = read_last_batch(self.vault), self._settings.committed_batches
        if count >= expected:
            return count
        self._report_lost_vault()
        with self.vault.transaction() as db:
            save_batch(db, expected, [], manifested=count)
        return expected

    def _create_builder_and_delivery(self) -> None:
        """Create the objects that build and deliver records, and those that check the rules and the signing key."""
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
            spool_id=self._spool_id,
            adapters=self.adapters.by_kind,
            profile=self._make_profile(in_force),
            chain=compile_chain_rules(in_force),
            signer=signer,
            clock=clock,
            add_dead_letters=self._letter_handler.add_dead_letters,
            times=settings.times,
            make_pool=lambda maker: WorkerPool(maker, in_force),
            price_records=settings.price_records,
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
            self.vault.erasure_reports,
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
        self._node_client.open(self._settings.nodes)
        self._log.info(
            "delivery started", nodes=self._settings.nodes, backlog=self.backlog, dead=len(self._dead_letters)
        )
        self._start_tasks(
            {
                "builder": self._build_transactions(),
                "emergency calls": self._build_emergency_calls(),
                "delivery": self._delivery.run(),
                "rules": self._rules_monitor.run(),
                "submit key": self._key_check.run(self._settings.is_admitted),
                "record window": self._scan_waiting_calls(),
                "ended calls": self._retry_ended_calls(),
                "retention": self._apply_retention(),
                "erasures": self._erasure_reporter.run(),
            }
        )

    async def build_collected(self) -> None:
        """Build the documents that are waiting for a full transaction during a stall."""
        if self._delivery.is_stalled and self._rules_monitor.is_able.is_set():
            with contextlib.suppress(StoreError):
                await asyncio.get_running_loop().run_in_executor(self._build_thread, self._build_batch)

    async def _finish_work(self) -> None:
        await self.build_collected()
        await asyncio.get_running_loop().run_in_executor(self._build_thread, self._builder.stop_workers)
        await self._node_client.close()

    async def reload_dead_letters(self) -> None:
        """Read the dead letters that were moved into this agent's file. Raises StoreError."""
        await self._letter_handler.reload()

    def without_retries(self) -> asyncio.Lock:
        """Return a lock that keeps dead letters from returning to the spool."""
        return self._letter_handler.retrying

    async def add_documents(self, documents: Sequence[tuple[int, bytes]], readings: Sequence[bytes] = ()) -> None:
        """Store documents that another intake has validated, as ``SpoolWriter.append`` does. Raises StoreError."""
        # The records that workers have built are only in the spool's cache, so a busy builder sets the pace.
        until_ms = steady_ms() + PACING_MS_MAX
        while self._spool.is_cache_crowded and steady_ms() < min(until_ms, self._busy_ms + PACING_MS_MAX):  # noqa: ASYNC110 - the builder's thread changes it
            await asyncio.sleep(BATCH_DELAY_S)
        if self._is_stopping:
            raise StoreError("the agent is stopping", where=str(self.directory))
        await self._writer.append(documents, readings)
        self.intake.counters.spooled += len(documents)
        # Workers build no record of a possible emergency call.
        pairs = zip(documents, readings or [b""] * len(documents), strict=True)
        unbuilt = [document for document, reading in pairs if not reading.startswith(PREPARED)]
        for kind, group in groupby(unbuilt, itemgetter(0)):
            self._urgent.add_possible(kind, [document for _, document in group])

    async def commit_sides(self, sides: Sequence[RoutedSide], manifested: int) -> BatchReceipt:
        """Commit the records of calls that a router has kept durably, without spooling them again.

        manifested: the last batch that the router has a manifest of. Raises StoreError.
        """
        await self._wait_until_able()

        def commit() -> tuple[BatchReceipt, list[bytes]]:
            self._check_free_space()
            committed = self._builder.commit_batch(sides, self._batch_count + 1, manifested=manifested)
            self._batch_count += 1
            return committed

        receipt, urgent = await asyncio.get_running_loop().run_in_executor(self._build_thread, commit)
        self.intake.counters.spooled += sum([len(side.documents) for side in sides])
        self._delivery.notify(urgent)
        if self._waiting.count:
            self._writer.grown.set()
        return receipt

    async def _wait_until_able(self) -> None:
        """Wait briefly for the rules and the node's time, as just after a start. Raises StoreError."""
        until_ms = steady_ms() + PACING_MS_MAX
        while not self._is_stopping and not (self._rules_monitor.is_able.is_set() and self._clock.is_confirmed):
            if steady_ms() >= until_ms:
                raise StoreError("the agent lacks the chain's rules or its node's time", where=str(self.directory))
            self._delivery.notify()
            await asyncio.sleep(RESUME_POLL_S)
        if self._is_stopping:
            raise StoreError("the agent is stopping", where=str(self.directory))
        if self._outbox.records >= AHEAD_RECORDS_MAX:
            raise StoreError("too many records are not final", where=str(self.directory), actual=self._outbox.records)

    @property
    def builder_copy(self) -> BuilderCopy | None:
        """What a worker needs to build this agent's records."""
        return self._builder.builder_copy

    @property
    def profile(self) -> CarrierProfile:
        """The carrier's present settings for building records."""
        return self._settings.profile

    async def set_partner_references(self, linking: PartnerReferences) -> None:
        """Recognise partners and make their references with ``linking`` from the next record on."""
        profile = replace(self.profile, linking=linking, sensitive=replace(self.profile.sensitive, linking=linking))
        self._settings = replace(self._settings, profile=profile)
        await self._rules_monitor.apply_again()

    def detect_sensitive_calls(self, detector: SensitiveCallDetector) -> None:
        """Use ``detector`` for the CDRs that arrive from now on."""
        self.intake.sensitive = self._letter_handler.sensitive = detector

    async def _build_transactions(self) -> None:
        """Build transactions from the documents in the spool, in the builder's own thread."""
        grown = self._writer.grown
        while True:
            await self._rules_monitor.is_able.wait()
            grown.clear()
            if self._unbuilt_count == 0:
                is_resting = await self._stop_idle_workers() and not self._waiting.count
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(REST_WORKERS_S if is_resting else IDLE_S):
                        await grown.wait()
                if self._unbuilt_count == 0:
                    await self._clean_spool()
                    if not self._waiting.count:
                        continue
            await self._collect_documents()
            await self._wait_for_full_transaction()
            await self._pause_for_intake()
            try:
                if await asyncio.get_running_loop().run_in_executor(self._build_thread, self._build_batch):
                    self._delivery.notify()
                elif self._unbuilt_count:
                    # No node has reported its time yet, or the outbox is full.
                    if not self._clock.is_confirmed:
                        self._delivery.notify()
                    await asyncio.sleep(RESUME_POLL_S)
            except StoreError as error:
                self._log.error("building records failed", error=error.sentence())
                await asyncio.sleep(BACKOFF_MS_MAX / 1000)

    async def _collect_documents(self) -> None:
        """Wait for further documents, so that their records share a transaction."""
        collect = self._settings.collect
        if collect is None:
            if 0 < self._unbuilt_count < PACK_DOCUMENTS:
                await asyncio.sleep(BATCH_DELAY_S)
        elif self._unbuilt_count and self._builder.position.sequence >= self._collected_until:
            await collect()
            self._collected_until = self._spool.end.sequence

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

    async def _stop_idle_workers(self) -> bool:
        """Stop the worker processes, which take memory, if nothing was built for a while; return whether that is so."""
        is_idle = steady_ms() - self._busy_ms >= REST_WORKERS_S * 1000
        if is_idle:
            await asyncio.get_running_loop().run_in_executor(self._build_thread, self._builder.stop_workers)
        return is_idle

    async def _wait_for_full_transaction(self) -> None:
        """While no node answers or nothing becomes final, wait some time for a full transaction of documents.

        Nothing can be delivered meanwhile anyway, and later, few full transactions are delivered faster than many small
        ones.
        """
        began_ms = steady_ms()
        # There is no single event for the end of these conditions.
        while self._unbuilt_count < PACK_DOCUMENTS and steady_ms() - began_ms < 1000 * self._batch_delay_s:  # noqa: ASYNC110
            await asyncio.sleep(RESUME_POLL_S)

    @property
    def _batch_delay_s(self) -> float:
        if self._node_selector.is_offline:
            return OFFLINE_BATCH_DELAY_S
        return STALLED_BATCH_DELAY_S if self._delivery.is_stalled else 0.0

    async def _pause_for_intake(self) -> None:
        """Pause building while many CDR senders wait for an answer, unless worker processes build on other cores."""
        while self._intake_priority.is_building_paused(steady_ms(), self.intake.counters.posts, self._unbuilt_count):
            if await asyncio.get_running_loop().run_in_executor(self._build_thread, self._builder.has_workers):
                break
            await asyncio.sleep(RESUME_POLL_S)

    def _build_batch(self) -> bool:
        """Build the records of the next batch; return whether there was one. Raises StoreError, or StoreFull."""
        self._check_free_space()
        is_anything = self._builder.process_batch()
        if is_anything:
            self._busy_ms = steady_ms()
        if self._builder.failed_to_advance is not None:
            self._log.error("spool: saving the cursor failed", error=self._builder.failed_to_advance.sentence())
        return is_anything

    def _check_free_space(self) -> None:
        # Half of the reserve is kept free for dead letters and the cursor, however many documents the spool has.
        free, least = shutil.disk_usage(self._settings.spool).free, self._settings.reserve_bytes // 2
        if free < least:
            raise StoreFull("the disk is full", where=str(self._settings.spool), actual=free, hint=DISK_FULL_HINT)

    async def _scan_waiting_calls(self) -> None:
        """Keep ``window_left_ms`` up to date, until cancelled."""
        while True:
            try:
                await asyncio.get_running_loop().run_in_executor(
                    self._build_thread, lambda: self._scanner.check(self._builder.position, now_ms())
                )
            except StoreError as error:
                self._log.error("outbox: access failed", error=error.sentence())
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def _retry_ended_calls(self) -> None:
        """Retry dead letters whose calls ended in the future once that time has come, until cancelled."""
        while True:
            await poll_until(lambda: self.dead_letter_count, IDLE_S)
            if self._clock.is_confirmed:
                await self._letter_handler.retry_ended_calls(self._clock.now_ms())

    # -- retention ---------------------------------------------------------------------------------------------------

    async def _apply_retention(self) -> None:
        """Delete data past its retention period every hour, until cancelled."""
        while True:
            try:
                await asyncio.to_thread(self._delete_expired)
            except StoreError as error:
                self._log.error("retention: deletion failed", error=error.sentence())
            await asyncio.sleep(RETAIN_S if self._clock.is_confirmed else IDLE_S)

    @property
    def confirmed_time_ms(self) -> int | None:
        """The time by which data may be deleted; None until a node has reported its own."""
        return min(self._clock.now_ms(), now_ms()) if self._clock.is_confirmed else None

    def _delete_expired(self) -> None:
        """Delete months in the vault and dead letters that are past their retention period.

        Does nothing until a node has reported its time, because the clock of this machine may be wrong.
        """
        # Deletion is final, so a wrong clock, of this machine or of a single node, must not cause it.
        if (time_ms := self.confirmed_time_ms) is None:
            return
        erasure = self.vault.erasure
        for month in erasure.apply_retention(time_ms):
            self._log.info("retention: month deleted", month=month.what, records=month.records, held=month.held)
        reader = DocumentParser(self.adapters.by_kind, self._settings.profile.region)
        if count := erase_expired_letters(self._settings.spool, reader, self.vault, time_ms):
            self._log.info("retention: dead letters deleted", count=count)

    # -- state -------------------------------------------------------------------------------------------------------

    @property
    def _unbuilt_count(self) -> int:
        """Return the number of documents in the spool from which no record was built yet."""
        return int(self._spool.end.sequence - self._builder.position.sequence)

    @property
    def unrecorded_count(self) -> int:
        """Return the number of documents that have no record yet."""
        return self._unbuilt_count + self._waiting.count

    @property
    def backlog(self) -> int:
        """Return the number of documents and records that are not final yet."""
        return self.unrecorded_count + self._outbox.records

    @property
    def oldest_age_ms(self) -> int:
        """Return the age of the oldest document that is not final yet, 0 if there is none."""
        times = [time_ms for time_ms in (self._delivery.oldest_ms, self._builder.oldest_ms) if time_ms is not None]
        # The builder reads nothing while no node has answered since the start.
        if (first := self._scanner.first_unbuilt) is not None and first.sequence >= self._builder.position.sequence:
            times.append(first.time_ms)
        return max(now_ms() - min(times), 0) if times else 0

    @property
    def record_window_ms(self) -> int:
        """Return how long after its end the chain accepts a call."""
        return self._rules_monitor.in_force.parameters.record_window_ms

    @property
    def window_left_ms(self) -> int | None:
        """Return the time until the first waiting call leaves the chain's record window; None if none waits."""
        end_ms = self._scanner.earliest_end_ms
        if end_ms is None or not self.backlog:
            return None
        return end_ms + self.record_window_ms - self._clock.now_ms()

    @property
    def failure_counts(self) -> dict[str, int]:
        """Return the number of consecutive failures of each node."""
        return self._node_selector.failure_counts
