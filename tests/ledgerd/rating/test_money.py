"""Rounded amounts add up to their total, in worked examples."""

import pytest

from ledgerd.rating.money import round_to_total


@pytest.mark.parametrize(
    ("units", "total", "expected"),
    [
        ([33_350, 33_350, 33_350], "10.01", ["3.34", "3.34", "3.33"]),
        ([10_049, 10_049, 10_049], "3.01", ["1.01", "1.00", "1.00"]),
        ([-10_049, -10_049, 0, -10_049], "-3.01", ["-1.01", "-1.00", "0.00", "-1.00"]),
        ([12_300, -12_300], "0.00", ["1.23", "-1.23"]),
        ([], "0.00", []),
        ([5], "0.00", ["0.00"]),
    ],
)
def test_rounded_amounts_add_up_to_the_total(units: list[int], total: str, expected: list[str]) -> None:
    assert sorted(round_to_total(units, total)) == sorted(expected)
