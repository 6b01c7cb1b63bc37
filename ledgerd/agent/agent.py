"""The edge agent: accepts CDRs beside a SIP proxy, stores them on disk, and delivers them to the ledger as records.

``Agent`` connects intake, spool, building, outbox, delivery and dead letters; ``http_api`` answers requests. An agent
runs as its own process, inside ``ledgerd``, or for a private chain of a carrier's service.

Source: docs/connect/agent.md.
"""

import asyncio
import contextlib
from collections.abc import Coroutine, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Final

from ledger.errors import EncodingError, StoreError
from ledger.genesis import chain_id_of
from ledgerd.agent.agent_service import VaultLocation
from ledgerd.agent.building.emergency_documents import EmergencyDocuments
from ledgerd.agent.building.report_waits import ReportWaits
from ledgerd.agent.chain_agent import IDLE_S, PACING_MS_MAX, RESUME_POLL_S, AgentSettings, ChainAgent
from ledgerd.agent.dead_letters.waiting_cdrs import call_in
from ledgerd.agent.delivery.node_selection import BACKOFF_MS_MAX
from ledgerd.agent.delivery.record_window import WaitingCallScanner
from ledgerd.agent.delivery.trunks_monitor import POLL_INTERVAL_S, ask_for_pair_settings
from ledgerd.agent.signing_pace import SigningPace
from ledgerd.agent.spool.frames import PREPARED
from ledgerd.agent.spool_processor import IntakePriority, SpoolProcessor
from ledgerd.agent.spool_service import SpoolService
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.spool_files import SpoolPosition
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.cdr.joining import first_document
from ledgerd.cdr.platforms.amended_rows import is_amended
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.questions import LOST_CALL
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.records.made_up_tags import has_stand_in
from ledgerd.records.sensitive_calls import SensitiveCallDetector, is_reduced, parse_stored
from ledgerd.records.vault.pair_settings import PairSettings, read_pair_settings, write_pair_settings
from ledgerd.records.vault.vault import Vault

CROWDED_POLL_S: Final = 0.05
"""How often a sender that is ahead of the builder checks whether it may continue."""
PACK_DOCUMENTS: Final = 1_000
"""The number of documents for a full transaction. If there are as many, building begins at once."""
OFFLINE_BATCH_DELAY_S: Final = 5.0
"""How long documents are collected while no node answers. A backlog in few full transactions is delivered faster."""
STALLED_BATCH_DELAY_S: Final = 60.0
"""The same while nothing becomes final, which may last for weeks. The spool is not encrypted, so this is short."""
REST_WORKERS_S: Final = 30.0
"""The idle time after which the worker processes are stopped."""


class Agent(SpoolService, ChainAgent):
    """An agent with its spool, vault and outbox; ``start`` begins the work."""

    def __init__(self, settings: AgentSettings, vault: Vault | None = None) -> None:
        """Open spool and vault.

        vault: an open vault, which the caller closes; None: the agent opens and closes its own. Raises StoreLocked or
        another StoreError, ConfigError for a wrong member secret or option.
        """
        self._urgent = EmergencyDocuments(settings.profile.region, now_ms)
        self._collected_until = 0
        self._pace = SigningPace(settings.genesis)
        super().__init__(
            settings.spool,
            vault or VaultLocation(settings.vault, settings.profile.record_key),
            adapters=Adapters(settings.sources),
            sensitive=settings.profile.sensitive,
            reserve_bytes=settings.reserve_bytes,
            on_stored=self._urgent.add_possible,
        )
        self._connect(settings)
        self._builder = SpoolProcessor(
            self._spool, self._outbox, self._recorder, spool_id=self._spool_id, clock=self._clock
        )
        self._scanner = WaitingCallScanner(self._spool, self._waiting, self._outbox, self._recorder.parse)
        self._busy_ms = steady_ms()
        self._intake_priority = IntakePriority(steady_ms(), self.intake.counters.posts, self._unbuilt_count)
        self._letter_handler.waiting.is_needless = self._is_recorded

    @property
    def report_waits(self) -> ReportWaits:
        """Return what decides which calls wait for their quality reports."""
        return self._recorder.report_waits

    @property
    def history_ms(self) -> int:
        """Return the chain's record window."""
        return self.record_window_ms

    def _is_recorded(self, call: SourceCall) -> bool:
        """Return whether a waiting call has a record. That of a failed attempt counts only for a lost call."""
        records = self.vault.records_with_call_id(call.call_id.encode()) or ()
        if call.question == LOST_CALL:
            return bool(records)
        if (adapter := self.adapters.by_name.get(call.platform)) is None:
            return False
        for record in records:
            private = self.vault.private_part(record.record_key)
            raw = next((field.value for field in private.fields if field.name == "raw"), b"") if private else b""
            with contextlib.suppress(EncodingError):
                document = first_document(raw)
                if isinstance(adapter, MappedAdapter) and not is_reduced(document) and not is_amended(document):
                    document = adapter.document_of(document)
                other = call_in(parse_stored(adapter, document))
                is_same_time = other is not None and other.answer_ms == call.answer_ms
                if other is not None and is_same_time and (other.from_tag == call.from_tag or has_stand_in(other)):
                    return True
        return False

    def _building_tasks(self) -> dict[str, Coroutine[object, object, None]]:
        return {"builder": self._build_transactions(), "emergency calls": self._build_emergency_calls()}

    async def build_collected(self) -> None:
        """Build the documents that are waiting for a full transaction during a stall."""
        if self._delivery.is_stalled and self._rules_monitor.is_able.is_set():
            with contextlib.suppress(StoreError):
                await self._in_thread(self._build_batch)

    async def add_documents(self, documents: Sequence[tuple[int, bytes]], readings: Sequence[bytes] = ()) -> None:
        """Store documents that another intake has validated, as ``SpoolWriter.append`` does. Raises StoreError."""
        # The records that workers have built are only in the spool's cache, so a busy builder sets the pace.
        until_ms = steady_ms() + PACING_MS_MAX
        while self._spool.is_cache_crowded and steady_ms() < min(until_ms, self._busy_ms + PACING_MS_MAX):  # noqa: ASYNC110 - the builder's thread changes it
            await asyncio.sleep(CROWDED_POLL_S)
        if self._is_stopping:
            raise StoreError("the agent is stopping", where=str(self.directory))
        await self._writer.append(documents, readings)
        self.intake.counters.spooled += len(documents)
        # Workers build no record of a possible emergency call.
        pairs = zip(documents, readings or [b""] * len(documents), strict=True)
        unbuilt = [document for document, reading in pairs if not reading.startswith(PREPARED)]
        for kind, group in groupby(unbuilt, itemgetter(0)):
            self._urgent.add_possible(kind, [document for _, document in group])

    def detect_sensitive_calls(self, detector: SensitiveCallDetector) -> None:
        """Use ``detector`` for the CDRs that arrive from now on."""
        self.intake.sensitive = self._letter_handler.sensitive = detector

    async def use_pair_settings(self, settings: PairSettings) -> None:
        """Make pair links by a node's trunks, also for the sensitive calls that arrive from now on."""
        await super().use_pair_settings(settings)
        self.detect_sensitive_calls(self.profile.sensitive)

    async def use_stored_pair_settings(self) -> None:
        """Apply the trunks in the vault. Call this before the agent builds records. Raises LedgerError."""
        settings = read_pair_settings(self.vault, chain_id_of(self._settings.genesis))
        if settings.trunks:
            await self.use_pair_settings(settings)

    async def follow_pair_settings(self) -> None:
        """Take the trunks and pair keys from the member's node, until cancelled. Only a separate agent does that."""
        chain_id = chain_id_of(self._settings.genesis)
        present = read_pair_settings(self.vault, chain_id)
        while True:
            settings = await ask_for_pair_settings(self._settings.nodes, self._node_client.ask, self.vault)
            if settings is not None and settings != present:
                with self.failed_jobs.attempt(
                    "storing the node's trunks", StoreError, self._log.error, "trunks: saving failed"
                ):
                    await asyncio.to_thread(write_pair_settings, self.vault, chain_id, settings)
                    await self._rules_monitor.ask_node_for_rules()
                    await self.use_pair_settings(settings)
                    present = settings
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _build_transactions(self) -> None:
        """Build transactions from the documents in the spool, in the builder's own thread."""
        grown = self._writer.grown
        while True:
            await self._rules_monitor.is_able.wait()
            grown.clear()
            if self._unbuilt_count == 0:
                is_resting = await self._stop_idle_workers() and not self._waiting.count
                await wait_for_event(grown, REST_WORKERS_S if is_resting else IDLE_S)
                if self._unbuilt_count == 0:
                    await self._clean_spool()
                    if not self._waiting.count:
                        continue
            await self._collect_documents()
            await self._wait_for_full_transaction()
            await self._pause_for_intake()
            try:
                if await self._in_thread(self._build_batch):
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
            await self._wait_for_slot()
        elif self._unbuilt_count and self._builder.position.sequence >= self._collected_until:
            await collect()
            self._collected_until = self._spool.end.sequence

    async def _wait_for_slot(self) -> None:
        """Wait until ``SigningPace`` is due, unless there are enough documents for a full transaction earlier."""
        if not self._unbuilt_count or not self._clock.is_confirmed:
            return
        began_ms = self._clock.now_ms()
        due_ms = self._pace.due_ms(began_ms)
        # A node may correct the clock meanwhile, which must not lengthen the wait.
        until_ms = steady_ms() + due_ms - began_ms
        grown = self._writer.grown
        while self._unbuilt_count < PACK_DOCUMENTS:
            if (left_ms := until_ms - steady_ms()) <= 0:
                self._pace.note_signed(due_ms)
                return
            grown.clear()
            await wait_for_event(grown, left_ms / 1000)

    async def _build_emergency_calls(self) -> None:
        """Build transactions with the records of emergency calls at once, before the rest of the spool."""
        urgent = self._urgent
        while True:
            await urgent.grown.wait()
            urgent.grown.clear()
            await self._rules_monitor.is_able.wait()
            try:
                made = await self._in_thread(self._build_urgent)
            except StoreError as error:
                self._log.error("emergency calls: early building failed", error=error.sentence())
                continue
            if made:
                self._delivery.notify(made)

    def _build_urgent(self) -> list[bytes]:
        documents = self._urgent.take()
        clock = self._clock
        return self._recorder.build_emergency_calls(documents, clock.now_ms()) if clock.is_confirmed else []

    async def _stop_idle_workers(self) -> bool:
        """Stop the worker processes, which take memory, if nothing was built for a while; return whether that is so."""
        is_idle = steady_ms() - self._busy_ms >= REST_WORKERS_S * 1000
        if is_idle:
            await self._in_thread(self._recorder.stop_workers)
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
            if await self._in_thread(self._builder.has_workers):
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

    @property
    def _spool_position(self) -> SpoolPosition:
        return self._builder.position

    @property
    def _unbuilt_count(self) -> int:
        return self._builder.unread_count

    @property
    def _oldest_unbuilt_ms(self) -> int | None:
        times_ms = [] if (building_ms := self._builder.oldest_ms) is None else [building_ms]
        # The builder reads nothing while no node has answered since the start.
        if (first := self._scanner.first_unbuilt) is not None and first.sequence >= self._builder.position.sequence:
            times_ms.append(first.time_ms)
        return min(times_ms, default=None)
