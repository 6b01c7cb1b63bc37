"""The counts that are kept across closings equal those that are read afresh."""

from contextlib import closing
from unittest.mock import patch

import pytest

from ledgerd.carrier.billing.statements.own_calls import OwnCallCounter
from tests.ledgerd.carrier.settlement.accounts_kit import InBooks, days_of
from tests.ledgerd.carrier.settlement.carriers_kit import Cdr, at


@pytest.fixture
def account(tmp_path):
    with closing(InBooks(tmp_path)) as account:
        account.chain.now_ms = at(3, 50_000)
        account.places = account.alpha.record(*(Cdr(f"{day}", at(day, 10), 100, False) for day in (1, 2, 3)))
        account.sync()
        yield account


def count_by_day(account, counter):
    """Return the calls of each day by outcome, after comparing the counter's result with that of a new one."""
    alpha = account.alpha
    terms = alpha.client.list_terms()
    kept = counter.count(terms, days_of(1, 3))
    fresh = OwnCallCounter(alpha.client, alpha.tables).count(terms, days_of(1, 3))
    assert [calls.outcomes for calls in kept] == [calls.outcomes for calls in fresh]
    return [{outcome: size.calls for outcome, size in calls.outcomes.items()} for calls in kept]


def test_a_closing_moves_calls_without_reading_them_again(account):
    counter = OwnCallCounter(account.alpha.client, account.alpha.tables)
    assert count_by_day(account, counter) == [{"to_be_billed": 1}] * 3
    account.bill(1)
    with patch.object(counter, "_read_groups", side_effect=AssertionError):
        assert count_by_day(account, counter) == [{"billed": 1}, {"to_be_billed": 1}, {"to_be_billed": 1}]


@pytest.mark.slow
def test_late_and_corrected_calls_are_billed_by_the_next_closing(account):
    counter = OwnCallCounter(account.alpha.client, account.alpha.tables)
    account.bill(1)
    account.alpha.record(Cdr("late", at(1, 900), 50, False))
    account.sync()
    assert count_by_day(account, counter)[0] == {"billed": 1, "to_be_billed": 1}
    account.bill(2)
    assert count_by_day(account, counter) == [{"billed": 2}, {"billed": 1}, {"to_be_billed": 1}]
    account.correct(2, account.places[1:2], 40)
    assert count_by_day(account, counter)[1] == {"to_be_billed": 1, "corrected": 0}
    account.bill(3)
    assert count_by_day(account, counter) == [{"billed": 2}, {"billed": 1, "corrected": 0}, {"billed": 1}]
