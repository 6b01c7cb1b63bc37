"""Each kind of entry, with amounts that were worked out by hand."""

import shutil
from datetime import date
from decimal import Decimal
from pathlib import Path

import pytest
from msgspec.structs import replace

from ledger.errors import ConfigError
from ledgerd.base.tables.rendering import render_csv
from ledgerd.carrier.app.access.history import _book_entries
from ledgerd.carrier.assurance.detectors.credit import read_allowances
from ledgerd.carrier.billing.books.double_entry import check_account_names, list_postings, render_hledger
from ledgerd.carrier.billing.books.journal import JournalRow, list_journal
from ledgerd.carrier.billing.books.monthly_fees import end_fee
from ledgerd.carrier.billing.books.positions import describe_payment, list_on_account
from ledgerd.carrier.billing.books.records import AccountNames
from ledgerd.carrier.billing.books.views import OnAccount
from ledgerd.carrier.upgrades.from_1_3.json_books import convert_books
from tests.ledgerd.carrier.billing.books.kit import Books

RELEASED = Path(__file__).with_name("release_1_2_0")


@pytest.fixture
def books(tmp_path):
    return Books(tmp_path)


def test_overpayment_stays_on_account_until_it_is_written_off(books):
    books.close("2027-01", 10)
    payment = books.pay("2027-01", "10.02")
    shown = describe_payment(books.read(), payment)
    assert (shown.direction, shown.amount, shown.on_account) == ("received", "10.02", "0.02")
    assert list_on_account(books.balances()) == [OnAccount("beta", "EUR", "payable", "0.02")]
    assert (books.outstanding(), books.column("overdue"), books.column("unpaid")) == ({}, 0, Decimal("-0.02"))
    books.add("write_off")
    assert (books.balances().on_account, books.column("balance")) == ({}, 0)


def test_prepayment_settles_later_periods_in_the_order_of_their_closings(books):
    books.pay(amount="30", direction="received")
    books.pay(amount="5", direction="sent")
    books.close("2027-03", 20)
    books.close("2027-02", cost=4)
    books.close("2027-01", 10)
    assert books.outstanding() == {"2027-02": "-4.00", "2027-01": "5.00"}
    books.add("bank_charge", period="2027-01")
    assert books.outstanding() == {"2027-02": "-4.00"}


@pytest.mark.parametrize(("amount", "left"), [("", {}), ("7", {"2027-03": "19.00"}), ("27", {"2026-12": "6.00"})])
def test_one_payment_offsets_and_settles_several_periods(books, amount, left):
    for period, revenue, cost in (("2026-12", 7, 0), ("2027-01", 10, 0), ("2027-02", 0, 4), ("2027-03", 20, 0)):
        books.close(period, revenue, cost)
    before, payment = books.outstanding(), books.pay("2027-03, 2027-01,2027-02", amount)
    assert books.outstanding() == {"2026-12": "7.00"} | left
    books.reverse(payment.id)
    shown = describe_payment(books.read(), payment)
    assert (shown.reversed_by, shown.reversed_on, shown.reversal_reason) == ("ann", "2027-04-10", "mistake")
    assert books.outstanding() == before


def test_credit_for_a_paid_period_reduces_the_next(books):
    books.close("2027-01", 10)
    books.close("2027-02", 10)
    books.pay("2027-01")
    books.add("credit_note", "3", "2027-01", creditor="us")
    books.add("credit_note", "1", creditor="us")
    books.add("fee", "2", creditor="us")
    assert books.outstanding() == {"2027-02": "6.00", "2027-04-10": "2.00"}


def test_held_amount_is_credited_or_released(books):
    def state():
        return -books.column("balance"), -books.column("in_doubt")

    books.close("2027-01-H1", cost=600)
    books.close("2027-01-H2", cost=390)
    for day, amount in (("2026-12-31", "1"), ("2027-01-01", "10"), ("2027-02-01", "1")):
        books.add("fee", amount, day, creditor="partner")
    books.pay(amount="2", direction="sent")
    invoice = books.add("invoice", "1040", "2027-01", hold_back="difference", reference="INV")
    assert books.add("invoice", "1040", "2027-01", hold_back="difference", reference="INV") == invoice
    assert state() == (1000, 40)
    with pytest.raises(ConfigError, match="already been accepted"):
        books.add("invoice", "1040", "2027-01", reference="INV")
    for unclear in ("", "2027-01-H1"):
        with pytest.raises(ConfigError, match="held back for 2027-01"):
            books.add("credit_note", "30", unclear, creditor="partner")
    credit = books.add("credit_note", "30", "2027-01", creditor="partner")
    assert state() == (1000, 10)
    release = books.add("release", period="2027-01")
    assert state() == (1010, 0)
    books.reverse(release.id)
    larger = books.add("credit_note", "15", "2027-01", creditor="partner")
    assert state() == (995, 0)
    with pytest.raises(ConfigError, match="refers to this invoice"):
        books.reverse(invoice.id)
    for entry in (larger, credit, invoice):
        books.reverse(entry.id)
    books.reverse(books.add("invoice", "1040", "2027-01", hold_back="1040").id)
    books.reverse(books.add("invoice", "900", "2027-01").id)
    books.add("invoice", "1040", "2027-01", reference="INV")
    assert state() == (1040, 0)


def test_monthly_fee_is_booked_once_for_each_month_that_has_ended(books):
    fee = books.add_monthly_fee("25", "2027-01")
    for books.today, months in ((date(2027, 3, 31), 2), (date(2027, 4, 1), 3), (date(2027, 4, 2), 3)):
        books.add_monthly_fee("25", "2027-01")
        books.book_fees()
        assert books.column("balance") == 25 * months
    books.reverse(f"{fee.id}-2027-01")
    books.add("fee", "1", creditor="us")
    for _ in range(2):
        books.append(lambda contents: end_fee(contents, fee, "2027-02", books.author))
    books.today = date(2027, 8, 1)
    books.book_fees()
    assert books.outstanding() == {"2027-02": "25.00", "2027-04-02": "1.00"}
    with pytest.raises(ConfigError, match="already ends earlier"):
        end_fee(books.read(), fee, "2027-03", books.author)
    for month, message in (("2017-01", "within two years"), ("2027-01-01", "invalid month")):
        with pytest.raises(ConfigError, match=message):
            books.add_monthly_fee("25", month)


@pytest.mark.parametrize(
    ("arguments", "fields", "message"),
    [
        (("fee", "1"), {}, "a creditor is required"),
        (("fee",), {"creditor": "us"}, "an amount is required"),
        (("fee", "1"), {"creditor": "us", "currency": "USD"}, "billed in EUR"),
        (("fee", "1"), {"creditor": "us", "hold_back": "1"}, "only a part of an invoice"),
        (("fee", "1"), {"creditor": "us", "date": date(27, 1, 1)}, "before 2000"),
        (("fee", "1", "9999-12"), {"creditor": "us"}, "began later"),
        (("fee", "1", "0027-01"), {"creditor": "us"}, "before 2000"),
        (("opening_balance", "1"), {"creditor": "us"}, "already has an opening balance"),
        (("write_off", "10.01", "2027-01"), {}, "only 10.00 EUR is outstanding"),
        (("write_off", "", "2027-02"), {}, "nothing is outstanding"),
        (("write_off",), {}, "nothing is on account"),
        (("write_off",), {"creditor": "us"}, "does not apply"),
        (("invoice", "1"), {}, "a period is required"),
        (("invoice", "1", "2027-01-H1"), {}, "closed periods"),
        (("invoice", "1", "2027-01-H2"), {}, "closed periods"),
        (("invoice", "1", "2027-03-01..2027-03-16"), {}, "closed periods"),
        (("invoice", "1.230", "2027-01"), {}, "ambiguous"),
        (("invoice", "1", "2027-02-01"), {}, "closed periods"),
        (("invoice", "1", "2027-01"), {"hold_back": "2"}, "exceeds the amount"),
        (("release", "", "2027-01"), {}, "nothing is held back"),
    ],
)
def test_invalid_entry_is_refused(books, arguments, fields, message):
    books.close("2027-01", cost=10)
    books.close("2027-03-H1", cost=10)
    opening = books.add("opening_balance", "5", creditor="us")
    with pytest.raises(ConfigError, match=message):
        books.add(*arguments, **fields)
    assert books.read().log == (opening,)


def test_accounts_are_renamed_for_all_partners_or_one(books):
    for partner, names in (
        ("beta", {"partner": "10001", "cost": "1"}),
        ("", {"partner": "D {partner}", "revenue": "4400", "cost": "5900"}),
        ("beta", {"cost": ""}),
    ):
        check_account_names(names)
        record = AccountNames(partner=partner, names=names, actor="ann", time_ms=1)
        books.append(lambda _, record=record: [record])
    books.close("2027-01", cost=2)
    books.close("2027-01", 3, partner="gamma")
    lines = render_hledger(list_postings(books.read(), date.min, date.max)).decode().splitlines()
    assert sum(line.startswith("2027-01-31 ") for line in lines) == 2
    postings = [" ".join(line.split()) for line in lines if line.startswith(" ")]
    assert postings == ["10001 -2.00 EUR", "5900 2.00 EUR", "D gamma 3.00 EUR", "4400 -3.00 EUR"]
    for name in ("a  5 EUR", "(virtual)", "a;b", "=A1", "{other}"):
        with pytest.raises(ConfigError, match="invalid account name"):
            check_account_names({"bank": name})


def test_books_of_release_1_2_0_keep_their_journal(books, tmp_path):
    def journal():
        rows = list_journal(Books(tmp_path).read(), date.min, date(2027, 3, 1))
        return render_csv(JournalRow._fields, rows).decode().splitlines()

    shutil.copy(RELEASED / "books.json", tmp_path)
    convert_books(tmp_path)
    header, *lines = (RELEASED / "journal.csv").read_text().splitlines()
    expected = [f"{header},statement", *(f"{line}," for line in lines)]
    assert journal() == expected
    assert (books.column("balance"), books.column("balance", "gamma", "JPY")) == (55, Decimal("-10.83"))
    replayed = books.pay("2027-01", "30", date=date(2027, 2, 5), reference="TR-1", request_id="r1")
    assert books.read().reversals[replayed.id].actor == "bob"

    books.currencies = ("JPY",)
    first, again = (books.pay("2027-01", "0.50", partner="gamma", reference="TR-4") for _ in range(2))
    assert first == again
    books.add("write_off", "0.33", "2027-01", partner="gamma")
    with pytest.raises(ConfigError, match="no decimal places"):
        books.pay("2027-01", "0.50", partner="gamma")
    assert books.statement("gamma", "JPY").closing_balance == "-10"
    assert journal() == expected


def test_only_an_identical_entry_or_payment_is_a_repeat(books):
    books.currencies = ("CLF",)
    for _ in range(2):
        for kind, amount in (("fee", "100"), ("fee", "20"), ("debit_note", "100")):
            books.add(kind, amount, creditor="us", reference="R")
        for direction, amount in (("received", "0.0001"), ("sent", "0.0001"), ("received", "3")):
            books.pay(amount=amount, direction=direction, reference="R")
        assert (len(books.read().log), books.statement(currency="CLF").closing_balance) == (6, "217.0000")
    assert books.read().currencies("beta") == {"CLF"}


def test_entries_are_dated_from_the_start_of_their_period_until_tomorrow(books):
    books.close("2027-01", 10)
    for day in (date(2027, 1, 1), date(2027, 4, 11)):
        books.add("fee", "3", "2027-01", creditor="us", date=day)
        books.pay("2027-01", "1", date=day)
    with pytest.raises(ConfigError, match="in the future"):
        books.pay("2027-01", date=date(2027, 4, 12))
    assert books.outstanding() == {"2027-01": "14.00"}


def test_an_invoice_below_our_calls_and_fees_leaves_nothing_to_hold_back(books):
    books.close("2027-01", cost=100)
    books.add("fee", "5", "2027-01", creditor="partner")
    for _ in range(2):
        books.add("invoice", "102", "2027-01", hold_back="difference", reference="INV")
    assert (books.column("balance"), books.column("in_doubt")) == (-102, 0)


def test_our_own_credit_note_does_not_cancel_what_we_hold_back(books):
    books.close("2027-01", 50, 100)
    books.add("invoice", "110", "2027-01", hold_back="10")
    books.add("credit_note", "4", "2027-01", creditor="us")
    books.add("credit_note", "1", "2027-01", creditor="partner")
    assert (books.column("balance"), books.column("in_doubt")) == (-54, -9)
    assert [line.description for line in books.statement().lines] == [
        "Calls charged to beta",
        "Calls charged by beta",
        "Adjustment to the invoice total of 110.00, less 10.00 held back",
        "Credit note to beta",
        "Credit note from beta for 1.00, of which 1.00 was held back",
    ]


def test_a_period_that_was_agreed_twice_counts_once(books):
    books.close("2027-01", 10)
    books.add_periods([replace(books.read().periods[0], digest="earlier", superseded_day=1)])
    assert books.outstanding() == {"2027-01": "10.00"}


def test_an_ended_fee_books_no_further_month(books):
    fee = books.add_monthly_fee("25", "2027-01")
    books.book_fees()
    books.append(lambda contents: end_fee(contents, fee, "2027-01", books.author))
    books.today = date(2027, 8, 1)
    books.book_fees()
    assert books.outstanding() == {"2027-01": "25.00"}


def test_changing_fees_cannot_alter_an_accepted_invoice(books):
    books.close("2027-02", cost=100)
    fee = books.add_monthly_fee("25", "2027-01", creditor="partner")
    books.book_fees()
    invoice = books.add("invoice", "130", "2027-02")
    with pytest.raises(ConfigError, match="has replaced this fee"):
        books.reverse(f"{fee.id}-2027-02")
    with pytest.raises(ConfigError, match="has replaced this fee"):
        end_fee(books.read(), fee, "2027-01", books.author)
    for month in ("2027-01", "2027-02"):
        with pytest.raises(ConfigError, match="already been accepted"):
            books.add_monthly_fee("5", month, creditor="partner")
    books.add_monthly_fee("5", "2027-03", creditor="partner")
    books.book_fees()
    books.reverse(f"{fee.id}-2027-01")
    books.reverse(books.add("fee", "7", "2027-02", creditor="partner").id)
    assert books.outstanding() == {"2027-02": "-130.00", "2027-03": "-30.00"}
    books.reverse(invoice.id)
    books.reverse(f"{fee.id}-2027-02")
    assert books.outstanding()["2027-02"] == "-100.00"


def test_activity_shows_an_entry_in_words_with_its_currencys_decimals(books):
    books.currencies = ("JPY",)
    books.add("credit_note", "330", creditor="us", reference="CN-1")
    assert [each.text for each in _book_entries(books.read())] == ["Recorded the credit note of 330 JPY (CN-1)"]


def test_a_prepaid_partner_is_watched_until_it_only_pays_what_it_owes(books):
    def top_ups():
        return [allowance.top_up // 10_000 for allowance in read_allowances(books.read(), 0).values()]

    books.close("2026-12", 10)
    books.pay(amount="10", direction="received", date=date(2027, 1, 5))
    assert top_ups() == []
    books.pay(amount="30", direction="received", date=date(2027, 1, 6))
    books.close("2027-01", 45)
    assert top_ups() == [30]
    books.pay("2027-01", date=date(2027, 2, 5))
    assert top_ups() == []
