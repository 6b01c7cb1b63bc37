"""A figure in a deck that may change the price of a call is applied or doubted, and others raise no doubt."""

from __future__ import annotations

import duckdb
import pytest

from ledgerd.settlement.prices.price_list import load_price_list

DECK = "Prefix,Destination,Rate,Increment\n44,UK,0.01,1/1\n52,Mexico,0.02,30/6\n"


def doubts(folder, deck, columns=None):
    (folder / "deck.csv").write_text(deck)
    with duckdb.connect() as db:
        return load_price_list(db, folder / "deck.csv", folder, columns=columns or {}).guesses


def with_column(name, cell):
    return DECK.replace("Increment", f"Increment,{name}").replace("/1", f"/1,{cell}").replace("/6", f"/6,{cell}")


@pytest.mark.parametrize(
    ("deck", "quoted"),
    [
        *(
            (f"{DECK}\n{note}\n", note)
            for note in (
                "A minimum charge of EUR 0.05 applies",
                "Zzgl. 3 ct je Gespräch",
                "Connection fee, 0.02",
                "A 5% surcharge is added before VAT",
                "All prices include 25% VAT",
                "Subject to a 60-second minimum",
                "Calls are rounded up to the next full minute",
                "Calls under 3 seconds are free",
            )
        ),
        (f"Gambia is billed 60/60\n{DECK}", "Gambia"),
        (with_column("Discount", "10%"), "Discount"),
        (with_column("Answer levy (cents)", "2"), "Answer levy"),
        (with_column("Setup fee,Access charge", "0.01,0.02"), "Access charge"),
    ],
)
def test_a_term_that_is_not_applied_is_quoted_until_it_is_confirmed(deck, quoted, tmp_path):
    (guess,) = doubts(tmp_path, deck)
    assert quoted in guess.reading
    assert not guess.evidence
    assert doubts(tmp_path, deck, guess.confirm["price_columns"]) == ()


def test_other_figures_raise_no_doubt(tmp_path):
    above = "Acme Gold A-Z v2.1\nIssued 25.10.2026 14:30 GMT+1\nSupport 24/7 from 9 a.m. to 5 p.m.\n"
    below = (
        "Rates are per 60 seconds and exclude VAT at 20%. Rates are shown to 4 decimals.\n"
        "Increases take effect after 7 days. Late payments bear 1.5% interest. Credit limit EUR 5000.00\n"
        "Mexico is billed 30/6 (30 second minimum). Prices do not include VAT.\n"
    )
    table = with_column("Route ID,ACD (s),ASR,Change %,Discount", "107,180,45%,-2.5%,0%")
    assert doubts(tmp_path, f"{above}{table}\n{below}") == ()
