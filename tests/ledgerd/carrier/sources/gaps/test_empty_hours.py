"""Hours without calls are questioned only if their source is usually busy then.

For a long run, set LEDGERD_HISTORIES to a range of seeds, such as 1-50.
"""

import os
from collections import Counter
from datetime import date, timedelta
from random import Random

import pytest
from harness.reference_carrier.partners import Shape, make_partners
from harness.reference_carrier.traffic import Traffic

from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.sources.gaps.empty_hours import FOREVER, find_gaps, find_missing_start
from ledgerd.carrier.sources.gaps.thin_days import find_thin_days
from ledgerd.carrier.sources.source_counts import HourCount

FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_HISTORIES", "1-3").partition("-")
SEEDS = range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1)
MONDAY = 24 * (date(2027, 6, 7) - date(1970, 1, 1)).days
END = 35 * 24


def steady(_day, _hour):
    return 40


def office(day, hour):
    return 40 if day % 7 < 5 and 8 <= hour < 18 else 0


def hours_of(rate, without=()):
    counts = {hour: rate(*divmod(hour, 24)) for hour in range(END) if hour not in without}
    return {MONDAY + hour: HourCount(calls, calls, 0) for hour, calls in counts.items() if calls}


def gaps_in(*sources, quiet=()):
    named = {str(index): hours for index, hours in enumerate(sources)}
    gaps = find_gaps(named, range(MONDAY, MONDAY + END), now_hour=MONDAY + END, quiet={"0": quiet})
    return [(gap.hours.start - MONDAY, gap.hours.stop - MONDAY) for gap in gaps]


@pytest.mark.parametrize(
    ("rate", "missing", "gaps"),
    [
        pytest.param(steady, [250], [(250, 251)], id="one hour"),
        pytest.param(steady, range(240, 264), [(240, 264)], id="a day"),
        pytest.param(steady, range(END - 30, END), [(END - 30, END)], id="the feed has stopped"),
        pytest.param(steady, range(240), [], id="before the first call"),
        pytest.param(lambda _, hour: 10 * (hour == 9), range(168, 336), [(154, 345)], id="a week of few calls"),
        pytest.param(office, [], [], id="nights and weekends"),
        pytest.param(office, range(252, 255), [(252, 255)], id="office hours"),
        pytest.param(office, range(336, 504), [(282, 512)], id="a working week"),
        pytest.param(office, range(360, 384), [(354, 392)], id="a working day"),
        pytest.param(lambda *time: office(*time) // 20, range(360, 384), [], id="a small office's day off"),
        pytest.param(lambda day, hour: office(day, hour + (day >= 28)), [], [], id="summer time"),
    ],
)
def test_gaps(rate, missing, gaps):
    assert gaps_in(hours_of(rate, missing)) == gaps


@pytest.mark.parametrize(("stop", "resumed"), [(END, END), (25 * 24, 25 * 24 + 8)], ids=["for good", "for two days"])
def test_a_feed_that_fades_before_it_stops_is_questioned(stop, resumed):
    hours = hours_of(lambda day, hour: office(day, hour) // (3 if day == 22 else 1), range(23 * 24, stop))
    assert gaps_in(hours) == [(22 * 24 + 18, resumed)]


def test_an_empty_day_excuses_neither_its_weekday_nor_a_holiday():
    monday = 24 * (date(2026, 12, 21) - date(1970, 1, 1)).days
    present = [*range(-48, 0), *range(24, 73), *range(96, 144)]
    hours, span = {monday + hour: HourCount(25, 25, 0) for hour in present}, range(monday, monday + 216)
    gaps = find_gaps({"switch": hours}, span, now_hour=span.stop, quiet={})
    assert [[each.calls for each in gap.days] for gap in gaps] == [[600], [575], [600, 600, 600]]


def test_a_stray_call_does_not_hide_a_dead_week():
    stray = 16 * 24 + 12
    hours = hours_of(office, range(14 * 24, 21 * 24)) | {MONDAY + stray: HourCount(1, 1, 0)}
    assert gaps_in(hours) == [(282, stray), (stray + 1, 512)]


def test_another_source_stands_in_only_with_more_than_its_usual_calls():
    live = hours_of(steady, range(240, 264))
    assert gaps_in(live, hours_of(steady)) == [(240, 264)]
    assert gaps_in(live, hours_of(lambda day, _: 40 * (day == 10))) == []


def test_a_decision_covers_only_its_hours():
    hours = hours_of(steady, [250, 400, *range(700, END)])
    assert gaps_in(hours, quiet=[range(MONDAY + 250, MONDAY + 251), range(MONDAY + 700, FOREVER)]) == [(400, 401)]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_clean_month_of_the_reference_carrier_asks_nothing(seed):
    draw = Random(seed)
    shape = Shape(
        today=date(2027, 1, 1) + timedelta(draw.randrange(365)), seed=seed, partners=4, days=35, prefixes=50, us_rows=10
    )
    setups = [(call.setup_ms // HOUR_MS, call.talk_ms) for call in Traffic(shape, make_partners(shape)).history(20_000)]
    span = range(min(setups)[0], max(setups)[0] + 1)
    for size in (30, 100, 300, 1_000, 3_000, 10_000, len(setups)):
        sample = draw.sample(setups, size)
        rows, calls = Counter(hour for hour, _ in sample), Counter(hour for hour, talk_ms in sample if talk_ms)
        hours = {hour: HourCount(rows[hour], calls[hour], 0) for hour in rows}
        assert find_gaps({"switch": hours}, span, now_hour=span.stop, quiet={}) == []
        assert find_thin_days(hours, []) == []
    peak = max(range(span.start + 48, span.stop - 48), key=lambda hour: sum(calls[hour + step] for step in range(4)))
    damaged = {hour: count for hour, count in hours.items() if not peak <= hour < peak + 4}
    assert [gap.hours for gap in find_gaps({"switch": damaged}, span, now_hour=span.stop, quiet={})] == [
        range(peak, peak + 4)
    ]


def test_an_office_may_close_for_easter():
    weeks = (date(2027, 6, 7) - date(2027, 3, 15)).days * 24
    hours = {hour - weeks: count for hour, count in hours_of(office, range(11 * 24, 15 * 24)).items()}
    span = range(MONDAY - weeks, MONDAY - weeks + END)
    assert find_gaps({"office": hours}, span, now_hour=span.stop, quiet={}) == []


@pytest.mark.parametrize(
    ("rate", "missing", "gaps"),
    [
        pytest.param(steady, range(48, END), [(48, END)], id="it stops after two days"),
        pytest.param(office, range(24, END), [(18, END)], id="it stops after one working day"),
        pytest.param(steady, range(3, END), [], id="a trial"),
        pytest.param(steady, [*range(END - 24), END - 9], [(END - 9, END - 8)], id="an hour of its first day"),
        pytest.param(steady, [*range(END - 48), END - 9], [(END - 9, END - 8)], id="an hour of its second day"),
        pytest.param(office, range(END - 96), [], id="its first night and weekend"),
    ],
)
def test_gaps_of_a_new_source(rate, missing, gaps):
    assert gaps_in(hours_of(rate, missing)) == gaps


@pytest.mark.parametrize(("days", "is_asked"), [((2, 10), False), ((2, 3), True), ((4, 7), True)])
def test_two_mornings_are_a_pattern_only_if_one_follows_the_other(days, is_asked):
    gaps = gaps_in(hours_of(lambda day, hour: 9 * (day in days and 8 <= hour < 13)))
    assert any(stop == END for _, stop in gaps) == is_asked


DAILY_WEIGHTS = [1, 1, 1, 1, 1, 2, 3, 6, 12, 16, 17, 16, 13, 15, 16, 15, 13, 10, 8, 6, 4, 3, 2, 1]


def small_source(seed, without=(), days=14):
    """Return a source with about 170 rows on a working day and half as many at weekends. Two in three are answered."""
    draw, rows, calls = Random(seed), Counter(), Counter()
    for day in range(days):
        usual = 170 if day % 7 < 5 else 85
        for hour in draw.choices(range(24), DAILY_WEIGHTS, k=round(draw.gauss(usual, usual**0.5))):
            rows[24 * day + hour] += 1
            calls[24 * day + hour] += draw.random() < 0.65
    return {MONDAY + hour: HourCount(rows[hour], calls[hour], 0) for hour in rows if hour not in without}


def stops(hours, until):
    """Return whether a gap stops a period that ends at an hour."""
    return bool(find_gaps({"0": hours}, range(MONDAY, MONDAY + until), now_hour=MONDAY + END, quiet={}))


@pytest.mark.parametrize("offset", [-1, 0, 1, 5], ids=lambda offset: f"midnight at {offset:+} h")
def test_the_quiet_end_of_a_period_does_not_wait_for_the_next_import(offset):
    until = 12 * 24 + offset
    for seed in range(10):
        assert not stops(small_source(seed, range(until - 2, END)), until)


@pytest.mark.parametrize("last_hour", [0, 12, 16])
def test_a_feed_that_dies_in_the_last_busy_hours_stops_the_period(last_hour):
    assert all(stops(small_source(seed, range(11 * 24 + last_hour, END)), 12 * 24) for seed in range(10))


def test_an_outage_stops_a_period_that_has_only_its_first_hours():
    assert stops(small_source(1, range(9 * 24 - 2, 11 * 24)), 9 * 24)


@pytest.mark.parametrize(
    ("missing", "gaps"),
    [
        pytest.param(range(400, 520), [(400, 520)], id="calls on both sides"),
        pytest.param(range(300, 520), [(300, 520)], id="only the later calls"),
        pytest.param(range(400, END), [(400, END)], id="only the earlier calls"),
        pytest.param(range(300, 700), [], id="it has resumed"),
        pytest.param(range(301, 699), [], id="calls that were in progress"),
    ],
)
def test_a_decision_ends_when_its_hours_get_calls(missing, gaps):
    assert gaps_in(hours_of(steady, missing), quiet=[range(MONDAY + 300, MONDAY + 700)]) == gaps


@pytest.mark.parametrize("lost", [range(17, 24), range(13, 15)], ids=["an evening", "two afternoon hours"])
def test_unanswered_rows_show_the_gaps_of_a_small_source(lost):
    without = [9 * 24 + hour for hour in lost]
    assert sum(stops(small_source(seed, without), 14 * 24) for seed in range(40)) >= 36


def test_a_small_source_that_varies_by_chance_asks_nothing():
    assert not any(stops(small_source(seed), 14 * 24) for seed in range(40))


def test_a_source_may_close_early_on_fridays():
    assert gaps_in(hours_of(lambda day, hour: office(day, hour) * (day % 7 != 4 or hour < 13))) == []


@pytest.mark.parametrize(
    ("rate", "earlier", "calls"),
    [
        pytest.param(steady, range(24), 960, id="a day"),
        pytest.param(steady, range(1, 24), 0, id="less than a day"),
        pytest.param(office, range(32), 400, id="a working day"),
        pytest.param(office, range(120, 176), 0, id="a weekend"),
        pytest.param(lambda *time: office(*time) // 20, range(32), 0, id="few calls"),
        pytest.param(lambda day, hour: 40 * (day == 1 and hour < 3), range(24), 0, id="no pattern"),
    ],
)
def test_the_calls_before_the_first_are_estimated_by_the_pattern(rate, earlier, calls):
    days = find_missing_start(hours_of(rate, range(earlier.stop)), MONDAY + earlier.start)
    assert sum(each.calls for each in days) == calls


def test_several_cut_files_do_not_excuse_each_other():
    without = [24 * day + hour for day in (2, 10, 15, 21) for hour in range(17, 24)]
    span = range(MONDAY, MONDAY + 30 * 24)
    sources = ({"0": small_source(seed, without, days=30)} for seed in range(20))
    assert sum(len(find_gaps(each, span, now_hour=span.stop, quiet={})) for each in sources) >= 76
