"""An invoice's amount is read as the number that it shows, or not at all."""

from decimal import Decimal

import pytest

from ledgerd.tables.amounts import read_amount


@pytest.mark.parametrize("frame", ["{}", "EUR {}", "{} €", "{} INR", "{}lei"])
@pytest.mark.parametrize("text", ["15.00", "10.50", "101.01"])
def test_a_letter_typed_for_a_digit_never_gives_another_amount(frame, text):
    assert read_amount(frame.format(text), ".") == Decimal(text)
    for place, digit in enumerate(text[:-1]):
        for letter in {"0": "Oo", "1": "Il"}.get(digit, ""):
            assert read_amount(frame.format(text[:place] + letter + text[place + 1 :]), ".") is None


@pytest.mark.parametrize("text", ["1O", "2.5l", "O.50"])
def test_a_letter_at_either_end_is_not_taken_for_a_currency(text):
    assert read_amount(text, ".") is None
