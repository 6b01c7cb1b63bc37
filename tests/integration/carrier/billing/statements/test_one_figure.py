"""The PDF, the workbook and the books have the same amounts as a model, before and after later changes."""

import io
import math
import re
from collections import Counter
from datetime import timedelta
from decimal import Decimal
from zipfile import ZipFile

import pytest
from python_calamine import CalamineWorkbook

from ledgerd.carrier.backoffice.payments import money_routes
from tests.integration.carrier.billing.statements.kit import get
from tests.integration.legs.kit import (
    ADDRESSES,
    CENTS_A_MINUTE,
    DAY,
    MIDNIGHT_S,
    Carrier,
    amounts_of,
    deck,
    make_calls,
    upload,
)
from tests.integration.service.test_own_records import check
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError
from tests.ledgerd.carrier.billing.statements.files.test_balance_pdf import text_of

NEXT_DAY = DAY + timedelta(1)


def owed_by(partner, payments):
    return sum(Decimal(each["amount"]) * (1 if each["pays"] == partner else -1) for each in payments)


class Bookkeeper(Carrier):
    def close(self, day):
        self.wait_until_idle()
        assert self.request("POST", "/v1/books/closing", {"last_day": str(day)})["problems"] == []

    def send_statement(self, partner, day):
        body = {"partner": partner, "period": str(day), "step": "send"}
        self.request("POST", f"/chains/{partner}-own/v1/settlement/balances", body)

    def enter(self, kind, partner, amount, reference, day=DAY, **more):
        entry = {"kind": kind, "partner": partner, "amount": str(amount), "reference": reference}
        return self.request("POST", "/v1/books/entries", entry | {"period": str(day), "date": str(day), **more})

    def balance(self, partner):
        (account,) = self.request("GET", f"/v1/books/accounts/{partner}")["currencies"]
        return Decimal(account["closing_balance"])

    def due_dates(self, partner):
        periods = self.request("GET", f"/v1/payments?partner={partner}")["periods"]
        return {each["period"]: (each["amount"], each["due_date"]) for each in periods}

    def listed_totals(self, partner):
        """Return what the partner owes for each period. The account and the overview must agree."""
        (account,) = self.request("GET", f"/chains/{partner}-own/v1/settlement/accounts")["accounts"]
        totals = {row["period"]: row["total"] or row["payments"] for row in account["periods"]}
        (shown,) = self.request("GET", "/v1/overview")["chains"][f"{partner}-own"]["accounts"]
        assert shown["periods"] == account["periods"]
        return {period: owed_by(partner, payments) for period, payments in totals.items()}

    def task_total(self, partner):
        tasks = self.request("GET", "/v1/overview")["money"]["tasks"]
        (task,) = (each for each in tasks if (each["kind"], each["partner"]) == ("prepare", partner))
        total = task["total"] or task
        return Decimal(total["amount"]) * (1 if total["direction"] == "receivable" else -1)

    def closed_calls(self, partner, day):
        """Return the amount, the destinations' total and the adjustments on the Calls page of a closed period."""
        page = self.request("GET", f"/chains/{partner}-own/v1/settlement?partner={partner}&period={day}&closed=true")
        (closed,) = (each for each in page["closed"] if each["is_in_period"])
        (balance,) = closed["balances"]
        adjustments = [(each["billed_in"], Decimal(each["owed_to_us"])) for each in closed["adjustments"]]
        return Decimal(balance["owed_to_us"]), sum(Decimal(line["amount"]) for line in closed["lines"]), adjustments

    def download(self, partner, path):
        return get(self, f"/{path}", partner=partner)

    def pdf(self, partner, day, query=""):
        return text_of(self.download(partner, f"statements/{partner}/{day}/pdf{query}")).splitlines()

    def sheets(self, partner, day, query=""):
        file = io.BytesIO(self.download(partner, f"workbook?partner={partner}&period={day}{query}"))
        workbook = CalamineWorkbook.from_filelike(file)
        return {
            name: workbook.get_sheet_by_name(name, load_merged_cells=False).to_python()[1:]
            for name in workbook.sheet_names
        }


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Bookkeeper) as carrier:
        carrier.add_partners()
        yield carrier


def media(call):
    """Return the relay's figures. Every tenth call loses a fifth of its packets."""
    packets, loss = 50 * call.talk_s, 20 * (call.serial % 10 == 0)
    figures = {"codec": "PCMA/8000", "packets": packets, "octets": 160 * packets, "loss_avg": loss, "jitter_avg": 5}
    figures |= {"mos_samples": 5, "mos_avg": 4.3 - loss / 10, "rtt_avg": 60_000}
    return {f"{name}_{side}": str(value) for name, value in figures.items() for side in "ab"}


def rows_by_rate(calls):
    """Return the lines that the customer's PDF must have for its destinations."""
    counts, seconds, cents = Counter(), Counter(), Counter()
    for call in calls:
        prefix = "447" if "+447" in call.called else "44"
        counts[prefix] += 1
        seconds[prefix] += call.talk_s
        cents[prefix] += CENTS_A_MINUTE["beta"][prefix] * math.ceil(call.talk_s / 60)
    rates = {prefix: rate / 100 for prefix, rate in CENTS_A_MINUTE["beta"].items()}
    billed = {prefix: cents[prefix] / CENTS_A_MINUTE["beta"][prefix] for prefix in cents}
    # The deck names no destinations.
    names = {"44": "442", "447": "447"}
    minutes = {prefix: Decimal(total) / 60 for prefix, total in seconds.items()}
    return {
        f"{names[key]} {counts[key]} {minutes[key]:.1f} {billed[key]:.2f} {rates[key]} {cents[key] / 100:.2f}"
        for key in counts
    }


def test_documents_and_books_agree_through_fees_late_calls_and_a_backdated_deck(alpha):
    calls = make_calls(120)
    on_time, late, next_calls = calls[:80], calls[80:96], calls[96:]
    cheaper = CENTS_A_MINUTE | {"gamma": {"44": 2, "447": 12}}
    first = amounts_of(on_time)
    alpha.post_cdrs(call.cdr() | media(call) for call in on_time + next_calls)
    alpha.wait_until_idle()
    alpha.enter("fee", "beta", 150, "Trunk =1+1 回線", creditor="us")
    alpha.enter("credit_note", "beta", 5, "Outage", creditor="us")
    mistake = alpha.enter("debit_note", "beta", 77, "Typing error", creditor="us")
    alpha.request("POST", f"/v1/books/entries/{mistake['id']}/reversal", {"reason": "internal remark"})
    total = first["beta"] + 150 - 5
    assert f"Total {total}" in alpha.pdf("beta", DAY)
    assert alpha.sheets("beta", DAY)["Balance"][-1][3] == float(total)
    next_amounts = amounts_of(next_calls)
    assert alpha.listed_totals("beta") == {str(DAY): total, str(NEXT_DAY): next_amounts["beta"]}
    assert alpha.task_total("beta") == total + next_amounts["beta"]
    preview = alpha.request("POST", "/v1/books/closing", {"last_day": str(DAY), "partner": "beta", "is_preview": True})
    assert [Decimal(each["amount"]) for period in preview["periods"] for each in period["total"]] == [total]
    alpha.close(DAY)

    # Before the service has copied the period to its books, and afterwards.
    pdf, sheets = alpha.pdf("beta", DAY), alpha.sheets("beta", DAY)
    assert alpha.balance("beta") == total
    assert alpha.pdf("beta", DAY) == pdf
    assert {"Interconnect statement beta-0001", f"Total {total}", f"{DAY} Balance {total}"} <= set(pdf)
    assert rows_by_rate(on_time) <= set(pdf)
    assert f"due by {DAY + timedelta(30)}, with the reference beta-0001" in " ".join(pdf)
    assert re.search(r"4\.\d\d on average over 80 calls, with 8 rated poor \(below 3.6\)", " ".join(pdf))
    assert not re.search("Typing error|internal remark|explorer|gamma", " ".join(pdf))
    assert [row[7] for row in sheets["Amount to pay"]] == [float(first["beta"]), 150, -5, float(total)]

    invoiced = amounts_of(on_time + late, cheaper)["gamma"]
    alpha.enter("invoice", "gamma", invoiced, "I-1")
    payment = {"partner": "beta", "period": str(DAY), "date": str(NEXT_DAY), "reference": "Bank 1", "amount": "100"}
    alpha.request("POST", "/v1/payments", payment)
    alpha.deliver(late, "live")
    rates = {"first_day": str(DAY), "their_prices": deck(cheaper["gamma"]), "mode": "replace", "is_confirmed": True}
    alpha.request("POST", "/v1/partners/gamma/rates", rates)
    alpha.advance(90)
    alpha.wait_until_idle()
    (position,) = (each for each in alpha.request("GET", "/v1/money")["partners"] if each["partner"] == "gamma")
    owed = (
        Decimal(position[part]["payable"]) - Decimal(position[part]["receivable"]) for part in ("balance", "running")
    )
    assert sum(owed) == amounts_of(calls, cheaper)["gamma"]
    totals = {
        "beta": {str(DAY): total, str(NEXT_DAY): amounts_of(late + next_calls)["beta"]},
        "gamma": {str(DAY): -first["gamma"], str(NEXT_DAY): -amounts_of(next_calls, cheaper)["gamma"]},
    }
    for partner, expected in totals.items():
        assert (alpha.listed_totals(partner), alpha.task_total(partner)) == (expected, expected[str(NEXT_DAY)])
    assert alpha.closed_calls("beta", DAY) == (first["beta"], first["beta"], [("", amounts_of(late)["beta"])])
    alpha.close(NEXT_DAY)
    assert {partner: alpha.listed_totals(partner) for partner in totals} == totals
    owed, listed, adjustments = alpha.closed_calls("gamma", DAY)
    assert (owed, listed) == (-first["gamma"], first["gamma"])
    changes = -amounts_of(late, cheaper)["gamma"], first["gamma"] - amounts_of(on_time, cheaper)["gamma"]
    assert adjustments == [(str(NEXT_DAY), amount) for amount in changes]

    assert (alpha.pdf("beta", DAY), alpha.sheets("beta", DAY)) == (pdf, sheets)
    assert [row[3] for row in sheets["Balance"]] == [float(first["beta"]), 0, 150 - 5, float(total)]
    assert sum(Decimal(str(row[7])) for row in sheets["Statement"]) == first["beta"]
    second, balance = amounts_of(late + next_calls)["beta"], amounts_of(calls)["beta"] + 150 - 5 - 100
    account = [f"Balance brought forward {total}", "Payment received: Bank 1 -100.00", f"This statement {second}"]
    assert {f"{NEXT_DAY} {row}" for row in (*account, f"Balance {balance}")} <= set(alpha.pdf("beta", NEXT_DAY))
    assert alpha.balance("beta") == balance
    assert f"Total {amounts_of(next_calls, cheaper)['gamma']:.2f}" in alpha.pdf("gamma", NEXT_DAY)
    assert alpha.balance("gamma") == -amounts_of(calls, cheaper)["gamma"]


def test_entries_after_a_closing_leave_its_statement_unchanged_and_are_on_the_next(alpha, monkeypatch):
    calls = make_calls(12)
    alpha.deliver(calls[:6], "live")
    fee = alpha.enter("fee", "beta", 150, "Rental", creditor="us")
    alpha.close(DAY)
    first, pdf, sheets = amounts_of(calls[:6])["beta"] + 150, alpha.pdf("beta", DAY), alpha.sheets("beta", DAY)

    # The clock has been set back.
    with monkeypatch.context() as patch:
        patch.setattr(money_routes, "now_ms", lambda: 1000 * int(MIDNIGHT_S + 2 * 86_400))
        alpha.enter("credit_note", "beta", 5, "Outage", creditor="us")
    alpha.enter("debit_note", "beta", 200, "Porting", creditor="us")
    alpha.request("POST", f"/v1/books/entries/{fee['id']}/reversal", {"reason": "internal remark"})
    payment = {"partner": "beta", "period": str(DAY), "date": str(DAY), "reference": "Bank 1", "amount": "1"}
    alpha.request("POST", "/v1/payments", payment)
    alpha.deliver(calls[6:], "live")
    draft = alpha.pdf("beta", NEXT_DAY)
    assert alpha.listed_totals("beta") == {str(DAY): first}
    alpha.send_statement("beta", NEXT_DAY)

    assert (alpha.pdf("beta", DAY), alpha.sheets("beta", DAY)) == (pdf, sheets)
    second = amounts_of(calls[6:])["beta"] + 200
    assert alpha.listed_totals("beta") == {str(DAY): first, str(NEXT_DAY): second}
    balance = first + second - 5 - 150 - 1
    account = {
        f"{NEXT_DAY} Balance brought forward {first}",
        f"{DAY} Credit note to beta: Outage -5.00",
        f"Debit note to beta: Porting, for {DAY} alpha 200.00",
        f"{DAY} Cancelled: Fee to beta: Rental -150.00",
        f"Total {second:.2f}",
        f"{DAY} Payment received: Bank 1 -1.00",
        f"{NEXT_DAY} This statement {second:.2f}",
        f"{NEXT_DAY} Balance {balance:.2f}",
    }
    assert account <= set(draft) & set(alpha.pdf("beta", NEXT_DAY))
    assert alpha.balance("beta") == balance

    # A period without calls is closed for a late fee, and bills nothing a second time.
    alpha.enter("fee", "beta", 7, "Test call", creditor="us")
    alpha.close(last_day := NEXT_DAY + timedelta(1))
    assert {"Total 7.00", f"{last_day} Balance {balance + 7:.2f}"} <= set(alpha.pdf("beta", last_day))
    assert alpha.due_dates("beta")[str(last_day)] == ("7.00", str(last_day + timedelta(30)))


@pytest.mark.parametrize("credit", [1, 50])
def test_the_payments_page_follows_the_statements_through_a_late_fee_and_credit_note(alpha, credit):
    def rows():
        periods = alpha.request("GET", "/v1/payments?partner=beta")["periods"]
        return {(row["period"], Decimal(row["amount"]), Decimal(row["outstanding"]), row["state"]) for row in periods}

    calls = make_calls(120)
    first, second = amounts_of(calls[:96])["beta"], amounts_of(calls[96:])["beta"] + 100
    alpha.request("POST", "/v1/payment-terms/beta", {"days": 0})
    alpha.deliver(calls, "live")
    alpha.close(DAY)
    alpha.enter("fee", "beta", 100, "Porting", creditor="us")
    assert rows() == {(str(DAY), first, first, "overdue")}
    (position,) = (row for row in alpha.request("GET", "/v1/money")["partners"] if row["partner"] == "beta")
    assert Decimal(position["overdue"]["receivable"]) == first
    payment = {"partner": "beta", "period": str(DAY), "date": str(NEXT_DAY), "reference": "Bank", "amount": str(first)}
    alpha.request("POST", "/v1/payments", payment)
    assert rows() == {(str(DAY), first, 0, "paid")}
    alpha.enter("credit_note", "beta", credit, "Outage", creditor="us")
    alpha.close(NEXT_DAY)
    assert rows() == {
        (str(DAY), max(first - credit, 0), 0, "paid"),
        (str(NEXT_DAY), second, second - credit, "overdue"),
    }
    pdf = alpha.pdf("beta", NEXT_DAY)
    assert f"Total {second:.2f}" in pdf
    assert f"beta pays alpha {second - credit:.2f} EUR Payment is due by" in " ".join(pdf)
    assert {f"Less credit on the account -{credit}.00", f"Amount to pay {second - credit:.2f}"} <= set(pdf)
    (signature,) = alpha.sheets("beta", NEXT_DAY)["Signatures"]
    assert f"beta pays alpha {second - 100:.2f} EUR for calls, before fees and credit" in signature
    review = alpha.request("GET", f"/chains/beta-own/v1/settlement/statements/beta/{NEXT_DAY}")
    assert sum(Decimal(line["amount"]) for line in review["lines"] + review["entry_lines"]) == second

    alpha.request("PUT", "/v1/contacts/alpha", {"postal_address": "Alpha Carrier GmbH"})
    with ZipFile(io.BytesIO(alpha.download("beta", f"statements/beta/{NEXT_DAY}/proof"))) as archive:
        assert "Alpha Carrier GmbH" in text_of(archive.read("statement.pdf"))


def test_a_payment_without_an_amount_settles_a_period_without_its_late_fee(alpha):
    calls = make_calls(4)
    total = amounts_of(calls)["beta"]
    alpha.deliver(calls, "live")
    alpha.close(DAY)
    alpha.enter("fee", "beta", 4, "Porting", creditor="us")
    listed = alpha.request("GET", "/v1/payments?partner=beta")
    assert [Decimal(row["outstanding"]) for row in listed["periods"]] == [total]
    assert [(row["period"], row["amount"]) for row in listed["unstated"]] == [(str(DAY), "4.00")]

    payment = {"partner": "beta", "period": str(DAY), "date": str(NEXT_DAY), "reference": "Bank"}
    assert Decimal(alpha.request("POST", "/v1/payments", payment)["payment"]["amount"]) == total
    (row,) = alpha.request("GET", "/v1/payments?partner=beta")["periods"]
    assert (row["outstanding"], row["state"]) == ("0.00", "paid")


def test_a_weekly_statement_has_the_due_date_of_its_monthly_fee_and_deducts_a_prepayment(alpha):
    month_end = (DAY - timedelta(14)).replace(day=1) - timedelta(1)
    if month_end.weekday() == 6:
        month_end = month_end.replace(day=1) - timedelta(1)
    sunday = month_end + timedelta(6 - month_end.weekday())
    week, month = f"{sunday:%G-W%V}", f"{month_end:%Y-%m}"
    terms = {"first_day": f"{month}-01", "cycle": "week"}
    for partner, prepaid in (("delta", "200"), ("epsilon", "100")):
        alpha.request("POST", "/v1/partners", {"partner": partner, "prices": deck({"44": 1}), "terms": terms})
        alpha.wait_until_idle()
        alpha.request("GET", "/v1/money")
        alpha.request("POST", f"/v1/payment-terms/{partner}", {"days": 10})
        fee = {"partner": partner, "amount": "150", "reference": "Rental", "creditor": "us", "first_month": month}
        alpha.request("POST", "/v1/books/monthly-fees", fee)
        payment = {"partner": partner, "date": str(month_end), "reference": "Top-up", "direction": "received"}
        alpha.request("POST", "/v1/payments", payment | {"amount": prepaid})
    alpha.close(sunday)
    due = sunday + timedelta(10)
    assert alpha.due_dates("epsilon")[week] == ("150.00", str(due))
    assert month not in alpha.due_dates("epsilon")
    assert f"alpha 50.00 EUR Payment is due by {due}" in " ".join(alpha.pdf("epsilon", week))
    assert "No payment is due" in " ".join(alpha.pdf("delta", week))


def test_a_statement_names_the_partner_even_if_its_address_does_not(alpha):
    alpha.request("POST", "/v1/partners/beta/settings", {"title": "Müller Telekom"})
    alpha.wait_until_idle()
    alpha.enter("fee", "beta", 150, "Port", creditor="us", currency="EUR")
    alpha.close(DAY)
    assert "Müller Telekom" not in alpha.pdf("beta", DAY), "the name is repeated as the address"
    lines = text_of(alpha.download("beta", f"statements/beta/{DAY}/pdf?theirs=1+High+Street")).splitlines()
    expected = {"From alpha To Müller Telekom", "1 High Street", "Müller Telekom pays alpha", "Total 150.00"}
    assert expected | {"Account of Müller Telekom"} <= set(lines)
    sheets = alpha.sheets("beta", DAY)
    assert {row[0] for name in ("Amount to pay", "Signatures", "Balance") for row in sheets[name]} == {"Müller Telekom"}
    assert {row[-1] for row in sheets["Amount to pay"]} == {"beta-0001"}


def test_a_closed_statement_keeps_its_names_addresses_and_quality(alpha):
    def rename(own, title, street):
        alpha.request("POST", "/v1/partners/beta/settings", {"title": title})
        alpha.request("PUT", "/v1/contacts/alpha", {"postal_address": f"{own}\nIBAN of {own}"})
        alpha.request("PUT", "/v1/contacts/beta", {"postal_address": f"{title}\n{street}"})

    calls = make_calls(12)
    alpha.request("POST", "/v1/energy/country", {"country": "DE"})
    rename("Nord GmbH", "Müller AG", "1 High Street")
    alpha.post_cdrs(call.cdr() | media(call) for call in calls[:6])
    alpha.wait_until_idle()
    alpha.enter("fee", "beta", 150, "Port to beta", creditor="us")
    alpha.close(DAY)
    file, lines = alpha.download("beta", f"statements/beta/{DAY}/pdf"), alpha.pdf("beta", DAY)
    text = " ".join(lines)
    assert {"From Nord GmbH To Müller AG", "IBAN of Nord GmbH 1 High Street"} <= set(lines)
    assert "Fee to Müller AG: Port to beta Nord GmbH 150.00" in lines
    assert not re.search("alpha|beta", re.sub("beta-0001|Port to beta", "", text))
    assert re.search(r"Voice quality .* over 6 calls.* g CO2e for 6 calls", text)

    rename("Süd GmbH", "Meier AG", "2 Low Street")
    alpha.post_cdrs(call.cdr() | media(call) for call in calls[6:])
    alpha.wait_until_idle()
    assert alpha.download("beta", f"statements/beta/{DAY}/pdf") == file
    assert {"From Süd GmbH To Meier AG", "IBAN of Süd GmbH 2 Low Street"} <= set(alpha.pdf("beta", NEXT_DAY))


def test_a_period_with_only_a_fee_gets_a_statement(alpha, tmp_path):
    alpha.wait_until_idle()
    alpha.enter("fee", "beta", 150, "Trunk rental", creditor="us")
    alpha.enter("fee", "gamma", 20, "Their rental", creditor="partner")
    assert alpha.listed_totals("beta") == {str(DAY): 150}
    alpha.close(NEXT_DAY)
    accounts = [
        alpha.request("GET", f"/chains/{name}-own/v1/settlement/accounts")["accounts"] for name in ("beta", "gamma")
    ]
    closed = [[(row["period"], row["state"]) for row in account["periods"]] for (account,) in accounts]
    assert closed == [[(str(DAY), "agreed")], []]
    assert {"Interconnect statement beta-0001", "Total 150.00"} <= set(alpha.pdf("beta", DAY))
    alpha.command("statement", "export", "beta", DAY, file := tmp_path / "statement.zip")
    assert check(file).exit_code == 0
    alpha.deliver(late := make_calls(3), "live")
    alpha.close(NEXT_DAY)
    assert alpha.balance("beta") == 150 + amounts_of(late)["beta"]


def test_restored_books_get_back_the_fees_of_closed_statements_and_bill_later_ones(alpha):
    month = f"{DAY.replace(day=1) - timedelta(1):%Y-%m}"
    rental = {"partner": "beta", "amount": "40", "reference": "Rental", "creditor": "us", "first_month": month}
    alpha.wait_until_idle()
    files = {path: path.read_bytes() for name in ("books.log", "books.head") for path in [alpha.carrier.path / name]}
    alpha.request("POST", "/v1/books/monthly-fees", rental)
    alpha.enter("fee", "beta", 150, "Set-up", creditor="us")
    alpha.enter("fee", "beta", 9, "Test call", creditor="us")
    alpha.close(DAY)
    pdf, balance = alpha.pdf("beta", DAY), alpha.balance("beta")
    alpha.stop()
    for path, data in files.items():
        path.write_bytes(data)
    alpha.restart()
    alpha.wait_until_idle()

    assert f"“Set-up” of {DAY} has the same" in alpha.enter("fee", "beta", 150, "Porting", creditor="us")["warning"]
    assert not alpha.enter("fee", "beta", 9, "Test call", creditor="us")["warning"]
    with pytest.raises(RefusedError, match="has already billed this amount"):
        alpha.request("POST", "/v1/books/monthly-fees", rental | {"reference": "Trunk rental"})
    alpha.request("POST", "/v1/books/monthly-fees", rental)
    alpha.request("POST", "/v1/books/confirmation", {})
    alpha.advance(90)
    alpha.close(NEXT_DAY)
    ends_month = (NEXT_DAY + timedelta(1)).day == 1
    assert alpha.request("GET", f"/chains/beta-own/v1/settlement/statements/beta/{NEXT_DAY}")["state"] == "agreed"
    assert f"Total {150 + 40 * ends_month}.00" in alpha.pdf("beta", NEXT_DAY)
    assert (alpha.pdf("beta", DAY), alpha.balance("beta")) == (pdf, balance + 150)


def test_the_preview_of_several_periods_has_the_amounts_that_are_then_closed(alpha):
    calls, third_day = make_calls(12), NEXT_DAY + timedelta(1)
    alpha.deliver(calls[:4], "live")
    alpha.close(DAY)
    alpha.enter("invoice", "gamma", amounts_of(calls[:5])["gamma"], "I-1")
    alpha.deliver(calls[4:], "live")
    for partner in "beta", "gamma":
        for amount, day in enumerate([DAY, NEXT_DAY, third_day], 1):
            alpha.enter("fee", partner, amount, "Porting", day, creditor="us")
    alpha.wait_until_idle()

    def amounts(state):
        report = alpha.request(
            "POST", "/v1/books/closing", {"last_day": str(third_day), "is_preview": state == "ready"}
        )
        return [each["total"][0]["amount"] for each in report["periods"] if each["state"] == state]

    previewed = amounts("ready")
    assert previewed[1::2] == ["3.00", "3.00"]
    listed = [alpha.listed_totals(name)[str(day)] for name in ("beta", "gamma") for day in (NEXT_DAY, third_day)]
    assert [f"{abs(amount):.2f}" for amount in listed] == previewed
    assert amounts("closed") == previewed


@pytest.mark.parametrize("fee", [0, 1, 150])
def test_a_credit_note_for_an_open_period_awaits_its_statement(alpha, fee):
    calls = make_calls(20)
    alpha.deliver(calls, "live")
    alpha.request("POST", "/v1/payment-terms/beta", {"days": 0})
    if fee:
        alpha.enter("fee", "beta", fee, "Port", creditor="us")
    alpha.enter("credit_note", "beta", 2, "Goodwill", creditor="us")
    tasks = alpha.request("GET", "/v1/money")["tasks"]
    assert [task["kind"] for task in tasks if task["partner"] == "beta"] == ["prepare"]
    alpha.close(DAY)
    assert alpha.due_dates("beta") == {str(DAY): (f"{amounts_of(calls)['beta'] + fee - 2:.2f}", str(DAY))}


def test_late_calls_are_rounded_as_on_the_next_statement_before_it_is_closed(tmp_path):
    first, late, following = (call._replace(talk_s=106, called="+442079460123") for call in make_calls(97)[::48])
    with virtual_carrier(tmp_path, kind=Bookkeeper) as alpha:
        rates, terms = upload("Prefix,Rate (EUR),Increment\n44,0.06,1/1\n"), {"first_day": str(DAY), "cycle": "day"}
        for partner, side in (("beta", "prices"), ("gamma", "their_prices")):
            body = {"partner": partner, side: rates, "terms": terms, "trunks": [ADDRESSES[partner]]}
            alpha.request("POST", "/v1/partners", body)
        alpha.deliver([first], "live")
        alpha.close(DAY)
        alpha.deliver([late, following], "live")
        # Each call costs 0.106, and the two together are billed at 0.21.
        (account,) = alpha.request("GET", "/chains/beta-own/v1/settlement/accounts")["accounts"]
        draft = alpha.request("GET", f"/chains/beta-own/v1/settlement/statements/beta/{NEXT_DAY}")
        assert [line["amount"] for line in draft["lines"]] == ["0.11", "0.00", "0.10"]
        assert account["adjustments"] == draft["lines"][-1:]
        (totals,) = alpha.request("GET", "/v1/money")["totals"]
        assert totals["running"] == {"receivable": "0.21", "payable": "0.21"}
