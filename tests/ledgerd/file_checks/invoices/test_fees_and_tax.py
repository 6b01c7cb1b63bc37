"""Connection fees and tax give the same result however an invoice lays them out.

Each country has ten calls of 93 seconds: 4.65 to Germany and 6.20 to France, and 0.50 each in fees.
"""

import pytest

from ledgerd.file_checks.invoices.invoice_check import check_invoice
from ledgerd.file_checks.invoices.report import invoice_json
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.invoices.electronic.documents import Line, ubl

MINUTES = [Line("Germany", "15.5", "MIN", "0.30", "4.65"), Line("France", "15.5", "MIN", "0.40", "6.20")]
BY_CALLS = "Destination,Calls,Minutes,Rate,Amount\nGermany,10,15.5,0.30,4.65\nFrance,10,15.5,0.40,6.20\n"
BY_QUANTITY = "Description,Quantity,Unit price,Amount\nGermany,15.5,0.30,4.65\nFrance,15.5,0.40,6.20\n"
FEES = {
    "one line": BY_CALLS + "Connection fees,20,,0.05,1.00\nTrunk set-up fee,,,,50.00\n",
    "no count": BY_CALLS + "Call set-up charges,,,,1.00\n",
    "quantities": BY_QUANTITY + "Germany - connection fee,10,0.05,0.50\nFlagfall France,10,0.05,0.50\n",
    "unit C0": ubl([*MINUTES, Line("Connection fee", "20", "C0", "0.05", "1.00")]),
    "unit C0 alone": ubl([*MINUTES, *(Line(line.name, "10", "C0", "0.05", "0.50") for line in MINUTES)]),
    "pieces": ubl([*MINUTES, *(Line(f"{line.name}, set-up fee", "10", "EA", "0.05", "0.50") for line in MINUTES)]),
}
TAXED = "Destination,Minutes,Rate,Total Excl,{}\nGermany,15.5,0.30,4.65,{}\nFrance,15.5,0.40,6.20,{}\n"
TAX_COLUMNS = [
    ("VAT,Total Incl", "0.93,5.58", "1.24,7.44"),
    ("VAT rate,Total incl. VAT", "20%,5.58", "20%,7.44"),
    ("VAT", "0.93", "1.24"),
]


def check(folder, invoice, fee="0"):
    rows = [
        f"2026-12-{day:02}T10:00:00Z,93,+{start}{day:02}\n"
        for start in (4930231250, 331990012)
        for day in range(1, 30, 3)
    ]
    deck = f"prefix,destination,rate,connection fee,increment\n49,Germany,0.30,{fee},1/1\n33,France,0.40,{fee},1/1\n"
    files = {"invoice": invoice, "ours.csv": "start,billsec,called\n" + "".join(rows), "deck.csv": deck}
    for name, text in files.items():
        (folder / name).write_text(text)
    with check_invoice(*(folder / name for name in files), Choices(period="2026-12", currency="EUR")) as result:
        return invoice_json(result)


@pytest.mark.slow
@pytest.mark.parametrize("layout", FEES)
@pytest.mark.parametrize(("fee", "difference", "reasons"), [("0.05", "0.00", set()), ("0", "1.00", {"fee"})])
def test_fee_lines_are_compared_with_the_fees_in_the_deck(tmp_path, layout, fee, difference, reasons):
    result = check(tmp_path, FEES[layout], fee)
    assert (result["amount"], result["difference"], result["provisional"]) == ("11.85", difference, False), result[
        "notes"
    ]
    assert {reason["reason"] for line in result["lines"] for reason in line["reasons"]} == reasons


@pytest.mark.slow
def test_a_fee_that_may_be_a_one_off_charge_is_a_question(tmp_path):
    assert check(tmp_path, BY_CALLS + "Connection fee,,,,1.00\n")["provisional"]


@pytest.mark.slow
@pytest.mark.parametrize("columns", TAX_COLUMNS)
@pytest.mark.parametrize(("total", "is_provisional"), [("13.02", False), ("14.02", True)])
def test_totals_may_include_the_tax_on_each_line(tmp_path, columns, total, is_provisional):
    result = check(tmp_path, f"Voice services,{total}\nTotal,{total}\n\n{TAXED.format(*columns)}Sub total: {total}\n")
    assert (result["amount"], result["provisional"]) == ("10.85", is_provisional), result["notes"]
