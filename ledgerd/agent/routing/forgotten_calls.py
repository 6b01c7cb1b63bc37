"""Remembers calls again after the router's vault was lost or replaced with an older copy.

The chains' vaults still have the CDR and the route of every record, so the fingerprints are computed from these, the
newest first. Until a chain has been read, the calls that it may have are held.

Source: docs/operate/troubleshooting.md, "A file is damaged".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.errors import LedgerError
from ledgerd.agent import call_counts
from ledgerd.agent.call_counts import CountChanges
from ledgerd.agent.routing.call_ends import CallEnds
from ledgerd.agent.routing.chain_vaults import ChainVaults, open_vault
from ledgerd.agent.routing.delivered_calls import DeliveredCalls
from ledgerd.agent.routing.examination import ReadCall
from ledgerd.agent.routing.fingerprints import make_fingerprints
from ledgerd.agent.routing.recorded_cdrs import CdrRecovery
from ledgerd.agent.routing.sightings import Sighting, name_of
from ledgerd.agent.routing.table import Delivery, RoutingTable
from ledgerd.agent.routing.trunks import trunks_of_call
from ledgerd.cdr.call_routes import CallRoute, decode_routes, talk_seconds
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.runtime.keyfile import read_secret
from ledgerd.runtime.logs import get_log
from ledgerd.vault.vault import NumberedRecord, Vault

STEP_RECORDS: Final = 1_000
SPOOL_WAIT_MS: Final = 60_000
"""The longest wait for a chain to record the calls that are still in its spool."""
_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS forgotten (
    chain TEXT PRIMARY KEY,
    noticed_ms INTEGER NOT NULL,
    newest INTEGER,     -- the chain's last record before this router gave it any
    next INTEGER        -- the records before this number are still to be read
)"""


class _Side(NamedTuple):
    """The call of a record, and its route."""

    call: SourceCall
    route: CallRoute


class _Progress(NamedTuple):
    """A row of the table ``forgotten``."""

    noticed_ms: int
    newest: int | None
    next: int | None


def mark_forgotten(db: sqlite3.Connection, chains: Iterable[str], now_ms: int) -> None:
    """Note that the calls of some chains have to be remembered again, in the open transaction of ``db``."""
    db.execute(_SCHEMA)
    db.executemany("INSERT OR REPLACE INTO forgotten VALUES (?, ?, NULL, NULL)", [(name, now_ms) for name in chains])


class ForgottenCalls:
    """Reads the chains that ``mark_forgotten`` has named. Methods block, and raise StoreError."""

    def __init__(self, own: Vault, vaults: ChainVaults, delivered: DeliveredCalls, recovery: CdrRecovery) -> None:
        self._own, self._vaults, self._delivered, self._recovery = own, vaults, delivered, recovery
        with own.transaction() as db:
            db.execute(_SCHEMA)
            self._chains = {chain: _Progress(*row) for chain, *row in db.execute("SELECT * FROM forgotten")}
        self._publish()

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
        sides = list(self._read_sides(vault, records))
        sightings, counts = self._find_forgotten(chain, sides, table, now_ms)
        has_reached_known = bool(sides) and not sightings and records[0].number <= progress.newest
        is_finished = has_reached_known or not records

        def save(db: sqlite3.Connection) -> None:
            self._delivered.save(db, sightings, ())
            counts.save(db, now_ms)

        self._save(chain, None if is_finished else progress._replace(next=records[-1].number), save)
        return True

    def _read_sides(self, vault: Vault, records: Sequence[NumberedRecord]) -> Iterator[_Side]:
        """Yield the call and the route of each record that has both; an erased one has no CDR."""
        rows, routes = vault.find_by_number(records), vault.routes_of([record.record_key for record in records])
        for number, key, _ in records:
            view = vault.private_view(key, number) if routes.get(key) else None
            if view is None or "raw" not in view.fields:
                continue
            raw, call_id = view.fields["raw"].value, view.fields["call_id"].value
            if call := self._recovery.recover_by_hash(raw, call_id, rows[key].content, vault.content_hash):
                yield from (_Side(call, route) for route in decode_routes(routes[key]))

    def _find_forgotten(
        self, chain: str, sides: Sequence[_Side], table: RoutingTable, now_ms: int
    ) -> tuple[list[Sighting], CountChanges]:
        """Return the sides that the router does not remember, and what they add to its counts."""
        trunks = [trunks_of_call(side.call) for side in sides]
        cdrs = make_fingerprints(self._delivered.keys, [side.call for side in sides], trunks)
        known = self._delivered.find({cdr.key for cdr in cdrs}, {})
        ends, forgotten, counts = CallEnds(table, self._delivered.keys.cdrs), list[Sighting](), CountChanges()
        # ``ends`` recognises these by their identity, so they must outlive it.
        reads, deliveries = list[ReadCall](), list[Delivery]()
        for (call, stored), own_trunks, cdr in zip(sides, trunks, cdrs, strict=True):
            sighting = known.setdefault(name_of(cdr), Sighting(cdr))
            direction = ends.direction_of(stored, call)
            remembered = (pair for passage in sighting.passages for pair in ends.routes_in(passage, call))
            if any((route.partner, end.direction) == (stored.partner, direction) for route, end in remembered):
                continue
            if self._vaults.is_counted(call):
                entered = call_counts.TRANSIT if sighting.passages else call_counts.RECEIVED
                counts.add(entered, call.setup_ms, talk_seconds(call))
                counts.add(call_counts.DELIVERED, call.setup_ms, talk_seconds(call), stored.partner, chain)
            route = replace(stored, renumbering=None, post_dial_ms=None, is_failover=False, lrn_at=None)
            account = stored.partner if chain == table.own_chain else ""
            deliveries.append(Delivery(chain, (route,), (stored.partner,), (), is_recorded=True, account=account))
            reads.append(ReadCall(call, table.route(call, own_trunks, now_ms, (), ()), {}, {}, own_trunks))
            passage = ends.passage_of(deliveries[-1], reads[-1])
            sighting.passages.append(passage)
            forgotten.append(Sighting(cdr, [passage]))
        return forgotten, counts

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
