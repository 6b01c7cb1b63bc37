"""Prices the records of the carrier's chain while their batch is committed, and finds their legs once they are final.

Legs that were priced by other terms than the present ones are not used, but rebuilt from the chain and the vault.

Source: docs/adr/0061.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from hashlib import sha256
from typing import NamedTuple

from ledger.block import BodyItem, SealedHeader
from ledger.codec import decode
from ledger.genesis import Genesis
from ledger.partner_references import ReferenceSecret
from ledger.state.transition import block_time_ms
from ledger.transaction import Transaction
from ledger.util.time_units import DAY_MS
from ledgerd.agent.delivery.outbox import SignedTransaction
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.billing.batches import Batch, PendingBatches
from ledgerd.billing.legs import Leg
from ledgerd.cdr.partner_references import PartnerReferences
from ledgerd.settlement.agreements.agreed_terms import AgreedTerms
from ledgerd.settlement.calls.called_numbers import UNKNOWN_NUMBER
from ledgerd.settlement.calls.left_out import left_out_of
from ledgerd.settlement.calls.partner_records import RecordsToMatchReader
from ledgerd.settlement.calls.partner_terms import PartnerTerms
from ledgerd.settlement.legs.making import LegMaker
from ledgerd.settlement.messages.own_journal import Move
from ledgerd.settlement.service.agent_queries import look_up_locally
from ledgerd.vault.call_destinations import find_new_destinations
from ledgerd.vault.entries import EncodedEntry
from ledgerd.vault.vault import Vault


class BlockLegs(NamedTuple):
    """A final block all of whose transactions have their legs."""

    height: int
    time_ms: int
    batch: Batch
    tx_ids: list[bytes]


class _Pricing(NamedTuple):
    """The terms by which new records are priced."""

    version: bytes
    maker: LegMaker
    reader: RecordsToMatchReader
    first_ms: int
    """Earlier records are not read."""


class NewLegs:
    """Connects the agent of the carrier's chain, which calls ``price``, with its accounts, which call the others."""

    def __init__(self, vault: Vault, genesis: Genesis, member_id: str) -> None:
        self._batches, self._genesis, self._member_id = PendingBatches(vault), genesis, member_id
        self._pricing: _Pricing | None = None

    def set_terms(self, maker: LegMaker, agreed: AgreedTerms, links: Sequence[ReferenceSecret]) -> None:
        """Price further batches by these terms, unless some are missing."""
        if agreed.problems or not links:
            self._pricing = None
            return
        starts = agreed.starts(links)
        reader = RecordsToMatchReader(self._member_id, links, self._genesis, None, starts)
        self._pricing = _Pricing(_version_of(agreed), maker, reader, min(starts.values()) // DAY_MS * DAY_MS)

    def price(
        self, linking: PartnerReferences, entries: Sequence[EncodedEntry], transactions: Sequence[SignedTransaction]
    ) -> Callable[[sqlite3.Connection], None]:
        """Price new records; return the function that adds their legs to their commit."""
        pricing, sealed = self._pricing, dict[bytes, bytes]()
        if pricing is not None:
            by_key = {entry.record_key: entry for entry in entries}
            for tx_id, batch in _make_batches(pricing, linking, by_key, transactions).items():
                sealed[tx_id] = self._batches.seal(tx_id, pricing.version, batch)
        return partial(self._batches.save, sealed=sealed)

    def find(self, block: RawBlock, moves: Mapping[str, Move]) -> BlockLegs | None:
        """Return the legs of a final block; None if its records have to be read. Raises LedgerError."""
        items, pricing = decode(block.body, list[BodyItem]), self._pricing
        if pricing is None or not items or any(item.void_bitmap for item in items):
            return None
        whole = Batch([], [])
        for item in items:
            if (batch := self._batches.find(item.tx_id, pricing.version)) is None:
                return None
            whole.legs += batch.legs
            whole.left_out += batch.left_out
        heights = {partner: block.height + move.height for partner, move in moves.items()}
        for leg in whole.legs:
            leg.height = heights.get(leg.partner, block.height)
        time_ms = block_time_ms(self._genesis, decode(block.sealed, SealedHeader).header.slot)
        return BlockLegs(block.height, time_ms, whole, [item.tx_id for item in items])

    def complete(self, tx_ids: set[bytes]) -> None:
        """Delete the legs of transactions that the accounts have. Raises StoreError."""
        self._batches.delete(tx_ids)


def _make_batches(
    pricing: _Pricing,
    linking: PartnerReferences,
    entries: Mapping[bytes, EncodedEntry],
    transactions: Sequence[SignedTransaction],
) -> dict[bytes, Batch]:
    """Return the batch of each transaction; none if a record lacks its route, or its rates are unreadable."""
    read = [pricing.reader.read_transaction(decode(signed.raw, Transaction), b"", 0) for signed in transactions]
    read = [[record for record in records if record.start_ms >= pricing.first_ms] for records in read]
    linked = [record for records in read for record in records if record.partner]
    look_up = partial(look_up_locally, partial(find_new_destinations, entries, linking))
    numbers = pricing.maker.look_up(linked, look_up)
    if any(number is UNKNOWN_NUMBER for number in numbers):
        return {}
    made = pricing.maker.make(linked, numbers)
    if made.unreadable:
        return {}
    legs = iter(made.legs)
    return {
        signed.tx_id: Batch([next(legs) for record in records if record.partner], left_out_of(records))
        for signed, records in zip(transactions, read, strict=True)
    }


def _version_of(agreed: AgreedTerms) -> bytes:
    """Return a value that changes with anything that can change a leg."""
    accounts = [
        (each.partner, each.agreement, [change.key for change in each.changes], _steps_of(each))
        for each in agreed.terms
    ]
    return sha256(repr((Leg.__struct_fields__, accounts)).encode()).digest()


def _steps_of(terms: PartnerTerms) -> int:
    return 0 if terms.schedule is None else len(terms.schedule.steps)
