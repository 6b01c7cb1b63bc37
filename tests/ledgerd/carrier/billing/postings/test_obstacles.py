"""The amounts from which a difference stops a signature, and what lifts the obstacle."""

import pytest

from ledgerd.carrier.billing.postings.books import Books, Sums
from ledgerd.carrier.billing.postings.obstacles import (
    Threshold,
    find_disagreements,
    find_gaps,
    find_overcharges,
    find_overlap,
    find_unconfirmed,
    is_lifted,
    tolerated_differences,
)
from ledgerd.carrier.billing.postings.tolerated import Tolerated
from ledgerd.carrier.billing.postings.views import Approval, Obstacle
from tests.ledgerd.carrier.billing.postings.small_books import CLOSED, NOTE, OPEN, UNPRICED, call, closed, draft, line


def values(obstacles):
    return [(obstacle.code, obstacle.value) for obstacle in obstacles]


def test_the_threshold_is_a_share_of_the_calls_or_its_minimum():
    entries = [line(600_001), line(400_000, side=0), line(900, NOTE), line(900, currency="USD")]
    assert [Threshold(10_000, least).limit(entries, "EUR") for least in (0, 10_001)] == [10_000, 10_001]
    assert Threshold(10_000).limit_for(1_000_000) == 10_000


@pytest.mark.parametrize(("amount", "expected"), [(10_049, []), (10_050, [("difference", "1.01")])])
def test_only_a_difference_above_the_threshold_stops_a_signature(amount, expected):
    threshold, differing = Threshold(amount=10_000), draft(call(103, 0, amount))
    assert values(find_disagreements(differing, differing.entries, threshold, is_outdated=False)) == expected
    assert values(find_overcharges(draft(call(103, 1, tolerated=Tolerated(9, 0, amount))), threshold)) == expected
    assert values(find_unconfirmed(draft()._replace(repriced={"EUR": amount}), threshold)) == expected


def test_unexplained_amounts_and_gaps_have_no_threshold():
    threshold, ours = Threshold(amount=10_000), draft(call(103, 70))
    stated = [line(71, days=OPEN)]
    assert values(find_disagreements(ours, stated, threshold, is_outdated=False)) == [("unexplained", "0.0001")]
    assert values(find_unconfirmed(ours._replace(unconfirmed={"EUR": 50}), threshold)) == [("unexplained", "0.01")]
    gaps = draft(call(103, UNPRICED), call(103, 1, Sums(), outcome="waiting"))
    assert (values(find_gaps(gaps)), values(find_gaps(ours))) == ([("waiting", ""), ("unpriced", "1")], [])
    books = Books(0, statements=[closed()])
    assert (find_overlap(books, CLOSED).code, find_overlap(books, OPEN)) == ("overlap", None)


@pytest.mark.parametrize(("excess", "words"), [(300, "0.03 EUR more for 2 calls"), (-300, "0.03 EUR less for 2 calls")])
def test_tolerated_differences_are_shown_with_their_direction(excess, words):
    (shown,) = tolerated_differences(draft(call(103, 1, tolerated=Tolerated(1, 1, excess))))
    assert words in shown.text


@pytest.mark.parametrize(
    ("field", "kind"), [("unpriced", int), ("missing", int), ("difference", str), ("unexplained", str)]
)
def test_an_approval_lifts_no_more_than_it_names(field, kind):
    obstacle = Obstacle(field, "", accept=field, value="2")
    approvals = [Approval(), Approval(**{field: kind(1)}), Approval(**{field: kind(2)}), Approval(force=True)]
    assert [is_lifted(obstacle, approval) for approval in approvals] == [False, False, True, field == "difference"]
    assert not is_lifted(Obstacle("overlap", ""), Approval(force=True))
