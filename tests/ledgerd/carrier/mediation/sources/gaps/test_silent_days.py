"""Empty days between busy ones stop a closing, thin ones are pointed out, and ordinary weeks are neither."""

from random import Random

import pytest

from ledgerd.carrier.mediation.sources.gaps.silent_days import Pace, find_silent_days, find_thin_days
from ledgerd.carrier.mediation.sources.source_counts import HourCount

MONDAY = 20_605
MONTH = MONDAY, MONDAY + 30


def make_days(calls, *, weekend=1.0, without=()):
    days = (day for day in range(31) if day not in without)
    received = {MONDAY + day: round(calls * (1 if day % 7 < 5 else weekend)) for day in days}
    return {day: count for day, count in received.items() if count}


@pytest.mark.parametrize(
    ("calls", "empty", "is_silent"),
    [(500, [9], True), (499, [9], False), (250, [9, 10], True), (10, range(7, 12), True), (9, range(7, 12), False)],
)
def test_empty_days_are_silent_if_enough_calls_are_usual(calls, empty, is_silent):
    silent = find_silent_days(make_days(calls, weekend=0, without=empty), MONTH)
    assert silent == ({MONDAY + day: calls for day in empty} if is_silent else {})


@pytest.mark.parametrize(("calls", "is_thin"), [(0, True), (24, True), (25, False)])
def test_a_day_is_thin_with_under_a_quarter_of_its_usual_calls(calls, is_thin):
    received = make_days(100, weekend=0.1) | {MONDAY + 16: calls}
    assert find_thin_days(received, MONTH) == ({MONDAY + 16: 100} if is_thin else {})


@pytest.mark.parametrize("weekend", [0, 0.02, 0.6])
@pytest.mark.parametrize("calls", [3, 40, 5_000])
def test_ordinary_weeks_are_neither(calls, weekend):
    draw = Random(calls)
    for _ in range(20):
        usual = make_days(calls, weekend=weekend)
        received = {day: max(round(count * draw.lognormvariate(0, 0.2)), 1) for day, count in usual.items()}
        assert (find_silent_days(received, MONTH), find_thin_days(received, MONTH)) == ({}, {})


def test_a_feed_may_be_silent_for_a_day_more_than_its_longest_pause():
    office = {day * 24 + hour: HourCount(5, 2, 100) for day in (0, 1, 2, 3, 4, 7) for hour in range(9, 17)}
    pace = Pace.of(office, range(1_000))
    assert (pace.hours, pace.usual_silence_hours, pace.days_with_calls) == (range(9, 185), 64 + 24, 6)
    assert pace.calls_in(88) == 48
