"""The amounts of statements without a bill follow the rules with which they were printed."""

import pytest

from ledgerd.carrier.billing.statements.dated_account import ClosedAt
from ledgerd.carrier.billing.statements.without_bills.amounts import find_unpaid
from ledgerd.rating.periods import parse_period_days
from tests.ledgerd.carrier.billing.books.kit import Books


@pytest.mark.parametrize(("is_in_turn", "unpaid"), [(False, 70), (True, 100)])
def test_credit_goes_by_due_date_unless_the_statement_took_it_in_turn(tmp_path, is_in_turn, unpaid):
    books, periods = Books(tmp_path), ("2027-02", "2027-01")
    books.pay(amount="30", direction="received")
    for period in periods:
        books.close(period, revenue=100)
    closings = [ClosedAt(period, parse_period_days(period), 0, 1, frozenset()) for period in periods]
    assert find_unpaid(books.read(), "beta", "EUR", closings, is_in_turn=is_in_turn) == unpaid * 10_000
