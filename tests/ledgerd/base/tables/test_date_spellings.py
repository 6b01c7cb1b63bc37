"""Times that routers, databases, programs and spreadsheets write in ways of their own."""

from contextlib import suppress
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import FieldError
from ledgerd.cdr.platforms.local_times import parse_time_in_format, possible_times
from tests.ledgerd.base.tables.cells import SPELLED_TIME, TIME_SPELLINGS

AT = SPELLED_TIME
VIENNA = ZoneInfo("Europe/Vienna")


def moments(text: str, form: str = "iso", zone=UTC) -> list[datetime]:
    """Return every moment that a text can mean."""
    found, _ = possible_times(parse_time_in_format(text, form, "start", zone).time, zone, "start")
    return [datetime.fromtimestamp(ms / 1000, UTC) for ms in found]


@pytest.mark.parametrize("text", TIME_SPELLINGS)
def test_every_time_spelling_parses_to_the_same_instant(text):
    assert moments(text) == [AT]


def test_am_pm_marker_before_the_time_is_parsed():
    """At noon and at midnight, too."""
    for text, hour in (("\u4e0b\u534812:05", 12), ("\u4e0a\u534812:05", 0), ("\uc624\ud6c4 6:05", 18)):
        assert [at.hour for at in moments(f"2026/11/24 {text}")] == [hour]


@pytest.mark.parametrize(
    ("date", "time"),
    [
        ("24/11/2026 00:00:00", "11:00:05"),
        ("24/11/2026", "30/12/1899 11:00:05"),
        ("24/11/2026", "1899-12-30 11:00:05"),
        ("2026-11-24 00:00:00", "1900-01-00 11:00:05"),
        ("24/11/2026 12:00:00 AM", "30/12/1899 11:00:05 AM"),
        ("46350", "11:00:05"),
        ("46350", "0.4583912037"),
        ("24/11/2026", "0,458391203703704"),
        ("20261124", "110005"),
    ],
)
def test_placeholder_parts_of_split_date_and_time_columns_are_ignored(date, time):
    """To a spreadsheet both are moments: the date at midnight, the time on the first day that it knows."""
    assert moments(f"{date} {time}", "%d/%m/%Y %H:%M:%S") == [AT]


def test_midnight_in_a_separate_time_column_is_accepted():
    assert moments("24/11/2026 00:00:00 00:00:00", "%d/%m/%Y %H:%M:%S") == [datetime(2026, 11, 24, tzinfo=UTC)]


@pytest.mark.parametrize("text", ["2026-11-24", "20261124", "2026-W48-2", "24.11.2026"])
def test_a_day_without_a_time_is_refused(text):
    """Every call of it would have begun at midnight."""
    with pytest.raises(FieldError, match="the date has no time of day"):
        parse_time_in_format(text, "iso", "start")


def test_zone_abbreviation_must_belong_to_the_configured_zone():
    """Of the hour that comes twice it tells which; and CST is said on three continents."""
    assert moments("2026-10-25 02:30:00 CEST", zone=VIENNA) == [datetime(2026, 10, 25, 0, 30, tzinfo=UTC)]
    assert moments("2026-10-25 02:30:00 CET", zone=VIENNA) == [datetime(2026, 10, 25, 1, 30, tzinfo=UTC)]
    assert moments("*11:00:00.000 CET Tue Nov 24 2026", "%H:%M:%S.%f %Z %a %b %d %Y", VIENNA)[0].hour == 10
    with pytest.raises(FieldError, match="unexpected time zone CST") as caught:
        parse_time_in_format("2026-11-24 11:00:05 CST", "iso", "start", VIENNA)
    assert caught.value.expected == "a time in Europe/Vienna"


@given(st.text(max_size=40) | st.from_regex(r"[0-9:/. TZ*+-]{1,40}", fullmatch=True))
def test_no_text_breaks_it(text):
    """What comes out is a moment, or a sentence for whoever wrote it."""
    with suppress(FieldError):
        assert parse_time_in_format(text, "iso", "start").step_ms > 0


@pytest.mark.parametrize("text", ["*12:00:05.000 CET Tue Nov 24 2026", "Tue Nov 24 12:00:05 CET 2026"])
def test_zone_abbreviation_inside_a_date_must_match_the_configured_zone(text):
    """Gateways and ``date`` write it there; it counts if it is one of the mapping's zone."""
    assert moments(text, zone=VIENNA) == [AT]
    with pytest.raises(FieldError, match="unexpected time zone CET"):
        moments(text)


@pytest.mark.parametrize("text", ["2026-11-21T24:00:00", "2026-11-21 24:00", "20261121T240000"])
def test_the_hour_24_is_refused_with_every_version_of_python(text):
    with pytest.raises(FieldError):
        parse_time_in_format(text, "iso", "start")
