"""Follows calls into the columns of the start page and the journal, and compares them with sums made by hand."""

import csv
import io
import random
from collections import Counter
from contextlib import closing
from datetime import date
from decimal import Decimal
from zipfile import ZipFile

import msgspec
import pytest

from ledger.errors import ConfigError, StoreError
from ledger.util.time_units import DAY_MS
from ledgerd.base.tables.rendering import render_csv, render_workbook
from ledgerd.carrier.billing.accounts import account_money
from ledgerd.carrier.billing.books.balances import compute_balances
from ledgerd.carrier.billing.books.facts import AccountFacts, BilledPeriod, DayCharges
from ledgerd.carrier.billing.books.journal import JournalRow, list_journal
from ledgerd.carrier.billing.books.positions import find_tasks, sum_days, sum_positions
from ledgerd.carrier.billing.books.requests import PaymentRequest
from ledgerd.carrier.billing.statements.account_log import open_account
from ledgerd.carrier.billing.sums import call_sums
from tests.ledgerd.carrier.billing.books.kit import Books
from tests.ledgerd.carrier.billing.postings import steps
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carriers, Cdr, at, deck

NOW_MS, TODAY = at(34), FIRST_DAY + 33


def columns(position):
    """Return the amounts that are not zero; negative if we owe them."""
    fields = {name: owed for name, owed in msgspec.to_builtins(position).items() if isinstance(owed, dict)}
    del fields["balance"]
    signed = {name: [Decimal(owed["receivable"]), -Decimal(owed["payable"])] for name, owed in fields.items()}
    return {name: [amount for amount in amounts if amount] for name, amounts in signed.items() if any(amounts)}


def journal_of(file, first=date.min, last=date.max):
    return list(
        csv.DictReader(io.StringIO(render_csv(JournalRow._fields, list_journal(file.read(), first, last)).decode()))
    )


def payment(period="2027-01-01", **fields):
    defaults = {"partner": "beta", "date": date(2027, 2, 1), "reference": "TR-1"}
    return PaymentRequest(period=period, **defaults | fields)


@pytest.fixture
def pair(tmp_path):
    with closing(Carriers(tmp_path, NOW_MS)) as pair:
        yield pair


@pytest.mark.slow
def test_each_amount_is_in_one_column(pair, tmp_path, monkeypatch):
    alpha, beta, file = pair.alpha, pair.beta, Books(tmp_path)

    def read():
        steps.sync(pair)
        accounts = {"beta": alpha.service.read_money(0, 0)}
        file.add_periods(accounts["beta"][0].billed)
        balances = compute_balances(file.read(), TODAY)
        (total,), (with_beta,) = sum_positions(balances, accounts)
        assert columns(total) == columns(with_beta)
        tasks = [(task.kind, task.direction, task.amount) for task in find_tasks(balances.debts, accounts, TODAY)]
        return columns(total), tasks, sum_days(accounts, TODAY)

    # A minute costs 1.00, and each call lasts a different power of two, so that no two sums can be confused.
    pair.start(deck("1.00"))
    for name, day, minutes, charger in (
        ("overdue", 1, 64, "alpha"), ("offset", 1, 1, "beta"), ("unpaid", 20, 2, "beta"), ("theirs", 21, 4, "beta"),
        ("ours", 22, 8, "alpha"), ("running", 33, 16, "alpha"),
    ):  # fmt: skip
        pair.call(name, at(day), 60 * minutes, charged_by=charger)
    assert read()[0] == {"running": [16 + 64 + 8 - 1 - 2 - 4]}
    steps.settle(pair, alpha, "2027-01-01")
    steps.settle(pair, beta, "2027-01-20")
    pair.call("late", at(1, 100), 60 * 32, charged_by="alpha")
    assert read()[0] == {"overdue": [63], "unpaid": [-2], "running": [16 + 8 + 32 - 4]}
    steps.send(pair, alpha, "2027-01-22")
    assert read()[0] == {"overdue": [63], "unpaid": [-2], "awaiting_partner": [8 + 32], "running": [16, -4]}
    steps.agree(pair, beta, "2027-01-22")
    steps.send(pair, beta, "2027-01-21")
    pair.call("after", at(21, 100), 30, charged_by="alpha")
    alpha.record(Cdr("longer", at(33, 100), 60, False))
    beta.record(Cdr("longer", at(33, 100), 75, True))
    file.record(payment(amount="13"), "ann", NOW_MS)

    expected = {"overdue": [50], "unpaid": [40, -2], "awaiting_you": [-4], "running": [15.5], "in_doubt": [-0.25]}
    amounts, tasks, days = read()
    assert amounts == expected
    assert tasks == [("overdue", "receivable", "50.00"), ("outdated", "payable", "4.00")]
    assert [(day.day, day.revenue, day.cost) for day in (days[0], days[-1])] == [
        ("2027-01-01", "96.00", "1.00"),
        ("2027-02-02", "16.00", "1.00"),
    ]
    assert [(row["date"], row["type"], row["debit"], row["credit"]) for row in journal_of(file)] == [
        ("2027-02-01", "payment_received", "0.00", "13.00"),
        ("2027-02-03", "revenue", "64.00", "0.00"),
        ("2027-02-03", "cost", "0.00", "1.00"),
        ("2027-02-03", "cost", "0.00", "2.00"),
        ("2027-02-03", "revenue", "40.00", "0.00"),
    ]

    summed, sum_calls = [], call_sums._sum_days
    monkeypatch.setattr(call_sums, "_sum_days", lambda *given: summed.append(given[2]) or sum_calls(*given))
    pair.call("new", at(33, 200), 60, charged_by="alpha")
    expected["running"] = [16.5]
    assert read()[0] == read()[0] == expected
    assert summed == [(FIRST_DAY + 32, FIRST_DAY + 32)], "only the day that has changed is added up again"
    alpha.restart(is_rebuilt=True)
    assert read()[0] == expected
    steps.claim(pair, beta, "2027-01-20", "shortfall", amount="7.00")
    amounts, tasks, _ = read()
    assert (amounts["in_doubt"], tasks[1]) == ([-7.25], ("claim", "payable", "7.00"))

    # A claim sends the claimant's statement, which leaves out the two disputed minutes: it can only get worse.
    alpha.record(Cdr("disputed", at(23), 60, False))
    beta.record(Cdr("disputed", at(23), 180, True))
    assert read()[0]["in_doubt"] == [-9.25]
    steps.claim(pair, alpha, "2027-01-23", "duration")
    assert read()[0]["in_doubt"] == [-9.25]
    check_shared_reading(pair, monkeypatch)


@pytest.mark.slow
def test_difference_moves_through_the_columns_as_documented(pair, tmp_path):
    """The second example of docs/settle/books.md, "In doubt"."""
    alpha, beta, file = pair.alpha, pair.beta, Books(tmp_path)

    def read():
        steps.sync(pair)
        accounts = {"beta": alpha.service.read_money(0, 0)}
        file.add_periods(accounts["beta"][0].billed)
        (total,), _ = sum_positions(compute_balances(file.read(), TODAY), accounts)
        return columns(total)

    pair.start(deck("10.00"))
    alpha.record(Cdr("longer", at(20), 60 * 100, is_incoming=False))
    beta.record(Cdr("longer", at(20), 60 * 104, is_incoming=True))
    assert read() == {"running": [-1000], "in_doubt": [-40]}
    steps.send(pair, beta, "2027-01")
    assert read() == {"awaiting_you": [-1040]}
    claim = steps.claim(pair, alpha, "2027-01", "duration")
    assert read() == {"awaiting_you": [-1040], "in_doubt": [40]}
    steps.answer(beta, claim, "accept")
    steps.settle(pair, beta, "2027-01")
    assert read() == {"unpaid": [-1000]}


def check_shared_reading(pair, monkeypatch):
    """Check that one reading yields the account and its amounts, as computed in full, until something changes."""
    alpha = pair.alpha

    def compute_in_full():
        with open_account(alpha.client, alpha.tables, "beta") as account:
            return [account_money.account_facts(account, None)]

    assert steps.account(pair, alpha) == alpha.service.accounts.read_accounts(["beta"])[0]
    before = compute_in_full()
    with monkeypatch.context() as patch:
        patch.setattr(alpha.client, "open_state", None)
        assert alpha.service.read_money(len(pair.chain.blocks), 0) == before
    alpha.service.accounts.read_accounts(["beta"])
    height = len(pair.chain.blocks)
    pair.call("newer", at(33, 300), 60)
    alpha.service.catch_up()
    assert alpha.service.read_money(height, 0) == compute_in_full() != before


def test_days_add_up_to_the_rounded_sum_in_each_currency():
    days = [DayCharges(TODAY - ago, currency, 10_040, 60) for ago in range(10) for currency in ("EUR", "USD")]
    totals = sum_days({"beta": [AccountFacts("beta", days=days)]}, TODAY)
    for currency in ("EUR", "USD"):
        rows = [(Decimal(day.revenue), Decimal(day.cost)) for day in totals if day.currency == currency]
        assert [str(sum(column)) for column in zip(*rows, strict=True)] == ["10.04", "0.06"]


@pytest.mark.slow
def test_journal_and_columns_equal_periods_and_payments(tmp_path):
    draw, path = random.Random(1), tmp_path
    cents, paid, terms = Counter(), {}, {"beta": 30, "gamma": 20}
    Books(path).set_term("gamma", 20)
    for step in range(90):
        file, key = Books(path), (draw.choice(list(terms)), draw.choice([3, 4, 20]), draw.choice(["EUR", "USD"]))
        partner, day, currency = key
        if key not in cents:
            revenue, cost, days = draw.randrange(5000), draw.randrange(5000), (FIRST_DAY + day - 1,) * 2
            file.add_periods([BilledPeriod(partner, days, str(step), currency, 100 * revenue, 100 * cost, TODAY)] * 2)
            cents[key] = revenue - cost
        elif paid and draw.random() < 0.3:
            key, amount = paid.pop(payment_id := draw.choice(list(paid)))
            assert file.reverse(payment_id, "typo", "bob", NOW_MS) == file.reverse(payment_id, "again", "eve", NOW_MS)
            cents[key] += amount
        elif cents[key]:
            size = draw.choice([abs(cents[key]), draw.randint(1, abs(cents[key]))])
            fields = {"amount": f"{size / 100:.2f}", "currency": currency, "reference": f"=A{step}", "partner": partner}
            request = payment(f"2027-01-{day:02}", **fields)
            booked, is_new = file.record(request, "ann", NOW_MS)
            assert is_new
            assert Books(path).record(request, "ann", NOW_MS + 1) == (booked, False)
            paid[booked.id] = key, size if cents[key] > 0 else -size
            cents[key] -= paid[booked.id][1]

    expected, shown, journal = Counter(), Counter(), Counter()
    for (partner, day, currency), amount in cents.items():
        for name in ("", partner):
            expected[name, currency, "overdue" if day + terms[partner] < 34 else "unpaid", amount > 0] += amount
    for position in (each for part in sum_positions(compute_balances(file.read(), TODAY), {}) for each in part):
        for column, amounts in columns(position).items():
            for amount in amounts:
                shown[position.partner, position.currency, column, amount > 0] += 100 * amount
    assert shown == expected
    rows = journal_of(file, last=date(2027, 2, 2)) + journal_of(file, first=date(2027, 2, 3))
    for row in rows:
        key = row["partner"], int(row["period"][-2:]), row["currency"]
        journal[key] += 100 * (Decimal(row["debit"]) - Decimal(row["credit"]))
    assert journal == cents
    assert {row["reference"][:2] for row in rows if row["type"] == "payment_sent"} == {"'="}
    with ZipFile(
        io.BytesIO(render_workbook("Journal", JournalRow._fields, list_journal(file.read(), date.min, date.max)))
    ) as workbook:
        sheet = workbook.read("xl/worksheets/sheet1.xml")
    assert (sheet.count(b"<row "), sheet.count(b"<f>")) == (len(rows) + 1, 0)


@pytest.fixture
def file(tmp_path):
    file = Books(tmp_path)
    file.add_periods([BilledPeriod("beta", (FIRST_DAY, FIRST_DAY), "d", "EUR", 100_000, 0, TODAY)])
    return file


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"direction": "sent"}, "is to be received"),
        ({"period": "", "amount": "1"}, "needs a direction"),
        ({"period": "", "direction": "sent"}, "an amount is required"),
        ({"period": "2027-01-01," * 101}, "at most 100 periods"),
        ({"amount": "-1"}, "amount"),
        ({"amount": "0"}, "must be positive"),
        ({"amount": "1.0001"}, "two decimal places"),
        ({"amount": "1,000"}, "ambiguous"),
        ({"currency": "USD"}, "billed in EUR"),
        ({"period": "2027-01"}, "no agreed or closed period"),
        ({"date": date(2027, 3, 1)}, "in the future"),
        ({"date": date(2026, 2, 1)}, "the period began later"),
        ({"reference": " "}, "reference is required"),
    ],
)
def test_invalid_payment_is_refused(file, fields, message):
    with pytest.raises(ConfigError, match=message):
        file.record(payment(**fields), "ann", NOW_MS)
    assert file.read().log == ()


def test_reversed_payment_can_be_entered_again_but_not_replayed(file):
    first, _ = file.record(payment(request_id="1"), "ann", NOW_MS)
    file.reverse(first.id, "bounced", "bob", NOW_MS + DAY_MS, returned_on=date(2027, 2, 4))
    assert not file.record(payment(request_id="1"), "ann", NOW_MS)[1]
    with pytest.raises(ConfigError, match="different payment"):
        file.record(payment(request_id="1", amount="3"), "ann", NOW_MS)
    assert file.record(payment(request_id="2"), "ann", NOW_MS)[1]
    assert [(row["type"], row["recorded_by"]) for row in journal_of(file, first=date(2027, 2, 4))] == [
        ("payment_received_reversal", "bob")
    ]


def test_damaged_books_are_never_overwritten(file, tmp_path):
    (tmp_path / "books.json").write_bytes(b'{"periods": [')
    with pytest.raises(StoreError, match="damaged"):
        file.set_term("beta", 1)
    assert (tmp_path / "books.json").read_bytes() == b'{"periods": ['
