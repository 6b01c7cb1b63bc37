"""What was sent to a partner stays as it is, and what is internal stays inside."""

from datetime import date

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.billing.books.account_statement import list_for_partner, make_statement, statement_rows
from ledgerd.carrier.billing.books.payment_terms import list_due_changes, sparing_closed
from ledgerd.carrier.billing.books.positions import describe_periods
from ledgerd.carrier.billing.books.records import PaymentTerm
from ledgerd.carrier.billing.books.replay import AccountKey
from ledgerd.rating.periods import parse_period_days
from tests.ledgerd.carrier.billing.books.history import ACCOUNTS, History
from tests.ledgerd.carrier.billing.books.kit import Books, day_of


def partners_statement(books, account=("beta", "EUR"), last=date.max):
    movements = list_for_partner(books.read(), account[0], "Beta Ltd")
    return make_statement(books.read(), movements, AccountKey(*account), (0, day_of(last)))


def periods_of(books):
    return {row.period: row for row in describe_periods(books.read(), books.balances().debts)}


def test_new_terms_change_only_open_periods_and_the_closed_ones_that_are_named(tmp_path):
    books = Books(tmp_path)
    for month in ("2026-11", "2026-12", "2027-02"):
        books.close(month, 100)

    def save(*named):
        before = books.read()
        term = PaymentTerm(partner="beta", days=3, first_day=0, **books.author._asdict())
        term = sparing_closed(before, term, list(map(parse_period_days, named)))
        books.append(lambda _: [term])
        return [(row.period, row.new_due_date, row.is_changed) for row in list_due_changes(before, term, {})]

    assert [is_changed for *_, is_changed in save()] == [False] * 3
    books.close("2027-01", 100)
    assert save("2026-12") == [
        ("2026-11", "2026-12-03", False),
        ("2026-12", "2027-01-03", True),
        ("2027-02", "2027-03-03", False),
    ]
    due = {"2026-11": "2026-12-30", "2026-12": "2027-01-03", "2027-01": "2027-02-03", "2027-02": "2027-03-30"}
    assert {period: row.due_date for period, row in periods_of(books).items()} == due
    with pytest.raises(ConfigError, match="2027-03 is not a closed period"):
        save("2027-03")


def test_the_partners_statement_of_account_has_no_reason_and_no_foreign_reference(tmp_path):
    books = Books(tmp_path)
    listed = books.pay(amount="11", direction="received", reference="secret of delta")
    books.close("2027-01", 100)
    books.reverse(listed.id, "secret mistake")
    books.reverse(books.pay(amount="12", direction="received", reference="secret of gamma").id, "secret slip")
    books.reverse(books.pay("2027-01", "13", reference="TR-13").id, "secret: is broke", returned_on=books.today)
    books.reverse(books.add("fee", "14", creditor="us", reference="secret fee").id, "secret typo")
    books.add("write_off", "15", "2027-01", reference="secret: gave up")
    books.add("credit_note", "16", "2027-01", creditor="us", reference="CN-16")
    rows = list(statement_rows([partners_statement(books)]))
    assert "secret" not in str(rows)
    assert [(row[1], row[3], row[5] - row[6]) for row in rows[2:-1]] == [
        ("Credit note to Beta Ltd", "CN-16", -16),
        ("Payment received", "", -11),
        ("Reversal: Payment received", "", 11),
        ("Payment received", "TR-13", -13),
        ("Reversal: Payment received", "", 13),
        ("Adjustment", "", -15),
    ]


def test_the_partners_statement_of_account_has_the_balances_of_the_model(tmp_path):
    history = History(tmp_path, seed=2, steps=50)
    for day in {fact.day for fact in history.facts[::5]}:
        for account in ACCOUNTS:
            *_, closing = statement_rows([partners_statement(history.books, account, day)])
            assert closing[-1] == history.total(account, last=day)


def test_a_period_names_the_credit_that_has_settled_it(tmp_path):
    """A note for the period itself reduces its amount instead."""
    books = Books(tmp_path)
    books.close("2027-01", 100)
    books.pay("2027-01")
    books.add("credit_note", "14.30", "2027-01", creditor="us", reference="CN-1")
    books.close("2027-02", 50)
    books.pay("2027-02", "20")
    shown = [
        (row.amount, row.paid, [(credit.description, credit.amount) for credit in row.credits])
        for row in periods_of(books).values()
    ]
    assert shown == [("85.70", "85.70", []), ("50.00", "34.30", [("credit note CN-1", "14.30")])]


def test_a_second_payment_with_the_same_details_is_recorded_once_it_is_confirmed(tmp_path):
    books = Books(tmp_path)
    payment = {"amount": "10", "direction": "received", "reference": "TR-1"}
    first = books.pay(**payment, request_id="a")
    assert books.pay(**payment, request_id="b") == first
    second = books.pay(**payment, request_id="b", another=True)
    assert [books.pay(**payment, request_id="b", another=another) for another in (True, False)] == [second] * 2
    assert books.statement().closing_balance == "-20.00"
