"""A closing fixes what is asked, whatever is entered, paid or undone before and after it."""

import re
from collections import Counter
from datetime import timedelta
from decimal import Decimal

import pytest
from msgspec.structs import replace

from ledgerd.carrier.billing.books.biller import Biller
from tests.integration.carrier.billing.statements.account_histories import (
    DAYS,
    Accountant,
    AccountHistory,
    start_histories,
)
from tests.integration.legs.kit import DAY, deck, upload
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError

FIGURES = ("brought_forward", "total", "amount_to_pay", "earlier_unpaid", "on_account", "balance")
DOCUMENTS = {"fee", "debit_note", "credit_note"}


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Accountant) as carrier:
        yield carrier


def figures_of(bill):
    return {name: Decimal(bill[name]) for name in FIGURES}


def check_bill(alpha, partner, day, previous):
    """Check a statement that has just been closed against its PDF and the Payments page; return its bill."""
    (bill,) = alpha.review(partner, day)["bill"]
    forward, total, to_pay, earlier, on_account, balance = figures_of(bill).values()
    assert forward == previous
    assert balance == forward + sum(Decimal(row["amount"]) for row in bill["rows"]) + total
    assert balance == earlier + to_pay + on_account
    assert min(total, 0) <= to_pay <= max(total, 0)
    assert to_pay * on_account >= 0, "it asks for money while credit is left"
    assert to_pay == alpha.outstanding(partner)[str(day)]
    signs = {"receivable": 1, "payable": -1}
    unstated = alpha.request("GET", f"/v1/payments?partner={partner}")["unstated"]
    assert balance == alpha.balance(partner) - sum(signs[row["direction"]] * Decimal(row["amount"]) for row in unstated)
    lines = alpha.pdf(partner, day)
    assert next(line for line in lines if re.fullmatch(r"[\d,]+\.\d\d EUR", line)) == f"{abs(to_pay):,} EUR"
    printed = {line[11:] for line in lines}
    assert {f"Balance brought forward {forward:,}", f"This statement {total:,}", f"Balance {balance:,}"} <= printed
    assert {f"{row['text']} {Decimal(row['amount']):,}" for row in bill["rows"]} <= printed
    assert "internal remark" not in " ".join(lines)
    return bill


def check_task(alpha, partner):
    """Check that the task to prepare the statements has what their drafts ask for."""
    (account,) = alpha.request("GET", f"/chains/{partner}-own/v1/settlement/accounts")["accounts"]
    drafts = [bill for row in account["periods"] if row["state"] == "due" for bill in row["bill"]]
    assert alpha.task_total(partner) == sum(Decimal(bill["amount_to_pay"]) for bill in drafts)


def model_balance(history):
    """Return the balance after the closings so far, from what was entered."""
    in_force = [entry for entry_id, entry in history.entries.items() if entry_id not in history.undone]
    closed = set(map(str, history.closed))
    stated = (entry for entry in in_force if entry["kind"] not in DOCUMENTS or entry["period"] in closed)
    return sum(history.calls[day] for day in history.closed) + sum(entry["amount"] for entry in stated)


@pytest.mark.parametrize("seed", [0, 1])
def test_generated_histories_keep_the_rules_of_a_bill(alpha, seed):
    """Each bill continues the last, adds up, equals its draft, the books and the PDF, and never changes."""
    histories = start_histories(alpha, 6, seed)
    for history in histories:
        partner = history.partner
        bills, expected = {}, Counter()
        for _ in DAYS:
            for _ in range(history.draw.randint(0, 7)):
                history.act()
            check_task(alpha, partner)
            draft = alpha.review(partner, history.order[len(history.closed)])["bill"]
            previous = Decimal([*bills.values()][-1]["balance"]) if bills else 0
            day = history.close_next()
            bills[day] = bill = check_bill(alpha, partner, day, previous)
            assert [bill] == draft
            assert Decimal(bill["balance"]) == model_balance(history)
            for entry_id, entry in history.entries.items():
                is_due = entry["kind"] not in DOCUMENTS or entry["period"] in map(str, history.closed)
                is_void = entry_id in history.undone and not history.undone[entry_id]
                if is_due and not is_void and entry["amount"] and entry["kind"] != "write_off":
                    expected[entry["reference"]] = 1
        texts = [row["text"] for bill in bills.values() for row in (*bill["rows"], *bill["fees"])]
        cancelled = [text for text in texts if text.startswith("Cancelled")]
        listed = Counter(name for text in texts if text not in cancelled for name in re.findall(r"Ref\w+", text))
        assert listed == expected
        assert not [text for text in cancelled if "Payment" in text and "Ref" in text]
        for _ in range(4):
            history.act()
        (account,) = alpha.request("GET", f"/chains/{partner}-own/v1/settlement/accounts")["accounts"]
        assert {row["period"]: row["bill"] for row in account["periods"]} == {str(day): [bills[day]] for day in DAYS}
    alpha.audit()


@pytest.fixture
def customer(alpha):
    """A customer with calls of 100 on each of ``DAYS``."""
    history = AccountHistory(alpha, 0, seed=0)
    history.calls, history.order = dict.fromkeys(DAYS, 100), DAYS
    history.add_partner()
    alpha.wait_until_idle()
    return history


def receive(alpha, amount, day, reference, **more):
    body = {"partner": "partner0", "direction": "received", "amount": str(amount), "date": str(day)}
    return alpha.request("POST", "/v1/payments", body | {"reference": reference} | more)["payment"]["id"]


def aged(alpha, day):
    (row,) = alpha.request("GET", f"/v1/books/balances?day={day}")["partners"]
    return Decimal(row["balance"])


@pytest.mark.parametrize("is_stated", [False, True])
def test_a_mistaken_payment_is_in_no_ageing_and_its_reversal_has_its_own_date(alpha, customer, tmp_path, is_stated):
    """A statement that had the payment is followed by one that cancels it, without its reference."""
    payment = receive(alpha, 5000, DAYS[0], "GAMMA-4711")
    if is_stated:
        customer.close_next()
    assert "entered by mistake" in alpha.command("payments", "reverse", payment, "--reason", "Wrong partner")
    day = customer.close_next()
    text = " ".join(alpha.pdf("partner0", day))
    assert "GAMMA" not in text
    assert ("Cancelled: Payment received 5,000.00" in text) == is_stated
    assert alpha.review("partner0", day)["bill"][0]["amount_to_pay"] == "100.00"
    assert aged(alpha, DAYS[0]) == 100
    alpha.command("payments", "journal", DAYS[0], file := tmp_path / "journal.csv")
    assert file.read_text(encoding="utf-8-sig").count(f"{DAYS[0]},{payment}") == 2


def test_a_returned_payment_counts_until_its_return(alpha, customer):
    """The statement lists both the payment and its return."""
    payment = receive(alpha, 60, DAYS[0], "TR-1")
    with pytest.raises(RefusedError, match="the payment was made later"):
        alpha.request(
            "POST", f"/v1/payments/{payment}/reversal", {"reason": "x", "returned_on": str(DAYS[0] - timedelta(1))}
        )
    alpha.command("payments", "reverse", payment, "--reason", "No funds", "--returned-on", DAYS[1])
    (bill,) = alpha.review("partner0", customer.close_next())["bill"]
    assert [(row["date"], row["amount"]) for row in bill["rows"]] == [(str(DAYS[0]), "-60.00"), (str(DAYS[1]), "60.00")]
    assert (aged(alpha, DAYS[0]), aged(alpha, DAYS[1])) == (40, 100)


def test_the_commands_and_the_closing_report_have_the_amount_to_pay(alpha, customer):
    """With a fee of 150 and a payment of 280 after the periods' end, the statements ask for 0, 70, 100 and 100."""
    alpha.enter("fee", "partner0", 150, "Set-up", DAYS[0], creditor="us")
    with pytest.raises(RefusedError, match="on no statement yet"):
        receive(alpha, 150, DAY, "TR-1", period=str(DAYS[0]))
    receive(alpha, 280, DAY + timedelta(2), "TR-2")
    assert "Total: 250.00 EUR" in alpha.command("statement", "review", "partner0", DAYS[0])
    assert "partner0 pays alpha 0.00 EUR" in alpha.command("statement", "send", "partner0", DAYS[0])
    for is_preview in (True, False):
        report = alpha.request("POST", "/v1/books/closing", {"last_day": str(DAY), "is_preview": is_preview})
        assert [row["bill"][0]["amount_to_pay"] for row in report["periods"]] == ["70.00", "100.00", "100.00"]
    assert "partner0 pays alpha 70.00 EUR" in alpha.command("statement", "show", "partner0", DAYS[1])


@pytest.mark.parametrize(("prepaid", "asked"), [(130, 270), (1000, 0)])
def test_the_task_to_prepare_statements_deducts_a_prepayment(alpha, customer, prepaid, asked):
    """The four periods have calls of 400, and no fees."""
    receive(alpha, prepaid, DAYS[0], "TR-1")
    (task,) = alpha.request("GET", "/v1/money")["tasks"]
    assert (task["amount"], task["total"]) == ("400.00", {"direction": "receivable", "amount": f"{asked}.00"})


def test_each_currency_has_its_own_bill(alpha):
    """A prepayment in one currency does not reduce what is asked in another."""
    dollars = upload("Prefix,Rate (USD),Increment\n44,1,60/60\n")
    body = {"partner": "partner0", "prices": deck({"44": 100}), "their_prices": dollars, "trunks": ["192.0.2.1"]}
    terms = {"first_day": str(DAYS[0]), "cycle": "day", "their_currency": "USD"}
    alpha.request("POST", "/v1/partners", body | {"terms": terms})
    history = AccountHistory(alpha, 0, seed=0)
    history.post_call(0, DAYS[0], 100)
    history.post_call(1, DAYS[0], -40)
    alpha.wait_until_idle()
    receive(alpha, 30, DAY, "TR-1", currency="EUR")
    alpha.send_statement("partner0", DAYS[0])
    bills = alpha.review("partner0", DAYS[0])["bill"]
    assert {bill["currency"]: bill["amount_to_pay"] for bill in bills} == {"EUR": "70.00", "USD": "-40.00"}
    alpha.audit()


@pytest.mark.parametrize("figure", FIGURES)
def test_the_audit_finds_a_wrong_bill(alpha, customer, monkeypatch, figure):
    """It recomputes each figure from the books."""
    make_bill = Biller._make_bill

    def make_wrong_bill(*args, **more):
        bill = make_bill(*args, **more)
        return replace(bill, **{figure: getattr(bill, figure) + 100})

    receive(alpha, 30, DAY, "TR-1")
    monkeypatch.setattr(Biller, "_make_bill", make_wrong_bill)
    customer.close_next()
    with pytest.raises(AssertionError, match=r"the bill's .* is wrong"):
        alpha.audit()
