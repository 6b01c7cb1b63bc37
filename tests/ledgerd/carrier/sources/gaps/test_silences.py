"""Each silence that is too long for chance is found at its true length, and clean months ask nothing.

For a long run, set LEDGERD_HISTORIES to a range of seeds, such as 1-50.
"""

from random import Random

import pytest

from ledgerd.carrier.sources.gaps.empty_hours import FOREVER, find_gaps
from ledgerd.carrier.sources.gaps.short_gaps import find_short_gaps, still_silent, whole_hours
from ledgerd.carrier.sources.gaps.thin_days import find_thin_days, unconfirmed_days
from tests.ledgerd.carrier.sources.gaps.test_empty_hours import END, MONDAY, SEEDS, gaps_in, hours_of, steady
from tests.ledgerd.carrier.sources.gaps.traffic_kit import DAILY, DAY_SLOTS, JUNE, SHAPES, coverage_of, make_traffic

MONTH = range(24 * JUNE, 24 * (JUNE + 30))
HOLE = range((JUNE + 9) * DAY_SLOTS + 123, (JUNE + 9) * DAY_SLOTS + 195)


def silences_in(coverage, *others, confirmed=()):
    return [gap.slots for gap in find_short_gaps(*coverage, others, MONTH, confirmed)]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("shape", SHAPES)
def test_a_clean_month_asks_nothing(shape, seed):
    for rows_a_day in (20, 170, 3_000, 100_000):
        coverage = coverage_of(make_traffic(seed, rows_a_day, **SHAPES[shape]))
        span = range(min(coverage.hours), max(coverage.hours) + 1)
        assert list(find_short_gaps(*coverage, [], span)) == []
        # Four bursts a day leave whole working days empty, which is questioned.
        if (shape, rows_a_day) != ("bursts", 20):
            assert find_gaps({"": coverage.hours}, span, now_hour=span.stop, quiet={}) == []


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("rows_a_day", [170, 600, 3_000])
def test_a_hole_with_thirty_expected_rows_is_found_wherever_it_begins(rows_a_day, seed):
    rows, draw = make_traffic(seed, rows_a_day), Random(seed)
    for day in (2, 8, 11, 14, 17, 24):
        start = stop = (JUNE + day) * DAY_SLOTS + draw.randrange(84, 192)
        expected = 0
        while expected < 30:
            expected, stop = expected + rows_a_day * DAILY[stop // 12 % 24] / sum(DAILY) / 12, stop + 1
        (found,) = silences_in(coverage_of(rows, range(start, stop)))
        assert found.start <= start < stop <= found.stop


def test_a_silence_ends_when_another_source_has_its_calls():
    rows = make_traffic(1, 170)
    damaged, export = coverage_of(rows, HOLE), coverage_of({slot: rows[slot] for slot in HOLE if slot in rows})
    assert len(silences_in(damaged, coverage_of(make_traffic(2, 170)))) == 1
    assert silences_in(damaged, export) == []


def test_confirmed_hours_cover_the_ends_of_their_silence_but_not_its_growth():
    rows = make_traffic(1, 3_000)
    hours, grown = whole_hours(HOLE), range(HOLE.start, HOLE.stop + 24)
    assert silences_in(coverage_of(rows, HOLE), confirmed=[hours]) == []
    assert silences_in(coverage_of(rows, grown), confirmed=[hours]) == [range(12 * hours.stop, grown.stop)]


def test_confirmed_minutes_lapse_when_they_get_calls():
    rows = make_traffic(1, 3_000)
    assert [still_silent([HOLE], coverage_of(rows, lost).slots) for lost in (HOLE, HOLE[:30])] == [[HOLE], []]


@pytest.mark.parametrize(
    ("is_retired", "resumed", "gaps"),
    [
        (False, 700, [(400, 700)]),
        (False, END, [(400, END)]),
        (True, 700, [(400, 700)]),
        (True, 400, []),
        (True, END, []),
    ],
)
def test_a_decision_about_an_open_gap_covers_only_the_hours_until_then(is_retired, resumed, gaps):
    quiet = [range(MONDAY + 300, MONDAY + 400), *[range(MONDAY + 400, FOREVER)] * is_retired]
    assert gaps_in(hours_of(steady, range(300, resumed)), quiet=quiet) == gaps


@pytest.mark.parametrize(("later_calls", "days"), [(24, []), (4, [23, 24])])
def test_a_confirmed_loss_is_questioned_again_only_if_it_deepens(later_calls, days):
    hours = hours_of(lambda day, _: 24 if day in {21, 22} else later_calls if day in {23, 24} else 40)
    (loss,) = find_thin_days(hours, [])
    unconfirmed = unconfirmed_days(loss, hours, [range(MONDAY + 21 * 24, MONDAY + 22 * 24)])
    assert [(each.hours.start - MONDAY) // 24 for each in unconfirmed] == days
