"""All partners' balances on a day, and their ageing."""

from datetime import date, timedelta
from decimal import Decimal

import pytest
from msgspec.structs import asdict

from ledgerd.carrier.billing.books.ageing import age_balances
from ledgerd.carrier.billing.books.replay import AccountKey
from tests.ledgerd.carrier.billing.books.history import ACCOUNTS, History
from tests.ledgerd.carrier.billing.books.kit import Books, day_of


def parts_of(row):
    amounts = {name: text for name, text in asdict(row).items() if name not in {"partner", "currency", "balance"}}
    return {name: Decimal(text) for name, text in amounts.items() if Decimal(text)}


def parts_on(books, day):
    _, (row,) = age_balances(books.read(), day_of(day), (), {"beta": []})
    return parts_of(row)


@pytest.mark.parametrize("seed", range(3))
def test_each_balance_is_that_of_the_statement_of_account(tmp_path, seed):
    """On any day, the parts add up to the model's balance, and the totals to the partners' balances."""
    history = History(tmp_path, seed, steps=60)
    for day in {fact.day - timedelta(before) for fact in history.facts[::4] for before in (0, 1)}:
        totals, rows = age_balances(history.books.read(), day_of(day), map(AccountKey._make, ACCOUNTS), {"beta": []})
        assert [(row.partner, row.currency) for row in rows] == ACCOUNTS
        for account, row in zip(ACCOUNTS, rows, strict=True):
            assert row.balance == history.books.statement(*account, last=day).closing_balance
            assert Decimal(row.balance) == sum(parts_of(row).values()) == history.total(account, last=day)
        for total in totals:
            assert Decimal(total.balance) == sum(Decimal(row.balance) for row in rows if row.currency == total.currency)


def test_an_amount_ages_from_its_due_date_until_it_is_paid(tmp_path):
    """A later payment does not change an earlier day, and counts only until the bank returns it."""
    books = Books(tmp_path)
    books.close("2026-09", 100)
    due = date(2026, 10, 30)
    payment = books.pay("2026-09", "130", date=date(2027, 3, 1))
    books.reverse(payment.id, returned_on=books.today)
    ages = {
        "not_due": (-30, 0),
        "overdue_1_30": (1, 30),
        "overdue_31_60": (31, 60),
        "overdue_61_90": (61, 90),
        "overdue_over_90": (91, 121),
    }
    for age, days_overdue in ages.items():
        assert [parts_on(books, due + timedelta(days)) for days in days_overdue] == [{age: 100}] * 2
    assert parts_on(books, date(2027, 3, 1)) == {"on_account": -30}
    assert parts_on(books, books.today) == {"overdue_over_90": 100}


def test_a_fee_is_not_due_before_the_statement_that_lists_it(tmp_path):
    """A late fee for September, which December's statement lists, was not overdue in November."""
    books = Books(tmp_path)
    books.close("2026-09", 100)
    fee = books.add("fee", "50", "2026-09", creditor="us")
    books.close("2026-12", 80, entry_ids=(fee.id,))
    assert parts_on(books, date(2026, 11, 15)) == {"overdue_1_30": 100, "not_due": 50}
    assert parts_on(books, date(2027, 1, 31)) == {"overdue_over_90": 100, "overdue_1_30": 130}
