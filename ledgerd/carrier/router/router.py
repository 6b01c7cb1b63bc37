"""The router: accepts a carrier's CDRs once, and passes each call to the agents of its partners' chains.

A step notes where its calls go, has the chains commit or spool them, and then commits its manifest with its position,
the held calls and the counts. After a crash, the calls go to the same chains again, which recognise those they have.

Source: docs/operate/service.md, "Where a call goes".
"""

from __future__ import annotations

import asyncio
import contextlib
import sqlite3
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import LedgerError, StoreDamaged, StoreError
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.batch_turns import batch_turn
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.commit_pace import CommitPace
from ledgerd.base.runtime.spool_files import COPIES_SUFFIX, SpoolPosition
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.carrier.duplicates.chain_vaults import ChainVault, ChainVaults
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.interrupted_steps import InterruptedSteps
from ledgerd.carrier.duplicates.repeats import EarlierCalls, RepeatFinder
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS
from ledgerd.carrier.routed_calls.held_calls import HeldCalls, RoutedCall
from ledgerd.carrier.routed_calls.manifests import Manifest, ManifestLog
from ledgerd.carrier.routed_calls.quotes import PriceCalls, without_rates
from ledgerd.carrier.routed_calls.recent_deliveries import RecentDeliveries
from ledgerd.carrier.routed_calls.router_tables import create_tables, create_tables_in, delete_old_rows
from ledgerd.carrier.routed_calls.table import HOLD_MS, RoutingTable
from ledgerd.carrier.router.chain_inlets import ChainInlet, Committer, groups_to_spool
from ledgerd.carrier.router.forgotten_calls import ForgottenCalls, mark_forgotten
from ledgerd.carrier.router.preparation import Preparer
from ledgerd.carrier.router.recorded_cdrs import CdrRecovery
from ledgerd.carrier.router.recovery.erased_cdrs import ErasedCdrs
from ledgerd.carrier.router.recovery.past_counts import PastCounts
from ledgerd.carrier.router.recovery.table_copies import TableCopies
from ledgerd.carrier.router.sorter import CallSorter, SortedCalls
from ledgerd.carrier.router.step_size import READ_BYTES, READ_DOCUMENTS, READ_DOCUMENTS_MAX
from ledgerd.carrier.router.unjoined_calls import UnjoinedCalls
from ledgerd.carrier.router.work_plans import WorkPlans
from ledgerd.carrier.sources.source_log import SourceLog
from ledgerd.carrier.trunks.missing_sides.single_legs import SingleLegs
from ledgerd.carrier.trunks.missing_sides.unheld_sides import UnheldSides
from ledgerd.carrier.trunks.open_moves import OpenMoves
from ledgerd.carrier.trunks.seen_trunks import SeenTrunks
from ledgerd.intake.agent.agent_service import VaultLocation
from ledgerd.intake.agent.building.call_assembly import JoinTimeouts
from ledgerd.intake.agent.building.pending_documents import PendingDocuments
from ledgerd.intake.agent.dead_letters.erasure import DocumentParser, erase_expired_letters
from ledgerd.intake.agent.spool.spool import RESERVE_BYTES, Batch
from ledgerd.intake.agent.spool_service import SpoolService
from ledgerd.intake.cdr.emergency import documents_with, emergency_search_texts
from ledgerd.intake.cdr.partner_references import PartnerReferences
from ledgerd.intake.cdr.platforms.registry import Adapters
from ledgerd.intake.cdr.sensitive_calls import NO_LIST, SensitiveCallDetector
from ledgerd.intake.cdr.trunks.assigned import IMPORTED, Trunk, table_of, trunks_in
from ledgerd.intake.cdr.trunks.call_numbers import NumberReader
from ledgerd.intake.cdr.trunks.past_use import ANY_NUMBER, TrunkUse
from ledgerd.intake.cdr.trunks.trunk_lists import SeenTrunk

GATHER_S: Final = 0.05
"""The shortest time for which documents are collected, so that a step's disk syncs serve many."""
IDLE_S: Final = 1.0
"""How often documents that wait for others of their call are checked."""
RETRY_S: Final = 5.0
"""The pause after the disk has failed, and before calls are offered again to a chain that refused them."""
UPKEEP_S: Final = 600.0
"""How often expired calls and trunks are deleted, and waiting calls are checked against their deadline."""
COMPLETED_S: Final = 60.0
"""How soon the held calls are examined again after another CDR has supplied a side that one of them may lack."""
SETTLED_MS: Final = 3 * HOUR_MS
"""After so long, few further calls of a time arrive, so their pairs need not be counted twice."""
COLLECT_S: Final = 0.5
COLLECT_MAX_S: Final = 10.0
"""The shortest and the longest time for which a chain's agent collects calls, see ``Router.wait_until_routed``."""


@dataclass(frozen=True, slots=True)
class RouterSettings:
    """The settings of a router."""

    spool: Path
    secret: bytes
    """Encrypts held calls."""
    adapters: Adapters = field(default_factory=lambda: Adapters({}))
    times: JoinTimeouts = field(default_factory=JoinTimeouts)
    sensitive: SensitiveCallDetector = NO_LIST
    reserve_bytes: int = RESERVE_BYTES
    now_ms: Callable[[], int] = now_ms
    price_calls: PriceCalls = without_rates
    vaults: Mapping[str, ChainVault] = field(default_factory=dict)
    """Of all chains, as they are at the start."""


class Router(SpoolService):
    """Passes calls to the agents of chains; ``start`` begins the work.

    Attributes:
        table: the present trunks and destinations.
        chains: gives calls to each running chain, by name.
        held: the calls that are held, and the counts of all.
        earlier: the calls that were passed on.
        moves: the calls that are between two accounts.
        single_legs: with ``unheld_sides``, the calls that are not held, and may lack a side.
        copies: keeps open tasks and decisions outside the vault too.
        past_counts: the daily counts that outlast the vault.
        manifests: what became of the rows of each batch.
        sources: the same by source and file, and the hours that each source covers.
        unjoined: the calls that wait for further documents.
        recent: the calls that may still be on their way to an account.
        sorter: reads documents as calls.
        numbers: reads the numbers of calls, and learns the formats of their trunks.
        plans: what workers need to prepare calls.
        examined_by_workers: the calls since the start for which a worker's result was used.
        stepping: while it is locked, no call is routed.
        before_step: may change the routes for the calls that have arrived.
    """

    def __init__(self, settings: RouterSettings, table: RoutingTable) -> None:
        """Open spool and vault. Raises StoreError, ConfigError."""
        self._settings, self._pace, self._hurried = settings, CommitPace(), asyncio.Event()
        self._emergency_texts = emergency_search_texts(settings.sensitive.region)
        super().__init__(
            settings.spool,
            VaultLocation(settings.spool / "vault", settings.secret),
            adapters=settings.adapters,
            sensitive=settings.sensitive,
            reserve_bytes=settings.reserve_bytes,
            on_stored=self._note_stored,
        )
        try:
            self._open_tables(table)
        except StoreError:
            self._close()
            raise
        self.intake.senders = self.sources.senders
        self.examined_by_workers = 0
        self._position = self._spool.cursor
        end_row = self.manifests.stored_end_row
        self._row_before_gap = None if end_row == self._position.sequence else end_row
        """The ``previous_end_row`` of the next manifest."""
        self._oldest_ms: int | None = None
        self.damage = ""
        """Names the damaged file, if the last step failed because of one."""
        self._examine_after: int | None = None
        """While held calls are examined again, the number of the last one so far."""
        self._examines_all = False
        """Whether all held calls are examined, or only those that wait for a chain."""
        self._examine_due_ms = 0
        self._pruned_day = 0
        self._examined_table: RoutingTable | None = None
        self._is_behind = self._is_waiting_for_group = self._has_added_sides = False
        self.stepping = asyncio.Lock()
        self.before_step: Callable[[], Awaitable[None]] | None = None
        self.set_routes(table, {})

    def _open_tables(self, table: RoutingTable) -> None:
        settings = self._settings
        create_tables(self.vault)
        self.held, self._seen = HeldCalls(self.vault, table.carrier), SeenTrunks(self.vault)
        self.sorter = CallSorter(settings.adapters.by_kind, self._waiting, settings.times)
        vaults = ChainVaults(
            self.vault, settings.vaults, counted_since_ms=self.held.counted_since_ms, now_ms=settings.now_ms()
        )
        recovery = CdrRecovery(settings.adapters, self.sorter)
        delivered = DeliveredCalls(self.vault)
        self.moves, self.manifests = OpenMoves(self.vault), ManifestLog(self.vault)
        self.single_legs, self.unheld_sides = SingleLegs(self.vault), UnheldSides(self.vault)
        self.sources = SourceLog(self.vault, delivered, self.manifests, settings.now_ms())
        self.erased_cdrs, self.past_counts = ErasedCdrs(self.vault, delivered), PastCounts(self.vault, table.own_chain)
        self.copies = TableCopies(self.vault, self.directory.with_name(self.directory.name + COPIES_SUFFIX))
        if self.copies.is_vault_older():
            if read_gap(self.directory) is None:
                self._report_lost_vault()
            with self.vault.transaction() as db:
                self._note_gap(db)
            self.copies.note_manifest()
        self.past_counts.begin(settings.now_ms(), has_seen_all=vaults.is_counted(vaults.began_ms - 1))
        if (gap := read_gap(self.directory)) is not None:
            self._seen.note_gap(gap.until_ms)
        self._has_started_with_gap = gap is not None
        self._forgotten = ForgottenCalls(
            self.vault, vaults, delivered, recovery, erased=self.erased_cdrs, counts=self.sources.counts
        )
        self.earlier = EarlierCalls(
            delivered=delivered,
            interrupted=InterruptedSteps(self.vault),
            vaults=vaults,
            recover=recovery.recover,
            read_in_full=self._forgotten.read_in_full,
        )
        self.unjoined, self.recent = UnjoinedCalls(self._waiting, self.sorter), RecentDeliveries()
        self.numbers = NumberReader(settings.sensitive.region, self.held.read_evidence())
        self.plans = WorkPlans(
            settings.adapters.by_kind, settings.times, settings.sensitive.region, self.earlier.delivered.keys
        )

    def _note_gap(self, db: sqlite3.Connection) -> None:
        # The base class calls this while it opens a new vault.
        create_tables_in(db)
        mark_forgotten(
            db, (name for name, vault in self._settings.vaults.items() if vault.exists), self._settings.now_ms()
        )

    def set_routes(self, table: RoutingTable, chains: Mapping[str, ChainInlet]) -> None:
        """Route by ``table`` from now on, held calls too. chains: the running chains, by name."""
        self.table, self.chains = table, chains
        # Without the carrier's own trunks: a sensitive call keeps a partner's address, but never a customer's.
        partners = tuple(each for each in table.references.partners if each.member_id != table.carrier)
        sensitive = replace(
            self._settings.sensitive, linking=PartnerReferences(partners, ()), all_trunks=table.references
        )
        self.intake.sensitive = self._letter_handler.sensitive = sensitive
        self.hurry()

    def hurry(self) -> None:
        """Take the next step without waiting for further calls."""
        self._hurried.set()
        self._writer.grown.set()

    def _note_stored(self, _kind: int, documents: Iterable[bytes]) -> None:
        if self._unread_count >= READ_DOCUMENTS or any(documents_with(self._emergency_texts, documents)):
            self.hurry()

    async def wait_until_purged(self) -> None:
        """Route the CDRs that have arrived at once, and wait until they are deleted from the spool."""
        self.hurry()
        await super().wait_until_purged()

    async def reroute(self, held: Sequence[RoutedCall], recovered: Sequence[RoutedCall]) -> None:
        """Store calls as ``HeldCalls.reroute`` does, and route them. Needs ``stepping``; raises StoreError."""
        self._examined_table = None
        await self._in_thread(partial(self.held.reroute, held, recovered, self._settings.now_ms()))
        self.hurry()

    async def erase_held(self, calls: Sequence[RoutedCall]) -> list[RoutedCall]:
        """Delete held calls between two steps; return those that were still held. Raises StoreError."""
        async with self.stepping:
            return await self._in_thread(partial(self.held.erase, calls))

    def start(self) -> None:
        """Start routing."""
        self._start_tasks({"router": self._run(), "upkeep": self._run_upkeep()})

    async def _finish_work(self) -> None:
        with contextlib.suppress(StoreError):
            await self._in_thread(self.copies.save)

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
        """Return the trunks of recent calls with their partners, the busiest first. Blocks; raises StoreError."""
        table = self.table
        return [
            msgspec.structs.replace(seen, partner=table.owner_of(Trunk(seen.field, seen.value, seen.direction)))
            for seen in self._seen.read()
        ]

    def trunk_uses(self) -> list[TrunkUse]:
        """Return what is known of the trunks of all calls so far. Blocks; raises StoreError."""
        vaults, uses = self.earlier.vaults, self._seen.read_uses()
        has_seen_all = vaults.is_counted(vaults.began_ms - 1)
        return uses if has_seen_all else [*uses, TrunkUse(ANY_NUMBER, self.held.counted_since_ms)]

    def unmatched_declared_trunks(self) -> list[tuple[str, str]]:
        """Return the partner and name of each declared trunk that no recent call has matched. Blocks."""
        table = self.table
        declared = {(trunk.partner, name) for name, trunk in table.trunks_in_use(self._settings.now_ms()).items()}
        declared = {(partner, name) for partner, name in declared if not name.startswith(f"{IMPORTED}_")}
        return sorted(declared - self._seen.matched()) if declared and self.held.has_routed() else []

    def unmatched_trunks(self) -> list[tuple[str, Trunk]]:
        """Return each assigned trunk of a partner that no recent call has matched; none before the first call.

        Blocks; raises StoreError.
        """
        table, matched = self.table, self._seen.matched()
        unmatched = [
            (partner, trunk)
            for partner, own in table.tables.items()
            for trunk in trunks_in(own)
            if partner != table.carrier and (partner, trunk.value) not in matched
        ]
        if not unmatched or not self.held.has_routed():
            return []
        # A route names only the first trunk that its call matches.
        seen = [Trunk(each.field, each.value, each.direction) for each in self._seen.read()]
        return [
            (partner, trunk)
            for partner, trunk in unmatched
            if not any(map(RoutingTable(table.carrier, {partner: table_of([trunk])}).owner_of, seen))
        ]

    async def _run(self) -> None:
        grown, clock = self._writer.grown, asyncio.get_running_loop().time
        while True:
            grown.clear()
            self._hurried.clear()
            first = self._position.sequence
            if self.before_step is not None:
                await self.before_step()
            try:
                async with self.stepping:
                    is_busy = await self.step()
            except StoreError as error:
                self._log.error("routing calls failed", error=error.sentence())
                self.damage = f"{error.where}: {error.summary()}" if isinstance(error, StoreDamaged) else ""
                if self._oldest_ms is None and self._unread_count:
                    # The step failed before it read the spool.
                    self._oldest_ms = now_ms()
                await asyncio.sleep(RETRY_S)
                continue
            self.damage = ""
            if is_busy and self._is_behind:
                continue
            await self._clean_spool()
            if not is_busy:
                examine_s = (self._examine_due_ms - steady_ms()) / 1000
                has_timers = self._waiting.count or self.earlier.vaults.unread
                await _wait(grown, IDLE_S if has_timers else max(examine_s, IDLE_S))
            else:
                self._pace.note_commit(clock(), self._position.sequence - first)
                await self._wait_for_group(self._pace.delay_s(clock()))

    async def _wait_for_group(self, delay_s: float) -> None:
        """Let calls gather in the spool, where they are already durable."""
        await asyncio.sleep(GATHER_S)
        self._is_waiting_for_group = True
        await _wait(self._hurried, delay_s - GATHER_S)
        self._is_waiting_for_group = False

    async def step(self) -> bool:
        """Route the next documents and held calls; return whether there was anything to do. Raises StoreError."""
        time_ms, chains = self._settings.now_ms(), self.chains
        is_remembering = bool(self.earlier.vaults.unread) and await self._in_thread(partial(self._remember, time_ms))
        preparer = Preparer(
            table=self.table,
            now_ms=time_ms,
            region=self.numbers.region,
            usual_format=self.numbers.evidence.usual_format,
            fingerprint_keys=self.earlier.delivered.keys,
        )
        repeats = RepeatFinder(self.earlier, self.table, chains, time_ms)
        result = SortedCalls(self.table, time_ms, self.numbers, preparer, repeats)
        arrived = self._spool.end.sequence
        end, examined = await self._in_thread(partial(self._sort, result))
        self._is_behind = end.sequence < arrived or examined is not None or result.has_more_due or is_remembering
        for name, inlet in chains.items():
            if isinstance(inlet, Committer) and inlet.last_late_batch() > self.manifests.last_batch:
                result.deliveries.setdefault(name, [])
        has_read = end != self._position
        is_busy = has_read or self._examine_after is not None or result.changes_parts or bool(result.deliveries)
        if is_busy:
            await asyncio.gather(*(self._deliver(name, chains[name], result) for name in result.deliveries))
            await self._in_thread(partial(self._commit, result, end, examined))
        return is_busy or is_remembering

    def _remember(self, time_ms: int) -> bool:
        """Remember some forgotten calls; once a chain is read, release the calls that were held for it."""
        unread = len(self.earlier.vaults.unread)
        is_busy = self._forgotten.take_step(self.table, time_ms)
        if len(self.earlier.vaults.unread) < unread:
            self._examined_table = None
        return is_busy

    def _sort(self, result: SortedCalls) -> tuple[SpoolPosition, int | None]:
        """Fill ``result``; return the position after its documents, and the next value of ``_examine_after``."""
        batch = self._read_spool()
        self._oldest_ms = batch.frames[0].time_ms if batch.frames else None
        with batch_turn(len(batch.frames)):
            self.sorter.sort_new(batch, result, self.plans.trunks_version(result.table))
            self.sources.name_sources(batch.frames, result)
            self._begin_examination(result.table)
            examined = self._sort_held(result)
            result.finish(self._settings.price_calls)
        for chain, reason in result.repeats.vaults.unreadable.items():
            # A chain that starts has the held calls examined anyway.
            if self.earlier.vaults.is_retired(chain):
                self._log.warning("calls held: cannot search a chain for duplicates", chain=chain, error=reason)
                self._examine_soon()
        result.repeats.begin_deliveries()
        return batch.end, examined

    def _read_spool(self) -> Batch:
        return self._spool.read(self._position, count_max=READ_DOCUMENTS_MAX, bytes_max=READ_BYTES)

    def _examine_soon(self, delay_s: float = 0.0) -> None:
        self._examine_due_ms = min(self._examine_due_ms, steady_ms() + round(1000 * (delay_s or RETRY_S)))

    def _sort_held(self, result: SortedCalls) -> int | None:
        if self._examine_after is None:
            return None
        if self._examines_all:
            calls = self.held.read(self._examine_after)
            last = calls[-1].number if calls else None
        else:
            calls, last = self.held.read_ready(self._examine_after, partial(result.table.accepts, now_ms=result.now_ms))
        self.sorter.sort_held(calls, result)
        return last

    def _begin_examination(self, table: RoutingTable) -> None:
        """Examine the held calls from the first one on, if the table or the evidence has changed, or it is time."""
        if self.numbers.evidence.has_news:
            self.numbers.evidence.has_news, self._examine_due_ms = False, 0
        is_unchanged = table is self._examined_table
        if is_unchanged and (self._examine_after is not None or steady_ms() < self._examine_due_ms):
            return
        self._examines_all = not self.held.are_examined_with(table.assignments)
        if self._examines_all:
            self.held.mark_examined(None)
        self._examined_table, self._examine_after = table, 0
        self._examine_due_ms = steady_ms() + round(1000 * UPKEEP_S)

    async def _deliver(self, chain: str, inlet: ChainInlet, result: SortedCalls) -> None:
        """Give a chain its calls. If that fails, they wait for the chain."""
        deliveries, has_begun = result.deliveries[chain], False
        try:
            if isinstance(inlet, Committer):
                sides = [call.side_for(delivery) for call, delivery in deliveries]
                result.receipt = await inlet.commit(sides, self.manifests.last_batch)
                for (call, delivery), fate in zip(deliveries, result.receipt.fates, strict=True):
                    call.note_fate(delivery, fate)
            else:
                for documents, readings in groups_to_spool(deliveries):
                    await inlet(documents, readings)
                    has_begun = True
        except LedgerError as error:
            result.is_partly_delivered |= has_begun
            self._log.warning("calls held: their chain did not take them", chain=chain, error=error.sentence())
            self._examine_soon()
            for call, delivery in deliveries:
                call.waits_for |= frozenset(delivery.partners)
        else:
            for call, delivery in deliveries:
                call.mark_sent(delivery)
            self.recent.add((call for call, _ in deliveries), self._settings.now_ms())

    def _commit(self, result: SortedCalls, end: SpoolPosition, examined: int | None) -> None:
        parts, change, chain_part = self._waiting, 0, self.manifests.part_of(result.receipt)
        has_read = end != self._position
        has_manifest = has_read or result.receipt is not None

        def save(db: sqlite3.Connection) -> None:
            nonlocal change
            self.past_counts.add(db, self.held.save(db, result.calls, result.now_ms, result.ambiguous), result.now_ms)
            counts = result.count_rows()
            by_file = self.sources.save(db, result, counts)
            result.repeats.save(db)
            for file, calls in by_file.items():
                with self.sources.noting_single_legs(db, file, calls):
                    self.single_legs.save(db, calls, result.table)
            self.unheld_sides.resolve(db, result.calls, result.table, result.now_ms)
            if has_manifest:
                manifest = Manifest(self._position.sequence, end.sequence, counts, chain_part, self._row_before_gap)
                self.manifests.save(db, manifest, result.now_ms)
            if not result.is_partly_delivered:
                self.earlier.interrupted.commit(db)
            self.held.save_evidence(db, self.numbers.evidence)
            self._seen.add(db, Counter(result.trunks), result.now_ms)
            self._seen.mark_matched(db, result.routes, result.now_ms)
            if result.changes_parts:
                change = parts.add(db, result.parts) - parts.remove(db, result.removed)
                change -= parts.finish(db, result.finished, result.now_ms + self._settings.times.keep_ms)
                parts.postpone(db, result.postponed)
                parts.purge_finished(db, result.now_ms)

        if result.dead:
            self._letter_handler.add_dead_letters(result.dead)
        if has_manifest or result.calls or result.routes or result.changes_parts:
            self._outbox.put([], [], spool=self._spool_id, position=end, also=save)
        parts.count += change
        self.manifests.last_batch = chain_part.batch
        if has_manifest:
            self._row_before_gap = None
        self.examined_by_workers += result.examined_by_workers
        if examined is None and self._examine_after is not None and self._examines_all:
            self.held.mark_examined(result.table.assignments)
        self._has_added_sides |= any(self._may_complete_held(call) for call in result.calls if call.is_repeat)
        if examined is None and self._has_added_sides:
            self._has_added_sides = False
            self.held.mark_examined(None)
            self._examine_soon(COMPLETED_S)
        self._position, self._examine_after, self._oldest_ms = end, examined, None
        if has_read:
            self._spool.advance(end)
        self.copies.note_manifest()
        self.copies.save()

    def _may_complete_held(self, repeat: RoutedCall) -> bool:
        """Return whether a new CDR of a known call may have the side that a held one lacks."""
        # A restored vault may hold a call whose other side was recorded later. Only its resent CDR links the two.
        is_resent_transit_call = self._has_started_with_gap and len(repeat.repeated_for) > 1
        return not repeat.number and (is_resent_transit_call or bool(repeat.sent - repeat.repeated_for))

    async def _run_upkeep(self) -> None:
        while True:
            # Not at once: after a long stop, trunks that were assigned meanwhile first get their calls.
            await asyncio.sleep(UPKEEP_S)
            try:
                await self.delete_expired()
                await self.count_pairs()
            except StoreError as error:
                self._log.error("retention: deletion failed", error=error.sentence())

    async def count_pairs(self) -> None:
        """Count the pairs of recent days in advance, so that a page need not read their calls. Raises StoreError."""
        time_ms = self._settings.now_ms()
        slots = range(time_ms - HOLD_MS >> NUMBER_SLOT_BITS, time_ms - SETTLED_MS >> NUMBER_SLOT_BITS)
        while slots:
            slots = await self._in_thread(partial(self.earlier.delivered.pairs.count_some, slots))

    async def delete_expired(self) -> None:
        """Delete held calls, trunks and dead letters that are too old. Raises StoreError."""
        time_ms, expired, is_more = self._settings.now_ms(), 0, True
        # Never during an examination, whose step may have read the same calls.
        while is_more and self._examine_after is None:
            count, is_more = await self._in_thread(partial(self._expire_unless_examining, time_ms - HOLD_MS))
            expired += count
        if expired:
            self._log.info("calls without a partner expired", count=expired)
        await self._in_thread(partial(self._seen.prune, time_ms - HOLD_MS))
        is_new_day = self._pruned_day != time_ms // DAY_MS
        await self._in_thread(partial(delete_old_rows, self.vault, time_ms, is_new_day=is_new_day))
        if is_new_day:
            await self._in_thread(partial(self.sources.prune, time_ms))
        self._pruned_day = time_ms // DAY_MS
        for sides in (self.single_legs, self.unheld_sides):
            await self._in_thread(partial(sides.prune, self.table))
        await self._in_thread(self.copies.save)
        reader = DocumentParser(self.adapters.by_kind, self._settings.sensitive.region)
        if count := await asyncio.to_thread(erase_expired_letters, self.directory, reader, self.vault, time_ms):
            self._log.info("retention: dead letters deleted", count=count)

    def _expire_unless_examining(self, before_ms: int) -> tuple[int, bool]:
        return self.held.expire(before_ms) if self._examine_after is None else (0, False)

    @property
    def _unread_count(self) -> int:
        return int(self._spool.end.sequence - self._position.sequence)

    @property
    def _has_more_pieces(self) -> bool:
        """Whether further calls follow at once, and not only with the next group of steady traffic."""
        return self._examine_after is not None or bool(self._unread_count and not self._is_waiting_for_group)

    @property
    def backlog(self) -> int:
        """Return the number of documents that are not routed yet."""
        return self._unread_count + self._waiting.count

    @property
    def oldest_age_ms(self) -> int:
        """Return the age of the oldest document that is being routed, 0 if there is none."""
        oldest_ms = self._oldest_ms
        return 0 if oldest_ms is None else max(now_ms() - oldest_ms, 0)


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
