"""What every agent does for its chain, wherever its calls come from: it signs records, and delivers them until final.

Source: docs/connect/agent.md.
"""

import asyncio
import random
import shutil
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from ledger.crypto import PrivateKey
from ledger.errors import LedgerError, StoreError, StoreFull
from ledger.genesis import Genesis, chain_id_of
from ledger.state.rule_set_cache import RuleInputs
from ledgerd.agent.agent_service import AgentService
from ledgerd.agent.building.build_results import BuiltRecord
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.failed_attempts import AttemptConflicts
from ledgerd.agent.building.record_builder import AwaitedRecord, BuilderCopy, RulesInForce, compile_chain_rules
from ledgerd.agent.building.worker_pool import WorkerPool
from ledgerd.agent.dead_letters.erasure import DocumentParser, erase_expired_letters
from ledgerd.agent.delivery.delivery import Delivery, RebuildCallbacks
from ledgerd.agent.delivery.erasure_reporter import ErasureReporter
from ledgerd.agent.delivery.node_client import NodeClient, NodeConnection
from ledgerd.agent.delivery.node_selection import NodeSelector
from ledgerd.agent.delivery.outbox import Signer
from ledgerd.agent.delivery.record_window import CHECK_INTERVAL_S, WaitingCallScanner
from ledgerd.agent.delivery.rules_monitor import RulesMonitor
from ledgerd.agent.delivery.submit_key_check import SubmitKeyCheck
from ledgerd.agent.direct_records import Committed, DirectRecorder
from ledgerd.agent.recorder import PriceRecords, Recorder
from ledgerd.agent.spool.frames import Frame
from ledgerd.agent.spool.spool import DISK_FULL_HINT, RESERVE_BYTES
from ledgerd.base.runtime.clock import LedgerClock, confirmed_ms, now_ms, steady_ms
from ledgerd.base.runtime.spool_files import SpoolPosition
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.energy.energy_profile import EnergyProfile
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.vault.expired_records import count_refused, delete_old_positions
from ledgerd.records.vault.pair_settings import PairSettings


@dataclass(frozen=True, slots=True)
class AgentSettings:
    """The settings and dependencies of an agent."""

    spool: Path
    """The directory of the spool and the dead letters. No other process may write there."""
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
    """Returns when the documents that have arrived are to be built; None: shortly before a slot."""
    is_admitted: Callable[[], bool] = lambda: True
    """Returns False while the member is known to await admission, so that the chain cannot have its key yet."""
    connection: NodeConnection | None = None
    """Reaches the nodes; None: HTTP, with ``token``."""


RESUME_POLL_S: Final = 0.1
"""How often the agent checks whether it may continue to build records, after it had to pause."""
IDLE_S: Final = 1.0
"""The longest pause without new CDRs. After it, the documents that wait for others of their call are checked."""
PACING_MS_MAX: Final = 10_000
"""The longest time for which an agent delays the router."""
RETAIN_S: Final = 3_600.0
"""How often the retention policy is applied."""


class ChainAgent(AgentService):
    """Signs and delivers records. A subclass calls ``_connect``, and gives ``_recorder`` its calls."""

    _scanner: WaitingCallScanner

    def _connect(self, settings: AgentSettings, price_records: PriceRecords | None = None) -> None:
        """Create the objects that build and deliver records, and those that check the rules and the signing key."""
        self._settings = settings
        genesis = settings.genesis
        self._node_client = settings.connection or NodeClient(settings.token, settings.why_not_trusted)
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
        self._recorder = Recorder(
            self._outbox,
            self._waiting,
            adapters=self.adapters.by_kind,
            profile=self._make_profile(in_force),
            chain=compile_chain_rules(in_force),
            signer=signer,
            add_dead_letters=self._letter_handler.add_dead_letters,
            times=settings.times,
            make_pool=lambda maker: WorkerPool(maker, in_force),
            price_records=price_records,
            final_time_ms=lambda: self._delivery.final_time_ms,
        )
        self._delivery: Delivery = Delivery(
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
            ask_when_final=self._node_client.ask_when_final if isinstance(self._node_client, NodeClient) else None,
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
        self._direct = DirectRecorder(self._outbox, signer, self._delivery.submitted_by_requests, self._count_built)
        self.build_counters = self._recorder.counters
        self.delivery_counters = self._delivery.counters

    def _make_profile(self, in_force: RulesInForce) -> CarrierProfile:
        """Return the carrier's settings with the energy figures that the rules in force allow."""
        profile = self._settings.profile
        energy_on = self._settings.energy_on
        return replace(profile, energy=energy_on(in_force.terms)) if energy_on else profile

    async def _use_rules(self, in_force: RulesInForce) -> None:
        """Switch to the rules now in force. Raises ConfigError if this release does not support them."""
        chain = compile_chain_rules(in_force)
        profile = self._make_profile(in_force)
        self._signer.set_parameters(in_force.parameters)
        await self._in_thread(
            partial(self._recorder.use_rules, chain, profile, lambda maker: WorkerPool(maker, in_force))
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
                **self._building_tasks(),
                "delivery": self._delivery.run(),
                "rules": self._rules_monitor.run(),
                "submit key": self._key_check.run(self._settings.is_admitted),
                "record window": self._scan_waiting_calls(),
                "ended calls": self._retry_ended_calls(),
                "retention": self._apply_retention(),
                "erasures": self._erasure_reporter.run(),
            }
        )

    @abstractmethod
    def _building_tasks(self) -> dict[str, Coroutine[object, object, None]]:
        """Return the tasks that build records, by name."""

    async def follow_rules(self, in_force: RulesInForce) -> None:
        """Build by these rules from now on, unless the agent has them already, or later ones."""
        await self._rules_monitor.adopt_if_newer(in_force)

    async def build_for_sender(
        self, documents: Sequence[bytes], *, now_ms: int, horizon_ms: int, slip: bytes
    ) -> list[AwaitedRecord | LedgerError | None]:
        """Run ``RecordBuilder.build_for_sender`` in the builder's thread. Raises StoreError."""
        return await self._work_for_sender(
            lambda: self._recorder.builder.build_for_sender(documents, now_ms=now_ms, horizon_ms=horizon_ms, slip=slip)
        )

    async def build_after_attempt(self, record_key: bytes, frame: Frame, now_ms: int) -> BuiltRecord | None:
        """Return the record of an answered call whose key belongs to a failed attempt; else None. Raises StoreError."""
        outcome = await self._work_for_sender(
            lambda: AttemptConflicts(self._recorder.builder, self.vault).resolve(record_key, [frame], None, now_ms)
        )
        return outcome if isinstance(outcome, BuiltRecord) else None

    async def record_directly(self, commit: Callable[[DirectRecorder], Committed]) -> Committed:
        """Run a commit of records for which a sender waits, in the builder's thread. Raises StoreError."""
        try:
            return await self._work_for_sender(partial(commit, self._direct))
        finally:
            if not self._is_stopping:
                self._delivery.notify_later()

    async def find_signed(self, tx_id: bytes) -> bytes | None:
        """Return a transaction that is signed but not known to be final; None if there is none. Raises StoreError."""
        return await asyncio.to_thread(self._outbox.find_signed, tx_id)

    async def _work_for_sender[T](self, work: Callable[[], T]) -> T:
        if self._is_stopping:
            raise StoreError("the agent is stopping", where=str(self.directory))
        return await self._in_thread(work)

    def _count_built(self, count: int) -> None:
        self.build_counters.built += count

    async def build_collected(self) -> None:
        """Build the documents that are waiting for a full transaction, if the agent collects any."""

    async def _finish_work(self) -> None:
        await self.build_collected()
        await self._in_thread(self._recorder.stop_workers)
        await self._node_client.close()

    async def reload_dead_letters(self) -> None:
        """Read the dead letters that were moved into this agent's file. Raises StoreError."""
        await self._letter_handler.reload()

    def without_retries(self) -> asyncio.Lock:
        """Return a lock that keeps dead letters from being retried."""
        return self._letter_handler.retrying

    @property
    def builder_copy(self) -> BuilderCopy | None:
        """What a worker needs to build this agent's records."""
        return None if self._recorder.pool is None else self._recorder.pool.builder_copy

    @property
    def profile(self) -> CarrierProfile:
        """The carrier's present settings for building records."""
        return self._settings.profile

    async def set_partner_references(self, linking: PartnerReferences) -> None:
        """Recognise partners and make their references with ``linking`` from the next record on."""
        profile = replace(self.profile, linking=linking, sensitive=replace(self.profile.sensitive, linking=linking))
        self._settings = replace(self._settings, profile=profile)
        await self._rules_monitor.apply_again()

    async def use_pair_settings(self, settings: PairSettings) -> None:
        """Make pair links by a node's trunks from the next record on. Raises ConfigError."""
        profile = self.profile
        linker = settings.make_linker(self._settings.member_id, profile.record_key, chain_id_of(self._settings.genesis))
        profile = replace(profile, pair_linker=linker, sensitive=replace(profile.sensitive, pair_linker=linker))
        self._settings = replace(self._settings, profile=profile)
        await self._rules_monitor.apply_again()

    def _check_free_space(self) -> None:
        # Half of the reserve is kept free for dead letters and the cursor, however many documents the spool has.
        free = shutil.disk_usage(self._settings.spool).free
        least = self._settings.reserve_bytes // 2
        if free < least:
            raise StoreFull("the disk is full", where=str(self._settings.spool), actual=free, hint=DISK_FULL_HINT)

    async def _scan_waiting_calls(self) -> None:
        """Keep ``window_left_ms`` up to date, and free calls that a wrong clock has delayed, until cancelled."""
        while True:
            with self.failed_jobs.attempt(
                "checking the age of waiting calls", StoreError, self._log.error, "outbox: access failed"
            ):
                await self._in_thread(lambda: self._scanner.check(self._spool_position, now_ms()))
                await self._in_thread(partial(self._waiting.redate_future, now_ms(), self._delivery.final_time_ms))
                await self._in_thread(partial(self._recorder.channels.delete_expired, now_ms()))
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
            with self.failed_jobs.attempt(
                "deleting expired private fields", StoreError, self._log.error, "retention: deletion failed"
            ):
                await asyncio.to_thread(self._delete_expired)
            await asyncio.sleep(RETAIN_S if self._clock.is_confirmed else IDLE_S)

    @property
    def confirmed_time_ms(self) -> int | None:
        """The earliest of this machine's time, the node's and the final block's; None until a node has answered."""
        if not self._clock.is_confirmed:
            return None
        return confirmed_ms(min(self._clock.now_ms(), now_ms()), self._delivery.final_time_ms) or None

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
        erasure.note_confirmed_time(time_ms)
        delete_old_positions(self.vault, time_ms)
        self.delivery_counters.unrecordable = count_refused(self.vault, time_ms)

    # -- state -------------------------------------------------------------------------------------------------------

    @property
    def _spool_position(self) -> SpoolPosition | None:
        """Return the position of the first document that is not processed; None without a spool."""
        return None

    @property
    @abstractmethod
    def _unbuilt_count(self) -> int:
        """Return the number of spooled documents from which no record was built yet."""

    @property
    @abstractmethod
    def _oldest_unbuilt_ms(self) -> int | None:
        """Return when the oldest of these arrived, as far as that is known."""

    @property
    def unrecorded_count(self) -> int:
        """Return the number of documents that have no record yet."""
        return self._unbuilt_count + self._waiting.count

    @property
    def backlog(self) -> int:
        """Return the number of documents and records that are not final yet."""
        return self.unrecorded_count + self._outbox.records

    async def is_backlog_final(self) -> bool:
        """Return whether the backlog has only records that have become final since the last poll. Raises StoreError."""
        return not self.unrecorded_count and await self._delivery.is_outbox_final()

    @property
    def oldest_age_ms(self) -> int:
        """Return the age of the oldest document that is not final yet, 0 if there is none."""
        times = [time_ms for time_ms in (self._delivery.oldest_ms, self._oldest_unbuilt_ms) if time_ms is not None]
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
