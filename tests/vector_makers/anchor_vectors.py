"""The maker of the vectors of carrier checkpoints; ``make-vectors`` runs it."""

from hashlib import sha256
from typing import Any

from msgspec.structs import replace

from ledger.state.anchors import NO_RANGE, checkpoint_digest
from ledger.state.decision import Decision
from ledger.state.governance_payloads import Approval
from ledger.state_entries import CarrierCheckpoint, LogRange, ProposalAction
from tests.vector_makers.governance_vectors import Steps, amendment, proposal, refused_cases
from tests.vector_makers.ledger_vectors import GENESIS_MS, SUBMIT_KEY


def _range(restarts: int, first: int, last: int) -> LogRange:
    return LogRange(restarts, first, last, GENESIS_MS + last, sha256(bytes([restarts, first, last])).digest())


FIRST = CarrierCheckpoint(1, bytes(32), _range(0, 1, 7), NO_RANGE)


def _steps() -> Steps:
    made = Steps()
    made.apply("alba", amendment(Decision(1, 4, None, None, 0, 9), "alba", "bora", "cima"))
    second = CarrierCheckpoint(2, checkpoint_digest(FIRST), FIRST.books, _range(0, 1, 3))
    third = CarrierCheckpoint(3, checkpoint_digest(second), _range(1, 1, 5), _range(0, 4, 9))
    for checkpoint in (
        second,  # too early
        replace(FIRST, previous=second.previous),
        FIRST,
        FIRST,  # again
        replace(second, previous=bytes(32)),
        replace(second, books=replace(FIRST.books, digest=bytes(32))),  # a changed line
        replace(second, books=_range(0, 1, 6)),  # a lost line
        second,
        replace(third, books=_range(2, 1, 8)),  # two restarts at once
        replace(third, batches=_range(0, 2, 3)),
        third,
    ):
        made.apply("alba", checkpoint, SUBMIT_KEY)
    made.apply("cima", proposal(ProposalAction.REMOVE, member="alba"))
    removal = made.ids[-1]
    made.apply("bora", Approval(removal))
    made.apply("dora", Approval(removal))
    return made


def make_anchors() -> dict[str, Any]:
    """Return checkpoints one after another, and those that are wrong in any state."""
    backwards = _range(0, 3, 2)
    return {
        "about": "Carrier checkpoints on the state of genesis.json, as in governance.json, once its members have "
        "decided on version 4.",
        "steps": _steps().steps,
        "refused": refused_cases(
            [
                ("lines that end before they begin", replace(FIRST, books=backwards)),
                ("batches that end before they begin", replace(FIRST, batches=backwards)),
            ]
        ),
    }


MAKERS = {"anchors.json": make_anchors}
