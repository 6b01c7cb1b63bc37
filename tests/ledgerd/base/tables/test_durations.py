"""Lengths that say themselves what they are in."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.base.tables.durations import parse_duration_ms
from tests.ledgerd.base.tables.cells import DURATION_SPELLINGS


@pytest.mark.parametrize(("text", "span_ms"), DURATION_SPELLINGS)
def test_length_in_every_spelling(text, span_ms):
    assert {parse_duration_ms(text, is_clock=is_clock) for is_clock in (True, False)} == {span_ms}


@pytest.mark.parametrize(
    ("text", "span_ms"),
    [("5:36", 336_000), ("05:36.0", 336_000), ("0.0038889", 336_000), ("0.0275", 2_376_000), ("0", 0)],
)
def test_ambiguous_duration_is_parsed_only_in_a_clock_column(text, span_ms):
    """In any other it may be of hours and minutes, or a number of seconds."""
    assert parse_duration_ms(text, is_clock=True) == span_ms
    assert parse_duration_ms(text, is_clock=False) is None


@pytest.mark.parametrize(
    "text", ["", "65", "0.5", "PT", "m", "soon", "336s (5m 35s)", "336 (336)", "(336s)", "soon (336s)"]
)
def test_invalid_duration_is_refused(text):
    assert parse_duration_ms(text, is_clock=True) is None


@pytest.mark.parametrize(
    "text",
    [
        "0.4520001411437988",
        "0.30000000000000004",
        "0.000412",
        "0.0275",
        "0.0100002288818359",
        "0.123456789",
        "0.500000000000001",
        "0.500000000",
    ],
)
def test_fractional_seconds_are_not_taken_for_a_fraction_of_a_day(text):
    assert parse_duration_ms(text, is_clock=False) is None


@given(st.integers(0, 86_399))
def test_every_second_survives_a_part_of_a_day(seconds):
    assert parse_duration_ms(f"{seconds / 86_400:.12f}", is_clock=True) == seconds * 1000


@pytest.mark.parametrize(
    ("text", "span_ms"), [("0d 00:05:36", 336_000), ("1d 00:05:36", 86_736_000), ("5' 36\"", 336_000)]
)
def test_durations_with_days_or_prime_marks_are_parsed(text, span_ms):
    assert {parse_duration_ms(text, is_clock=is_clock) for is_clock in (True, False)} == {span_ms}


def test_six_digits_are_read_as_hhmmss_only_in_a_clock_column():
    assert (parse_duration_ms("000536", is_clock=True), parse_duration_ms("000536", is_clock=False)) == (336_000, None)
