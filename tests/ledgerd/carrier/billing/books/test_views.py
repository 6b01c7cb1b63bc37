"""The statement of account, the journals and the start page for books that were worked out by hand."""

from datetime import date

import pytest

from ledgerd.carrier.billing.books.balances import compute_balances
from ledgerd.carrier.billing.books.double_entry import list_postings
from ledgerd.carrier.billing.books.facts import AccountFacts, DayCharges, OpenAmount
from ledgerd.carrier.billing.books.journal import list_journal
from ledgerd.carrier.billing.books.payments import make_payment
from ledgerd.carrier.billing.books.positions import (
    describe_payment,
    describe_periods,
    find_tasks,
    sum_days,
    sum_positions,
)
from ledgerd.carrier.billing.books.requests import PaymentRequest
from ledgerd.carrier.billing.books.views import Owed
from tests.ledgerd.carrier.billing.books.kit import Books, day_of

TODAY, MONTH_END = day_of(Books.today), date(2027, 1, 31)


@pytest.fixture
def books(tmp_path):
    return Books(tmp_path)


def test_entries_are_dated_in_their_period_and_posted_to_their_accounts(books):
    books.close("2026-12", 1)
    books.close("2027-01", 100, 20)
    books.add("opening_balance", "1000", creditor="us", date=MONTH_END)
    books.reverse(books.add("fee", "4", "2027-01", creditor="partner").id)
    books.add("fee", "2", "2027-01", creditor="us")
    books.add("credit_note", "8", "2027-01", creditor="us")
    books.add("debit_note", "1", "2027-01", creditor="partner")
    books.add("write_off", "3", "2027-01")
    books.reverse(books.pay("2027-01", "50", date=MONTH_END).id, returned_on=books.today)

    shown = books.statement(first=MONTH_END, last=MONTH_END)
    sums = shown.brought_forward, shown.opening_balance, shown.charges, shown.notes, shown.payments
    assert (*sums, shown.closing_balance) == ("1.00", "1001.00", "82.00", "-9.00", "50.00", "1024.00")
    assert [(line.debit, line.credit, line.balance, line.is_reversible) for line in shown.lines[:4]] == [
        ("1000.00", "0.00", "1001.00", True),
        ("100.00", "0.00", "1101.00", False),
        ("0.00", "20.00", "1081.00", False),
        ("0.00", "4.00", "1077.00", False),
    ]
    assert [
        (row.account, row.debit, row.credit) for row in list_postings(books.read(), MONTH_END, MONTH_END)[1::2]
    ] == [
        ("revenues:calls", 0, 100),
        ("expenses:calls", 20, 0),
        ("equity:opening balances", 0, 1000),
        ("expenses:fees", 4, 0),
        ("expenses:fees", 0, 4),
        ("revenues:fees", 0, 2),
        ("revenues:calls", 8, 0),
        ("expenses:calls", 1, 0),
        ("assets:bank:EUR", 50, 0),
    ]
    assert list_journal(books.read(), books.today, books.today)[0].due_date == date(2027, 3, 2)


def test_the_smallest_amounts_keep_their_direction(books):
    books.currencies = ("CLF",)
    books.close("2027-01", "0.0001", currency="CLF")
    books.close("2027-02", cost="0.0001", currency="CLF")
    books.reverse(books.add("write_off", period="2027-01").id)
    shown = [describe_payment(books.read(), books.pay(period)) for period in ("2027-01", "2027-02")]
    assert [(each.direction, each.amount) for each in shown] == [("received", "0.0001"), ("sent", "0.0001")]
    assert [row.direction for row in describe_periods(books.read(), books.balances().debts)] == [
        "receivable",
        "payable",
    ]
    rows = list_journal(books.read(), date.min, date.max)
    assert [(row.debit * 10_000, row.credit * 10_000) for row in rows] == [(1, 0), (0, 1), *[(0, 1), (1, 0)] * 2]
    assert (books.read().currencies("beta"), books.read().currencies("gamma")) == ({"CLF"}, set())


def test_periods_become_tasks_a_week_before_we_must_pay_or_once_they_are_overdue(books):
    books.set_term("beta", 99)
    books.set_term("beta", 10, first_day=day_of(date(2027, 3, 28)))
    periods = {"03-28": 1, "03-29": 2, "03-30": 4, "03-31": 8, "04-01": 0, "04-07": -16, "04-08": -32}
    for day, amount in periods.items():
        books.close(f"2027-{day}", max(amount, 0), max(-amount, 0))
    books.pay("2027-03-29,2027-03-30", "2.50")
    debts = books.balances().debts
    assert [(task.kind, task.direction, task.amount, task.due_date) for task in find_tasks(debts, {}, TODAY)] == [
        ("payment-due", "payable", "16.00", "2027-04-17"),
        ("overdue", "receivable", "4.50", "2027-04-07"),
    ]
    assert [
        (row.amount, row.paid, row.outstanding, row.state) for row in describe_periods(books.read(), debts[1:4])
    ] == [
        ("2.00", "2.00", "0.00", "paid"),
        ("4.00", "0.50", "3.50", "overdue"),
        ("8.00", "0.00", "8.00", "unpaid"),
    ]
    (total,), _ = sum_positions(books.balances(), {})
    assert (total.overdue, total.unpaid) == (Owed("4.50", "0.00"), Owed("8.00", "48.00"))
    assert (total.partner, total.balance) == ("", Owed("0.00", "35.50"))


@pytest.mark.parametrize(
    ("revenue", "creditor", "amount", "expected"),
    [
        (72, "us", "4", ("receivable", "72.00", "overdue")),
        (72, "partner", "4", ("receivable", "68.00", "overdue")),
        (72, "partner", "80", ("payable", "8.00", "overdue")),
    ],
)
def test_a_late_fee_changes_a_closed_period_only_if_it_is_the_partners(books, revenue, creditor, amount, expected):
    """Ours awaits the next statement, and cannot be paid with the period."""
    open_periods = {"beta": []}

    def rows():
        return describe_periods(books.read(), compute_balances(books.read(), TODAY, open_periods).debts)

    books.close("2027-01", revenue)
    books.add("fee", amount, "2027-01", creditor=creditor)
    (row,) = rows()
    assert (row.direction, row.amount, row.state) == expected

    request = PaymentRequest(partner="beta", period="2027-01", date=books.today, reference="Bank")
    books.enter(lambda entries: make_payment(entries, request, books.author, books.currencies, open_periods))
    assert [(settled.paid, settled.outstanding, settled.state) for settled in rows()] == [(row.amount, "0.00", "paid")]


def test_open_amounts_have_a_column_and_a_task(books):
    items = [
        OpenAmount("due", "EUR", 100, "2027-01"),
        OpenAmount("due", "EUR", 200, "2027-02"),
        OpenAmount("received", "EUR", -400, "2026-11"),
        OpenAmount("received", "EUR", -500, "2026-12"),
        OpenAmount("sent", "EUR", 600, "2026-10", is_outdated=True),
        OpenAmount("claim", "EUR", 700, dispute_id="d", is_anticipated=True),
        OpenAmount("running", "EUR", 1000),
    ]
    accounts = {"beta": [AccountFacts("beta", open=items)]}
    tasks = [f"{task.kind} {task.amount}" for task in find_tasks([], accounts, TODAY)]
    assert tasks == ["claim 0.07", "outdated 0.06", "approve 0.05", "approve 0.04", "prepare 0.03"]
    (total,), _ = sum_positions(books.balances(), accounts)
    assert (total.running, total.in_doubt) == (Owed("0.13", "0.00"), Owed("0.00", "0.07"))


def test_the_chart_adds_up_the_partners_for_35_days():
    days = [DayCharges(TODAY - ago, currency, 14_000, 3_000) for ago in (34, 35) for currency in ("EUR", "JPY")]
    totals = sum_days({name: [AccountFacts(name, days=days)] for name in ("beta", "gamma")}, TODAY)
    assert [(day.revenue, day.cost) for day in totals] == [("2.80", "0.60"), ("3", "1")]
