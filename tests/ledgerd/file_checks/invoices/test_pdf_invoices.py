"""PDF invoices: tables across pages, wrapped cells, printed totals, and files that cannot be read."""

import pytest
from fpdf import FPDF
from PIL import Image

from ledger.errors import ConfigError
from ledgerd.file_checks.invoices.billing_period import Period
from ledgerd.file_checks.invoices.document import read_document
from ledgerd.file_checks.invoices.invoice_file import InvoiceFile
from ledgerd.file_checks.invoices.totals import reconcile
from ledgerd.file_checks.verdict.choices import Choices

NAMES = ["Germany", "United Kingdom Mobile Premium Services", "France", "Italy", "Spain Mobile"] * 4


class Invoice(FPDF):
    def footer(self):
        self.set_y(-15)
        self.cell(text=f"Example Carrier Ltd, United Kingdom. Page {self.page_no()} of 2")


def read(path, total="24 691,20", **style):
    pdf = Invoice()
    pdf.add_page()
    pdf.set_font("helvetica", size=9)
    pdf.ln(190)
    rows = [[name, "1 200", "6 172,80", "1 234,56"] for name in NAMES]
    rows = [["Destination", "Calls", "Billed duration in minutes", "Amount"], *rows, ["Total", "", "", total]]
    with pdf.table(rows, width=120, line_height=4, padding=1, text_align=["LEFT"] + ["RIGHT"] * 3, **style):
        pass
    pdf.output(path)
    assert pdf.pages_count == 2
    invoice = InvoiceFile(read_document(path), Choices(), Period.from_option("2026-11"))
    lines = invoice.read_lines()
    return lines, [guess.reading for guess in invoice.guesses(lines, reconcile(lines))]


@pytest.mark.parametrize(
    ("borders", "align", "repeat"),
    [("ALL", "MIDDLE", 1), ("NONE", "TOP", 0), ("NONE", "BOTTOM", 1), ("NONE", "MIDDLE", 0)],
)
def test_table_spanning_several_pages_is_read_completely(borders, align, repeat, tmp_path):
    lines, doubts = read(tmp_path / "invoice.pdf", borders_layout=borders, v_align=align, repeat_headings=repeat)
    figures = [(line.name, line.calls, line.seconds, line.amount) for line in lines if line.kind == "calls"]
    assert (figures, doubts) == ([(name, 1200, 370_368, 12_345_600) for name in NAMES], [])


def test_the_lines_are_checked_against_the_printed_total(tmp_path):
    _, doubts = read(tmp_path / "invoice.pdf", total="25 925,76")
    assert doubts == ["invoice.pdf, page 2: Total is 25925.76, but the lines add up to 24691.20"]


def test_a_scan_is_refused(tmp_path):
    Image.new("L", (200, 280), 255).save(tmp_path / "scan.pdf")
    with pytest.raises(ConfigError, match="page 1: the page is a scanned image"):
        read_document(tmp_path / "scan.pdf")


def test_a_protected_or_damaged_file_is_refused(tmp_path):
    pdf = FPDF()
    pdf.set_encryption("owner", "user")
    pdf.add_page()
    data = bytes(pdf.output())
    for content in (data, data[:200]):
        (tmp_path / "invoice.pdf").write_bytes(content)
        with pytest.raises(ConfigError, match="damaged or password-protected"):
            read_document(tmp_path / "invoice.pdf")


@pytest.mark.parametrize("tax", ["VAT 15%", "GST 15 %", "VAT (15%)", "Tax"])
def test_columns_for_net_tax_and_gross_leave_no_doubt(tax, tmp_path):
    rows = [["Destination", "Minutes", "Rate", "Net (EUR)", tax, "Gross (EUR)"]]
    for number, name in enumerate(NAMES[:5], 1):
        rows.append(
            [name, f"{200 * number}.00", "0.1000", f"{20 * number}.00", f"{3 * number}.00", f"{23 * number}.00"]
        )
    pdf = FPDF()
    pdf.add_page()
    pdf.set_font("helvetica", size=8)
    with pdf.table(rows, col_widths=(3, 1, 1, 1, 1, 1), borders_layout="NONE"):
        pass
    pdf.ln(10)
    pdf.cell(text="Amount due: 345.00 EUR")
    pdf.output(tmp_path / "invoice.pdf")
    invoice = InvoiceFile(read_document(tmp_path / "invoice.pdf"), Choices(), Period.from_option("2026-11"))
    lines = invoice.read_lines()
    assert sum(line.amount for line in lines if line.kind == "calls") == 3_000_000
    assert [guess.reading for guess in invoice.guesses(lines, reconcile(lines))] == []
