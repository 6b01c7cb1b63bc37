"""Prices the records of the carrier's chain while their batch is committed, and finds their legs once they are final.

Legs that were priced by other terms than the present ones are not used, but rebuilt from the chain and the vault.

Source: docs/adr/0061.
"""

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
from ledger.transaction import Kind, Transaction
from ledgerd.agent.building.build_results import BuiltRecord
from ledgerd.agent.delivery.outbox import SignedTransaction
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.carrier.billing.journal.own_journal import Move
from ledgerd.carrier.billing.legs.batches import LegBatch, PendingBatches
from ledgerd.carrier.billing.legs.leg import Leg
from ledgerd.carrier.billing.legs.making import LegMaker
from ledgerd.carrier.billing.legs.new_records import NewRecordReader
from ledgerd.carrier.billing.legs.worker_legs import TermsCopy
from ledgerd.carrier.billing.terms.agreed_terms import AgreedTerms
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.vault.vault import Vault


class BlockLegs(NamedTuple):
    """A final block all of whose records have their legs."""

    height: int
    time_ms: int
    batch: LegBatch
    tx_ids: list[bytes]


class _Pricing(NamedTuple):
    """The terms by which new records are priced."""

    version: bytes
    maker: LegMaker
    reader: NewRecordReader
    copy: TermsCopy


class NewLegs:
    """Connects the agent of the carrier's chain, which calls ``price``, with its accounts, which call the others.

    Attributes:
        priced_by_workers: the legs since the start that came with their records.
    """

    def __init__(self, vault: Vault, genesis: Genesis) -> None:
        self._batches = PendingBatches(vault)
        self._genesis = genesis
        self._pricing: _Pricing | None = None
        self.priced_by_workers = 0

    @property
    def pricing_copy(self) -> TermsCopy | None:
        """The present terms as a worker gets them; None while some are missing."""
        return None if (pricing := self._pricing) is None else pricing.copy

    def set_terms(self, maker: LegMaker, agreed: AgreedTerms, links: Sequence[ReferenceSecret]) -> None:
        """Price further batches by these terms, unless some are missing."""
        if agreed.problems or not links:
            self._pricing = None
            return
        version = _version_of(agreed)
        starts = agreed.starts(links)
        copy = TermsCopy.of(version, agreed.terms, links, starts)
        self._pricing = _Pricing(version, maker, NewRecordReader(maker, links, starts), copy)

    def price(
        self, linking: PartnerReferences, records: Sequence[BuiltRecord], transactions: Sequence[SignedTransaction]
    ) -> Callable[[sqlite3.Connection], None]:
        """Price new records; return the function that adds their legs to their commit."""
        if (pricing := self._pricing) is None:
            return partial(self._batches.save, sealed={})
        prepared = pricing.copy.current_legs(records)
        sealed = dict[bytes, bytes]()
        unpriced = [record for record in records if record.entry.record_key not in prepared]
        described = pricing.reader.describe(linking, unpriced)
        if described is not None and not pricing.maker.price(described.calls):
            keys = [record.entry.record_key for record in unpriced]
            outcomes = {**dict(zip(keys, described.outcomes, strict=True)), **prepared}
            for each in transactions:
                sealed[each.tx_id] = self._batches.seal(
                    each.tx_id, pricing.version, [outcomes[key] for key in each.keys]
                )
            self.priced_by_workers += len(prepared)
        return partial(self._batches.save, sealed=sealed)

    def find(self, block: RawBlock, moves: Mapping[str, Move]) -> BlockLegs | None:
        """Return the legs of a final block; None if its records have to be read. Raises LedgerError."""
        items = decode(block.body, list[BodyItem])
        pricing = self._pricing
        if pricing is None or not items or any(item.void_bitmap for item in items):
            return None
        whole = LegBatch([], [])
        for item, transaction in zip(items, block.transactions, strict=True):
            if (batch := self._batches.find(item.tx_id, pricing.version)) is not None:
                whole.legs += batch.legs
                whole.left_out += batch.left_out
            elif not _is_checkpoint(transaction):
                return None
        if not whole.legs and not whole.left_out:
            return None
        heights = {partner: block.height + move.height for partner, move in moves.items()}
        for leg in whole.legs:
            leg.height = heights.get(leg.partner, block.height)
        time_ms = block_time_ms(self._genesis, decode(block.sealed, SealedHeader).header.slot)
        return BlockLegs(block.height, time_ms, whole, [item.tx_id for item in items])

    def complete(self, tx_ids: set[bytes]) -> None:
        """Delete the legs of transactions that the accounts have. Raises StoreError."""
        self._batches.delete(tx_ids)


def _is_checkpoint(transaction: bytes | None) -> bool:
    """Return whether a transaction is a carrier checkpoint, which often shares a block with records."""
    return transaction is not None and decode(transaction, Transaction).envelope.kind is Kind.ANCHOR


def _version_of(agreed: AgreedTerms) -> bytes:
    """Return a value that changes with anything that can change a leg."""
    accounts = [
        (each.partner, each.agreement, [change.key for change in each.changes], _steps_of(each))
        for each in agreed.terms
    ]
    return sha256(repr((Leg.__struct_fields__, accounts)).encode()).digest()


def _steps_of(terms: PartnerTerms) -> int:
    return 0 if terms.schedule is None else len(terms.schedule.steps)
