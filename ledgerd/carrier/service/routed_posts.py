"""Passes the CDRs that are posted to a chain's API to the router, like those from any other source.

Terms:

- A *CDR* is a switch's report of a call. The *router* decides by its trunks which chains record it, and these need not
  include the chain to which it was posted.
- A *record key* identifies a record in the chain's *vault*, its private store. A signed record also has a *position*:
  its transaction and its index in it.

Steps of ``RoutedPosts.store``:

1. Work out each CDR's key. If the vault has a signed record with that key, answer as for a repeat, unless this is an
   answered call and the key belongs to a failed attempt.
2. Give the other valid CDRs (``new``) to the router, which stores them durably.
3. Wait up to ``WAIT_MS`` for the records of those that are routed to this chain (``expected``).

Example. A request has two new CDRs. The first belongs on this chain and is signed in time, so its result has a
position. The second belongs on another chain. Its result has no position, and a warning names that chain.

Source: docs/operate/service.md, "The API".
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from msgspec import structs

from ledger.cdr import record_keys_of_calls
from ledger.errors import LedgerError
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.carrier.installation.own_chains import (
    OWN_SUFFIX,
)
from ledgerd.carrier.mediation.routed_calls.table import Route
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.cdr.platforms.base import DocumentKind, FoundDocument
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.assigned import trunks_of_call
from ledgerd.node.api.record_submitter import IncomingRecord, Outcome, StoredRecordResult, outcome_of_repeat
from ledgerd.node.api.vault_reader import VaultReader
from ledgerd.records.partners.account_tags import commitment_in_account

WAIT_MS: Final = 12_000
"""How long a request waits for its records to be signed."""
POLL_S: Final = 0.1


class RoutedPosts:
    """Stores the CDRs of a request in the router's spool, and returns the records that they get on one chain."""

    def __init__(self, chain: str, reader: VaultReader, router: Callable[[], Router], partner: str) -> None:
        """reader: for the chain's vault. router: returns the present router. partner: that of the view, if any."""
        self._chain = chain
        self._reader = reader
        self._router = router
        self._partner = partner

    async def store(self, incoming: Sequence[IncomingRecord]) -> list[Outcome]:
        """Store CDRs durably; return the result of each, in order. Raises StoreError."""
        keys = [self._possible_keys(record) for record in incoming]
        known = await self._reader.find([key for possible_keys in keys for key in possible_keys])
        incoming = [
            structs.replace(record, record_key=next(filter(known.__contains__, possible_keys), possible_keys[0]))
            for record, possible_keys in zip(incoming, keys, strict=True)
        ]
        outcomes = dict[int, Outcome]()
        new = dict[int, IncomingRecord]()
        first_index_by_key = dict[bytes, int]()
        for index, record in enumerate(incoming):
            if (row := known.get(record.record_key)) is not None and row.tx_id is not None:
                outcomes[index] = outcome_of_repeat(record, row.content, row.tx_id, row.index)
                if isinstance(outcomes[index], LedgerError) and (other := await self._after_failed_attempt(record)):
                    new[index] = other
            elif record.refusal is not None:
                outcomes[index] = record.refusal
            else:
                new[index] = record
        router = self._router()
        expected = dict[int, IncomingRecord]()
        documents = [FoundDocument(record.cdr) for record in new.values()]
        faults = await router.intake.keep(router.adapters.by_kind[DocumentKind.KAMAILIO], documents) if new else []
        router.hurry()
        for (index, record), fault in zip(new.items(), faults, strict=True):
            elsewhere = "" if fault else self._why_not_recorded_here(router, record)
            outcomes[index] = fault or _without_position(record, elsewhere or "the record has not been signed yet")
            if not fault and not elsewhere:
                expected[index] = record
                first_index_by_key.setdefault(record.record_key, index)
        for index, outcome in (await self._wait_for_records(expected)).items():
            is_first = isinstance(outcome, StoredRecordResult) and first_index_by_key[outcome.record_key] == index
            outcomes[index] = replace(outcome, is_new=True, warnings=new[index].warnings) if is_first else outcome  # type: ignore[type-var]
        return [outcomes[index] for index in range(len(incoming))]

    async def _after_failed_attempt(self, record: IncomingRecord) -> IncomingRecord | None:
        """Return the record that an answered call gets if its key belongs to a failed attempt; else None."""
        other = await record.after_conflict(record.record_key) if record.after_conflict is not None else None
        if other is None:
            return None
        return structs.replace(other, record_key=self._possible_keys(other)[0])

    def _possible_keys(self, incoming: IncomingRecord) -> list[bytes]:
        """Return the key that a new record gets on this chain, then the one that it has if its leg was the default."""
        router = self._router()
        commitment = incoming.record.call_commitment
        route = _route_of(router, incoming)
        if is_own := self._chain == router.table.own_chain:
            accounts = (delivery.account for delivery in route.deliveries if delivery.account)
            commitment = commitment_in_account(commitment, self._partner or next(accounts, ""))
        firsts = [each.routes[0] for each in route.deliveries if each.chain == self._chain and each.routes]
        legs = [leg for each in firsts[:1] if (leg := each.leg_on_chain(is_own=is_own))] + [incoming.record.leg]
        return record_keys_of_calls(router.table.carrier, [(commitment, leg) for leg in legs])

    def _why_not_recorded_here(self, router: Router, record: IncomingRecord) -> str:
        """Return why the router does not pass a CDR to this chain at once; empty if it does."""
        route = _route_of(router, record)
        chains = [
            delivery.account + OWN_SUFFIX if delivery.account else delivery.chain for delivery in route.deliveries
        ]
        if any(
            delivery.chain == self._chain and self._partner in {"", delivery.account} for delivery in route.deliveries
        ):
            return ""
        if chains:
            return f"the call is recorded on chain {chains[0]}"
        if route.waits_for:
            return f"the call is held until the chain with {min(route.waits_for)} runs and an agreement covers its day"
        if route.is_open:
            return "the call is held until one of its trunks is assigned to a partner"
        return "the call is not recorded, because it has no partner"

    async def _wait_for_records(self, expected: dict[int, IncomingRecord]) -> dict[int, Outcome]:
        """Return the results of those records that the chain's agent signs in time, by index."""
        outcomes = dict[int, Outcome]()
        until_ms = steady_ms() + WAIT_MS
        while len(outcomes) < len(expected) and steady_ms() < until_ms:
            await asyncio.sleep(POLL_S)
            left = {index: record for index, record in expected.items() if index not in outcomes}
            rows = await self._reader.find([record.record_key for record in left.values()])
            for index, record in left.items():
                if (row := rows.get(record.record_key)) is not None and row.tx_id is not None:
                    outcomes[index] = outcome_of_repeat(record, row.content, row.tx_id, row.index)
        return outcomes


def _route_of(router: Router, record: IncomingRecord) -> Route:
    call = router.adapters.by_kind[DocumentKind.KAMAILIO].parse(record.cdr)
    assert isinstance(call, SourceCall)
    return router.table.route(call, trunks_of_call(call), now_ms(), (), ())


def _without_position(record: IncomingRecord, reason: str) -> StoredRecordResult:
    return StoredRecordResult(record.record_key, b"", 0, is_new=True, warnings=(*record.warnings, reason))
