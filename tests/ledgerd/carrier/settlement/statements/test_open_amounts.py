"""What a carrier is told about open periods, claims and offers with a partner on a chain. A minute costs 1.00."""

from collections import Counter
from decimal import Decimal

import pytest
from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.accounts.account_money import account_facts
from ledgerd.carrier.billing.formats.price_lists import rate_of
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.postings.obstacles import Threshold, find_disagreements
from ledgerd.carrier.billing.statements.account_log import open_account
from ledgerd.carrier.billing.statements.account_views import find_agreed
from ledgerd.carrier.settlement.agreements.backdating import describe_backdating
from ledgerd.carrier.settlement.agreements.offered_decks import OfferedDeck
from ledgerd.carrier.settlement.disputes.claim_check import read_never_billed
from ledgerd.carrier.settlement.disputes.disputes import answer_dispute, disputes_with
from ledgerd.cli.settle.dispute import describe_billing
from ledgerd.rating.periods import parse_period_days
from tests.ledgerd.carrier.billing.postings.steps import (
    account,
    adjustments,
    answer,
    claim,
    drafts,
    review,
    send,
    settle,
    sync,
)
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carrier, Carriers, Cdr, at, deck

pytestmark = pytest.mark.slow

MONTH, DAY = "2027-01", "2027-01-30"


@pytest.fixture(autouse=True)
def _month(pair: Carriers) -> None:
    """The month costs alpha 7.00 by its own records, and 11.00 by beta's."""
    pair.start(deck("1.00"))
    pair.call("before", at(29), 120)
    pair.alpha.record(Cdr("longer", at(30), 60, False))
    pair.beta.record(Cdr("longer", at(30), 300, True))
    pair.call("after", at(31), 240)


def open_items(pair: Carriers, one: Carrier) -> list:
    sync(pair)
    with open_account(one.client, one.tables, one.partner) as state:
        return account_facts(state, None).open


def owed_and_in_doubt(pair: Carriers, one: Carrier) -> tuple[Decimal, Decimal]:
    """Return what alpha owes and what is in doubt, by one carrier's start page."""
    sums = Counter[bool]()
    for item in open_items(pair, one):
        amount = -item.amount if item.is_anticipated else item.amount
        sums[item.state in {"difference", "claim"}] += amount if one is pair.beta else -amount
    return Decimal(sums[False]) / 10_000, Decimal(sums[True]) / 10_000


@pytest.mark.parametrize("disputed", [DAY, "2027-01-29..2027-01-30", MONTH])
@pytest.mark.parametrize("award", [4, 1])
@pytest.mark.parametrize("later", ["", MONTH, "2027-01-30..2027-01-31"])
def test_each_day_counts_once_with_its_award(pair: Carriers, disputed: str, award: int, later: str) -> None:
    """Whichever statements await approval, both start pages have the month's amount, and nothing is in doubt."""
    dispute = claim(pair, pair.alpha, disputed, "duration", amount=str(award))
    answer(pair.beta, dispute, "accept")
    if later:
        send(pair, pair.alpha, later)
    assert drafts(pair, MONTH) == {f"alpha pays beta {11 - award}.00 EUR."}
    assert [owed_and_in_doubt(pair, one) for one in pair.both] == [(11 - award, 0)] * 2


@pytest.mark.parametrize(("claimed", "offered"), [("4", ""), ("3", ""), ("4", "1")])
def test_all_that_a_failed_claim_would_add_is_in_doubt(pair: Carriers, claimed: str, offered: str) -> None:
    """The claimant's statement has its own records, so a lower claim or offer leaves the same amount open."""
    dispute = claim(pair, pair.alpha, MONTH, "duration", amount=claimed)
    if offered:
        answer(pair.beta, dispute, "counter", amount=offered)
    assert [owed_and_in_doubt(pair, one) for one in pair.both] == [(7, 4)] * 2


def test_a_months_statement_replaces_that_of_a_disputed_day_in_the_list(pair: Carriers) -> None:
    """Nobody is asked to approve the day, which would split the month."""
    answer(pair.beta, claim(pair, pair.alpha, DAY, "duration"), "accept")
    rows = account(pair, pair.alpha).periods
    assert {row.period: row.payments[0].amount for row in rows} == {MONTH: "6.00", DAY: "1.00"}
    send(pair, pair.alpha, MONTH)
    assert [(row.period, row.state) for row in account(pair, pair.beta).periods] == [(MONTH, "received")]


def test_a_rejected_claim_awaits_no_response_and_can_be_lowered(pair: Carriers) -> None:
    """The lower claim replaces it, and decides the same call."""
    first = claim(pair, pair.alpha, MONTH, "duration")
    answer(pair.beta, first, "reject")
    assert not [item for one in pair.both for item in open_items(pair, one) if item.dispute_id]
    assert "counter" in disputes_with(pair.alpha.client, "beta")[0].turn
    with pytest.raises(ConfigError, match="lower than the amount that was rejected"):
        answer(pair.alpha, first, "counter", amount="4")
    send(pair, pair.alpha, MONTH)
    lower = answer_dispute(pair.alpha.client, first, "counter", amount="3")
    listed = disputes_with(pair.beta.client, "alpha")
    assert [(each.stage, each.claimed, each.calls) for each in listed] == [
        ("withdrawn", "4.00", 1),
        ("waiting", "3.00", 1),
    ]
    assert [(each.replaces, each.replaced_by) for each in listed] == [("", lower.id), (first, "")]
    answer(pair.beta, lower.id, "accept")
    assert settle(pair, pair.alpha, MONTH) == "alpha pays beta 8.00 EUR."


def never_billed(pair: Carriers, dispute: str) -> set[str | None]:
    sync(pair)
    return {read_never_billed(one.client, one.tables, dispute) for one in pair.both}


@pytest.mark.parametrize(("sender", "unbilled"), [("alpha", 4), ("beta", 0)])
@pytest.mark.parametrize("result", [4, 1, 0])
def test_a_dispute_foretells_the_next_statement(pair: Carriers, sender: str, unbilled: int, result: int) -> None:
    """It credits the result less what the agreed statement never billed. A withdrawal has the result 0."""
    settle(pair, getattr(pair, sender), MONTH, force=True)
    dispute = claim(pair, pair.alpha, MONTH, "duration", amount=str(result or 4))
    assert never_billed(pair, dispute) == {f"{unbilled}.00"}
    answer(pair.beta if result else pair.alpha, dispute, "accept" if result else "withdraw")
    assert never_billed(pair, dispute) == {f"{unbilled}.00"}
    assert -sum(Decimal(amount) for *_, amount in adjustments(pair)) == result - unbilled
    told = describe_billing(disputes_with(pair.alpha.client, "beta")[0], f"{unbilled}.00")
    effect = "has nothing to credit" if result == unbilled else f"bills alpha {unbilled - result}.00 EUR"
    effects = [line.partition("a later statement ")[2] for line in told if "never billed" in line]
    assert effects == ([f"{effect}."] if unbilled else [])
    assert any("according to beta's records" in line for line in told) == (not result)


@pytest.mark.parametrize(("sender", "unbilled"), [("alpha", 4), ("beta", 0)])
@pytest.mark.parametrize("is_withdrawn", [False, True])
def test_a_second_claim_foretells_the_next_statement(
    pair: Carriers, sender: str, unbilled: int, is_withdrawn: bool
) -> None:
    """No statement has billed the end of the first claim, so the second starts from the agreed one, too."""
    settle(pair, getattr(pair, sender), MONTH, force=True)
    first = claim(pair, pair.alpha, MONTH, "duration")
    if is_withdrawn:
        answer(pair.alpha, first, "withdraw")
        second = claim(pair, pair.alpha, MONTH, "duration", amount="3")
    else:
        answer(pair.beta, first, "reject")
        second = answer_dispute(pair.alpha.client, first, "counter", amount="3").id
    assert never_billed(pair, second) == {f"{unbilled}.00"}
    answer(pair.beta, second, "accept")
    assert -sum(Decimal(amount) for *_, amount in adjustments(pair)) == 3 - unbilled

    pair.call("later", at(32), 60)
    pair.chain.heartbeat(2 * DAY_MS)
    settle(pair, pair.beta, "2027-02-01")
    assert never_billed(pair, second) == {f"{unbilled}.00"}


def test_the_refund_after_a_withdrawn_claim_is_under_the_dispute_that_wins_it(pair: Carriers) -> None:
    """The first claim's call was billed at beta's figure. The second claim has it too, and one that was not."""
    first = claim(pair, pair.alpha, MONTH, "duration")
    assert never_billed(pair, first) == {None}
    answer(pair.alpha, first, "withdraw")
    pair.alpha.record(Cdr("also longer", at(31, 100), 60, False))
    pair.beta.record(Cdr("also longer", at(31, 100), 180, True))
    assert settle(pair, pair.alpha, MONTH, force=True) == "alpha pays beta 12.00 EUR."
    second = claim(pair, pair.alpha, MONTH, "duration")
    answer(pair.beta, second, "accept")
    text = f"Dispute {second[:8]} for {MONTH}, refunding what was billed after dispute {first[:8]}"
    assert (adjustments(pair), never_billed(pair, second)) == ([(text, "beta", "-4.00")], {"2.00"})

    pair.call("later", at(32), 60)
    pair.chain.heartbeat(2 * DAY_MS)
    settle(pair, pair.beta, "2027-02-01")
    for period, reference in (MONTH, first), ("2027-02-01", second):
        agreed = find_agreed(pair.beta.client, "alpha", parse_period_days(period))
        for shown in agreed, review(pair, pair.alpha, period):
            assert [line.reference for line in shown.lines if line.reference] == [reference]
    assert never_billed(pair, second) == {"2.00"}


def test_the_sender_of_an_outdated_statement_is_told_to_send_a_new_one(pair: Carriers) -> None:
    send(pair, pair.alpha, MONTH)
    pair.call("late", at(31, 100), 60)
    hints = [[each.hint for each in review(pair, one, MONTH).obstacles if each.code == "stale"] for one in pair.both]
    assert hints == [["Send a new statement"], ["Ask the partner for a new statement, or send yours"]]


def test_an_offer_names_the_signed_periods_and_the_rates_that_it_changes(pair: Carriers) -> None:
    """An offer from a later day has no such note."""
    settle(pair, pair.beta, MONTH, force=True)

    def notes(first_day: int, rate: str) -> list[str]:
        rates = {"alpha": deck("1.00"), "beta": deck(rate)}
        decks = [OfferedDeck(name, "", "EUR", "", map(rate_of, rows)) for name, rows in rates.items()]
        return describe_backdating(pair.alpha.client, "beta", first_day, decks)

    reach, change = notes(FIRST_DAY, "1.25")
    assert f"both carriers have signed: {MONTH}." in reach
    assert change.endswith("1 rate of beta: +44 from 1 to 1.25")
    assert notes(FIRST_DAY, "1.00") == [reach, "It changes none of their rates"]
    assert notes(parse_period_days(MONTH)[1] + 1, "1.25") == []


@pytest.mark.parametrize(("unpriced", "cause"), [(1, "you have no price for 1 call"), (0, "the sender's own records")])
def test_a_price_that_only_we_lack_is_not_blamed_on_the_partner(pair: Carriers, unpriced: int, cause: str) -> None:
    """An erased number leaves its call without a price, while the partner's statement has one."""
    sync(pair)
    with open_account(pair.alpha.client, pair.alpha.tables, "beta") as state:
        stated = state.draft(parse_period_days(MONTH), Basis(1))
    ours = [
        replace(each, amount=each.amount - 20_000, unpriced=unpriced) if each.calls else each for each in stated.entries
    ]
    obstacle, *_ = find_disagreements(stated._replace(entries=ours), stated.entries, Threshold(), is_outdated=False)
    assert (cause in obstacle.text, obstacle.value) == (True, "2.00")


def test_a_backdated_prefix_that_needs_erased_digits_is_not_blamed_on_the_partner(pair: Carriers) -> None:
    """Only beta can still tell that a call of 5 minutes has the new rate of 3.00."""
    pair.call("erased", at(28), 300, called="+447700900123")
    sync(pair)
    pair.alpha.vault = {key: number for key, number in pair.alpha.vault.items() if number != "+447700900123"}
    special = replace(deck("3.00")[0], prefix="4477009001")
    pair.agree_terms([*deck("1.00"), special], FIRST_DAY)
    send(pair, pair.beta, MONTH)
    (obstacle,) = (each for each in review(pair, pair.alpha, MONTH).obstacles if each.code == "unexplained")
    assert obstacle.value == "10.00"
    assert "up to 1 call, so your own prices may be wrong if you have erased" in obstacle.text
