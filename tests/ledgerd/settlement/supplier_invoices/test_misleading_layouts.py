"""Layouts in which the obvious reading gives a wrong amount: it must be corrected, or the result be provisional."""

from __future__ import annotations

import pytest

from ledgerd.settlement.reading.choices import Choices
from ledgerd.settlement.supplier_invoices.invoice_check import check_invoice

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
def test_the_amount_for_calls(invoice, amount, doubts, tmp_path):
    assert check(tmp_path, invoice) == (amount, 1400, doubts)


def test_an_unknown_line_can_be_confirmed(tmp_path):
    assert check(tmp_path, INVOICE + "Zona 7,5,0.50\n", include_lines=("Zona 7",)) == (1450, 1400, [])


def test_directions_in_an_unknown_language(tmp_path):
    rows = [f"{call},Lähtevä" for call in CALLS] + [f"{call.replace(' 10:', ' 12:')},Saapuva" for call in CALLS[:4]]
    assert check(tmp_path, ours="\n".join(["start,called,billsec,Suunta", *rows])) == (1400, 1400, [])


def test_a_pbx_s_second_column_of_callers_is_not_the_called_number(tmp_path):
    rows = [f"2026-11-10 10:0{at}:00,+3314234500{at},+3314234500{at},20{at},600" for at in range(6)]
    assert check(tmp_path, ours="\n".join(["start,src,clid,dst,billsec", *rows]))[1] == 0


def test_a_price_per_minute_is_no_duration(tmp_path):
    rows = [f"2026-11-10 10:0{at}:00,2026-11-10 10:0{at + 1}:00,+493012345678,0.{at + 4}" for at in range(6)]
    assert check(tmp_path, ours="\n".join(["start,end,called,COSTPERMINUTE", *rows]))[1] == 60


@pytest.mark.parametrize(
    ("deck", "cost", "doubt"),
    [
        (DECK + "\nAll rates are in cents per minute.\n", 14, "invoice column"),
        (DECK + "\nA connection fee of 0.05 applies to every call.\n", 1400, "rate deck column"),
        (DECK.replace("increment", "billing cycle").replace("1/1", "6"), 1400, "rate unit"),
    ],
)
def test_terms_that_are_not_in_the_rows_of_a_deck(deck, cost, doubt, tmp_path):
    _, found, doubts = check(tmp_path, "Description,Amount\nVoice calls,50.00\n", deck=deck)
    assert (found, doubts[:1]) == (cost, [doubt])
