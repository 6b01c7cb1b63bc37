"""Both implementations on members that name statements and dispute them: one state, or one reason why not."""

from random import Random
from typing import Any

import msgspec
import pytest

from ledger.crypto import PrivateKey
from ledger.genesis import chain_id_of
from ledger.state.disputes import DisputeOpening, DisputeStep, Step, award_digest
from ledger.state.statements import StatementDigest
from ledger.state_entries import DisputeEntry, DisputeReason, DisputeStage
from ledger.transaction import Kind
from tests.ledgerd.audit.chains import make_genesis
from tests.ledgerd.audit.reference.agreed_world import accepted
from tests.ledgerd.audit.reference.agreement import signatures_remembered
from tests.ledgerd.audit.reference.side_by_side import SideBySide

GENESIS = msgspec.structs.replace(make_genesis(), version=2)
DAY_MS = 86_400_000
PAIR = ("alfa", "bravo")
DIGESTS = [bytes([number]) * 32 for number in range(3)]
ARBITER = PrivateKey.from_seed(b"arbiter")
STEPS = 300


def any_statement(random: Random, today: int) -> StatementDigest:
    """Return a digest for a day or a month, which may be over or not, or for neither."""
    first = today - random.choice((0, 1, 1, 1, 1, 1, 1, 62, 63))
    return StatementDigest(
        random.choice((*PAIR, "charlie", "nobody")),
        first,
        first + random.choice((0, 0, 0, 0, 0, 30)),
        random.choice(DIGESTS[:2]),
    )


def any_step(random: Random, other: str, disputes: list[Any]) -> DisputeStep:
    """Return a step in one of the disputes, whether the member may take it or not."""
    step = random.choice((Step.OPEN, *Step))
    document = random.choice(DIGESTS)
    if step is Step.OPEN:
        opening = DisputeOpening(random.choice(list(DisputeReason)), random.choice(DIGESTS))
        return DisputeStep(other, step, opening, None, document, None)
    dispute_id = random.choice(disputes[-4:]).dispute_id if disputes else bytes(32)
    signature = None
    if step is Step.DECIDE:
        signer = random.choice((ARBITER, ARBITER, PrivateKey.from_seed(b"nobody")))
        signature = signer.sign(award_digest(chain_id_of(GENESIS), dispute_id, document))
    has_document = step in {Step.COUNTER, Step.DECIDE} or random.random() < 0.05
    return DisputeStep(other, step, None, dispute_id, document if has_document else None, signature)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_implementations_agree_on_the_state_after_random_disputes(seed: int) -> None:
    random, both, now_ms = Random(seed), SideBySide(GENESIS), GENESIS.genesis_time_ms
    outcomes, stages = set(), set()
    with signatures_remembered():
        both.apply("alfa", Kind.STATEMENT, StatementDigest("bravo", 1, 1, bytes(32)), now_ms)
        assert both.apply("bravo", Kind.AGREEMENT, accepted(GENESIS), now_ms) == ""
        for _ in range(STEPS):
            now_ms += random.choice((*[1_000] * 20, *[DAY_MS] * 4, 31 * DAY_MS))
            own = random.randrange(2)
            entry = both.state.entries_of("dispute").get(PAIR, DisputeEntry([]))
            if random.random() < 0.4:
                kind, payload = Kind.STATEMENT, any_statement(random, now_ms // DAY_MS)
            else:
                kind, payload = Kind.DISPUTE, any_step(random, PAIR[1 - own], entry.disputes)
            outcomes.add((kind, both.apply(PAIR[own], kind, payload, now_ms)))
            stages |= {dispute.stage for dispute in both.state.entries_of("dispute").get(PAIR, entry).disputes}
    assert {(Kind.STATEMENT, where) for where in ("", "member_id", "last_day", "digest")} <= outcomes
    assert {(Kind.DISPUTE, where) for where in ("", "opening.statement", "dispute_id", "step")} <= outcomes
    assert {DisputeStage.WAITING, DisputeStage.REJECTED, DisputeStage.ACCEPTED, DisputeStage.WITHDRAWN} <= stages
