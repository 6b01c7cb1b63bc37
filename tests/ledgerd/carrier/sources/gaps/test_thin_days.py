"""A source that has clearly fewer calls than usual is questioned, unless it often varies that much."""

from collections import Counter
from datetime import date
from random import Random

import pytest

from ledgerd.carrier.sources.gaps.thin_days import find_thin_days
from ledgerd.carrier.sources.source_counts import HourCount
from tests.ledgerd.carrier.sources.gaps.test_empty_hours import END, MONDAY, SEEDS, gaps_in, hours_of, office, steady


def thinned(rate, lost, kept=10):
    """Return a source that keeps only one call in ``kept`` during some hours."""
    return hours_of(lambda day, hour: rate(day, hour) // (kept if 24 * day + hour in lost else 1))


def runs_in(hours, *others):
    return [
        (run[0].hours.start - MONDAY, run[-1].hours.stop - MONDAY, sum(each.calls for each in run))
        for run in find_thin_days(hours, others)
    ]


@pytest.mark.parametrize(
    ("rate", "lost", "runs"),
    [
        pytest.param(steady, range(240, 264), [(240, 264, 864)], id="a day"),
        pytest.param(steady, range(72, 96), [(72, 96, 864)], id="a day of the first week"),
        pytest.param(steady, range(END - 12, END), [(END - 12, END, 432)], id="the last half day"),
        pytest.param(steady, range(240, END), [(240, END, 21_600)], id="for good"),
        pytest.param(steady, [*range(240, 264), *range(408, 432)], [(240, 264, 864), (408, 432, 864)], id="twice"),
        pytest.param(steady, range(240), [], id="a slow start"),
        pytest.param(office, range(264, 360), [(272, 354, 720)], id="over a weekend"),
        pytest.param(lambda day, _: 4 if day % 7 > 4 else 40, [], [], id="quiet weekends"),
    ],
)
def test_thin_days(rate, lost, runs):
    assert runs_in(thinned(rate, lost)) == runs


@pytest.mark.parametrize(
    ("lost", "calls", "runs"),
    [
        pytest.param(range(240, 264), 270, [(240, 264, 3_120)], id="a third of a day"),
        pytest.param(range(252, 258), 200, [(252, 258, 1_200)], id="half of a quarter of a day"),
        pytest.param(range(240, END), 280, [(240, END, 72_000)], id="a customer leaves"),
        pytest.param(range(240, 264), 360, [], id="a tenth of a day"),
        pytest.param(range(252, 254), 50, [], id="the ends of a short gap"),
    ],
)
def test_a_large_steady_source_is_questioned_about_a_smaller_loss(lost, calls, runs):
    assert runs_in(hours_of(lambda day, hour: calls if 24 * day + hour in lost else 400)) == runs


def test_a_smaller_loss_is_not_questioned_if_the_calls_have_failed_or_moved():
    hours = hours_of(lambda day, _: 270 if day == 10 else 400)
    assert runs_in({hour: count._replace(rows=400) for hour, count in hours.items()}) == []
    assert runs_in(hours, hours_of(lambda day, _: 530 if day == 10 else 400)) == []


@pytest.mark.parametrize(("calls", "gaps", "runs"), [(2, [(249, 256)], []), (1, [], [(248, 258, 358)])])
def test_the_hours_at_either_end_of_a_gap_are_no_further_question(calls, gaps, runs):
    """Very quiet ends excuse the gap, which then counts towards a thin day."""
    hours = hours_of(office, range(248, 257)) | {MONDAY + hour: HourCount(calls, calls, 0) for hour in (248, 256)}
    assert (gaps_in(hours), runs_in(hours)) == (gaps, runs)


def test_calls_that_another_source_has_are_not_missing():
    hours = thinned(steady, range(240, 264))
    assert runs_in(hours, hours_of(steady)) == [(240, 264, 864)]
    assert runs_in(hours, hours_of(lambda day, _: 36 * (day == 10))) == []
    assert runs_in({hour: count._replace(rows=40) for hour, count in hours.items()}) == []
    assert runs_in(thinned(steady, range(240, END)), hours_of(lambda day, _: 36 * (day >= 10))) == []


@pytest.mark.parametrize(("weekend_calls", "is_asked"), [(4, False), (40, True)])
def test_a_holiday_is_compared_with_the_quietest_day_of_the_week(weekend_calls, is_asked):
    shift = (date(2027, 6, 7) - date(2027, 3, 15)).days * 24
    hours = hours_of(lambda day, _: 3 if day == 11 else weekend_calls if day % 7 > 4 else 40)
    assert bool(find_thin_days({hour - shift: count for hour, count in hours.items()}, [])) == is_asked


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("burst", "spread"), [(1, 0), (20, 0), (1, 0.3), (1, 0.8)])
@pytest.mark.parametrize("calls_a_day", [50, 300, 2_000])
def test_calls_that_vary_by_chance_ask_nothing(calls_a_day, burst, spread, seed):
    draw = Random(seed)
    weights = [weight for _ in range(END // 24) for weight in [draw.lognormvariate(0, spread)] * 24]
    bursts = Counter(draw.choices(range(END), weights, k=calls_a_day * END // 24 // burst))
    assert runs_in(hours_of(lambda day, hour: burst * bursts[24 * day + hour])) == []


def sparse(seed, kept):
    """Return a source with 100 calls a day, of which day 23 keeps only some."""
    draw = Random(seed)
    calls = Counter((day, draw.randrange(24)) for day in range(END // 24) for _ in range(kept if day == 23 else 100))
    return hours_of(lambda *time: calls[time])


@pytest.mark.parametrize("seed", SEEDS)
def test_the_empty_hours_of_a_thin_day_count_once(seed):
    hours = sparse(seed, 10)
    ((start, stop, calls),) = runs_in(hours)
    in_gaps = sum(4 * len(range(max(first, 552), min(end, 576))) for first, end in gaps_in(hours))
    assert 552 <= start < stop <= 576
    assert 75 <= calls + in_gaps <= 105


def test_a_day_that_has_only_begun_is_not_thin():
    assert runs_in(hours_of(steady, range(END - 22, END))) == []
