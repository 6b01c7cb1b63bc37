"""A figure in a deck that may change the price of a call is applied or doubted, and others raise no doubt."""

import duckdb
import pytest
import xlsxwriter

from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.price_list import load_price_list

DECK = "Prefix,Destination,Rate,Increment\n44,UK,0.01,1/1\n52,Mexico,0.02,30/6\n"
FEE_NOTE = "All calls have a set-up fee of 0.025 EUR"


def doubts(folder, deck, answers=None):
    (folder / "deck.csv").write_text(deck)
    with duckdb.connect() as db:
        return load_price_list(db, folder / "deck.csv", folder, DeckChoices(**answers or {})).guesses


def with_column(name, cell):
    return DECK.replace("Increment", f"Increment,{name}").replace("/1", f"/1,{cell}").replace("/6", f"/6,{cell}")


@pytest.mark.slow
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
        *((with_column("Setup fee", fee) + f"\n{FEE_NOTE}\n", FEE_NOTE) for fee in ("0", "0.01")),
        (with_column("Discount", "10%"), "Discount"),
        (with_column("Answer levy (cents)", "2"), "Answer levy"),
        (with_column("Setup fee,Access charge", "0.01,0.02"), "Access charge"),
        (with_column("Surcharge excl. VAT", "5%"), "Surcharge"),
        *((with_column("", cell), "column 5") for cell in ("60", "25", "60/60")),
        (with_column("MD", "60"), "MD"),
        *(
            (with_column("Comment", "").replace("1/1,", f"1/1,{comment}"), comment)
            for comment in ("Billed 60/60", "30/6", "Minimum 30 seconds", "plus 0.05 per call")
        ),
    ],
)
def test_a_term_that_is_not_applied_is_quoted_until_it_is_confirmed(deck, quoted, tmp_path):
    (guess,) = doubts(tmp_path, deck)
    assert quoted in guess.reading
    assert not guess.evidence
    assert doubts(tmp_path, deck, guess.confirm) == ()


def test_other_figures_raise_no_doubt(tmp_path):
    above = "Acme Gold A-Z v2.1\nIssued 25.10.2026 14:30 GMT+1\nSupport 24/7 from 9 a.m. to 5 p.m.\n"
    below = (
        "Rates are per 60 seconds and exclude VAT at 20%. Rates are shown to 4 decimals.\n"
        "Increases take effect after 7 days. Late payments bear 1.5% interest. Credit limit EUR 5000.00\n"
        "Mexico is billed 30/6 (30 second minimum). Prices do not include VAT.\n"
    )
    table = with_column("Route ID,ACD (s),ASR,Change %,Discount", "107,180,45%,-2.5%,0%")
    assert doubts(tmp_path, f"{above}{table}\n{below}") == ()


@pytest.mark.parametrize(
    ("name", "cell"),
    [("", "0"), ("", "1"), ("", "107"), ("Band", "3"), ("Priority", "10"), ("Comment", "Was 0.03; up 5% on 1/6/2026")],
)
def test_other_numbers_and_comments_in_rows_raise_no_doubt(name, cell, tmp_path):
    assert doubts(tmp_path, with_column(name, cell)) == ()


@pytest.mark.parametrize(("name", "cell"), [("Setup fee", "0.0250"), ("Setup fee (cents)", "2.5")])
def test_a_note_that_repeats_the_fee_raises_no_doubt(name, cell, tmp_path):
    assert doubts(tmp_path, with_column(name, cell) + f"\n{FEE_NOTE}\n") == ()


def test_a_column_or_comment_that_repeats_the_increment_raises_no_doubt(tmp_path):
    deck = "Prefix,Destination,Rate,Increment,,Comment\n44,UK,0.01,1/1,1,\n52,Mexico,0.02,30/6,30,Billed 30/6\n"
    assert doubts(tmp_path, deck) == ()


def test_a_comment_far_down_in_a_long_deck_is_found(tmp_path):
    rows = "".join(f"{44000 + index},UK,0.01,1/1,\n" for index in range(1_000))
    (guess,) = doubts(tmp_path, f"Prefix,Destination,Rate,Increment,Info\n{rows}52,Mexico,0.02,1/1,Billed 60/60\n")
    assert '"Billed 60/60" in column Info' in guess.reading


def workbook_doubts(folder, other_sheet, cell_note="", answers=None):
    with xlsxwriter.Workbook(folder / "deck.xlsx") as book:
        for title, text in (("Rates", DECK + "33,France,0.01,1/1\n" * 9), ("Terms", other_sheet)):
            sheet = book.add_worksheet(title)
            for number, line in enumerate(text.splitlines()):
                sheet.write_row(number, 0, line.split(","))
        if cell_note:
            book.worksheets()[0].write_comment("C2", cell_note)
    with duckdb.connect() as db:
        return load_price_list(db, folder / "deck.xlsx", folder, DeckChoices(**answers or {})).guesses


@pytest.mark.parametrize(
    ("other_sheet", "cell_note", "quoted"),
    [
        ("All calls have a 60 second minimum", "", 'minimum" in Terms'),
        ("Connection fee,0.02", "", "Connection fee"),
        ("Destination,Billing\nGambia,60/60", "", "Gambia"),
        ("Destination,Minimum,Increment\nGambia,60,60", "", "Gambia"),
        ("", "Peak & off-peak calls are billed 60/60", '"Peak & off-peak calls are billed 60/60" attached'),
    ],
)
def test_a_term_elsewhere_in_a_workbook_is_quoted_until_it_is_confirmed(other_sheet, cell_note, quoted, tmp_path):
    (guess,) = workbook_doubts(tmp_path, other_sheet, cell_note)
    assert quoted in guess.reading
    assert workbook_doubts(tmp_path, other_sheet, cell_note, guess.confirm) == ()


def test_other_sheets_without_new_terms_raise_no_doubt(tmp_path):
    other = "Destination,Old,New,Change\nUK,0.02,0.01,-50%\nMexico is billed 30/6\nPayment within 30 days"
    assert workbook_doubts(tmp_path, other, "Checked on 1/6/2026") == ()


@pytest.mark.parametrize(
    ("note", "prefixes"),
    [
        ("Calls to Cuba cost 0.85 EUR per minute", ("53",)),
        ("Cuba and Tonga: connection fee of EUR 0.05", ("53", "676")),
        ("Calls to Cuba and to satellites cost 0.85 EUR per minute", ()),
        ("All calls except to Cuba have a fee of 0.05 EUR", ()),
        ("Calls from Cuba have a surcharge of 0.05 EUR", ()),
    ],
)
def test_a_note_that_only_prices_some_countries_concerns_only_their_calls(note, prefixes, tmp_path):
    assert [doubt.prefixes for doubt in doubts(tmp_path, f"{DECK}\n{note}\n") if note in doubt.reading] == [prefixes]
