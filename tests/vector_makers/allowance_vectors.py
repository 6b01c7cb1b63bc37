"""The maker of the vectors of daily allowances; ``make-vectors`` runs it."""

from typing import Any

from consensus.election import founding_state
from ledger.codec import ZERO32, encode
from ledger.genesis import chain_id_of
from ledger.state.allowance import BlockUsage
from ledger.state.decision import Decision
from ledger.state.governance_payloads import Approval
from ledger.state.state import State, StateKey, state_changes
from ledger.state_entries import AllowanceEntry, DailyUsageEntry, ProposalAction, ProtocolEntry
from ledger.transaction import TRANSACTION_BYTES_MAX, Envelope, Kind
from ledger.util.time_units import DAY_MS
from tests.vector_makers.governance_vectors import Steps, amendment, proposal, refused_cases
from tests.vector_makers.ledger_vectors import GENESIS_MS, sample_genesis

DAY = GENESIS_MS // DAY_MS
MIDNIGHT_MS = (DAY + 1) * DAY_MS
MOST = TRANSACTION_BYTES_MAX

Block = tuple[int, list[tuple[str, Kind, int]]]
"""Its time, and of each transaction member, kind and size. One that does not fit is in no block."""

VOTED: list[Block] = [
    (
        GENESIS_MS,
        [
            # Ten megabytes, a twentieth and a tenth of them, each to the byte.
            *[("alba", Kind.RECORDS, MOST)] * 19,
            ("alba", Kind.RECORDS, 10_000_001 - 19 * MOST),
            ("alba", Kind.RECORDS, 10_000_000 - 19 * MOST),
            ("alba", Kind.LETTER, 500_001),
            ("alba", Kind.LETTER, 500_000),
            ("alba", Kind.WARNING, 1),
            ("alba", Kind.KEY, 500_001),
            ("alba", Kind.KEY, 499_999),
            ("alba", Kind.EVIDENCE, 1),
            ("alba", Kind.APPROVE, 1),
            # An allowance of its own.
            ("bora", Kind.STATEMENT, 524_288),
            ("bora", Kind.ERASURE, 25_713),
            ("bora", Kind.ERASURE, 25_712),
        ],
    ),
    (MIDNIGHT_MS - 1, [("alba", Kind.RECORDS, 1), ("alba", Kind.GRANT, 1), ("cima", Kind.LETTER, 500_000)]),
    (MIDNIGHT_MS, [("alba", Kind.RECORDS, 1), ("alba", Kind.LETTER, 500_000), ("cima", Kind.LETTER, 500_000)]),
    (MIDNIGHT_MS + 1, [("alba", Kind.LETTER, 1)]),
]
USUAL: list[Block] = [
    (
        GENESIS_MS,
        [
            ("alba", Kind.RECORDS, 1_001),
            ("alba", Kind.RECORDS, 1_000),
            ("alba", Kind.LETTER, 1_001),
            ("alba", Kind.LETTER, 1_000),
        ],
    )
]
CHAINS: list[tuple[int, dict[StateKey, Any], list[Block]]] = [
    (3, {("allowance", ""): AllowanceEntry(10), ("allowance", "bora"): AllowanceEntry(11)}, VOTED),
    (3, {("usage", "alba"): DailyUsageEntry(DAY, 20_000_000_000 - 1_000, 1_000_000_000 - 1_000)}, USUAL),
    (2, {("allowance", ""): AllowanceEntry(10)}, [(GENESIS_MS, [("alba", Kind.LETTER, MOST)])]),
]


def _blocks(state: State, blocks: list[Block]) -> list[dict[str, Any]]:
    made, chain_id = [], chain_id_of(sample_genesis())
    for time_ms, transactions in blocks:
        usage, cases = BlockUsage(state, time_ms), []
        for member_id, kind, size in transactions:
            envelope = Envelope(1, chain_id, kind, member_id, bytes(20), time_ms, time_ms + 1, 1, ZERO32)
            fits = usage.fits(envelope, size)
            if fits:
                usage.add(envelope, size)
            cases.append({"member_id": member_id, "kind": kind.name.lower(), "size": size, "fits": fits})
        after = usage.add_to_state(state)
        changes = sorted(state_changes(state, after).items(), key=lambda change: encode(change[0]))
        made.append(
            {
                "time_ms": time_ms,
                "transactions": cases,
                "changes": [{"key": encode(name).hex(), "value": encode(value).hex()} for name, value in changes],
                "state_root": after.tree.root.hex(),
            }
        )
        state = after
    return made


def _votes() -> Steps:
    """Return how members come to version 3, and to other allowances."""
    made = Steps()
    made.apply("alba", amendment(Decision(1, 3, None, None, 0, 9), "alba", "bora", "cima"))
    for member, weight in ((None, 500), ("bora", 40_000)):
        made.apply("alba", proposal(ProposalAction.ALLOWANCE, member=member, weight=weight))
        vote = made.ids[-1]
        made.apply("bora", Approval(vote))
        made.apply("dora", Approval(vote))
    made.apply("alba", proposal(ProposalAction.ALLOWANCE, member="edda", weight=10))  # no member
    made.apply("alba", proposal(ProposalAction.REMOVE, member="bora"))
    removal = made.ids[-1]
    made.apply("cima", Approval(removal))
    made.apply("dora", Approval(removal))  # its own allowance goes
    return made


def make_allowances() -> dict[str, Any]:
    """Return what fits on each side of every limit, and what it leaves in the state."""
    founded, chains = founding_state(sample_genesis()), []
    for version, entries, blocks in CHAINS:
        begin: dict[StateKey, Any] = {("protocol",): ProtocolEntry(version, 0, 0), **entries}
        chains.append(
            {
                "entries": [{"key": encode(name).hex(), "value": encode(value).hex()} for name, value in begin.items()],
                "blocks": _blocks(founded.changed(begin), blocks),
            }
        )
    return {
        "about": "What members may add in a day. Each chain begins with the state of genesis.json and `entries`. Only "
        "the sizes of transactions matter; those that do not fit are in no block. `steps` and `refused`: votes on "
        "allowances, as in governance.json.",
        "chains": chains,
        "steps": _votes().steps,
        "refused": refused_cases(
            [
                ("too small an allowance", proposal(ProposalAction.ALLOWANCE, weight=9)),
                ("an allowance of seats", proposal(ProposalAction.ALLOWANCE, weight=10, seats=4)),
                ("before version 3", proposal(ProposalAction.ALLOWANCE, weight=10)),
            ]
        ),
    }


MAKERS = {"allowances.json": make_allowances}
