"""Figures in messages are formatted readably, and are never rounded."""

from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.rules import figure_formatting


@pytest.mark.parametrize(
    ("told", "expected"),
    [
        (figure_formatting.format_milli(4_178), "4.178"),
        (figure_formatting.format_milli(4_000), "4.0"),
        (figure_formatting.format_milli(0), "0.0"),
        (figure_formatting.format_ms(120_500), "120.5 ms"),
        (figure_formatting.format_ms(20_000), "20 ms"),
        (figure_formatting.format_ms(1), "0.001 ms"),
        (figure_formatting.format_percent(33_333), "3.3333 %"),
        (figure_formatting.format_percent(1_000_000), "100 %"),
        (figure_formatting.format_decimal(-1_500, 3), "-1.5"),
        (figure_formatting.format_decimal(-1, 3), "-0.001"),
    ],
)
def test_figures_are_formatted_exactly_without_extra_zeros(told, expected):
    assert told == expected


@given(st.integers(-(2**63), 2**63), st.integers(1, 6))
def test_nothing_is_rounded(value, places):
    assert Decimal(figure_formatting.format_decimal(value, places)).scaleb(places) == value
