"""Submits evidence of double signing to the chain.

Every node that found a fault keeps the evidence; one transaction is enough. The nodes submit it in turns
(``ledgerd.node.core.governance_turns``), until the member is ejected in the final state.

Source: docs/spec/consensus.md, "Faults and evidence".
"""

from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

from consensus.engine import Engine
from consensus.engine_output import FaultProven
from consensus.pending_transactions import PAYLOAD_FAILURES_MAX
from ledger.crypto import PrivateKey, key_id_of
from ledger.errors import UnusableTransaction
from ledger.state.block_eligibility import check_for_block
from ledger.state.governance import find_accused_member
from ledger.state.governance_payloads import Evidence
from ledger.state.state import State
from ledger.transaction import Kind
from ledgerd.node.core.governance_turns import find_signer, is_turn_to_submit


def due_accusations(engine: Engine, keys: Sequence[PrivateKey], *, now_ms: int) -> list[bytes]:
    """Return the encoded transactions that this node has to submit now, one for each member to eject.

    keys: node keys of this node's member; the first active one signs. No member accuses itself.
    """
    state = engine.head.chain.state
    signer = find_signer(state, keys)
    if signer is None or not engine.faults.kept:
        return []
    due: dict[str, Evidence] = {}
    for evidence in engine.faults.kept.values():
        accused = member_to_eject(state, evidence)
        if accused is not None and accused != signer.member_id:
            due.setdefault(accused, evidence)
    slot = engine.slot_at(now_ms)
    due = {
        accused: evidence
        for accused, evidence in due.items()
        if is_turn_to_submit(state, signer.member_id, accused, slot)
    }
    pending = members_already_accused(engine, now_ms) if due else set()
    return [
        signer.sign(engine, Kind.EVIDENCE, evidence, now_ms=now_ms)
        for accused, evidence in due.items()
        if accused not in pending
    ]


def members_already_accused(engine: Engine, now_ms: int) -> set[str]:
    """Return the members accused by pending transactions that can be in the next block.

    Accusations that no block can contain are left out. Otherwise a faulty producer's accomplice could submit one, and
    honest nodes would not submit a valid one.
    """
    state = engine.head.chain.state
    payloads = [tx for tx in engine.pool if tx.payload is not None]
    tried = Counter(tx.envelope.member_id for tx in payloads)
    found: set[str | None] = set()
    for tx in payloads:
        if isinstance(tx.payload, Evidence) and tried[tx.envelope.member_id] <= PAYLOAD_FAILURES_MAX:
            with suppress(UnusableTransaction):
                check_for_block(tx, state, now_ms)
                found.add(member_to_eject(state, tx.payload))
    return {member_id for member_id in found if member_id is not None}


def member_to_eject(state: State, evidence: Evidence) -> str | None:
    """Return the member that the evidence would eject; None if it can eject nobody in this ``state``."""
    if any(signed.header.version > state.protocol.version for signed in evidence.headers):
        # A block under newer rules, on a branch that this node does not follow yet.
        return None
    try:
        return find_accused_member(state, evidence)
    except UnusableTransaction:
        return None


def log_fault(log: Any, event: FaultProven, own_key_ids: Collection[bytes]) -> None:
    """Log a producer's proven fault, and whether the key is one of this node's.

    If it is, another process probably signs with the same key.
    """
    key_id = key_id_of(event.evidence.public_key)
    log.warning(
        "producer proven faulty",
        fault=event.evidence.fault,
        member=event.member_id,
        key_id=key_id.hex(),
        height=event.evidence.height,
        is_own_key=key_id in own_key_ids,
    )
