"""Estimating a clock offset from candidate pairs, many of which are wrong."""

import random
from collections.abc import Callable

import duckdb
import pytest

from ledgerd.pairs.clock_fit import START_TIME, ClockOffset, OffsetCurve, fit_offset_curve
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS

CLOCKS: dict[str, Callable[[int], int]] = {
    "ahead": lambda _: 41_200,
    "another time zone": lambda _: -7_200_000,
    "gains five minutes a day": lambda offset_at: offset_at * 300 // 86_400 - 90_000,
    "loses a quarter of an hour a day": lambda offset_at: -offset_at * 900 // 86_400,
}


@pytest.mark.parametrize(("pairs", "true_share"), [(8, 1.0), (100, 0.5), (3000, 0.3)])
@pytest.mark.parametrize("clock", CLOCKS)
def test_fitted_offset_is_accurate_to_a_second_all_day(clock: str, pairs: int, true_share: float) -> None:
    chance, ahead = random.Random(pairs), CLOCKS[clock]
    told = []
    for _ in range(pairs):
        at_ms = chance.randrange(DAY_MS)
        theirs_ms = at_ms + ahead(at_ms) + chance.randrange(-200, 201)
        # Else it is another call of the day.
        ours_ms = at_ms if chance.random() < true_share else chance.randrange(DAY_MS)
        told.append((MIDNIGHT_MS + theirs_ms, theirs_ms - ours_ms))
    fit = fit_offset_curve(told)
    assert fit.agreed == pytest.approx(true_share * pairs, rel=0.3)
    assert (
        max(
            abs(fit.offset_at(MIDNIGHT_MS + offset_at + ahead(offset_at)) - ahead(offset_at))
            for offset_at in range(0, DAY_MS, DAY_MS // 100)
        )
        < 700
    )
    assert 200 <= fit.near_ms <= 2_000


def test_each_side_of_a_clock_change_has_its_own_offset() -> None:
    """Their clock is an hour ahead until noon. They have a call of ours every half a minute."""
    ahead = {second: 3_600_000 if second < 43_200 else 0 for second in range(0, 86_400, 30)}
    fit = fit_offset_curve([(MIDNIGHT_MS + second * 1000 + ahead_ms, ahead_ms) for second, ahead_ms in ahead.items()])
    assert [fit.offset_at(MIDNIGHT_MS + hour * 3_600_000) for hour in (0, 6, 11, 15, 23)] == [3_600_000] * 3 + [0] * 2


def test_single_pair_gives_a_constant_offset() -> None:
    assert fit_offset_curve([(5_000, 41_000)]).offset_at(90_000) == 41_000


def test_offset_is_interpolated_except_across_a_clock_change() -> None:
    """Measured in the middle of three stretches of 100 s: 0 s, 10 s, and an hour more after the clock was set."""
    curve = OffsetCurve(MIDNIGHT_MS, 100_000, (0, 10_000, 3_610_000), drift=0)
    clocks = ClockOffset(START_TIME, curve, near_ms=2_000, far_ms=30_000, spread_ms=1_000, pairs=180)
    expected = {
        -5: 0, 0: 0, 50: 0, 75: 2_500, 100: 5_000, 150: 10_000,
        # The clock was set at once, not little by little.
        249: 10_000, 250: 3_610_000, 300: 3_610_000, 900: 3_610_000,
    }  # fmt: skip
    times = [MIDNIGHT_MS + after_s * 1000 for after_s in expected]
    assert [curve.offset_at(time_ms) for time_ms in times] == list(expected.values())
    with duckdb.connect() as db:
        query = f"SELECT time - {clocks.to_our_clock_sql('time')} FROM (SELECT unnest(?::BIGINT[]) AS time)"
        assert [ahead_ms for (ahead_ms,) in db.execute(query, [times]).fetchall()] == list(expected.values())
    assert clocks.median_ms == 10_000
    assert clocks.range_ms == (0, 3_610_000)
