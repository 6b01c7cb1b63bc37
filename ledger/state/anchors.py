"""Checkpoints with which a member anchors logs that it keeps off the chain. Each must extend the previous one.

Source: docs/spec/protocol.md, "Anchors".
"""

from typing import Final

from ledger.crypto import hash_of
from ledger.errors import InvalidTransaction, UnusableTransaction
from ledger.state.agreements import check_member
from ledger.state.governance_payloads import TransactionContext
from ledger.state.state import State
from ledger.state_entries import AnchorEntry, CarrierCheckpoint, LogRange

ANCHORS_SINCE: Final = 4
"""The first version of the protocol with anchors."""
NO_RANGE: Final = LogRange(0, 0, 0, 0, bytes(32))
NO_CHECKPOINT: Final = CarrierCheckpoint(0, bytes(32), NO_RANGE, NO_RANGE)
"""Precedes a member's first checkpoint."""


def checkpoint_digest(checkpoint: CarrierCheckpoint) -> bytes:
    """Return the digest by which the next checkpoint names this one."""
    return hash_of("anchor", checkpoint) if checkpoint.number else bytes(32)


def check_checkpoint(payload: CarrierCheckpoint) -> None:
    """Check what needs no state. Raises InvalidTransaction."""
    for name, stated in (("books", payload.books), ("batches", payload.batches)):
        # [REJECT] The range of each log does not end before it begins
        if stated.first > stated.last:
            raise InvalidTransaction("the range ends before it begins", where=f"{name}.last", actual=stated.last)


def apply_checkpoint(state: State, payload: CarrierCheckpoint, context: TransactionContext) -> State:
    """Return the state after a member's checkpoint. Raises UnusableTransaction."""
    check_member(state, context.member_id)
    entry = state.entries_of("anchor").get(context.member_id, AnchorEntry(NO_CHECKPOINT, payload.books))
    before = entry.latest
    what = "the checkpoint does not extend the previous one"
    # [IGNORE] The checkpoint has the next number after the member's latest one
    if payload.number != before.number + 1:
        raise UnusableTransaction(what, "number", before.number + 1, payload.number)
    if payload.previous != checkpoint_digest(before):
        raise UnusableTransaction(what, "previous", checkpoint_digest(before), payload.previous)
    for name, old, new in (("books", before.books, payload.books), ("batches", before.batches, payload.batches)):
        has_grown = new.restarts == old.restarts and new.last > old.last
        # [IGNORE] Each log is unchanged, has grown, or is declared to have restarted
        if not (new == old or has_grown or new.restarts == old.restarts + 1):
            raise UnusableTransaction(what, name, f"more than {old.last} items", new.last)
    return state.changed({("anchor", context.member_id): AnchorEntry(payload, entry.first_books)})
