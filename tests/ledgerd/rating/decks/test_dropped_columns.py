"""A column or a cell that may change a price is applied, or else asked about."""

import pytest

from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.verdict.choices import Choices, add_options


def rate(folder, deck, choices=None):
    """Return the charge for calls of 10 and 70 s in 10^-4, and the doubts about the deck's columns."""
    (folder / "deck.csv").write_text(deck)
    calls = "".join(f"2026-12-10T1{hour}:00:00Z,{seconds},+447700900123\n" for hour, seconds in enumerate((10, 70)))
    (folder / "ours.csv").write_text(f"answer,billsec,called\n{calls}")
    with rate_calls(folder / "ours.csv", folder / "deck.csv", choices or Choices()) as files:
        doubts = [guess for guess in files.price_list.guesses if guess.subject == "rate deck column"]
        return files.first_row("SELECT sum(price) FROM ours_price")[0], doubts


@pytest.mark.parametrize(
    ("names", "cells"),
    [
        ("Start Interval,Increment", "60,1"),
        ("Increment,Start Interval", "1,60"),
        ("Interval,Later Step", "60,10"),
        ("Interval length,Increment", "60,1"),
    ],
)
def test_a_second_column_of_increments_is_asked_about(tmp_path, names, cells):
    """The first answer that is offered takes the longer durations for the minimum."""
    deck = f"Code,Rate EUR per minute,{names}\n44,0.60,{cells}\n33,0.04,{cells}\n"
    _, (doubt,) = rate(tmp_path, deck)
    assert rate(tmp_path, deck, add_options(Choices(), doubt.alternatives[0].options)) == (13_000, [])
    assert rate(tmp_path, deck, add_options(Choices(), doubt.confirm))[1] == []


@pytest.mark.parametrize(
    ("names", "cells", "unused"),
    [
        ("Minimum,First Interval,Increment", "1,60,1", "First Interval"),
        ("Minimum,Increment", "60,1/1", "Minimum"),
        ("Increment,Grace,No Charge Time", "1,0,15", "No Charge Time"),
        ("Increment,Rate Unit,Price Unit", "1,60,6", "Price Unit"),
        ("Increment,Decimals,Precision", "1,4,2", "Precision"),
        ("Increment,New Connection Fee", "1,0.05", "New Connection Fee"),
        ("Increment,Notes", "1,0.05", "Notes"),
    ],
)
def test_a_candidate_for_any_field_is_asked_about_unless_it_is_applied(tmp_path, names, cells, unused):
    _, doubts = rate(tmp_path, f"Code,Rate EUR per minute,{names}\n44,0.60,{cells}\n33,0.04,{cells}\n")
    assert [unused in doubt.reading for doubt in doubts] == [True]


@pytest.mark.parametrize(
    ("names", "cells"),
    [
        ("Minimum,Increment,Billing", "60,1,60/1"),
        ("Minimum,Increment", "60,60/1"),
        ("Increment,Country,Description,Category,Network", "60/1,Europe,Mobile,2,23410"),
    ],
)
def test_a_candidate_that_repeats_or_describes_raises_no_doubt(tmp_path, names, cells):
    assert rate(tmp_path, f"Code,Rate EUR per minute,{names}\n44,0.60,{cells}\n33,0.04,{cells}\n") == (13_000, [])


@pytest.mark.parametrize("name", ["Connection fee", "Minimum charge", "Surcharge"])
@pytest.mark.parametrize("cell", ["O.OS", "on request", "?"])
def test_text_in_place_of_an_amount_is_a_doubt(tmp_path, name, cell):
    """It is found in any row, and a confirmation does not cover another text."""
    rows = "".join(f"33{number:03},0.04,1/1,0.00\n" for number in range(600 if cell == "O.OS" else 1))
    deck = f"Code,Rate EUR per minute,Increment,{name}\n{rows}44,0.60,1/1,{cell}\n"
    charge, (doubt,) = rate(tmp_path, deck)
    assert charge == 8_000
    assert f'"{cell}" in {name}' in doubt.reading
    confirmed = add_options(Choices(), doubt.confirm)
    assert [len(rate(tmp_path, text, confirmed)[1]) for text in (deck, deck.replace(cell, "tbd"))] == [0, 1]


def test_usual_words_for_no_fee_raise_no_doubt(tmp_path):
    words = ["", "-", "\u2013", "--", "n/a", "N.A.", "None", "nil", "NULL", "Free", "no fee", "keine", "€ -", "incl."]
    rows = "".join(f"33{number:02},0.04,1/1,{word}\n" for number, word in enumerate(words))
    deck = f"Code,Rate EUR per minute,Increment,Connection fee\n44,0.60,1/1,0.05\n{rows}Europe,,,see below\n"
    assert rate(tmp_path, deck) == (9_000, [])
