"""Endpoint for evidence of double signing: ejected and accused members, with the two contradicting messages."""

from collections.abc import Iterator
from typing import Final

from aiohttp import web
from msgspec.structs import replace

from ledger.block import Block
from ledger.codec import decode
from ledger.crypto import key_id_of
from ledger.errors import StoreDamaged
from ledger.readable_json import to_readable
from ledger.state.governance_payloads import Evidence
from ledger.transaction import Kind, Transaction
from ledgerd.base.schemas import governance as schemas
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.views import block_of
from ledgerd.node.core.evidence import member_to_eject

EVIDENCE_BYTES_MAX: Final = 16_384
"""Maximum size of a transaction with evidence, which has two block headers of up to 5 kB. Larger ones are skipped."""


async def get_double_signing_evidence(request: web.Request) -> schemas.EvidenceList:
    """Return ejected and accused members with the evidence; ``?member=`` selects one."""
    member_id = request.query.get("member")
    node = request.app[CONTEXT].node
    found = [*_ejected_cases(node), *_pending_cases(node), *_unsubmitted_cases(node)]
    seen: set[str] = set()
    selected = []
    for case in found:
        if case.member_id not in seen and member_id in (None, case.member_id):
            seen.add(case.member_id)
            selected.append(case)
    return schemas.EvidenceList(chain_id=node.chain_id.hex(), evidence=selected)


def _ejected_cases(node: Backend) -> Iterator[schemas.EvidenceCase]:
    """Yield each member that was ejected for double signing, with the evidence from the block that ejected it."""
    engine = node.engine
    for member_id, entry in sorted(engine.head.chain.state.struck.items()):
        block_id = engine.block_id_at(entry.height)
        block = block_of(node, block_id) if block_id is not None else None
        if block is None or block_id is None:
            continue
        for tx_id, transaction, evidence in _evidence_in(node, block):
            key = engine.head.chain.state.keys.get(key_id_of(evidence.public_key))
            if key is not None and key.member_id == member_id:
                state = "final" if entry.height <= engine.final.height else "included"
                yield replace(
                    _case_view(member_id, evidence, state),
                    is_out=bool(entry.is_out),
                    tx_id=tx_id.hex(),
                    accuser=transaction.envelope.member_id,
                    block_height=entry.height,
                    block_id=block_id.hex(),
                )


def _evidence_in(node: Backend, block: Block) -> Iterator[tuple[bytes, Transaction, Evidence]]:
    """Yield the evidence in a block, with the id of its transaction and the transaction."""
    for item in block.body:
        raw = node.store.body(item.tx_id)
        if raw is None:
            raise StoreDamaged("listed in a block, but missing from the store", where=f"transaction {item.tx_id.hex()}")
        if len(raw) <= EVIDENCE_BYTES_MAX:
            transaction = decode(raw, Transaction)
            if transaction.envelope.kind is Kind.EVIDENCE:
                yield item.tx_id, transaction, decode(transaction.items[0], Evidence)


def _pending_cases(node: Backend) -> Iterator[schemas.EvidenceCase]:
    """Yield the evidence in transactions that are not in a block yet."""
    engine = node.engine
    for tx in engine.pool:
        if isinstance(tx.payload, Evidence):
            member_id = member_to_eject(engine.head.chain.state, tx.payload)
            if member_id is not None:
                accuser = tx.envelope.member_id
                yield replace(_case_view(member_id, tx.payload, "pending"), tx_id=tx.tx_id.hex(), accuser=accuser)


def _unsubmitted_cases(node: Backend) -> Iterator[schemas.EvidenceCase]:
    """Yield the evidence that this node has found but not submitted yet."""
    engine = node.engine
    for evidence in engine.faults.kept.values():
        member_id = member_to_eject(engine.head.chain.state, evidence)
        if member_id is not None:
            yield _case_view(member_id, evidence, "kept")


def _case_view(member_id: str, evidence: Evidence, state: str) -> schemas.EvidenceCase:
    return schemas.EvidenceCase(
        member_id=member_id,
        key_id=key_id_of(evidence.public_key).hex(),
        fault=evidence.fault,
        height=evidence.height,
        state=state,
        is_out=False,
        tx_id=None,
        accuser=None,
        block_height=None,
        block_id=None,
        evidence=to_readable(evidence),
    )
