"""Ordinary mishaps after which release 1.0.0 let both carriers sign a wrong amount. A minute costs 1.00."""

import pytest

from ledger.errors import LedgerError
from ledgerd.carrier.billing.corrections.corrections import RecordChange
from ledgerd.carrier.billing.statements.refusals import Obstructed
from ledgerd.carrier.settlement.statements.statement_messages import signed_step
from ledgerd.governance.governance import TransactionProgress
from tests.ledgerd.carrier.billing.postings.steps import (
    account,
    adjustments,
    agree,
    answer,
    claim,
    correct,
    drafts,
    export,
    review,
    send,
    settle,
)
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carriers, Cdr, at, deck

pytestmark = pytest.mark.slow

DAY, NEXT_DAY = "2027-01-30", "2027-01-31"


@pytest.fixture(autouse=True)
def _agreement(pair: Carriers) -> None:
    pair.start(deck("1.00"))


def test_a_claim_that_is_withdrawn_and_opened_again_counts_once(pair: Carriers) -> None:
    pair.alpha.record(Cdr("a", at(30), 60, False))
    pair.beta.record(Cdr("a", at(30), 660, True))
    answer(pair.alpha, claim(pair, pair.alpha, DAY, "duration"), "withdraw")
    assert drafts(pair, DAY) == {"alpha pays beta 11.00 EUR."}
    answer(pair.beta, claim(pair, pair.alpha, DAY, "duration"), "accept")
    assert drafts(pair, DAY) == {"alpha pays beta 1.00 EUR."}
    assert settle(pair, pair.alpha, DAY) == "alpha pays beta 1.00 EUR."


def test_a_call_at_midnight_belongs_to_the_day_of_the_side_that_charges(pair: Carriers) -> None:
    pair.call("before", at(30), 60)
    pair.call("after", at(31), 60)
    pair.alpha.record(Cdr("midnight", at(30, 86_399), 1_800, False))
    pair.beta.record(Cdr("midnight", at(31, 1.4), 1_800, True))
    assert settle(pair, pair.alpha, DAY) == "alpha pays beta 1.00 EUR."
    assert settle(pair, pair.beta, NEXT_DAY) == "alpha pays beta 31.00 EUR."
    assert adjustments(pair) == []


def test_a_backdated_agreement_prices_the_calls_that_were_read(pair: Carriers) -> None:
    pair.call("a", at(30), 780)
    assert drafts(pair, DAY) == {"alpha pays beta 13.00 EUR."}
    pair.agree_terms(deck("2.00"), FIRST_DAY + 29)
    assert drafts(pair, DAY) == {"alpha pays beta 26.00 EUR."}
    # An agent that has the new keys must still recognise the number in a record that was made with the old ones.
    pair.alpha.restart_agent()
    pair.alpha.restart(is_rebuilt=True)
    assert settle(pair, pair.beta, DAY) == "alpha pays beta 26.00 EUR."


def test_accepting_a_difference_does_not_accept_an_outdated_statement(pair: Carriers) -> None:
    pair.alpha.record(Cdr("a", at(30), 60, False))
    pair.beta.record(Cdr("a", at(30), 66, True))
    send(pair, pair.alpha, DAY)
    pair.call("late", at(30, 50_000), 576, charged_by="alpha")
    with pytest.raises(Obstructed, match=r"out of date: .* worth 9\.60 EUR"):
        agree(pair, pair.beta, DAY, force=True, difference="100", unexplained="100", unpriced=100)
    send(pair, pair.alpha, DAY)
    with pytest.raises(Obstructed, match=r"one call in this period differs by 0\.10 EUR"):
        agree(pair, pair.beta, DAY, difference="0.09")
    assert agree(pair, pair.beta, DAY, difference="0.10", actor="billing") == "beta pays alpha 8.60 EUR."
    signature = review(pair, pair.alpha, DAY).signatures[1]
    assert (signature.member, signature.actor) == ("beta", "billing")
    assert signature.overrides == ["accepted: one call in this period differs by 0.10 EUR in total"]


def test_a_record_that_arrives_after_its_dispute_changes_nothing(pair: Carriers) -> None:
    pair.call("a", at(30), 60)
    pair.beta.record(Cdr("missing", at(30, 50_000), 1_200, True))
    answer(pair.beta, claim(pair, pair.alpha, DAY, "volume"), "accept")
    pair.alpha.record(Cdr("missing", at(30, 50_000), 1_200, False))
    assert drafts(pair, DAY) == {"alpha pays beta 1.00 EUR."}
    assert settle(pair, pair.beta, DAY) == "alpha pays beta 1.00 EUR."


def test_a_late_call_is_billed_once_on_the_next_statement(pair: Carriers) -> None:
    pair.call("a", at(30), 60)
    assert settle(pair, pair.beta, "2027-01") == "alpha pays beta 1.00 EUR."
    pair.call("late", at(31), 3_000)
    assert adjustments(pair) == [("Late calls for 2027-01", "beta", "50.00")]
    pair.call("b", at(32), 120)
    assert settle(pair, pair.alpha, "2027-02-01") == "alpha pays beta 52.00 EUR."
    assert adjustments(pair) == []
    assert export(pair, pair.beta, "2027-02-01") == [
        ("call", "2027-02-01", 2),
        ("adjusted call", "2027-01", 50),
        ("subtotal", "2027-01", 0),
    ]
    assert export(pair, pair.beta, "2027-02-02") == []


def test_the_export_derives_each_adjustment_from_the_calls(pair: Carriers) -> None:
    pair.alpha.record(Cdr("differs", at(30), 60, False))
    pair.beta.record(Cdr("differs", at(30), 180, True))
    pair.call("withdrawn", at(30, 50_000), 300)
    settle(pair, pair.beta, DAY, force=True)
    for one in pair.both:
        correct(pair, one, DAY, RecordChange(call_id="withdrawn"), kind="withdraw")
    settle(pair, pair.beta, NEXT_DAY)
    subtotal = ("subtotal", DAY, 0)
    corrected = [("unchanged call", DAY, -3), ("billed", DAY, 8), subtotal]
    assert export(pair, pair.alpha, NEXT_DAY) == corrected
    pair.agree_terms(deck("2.00"), FIRST_DAY)
    pair.call("b", at(32), 60)
    # Although alpha sends, the call that differs still counts by beta's record.
    expected = [("call", "2027-02-01", 2), ("adjusted call", DAY, 6), ("billed", DAY, -8), ("billed", DAY, 5), subtotal]
    assert export(pair, pair.alpha, "2027-02-01") == expected
    send(pair, pair.alpha, "2027-02-01", difference="3")
    assert agree(pair, pair.beta, "2027-02-01") == "alpha pays beta 5.00 EUR."
    assert export(pair, pair.beta, "2027-02-01") == expected


def test_of_two_overlapping_statements_that_are_signed_at_once_only_one_is_agreed(pair: Carriers, monkeypatch) -> None:
    pair.call("a", at(30), 60)
    send(pair, pair.alpha, "2027-01")
    send(pair, pair.beta, DAY)
    submit = pair.alpha.client.submit_statement

    def submit_after_beta(payload):
        with pytest.raises(Obstructed, match=f"alpha is currently approving the overlapping statement for {DAY}"):
            agree(pair, pair.beta, "2027-01")
        submit(payload)

    monkeypatch.setattr(pair.alpha.client, "submit_statement", submit_after_beta)
    agree(pair, pair.alpha, DAY)
    assert [(one.period, one.state) for one in account(pair, pair.beta).periods] == [(DAY, "agreed")]


def test_an_abandoned_signature_holds_up_an_overlapping_one_for_ten_minutes(pair: Carriers) -> None:
    pair.call("a", at(30), 60)
    send(pair, pair.alpha, "2027-01")
    send(pair, pair.beta, DAY)
    digest = bytes.fromhex(review(pair, pair.alpha, DAY).digest)
    pair.alpha.client.send_messages("beta", [signed_step(digest, "agree", "billing")])
    with pytest.raises(Obstructed, match="is currently approving"):
        agree(pair, pair.beta, "2027-01")
    pair.chain.now_ms += 600_000
    assert agree(pair, pair.beta, "2027-01") == "alpha pays beta 1.00 EUR."


def test_agreed_periods_never_overlap(pair: Carriers) -> None:
    pair.call("a", at(30), 60)
    pair.call("b", at(31), 120)
    send(pair, pair.alpha, "2027-01")
    settle(pair, pair.beta, NEXT_DAY)
    for period in (NEXT_DAY, "2027-01", "2027-W04"):
        with pytest.raises(Obstructed, match="a statement for 2027-01-31 is already agreed"):
            send(pair, pair.alpha, period)
    with pytest.raises(Obstructed, match=r"remaining days: 2027-01-01\.\.2027-01-30"):
        agree(pair, pair.beta, "2027-01", force=True)
    assert settle(pair, pair.alpha, "2027-01-01..2027-01-30") == "alpha pays beta 1.00 EUR."
    with pytest.raises(LedgerError, match="already agreed"):
        send(pair, pair.beta, DAY)


def test_unpriced_calls_are_flagged_and_billed_once_they_have_a_rate(pair: Carriers) -> None:
    pair.call("a", at(30), 60)
    pair.call("b", at(30, 50_000), 6_000, called="+33123456789")
    flagged = "without a price, counted as zero: 1 call, 100.0 minutes"
    with pytest.raises(Obstructed, match=flagged):
        send(pair, pair.beta, DAY)
    send(pair, pair.beta, DAY, unpriced=1)
    with pytest.raises(Obstructed, match=flagged):
        agree(pair, pair.alpha, DAY, force=True)
    assert agree(pair, pair.alpha, DAY, unpriced=1) == "alpha pays beta 1.00 EUR."
    for gaps in (review(pair, pair.alpha, DAY).gaps, account(pair, pair.beta).gaps):
        assert [(gap.kind, gap.calls, gap.seconds) for gap in gaps] == [("unpriced", 1, 6_000)]
    pair.agree_terms(deck("1.00", "331", "44"), FIRST_DAY)
    assert adjustments(pair) == [("Rate changes for 2027-01-30", "beta", "100.00")]


def test_agreement_that_times_out_says_that_it_must_be_repeated(
    pair: Carriers, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair.call("a", at(30), 60)
    send(pair, pair.alpha, DAY)
    with monkeypatch.context() as outage:
        signer = type(pair.beta.client.submit_signer)
        outage.setattr(signer, "wait_until_final", lambda *_, **__: TransactionProgress("stored", None))
        with pytest.raises(LedgerError, match="timed out") as timeout:
            agree(pair, pair.beta, DAY)
    assert "repeat this command" in timeout.value.hint
    assert "can still be included" not in timeout.value.hint
    agree(pair, pair.beta, DAY)
    assert [period.agreed is not None for period in pair.beta.client.statements_with("alpha")] == [True]
