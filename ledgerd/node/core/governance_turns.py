"""Lets producers submit governance transactions in turns of a few slots, so that not all submit the same one.

All other nodes share one turn, in case only they have the evidence. Before submitting, a node checks whether another
one has done so. A transaction that expired, or was only in an abandoned branch, is submitted again in the next turn.

Source: docs/spec/consensus.md, "Faults and evidence".
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from consensus.engine import Engine
from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.errors import LedgerError, SignerUnavailable
from ledger.genesis import Role
from ledger.state.decision import SignedDecision
from ledger.state.governance_payloads import Evidence
from ledger.state.state import State
from ledger.transaction import Kind, make_transaction
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.ticks import poll_until

TURN_SLOTS: Final = 3
"""Length of a turn: enough for a transaction to get into a block."""
LIFETIME_MS: Final = 600_000
"""Time after which a transaction expires if no block contains it. Then a new one is made."""


class Signer(NamedTuple):
    """An active node key that signs for this node."""

    key: PrivateKey
    member_id: str

    def sign(self, engine: Engine, kind: Kind, payload: SignedDecision | Evidence, *, now_ms: int) -> bytes:
        """Return a signed and encoded transaction with ``payload``."""
        transaction = make_transaction(
            [encode(payload)],
            key=self.key,
            member_id=self.member_id,
            chain_id=engine.chain_id,
            created_ms=now_ms,
            expires_ms=now_ms + LIFETIME_MS,
            kind=kind,
        )
        return encode(transaction)


def find_signer(state: State, keys: Sequence[PrivateKey]) -> Signer | None:
    """Return the first of ``keys`` that is an active node key; None if none is."""
    entries = ((key, state.key_with_role(key.key_id, Role.NODE)) for key in keys)
    return next((Signer(key, entry.member_id) for key, entry in entries if entry is not None), None)


def is_turn_to_submit(state: State, member_id: str, accused: str, slot: int) -> bool:
    """Return whether a member may submit a governance transaction in ``slot``.

    Producers take turns in the order of their seats, then all other members share one turn.
    accused: the member that the transaction accuses, which has no turn of its own; empty if there is none.
    """
    seats = [seat.member_id for seat in state.epoch.seats if seat.member_id != accused]
    position = seats.index(member_id) if member_id in seats else len(seats)
    return slot // TURN_SLOTS % (len(seats) + 1) == position


async def submit_due_transactions(
    engine: Engine,
    submit: Callable[[bytes], asyncio.Future[bool]],
    due: Callable[[], Iterable[bytes]],
    *,
    has_candidates: Callable[[], bool] = lambda: True,
    clock: Callable[[], int],
    part: str,
    done: str,
    failed: str,
) -> None:
    """Submit due transactions at the start of every slot, until cancelled.

    A transaction then has a whole slot to reach the member whose turn is next, which would otherwise submit its own.

    submit: submits an encoded transaction; the future is done when the transaction is on disk.
    due: returns the transactions to submit now.
    has_candidates: returns whether anything is known that could become due.
    clock: returns the wall clock in UTC milliseconds.
    part: name of the component in the log. done, failed: the events to log after success and failure.
    """
    log = get_log(part)
    slot_ms = engine.genesis.parameters.slot_ms
    while True:
        if not has_candidates():
            await poll_until(has_candidates, slot_ms / 1000)
        elapsed_ms = (clock() - engine.genesis.genesis_time_ms) % slot_ms
        await asyncio.sleep((slot_ms - elapsed_ms) / 1000)
        try:
            transactions = list(due())
        except SignerUnavailable as error:
            log.warning(failed, error=error.sentence())
            continue
        for raw in transactions:
            try:
                await submit(raw)
            except LedgerError as error:
                # For example a full disk, or another node was faster: it is tried again in the next turn.
                log.warning(failed, error=error.sentence())
            else:
                log.info(done, bytes=len(raw))
