"""All partners' balances on a day, and their ageing."""

from collections import Counter
from datetime import date, timedelta
from decimal import Decimal
from random import Random

import pytest
from msgspec.structs import asdict

from ledgerd.carrier.billing.books.ageing import age_balances
from ledgerd.carrier.billing.books.double_entry import list_postings
from ledgerd.carrier.billing.books.facts import EarlierCost, MonthCharges, month_end
from ledgerd.carrier.billing.books.replay import AccountKey
from ledgerd.rating.periods import format_period
from tests.ledgerd.carrier.billing.books.history import ACCOUNTS, History
from tests.ledgerd.carrier.billing.books.kit import Books, day_of


def parts_of(row):
    amounts = {name: text for name, text in asdict(row).items() if name not in {"partner", "currency", "balance"}}
    return {name: Decimal(text) for name, text in amounts.items() if Decimal(text)}


def parts_on(books, day):
    _, (row,) = age_balances(books.read(), day_of(day), (), {"beta": []})
    return parts_of(row)


def journal_balances(books, day, prefix="assets:partners:"):
    sums = Counter()
    for posting in list_postings(books.read(), date.min, day):
        if posting.account.startswith(prefix):
            sums[posting.partner, posting.currency] += posting.debit - posting.credit
    return {key: amount for key, amount in sums.items() if amount}


def aged_balances(rows):
    return {(row.partner, row.currency): Decimal(row.balance) for row in rows if Decimal(row.balance)}


@pytest.mark.parametrize("seed", range(3))
def test_the_journal_equals_the_ageing_with_weeks_late_calls_and_invoices(tmp_path, seed):
    """What belongs to another month is on the account of accruals, which is empty once all is billed."""
    draw, books, weeks = Random(seed), Books(tmp_path), []
    monday = day_of(date(2027, 1, 4))
    for first in range(monday, monday + 70, 7):
        days, late = (first, first + 6), draw.choice(weeks or [None])
        cost = 10_000 * draw.randint(1, 9)
        is_split = month_end(first) < days[1]
        books.close(
            format_period(days),
            revenue=70,
            cost=50,
            earlier_costs=(EarlierCost(late, cost),) if late else (),
            other_months=(MonthCharges(late, month_end(late[1]), 20_000, cost),) if late else (),
            split_months=(MonthCharges(days, month_end(first), 300_000, 100_000),) if is_split else (),
        )
        weeks.append(days)
        if draw.random() < 0.6:
            books.add("invoice", str(draw.randint(50, 60)), format_period(days))
        books.book_offsets()
    accrued = []
    for day in (date(2027, 1, 9) + timedelta(count) for count in range(66)):
        _, rows = age_balances(books.read(), day_of(day), (), {})
        assert journal_balances(books, day) == aged_balances(rows), day
        accrued.append(journal_balances(books, day, "assets:accrued calls"))
    assert (any(accrued), accrued[-1]) == (True, {})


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
        assert journal_balances(history.books, day) == aged_balances(rows)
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
