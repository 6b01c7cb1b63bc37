"""Moves the transactions that the API of a release up to 1.8 had signed to the outbox, whose agent delivers them."""

from collections.abc import Iterator
from typing import Final

from ledger.cdr import read_records
from ledger.codec import decode
from ledger.record_summary import record_keys
from ledger.transaction import Transaction, tx_id_of
from ledgerd.agent.delivery.outbox import ACKNOWLEDGED, NO_DOCUMENT, Outbox, SignedTransaction
from ledgerd.base.runtime.logs import get_log
from ledgerd.node.service.node import Node
from ledgerd.records.vault.packed_transactions import DROP_TABLE, read_packed
from ledgerd.records.vault.vault import RecordPosition, Vault

UNPLACED_RECORDS_MAX: Final = 1_000_000
"""The most records without a position whose transactions are searched for."""


def move_packed_to_outbox(vault: Vault, node: Node) -> None:
    """Do so in one commit. Call it before the node starts, while its pool is as it was left. Raises StoreError."""
    packed = read_packed(vault)
    signed = [_outbox_form(each.raw, each.taken_ms) for each in packed or ()]
    # Those releases stored the private fields, the transaction and the positions in three commits. If they were killed
    # before the last, only the pool has the transaction.
    unplaced = set(vault.records_without_position(UNPLACED_RECORDS_MAX))
    positions = list[RecordPosition]()
    for pending in _pending_transactions(node) if unplaced else ():
        found = [RecordPosition(key, pending.tx_id, at) for at, key in enumerate(pending.keys) if key in unplaced]
        if found:
            positions += found
            signed.append(pending)
    if packed is not None or signed:
        Outbox(vault).take_over(signed, positions, also=lambda db: db.execute(DROP_TABLE))
    if positions:
        get_log("api").info("records found again after a crash", records=len(positions))


def _pending_transactions(node: Node) -> Iterator[SignedTransaction]:
    """Yield the member's transactions of records in the pool. The other kinds have a payload."""
    for tx in node.engine.pool:
        raw = node.store.body(tx.tx_id)
        if raw is not None and tx.payload is None and tx.envelope.member_id == node.member_id:
            yield _outbox_form(raw, tx.envelope.created_ms)


def _outbox_form(raw: bytes, taken_ms: int) -> SignedTransaction:
    transaction = decode(raw, Transaction)
    envelope = transaction.envelope
    keys = tuple(record_keys(envelope.member_id, read_records(transaction.items)))
    return SignedTransaction(
        tx_id=tx_id_of(envelope),
        raw=raw,
        created_ms=envelope.created_ms,
        expires_ms=envelope.expires_ms,
        taken_ms=taken_ms,
        keys=keys,
        kinds=bytes([NO_DOCUMENT | ACKNOWLEDGED]) * len(keys),
    )
