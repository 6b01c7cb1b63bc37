"""Totals in currencies with any number of decimals, against the decimal module."""

from decimal import ROUND_HALF_UP, Decimal

import pytest

from ledger.errors import ConfigError
from ledgerd.rating.currencies import format_money, has_unusual_places, iso_places
from ledgerd.rating.money import format_amount, format_total, parse_amount, round_to_total, round_total


@pytest.mark.parametrize(("currency", "step"), [("JPY", "1"), ("EUR", "0.01"), ("KWD", "0.001"), ("CLF", "0.0001")])
def test_a_half_is_rounded_away_from_zero(currency, step):
    assert has_unusual_places(["USD", currency]) == (currency != "EUR")
    for units in (sign * size for size in (0, 1, 4, 5, 49, 50, 250, 4999, 5000, 10**17 + 50) for sign in (1, -1)):
        expected = (Decimal(units) / 10_000).quantize(Decimal(step), ROUND_HALF_UP) + 0
        assert format_total(units, iso_places(currency)) == str(expected)
        assert format_money(round_total(units, iso_places(currency)), currency) == str(expected)
        assert Decimal(format_money(units, currency)) * 10_000 == units


@pytest.mark.parametrize(
    ("units", "total", "places", "expected"),
    [
        ([0, 130, 240, 120], "0.05", 2, "0.00 0.01 0.03 0.01"),
        ([170, 260, 150, 250], "0.08", 2, "0.02 0.03 0.01 0.02"),
        ([0, 100], "0.03", 2, "0.00 0.03"),
        ([24_000, 14_500], "4", 0, "2 2"),
        ([1], "0.0002", 4, "0.0002"),
    ],
)
def test_the_parts_that_were_rounded_furthest_give_way(units, total, places, expected):
    assert round_to_total(units, total, places) == expected.split()


def test_typed_amounts_are_read_exactly_or_refused():
    assert [format_amount(parse_amount(text)) for text in (" 12,5", "0.0010", "100")] == ["12.50", "0.0010", "100.00"]
    assert parse_amount("922337203685477.5807") == 2**63 - 1
    for text in ("1.234", "0.00001", "5 EUR", "five", "922337203685477.5808"):
        with pytest.raises(ConfigError, match="amount"):
            parse_amount(text)
