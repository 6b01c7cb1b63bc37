"""Which amounts and lines of an invoice are for calls, and which are totals or taxes."""

from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.base.tables.column_names import guess_columns
from ledgerd.file_checks.invoices.billing_period import Period
from ledgerd.file_checks.invoices.column_names import INVOICE_COLUMNS
from ledgerd.file_checks.invoices.document import read_document
from ledgerd.file_checks.invoices.invoice_file import InvoiceFile
from ledgerd.file_checks.verdict.choices import Choices

TAXES = (
    "VAT 20%", "Sales tax", "Taxes", "GST", "HST 13%", "MwSt. 19%", "USt", "Umsatzsteuer", "TVA 20%", "IVA 21%", "BTW",
    "Moms 25%", "USF surcharge", "НДС 20%",
)  # fmt: skip
TOTALS = (
    "Total", "Totals", "Grand total", "Sub-total", "Subtotal", "Net total", "Invoice total", "Overall total", "Sum",
    "Summe", "Gesamtbetrag", "Zwischensumme", "Somme", "Totale", "Suma", "Итого", "合计", "December total",
    "Amount due", "Balance due", "Total to pay",
)  # fmt: skip


def read_lines(file):
    return InvoiceFile(read_document(file), Choices(), Period.from_option("2026-11")).read_lines()


@pytest.mark.parametrize(
    "names",
    [
        ("Amount (incl. VAT)", "VAT amount", "Amount (excl. VAT)"),
        ("Gross amount", "Tax", "Net amount"),
        ("Amount (gross)", "Amount (tax)", "Amount (net)"),
        ("Total (incl. VAT)", "VAT", "Net total"),
        ("Total with tax", "Total tax", "Total without tax"),
        ("Total TTC", "Total TVA", "Total HT"),
        ("Total con IVA", "Total IVA", "Total sin IVA"),
        ("Total inkl. MwSt.", "Total MwSt.", "Total exkl. MwSt."),
        ("Bruttobetrag", "MwSt.-Betrag", "Nettobetrag"),
        ("Total brutto", "Total BTW", "Total netto"),
    ],
)
def test_net_amount_column_is_preferred_to_gross_and_tax(names: tuple[str, str, str]) -> None:
    assert guess_columns(names, INVOICE_COLUMNS)["amount"][0] == 2


def test_tax_and_total_lines_are_recognised_by_name(tmp_path: Path) -> None:
    """The invoice has neither minutes nor numbers of calls, and the totals are wrong, so that only names tell."""
    names = ("Germany", "France Mobile", *TAXES, *TOTALS)
    rows = "".join(f"{name},{3**place % 1009}.00\n" for place, name in enumerate(names, 1))
    (tmp_path / "invoice.csv").write_text("Destination,Amount\n" + rows)
    lines = read_lines(tmp_path / "invoice.csv")
    kinds = ["calls"] * 2 + ["tax"] * len(TAXES) + ["total"] * len(TOTALS)
    assert [(line.name, line.kind) for line in lines] == list(zip(names, kinds, strict=True))


def test_destination_name_is_built_from_country_and_network_columns(tmp_path: Path) -> None:
    (tmp_path / "invoice.csv").write_text(
        "Destination,Network,Country,Amount\n49,Mobile,Germany,1.00\n33,France Mobile,France,2.00\n"
    )
    lines = read_lines(tmp_path / "invoice.csv")
    assert [line.name for line in lines] == ["Germany Mobile", "France Mobile"]


def test_amounts_in_cents_are_converted(tmp_path: Path) -> None:
    (tmp_path / "invoice.csv").write_text("Destination,Amount (cents)\nGermany,450\nFrance,600\n")
    lines = read_lines(tmp_path / "invoice.csv")
    assert [line.amount for line in lines] == [45_000, 60_000]


@pytest.mark.parametrize(
    ("rows", "kinds"),
    [
        pytest.param(
            [("Germany", 1, 1), ("France", 2, 2), ("Europe", 3, 3), ("Canada", 4, 4), ("USA", 5, 5), ("America", 9, 9)],
            ["calls", "calls", "total", "calls", "calls", "total"],
            id="sums of some lines",
        ),
        pytest.param(
            [("Germany", 1, 1), ("Line rental Germany", "", 25), ("Credit Germany", "", -2), ("Discount", "", -3)],
            ["calls", "other charges", "calls", "other charges"],
            id="no minutes",
        ),
    ],
)
def test_amounts_determine_the_line_type(
    rows: list[tuple[str, int | str, int]], kinds: list[str], tmp_path: Path
) -> None:
    text = "".join(f"{name},{minutes},{amount}.00\n" for name, minutes, amount in rows)
    (tmp_path / "invoice.csv").write_text("Destination,Minutes,Amount\n" + text)
    lines = read_lines(tmp_path / "invoice.csv")
    assert [line.kind for line in lines] == kinds


def test_an_invoice_without_amounts_is_refused(tmp_path: Path) -> None:
    (tmp_path / "invoice.csv").write_text("Destination,Amount\nGermany,see below\n")
    with pytest.raises(ConfigError, match="no amount column found"):
        read_lines(tmp_path / "invoice.csv")


@pytest.mark.parametrize(
    "text",
    [
        "Kohde,Puhelut,Kesto,Hinta,Netto,Vero,Yhteensä\nGermany,4,15.0,0.30,4.50,0.90,5.40\nFrance,7,20.5,0.40,8.20,1.64,9.84\n",
        "Kohde,Veroton,Vero,Verollinen\nGermany,4.50,0.90,5.40\nFrance,8.20,1.64,9.84\n",
        "1;Germany;4,50;0,30;0:15:00\n2;France;8,20;0,40;0:20:30\n",
        "Country,Type,Minutes,Amount\nGermany,Fixed,15,4.50\n,Inbound,3,1.00\nFrance,Fixed,20.5,8.20\n",
        "Item,Minutes,Amount\nGermany,15,4.50\nFrance,20.5,8.20\n\nIncoming calls\nItem,Minutes,Amount\nItaly,9,1.00\n",
        "Item,Minutes,Amount\nGermany,15,4.50\nFrance,20.5,8.20\n\nDate,Minutes,Amount\n2026-11-01,30,12.00\n2026-11-02,5.5,0.70\n",
        "Item,Amount\nCalls,12.70\nRental,9.00\n\nDestination,Calls,Amount\nGermany,4,4.50\nFrance,7,8.20\n",
        "Item,Qty,Amount\nGermany,15,4.50\nFrance,20.5,8.20\nItaly local number,10,9.00\nSIP trunk,1,50.00\n",
        "Direction,Item,Minutes,Amount\nOut,Germany,15,4.50\nOut,France,20.5,8.20\nIn,Italy,3,9.00\n",
        "Country,Minutes,Price\nDE,15,-4.50\nFR,20.5,-8.20\nSMS,3,-9.00\n",
        "Item,Quantity,Unit,Amount\nGermany,15,min,4.50\nFrance,20.5,min,8.20\nItaly,3.5,MB,9.00\n",
    ],
    ids=[
        "product",
        "net and tax",
        "no header",
        "type",
        "title",
        "by day too",
        "summary",
        "numbers",
        "direction",
        "negative",
        "units",
    ],
)
def test_layouts_with_the_same_two_lines_for_calls(text, tmp_path):
    (tmp_path / "invoice.csv").write_text(text)
    calls = [
        (line.name.split()[0], line.amount) for line in read_lines(tmp_path / "invoice.csv") if line.kind == "calls"
    ]
    assert calls == [("Germany", 45_000), ("France", 82_000)]
