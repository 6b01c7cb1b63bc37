"""A supplier's rental is compared with the fees in the books, from the upload to the letter and the acceptance."""

import io
from datetime import UTC, datetime, time, timedelta
from urllib.request import ProxyHandler, Request, build_opener
from zipfile import ZipFile

import pytest

from tests.integration.carrier.billing.statements.test_one_figure import Bookkeeper
from tests.integration.legs.kit import DAY, Call, deck, upload
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError
from tests.kits.waiting import WAIT_S
from tests.ledgerd.carrier.billing.statements.files.test_balance_pdf import text_of

CHECKS = "/v1/chains/gamma-own/invoice-checks"
LAST_DAY = DAY.replace(day=1) - timedelta(1)
MONTH = f"{LAST_DAY:%Y-%m}"


class Buyer(Bookkeeper):
    def check(self, rental, rate=0.12, day=LAST_DAY, head="Invoice no. G-77", answers=(), **settings):
        """Check an invoice for a month in which a call of 100 minutes costs 12.00."""
        text = f"{head}\nBilling period: {day:%B %Y}\nPrefix,Description,Calls,Minutes,Rate,Amount EUR\n"
        text += f"447,UK Mobile,1,100,{rate},{100 * rate:.2f}\n,SIP trunk rental,,,,{rental}.00\n"
        body = {"partner": "gamma", "kind": "invoice", "file": upload(text), **settings}
        result = self.request("POST", CHECKS, body | {"answers": ["earlier calls", *answers]})
        return result["check"], result["outcome"]["findings"]

    def letter(self, check):
        headers = {"Authorization": f"Bearer {self.carrier.read_admin_token()}"}
        request = Request(f"{self.carrier.api_url}{CHECKS}/{check['id']}/package", headers=headers)
        with build_opener(ProxyHandler({})).open(request, timeout=WAIT_S) as response:
            package = ZipFile(io.BytesIO(response.read()))
        return " ".join(text_of(package.read("letter.pdf")).split())

    def in_doubt(self):
        (position,) = (row for row in self.request("GET", "/v1/money")["partners"] if row["partner"] == "gamma")
        return position["in_doubt"]["receivable"]


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Buyer) as carrier:
        carrier.add_partners(LAST_DAY.replace(day=1), cycle="month")
        starts_s = (datetime.combine(day, time(10), UTC).timestamp() for day in (LAST_DAY, DAY))
        carrier.deliver(
            [Call(serial, start_s, 6000, "+447700900123") for serial, start_s in enumerate(starts_s)], "live"
        )
        carrier.command(
            "books", "monthly-fee", "gamma", 25, "--issued-by", "partner", "--from", MONTH, "--reference", "Trunk"
        )
        carrier.enter("fee", "gamma", 225, "Our own fee", LAST_DAY, creditor="us")
        yield carrier


def test_an_excess_is_a_question_and_is_claimed_only_once_confirmed(alpha):
    check, findings = alpha.check(250)
    assert (check["state"], check["has_package"]) == ("provisional", False)
    assert "250.00 EUR are 225.00 EUR more than the 25.00 EUR of fees" in findings["verdict"]
    (question,) = findings["questions"]
    agreed, not_agreed = ([answer["id"]] for answer in question["answers"])
    check, findings = alpha.check(250, answers=agreed)
    assert (check["state"], findings["questions"], alpha.in_doubt()) == ("clear", [], "0.00")

    check, _ = alpha.check(250, answers=not_agreed)
    assert (check["state"], alpha.in_doubt()) == ("disputed", "225.00")
    assert all(text in alpha.letter(check) for text in ("Dispute of invoice G-77", "credit note for 225.00 EUR"))
    check, _ = alpha.check(250, rate=0.15, answers=not_agreed)
    assert "dispute 228.00 EUR: 3.00 EUR for calls, and 225.00 EUR for other" in alpha.letter(check)

    # The answer was for another amount. The calls are disputed meanwhile.
    check, findings = alpha.check(260, rate=0.15, answers=not_agreed)
    assert (check["state"], len(findings["questions"]), alpha.in_doubt()) == ("disputed", 1, "3.00")
    assert "dispute 3.00 EUR." in (letter := alpha.letter(check))
    assert "other charges" not in letter

    figure = f"/v1/books/accounts/gamma/own-figure?period={MONTH}"
    with pytest.raises(RefusedError, match="closed periods"):
        alpha.request("GET", figure)
    alpha.close(LAST_DAY)
    own = {"currency": "EUR", "calls": "12.00", "fees": "25.00", "total": "37.00", "invoices": []}
    assert alpha.request("GET", figure) == own
    assert alpha.enter("invoice", "gamma", 262, "G-77", period=MONTH)["amount"] == "-225.00"


def test_a_new_check_of_an_accepted_invoice_keeps_the_answers_and_the_number(alpha):
    """Before the acceptance, it asks again."""
    _, findings = alpha.check(250)
    agreed = findings["questions"][0]["answers"][0]["id"]
    alpha.check(250, answers=[agreed])
    assert alpha.check(250)[0]["state"] == "provisional"
    alpha.check(250, answers=[agreed], invoice_number="G 2026 77")
    alpha.close(LAST_DAY)
    alpha.enter("invoice", "gamma", 262, "G 2026 77", period=MONTH)
    check, findings = alpha.check(250)
    assert (check["state"], check["is_booked"], check["invoice_number"]) == ("clear", True, "G 2026 77")
    assert findings["questions"] == []


def test_a_scheduled_fee_counts_and_an_undercharge_is_never_in_the_letter(alpha):
    check, findings = alpha.check(25, day=DAY, head="Gamma Ltd")
    assert (check["state"], findings["questions"]) == ("clear", [])
    assert "No invoice number" in findings["package_note"]
    check, findings = alpha.check(10, rate=0.15, invoice_number="G-78")
    assert "15.00 EUR less" in findings["verdict"]
    assert (check["state"], findings["questions"]) == ("disputed", [])
    letter = alpha.letter(check)
    assert all(text in letter for text in ("invoice G-78", "dispute 3.00 EUR."))
    assert not any(text in letter for text in ("10.00", "25.00", "rental", "other charges"))


def test_the_letter_has_the_last_day_of_a_rate_that_a_later_deck_replaces(alpha):
    later_deck = {"first_day": str(LAST_DAY + timedelta(6)), "their_prices": deck({"44": 3, "447": 15})}
    alpha.request("POST", "/v1/partners/gamma/rates", later_deck)
    alpha.wait_until_idle()
    _, findings = alpha.check(25, rate=0.15, choices={"period": MONTH})
    assert findings["lines"][0]["reasons"] == [f"Billed at 0.1500; the deck rate is 0.1200 until 5 {DAY:%B %Y}"]


def test_a_second_invoice_for_accepted_days_is_disputed_until_it_replaces_the_first(alpha):
    alpha.check(25, rate=0.13)
    alpha.close(LAST_DAY)
    alpha.enter("invoice", "gamma", 38, "G-77", period=MONTH)
    check, _ = alpha.check(25, rate=0.15, head="Invoice no. G-77 A")
    others = [(other["number"], other["total"]) for other in check["other_invoices"]]
    assert (check["state"], check["is_booked"], others) == ("disputed", False, [("G-77", "38.00")])
    assert ("invoice G-77 A" in alpha.letter(check), alpha.in_doubt()) == (True, "3.00")

    def accepted():
        return {check["invoice_number"]: check["is_booked"] for check in alpha.request("GET", CHECKS)["checks"]}

    assert accepted() == {"G-77": True, "G-77 A": False}
    alpha.command("books", "accept-invoice", "gamma", MONTH, 40, "--reference", "G-77 A", "--replaces", "G-77")
    assert (accepted(), alpha.in_doubt()) == ({"G-77": False, "G-77 A": True}, "0.00")
    (sums,) = alpha.request("GET", "/v1/books/accounts/gamma")["currencies"]
    assert sums["closing_balance"] == "185.00"


def test_commands_keep_due_dates_and_internal_texts_unless_they_are_asked(alpha, tmp_path):
    alpha.close(LAST_DAY)
    kept = f"for {MONTH} stays due on {LAST_DAY + timedelta(30)}"
    assert kept in alpha.command("payments", "terms", "gamma", 3)
    assert f"is now due on {LAST_DAY + timedelta(3)}" in alpha.command(
        "payments", "terms", "gamma", 3, "--closed-periods", MONTH
    )
    payment = "payments", "record", "gamma", MONTH, "--date", "today", "--reference", "TR-1", "--amount", 5
    outputs = [alpha.command(*payment, *more) for more in ((), (), ("--another",))]
    assert [(text.split()[0], "--another" in text) for text in outputs] == [
        ("Recorded", False),
        ("Already", True),
        ("Recorded", False),
    ]
    alpha.command("books", "write-off", "gamma", "--period", MONTH, "--reference", "customer is broke")
    alpha.command("books", "show", "gamma", "--out", theirs := tmp_path / "theirs.csv")
    alpha.command("books", "show", "gamma", "--out", ours := tmp_path / "ours.csv", "--internal")
    found = [("broke" in file.read_text(), "Internal copy" in file.read_text()) for file in (theirs, ours)]
    assert found == [(False, False), (True, True)]
