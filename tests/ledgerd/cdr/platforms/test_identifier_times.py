"""Identifiers that tell when their call began."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.cdr.platforms.identifier_times import (
    find_date_order,
    find_start,
    possible_later_times,
    start_time_in_identifier,
)

VIENNA = ZoneInfo("Europe/Vienna")
ZONES = [
    "UTC",
    "Europe/Vienna",
    "America/New_York",
    "America/St_Johns",
    "Asia/Kolkata",
    "Asia/Kathmandu",
    "Pacific/Apia",
]


@pytest.mark.parametrize(
    ("identifier", "told_ms"),
    [
        ("1795514400.410", 1795514400000),
        ("pbx-2-1795514400.410", 1795514400000),
        ("1795514400123", 1795514400123),
        ("89d3af2d8f010000_3456", 1714458448777),
        ("00000C21DE5C2470_6531", None),
        ("a84b4c76e66710@192.0.2.17", None),
        ("31795514400.410", None),
        ("", None),
    ],
)
def test_time_is_extracted_from_an_identifier(identifier, told_ms):
    """Seconds, milliseconds, and those of 3CX from version 20 on; an older 3CX tells nothing."""
    assert start_time_in_identifier(identifier) == told_ms


@given(st.integers(1_700_000_000, 1_900_000_000), st.sampled_from(ZONES), st.sampled_from(ZONES), st.integers(0, 2))
def test_any_clock_is_found_out(begun_s, real, configured, late_s):
    """Whatever is configured, the row is put where its identifier has it, and told to be of another zone if it is."""
    shown = datetime.fromtimestamp(begun_s + late_s, ZoneInfo(real)).replace(tzinfo=None, fold=0)
    begun = find_start(shown, ZoneInfo(configured), "start", begun_s * 1000)
    assert begun.setup_ms == ((begun_s + late_s) * 1000,)
    offsets = {datetime.fromtimestamp(begun_s, ZoneInfo(name)).utcoffset() for name in (real, configured)}
    assert begun.is_other == (len(offsets) == 2)


def test_time_with_an_explicit_zone_ignores_the_identifier():
    time = datetime(2026, 11, 24, 11, tzinfo=UTC)
    assert find_start(time, VIENNA, "start", int(time.timestamp()) * 1000 - 3_600_000).setup_ms == (
        time.timestamp() * 1000,
    )


def test_end_time_uses_the_offset_inferred_for_the_start():
    shown = datetime.fromisoformat("2026-11-24 11:00:00")
    told_ms = int(shown.replace(tzinfo=VIENNA).timestamp()) * 1000
    begun = find_start(shown, UTC, "start", told_ms)
    end = shown + timedelta(minutes=5)
    assert possible_later_times(begun, end, UTC, "end", has_duration=False) == ([told_ms + 300_000], False)
    assert told_ms + 300_000 in possible_later_times(begun, end, UTC, "end", has_duration=True)[0]


@pytest.mark.parametrize(
    ("text", "order"),
    [
        ("05/11/2026 10:00", "dmy"),
        ("11/5/26 10:00 AM", "mdy"),
        ("11/6/2026 1:00", "mdy"),
        ("12/11/2026 10:00", ""),
        ("11/11/2026 10:00", ""),
        ("2026-11-05 10:00", ""),
    ],
)
def test_order_of_day_and_month_by_the_identifier(text, order):
    """Of 5 November; what is of another day tells nothing."""
    assert find_date_order(text, 1_793_872_800_000) == order
    assert find_date_order(text, None) == ""
