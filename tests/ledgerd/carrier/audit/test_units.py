"""Periods and amounts in the audit."""

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.audit.units import format_amount, format_days, parse_period, round_amount


@pytest.mark.parametrize(
    ("text", "days"),
    [
        ("2026", "2026-01-01..2026-12-31"),
        ("2028-02", "2028-02-01..2028-02-29"),
        ("2026-04..2027-03", "2026-04-01..2027-03-31"),
        ("2026-11-H2", "2026-11-16..2026-11-30"),
        ("2027-W01", "2027-01-04..2027-01-10"),
        ("2026-11-05", "2026-11-05"),
    ],
)
def test_periods(text, days):
    assert format_days(parse_period(text)) == days


@pytest.mark.parametrize("text", ["26", "2026-13", "2027..2026", "1960", "last year"])
def test_invalid_periods_are_refused(text):
    with pytest.raises(ConfigError, match="invalid period"):
        parse_period(text)


def test_amounts_are_rounded_half_away_from_zero_and_printed_exactly():
    assert [round_amount(units, 2) for units in (149, 150, -150)] == [100, 200, -200]
    assert [format_amount(units, "EUR") for units in (0, -1, 12_500)] == ["0.00 EUR", "-0.0001 EUR", "1.25 EUR"]
