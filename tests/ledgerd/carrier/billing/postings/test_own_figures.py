"""Before signing, a carrier sees what its own records give, and everything that makes the statement differ from it."""

from decimal import Decimal
from random import Random

import pytest

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.billing.corrections.corrections import RecordChange
from ledgerd.carrier.billing.corrections.time_shifts import ShiftRequest, send_shift
from ledgerd.carrier.billing.formats.price_lists import PriceRow
from ledgerd.carrier.billing.postings.lines import describe_payments
from ledgerd.carrier.billing.postings.tolerated import Tolerated
from ledgerd.carrier.billing.postings.views import StatementReview
from ledgerd.carrier.billing.statements.account_views import review_statement
from ledgerd.carrier.billing.statements.own_calls import OwnCallCounter
from ledgerd.carrier.billing.statements.refusals import Obstructed
from ledgerd.carrier.billing.sums.overview import CallQuery, read_differences, read_partner_differences
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.settlement.agreements.terms_reader import read_agreed_terms
from ledgerd.carrier.settlement.disputes.disputes import open_dispute
from ledgerd.rating.periods import parse_period_days
from tests.ledgerd.carrier.billing.postings.kit import start_with
from tests.ledgerd.carrier.billing.postings.steps import (
    account,
    agree,
    answer,
    claim,
    correct,
    review,
    send,
    settle,
    sync,
)
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carrier, Carriers, Cdr, at, deck

DAY, MONTH = "2027-01-20", "2027-01"
PEAK_MS = at(20, 8 * 3600)
PEAK_RATES = [
    PriceRow("44", 0, PEAK_MS, 10_000_000, 0, 1, 1, "UK"),
    PriceRow("44", PEAK_MS, None, 60_000_000, 0, 1, 1, "UK"),
]
"""0.10 a minute until 08:00 on DAY, and 0.60 from then on."""


def record(pair: Carriers, first_ms: int, seconds: list[int], *, ahead_ms: int = 0, more_s: int = 0, ids: bool = True):
    """Record calls from alpha to beta, two minutes apart, and return alpha's records."""
    places = []
    for one, later_ms, longer_s in ((pair.alpha, 0, 0), (pair.beta, ahead_ms, more_s)):
        cdrs = [
            Cdr(f"{first_ms} {n}" * ids, start_ms + later_ms, talk + longer_s, one is pair.beta, f"+44207946{n:04}")
            for n, talk in enumerate(seconds)
            for start_ms in [first_ms + 120_000 * n]
        ]
        places.append(one.record(*cdrs))
    return places


def amounts(shown: StatementReview) -> tuple[str, ...]:
    return tuple(payment.amount for payment in (*shown.payments, *shown.our_payments))


def doubts(pair: Carriers, one: Carrier) -> list[str]:
    return [gap.text.removeprefix("Amount in doubt: ").partition(",")[0] for gap in account(pair, one).gaps]


def shift(pair: Carriers, one: Carrier, period: str, *request: str, is_confirmed: bool = True) -> None:
    sync(pair)
    days = parse_period_days(period)
    send_shift(one.client, one.tables, one.partner, days, ShiftRequest(*request), reason="Wrong time zone")
    sync(pair)
    for carrier in pair.both if is_confirmed else ():
        carrier.service.send_confirmations()


@pytest.mark.slow
def test_seconds_added_to_every_call_are_shown_and_can_be_disputed(pair: Carriers) -> None:
    pair.start(deck("0.60"))
    record(pair, at(20, 0), [9, 10, 10, 10] * 50, more_s=2)
    draft = review(pair, pair.alpha, DAY)
    assert (amounts(draft), [each.value for each in draft.obstacles]) == (("23.50", "19.50"), ["4.00"])
    assert describe_payments(account(pair, pair.alpha).periods[0].payments) == "alpha pays beta 19.50 EUR."
    send(pair, pair.beta, DAY)
    received = review(pair, pair.alpha, DAY)
    assert amounts(received) == ("23.50", "19.50")
    assert [(each.calls, each.amount, each.is_counted) for each in received.tolerated] == [(200, "4.00", True)]
    listed = read_differences(pair.alpha.tables, parse_period_days(DAY), query=CallQuery(reason="tolerated"))
    assert listed.differences_total == 200
    with pytest.raises(Obstructed, match="leaning one way"):
        agree(pair, pair.alpha, DAY)
    answer(pair.beta, claim(pair, pair.alpha, DAY, "duration"), "accept")
    assert settle(pair, pair.beta, DAY) == "alpha pays beta 19.50 EUR."


@pytest.mark.slow
def test_tolerated_differences_need_approval_only_if_they_lean_and_exceed_the_threshold(pair: Carriers) -> None:
    start_with(pair, threshold=5_000)
    record(pair, at(20, 0), [60] * 60, more_s=2)
    record(pair, at(20, 9_000), [60] * 40, more_s=-2)
    record(pair, at(21, 0), [60] * 12, more_s=2)
    for day, expected in ((DAY, ("0.67", False)), ("2027-01-21", ("0.40", True))):
        draft = review(pair, pair.alpha, day)
        assert ([(each.amount, each.is_counted) for each in draft.tolerated], draft.obstacles) == ([expected], [])
        with pytest.raises(ConfigError, match="within the dispute threshold"):
            claim(pair, pair.alpha, day, "duration")


def test_chance_rarely_leans_one_way() -> None:
    random = Random(0)
    dearer = [random.getrandbits(200).bit_count() for _ in range(2_000)]
    assert sum(Tolerated(count, 200 - count, 2 * count - 200).is_leaning for count in dearer) < 10
    assert not Tolerated(0, 200, -200).is_leaning


@pytest.mark.slow
def test_a_clock_offset_is_named_and_its_cost_can_be_disputed(pair: Carriers) -> None:
    pair.start(PEAK_RATES)
    record(pair, PEAK_MS - 3_300_000, [600] * 20, ahead_ms=HOUR_MS)
    assert doubts(pair, pair.alpha) == ["beta's times are 1 h ahead of yours"]
    assert doubts(pair, pair.beta) == ["alpha's times are 1 h behind yours"]
    send(pair, pair.beta, DAY)
    assert amounts(review(pair, pair.alpha, DAY)) == ("120.00", "20.00")
    with pytest.raises(Obstructed, match=r"100\.00 EUR in total, 20 of them because of a clock offset"):
        agree(pair, pair.alpha, DAY)
    answer(pair.beta, claim(pair, pair.alpha, DAY, "time-zone"), "accept")
    assert settle(pair, pair.beta, DAY) == "alpha pays beta 20.00 EUR."


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ahead_ms", "name", "by", "ids"),
    [(19_800_000, "5 h 30 min ahead of", "-5h30m", False), (-8 * HOUR_MS, "8 h behind", "+8h", True)],
)
def test_a_shift_repairs_a_wrong_time_zone(pair: Carriers, ahead_ms: int, name: str, by: str, ids: bool) -> None:
    pair.start(PEAK_RATES)
    _, theirs = record(pair, PEAK_MS - 3_300_000, [60 * n for n in range(1, 13)], ahead_ms=ahead_ms, ids=ids)
    assert doubts(pair, pair.alpha) == [f"beta's times are {name} yours"]
    correct(pair, pair.beta, MONTH, RecordChange(theirs[0], seconds=120))
    shift(pair, pair.beta, MONTH, by)
    # Records that are made after the shift have the right time.
    record(pair, PEAK_MS - 600_000, [600], ids=ids)
    correct(pair, pair.beta, MONTH, RecordChange(theirs[1], seconds=180))
    assert [doubts(pair, one) for one in pair.both] == [[], []]
    shown = account(pair, pair.alpha).corrections[1]
    assert (shown.made_by, shown.kind, shown.shift.state) == ("beta", "shift", "applied")
    pair.alpha.restart(is_rebuilt=True)
    assert settle(pair, pair.beta, DAY, difference="0.20") == "alpha pays beta 9.00 EUR."


@pytest.mark.slow
def test_a_shift_adjusts_a_closed_period_once_it_is_confirmed_and_can_be_undone(pair: Carriers) -> None:
    def adjustment() -> set[Decimal]:
        return {sum(Decimal(line.amount) for line in account(pair, one).adjustments) for one in pair.both}

    pair.start(PEAK_RATES)
    record(pair, PEAK_MS - 3_300_000, [600] * 20, ahead_ms=HOUR_MS)
    assert settle(pair, pair.beta, DAY, force=True) == "alpha pays beta 120.00 EUR."
    # A partner with an earlier release never confirms, and both go on with the recorded times.
    shift(pair, pair.beta, DAY, "-1h", is_confirmed=False)
    pair.chain.now_ms += 8 * DAY_MS
    pair.alpha.service.send_confirmations()
    assert (adjustment(), account(pair, pair.beta).corrections[0].shift.state) == ({0}, "expired")
    shift(pair, pair.beta, DAY, "-1h", "", "2027-01-20T08:25")
    assert adjustment() == {-50}
    shift(pair, pair.beta, DAY, "-1h")
    assert adjustment() == {-100}
    shift(pair, pair.beta, DAY, "0")
    assert adjustment() == {0}


@pytest.mark.slow
def test_shifted_calls_are_reconciled_on_the_day_that_their_cdrs_gave(pair: Carriers) -> None:
    pair.start(deck("0.60", "44"))
    record(pair, at(19, 23 * 3600), [60, 120], ahead_ms=25 * HOUR_MS)
    day, calls = at(19) // DAY_MS, Size(2, 180)
    for by, expected in (
        ("-25h", {day: {"to_be_billed": calls, "corrected": Size() - calls}, day + 2: {"corrected": calls}}),
        ("0", {day + 2: {"to_be_billed": calls}}),
    ):
        shift(pair, pair.beta, MONTH, by)
        sync(pair)
        terms = read_agreed_terms(pair.beta.client, pair.beta.client.key_store.read_reference_keys()).terms
        for asked in range(day, day + 3):
            counted = OwnCallCounter(pair.beta.client, pair.beta.tables).count(terms, (asked, asked))
            assert [each.outcomes for each in counted] == ([expected[asked]] if asked in expected else [])


def test_a_shift_that_is_ambiguous_or_changes_nothing_is_refused(pair: Carriers) -> None:
    pair.start(PEAK_RATES)
    for request, error in (
        (["1h"], "invalid time shift"),
        (["-27h"], "invalid time shift"),
        (["0"], "no earlier shift"),
        (["-1h", "2027-01-21T01:00"], "within the period"),
        (["-1h"], "no calls"),
    ):
        with pytest.raises(ConfigError, match=error):
            shift(pair, pair.beta, DAY, *request)


@pytest.mark.slow
def test_billed_calls_are_not_refunded_for_a_missing_prefix_without_approval(pair: Carriers) -> None:
    pair.start(deck("0.60", "44", "1"))
    record(pair, at(19), [600] * 10)
    settle(pair, pair.beta, "2027-01-19")
    pair.call("next", at(20), 100, called="+12025550100")
    pair.agree_terms(deck("0.60", "1"), FIRST_DAY)
    with pytest.raises(Obstructed, match=r"10 calls in closed periods .* refunded"):
        send(pair, pair.beta, DAY)
    send(pair, pair.beta, DAY, unpriced=10)
    with pytest.raises(Obstructed, match="refunded"):
        agree(pair, pair.alpha, DAY, unpriced=9)
    pair.agree_terms(deck("0.60", "44", "1"), FIRST_DAY)
    assert settle(pair, pair.beta, DAY) == "alpha pays beta 1.00 EUR."


@pytest.mark.slow
def test_calls_that_only_the_partner_recorded_have_an_unknown_value_until_their_prices_arrive(pair: Carriers) -> None:
    pair.start(deck("0.60"))
    pair.beta.record(*(Cdr(str(n), at(20, 900 * n), 600, is_incoming=True) for n in range(10)))
    pair.sync()
    alpha, days = pair.alpha, parse_period_days(DAY)
    draft = review_statement(alpha.client, alpha.tables, "beta", days)
    assert (draft.differences, [(gap.kind, gap.calls) for gap in draft.gaps]) == ([], [("unknown", 10)])
    assert [each.unpriced for each in read_partner_differences(alpha.tables, days)] == [10]
    assert {call["worth"] for call in read_differences(alpha.tables, days).differences} == {None}
    alpha.record(Cdr("only ours", at(20, 70_000), 60, is_incoming=False, called="+442079460000"))
    pair.sync()
    with pytest.raises(ConfigError, match="prices are unknown for 10 calls"):
        open_dispute(alpha.client, alpha.tables, "beta", days, "volume")
    assert [(each.calls, each.amount) for each in review(pair, alpha, DAY).differences] == [(11, "60.60")]
