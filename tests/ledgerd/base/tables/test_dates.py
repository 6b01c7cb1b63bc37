"""Dates in every spelling that has one meaning, and in those that have two."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import FieldError
from ledgerd.base.tables.dates import date_order_of_format, parse_date
from ledgerd.cdr.platforms.local_times import parse_time_in_format

AT = datetime.fromisoformat("2026-11-24 11:00:05")
IN_NOVEMBER = AT.replace(day=5)
FIRST_DAY = datetime.fromisoformat("1899-12-30")


@pytest.mark.parametrize(
    "text",
    [
        "2026-11-24 11:00:05",
        "2026-11-24T11:00:05",
        "2026/11/24 11:00:05",
        "2026.11.24 11:00:05",
        "24.11.2026 11:00:05",
        "24.11.26 11:00:05",
        "24/11/2026 11:00:05",
        "11/24/2026 11:00:05",
        "11/24/2026 11:00:05 AM",
        "11/24/26, 11:00:05 a.m.",
        "24-Nov-26 11:00:05",
        "24 Nov 2026 11:00:05",
        "24. November 2026 11:00:05",
        "24 novembre 2026 11:00:05",
        "Tue, 24 Nov 2026 11:00:05",
        "Nov 24, 2026 11:00:05 AM",
        "24.11.2026 11.00.05",
        "46350.4583912037",
        "46350,4583912037",
    ],
)
def test_every_date_spelling_parses_to_the_same_instant(text):
    written = parse_date(text, "start")
    assert (written.time, written.step_ms) == (AT, 1000)


def test_parsed_time_reports_its_precision():
    """Without seconds, with parts of them, and as a count of days that was cut off."""
    assert parse_date("24.11.2026 11:00", "start") == (AT.replace(second=0), 60_000)
    assert parse_date("2026-11-24 11:00:05.25", "start") == (AT.replace(microsecond=250_000), 1)
    assert parse_date("46350.4583", "start") == (AT.replace(second=0), 8642)


def test_explicit_utc_offset_is_applied():
    for text in (
        "2026-11-24 11:00:05Z",
        "2026-11-24T11:00:05 UTC",
        "2026-11-24 12:00:05+01",
        "2026-11-24 12:00:05 +0100",
    ):
        assert parse_date(text, "start").time == AT.replace(tzinfo=UTC)


@pytest.mark.parametrize("text", ["05/11/2026 11:00", "5-11-2026 11:00", "05/11/26 11:00 PM"])
def test_ambiguous_date_is_refused_unless_the_order_is_given(text):
    """Of May or of November: only whoever knows the order can say."""
    with pytest.raises(FieldError, match="ambiguous date") as caught:
        parse_date(text, "start (Begin)")
    assert caught.value.where == "start (Begin)"
    assert parse_date(text, "start", "dmy").time.month == 11
    assert parse_date(text, "start", "mdy").time.month == 5


def test_unambiguous_date_needs_no_order_and_refuses_a_wrong_one():
    assert parse_date("11/11/2026 11:00", "start").time.day == 11
    assert parse_date("05.11.2026 11:00", "start").time.month == 11
    with pytest.raises(FieldError, match="day and month are swapped"):
        parse_date("11/24/2026 11:00", "start", "dmy")


@pytest.mark.parametrize("text", ["24.13.2026 11:00", "2026-02-30 11:00", "11/24/2026 13:00 PM", "24/11/2026 25:00"])
def test_nonexistent_date_or_time_is_refused(text):
    with pytest.raises(FieldError, match="invalid date"):
        parse_date(text, "start")


@pytest.mark.parametrize(
    "text", ["", "x", "24.11.2026", "46350", "46350.4", "11:00:05", "24 Foo 2026 11:00", "442079460101"]
)
def test_text_without_both_date_and_time_parses_to_none(text):
    """A day alone is none: when on it is what counts."""
    assert parse_date(text, "start") is None


@pytest.mark.parametrize(
    ("form", "order"),
    [
        ("%d.%m.%Y %H:%M", ("dmy", ".")),
        ("%m/%d/%y %I:%M %p", ("mdy", "/")),
        ("%Y-%m-%d %H:%M", ("", "")),
        ("iso", ("", "")),
    ],
)
def test_date_order_is_derived_from_the_format_string(form, order):
    assert date_order_of_format(form) == order


def test_date_order_of_a_format_applies_only_to_the_same_separator():
    """Its order holds for the same marks: whoever made others of them may have changed it, too."""
    form = "%d/%m/%Y %H:%M:%S"
    for text in ("05/11/2026 11:00:05", "05/11/2026 11:00", "2026-11-05 11:00:05", "05-Nov-26 11:00:05"):
        assert parse_time_in_format(text, form, "start").time.replace(second=5) == IN_NOVEMBER
    with pytest.raises(FieldError, match="ambiguous date"):
        parse_time_in_format("05-11-2026 11:00:05", form, "start")
    with pytest.raises(FieldError, match="day and month are swapped"):
        parse_time_in_format("11/24/2026 11:00:05", form, "start")
    assert parse_time_in_format("11-05-2026 11:00:05", form, "start", order="mdy").time == IN_NOVEMBER


@given(st.datetimes(AT.replace(1970), AT.replace(2069)), st.integers(6, 15))
def test_every_second_survives_a_count_of_days(time, places):
    time = time.replace(microsecond=0)
    days = (time - FIRST_DAY) / timedelta(days=1)
    found = parse_date(f"{days:.{places}f}", "start").time
    assert abs(found - time) <= timedelta(seconds=places == 6)


@given(st.text(alphabet="0123456789 /.-:TAPMZnov+", max_size=30))
def test_no_text_crashes(text):
    with suppress(FieldError):
        parse_date(text, "start")
