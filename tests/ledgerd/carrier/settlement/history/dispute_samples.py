"""A dispute in its successive states, and a client that returns it."""

import time
from typing import Any, cast

from msgspec.structs import replace

from ledger.crypto import PrivateKey
from ledger.state_entries import DisputeReason, DisputeRules, DisputeStage, DisputeState, OverdueOutcome
from ledgerd.carrier.billing.formats.statement import (
    Charge,
    Statement,
    StatementPeriod,
    StatementWithSecret,
    statement_digest,
)
from ledgerd.carrier.billing.formats.sum_tree import EMPTY
from ledgerd.carrier.settlement.history.dispute_history import DisputeCase, read_disputes
from ledgerd.carrier.settlement.messages.claims import CallSide, Claim, DisputedCall
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedMessage
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient

NOW_MS = time.time_ns() // 1_000_000
ARBITER = PrivateKey.from_seed(b"an arbiter")
RULES = DisputeRules(30, OverdueOutcome.ACCEPTED, ARBITER.public_key)
PERIOD = StatementPeriod(bytes(32), ["alfa", "bravo"], 1, 1, 20_808, 20_808, "EUR")
STATEMENT = Statement(1, bytes(32), PERIOD, [Charge(EMPTY, bytes(32))] * 2, [])
CALL = DisputedCall(1, "UK mobile", [CallSide(b"\1" * 32, 3, 61, 215), CallSide(b"\2" * 32, 4, 121, 430)])
ID, OPENED, COUNTERED = b"\x0d" * 32, b"\x01" * 32, b"\x02" * 32
CLAIM = Claim(None, DisputeReason.DURATION, statement_digest(STATEMENT), 215, 215, 1, [CALL], [], "look at your traces")
OFFER = replace(CLAIM, dispute_id=ID, amount=100, calls=[], words="")
STATE = DisputeState(
    ID,
    0,
    0,
    DisputeReason.DURATION,
    CLAIM.statement,
    OPENED,
    DisputeStage.WAITING,
    NOW_MS,
    NOW_MS + 30 * 86_400_000,
    RULES,
)


class FakeClient:
    """What the chain and the letters tell ``alfa``."""

    member_id = "alfa"

    def __init__(
        self, state: DisputeState, letters: dict[bytes, tuple[str, MessageContents]], *steps: tuple[Any, ...]
    ) -> None:
        self._state = state
        others = {name: ReceivedMessage(sender, 5, contents) for name, (sender, contents) in letters.items()}
        sent = {CLAIM.statement: StatementWithSecret(STATEMENT, bytes(32))}
        self.mail = Correspondence([], {}, 0, sent, others)
        self._steps = [
            {
                "sender": sender,
                "addressee": "bravo" if sender == "alfa" else "alfa",
                "height": 6 + number,
                "time_ms": NOW_MS + number,
                "step": step,
                "dispute_id": ID.hex(),
                "document": None if document is None else document.hex(),
            }
            for number, (sender, step, document) in enumerate([("alfa", "open", OPENED), *steps])
        ]

    def partners(self) -> set[str]:
        return {"bravo"}

    def correspondence(self, _partner: str) -> Correspondence:
        return self.mail

    def disputes_with(self, _partner: str) -> list[DisputeState]:
        return [self._state]

    def dispute_steps_with(self, _partner: str) -> list[dict[str, Any]]:
        return self._steps

    def case(self) -> DisputeCase:
        (found,) = read_disputes(cast("SettlementClient", self), "bravo")
        return found


def letter(claim: Claim, sender: str = "alfa") -> tuple[str, MessageContents]:
    return sender, MessageContents(claim=claim)
