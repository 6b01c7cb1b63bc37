"""A deck, an invoice and typed input read an amount as the number that it shows, or not at all."""

from decimal import Decimal
from itertools import product
from string import ascii_letters

import duckdb
import pytest

from ledger.errors import ConfigError
from ledgerd.base.tables.amount_grammar import find_unit_letters
from ledgerd.base.tables.amount_sql import amount_sql
from ledgerd.base.tables.amounts import detect_decimal_separator, parse_cell, read_amounts
from ledgerd.rating.money import parse_amount

NUMBERS = {
    "10": "10",
    "105": "105",
    "0.205": "0.205",
    "0,125": "0.125",
    "10.20": "10.2",
    "12,5": "12.5",
    "1234,567": "1234.567",
    "1,210.50": "1210.5",
    "1.210,50": "1210.5",
    "1,234,567": "1234567",
    "1.234.567": "1234567",
    "12,34,567.50": "1234567.5",
    "1 210,50": "1210.5",
    "1\N{NARROW NO-BREAK SPACE}210": "1210",
    "1'210.50": "1210.5",
    "2E-2": "0.02",
}
FRAMES = (
    *("{}", " {} ", "+{}", "EUR {}", "EUR{}", "€{}", "US${}", "R$ {}", "kr. {}", "Rs {}", "{} €", "{} INR", "{}lei"),
    *("{}zł", "{} \u0440\u0443\u0431.", "{} EUR/min.", "{} (euro)", "{} per minute", "{}円", "{}p", "{} c/min", "R{}"),
)
FRAMED = {frame.format(text): Decimal(NUMBERS[text]) for frame, text in product(FRAMES, NUMBERS)}
CREDITS = ("-0,05", "-.05", "EUR -0.05", "-€0.05", "\N{MINUS SIGN}0.05", "(0.05)", "(€ 0.05)", "0.05-", "0.05 CR")
NO_AMOUNTS = (
    *("", "free", "#DIV/0!", "nan", "inf", "12 50", "0 5", "0 125", "0.10/0.20", "10/20", "0.05 per 60s", "1 x 2"),
    *("Rs.5", "kr.50", "1,23,4", "1.2.3", "01.02.2026", "1,234.567,8", "1,2345.6", "1_000", "1e5", "0x10", "1..2"),
    *("1O", "2.5l", "O.50", "1OOO", "0.2S", "1\N{CYRILLIC CAPITAL LETTER O}", "1234567890123456", "10 Main Street"),
)


def as_in_invoice(cell, column=None):
    column = column or [cell]
    return read_amounts([cell, *column], detect_decimal_separator(column))[0]


def as_in_decks(cells, **how):
    with duckdb.connect() as db:
        query = f"SELECT cell, {amount_sql('cell', **how)} FROM unnest(?) AS t(cell)"
        return dict(db.execute(query, [list(cells)]).fetchall())


def as_typed(text):
    try:
        return Decimal(parse_amount(text)).scaleb(-4)
    except ConfigError:
        return None


def test_all_readers_agree_on_the_table_of_spellings():
    expected = FRAMED | dict.fromkeys(CREDITS, Decimal("-0.05")) | dict.fromkeys(NO_AMOUNTS)
    assert {cell: as_in_invoice(cell) for cell in expected} == expected
    assert as_in_decks(expected, letters="pcR") == expected
    # Typed amounts have no sign, currency or unit.
    assert {cell: as_typed(cell) for cell in expected} == {
        cell: value if cell.strip() in NUMBERS else None for cell, value in expected.items()
    }


@pytest.mark.parametrize("separator", ".,")
def test_sql_and_python_agree_in_a_column_with_a_known_separator(separator):
    cells = [*FRAMED, *CREDITS, *NO_AMOUNTS, "1,234", "1.234", "€1,234", "€1.234"]
    assert as_in_decks(cells, separator=separator) == dict(zip(cells, read_amounts(cells, separator), strict=True))


def test_three_digits_after_one_separator_need_a_column_to_decide():
    assert (as_in_invoice("1,234", ["12.50"]), as_in_invoice("1,234", ["12,50"])) == (1234, Decimal("1.234"))
    assert (as_in_invoice("1.234", ["12.50"]), as_in_invoice("1.234", ["12,50"])) == (Decimal("1.234"), 1234)
    assert as_in_decks(["1,234", "1.234", "€1,234", "€1.234"]) == dict.fromkeys(
        ["1,234", "1.234", "€1,234", "€1.234"], Decimal("1.234")
    )
    for text in ("1,234", "1.234"):
        with pytest.raises(ConfigError, match=r"ambiguous amount \(expected 1234 or 1\.2340"):
            parse_amount(text)


def test_a_percentage_is_no_price():
    assert (as_in_decks(["5%"])["5%"], as_typed("5%"), as_in_invoice("5%")) == (None, None, 5)


@pytest.mark.parametrize("frame", ["{}", "-{}", "EUR {}", "EUR{}", "{} €", "{}lei", "{}p"])
def test_one_character_changed_to_a_letter_gives_the_same_value_or_none(frame):
    column = [frame.format("0.75")] * 2
    letters, sign = find_unit_letters(column), -1 if "-" in frame else 1
    values = {
        frame.format(text[:place] + letter + text[place + 1 :]): sign * Decimal(value)
        for text, value in NUMBERS.items()
        for place, letter in product(range(len(text)), ascii_letters)
    }
    # This is also how the currency is spelt.
    values = {cell: value for cell, value in values.items() if not cell.startswith("EURO ")}
    in_python = {cell: parse_cell(cell, letters) for cell in values}
    assert {cell for cell, found in in_python.items() if found and values[cell] not in found.readings.values()} == set()
    assert {
        cell for cell, found in as_in_decks(values, letters=letters).items() if found not in {None, values[cell]}
    } == set()
