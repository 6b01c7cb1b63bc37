"""An electronic invoice is checked from its data, with fifteen minutes of calls to each destination."""

import json
import tempfile
import zlib

import pytest

from ledger.errors import InputError
from ledgerd.file_checks.invoices.contents import read_invoice
from ledgerd.file_checks.invoices.invoice_check import check_invoice
from ledgerd.file_checks.invoices.report import invoice_json, invoice_notes
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.invoices.electronic.documents import LINES, Line, cii, hybrid_pdf, ubl

NUMBERS = ("493012345", "331234567", "390612345", "349123456")
DECK = """prefix,destination,rate,increment,currency
49,Germany,0.30,1/1,EUR
33,France,0.40,1/1,EUR
39,Italy,0.50,1/1,EUR
34,Spain,0.10,1/1,EUR
"""
"""The invoice charges 0.12 for Spain, which is 0.30 too much."""


@pytest.fixture
def check(tmp_path):
    starts = [f"2026-12-{day:02}T10:00:00Z" for day in (1, 4, 8, 11, 14, 17, 20, 24, 28, 31)] + ["2027-01-02T10:00:00Z"]
    rows = [f"{start},90,+{number}{index:02}\n" for number in NUMBERS for index, start in enumerate(starts)]
    (tmp_path / "ours.csv").write_text("start,billsec,called\n" + "".join(rows))
    (tmp_path / "deck.csv").write_text(DECK)

    def check(*documents, **choices):
        paths = [tmp_path / f"invoice-{number}" for number in range(len(documents))]
        for path, document in zip(paths, documents, strict=True):
            path.write_bytes(document if isinstance(document, bytes) else document.encode())
        with check_invoice(paths, tmp_path / "ours.csv", tmp_path / "deck.csv", Choices(**choices)) as result:
            return json.loads(json.dumps(invoice_json(result))), list(map(str, invoice_notes(result)))

    return check


def test_the_data_in_a_pdf_takes_precedence_and_its_copy_counts_once(check, tmp_path, monkeypatch):
    (tmp_path / "o'clock").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "o'clock"))
    result, notes = check(hybrid_pdf(cii()), ubl())
    assert (result["amount"], result["amount_ours"], result["provisional"], notes) == ("19.80", "19.50", False, [])
    assert (result["first_day"], result["last_day"]) == ("2026-12-01", "2026-12-31")
    assert [reason["reason"] for line in result["lines"] for reason in line["reasons"]] == ["price"]


@pytest.mark.slow
def test_a_credit_note_and_an_allowance_on_a_line_reduce_the_amount(check):
    reduced = LINES[0]._replace(amount="4.00", allowance="0.50")
    credit = ubl([Line("Spain Fixed", "1", "LS", "0.30", "0.30")], is_credit=True, discount="0", prepaid="0")
    result, _ = check(cii([reduced, *LINES[1:]]), credit)
    assert (result["amount"], result["amount_ours"], result["provisional"]) == ("19.00", "19.50", False)


def test_a_total_that_is_one_cent_too_high_makes_the_verdict_provisional(check):
    result, notes = check(ubl().replace(">40.36<", ">40.37<"))
    assert result["provisional"]
    assert "the amount due is 40.37, but its parts add up to 40.36" in notes[0]


def test_a_table_is_not_mixed_with_an_electronic_invoice(check):
    with pytest.raises(InputError, match="invoice-1: this file cannot be checked together"):
        check(ubl(), "Destination,Amount\nGermany,4.50\n")


@pytest.mark.slow
def test_a_pdf_that_expands_beyond_the_memory_limit_is_refused(tmp_path):
    content = zlib.compress(b" " * (150 << 20), 1)
    objects = [
        b"<</Type/Catalog/Pages 2 0 R>>",
        b"<</Type/Pages/Kids[3 0 R]/Count 1>>",
        b"<</Type/Page/Parent 2 0 R/MediaBox[0 0 595 842]/Contents 4 0 R>>",
        b"<</Length %d/Filter/FlateDecode>>stream\n%b\nendstream" % (len(content), content),
    ]
    body = b"".join(b"%d 0 obj\n%b\nendobj\n" % entry for entry in enumerate(objects, 1))
    (tmp_path / "invoice.pdf").write_bytes(b"%PDF-1.4\n" + body + b"trailer\n<</Root 1 0 R>>\n%%EOF")
    with pytest.raises(InputError, match=r"needs too much memory \(expected at most 100 MiB"):
        read_invoice(tmp_path / "invoice.pdf", 100)


def corrected(write, lines, number, refers_to):
    """Return a document of type 384."""
    ubl_reference = f"<a:InvoiceDocumentReference><b:ID>{refers_to}</b:ID></a:InvoiceDocumentReference>"
    ubl_head = f"<b:InvoiceTypeCode>384</b:InvoiceTypeCode><a:BillingReference>{ubl_reference}</a:BillingReference>"
    cii_id = f"<ram:IssuerAssignedID>{refers_to}</ram:IssuerAssignedID>"
    cii_head = f"<ram:InvoiceReferencedDocument>{cii_id}</ram:InvoiceReferencedDocument>"
    text = write(lines).replace("ID>17<", f"ID>{number}<").replace(">380<", ">384<")
    return text.replace("<b:IssueDate", f"{ubl_head}<b:IssueDate").replace(
        "<ram:InvoiceCur", f"{cii_head}<ram:InvoiceCur"
    )


SPAIN = Line("Spain Fixed", "15", "MIN", "0.10", "1.50")
RESTATED = (*LINES[:3], SPAIN, LINES[4])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("correction", "amount", "is_provisional"),
    [
        pytest.param(corrected(ubl, RESTATED, 18, 17), "19.50", False, id="ubl"),
        pytest.param(corrected(cii, RESTATED, 18, 17), "19.50", False, id="cii"),
        pytest.param(corrected(ubl, RESTATED, 17, ""), "19.50", False, id="same number"),
        pytest.param(corrected(ubl, RESTATED, 18, ""), "19.50", True, id="no reference"),
        pytest.param(corrected(ubl, RESTATED[1:], 18, 17), "15.00", True, id="fewer lines"),
        pytest.param(
            corrected(ubl, [LINES[3]._replace(quantity="-15", amount="-1.80"), SPAIN], 18, 17),
            "19.50",
            False,
            id="difference",
        ),
    ],
)
def test_a_corrected_invoice_is_not_charged_twice(check, correction, amount, is_provisional):
    result, notes = check(ubl(), correction)
    assert (result["amount"], result["provisional"]) == (amount, is_provisional), notes


def test_conflicting_versions_are_refused(check):
    with pytest.raises(InputError, match="different totals"):
        check(ubl(), ubl(RESTATED))
    with pytest.raises(InputError, match="correct the same invoice"):
        check(ubl(), corrected(ubl, RESTATED, 18, 17), corrected(ubl, LINES, 19, 17))


@pytest.mark.slow
def test_a_second_invoice_for_the_same_days_is_a_question(check):
    documents = ubl(), ubl(RESTATED).replace("ID>17<", "ID>18<")
    result, notes = check(*documents)
    assert result["provisional"]
    assert "--replaced-invoice invoice-0" in notes[0]
    result, notes = check(*documents, replaced_invoice=("invoice-0",))
    assert (result["amount"], result["provisional"]) == ("19.50", False), notes
