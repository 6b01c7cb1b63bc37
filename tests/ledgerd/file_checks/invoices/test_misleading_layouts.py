"""Layouts in which the obvious reading gives a wrong amount: it must be corrected, or the result be provisional."""

import pytest

from ledgerd.file_checks.invoices.invoice_check import check_invoice
from ledgerd.file_checks.invoices.line_kinds import kind_by_words
from ledgerd.file_checks.verdict.choices import Choices, add_options

DECK = "prefix,destination,rate,increment\n49,Germany,0.10,1/1\n33,France,0.20,1/1\n34,Spain,0.30,1/1\n"
NUMBERS = ("+493012345", *["+33142345"] * 2, *["+34915123"] * 3)
CALLS = [f"2026-11-10 10:{at:02}:00,{number}{at:03},600" for at, number in enumerate(NUMBERS)]
OURS = "\n".join(["start,called,billsec", *CALLS])
"""They cost 1.00 to Germany, 4.00 to France and 9.00 to Spain."""
INVOICE = "Destination,Minutes,Amount\nGermany,10,1.00\nFrance,20,4.00\nSpain,30,9.00\n"


def check(folder, invoice=INVOICE, ours=OURS, deck=DECK, **choices):
    """Return both amounts in cents, and the subjects that make the result provisional."""
    for name, text in (("invoice", invoice), ("ours", ours), ("deck", deck)):
        (folder / name).write_text(text)
    with check_invoice(folder / "invoice", folder / "ours", folder / "deck", Choices(**choices)) as result:
        doubts = [one.guess.subject for one in result.assumptions if one.is_provisional]
        return result.amount // 100, result.amount_ours // 100, doubts


@pytest.mark.slow
@pytest.mark.parametrize(
    ("invoice", "amount", "doubts"),
    [
        (
            (
                "Destination,Minutes,Unit price,Amount,VAT\nGermany,10,0.10,1.00,20 %\nFrance,20,0.20,4.00,20 %\n"
                "Spain,30,0.30,9.00,20 %\n,,,VAT 20 %,2.80\nTotal,,,,16.80\n"
            ),
            1400,
            [],
        ),
        (
            (
                "Destination,Peak minutes,Peak charge,Off-peak minutes,Off-peak charge\nGermany,4,0.40,6,0.60\n"
                "France,20,4.00,,\nSpain,10,3.00,20,6.00\n"
            ),
            1400,
            [],
        ),
        (
            (
                "Destination,Calls,Minutes,Rate,Usage charge,Setup charge\nGermany,1,10,0.10,1.00,0.05\n"
                "France,2,20,0.20,4.00,0.10\nSpain,3,30,0.30,9.00,0.15\n"
            ),
            1430,
            [],
        ),
        (
            (
                "Destination,Minutes,Rate,Amount,Discount,Net amount\nGermany,10,0.10,1.00,0.10,0.90\n"
                "France,20,0.20,4.00,0.40,3.60\nSpain,30,0.30,9.00,0.90,8.10\n"
            ),
            1400,
            ["discounts and surcharges"],
        ),
        ("Destination,Minutes,Amount\nGermany,10,0.10\nFrance,20,0.20\nSpain,30,0.35\n", 65, ["invoice column"]),
        (INVOICE + "Bejövő hívások,5,0.50\n", 1450, ["unknown destinations"]),
    ],
    ids=["tax among the amounts", "time bands", "connection fees", "discount", "rates as amounts", "unknown line"],
)
def test_misleading_invoice_layouts_give_the_expected_amount_and_doubts(invoice, amount, doubts, tmp_path):
    assert check(tmp_path, invoice) == (amount, 1400, doubts)


@pytest.mark.slow
@pytest.mark.parametrize(("cell", "is_damaged"), [("#REF!", True), ("####", True), ("6.0?", True), ("-", False)])
@pytest.mark.parametrize("row", ["Spain,10,3.00,20,{}", "Spain,20,{},10,3.00"])
def test_unreadable_term_of_a_sum_makes_the_result_provisional(row, cell, is_damaged, tmp_path):
    invoice = "Destination,Peak minutes,Peak charge,Off-peak minutes,Off-peak charge\nGermany,4,0.40,6,0.60\n"
    invoice += "France,5,1.00,15,3.00\n" + row.format(cell)
    assert check(tmp_path, invoice) == (800, 1400, ["invoice lines"] if is_damaged else [])


def test_an_unknown_line_can_be_confirmed(tmp_path):
    assert check(tmp_path, INVOICE + "Zona 7,5,0.50\n", include_lines=("Zona 7",)) == (1450, 1400, [])


@pytest.mark.slow
def test_inbound_calls_labelled_in_an_unknown_language_are_excluded(tmp_path):
    rows = [f"{call},Lähtevä" for call in CALLS] + [f"{call.replace(' 10:', ' 12:')},Saapuva" for call in CALLS[:4]]
    assert check(tmp_path, ours="\n".join(["start,called,billsec,Suunta", *rows])) == (1400, 1400, [])


def test_a_pbx_s_second_column_of_callers_is_not_the_called_number(tmp_path):
    rows = [f"2026-11-10 10:0{at}:00,+3314234500{at},+3314234500{at},20{at},600" for at in range(6)]
    assert check(tmp_path, ours="\n".join(["start,src,clid,dst,billsec", *rows]))[1] == 0


def test_rate_is_not_taken_for_a_duration(tmp_path):
    rows = [f"2026-11-10 10:0{at}:00,2026-11-10 10:0{at + 1}:00,+493012345678,0.{at + 4}" for at in range(6)]
    assert check(tmp_path, ours="\n".join(["start,end,called,COSTPERMINUTE", *rows]))[1] == 60


@pytest.mark.parametrize(
    ("deck", "cost", "doubt"),
    [
        (DECK + "\nAll rates are in cents per minute.\n", 14, "rate unit"),
        (DECK + "\nA connection fee of 0.05 applies to every call.\n", 1400, "rate deck note"),
        (DECK.replace("increment", "billing cycle").replace("1/1", "6"), 1400, "rate unit"),
    ],
)
def test_deck_terms_outside_the_rate_rows_are_applied_or_flagged(deck, cost, doubt, tmp_path):
    _, found, doubts = check(tmp_path, "Description,Amount\nVoice calls,50.00\n", deck=deck)
    assert (found, doubts[:1]) == (cost, [doubt])


def with_columns(names, *cells):
    """Return INVOICE with further columns."""
    return "\n".join(f"{line},{more}" for line, more in zip(INVOICE.split(), (names, *cells), strict=True))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("invoice", "other"),
    [
        (with_columns("Origin levy", "0.00", "0.20", "0.90"), 1510),
        (with_columns("Nachlass", "-0.10", "-0.40", "-0.90"), 1260),
        (with_columns("Rebate,Levy", "0.10,0.01", "0.40,0.07", "0.90,0.02"), 1270),
        (with_columns("In bundle,Payable", "1.00,0.00", "0.00,4.00", "2.00,7.00"), 1100),
        (with_columns("Regulatory fee,Due", "0.05,1.05", "0.20,4.20", "0.45,9.45"), 1470),
        (with_columns("Regulatory recovery,Total", "0.05,1.05", "0.20,4.20", "0.45,9.45"), 1470),
        (with_columns("Billed", "1.05", "4.20", "9.45"), 1470),
        (with_columns("Billed", "1.05", "4.20", "9.45") + "\nVAT 5%,,0.70,", None),
        (with_columns("Adó,Bruttó", "0.27,1.27", "1.08,5.08", "2.43,11.43"), None),
        (with_columns("So far,Anteil", "1.00,7.14", "5.00,28.57", "14.00,64.29"), None),
        (with_columns("ASR,Discount", "55.10,0.00", "61.25,0.00", "48.00,0.00"), None),
    ],
    ids=[
        "surcharge",
        "negative",
        "discount",
        "allowance",
        "no tax",
        "unknown name",
        "only a sum",
        "tax line",
        "tax",
        "running total",
        "statistics",
    ],
)
def test_an_unused_column_of_amounts_is_explained_or_priced(invoice, other, tmp_path):
    assert check(tmp_path, invoice) == (1400, 1400, ["discounts and surcharges"] if other else [])
    if other:
        with check_invoice(tmp_path / "invoice", tmp_path / "ours", tmp_path / "deck", Choices()) as result:
            doubt = result.assumptions[0]
        for options, amount in ((doubt.alternative.options, other), (doubt.guess.confirm, 1400)):
            columns = add_options(Choices(), options).invoice_columns
            assert check(tmp_path, invoice, invoice_columns=columns) == (amount, 1400, [])


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("Surcharge (before VAT)", "other charges"),
        ("Tax recovery surcharge", "other charges"),
        ("VAT on surcharges", "tax"),
    ],
)
def test_a_surcharge_that_mentions_tax_is_not_tax(name, kind):
    assert kind_by_words(name) == kind


@pytest.mark.slow
def test_outside_line_prefix_is_stripped_from_called_numbers(tmp_path):
    numbers = [f"9{start}{at}" for at in range(6) for start in ("0207946010", "0740012345", "003314268530")]
    rows = [f"2026-11-10 10:{at:02}:00,02079460991,{number},600" for at, number in enumerate(numbers)]
    invoice, deck = "Destination,Minutes,Amount\nUK,120,6.00\nFrance,60,12.00\n", DECK + "44,UK,0.05,1/1\n"
    assert check(tmp_path, invoice, "\n".join(["start,src,dst,billsec", *rows]), deck)[:2] == (1800, 1800)
