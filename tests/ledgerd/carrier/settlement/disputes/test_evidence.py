"""Either carrier can prove that a statement includes a call, also for a month or a one-sided call."""

import pytest
from msgspec.structs import replace

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, InvalidProof
from ledger.state_entries import DisputeReason
from ledger.transaction import make_transaction
from ledgerd.carrier.billing.formats.statement import verify_call_proof
from ledgerd.carrier.settlement.calls.disputed_calls import CallFilter, select_calls
from ledgerd.carrier.settlement.disputes import evidence
from ledgerd.carrier.settlement.disputes.evidence import (
    Evidence,
    TransactionContent,
    encode_evidence,
    prove_claimed_calls,
)
from ledgerd.rating.periods import parse_period_days
from tests.ledgerd.carrier.billing.postings.steps import send
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, Cdr, at, deck


@pytest.mark.slow
@pytest.mark.parametrize("period", ["2027-01-30", "2027-01"])
def test_either_carrier_can_prove_calls_in_the_partners_statement(pair: Carriers, period: str) -> None:
    pair.start(deck("1.00"))
    pair.alpha.record(Cdr("same", at(29), 60, False), Cdr("close", at(30, 10), 60, False), Cdr("a", at(30), 60, False))
    pair.beta.record(Cdr("same", at(29), 60, True), Cdr("close", at(30, 10), 61, True), Cdr("a", at(30), 90, True))
    pair.beta.record(Cdr("alone", at(30, 50_000), 45, True))
    send(pair, pair.beta, period)
    pair.sync()
    choice = CallFilter(direction="outgoing")
    calls = select_calls(
        pair.alpha.tables, "beta", parse_period_days(period), own=0, reason=DisputeReason.SHORTFALL, choice=choice
    ).calls
    assert len(calls) == 2
    for one in pair.both:
        mail = one.client.correspondence(one.partner)
        (sent,) = mail.statements.values()
        places = prove_claimed_calls(one.tables, one.name, one.partner, mail, sent, calls)
        assert {(one.tx_id, one.index) for one in places} == {
            (call.sides[1].tx_id, call.sides[1].index) for call in calls
        }
        for place in places:
            verify_call_proof(place, sent.statement)
            with pytest.raises(InvalidProof):
                verify_call_proof(replace(place, amount=place.amount + 1), sent.statement)
    # Tables that do not add up to the statement prove nothing.
    pair.beta.tables.db.execute("DELETE FROM book.settled WHERE outcome = 'matched'")
    assert prove_claimed_calls(pair.beta.tables, "beta", "alpha", mail, sent, calls) == []


def test_evidence_over_the_size_limit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    key = PrivateKey.generate()
    opening = make_transaction([b"x"], key=key, member_id="a", chain_id=bytes(32), created_ms=0, expires_ms=1)
    found = Evidence(
        1, bytes(32), ["", ""], TransactionContent(opening.envelope, b"x"), [], [], None, None, ["receipt"], [], []
    )
    size = len(encode_evidence(found))
    monkeypatch.setattr(evidence, "EVIDENCE_BYTES_MAX", size - 1)
    with pytest.raises(ConfigError, match="too much evidence for one file") as caught:
        encode_evidence(found)
    assert caught.value.actual == f"{size} bytes with 1 receipts"
