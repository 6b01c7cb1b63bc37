"""All that the router keeps in its vault. Methods block, and raise StoreError.

``routed_calls.table_list`` declares the tables.
"""

import sqlite3
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.spool_files import COPIES_SUFFIX
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.carrier.mediation.duplicates.chain_vaults import ChainVault, ChainVaults
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.duplicates.interrupted_steps import InterruptedSteps
from ledgerd.carrier.mediation.duplicates.repeats import EarlierCalls
from ledgerd.carrier.mediation.routed_calls.held_calls import HeldCalls
from ledgerd.carrier.mediation.routed_calls.manifests import Manifest, ManifestLog
from ledgerd.carrier.mediation.routed_calls.router_tables import create_tables, delete_old_rows
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.forgotten_calls import ForgottenCalls
from ledgerd.carrier.mediation.router.recorded_cdrs import CdrRecovery
from ledgerd.carrier.mediation.router.recovery.erased_cdrs import ErasedCdrs
from ledgerd.carrier.mediation.router.recovery.past_counts import PastCounts
from ledgerd.carrier.mediation.router.recovery.table_copies import TableCopies
from ledgerd.carrier.mediation.router.sorted_calls import SortedCalls
from ledgerd.carrier.mediation.sources.source_log import SourceLog
from ledgerd.carrier.mediation.trunks.missing_sides.single_legs import SingleLegs
from ledgerd.carrier.mediation.trunks.missing_sides.unheld_sides import UnheldSides
from ledgerd.carrier.mediation.trunks.open_moves import OpenMoves
from ledgerd.carrier.mediation.trunks.seen_trunks import SeenTrunks
from ledgerd.cdr.trunks.assigned import IMPORTED, Trunk, table_of, trunks_in
from ledgerd.cdr.trunks.past_use import ANY_NUMBER, TrunkUse
from ledgerd.cdr.trunks.trunk_lists import SeenTrunk
from ledgerd.records.vault.vault import Vault


class RouterStore:
    """The router's stores, which share one database.

    Attributes:
        held: the calls that are held, and the counts of all.
        earlier: the calls that were passed on.
        forgotten: those of them that only the chains' vaults still have.
        erased_cdrs: what is kept of those whose CDRs were erased.
        moves: the calls that are between two accounts.
        single_legs: with ``unheld_sides``, the calls that are not held, and may lack a side.
        manifests: what became of the rows of each batch.
        sources: the same by source and file, and the hours that each source covers.
        past_counts: the daily counts that outlast the vault.
        copies: keeps open tasks and decisions outside the vault too.
        has_gap: whether the vault lacked some calls when it was opened.
    """

    def __init__(
        self,
        vault: Vault,
        spool: Path,
        table: RoutingTable,
        *,
        chain_vaults: Mapping[str, ChainVault],
        recovery: CdrRecovery,
        now_ms: int,
        on_older_vault: Callable[[], None],
    ) -> None:
        """on_older_vault: is called if the copies show that the vault was lost or put back."""
        create_tables(vault)
        self._vault = vault
        self._pruned_day = 0
        self._seen = SeenTrunks(vault)
        self.held = HeldCalls(vault, table.carrier)
        vaults = ChainVaults(vault, chain_vaults, counted_since_ms=self.held.counted_since_ms, now_ms=now_ms)
        delivered = DeliveredCalls(vault)
        self.moves = OpenMoves(vault)
        self.manifests = ManifestLog(vault)
        self.single_legs = SingleLegs(vault)
        self.unheld_sides = UnheldSides(vault)
        self.sources = SourceLog(vault, delivered, self.manifests, now_ms)
        self.erased_cdrs = ErasedCdrs(vault, delivered)
        self.past_counts = PastCounts(vault, table.own_chain)

        # Opening the copies restores what the vault has lost of the tables above.
        self.copies = TableCopies(vault, spool.with_name(spool.name + COPIES_SUFFIX))
        if self.copies.is_vault_older():
            on_older_vault()
            self.copies.note_manifest()
        self.past_counts.begin(now_ms, has_seen_all=vaults.is_counted(vaults.began_ms - 1))
        gap = read_gap(spool)
        self.has_gap = gap is not None
        if gap is not None:
            self._seen.note_gap(gap.until_ms)

        self.forgotten = ForgottenCalls(
            vault, vaults, delivered, recovery, erased=self.erased_cdrs, counts=self.sources.counts
        )
        self.earlier = EarlierCalls(
            delivered=delivered,
            interrupted=InterruptedSteps(vault),
            vaults=vaults,
            recover=recovery.recover,
            read_in_full=self.forgotten.read_in_full,
        )

    def save_step(self, db: sqlite3.Connection, step: SortedCalls, manifest: Manifest | None) -> None:
        """Store what a step has done with its calls, in the open transaction of ``db``.

        manifest: without its counts; None if the step has none.
        """
        by_day = self.held.save(db, step.calls, step.now_ms, step.ambiguous)
        self.past_counts.add(db, by_day, step.now_ms)
        # Only holding a call shows that it was held already, which makes its row a repeat.
        counts = step.count_rows()
        # The sources must be counted before the step's CDRs are remembered.
        by_file = self.sources.save(db, step, counts)
        step.repeats.save(db)
        for file, calls in by_file.items():
            with self.sources.noting_single_legs(db, file, calls):
                self.single_legs.save(db, calls, step.table)
        self.unheld_sides.resolve(db, step.calls, step.table, step.now_ms)
        if manifest is not None:
            self.manifests.save(db, msgspec.structs.replace(manifest, counts=counts), step.now_ms)
        # A chain that took only some of its calls will get all of them again, and must get them by the same routes.
        if not step.is_partly_delivered:
            self.earlier.interrupted.commit(db)
        self.held.save_evidence(db, step.numbers.evidence)
        self._seen.add(db, step.seen, step.now_ms)
        self._seen.mark_matched(db, step.routes, step.now_ms)

    def prune(self, table: RoutingTable, now_ms: int, trunks_before_ms: int) -> None:
        """Delete what is too old, other than held calls."""
        # A trunk stays in the list while its calls are held.
        self._seen.prune(min(trunks_before_ms, self.held.first_arrival_ms() or trunks_before_ms))
        is_new_day = self._pruned_day != now_ms // DAY_MS
        delete_old_rows(self._vault, now_ms, is_new_day=is_new_day)
        if is_new_day:
            self.sources.prune(now_ms)
        self._pruned_day = now_ms // DAY_MS
        self.single_legs.prune(table)
        self.unheld_sides.prune(table)
        self.copies.save()

    def seen_trunks(self, table: RoutingTable) -> list[SeenTrunk]:
        """Return the trunks of recent calls with their partners, the busiest first."""
        return [
            msgspec.structs.replace(seen, partner=table.owner_of(Trunk(seen.field, seen.value, seen.direction)))
            for seen in self._seen.read()
        ]

    def trunk_uses(self) -> list[TrunkUse]:
        """Return what is known of the trunks of all calls so far."""
        vaults = self.earlier.vaults
        uses = self._seen.read_uses()
        if vaults.is_counted(vaults.began_ms - 1):
            return uses
        # Any trunk may have had calls before the router began to count them.
        return [*uses, TrunkUse(ANY_NUMBER, self.held.counted_since_ms)]

    def unmatched_declared_trunks(self, table: RoutingTable, now_ms: int) -> list[tuple[str, str]]:
        """Return the partner and name of each declared trunk that no recent call has matched."""
        declared = {
            (trunk.partner, name)
            for name, trunk in table.trunks_in_use(now_ms).items()
            if not name.startswith(f"{IMPORTED}_")
        }
        if not declared or not self.held.has_routed():
            return []
        return sorted(declared - self._seen.matched())

    def unmatched_trunks(self, table: RoutingTable) -> list[tuple[str, Trunk]]:
        """Return each assigned trunk of a partner that no recent call has matched; none before the first call."""
        matched = self._seen.matched()
        unmatched = [
            (partner, trunk)
            for partner, assigned in table.tables.items()
            for trunk in trunks_in(assigned)
            if partner != table.carrier and (partner, trunk.value) not in matched
        ]
        if not unmatched or not self.held.has_routed():
            return []
        # A route names only the first trunk that its call matches.
        seen = [Trunk(trunk.field, trunk.value, trunk.direction) for trunk in self._seen.read()]
        return [
            (partner, trunk)
            for partner, trunk in unmatched
            if not any(map(RoutingTable(table.carrier, {partner: table_of([trunk])}).owner_of, seen))
        ]
