"""Every printed amount of an invoice is counted, or shown to repeat counted lines, or reported."""

import random
from decimal import Decimal

import pytest

from ledgerd.file_checks.invoices.billing_period import Period
from ledgerd.file_checks.invoices.document import read_document
from ledgerd.file_checks.invoices.invoice_check import check_invoice
from ledgerd.file_checks.invoices.invoice_file import InvoiceFile
from ledgerd.file_checks.invoices.totals import reconcile
from ledgerd.file_checks.verdict.choices import Choices, add_options
from tests.ledgerd.file_checks.invoices.whole_invoices import make_invoice, violations, write_files

CALLS = "Destination,Calls,Minutes,Amount\nGermany,4,15.0,4.50\nFrance,7,20.5,8.20\n"
ITEMISED = "Itemised\nDate,Number,Destination,Duration,Cost\n"
PREMIUM = (
    ITEMISED + "2026-11-03,+449098790001,UK Premium,0:10:00,15.00\n2026-11-04,+449098790002,UK Premium,0:20:00,30.00\n"
)
DEAREST = ITEMISED + "2026-11-03,+33199001001,France,0:05:00,2.00\n2026-11-04,+33199001002,France,0:02:30,1.00\n"


def open_invoice(folder, text, choices=None):
    (folder / "invoice.csv").write_text(text)
    return InvoiceFile(read_document(folder / "invoice.csv"), choices or Choices(), Period.from_option("2026-11"))


def read(folder, text, choices=None):
    """Return the amount for calls in cents, and the doubts."""
    invoice = open_invoice(folder, text, choices)
    lines = invoice.read_lines()
    doubts = list(invoice.guesses(lines, reconcile(lines)))
    return sum(line.amount for line in lines if line.kind == "calls") // 100, doubts


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(10), 187, 321, 627])
def test_generated_csv_is_firm_and_right_and_no_change_to_it_is_missed(seed, tmp_path):
    assert violations(seed, tmp_path / "invoice.csv") == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, 2, 3, 6, 15])
def test_generated_pdf_is_firm_and_right_and_no_change_to_it_is_missed(seed, tmp_path):
    assert violations(seed, tmp_path / "invoice.pdf", changes=2) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_the_check_of_a_generated_invoice_is_firm_and_finds_only_the_premium_calls(seed, tmp_path):
    invoice = make_invoice(random.Random(seed))
    with check_invoice(*write_files(invoice, tmp_path / f"invoice.{('csv', 'pdf')[seed % 2]}"), Choices()) as check:
        amount, ours = (Decimal(units).scaleb(-4) for units in (check.amount, check.amount_ours))
        assert (amount, check.is_provisional) == (invoice.amount, False)
        assert abs(ours - sum(call.charge for call in invoice.calls)) <= Decimal("0.005")


ACCOUNTED = {
    "extra calls": (CALLS + PREMIUM + "Total €57.70\n", 5770),
    "dearest calls": (CALLS + DEAREST + "Total due: 12.70\n", 1270),
    "copy": (CALLS + CALLS, 1270),
    "billed twice": (CALLS + CALLS + "Total,,,25.40\n", 2540),
    "two trunks": ("Trunk A\n" + CALLS + "Trunk B\n" + CALLS.replace("4.50", "3.00"), 2390),
    "calls only on the cover": ("Calls,12.70\nPremium calls,45.00\nTotal,57.70\n" + CALLS, 5770),
    "information": ("Credit limit,500.00\nTotal minutes,35.50\n" + CALLS + "Amount due: €12.70\n", 1270),
    "tax column": (
        "Destination,Minutes,Net,VAT\nGermany,15,4.50,0.90\nFrance,20.5,8.20,1.64\nTotal due: €15.24\n",
        1270,
    ),
    "tax table": (CALLS + "Code,Net,VAT,Gross\nStandard,12.70,2.54,15.24\nTotal due: €15.24\n", 1270),
    "tax in text": (CALLS + "VAT 2.54\nTotal incl. VAT 15.24\n", 1270),
    "summary with the same header": (
        "Summary\nDestination,Calls,Minutes,Amount\nCall charges,11,35.5,12.70\nDetails\n" + CALLS,
        1270,
    ),
}


@pytest.mark.parametrize(("text", "cents"), ACCOUNTED.values(), ids=ACCOUNTED)
def test_sums_and_the_grand_total_decide_what_is_counted(text, cents, tmp_path):
    assert read(tmp_path, text) == (cents, [])


@pytest.mark.parametrize(
    ("text", "doubt"),
    [
        (CALLS + "Amount due: €57.70\n", "Amount due is 57.70, but the lines add up to 12.70"),
        (CALLS + PREMIUM + "Amount due: €12.70\n", 'table 2 ("Itemised"), for 45.00, is not counted'),
        (CALLS + "Premium calls: €45.00\n", '("Premium calls"), for 45.00, is not counted'),
        (CALLS.replace("20.5", "2O.5"), 'cannot read "2O.5" on line 3'),
        (CALLS + "Item,Quantity,Amount\nTrunk,1,2x.00\nPort,1,7.50\n", "cannot read"),
    ],
)
def test_an_amount_that_is_not_accounted_for_is_named(text, doubt, tmp_path):
    assert any(doubt in guess.reading for guess in read(tmp_path, text)[1])


@pytest.mark.parametrize(("table", "counted", "repeated"), [(PREMIUM, 5770, 1270), (DEAREST, 1570, 1270)])
def test_without_a_grand_total_the_user_decides_on_a_further_table(table, counted, repeated, tmp_path):
    cents, (doubt,) = read(tmp_path, CALLS + table)
    assert read(tmp_path, CALLS + table, add_options(Choices(), doubt.confirm)) == (cents, [])
    assert read(tmp_path, CALLS + table, Choices(include_lines=("table 2",))) == (counted, [])
    assert read(tmp_path, CALLS + table, Choices(exclude_lines=("Table 2",))) == (repeated, [])


@pytest.mark.parametrize(
    "text",
    [
        "Tipo;Nº llamadas;Duración total;Precio total\nFrance;9;00:10:00;0.61\nSpain;12;00:20:00;4.71\n",
        "Date,Time,Number,Length,Cost\n2026-11-03,14:10,+33199001001,10:00,1.00\n2026-11-04,09:05,+33199001002,20:00,2.00\n",
    ],
    ids=["count", "time of day"],
)
def test_counts_and_times_of_day_are_not_durations(text, tmp_path):
    assert [line.seconds for line in open_invoice(tmp_path, text).read_lines()] == [600, 1200]


@pytest.mark.parametrize(
    ("start", "end", "last_day"), [("11-02", "11-09", 8), ("11-23", "11-30", 29), ("11-01", "11-30", 30)]
)
def test_a_line_that_ends_at_midnight_excludes_that_day(start, end, last_day, tmp_path):
    text = f"From,To,Destination,Minutes,Amount\n2026-{start} 00:00:00,2026-{end} 00:00:00,France,20.5,8.20\n"
    (line,) = open_invoice(tmp_path, text).read_lines()
    assert line.days[1].day == last_day


def test_the_dates_of_a_rental_do_not_state_the_period(tmp_path):
    invoice = open_invoice(tmp_path, CALLS + "Item,From,To,Amount\nSIP trunk,2026-12-01,2026-12-31,25.00\n")
    invoice.read_lines()
    assert [text for text in invoice.text_lines() if "2026" in text] == []
