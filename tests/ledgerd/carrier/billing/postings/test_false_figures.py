"""Figures that only the partner vouches for never change the amount without a warning. A minute costs 1.00."""

import pytest
from msgspec.structs import replace

from ledger.state.statements import StatementDigest
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.postings.books import (
    Basis,
    BilledStatement,
    Books,
    CallGroup,
    ClaimedCall,
    RateChange,
    Ruling,
    Sums,
)
from ledgerd.carrier.billing.postings.lines import balances
from ledgerd.carrier.billing.postings.obstacles import Threshold, find_unconfirmed
from ledgerd.carrier.billing.postings.posting import draft_statement
from ledgerd.carrier.billing.statements import statements
from ledgerd.carrier.billing.statements.refusals import Obstructed
from ledgerd.carrier.settlement.agreements.reference_key_deletion import request_reference_key_deletion
from ledgerd.rating.periods import format_day
from tests.ledgerd.carrier.billing.postings.steps import account, adjustments, agree, claim, review, send, settle
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carriers, Cdr, at, deck

DAY, NEXT_DAY = "2027-01-30", "2027-01-31"
EURO = 10_000


def group(name, ours, theirs, *, unpriced=0):
    """Return a call of day 1 that the partner, carrier 1, charges. None: no record."""
    sums = tuple(Sums() if price is None else Sums(1, 60, price * EURO, unpriced) for price in (ours, theirs))
    heights, records = (int(ours is not None), 1), (None if ours is None else f"{name}0", f"{name}1")
    outcome = "matched" if ours == theirs else "differs"
    return CallGroup(1, 1, "EUR", outcome, heights, False, sums, 1, abs(sums[0].amount - sums[1].amount), records)


def claimed(name, ours, theirs):
    return ClaimedCall(1, (f"{name}0", f"{name}1"), (60, 60), (ours * EURO, theirs * EURO))


def accepted(*calls, currency="EUR"):
    """Return the partner's claim of 1.00, which we have accepted."""
    return Ruling(bytes(32), 1, "settled", 1, currency, 5, calls, EURO, EURO)


def outcome(books, days=(1, 1)):
    """Return what we pay in each currency by the partner's statement, and the amounts in doubt."""
    draft = draft_statement(books, days, Basis(1))
    paid = {currency: -amount // EURO for currency, amount in balances(draft.entries).items()}
    return paid, [obstacle.value for obstacle in find_unconfirmed(draft, Threshold())]


@pytest.mark.parametrize(
    ("ruling", "paid", "doubts"),
    [
        (accepted(claimed("a", 10, 11)), 11, []),
        (accepted(claimed("a", 1_000, 1_001)), 11, []),
        (accepted(claimed("invented", 1_000, 1_001)), 12, []),
        (accepted(claimed("a", 10, 1_011), claimed("a", 1_010, 10)), 11, []),
        (accepted(claimed("a", 10, 11), currency="KWD"), 11, []),
        (accepted(claimed("a", 10, 1_011)), 1_011, ["1000.00"]),
        (accepted(claimed("unpriced", 1_000, 1_001)), 1_012, ["1000.00"]),
    ],
    ids=["true", "false price", "invented call", "call named twice", "currency", "false total", "unpriced call"],
)
def test_an_accepted_claim_costs_no_more_than_its_amount(ruling, paid, doubts):
    groups, notice = [group("a", 10, 11), group("unpriced", 0, 0, unpriced=1)], RateChange(9, 1, is_notice=True)
    assert outcome(Books(0, groups, rulings=[ruling], rate_changes=[notice])) == ({"EUR": paid}, doubts)


@pytest.mark.parametrize("change", ["correction", "agreement"])
@pytest.mark.parametrize("theirs", [11, 1_001], ids=["dispute has a line", "dispute has no line"])
@pytest.mark.parametrize(("stated", "doubts"), [(10, []), (1_000, ["990.00"])])
def test_a_claimed_price_that_can_no_longer_be_checked_is_in_doubt(change, theirs, stated, doubts):
    call, changes = group("a", 10, theirs), [RateChange(9, 1)]
    if change == "correction":
        call, changes = call._replace(heights=(9, 1), is_corrected=True), []
    books = Books(0, [call], rulings=[accepted(claimed("a", stated, stated + 1))], rate_changes=changes)
    assert outcome(books) == ({"EUR": stated + 1}, doubts)


@pytest.mark.parametrize("sender", [0, 1])
@pytest.mark.parametrize("stated", [0, 10, 1_000])
@pytest.mark.parametrize("name", ["a", "invented"])
@pytest.mark.parametrize("is_rebuilt", [False, True])
@pytest.mark.parametrize("is_billed", [False, True])
def test_a_claim_about_days_without_keys_costs_its_amount_or_is_in_doubt(sender, stated, name, is_rebuilt, is_billed):
    groups, rulings = [group("a", 10, 11)], [accepted(claimed(name, stated, stated + 1))]
    entries = draft_statement(Books(0, groups, rulings=rulings * is_billed), (1, 1), Basis(sender)).entries
    closed = [BilledStatement(b"1", (1, 1), Basis(sender), 7, entries)]
    paid, doubts = outcome(Books(0, [] if is_rebuilt else groups, closed, rulings, final_before_day=2), (2, 2))
    excess = paid.get("EUR", 0) - (0 if is_billed and any(entry.reference for entry in entries) else 1)
    assert doubts == [f"{excess}.00"] * (excess > 0)
    assert not doubts or (name, stated) != ("a", 10)


def test_an_invented_call_in_an_open_period_is_in_doubt_after_keys_were_deleted():
    books = Books(0, rulings=[accepted(claimed("invented", 1_000, 1_001))], final_before_day=1)
    assert outcome(books) == ({"EUR": 1_001}, ["1000.00"])


@pytest.mark.parametrize(("price", "doubts"), [(1_000, ["999.00"]), (1, []), (0, [])])
def test_a_higher_price_for_a_call_that_only_the_partner_recorded_is_in_doubt(price, doubts):
    entries = draft_statement(Books(0, [group("a", None, 1)]), (1, 1), Basis(1)).entries
    billed = Books(0, [group("a", None, price)], [BilledStatement(b"1", (1, 1), Basis(1), 3, entries)])
    assert outcome(billed, (2, 2))[1] == doubts
    withdrawn = Ruling(bytes(32), 0, "lapsed", 1, "EUR", 5, [ClaimedCall(1, (None, "a1"), (0, 60), (0, EURO))], EURO, 0)
    assert outcome(Books(0, billed.groups, rulings=[withdrawn]))[1] == doubts


@pytest.mark.slow
def test_a_difference_between_unpriced_calls_needs_approval_once_they_have_a_price(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.alpha.record(Cdr("a", at(30), 60, False, "+33123456789"))
    pair.beta.record(Cdr("a", at(30), 6_000, True, "+33123456789"))
    pair.call("b", at(31), 60)
    settle(pair, pair.beta, DAY, unpriced=1)
    pair.agree_terms(deck("1.00", "331", "44"), FIRST_DAY)
    with pytest.raises(Obstructed, match=r"99\.00 EUR"):
        send(pair, pair.alpha, NEXT_DAY)
    with pytest.raises(Obstructed, match=r"99\.00 EUR"):
        claim(pair, pair.alpha, NEXT_DAY, "shortfall", amount="1")
    send(pair, pair.beta, NEXT_DAY)
    with pytest.raises(Obstructed, match=r"99\.00 EUR"):
        agree(pair, pair.alpha, NEXT_DAY)
    assert agree(pair, pair.alpha, NEXT_DAY, difference="99") == "alpha pays beta 101.00 EUR."
    pair.call("c", at(32), 60)
    pair.chain.now_ms = max(pair.chain.now_ms, at(33))
    assert settle(pair, pair.beta, "2027-02-01") == "alpha pays beta 1.00 EUR."


@pytest.mark.slow
def test_a_statement_is_refused_if_its_calls_are_later_than_its_cut_off(pair: Carriers, monkeypatch) -> None:
    """They would count as late, and be billed again once the keys of their day are deleted."""
    pair.start(deck("1.00"))
    pair.call("a", at(30), 60)
    details = statements.StatementDetails
    monkeypatch.setattr(statements, "StatementDetails", lambda **fields: replace(details(**fields), height=1))
    send(pair, pair.beta, DAY)
    with pytest.raises(Obstructed, match="out of date"):
        agree(pair, pair.alpha, DAY, force=True)


@pytest.mark.slow
def test_a_report_of_deleted_keys_does_not_freeze_later_periods(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    request_reference_key_deletion(pair.beta.client, "alpha", FIRST_DAY + 9_000)
    pair.chain.now_ms += 10 * DAY_MS
    day = pair.chain.now_ms // DAY_MS - 2
    pair.call("a", day * DAY_MS, 600)
    settle(pair, pair.beta, format_day(day))
    pair.agree_terms(deck("0.50"), day)
    assert adjustments(pair) == [(f"Rate changes for {format_day(day)}", "beta", "-5.00")]


@pytest.mark.slow
def test_account_lists_calls_that_cannot_be_repriced_after_key_deletion(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.call("a", at(30), 600)
    settle(pair, pair.beta, DAY)
    request_reference_key_deletion(pair.beta.client, "alpha", FIRST_DAY + 30)
    assert account(pair, pair.alpha).gaps == []
    pair.agree_terms(deck("0.50"), FIRST_DAY)
    pair.call("b", at(31), 60)
    assert settle(pair, pair.beta, NEXT_DAY) == "alpha pays beta 0.50 EUR."
    for one in pair.both:
        assert [(gap.kind, gap.calls, gap.seconds) for gap in account(pair, one).gaps] == [("frozen", 1, 600)]


@pytest.mark.slow
def test_overlapping_statements_that_were_agreed_at_once_mention_each_other(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.call("a", at(30), 60)
    send(pair, pair.alpha, "2027-01")
    digest = bytes.fromhex(review(pair, pair.beta, "2027-01").digest)
    settle(pair, pair.beta, DAY)
    pair.beta.client.submit_statement(StatementDigest("alpha", FIRST_DAY, FIRST_DAY + 30, digest))
    for period, other in ((DAY, "2027-01 supersedes"), ("2027-01", f"supersedes what was agreed for {DAY}")):
        (warning,) = review(pair, pair.alpha, period).obstacles
        assert other in warning.text
