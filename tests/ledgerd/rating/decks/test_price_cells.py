"""A price cell is read as the number that it shows, or not at all."""

from decimal import Decimal
from itertools import product

import duckdb

from ledgerd.rating.decks.price_cells import price_sql

NUMBERS = {
    "0.205": "0.205",
    "0,205": "0.205",
    "10.20": "10.2",
    "10": "10",
    "1,210.50": "1210.5",
    "1.210,50": "1210.5",
    "1 210,50": "1210.5",
    "1'210.50": "1210.5",
    "2E-2": "0.02",
}
FRAMES = (
    "{}",
    " {} ",
    "EUR {}",
    "EUR{}",
    "€{}",
    "kr. {}",
    "{} €",
    "{}p",
    "{}zł",
    "{} EUR/min.",
    "{} (euro)",
    "{} per minute",
)


def read(cells):
    with duckdb.connect() as db:
        return dict(db.execute(f"SELECT cell, {price_sql('cell')} FROM unnest(?) AS t(cell)", [list(cells)]).fetchall())


def test_currency_and_unit_do_not_change_the_number():
    expected = {frame.format(text): Decimal(NUMBERS[text]) for frame, text in product(FRAMES, NUMBERS)}
    assert read(expected) == expected


def test_a_letter_typed_for_a_digit_never_gives_another_number():
    values = {
        frame.format(text[:place] + letter + text[place + 1 :]): Decimal(value)
        for frame, (text, value) in product(FRAMES, NUMBERS.items())
        for place, digit in enumerate(text)
        for letter in {"0": "Oo", "1": "Il"}.get(digit, "")
    }
    # In EURl0, the letter cannot be told from the end of a word.
    cells = [cell for cell in values if not cell.startswith(("EURI", "EURl"))]
    assert len(cells) > 400
    assert {cell: found for cell, found in read(cells).items() if found not in {None, values[cell]}} == {}


def test_cells_without_exactly_one_number_are_unreadable():
    cells = ["0.10/0.20", "10/20", "0.05 per 60s", "1 x 2", "0 5", "5%", "#DIV/0!", "Rs.5", "0.05-", "free", ""]
    assert set(read(cells).values()) == {None}


def test_signs_are_kept():
    assert set(read(["-0,05", "EUR -0.05", "-€0.05", "\N{MINUS SIGN}0.05", "(0.05)"]).values()) == {Decimal("-0.05")}
