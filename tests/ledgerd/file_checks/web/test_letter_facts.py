"""The letter names the supplier's invoice, and rates that are in the deck. The verdict names what it did not check."""

from datetime import date

import pytest

from ledger.errors import ConfigError
from ledgerd.file_checks.invoices.contents import read_invoice
from ledgerd.file_checks.invoices.invoice_number import find_invoice_number
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_kinds import OTHER
from ledgerd.file_checks.invoices.other_charges import OtherCharges
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.checked_files import check_files
from ledgerd.file_checks.web.findings import describe_findings
from ledgerd.file_checks.web.letter import compose_letter
from ledgerd.file_checks.web.messages import WritePackage

TABLE = "Destination,Calls,Minutes,Rate,Amount EUR\n"
RIGHT = "France Mobile,28,280,0.2000,56.00\n"


def check(folder, invoice, increase="2027-01-01", **details):
    """Return the findings and the letter. A call of ten minutes was made on each day from 4 to 31 December."""
    texts = {
        "invoice": f"Invoice no. FR-2026/0815\nBilling period: December 2026\n{TABLE}{invoice}",
        "ours": "answer,billsec,called\n"
        + "".join(f"2026-12-{day:02}T10:00:00Z,600,+336123456{day:02}\n" for day in range(4, 32)),
        "price": "Destination,Code,Rate EUR per minute,Increment,Effective date (UTC)\n"
        "France Mobile,336,0.20,1/1,2026-01-01\nFrance Mobile,336,0.20,1/1,2026-12-10\n"
        f"France Mobile,336,0.25,1/1,{increase}\n",
    }
    for role, text in texts.items():
        (folder / f"{role}.csv").write_text(text)
    with check_files({role: [folder / f"{role}.csv"] for role in texts}, Choices(timezone="UTC")) as checked:
        return describe_findings(checked), compose_letter(checked, WritePackage(**details), 0, date(2027, 1, 4))


@pytest.mark.parametrize(
    ("invoice", "increase", "agreed"),
    [
        ("France Mobile,28,280,0.2500,70.00\n", "2026-12-11", "0.2000 until 10 December 2026, then 0.2500"),
        ("France Mobile,28,280,,59.50\n", "2027-01-01", "0.2000 until 31 December 2026"),
        (
            "France Mobile,21,210,0.2000,42.00\nFrance Mobile,7,70,0.2500,17.50\n",
            "2027-01-01",
            "0.2000 until 31 December 2026",
        ),
        (
            "France Mobile,11,110,0.2000,22.00\nFrance Mobile,17,170,0.2500,42.50\n",
            "2026-12-22",
            "0.2000 until 21 December 2026",
        ),
    ],
)
def test_an_early_increase_is_answered_with_the_agreed_rate_and_its_last_day(tmp_path, invoice, increase, agreed):
    _, letter = check(tmp_path, invoice, increase)
    _, (_, reason, *_, difference), _ = letter.rows
    assert reason.endswith(f" is {agreed}")
    assert difference == "+3.50"
    assert letter.subject == "Dispute of invoice FR-2026/0815 for 1 to 31 December 2026"


def test_a_number_that_the_user_enters_takes_precedence(tmp_path):
    assert "invoice X-1 for" in check(tmp_path, RIGHT, reference="X-1")[1].subject


@pytest.mark.parametrize(
    "name",
    [
        "Late payment interest",
        "Interest on previous balance",
        "Payment processing fee",
        "Line rental (in arrears)",
        "Trunk rental paid in advance",
        "Minimum spend top-up",
        "Port rental (VAT exempt)",
        "Grundgebühr zzgl. 19% MwSt",
    ],
)
def test_a_charge_that_mentions_a_payment_or_tax_is_another_charge(tmp_path, name):
    findings, _ = check(tmp_path, f"{RIGHT}{name},,,,40.00\nTotal,,,,96.00\n")
    assert findings.verdict.endswith("Other charges of 40.00 EUR were not checked.")


@pytest.mark.parametrize(
    "line",
    [
        "Previous balance with interest,,,,40.00",
        "Payment received for rental,,,,40.00",
        "Monthly payment,,,,-40.00",
        "VAT on late payment fee,,,,8.00",
        "Rental VAT 20%,,,,8.00",
    ],
)
def test_a_balance_payment_or_tax_that_mentions_a_charge_is_no_other_charge(tmp_path, line):
    findings, _ = check(tmp_path, f"{RIGHT}{line}\n")
    assert findings.verdict.endswith("which matches the cost of your calls.")


@pytest.mark.parametrize(
    ("name", "excess", "ending"),
    [
        ("Credit for November's rental", 2_250_000, "Was that agreed? Credits of 225.00 EUR were not checked."),
        ("Discount", 0, "Other charges of 25.00 EUR match the fees in your books."),
    ],
)
def test_a_discount_offsets_a_rental_but_a_credit_does_not(name, excess, ending):
    rental = InvoiceLine(1, OTHER, "Rental", "", calls=None, seconds=None, rate=None, amount=2_500_000, currency="EUR")
    lines = [rental, rental._replace(name=name, amount=-2_250_000)]
    charges = OtherCharges.from_lines(lines, "EUR")._replace(fees=250_000)
    assert (charges.excess, charges.total) == (excess, 250_000)
    assert charges.describe().endswith(ending)


def test_without_books_the_verdict_names_the_other_charges(tmp_path):
    """Tax is not among them, and the letter claims none of them."""
    findings, letter = check(tmp_path, f"{RIGHT}SIP trunk rental,,,,250.00\nVAT 20%,,,,61.20\nTotal,,,,367.20\n")
    assert findings.verdict.endswith("your calls. Other charges of 250.00 EUR were not checked.")
    assert findings.package_note.startswith("There is nothing to dispute for calls:")
    assert "250" not in str(letter)
    assert check(tmp_path, RIGHT)[0].verdict.endswith("your calls.")


@pytest.mark.parametrize(
    ("head", "number"),
    [
        ("Invoice number:,INV-2026-12", "INV-2026-12"),
        ("Invoice number:,GAM/2026/12-0042 A", "GAM/2026/12-0042 A"),
        ("Invoice no. 2026 0042 B Date: 02/01/2027", "2026 0042 B"),
        ("Invoice no. 4711 A reminder was sent", "4711"),
        ("Invoice #4711", "4711"),
        ("Invoice 1 December 2026\nInvoice 1 of 3\nInvoice 77", "77"),
        ("INVOICE 2026-0042.", "2026-0042"),
        ("Invoice No: INV 1042 Date: 02/01/2027", "INV 1042"),
        ("Invoice number:,INV 2026 0042", "INV 2026 0042"),
        ("Invoice INV 2026 0042 Date: 02/01/2027", "INV 2026 0042"),
        ("Rechnung Nr. 2026 / 17", "2026 / 17"),
        ("Invoice no. 26 12 0042 of 2 January 2027", "26 12 0042"),
        ("Invoice no. 4711 2 January 2027", "4711"),
        ("Invoice no. 4711 2027-01-02", "4711"),
        ("Invoice no. 4711 350 EUR", "4711"),
        ("Invoice no. 4711 350.00", "4711"),
        ("Customer no,Invoice no,Invoice date\n88,A/17,2027-01-02", "A/17"),
        ("Rechnungsnummer: RE260012", "RE260012"),
        ("Rechnung Nr. 17", "17"),
        ("Facture n° F-0099", "F-0099"),
        ("Número de factura: 2026/551", "2026/551"),
        ("Previous invoice no. 4710\nInvoice no. 4711", "4711"),
        ("Invoice date: 2027-01-02\nInvoice total 350.00\nAccount number 123456", ""),
        ("Invoice 12/2026\nInvoice: 350.00\nInvoice 02.01.2027\nInvoice December 2026\nInvoice DEC 2026", ""),
    ],
)
def test_the_invoice_number_is_read_after_or_below_its_label(tmp_path, head, number):
    (tmp_path / "invoice.csv").write_text(f"{head}\n\n{TABLE}{RIGHT}")
    assert find_invoice_number(read_invoice(tmp_path / "invoice.csv")) == number


def check_two(folder, first, second, choices=None):
    """Check a second invoice beside the first. Our calls cost 56.00."""
    files = {role: [folder / f"{role}.csv"] for role in ("invoice", "ours", "price")}
    if choices is None:
        check(folder, first)
        head = "Invoice no. FR-2026/0815 A\nBilling period: December 2026\n"
        (folder / "second.csv").write_text(f"{head}{TABLE}{second}")
    files["invoice"].append(folder / "second.csv")
    with check_files(files, choices or Choices(timezone="UTC")) as checked:
        return describe_findings(checked), checked.amount_theirs / 10_000


@pytest.mark.slow
def test_a_corrected_invoice_beside_the_first_is_a_question(tmp_path):
    invoices = "France Mobile,28,280,0.2500,70.00\n", "France Mobile,28,280,0.2100,58.80\n"
    findings, _ = check_two(tmp_path, *invoices)
    assert not findings.has_package
    results = {}
    for answer in findings.questions[0].answers:
        answered, amount = check_two(tmp_path, *invoices, answer.choices)
        results[answer.label] = amount, answered.invoice_number
        assert not any("added up" in question.text for question in answered.questions)
    assert results == {
        "Confirm as read": (128.8, "FR-2026/0815, FR-2026/0815 A"),
        "The file second.csv replaces invoice.csv": (58.8, "FR-2026/0815 A"),
        "The file invoice.csv replaces second.csv": (70, "FR-2026/0815"),
    }
    with pytest.raises(ConfigError, match="some of the invoice's files"):
        check_two(tmp_path, *invoices, Choices(replaced_invoice=("third.csv",)))


@pytest.mark.slow
def test_two_invoices_that_only_together_have_our_minutes_are_added_up(tmp_path):
    findings, amount = check_two(tmp_path, "France Mobile,20,200,0.2000,40.00\n", "France Mobile,8,80,0.2000,16.00\n")
    assert (amount, findings.questions) == (56, [])
