"""Both syntaxes give the same lines, and a document that cannot be read exactly is refused."""

import re
from datetime import date

import pytest

from ledger.errors import InputError
from ledgerd.file_checks.invoices.electronic import files
from ledgerd.file_checks.invoices.electronic.files import read_electronic_invoice
from ledgerd.file_checks.invoices.electronic.lines import read_lines
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.invoices.electronic.documents import LINES, Line, cii, hybrid_pdf, ubl


def enveloped(xml):
    return f'<StandardBusinessDocument xmlns="urn:x"><Header/>{xml.partition("?>")[2]}</StandardBusinessDocument>'


FORMS = {
    "UBL": lambda **how: ubl(**how).encode(),
    "CII": lambda **how: cii(**how).encode(),
    "UTF-16": lambda **how: ubl(**how).replace("UTF-8", "UTF-16").encode("utf-16"),
    "byte order mark": lambda **how: cii(**how).encode("utf-8-sig"),
    "Peppol envelope": lambda **how: enveloped(ubl(**how)).encode(),
    "Factur-X": lambda **how: hybrid_pdf(cii(**how)),
}


@pytest.fixture
def read(tmp_path):
    def read(data):
        (tmp_path / "invoice").write_bytes(data if isinstance(data, bytes) else data.encode())
        return read_electronic_invoice(tmp_path / "invoice")

    return read


@pytest.mark.parametrize("sign", [1, -1], ids=["invoice", "credit note"])
@pytest.mark.parametrize("form", FORMS)
def test_every_form_gives_the_same_lines(read, form, sign):
    invoice = read(FORMS[form](is_credit=sign < 0))
    lines = read_lines(invoice, Choices())
    assert (invoice.days, list(invoice.wrong_totals())) == ((date(2026, 12, 1), date(2026, 12, 31)), [])
    assert [(line.kind, line.name, line.seconds, line.rate, sign * line.amount // 100) for line in lines] == [
        ("calls", "Germany Fixed", sign * 900, 30_000_000, 450),
        ("calls", "France Fixed", sign * 900, 40_000_000, 600),
        ("calls", "Italy Fixed", sign * 900, 50_000_000, 750),
        ("calls", "Spain Fixed", sign * 900, 12_000_000, 180),
        ("other charges", "Trunk rental", None, None, 2_000),
        ("other charges", "Volume discount", None, None, -200),
        ("tax", "Tax", None, None, 756),
        ("balance and payments", "Paid in advance", None, None, -500),
        ("total", "Amount due", None, None, 4_036),
    ]


@pytest.mark.parametrize(
    ("name", "unit", "kind", "is_doubtful"),
    [
        ("Zone 3", "MIN", "calls", False),
        ("Inbound calls", "MIN", "inbound calls", False),
        ("Toll-free", "MIN", "calls", True),
        ("Recordings", "MIN", "calls", True),
        ("Consulting", "HUR", "other charges", False),
        ("International calls", "LS", "calls", False),
        ("Germany Fixed, set-up", "EA", "calls", False),
        ("Mobile", "C62", "calls", True),
        ("Samtal, öppningsavgift", "EA", "other charges", True),
        ("SMS Germany", "C62", "messages", False),
        ("Local numbers", "C62", "other charges", False),
        ("Router", "H87", "other charges", False),
    ],
)
def test_kind_of_a_line_follows_from_its_unit_and_name(read, name, unit, kind, is_doubtful):
    invoice = read(ubl([Line(name, "2", unit, "1", "2.00"), Line("Samtal, tid", "1", "MIN", "1", "1.00"), *LINES]))
    line = read_lines(invoice, Choices())[0]
    assert (line.kind, line.is_doubtful) == (kind, is_doubtful)
    chosen = read_lines(invoice, Choices(exclude_lines=(name,)))[0]
    assert (chosen.kind, chosen.is_doubtful) == ("other charges", False)


@pytest.mark.parametrize("write", [ubl, cii])
def test_changing_any_amount_breaks_a_total_and_a_letter_in_any_number_is_refused(read, write):
    xml = write()
    numbers = list(re.finditer(r"<\w+:(\w*(?:Amount|Quantity))([^>]*)>([0-9.]+)<", xml))
    assert len(numbers) > 20
    for number in (number for number in numbers if "SEK" not in number[2]):
        before, after = xml[: number.start(3)], xml[number.start(3) :]
        with pytest.raises(InputError, match="invalid number"):
            read(f"{before}O{after[1:]}")
        if number[1].endswith("Amount") and number[1] not in {"PriceAmount", "ChargeAmount"}:
            assert list(read(f"{before}1{after}").wrong_totals()), number[0]


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("<!-- An example. -->", '<!DOCTYPE Invoice [<!ENTITY x SYSTEM "entity.txt">]>', "document type"),
        ("</Invoice>", "", "invalid XML"),
        ("</Invoice>", "<x>" * 200, "nested elements"),
        ("UTF-8", "Shift_JIS", "invalid XML"),
        ("2026-12-31", "31.12.2026", "InvoicePeriod/EndDate: invalid date"),
        ("2026-12-31", "2026-11-30", "the period ends before it begins"),
        (">4.50<", ">4,50<", "InvoiceLine 1, LineExtensionAmount: invalid number"),
        (">false<", ">no<", "invalid indicator"),
        ("PayableAmount", "Other", "a required amount is missing"),
        ("InvoiceLine", "Other", "contains no lines"),
    ],
)
def test_invalid_document_is_refused_with_the_cause(read, old, new, message):
    with pytest.raises(InputError, match=message):
        read(ubl().replace(old, new))


@pytest.mark.parametrize("form", ["UBL", "Factur-X"])
def test_xml_beyond_the_limit_is_refused(read, monkeypatch, form):
    monkeypatch.setattr(files, "XML_BYTES_MAX", 1_000)
    with pytest.raises(InputError, match="too large"):
        read(FORMS[form]())


def test_other_files_and_attachments_without_lines_are_left_to_the_table_reader(read):
    assert read("Destination,Amount\nGermany,4.50\n") is None
    assert read(hybrid_pdf("<order/>")) is None
    assert read(hybrid_pdf(cii([], discount="0"))) is None
    assert read(b"%PDF-1.7 damaged") is None
