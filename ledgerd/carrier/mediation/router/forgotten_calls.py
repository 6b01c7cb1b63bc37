"""Remembers calls again after the router's vault was lost, replaced with an older copy, or restored.

The chains' vaults still have the CDR and the route of every record, so the fingerprints are computed from these, the
newest first. A record whose CDR was erased has the fingerprint that the erasure set aside, or else only its times.
So has a sensitive call whose From tag was not stored. Until a chain has been read, the calls that it may have are held.

Source: docs/operate/runbook.md, "A file is damaged".
"""

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.cdr import CallRecord, Leg, read_records, talk_ms
from ledger.codec import decode
from ledger.errors import LedgerError
from ledger.transaction import Transaction
from ledgerd.agent import call_counts
from ledgerd.agent.call_counts import CountChanges
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.carrier.mediation.duplicates.call_ends import CallEnds
from ledgerd.carrier.mediation.duplicates.chain_vaults import ChainVaults, open_vault
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.duplicates.erased_sides import ErasedSide
from ledgerd.carrier.mediation.duplicates.fingerprints import make_fingerprints
from ledgerd.carrier.mediation.duplicates.sightings import Sighting, name_of
from ledgerd.carrier.mediation.routed_calls.examination import ReadCall
from ledgerd.carrier.mediation.routed_calls.manifests import RowSource
from ledgerd.carrier.mediation.routed_calls.table import Delivery, RoutingTable
from ledgerd.carrier.mediation.router.recorded_cdrs import CdrRecovery
from ledgerd.carrier.mediation.router.recovery.erased_cdrs import ErasedCdrs, find_by_times
from ledgerd.carrier.mediation.sources.source_counts import SourceCounts
from ledgerd.carrier.mediation.sources.source_log import source_in
from ledgerd.carrier.mediation.trunks.missing_sides.unheld_sides import RecoveredSide, UnheldSides
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.assigned import trunks_of_call
from ledgerd.records.made_up_tags import has_stand_in
from ledgerd.records.partners.call_routes import CallRoute, decode_routes, talk_seconds
from ledgerd.records.vault.vault import NumberedRecord, Vault, VaultRow

STEP_RECORDS: Final = 1_000
SPOOL_WAIT_MS: Final = 60_000
"""The longest wait for a chain to record the calls that are still in its spool."""
_READ_IN_FULL: Final = "read in full: "


class _Side(NamedTuple):
    """The call of a record, and its route."""

    call: SourceCall
    route: CallRoute
    source: RowSource


class _Forgotten(NamedTuple):
    """What the router has forgotten of some records."""

    sightings: list[Sighting]
    answered: list[RecoveredSide]
    counts: CountChanges
    received: list[tuple[RowSource, SourceCall]]
    """The calls that their sources' hours lack."""


class _ErasedRecord(NamedTuple):
    """A record whose CDR was erased, or can no longer be parsed."""

    row: VaultRow
    routes: tuple[CallRoute, ...]
    sensitive_call: SourceCall | None = None
    """Set if only its From tag is gone. It has the exact times, which its record lacks."""


class _Progress(NamedTuple):
    """A row of the table ``forgotten``."""

    noticed_ms: int
    newest: int | None
    next: int | None


def mark_forgotten(db: sqlite3.Connection, chains: Iterable[str], now_ms: int) -> None:
    """Note that the calls of some chains have to be remembered again, in the open transaction of ``db``."""
    db.executemany("INSERT OR REPLACE INTO forgotten VALUES (?, ?, NULL, NULL)", [(name, now_ms) for name in chains])


class ForgottenCalls:
    """Reads the chains that ``mark_forgotten`` has named. Methods block, and raise StoreError."""

    def __init__(
        self,
        own: Vault,
        vaults: ChainVaults,
        delivered: DeliveredCalls,
        recovery: CdrRecovery,
        *,
        erased: ErasedCdrs,
        counts: SourceCounts,
    ) -> None:
        self._own = own
        self._vaults = vaults
        self._delivered = delivered
        self._recovery = recovery
        self._erased_cdrs = erased
        self._source_counts = counts
        self._notice_restore()
        with own.read_connection() as db:
            self._chains = {chain: _Progress(*row) for chain, *row in db.execute("SELECT * FROM forgotten")}
        self._publish()

    def _notice_restore(self) -> None:
        """Mark the chains once after a restore. A backup copies them after the router, and may be put back in part."""
        if (gap := read_gap(self._own.directory.parent)) is None or gap.lost_file:
            return
        chains = self._vaults.remembered_chains(gap.until_ms)
        with self._own.transaction() as db:
            noted = db.execute("SELECT 1 FROM routing WHERE name = 'restored' AND value = ?", (gap.until_ms,))
            if noted.fetchone() is None:
                db.execute("INSERT OR REPLACE INTO routing VALUES ('restored', ?)", (gap.until_ms,))
                mark_forgotten(db, chains, gap.until_ms)

    def read_in_full(self, chains: Iterable[str]) -> None:
        """Begin to read those chains that have never been read back to their first record."""
        for chain in (name for name in chains if name in self._vaults.by_chain and self._vaults.by_chain[name].exists):
            progress = self._chains.get(chain)
            with self._own.read_connection() as db:
                is_read = db.execute("SELECT 1 FROM routing WHERE name = ?", (_READ_IN_FULL + chain,)).fetchone()
            if not is_read and (progress is None or progress.newest != 0):
                self._save(chain, _Progress(progress.noticed_ms if progress else self._vaults.began_ms, 0, None))

    def _publish(self) -> None:
        self._vaults.unread = {chain: progress.noticed_ms for chain, progress in self._chains.items()}

    def take_step(self, table: RoutingTable, now_ms: int) -> bool:
        """Read some records of each chain that can be read now; return whether there was any."""
        is_busy = False
        for chain, progress in list(self._chains.items()):
            location = self._vaults.by_chain.get(chain)
            if location is None or not location.exists:
                self._save(chain, None)
                is_busy = True
            elif location.opened is not None or location.is_retired:
                try:
                    with open_vault(location, read_secret(location.secret_file)) as vault:
                        is_spooling = location.is_spooling() and now_ms < progress.noticed_ms + SPOOL_WAIT_MS
                        is_busy |= self._read(chain, vault, table, now_ms, is_spooling=is_spooling)
                except LedgerError as error:
                    get_log("agent").warning(
                        "calls held: cannot search a chain for duplicates", chain=chain, error=error.sentence()
                    )
        return is_busy

    def _read(self, chain: str, vault: Vault, table: RoutingTable, now_ms: int, *, is_spooling: bool) -> bool:
        progress = self._chains[chain]
        if progress.newest is None:
            newest = max((record.number for record in vault.records_before(None, 1)), default=0)
            self._save(chain, progress._replace(newest=newest))
            return True
        if is_spooling and progress.next is None:
            return False
        records = vault.records_before(progress.next, STEP_RECORDS)
        sides, erased_records = self._read_sides(vault, records)
        sightings, recovered, counts, received = self._find_forgotten(chain, sides, table, now_ms)
        erased = list(_read_erased_sides(chain, erased_records, self._vaults.by_chain[chain].read_transaction))
        newly_erased = self._select_forgotten(erased)
        self._count_erased(newly_erased, counts)
        set_aside = self._erased_cdrs.find(erased)
        is_all_known = bool(sides or erased) and not (sightings or newly_erased)
        has_reached_known = is_all_known and records[0].number <= progress.newest
        is_finished = has_reached_known or not records

        def save(db: sqlite3.Connection) -> None:
            self._delivered.save(db, sightings + [cdr for side in newly_erased for cdr in set_aside.get(side, ())], ())
            self._vaults.erased.save(db, [side for side in newly_erased if side not in set_aside])
            UnheldSides.recover(db, recovered)
            counts.save(db, now_ms)
            self._source_counts.restore_hours(db, received)
            if not records:
                db.execute("INSERT OR IGNORE INTO routing VALUES (?, 1)", (_READ_IN_FULL + chain,))

        self._save(chain, None if is_finished else progress._replace(next=records[-1].number), save)
        return True

    def _read_sides(self, vault: Vault, records: Sequence[NumberedRecord]) -> tuple[list[_Side], list[_ErasedRecord]]:
        """Return the sides of the records that have a route and a CDR, and the records that have only a route."""
        rows = vault.find_by_number(records)
        routes = vault.routes_of([record.record_key for record in records])
        sides = list[_Side]()
        erased = list[_ErasedRecord]()
        for number, key, _ in (record for record in records if routes.get(record.record_key)):
            view = vault.private_view(key, number)
            recovered = None
            if view is not None and "raw" in view.fields:
                raw = view.fields["raw"].value
                call_id = view.fields["call_id"].value
                recovered = self._recovery.recover_by_hash(raw, call_id, rows[key].content, vault.content_hash)
            if recovered is None:
                erased.append(_ErasedRecord(rows[key], decode_routes(routes[key])))
            elif has_stand_in(recovered[1]):
                erased.append(_ErasedRecord(rows[key], decode_routes(routes[key]), recovered[1]))
            else:
                documents, call = recovered
                sides += (_Side(call, route, source_in(*documents[0])) for route in decode_routes(routes[key]))
        return sides, erased

    def _find_forgotten(self, chain: str, sides: Sequence[_Side], table: RoutingTable, now_ms: int) -> _Forgotten:
        trunks = [trunks_of_call(side.call) for side in sides]
        cdrs = make_fingerprints(self._delivered.keys, [side.call for side in sides], trunks)
        known = self._delivered.find({cdr.key for cdr in cdrs}, {})
        # A record may have been made from another CDR than the one that was counted, such as a corrected dead letter.
        counted = {(each.cdr.key, name) for each in known.values() if each.cdr.is_answered for name in _partners(each)}
        ends = CallEnds(table, self._delivered.keys.cdrs)
        forgotten = list[Sighting]()
        counts = CountChanges()
        # ``ends`` recognises these by their identity, so they must outlive it.
        reads = list[ReadCall]()
        deliveries = list[Delivery]()
        recovered = list[RecoveredSide]()
        by_key = defaultdict[int, set[tuple[str, int]]](set)
        received = list[tuple[RowSource, SourceCall]]()
        for each in known.values():
            by_key[each.cdr.key].update((name, each.cdr.content) for name in _partners(each))
        for (call, stored, source), own_trunks, cdr in zip(sides, trunks, cdrs, strict=True):
            sighting = known.setdefault(name_of(cdr), Sighting(cdr))
            direction = ends.direction_of(stored, call)
            remembered = (pair for passage in sighting.passages for pair in ends.routes_in(passage, call))
            if any((route.partner, end.direction) == (stored.partner, direction) for route, end in remembered):
                continue
            if self._vaults.is_counted(call.setup_ms) and (cdr.key, stored.partner) not in counted:
                entered = call_counts.TRANSIT if sighting.passages else call_counts.RECEIVED
                counts.add(entered, call.setup_ms, talk_seconds(call))
                counts.add(call_counts.DELIVERED, call.setup_ms, talk_seconds(call), stored.partner, chain)
                received += [] if sighting.passages else [(source, call)]
            route = replace(
                stored, renumbering=None, post_dial_ms=None, is_failover=False, lrn_at=None, mos_gain_milli=None
            )
            account = stored.partner if chain == table.own_chain else ""
            deliveries.append(Delivery(chain, (route,), (stored.partner,), (), is_recorded=True, account=account))
            reads.append(ReadCall(call, table.route(call, own_trunks, now_ms, (), ()), {}, {}, own_trunks))
            passage = ends.passage_of(deliveries[-1], reads[-1])
            sighting.passages.append(passage)
            forgotten.append(Sighting(cdr, [passage]))
            others = {content for name, content in by_key[cdr.key] if name != stored.partner}
            by_key[cdr.key].add((stored.partner, cdr.content))
            if talk_seconds(call):
                side = RecoveredSide(
                    setup_ms=call.setup_ms,
                    seconds=talk_seconds(call),
                    partner=stored.partner,
                    route=reads[-1].route,
                    has_other_record=bool(others),
                    is_other_cdr=bool(others - {cdr.content}),
                )
                recovered.append(side)
        return _Forgotten(forgotten, recovered, counts, received)

    def _select_forgotten(self, sides: Sequence[ErasedSide]) -> list[ErasedSide]:
        """Return the erased sides of which the router has neither the fingerprint nor the times."""
        sightings = find_by_times(self._delivered, {(side.setup_ms, side.talk_ms) for side in sides})
        known = {(each.cdr.setup_ms, each.cdr.talk_ms, name) for each in sightings for name in _partners(each)}
        return [
            side
            for side in sides
            if (side.setup_ms, side.talk_ms, side.partner) not in known
            and side not in self._vaults.erased.between(side.setup_ms, side.setup_ms)
        ]

    def _count_erased(self, sides: Iterable[ErasedSide], counts: CountChanges) -> None:
        calls = set[tuple[int, int]]()
        for side in (side for side in sides if self._vaults.is_counted(side.setup_ms)):
            call = (side.setup_ms, side.talk_ms)
            seconds = -(-side.talk_ms // 1000)
            counts.add(call_counts.TRANSIT if call in calls else call_counts.RECEIVED, side.setup_ms, seconds)
            counts.add(call_counts.DELIVERED, side.setup_ms, seconds, side.partner, side.chain)
            calls.add(call)

    def _save(
        self, chain: str, progress: _Progress | None, also: Callable[[sqlite3.Connection], None] | None = None
    ) -> None:
        """Store how far a chain has been read; None if it is finished. also: writes more in the same commit."""
        with self._own.transaction() as db:
            if also is not None:
                also(db)
            db.execute("DELETE FROM forgotten WHERE chain = ?", (chain,))
            if progress is not None:
                db.execute("INSERT INTO forgotten VALUES (?, ?, ?, ?)", (chain, *progress))
        if progress is None:
            del self._chains[chain]
        else:
            self._chains[chain] = progress
        self._publish()


def _partners(sighting: Sighting) -> set[str]:
    return {route.partner for passage in sighting.passages for route in passage.delivery.routes}


def _read_erased_sides(
    chain: str, records: Iterable[_ErasedRecord], read_transaction: Callable[[bytes], bytes | None]
) -> Iterator[ErasedSide]:
    """Yield the sides of the answered calls among some records, with the times that the chain has."""

    @cache
    def records_in(tx_id: bytes) -> list[CallRecord]:
        encoded = read_transaction(tx_id)
        return [] if encoded is None else read_records(decode(encoded, Transaction).items)

    for row, routes, sensitive_call in records:
        in_transaction = records_in(row.tx_id) if row.tx_id is not None else []
        record = in_transaction[row.index] if in_transaction else sensitive_call
        if record is not None and (times := sensitive_call or record).answer_ms:
            for route in routes:
                yield ErasedSide(
                    setup_ms=times.setup_ms,
                    ring_s=round((times.answer_ms - times.setup_ms) / 1000),
                    talk_ms=talk_ms(times) if isinstance(times, CallRecord) else max(times.end_ms - times.answer_ms, 0),
                    partner=route.partner,
                    direction=route.direction(Leg.ORIGINATING if record.leg is None else record.leg),
                    chain=chain,
                )
