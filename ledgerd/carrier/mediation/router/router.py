"""The router: accepts a carrier's CDRs once, and passes each call to the agents of its partners' chains.

A carrier connects its platform only once, but may have a private chain for each partner, who must learn nothing about
other calls. Building all records in one place and splitting them would be faster, but the size of a transaction would
then show a partner its share of the traffic. So the router passes on calls, and each chain builds its own records.

Terms:

- A *document* is what a platform or an import sent. A CDR is one document, or several *parts* that must be joined.
- The *spool* is the file queue in which documents are durable before they are acknowledged. The router's *position* in
  it separates the documents that are routed from those that are not.
- A call is *held*, encrypted, if it cannot be delivered yet, for example because its trunk is not assigned. A *review*
  routes the held calls again, a page in each step.
- A *gap* is a span for which accepted CDRs may have been lost, as after a restore. It lasts until the operator confirms
  that they were resent (``spool_gap``). ``_row_before_gap`` means something else: a jump in the manifests' rows.
- An *inlet* takes the calls of one chain. That of the carrier's own chain is a ``Committer``, which records them at
  once. Any other appends them to the chain's own spool.
- A *manifest* says which rows of the spool a step has read, what became of them, and which transactions have them.

The router works in *steps*; start reading at ``Router.step``. For a call from customer A to supplier B:

1. ``_sort`` reads the CDR from the spool, finds A and B by their trunks, and checks that the call is no duplicate. It
   durably notes where the call is about to go.
2. ``_deliver`` gives the call to the chains of A and B. If B's chain refuses it, the call is held for B.
3. ``_commit`` stores the manifest, the new position, the held calls and the counts in one commit.

Invariants:

- The position passes a document only in the commit that records what became of it, so no document is lost.
- The position in memory changes only after that commit, so a step that has failed can be repeated.
- Steps run one at a time, under the lock ``stepping``.

After a crash before 3, the router reads the same documents again. The note of 1 sends their calls to the same chains,
whatever the trunks are by then, and these recognise the calls that they already have.

Source: docs/operate/service.md, "Where a call goes".
"""

import asyncio
import contextlib
import sqlite3
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import LedgerError, StoreDamaged, StoreError
from ledger.util.time_units import HOUR_MS
from ledgerd.agent.agent_service import VaultLocation
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.pending_documents import PendingDocuments
from ledgerd.agent.building.report_waits import ReportWaits
from ledgerd.agent.dead_letters.erasure import DocumentParser, erase_expired_letters
from ledgerd.agent.spool.spool import RESERVE_BYTES, SpoolBatch
from ledgerd.agent.spool_service import SpoolService
from ledgerd.base.runtime.batch_turns import batch_turn
from ledgerd.base.runtime.clock import confirmed_ms, now_ms, steady_ms
from ledgerd.base.runtime.commit_pace import CommitPace
from ledgerd.base.runtime.spool_files import SpoolPosition
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.carrier.mediation.duplicates.chain_vaults import ChainVault
from ledgerd.carrier.mediation.duplicates.lost_calls import is_needless
from ledgerd.carrier.mediation.duplicates.repeats import RepeatFinder
from ledgerd.carrier.mediation.routed_calls.fingerprint import NUMBER_SLOT_BITS
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.mediation.routed_calls.manifests import Manifest
from ledgerd.carrier.mediation.routed_calls.quotes import PriceCalls, without_rates
from ledgerd.carrier.mediation.routed_calls.recent_deliveries import RecentDeliveries
from ledgerd.carrier.mediation.routed_calls.router_tables import create_tables_in
from ledgerd.carrier.mediation.routed_calls.table import HISTORY_MS, HOLD_MS, Destination, RoutingTable
from ledgerd.carrier.mediation.router.chain_inlets import ChainInlet, Committer, groups_to_spool
from ledgerd.carrier.mediation.router.forgotten_calls import mark_forgotten
from ledgerd.carrier.mediation.router.held_review import HeldReview
from ledgerd.carrier.mediation.router.preparation import Preparer
from ledgerd.carrier.mediation.router.recorded_cdrs import CdrRecovery
from ledgerd.carrier.mediation.router.router_store import RouterStore
from ledgerd.carrier.mediation.router.sorted_calls import SortedCalls
from ledgerd.carrier.mediation.router.sorter import CallSorter
from ledgerd.carrier.mediation.router.step_size import READ_BYTES, READ_DOCUMENTS, READ_DOCUMENTS_MAX
from ledgerd.carrier.mediation.router.unjoined_calls import UnjoinedCalls
from ledgerd.carrier.mediation.router.work_plans import WorkPlans
from ledgerd.cdr.emergency import documents_with, emergency_search_texts
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cdr.trunks.call_numbers import NumberReader
from ledgerd.cdr.trunks.past_use import TrunkUse
from ledgerd.cdr.trunks.trunk_lists import SeenTrunk
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.sensitive_calls import NO_LIST, SensitiveCallDetector

GATHER_S: Final = 0.05
"""The shortest time for which documents are collected, so that a step's disk syncs serve many."""
IDLE_S: Final = 1.0
"""How often documents that wait for others of their call are checked."""
RETRY_S: Final = 5.0
"""The pause after the disk has failed, and before calls are offered again to a chain that refused them."""
UPKEEP_S: Final = 600.0
"""How often expired calls and trunks are deleted, and waiting calls are checked against their deadline."""
SETTLED_MS: Final = 3 * HOUR_MS
"""The age at which calls are counted by ``Router.count_pairs``. Few arrive later, so the count is rarely repeated."""
COLLECT_S: Final = 0.5
"""The shortest time for which a chain's agent collects calls; see ``Router.wait_until_routed``."""
COLLECT_MAX_S: Final = 10.0
"""The longest time for which it does so."""


@dataclass(frozen=True, slots=True)
class RouterSettings:
    """The settings of a router."""

    spool: Path
    """The directory of the spool. The router's vault is in it too."""
    secret: bytes
    """The secret with which held calls are encrypted."""
    adapters: Adapters = field(default_factory=lambda: Adapters({}))
    times: JoinTimeouts = field(default_factory=JoinTimeouts)
    """How long a document waits for the others of its call."""
    sensitive: SensitiveCallDetector = NO_LIST
    reserve_bytes: int = RESERVE_BYTES
    now_ms: Callable[[], int] = now_ms
    final_time_ms: Callable[[], int] = lambda: TIME_MS_MAX
    """Returns the time of the latest final block, beyond which nothing expires; 0 if that is unknown."""
    price_calls: PriceCalls = without_rates
    vaults: Mapping[str, ChainVault] = field(default_factory=dict)
    """The vaults of all chains by name, as they are when the router starts."""
    convert_tables: Callable[[sqlite3.Connection], None] = lambda _db: None
    """Brings the vault's tables to their present form, in an open transaction."""


class _StepEnd(NamedTuple):
    """How far a step has read."""

    position: SpoolPosition
    """The position in the spool after the step's last document."""
    last_held: int | None
    """The number of the held call after which the review continues; None if no page follows."""


class Router(SpoolService):
    """Passes calls to the agents of chains, one ``step`` after the other; ``start`` begins the work.

    The base classes provide ``directory``, ``vault``, ``intake`` (which stores arriving CDRs), ``_spool`` and its
    ``_writer``, ``_waiting`` (the parts that wait for others of their call), ``_letter_handler`` and ``_log``.

    Attributes:
        store: everything that the router keeps in its vault.
        table: the present trunks, and the chain of each partner.
        chains: the inlet of each running chain, by name.
        unjoined: the calls that wait for further documents.
        recent: the delivered calls that may still be on their way to an account.
        sorter: parses documents, and joins them into calls.
        numbers: reads the numbers of calls, and learns the formats of their trunks.
        plans: what workers need in order to prepare calls.
        examined_by_workers: the number of calls since the start for which a worker's result was used.
        damage: the damaged file and its error, if the last step failed because of one; otherwise empty.
        stepping: the lock that a step holds. While anyone else holds it, no call is routed.
        before_step: an optional function that is awaited before each step, and may change the routes.
    """

    def __init__(self, settings: RouterSettings, table: RoutingTable) -> None:
        """Open spool and vault. Raises StoreError, ConfigError."""
        # The base class already calls ``_note_gap``, which needs the settings.
        self._settings = settings
        self._pace = CommitPace()
        self._hurried = asyncio.Event()
        region = settings.sensitive.region
        self._emergency_texts = emergency_search_texts(region)
        super().__init__(
            settings.spool,
            VaultLocation(settings.spool / "vault", settings.secret),
            adapters=settings.adapters,
            sensitive=settings.sensitive,
            reserve_bytes=settings.reserve_bytes,
            on_stored=self._note_stored,
        )

        self.sorter = CallSorter(settings.adapters.by_kind, self._waiting, replace(settings.times, region=region))
        try:
            self._open_store(table)
            self.numbers = NumberReader(region, self.store.held.read_evidence())
        except StoreError:
            self._close()
            raise

        self.intake.senders = self.store.sources.senders
        self._letter_handler.waiting.is_needless = lambda call: is_needless(
            call, self.store.earlier.delivered, self.table
        )
        self.unjoined = UnjoinedCalls(self._waiting, self.sorter)
        self.recent = RecentDeliveries()
        self.plans = WorkPlans(settings.adapters.by_kind, settings.times, region, self.store.earlier.delivered.keys)
        self.examined_by_workers = 0
        self.damage = ""
        self.stepping = asyncio.Lock()
        self.before_step: Callable[[], Awaitable[None]] | None = None

        self._review = HeldReview(self.store.held)
        self._last_destinations: dict[str, Destination] = {}
        self._position = self._spool.cursor
        """The position in the spool up to which documents are routed and committed."""
        end_row = self.store.manifests.stored_end_row
        self._row_before_gap = None if end_row == self._position.sequence else end_row
        """Where the last manifest ended, if the next one does not begin there. It becomes its ``previous_end_row``."""
        self._oldest_ms: int | None = None
        """When the first document of the running step arrived."""
        self._is_behind = False
        """Whether the last step has left work for the next one."""
        self._is_waiting_for_group = False
        """Whether the router is pausing on purpose, so that the next step has more calls."""
        self.set_routes(table, {})

    def _open_store(self, table: RoutingTable) -> None:
        with self.vault.transaction() as db:
            self._settings.convert_tables(db)
        self.store = RouterStore(
            self.vault,
            self.directory,
            table,
            chain_vaults=self._settings.vaults,
            recovery=CdrRecovery(self._settings.adapters, self.sorter),
            now_ms=self._settings.now_ms(),
            on_older_vault=self._note_older_vault,
        )

    def _note_older_vault(self) -> None:
        """Treat a vault that was replaced with an older copy like a lost one."""
        if read_gap(self.directory) is None:
            self._report_lost_vault()
        with self.vault.transaction() as db:
            self._note_gap(db)

    @property
    def report_waits(self) -> ReportWaits:
        """Return what decides which calls wait for their quality reports."""
        return self.sorter.report_waits

    @property
    def history_ms(self) -> int:
        """Return how far back an account accepts calls."""
        return HISTORY_MS

    def _note_gap(self, db: sqlite3.Connection) -> None:
        """Note that the vault may lack calls that were delivered, so that they are read from the chains' vaults."""
        # The base class calls this while it opens a new vault.
        self._settings.convert_tables(db)
        create_tables_in(db)
        chains = [name for name, vault in self._settings.vaults.items() if vault.exists]
        mark_forgotten(db, chains, self._settings.now_ms())

    def set_routes(self, table: RoutingTable, chains: Mapping[str, ChainInlet]) -> None:
        """Route new and held calls by ``table`` from now on. ``chains`` has the running chains' inlets, by name."""
        self.table = table
        self.chains = chains
        # Without the carrier's own trunks: a sensitive call keeps a partner's address, but never a customer's.
        partners = tuple(partner for partner in table.references.partners if partner.member_id != table.carrier)
        sensitive = replace(
            self._settings.sensitive, linking=PartnerReferences(partners, ()), all_trunks=table.references
        )
        self.intake.sensitive = sensitive
        self._letter_handler.sensitive = sensitive
        self.hurry()

    def hurry(self) -> None:
        """Take the next step without waiting for further calls."""
        self._hurried.set()
        self._writer.grown.set()

    def _note_stored(self, _kind: int, documents: Iterable[bytes]) -> None:
        """End the pause between steps if enough documents for a step have gathered, or one may be an emergency call."""
        has_full_step = self._unread_count >= READ_DOCUMENTS
        if has_full_step or any(documents_with(self._emergency_texts, documents)):
            self.hurry()

    async def wait_until_purged(self) -> None:
        """Route the CDRs that have arrived at once, and wait until they are deleted from the spool."""
        self.hurry()
        await super().wait_until_purged()

    async def reroute(self, held: Sequence[RoutedCall], recovered: Sequence[RoutedCall]) -> None:
        """Store calls as ``HeldCalls.reroute`` does, and route them. Raises StoreError.

        The caller must hold ``stepping``.
        """
        self._review.restart()
        await self._in_thread(partial(self.store.held.reroute, held, recovered, self._settings.now_ms()))
        self.hurry()

    async def erase_held(self, calls: Sequence[RoutedCall]) -> list[RoutedCall]:
        """Delete held calls between two steps; return those that were still held. Raises StoreError."""
        async with self.stepping:
            return await self._in_thread(partial(self.store.held.erase, calls))

    def start(self) -> None:
        """Start routing."""
        self._start_tasks({"router": self._run(), "upkeep": self._run_upkeep()})

    async def _finish_work(self) -> None:
        with contextlib.suppress(StoreError):
            await self._in_thread(self.store.copies.save)

    @property
    def parts(self) -> PendingDocuments:
        """The documents that wait for others of their call. Changing them needs ``stepping``."""
        return self._waiting

    @property
    def is_saturated(self) -> bool:
        """Whether workers should leave further CDRs in their topic for now."""
        return self._spool.is_cache_crowded

    async def route_received(self) -> None:
        """Route the CDRs that have arrived at once, and wait for that."""
        end = self._spool.end.sequence
        while self._position.sequence < end:
            self.hurry()
            await asyncio.sleep(GATHER_S)

    async def wait_until_routed(self) -> None:
        """Wait for the calls that are on their way to a chain's agent.

        The router passes on a large file in pieces. If each piece became a transaction, its size would show the partner
        which share of the carrier's calls is theirs.
        """
        until_ms = steady_ms() + round(1000 * COLLECT_MAX_S)
        await asyncio.sleep(COLLECT_S)
        while self._has_more_pieces and steady_ms() < until_ms:  # noqa: ASYNC110 - no single event
            await asyncio.sleep(GATHER_S)

    def seen_trunks(self) -> list[SeenTrunk]:
        """Return ``RouterStore.seen_trunks`` by the present table."""
        return self.store.seen_trunks(self.table)

    def trunk_uses(self) -> list[TrunkUse]:
        """Return ``RouterStore.trunk_uses``."""
        return self.store.trunk_uses()

    def unmatched_declared_trunks(self) -> list[tuple[str, str]]:
        """Return ``RouterStore.unmatched_declared_trunks`` by the present table."""
        return self.store.unmatched_declared_trunks(self.table, self._settings.now_ms())

    def unmatched_trunks(self) -> list[tuple[str, Trunk]]:
        """Return ``RouterStore.unmatched_trunks`` by the present table."""
        return self.store.unmatched_trunks(self.table)

    async def _run(self) -> None:
        """Take steps until cancelled. Between two steps, wait unless there is a backlog."""
        clock = asyncio.get_running_loop().time
        while True:
            # The events are cleared before the step, so that what arrives during it ends the next wait.
            self._writer.grown.clear()
            self._hurried.clear()
            first_row = self._position.sequence
            if self.before_step is not None:
                await self.before_step()

            try:
                async with self.stepping:
                    is_busy = await self.step()
            except StoreError as error:
                self._note_failure(error)
                await asyncio.sleep(RETRY_S)
                continue
            self.damage = ""

            if is_busy and self._is_behind:
                continue
            await self._clean_spool()
            if is_busy:
                self._pace.note_commit(clock(), self._position.sequence - first_row)
                await self._wait_for_group(self._pace.delay_s(clock()))
            else:
                await self._wait_for_work()

    def _note_failure(self, error: StoreError) -> None:
        self._log.error("routing calls failed", error=error.sentence())
        self.damage = f"{error.where}: {error.summary()}" if isinstance(error, StoreDamaged) else ""
        if self._oldest_ms is None and self._unread_count:
            # The step failed before it read the spool.
            self._oldest_ms = now_ms()

    async def _wait_for_group(self, delay_s: float) -> None:
        """Let calls gather in the spool, where they are already durable."""
        await asyncio.sleep(GATHER_S)
        self._is_waiting_for_group = True
        await wait_for_event(self._hurried, delay_s - GATHER_S)
        self._is_waiting_for_group = False

    async def _wait_for_work(self) -> None:
        """Wait until a document arrives, or until something else may be due."""
        # Waiting documents and unread vaults become due without any event.
        has_timers = self._waiting.count or self.store.earlier.vaults.unread
        timeout_s = IDLE_S if has_timers else max(self._review.due_in_s, IDLE_S)
        await wait_for_event(self._writer.grown, timeout_s)

    async def step(self) -> bool:
        """Route the next documents and held calls; return whether there was anything to do. Raises StoreError."""
        time_ms = self._settings.now_ms()
        # ``set_routes`` may replace ``self.chains`` while this step waits.
        chains = self.chains

        # While the router lacks the fingerprints of a chain's calls, as after a restore, each step reads some of them.
        is_remembering = False
        if self.store.earlier.vaults.unread:
            is_remembering = await self._in_thread(partial(self._remember, time_ms))

        # 1. Decide where the calls go.
        step = self._begin_step(chains, time_ms)
        arrived_row = self._spool.end.sequence
        end = await self._in_thread(partial(self._sort, step, self._settings.final_time_ms()))
        has_more_documents = end.position.sequence < arrived_row
        has_more_held = end.last_held is not None
        self._is_behind = has_more_documents or has_more_held or step.has_more_due or is_remembering

        # The carrier's chain also commits batches by itself, such as of retried dead letters.
        for name, inlet in chains.items():
            if isinstance(inlet, Committer) and inlet.last_late_batch() > self.store.manifests.last_batch:
                # Even without calls, the chain answers with the transactions that still need a manifest.
                step.deliveries.setdefault(name, [])

        has_read = end.position != self._position
        has_work = has_read or self._review.is_running or step.changes_parts or step.deliveries
        if not has_work:
            return is_remembering

        # 2. Give the chains their calls. After a crash from here on, some chains may have them and others not.
        await asyncio.gather(*(self._deliver(name, chains[name], step) for name in step.deliveries))

        # 3. Commit. Only now are the documents done with.
        await self._in_thread(partial(self._commit, step, end))
        return True

    def _remember(self, time_ms: int) -> bool:
        """Remember some forgotten calls; once a chain is read, release the calls that were held for it."""
        vaults = self.store.earlier.vaults
        unread_before = len(vaults.unread)
        is_busy = self.store.forgotten.take_step(self.table, time_ms)
        if len(vaults.unread) < unread_before:
            self._review.restart()
        return is_busy

    def _begin_step(self, chains: Mapping[str, ChainInlet], time_ms: int) -> SortedCalls:
        """Return the empty results of a step, with the helpers that fill them."""
        preparer = Preparer(
            table=self.table,
            now_ms=time_ms,
            region=self.numbers.region,
            usual_format=self.numbers.evidence.usual_format,
            fingerprint_keys=self.store.earlier.delivered.keys,
        )
        repeats = RepeatFinder(self.store.earlier, self.table, chains, time_ms)
        self._last_destinations.update(self.table.destinations)
        return SortedCalls(
            table=self.table,
            now_ms=time_ms,
            numbers=self.numbers,
            preparer=preparer,
            repeats=repeats,
            last_destinations=self._last_destinations,
        )

    def _sort(self, step: SortedCalls, final_ms: int) -> _StepEnd:
        """Decide where the next new and held calls go, and note that durably."""
        batch = self._read_spool()
        self._oldest_ms = batch.frames[0].time_ms if batch.frames else None
        with batch_turn(len(batch.frames)):
            self.sorter.sort_new(batch, step, self.plans.trunks_version(step.table), final_ms)
            self.store.sources.name_sources(batch.frames, step)
            if self.numbers.evidence.has_news:
                # The new calls have shown a trunk's number format, which may settle the numbers of held ones.
                self.numbers.evidence.has_news = False
                self._review.schedule(0)

            self._review.begin_if_due(step.table, interval_s=UPKEEP_S)
            page = self._review.read_page(step.table, step.now_ms)
            self.sorter.sort_held(page.calls, step)
            step.finish(self._settings.price_calls)

        for chain, reason in step.repeats.vaults.unreadable.items():
            # A chain that starts has the held calls reviewed anyway.
            if self.store.earlier.vaults.is_retired(chain):
                self._log.warning("calls held: cannot search a chain for duplicates", chain=chain, error=reason)
                self._review.schedule(RETRY_S)

        # After a crash from here on, the calls go to the same chains again, whatever the trunks are by then.
        step.repeats.begin_deliveries()
        return _StepEnd(batch.end, page.last_number)

    def _read_spool(self) -> SpoolBatch:
        return self._spool.read(self._position, count_max=READ_DOCUMENTS_MAX, bytes_max=READ_BYTES)

    async def _deliver(self, chain: str, inlet: ChainInlet, step: SortedCalls) -> None:
        """Give a chain its calls. If that fails, they wait for the chain."""
        deliveries = step.deliveries[chain]
        has_begun = False
        try:
            if isinstance(inlet, Committer):
                # The carrier's own chain records the calls at once, and answers with the fate of each.
                sides = [call.side_for(delivery) for call, delivery in deliveries]
                step.receipt = await inlet.commit(sides, self.store.manifests.last_batch)
                for (call, delivery), fate in zip(deliveries, step.receipt.fates, strict=True):
                    call.note_fate(delivery, fate)
            else:
                # Any other chain spools them, in groups of limited size, and builds its records later.
                for documents, readings in groups_to_spool(deliveries):
                    await inlet(documents, readings)
                    has_begun = True
        except LedgerError as error:
            step.is_partly_delivered |= has_begun
            self._log.warning("calls held: their chain did not take them", chain=chain, error=error.sentence())
            self._review.schedule(RETRY_S)
            for call, delivery in deliveries:
                call.waits_for |= frozenset(delivery.partners)
        else:
            for call, delivery in deliveries:
                call.mark_sent(delivery)
            self.recent.add((call for call, _ in deliveries), self._settings.now_ms())

    def _commit(self, step: SortedCalls, end: _StepEnd) -> None:
        """Store a step with its position in the spool, in one commit."""
        has_read = end.position != self._position
        chain_part = self.store.manifests.part_of(step.receipt)
        manifest = None
        if has_read or step.receipt is not None:
            # The counts of the rows are empty here, and are filled in when the step is saved.
            manifest = Manifest(self._position.sequence, end.position.sequence, [], chain_part, self._row_before_gap)
        added_parts = 0

        def save(db: sqlite3.Connection) -> None:
            nonlocal added_parts
            self.store.save_step(db, step, manifest)
            self.sorter.channels.save(db, step.channel_rows, step.now_ms)
            self.sorter.report_waits.save(db)
            if step.changes_parts:
                added_parts = self._save_parts(db, step)

        # Dead letters have their own database. After a crash between the two commits, they are not added twice.
        if step.dead:
            self._letter_handler.add_dead_letters(step.dead)
        has_changes = manifest is not None or step.calls or step.routes or step.changes_parts
        if has_changes:
            # The router has no records for the outbox. It uses it to store the position and ``save`` in one commit.
            self._outbox.put([], [], spool=self._spool_id, position=end.position, also=save)

        # Memory changes only now, so that a step whose commit has failed can be repeated.
        self._waiting.count += added_parts
        self.store.manifests.last_batch = chain_part.batch
        if manifest is not None:
            self._row_before_gap = None
        self.examined_by_workers += step.examined_by_workers
        has_added_sides = any(self._may_complete_held(call) for call in step.calls if call.is_repeat)
        self._review.note_commit(end.last_held, step.table, has_added_sides=has_added_sides)
        self._position = end.position
        self._oldest_ms = None
        if has_read:
            self._spool.advance(end.position)

        # The number of manifests is also noted outside the vault, which shows if that is replaced with an older copy.
        self.store.copies.note_manifest()
        self.store.copies.save()

    def _save_parts(self, db: sqlite3.Connection, step: SortedCalls) -> int:
        """Store the changes to the documents that wait for others of their call; return by how many they grow."""
        # A row of Asterisk that goes on waiting is removed, and added again.
        removed = self._waiting.remove(db, step.removed_parts)
        added = self._waiting.add(db, step.new_parts)
        joined = self._waiting.finish(db, step.joined_parts, step.now_ms + self._settings.times.keep_ms)
        self._waiting.postpone(db, step.postponed_parts)
        self._waiting.purge_finished(db, step.now_ms)
        return added - removed - joined

    def _may_complete_held(self, repeat: RoutedCall) -> bool:
        """Return whether a new CDR of a known call may have the side that a held one lacks."""
        if repeat.number:
            # It is a held call itself, and no new CDR.
            return False

        # A restored vault may hold a call whose other side was recorded later. Only its resent CDR links the two.
        # ``has_gap`` says that the vault lacked some calls when it was opened.
        is_resent_transit_call = self.store.has_gap and len(repeat.repeated_for) > 1
        # Otherwise, the CDR must have gone to a partner that did not have the call before.
        return is_resent_transit_call or bool(repeat.sent - repeat.repeated_for)

    async def _run_upkeep(self) -> None:
        while True:
            # The pause comes first, so that after a long stop, newly assigned trunks get their calls before any expire.
            await asyncio.sleep(UPKEEP_S)
            with self.failed_jobs.attempt(
                "deleting expired calls", StoreError, self._log.error, "retention: deletion failed"
            ):
                await self.delete_expired()
                await self.redate_future_calls()
                await self.count_pairs()

    async def redate_future_calls(self) -> None:
        """Free the waiting calls that arrived while the clock was far ahead. Raises StoreError."""
        settings = self._settings
        await self._in_thread(partial(self._waiting.redate_future, settings.now_ms(), settings.final_time_ms()))

    async def count_pairs(self) -> None:
        """Count the calls of recent days that a source seems to report twice. Raises StoreError.

        This is done in advance, so that a page need not read the calls. See ``duplicates.paired_calls``.
        """
        time_ms = self._settings.now_ms()
        slots = range((time_ms - HOLD_MS) >> NUMBER_SLOT_BITS, (time_ms - SETTLED_MS) >> NUMBER_SLOT_BITS)
        while slots:
            slots = await self._in_thread(partial(self.store.earlier.delivered.pairs.count_some, slots))

    async def delete_expired(self) -> None:
        """Delete held calls, trunks and dead letters that are too old by the confirmed time. Raises StoreError."""
        time_ms = confirmed_ms(self._settings.now_ms(), self._settings.final_time_ms())
        if not time_ms:
            return
        before_ms = time_ms - HOLD_MS
        await self._in_thread(partial(self.sorter.channels.delete_expired, time_ms))

        expired = 0
        has_more = True
        while has_more:
            count, has_more = await self._in_thread(partial(self._expire_held, before_ms))
            expired += count
        if expired:
            self._log.info("calls without a partner expired", count=expired)

        await self._in_thread(partial(self.store.prune, self.table, time_ms, trunks_before_ms=before_ms))

        parser = DocumentParser(self.adapters.by_kind, self._settings.sensitive.region)
        erased = await asyncio.to_thread(erase_expired_letters, self.directory, parser, self.vault, time_ms)
        if erased:
            self._log.info("retention: dead letters deleted", count=erased)

    def _expire_held(self, before_ms: int) -> tuple[int, bool]:
        """Delete some expired held calls; return how many of them never had a partner, and whether more may be due."""
        # Nothing expires during a review, whose step may have read the same calls. Only this thread begins a review.
        return (0, False) if self._review.is_running else self.store.held.expire(before_ms)

    @property
    def _unread_count(self) -> int:
        return int(self._spool.end.sequence - self._position.sequence)

    @property
    def _has_more_pieces(self) -> bool:
        """Whether further calls follow at once, and not only with the next group of steady traffic."""
        return self._review.is_running or bool(self._unread_count and not self._is_waiting_for_group)

    @property
    def backlog(self) -> int:
        """Return the number of documents that are not routed yet."""
        return self._unread_count + self._waiting.count

    @property
    def oldest_age_ms(self) -> int:
        """Return the age of the oldest document that is being routed, 0 if there is none."""
        oldest_ms = self._oldest_ms
        return 0 if oldest_ms is None else max(now_ms() - oldest_ms, 0)
