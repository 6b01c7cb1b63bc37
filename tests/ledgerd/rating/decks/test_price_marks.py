"""A price or a date is read with all that its cell says, or the deck is refused."""

from datetime import UTC, datetime
from decimal import Decimal
from random import Random

import duckdb
import pytest

from ledger.errors import InputError
from ledgerd.rating.decks.price_list import load_price_list
from ledgerd.rating.money import RATE_PLACES


def load(folder, header, cells, column="rate"):
    """Return a column of a deck that has a row for each cell, and the deck's currency."""
    rows = "".join(f"{30 + place},{cell}\n" for place, cell in enumerate(cells))
    (folder / "deck.csv").write_text(f"Prefix,{header}\n{rows}")
    with duckdb.connect() as db:
        deck = load_price_list(db, folder / "deck.csv", folder)
        rows = db.execute("SELECT * FROM price_list ORDER BY prefix")
        place = [name for name, *_ in rows.description].index(column)
        return [row[place] for row in rows.fetchall()], deck.currency


def read_rates(folder, cells, header="Rate (EUR)"):
    rates, _ = load(folder, header, [f'"{cell}"' for cell in cells])
    return [Decimal(rate).scaleb(-RATE_PLACES) for rate in rates]


@pytest.mark.parametrize(
    ("cell", "cause"),
    [
        ("0.012 USD", "another currency"),
        ("£0.012", "another currency"),
        ("$0.012", "another currency"),
        ("1.2 cents", "a different unit"),
        ("1.2¢", "a different unit"),
        ("0.0002/sec", "a different unit"),
        ("0.012 per call", "a different unit"),
        ("0.012 (peak)", "invalid price"),
    ],
)
def test_a_price_that_contradicts_its_column_is_refused_with_its_line(cell, cause, tmp_path):
    with pytest.raises(InputError, match=cause) as raised:
        read_rates(tmp_path, ["0.02", "0.03", cell])
    assert "line 4" in str(raised.value)


@pytest.mark.parametrize(
    ("form", "per_minute"),
    [("{} €/min", "0.6"), ("{} cents/min", "0.006"), ("{}/sec", "36"), ("{}c", "0.006"), ("{} kr", "0.6")],
)
def test_the_unit_that_all_prices_have_applies(form, per_minute, tmp_path):
    cells = [form.format("0.60"), "0", form.format("0.60")]
    assert read_rates(tmp_path, cells, "Rate") == [Decimal(per_minute), 0, Decimal(per_minute)]


def test_a_price_in_pounds_is_not_read_as_pence(tmp_path):
    with pytest.raises(InputError, match="a different unit"):
        read_rates(tmp_path, ["1.5", "2.5", "£1.20"], "Rate (pence per minute)")


def test_the_prices_of_a_deck_without_a_stated_currency_must_agree(tmp_path):
    assert load(tmp_path, "Rate", ["0.02", "£0.03", "0.04 GBP"])[1] == "GBP"
    with pytest.raises(InputError, match="another currency"):
        load(tmp_path, "Rate", ["0.02", "£0.03", "€0.04"])


def test_a_fee_is_per_call_and_in_the_currency_of_its_row(tmp_path):
    header = "Currency,Rate,Connection Fee"
    assert load(tmp_path, header, ["CAD,$0.02,$0.05/call", "CAD,0.02/min,0.05 CAD"], "fee")[0] == [5_000_000] * 2
    for fee in ("0.05/min", "0.05 USD"):
        with pytest.raises(InputError, match=r"a different unit|another currency"):
            load(tmp_path, header, ["CAD,0.02,0.05", f"CAD,0.02,{fee}"])


@pytest.mark.slow
def test_a_decorated_price_gives_its_own_value_or_is_refused(tmp_path):
    """No mark turns a price in euros per minute into another, and none that changes its meaning is dropped."""
    draw = Random(1)
    neutral = ["", "", "", " ", "€", " EUR", " €", "/min", " per minute", *"!#&*;<=>?@^_~\u00b2\u2020", " + 1", " (2)"]
    changing = ["$", "£", " USD", " chf", " ct", " pence", "¢", "/s", " per second", "/call", " k", " max", "%", "-"]
    accepted = 0
    for _ in range(60):
        marks = [draw.choice(["", "", "", "€", "EUR ", "$", "£", "-"]), *draw.choices(neutral + changing, k=1)]
        cell = draw.choice(["0.012", "0,012", "1.2E-2"]).join(marks)
        try:
            rates = read_rates(tmp_path, ["0.02", "0.03", cell])
        except InputError:
            continue
        assert (rates[2], set(marks) & set(changing)) == (Decimal("0.012"), set()), cell
        accepted += 1
    assert accepted


@pytest.mark.parametrize("cell", ["28122026", "12282026", "122826"])
def test_an_effective_date_may_be_bare_digits(cell, tmp_path):
    starts_ms, _ = load(tmp_path, "Rate,Effective Date", [f"0.02,{cell}"] * 2, "from_ms")
    assert starts_ms == [datetime(2026, 12, 28, tzinfo=UTC).timestamp() * 1000] * 2


def test_a_bare_effective_date_with_two_readings_is_asked_about(tmp_path):
    with pytest.raises(InputError, match="ambiguous date"):
        load(tmp_path, "Rate,Effective Date", ["0.02,05112026"] * 2)
