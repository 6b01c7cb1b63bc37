"""Which billing day and period a call belongs to, against the calendar."""

from datetime import date, datetime, timedelta
from itertools import groupby

import pytest

from ledger.errors import ConfigError
from ledger.util.time_units import HOUR_MS
from ledgerd.rating.periods import EPOCH, Calendar, format_period, overlaps, parse_period_days, period_of, runs_of

NAMES = {
    "day": str,
    "week": lambda day: f"{day:%G-W%V}",
    "half-month": lambda day: f"{day:%Y-%m}-H{1 + (day.day > 15)}",
    "month": lambda day: f"{day:%Y-%m}",
}
MARCH_28 = (date(2027, 3, 28) - EPOCH).days


@pytest.mark.parametrize("cycle", NAMES)
def test_a_period_has_exactly_the_days_with_its_name(cycle):
    first, last = ((day - EPOCH).days for day in (date(2027, 11, 1), date(2028, 4, 30)))
    for name, group in groupby(range(first, last + 1), key=lambda day: NAMES[cycle](EPOCH + timedelta(day))):
        days = list(group)
        assert {period_of(day, cycle) for day in days} == {parse_period_days(name)} == {(days[0], days[-1])}
        assert format_period((days[0], days[-1])) == name


def test_ranges_include_both_ends():
    assert format_period(parse_period_days("2027-01-05..2027-02-04")) == "2027-01-05..2027-02-04"
    for text in ("2027-01-05..2027-02-05", "2027-01-05..2027-01-04", "January"):
        with pytest.raises(ConfigError, match="invalid period"):
            parse_period_days(text)
    assert [first for first in range(9) if overlaps((first, first + 1), (3, 5))] == [2, 3, 4, 5]
    assert runs_of([7, 1, 2, 3, 5]) == [(1, 3), (5, 5), (7, 7)]


def test_days_begin_at_midnight_in_the_zone_of_their_agreement():
    calendar = Calendar(((MARCH_28 - 1, "Europe/Berlin"), (MARCH_28 + 2, "America/New_York")))
    for day, start in enumerate(("26T00", "26T23", "27T23", "28T22", "30T04", "31T04"), MARCH_28 - 2):
        start_ms = 1000 * int(datetime.fromisoformat(f"2027-03-{start}:00Z").timestamp())
        assert (calendar.start_ms(day), calendar.day_of(start_ms - 1), calendar.day_of(start_ms)) == (
            start_ms,
            day - 1,
            day,
        )
    changes = calendar.offset_changes((MARCH_28 - 2, MARCH_28 + 3))
    assert [(day - MARCH_28, offset / HOUR_MS) for day, offset in changes] == [(-2, 0), (0, 1), (1, 2), (3, -4)]
