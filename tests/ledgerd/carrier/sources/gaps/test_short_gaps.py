"""Minutes without calls are questioned only if their source is usually busy then."""

from collections import Counter
from random import Random

import pytest

from ledgerd.carrier.sources.gaps.short_gaps import find_short_gaps
from ledgerd.carrier.sources.source_counts import Coverage, HourCount

DAY_SLOTS, DAYS = 288, 14
LOST = range(5 * DAY_SLOTS + 130, 5 * DAY_SLOTS + 134)


def count(calls):
    """Return the hours and slots of calls, each given by its slot."""
    slots = Counter()
    for slot in set(calls):
        slots[slot // 12] |= 1 << slot % 12
    return {hour: HourCount(n, n, 0) for hour, n in Counter(slot // 12 for slot in calls).items()}, dict(slots)


def gaps_in(calls, *others):
    return [
        gap.slots for gap in find_short_gaps(*count(calls), [Coverage(*count(own)) for own in others], range(24 * DAYS))
    ]


@pytest.mark.parametrize("burst", [1, 5, 50])
@pytest.mark.parametrize("calls_a_day", [100, 1_000, 5_000])
def test_random_calls_ask_nothing(calls_a_day, burst):
    starts = Random(burst).choices(range(DAYS * DAY_SLOTS), k=DAYS * calls_a_day // burst)
    assert gaps_in(starts * burst) == []


def test_a_gap_across_two_hours_is_found_unless_an_unusual_source_fills_it():
    steady = [*range(DAYS * DAY_SLOTS)] * 8
    calls = [slot for slot in steady if slot not in LOST]
    assert (gaps_in(calls), gaps_in(calls, steady), gaps_in(calls, LOST)) == ([LOST], [LOST], [])


def test_a_daily_pause_asks_nothing():
    assert gaps_in([slot for slot in range(DAYS * DAY_SLOTS) if not 144 <= slot % DAY_SLOTS < 150] * 8) == []


def test_a_gap_on_the_first_day_is_found_unless_another_switch_took_over():
    steady = [*range(5 * DAY_SLOTS, 6 * DAY_SLOTS)] * 20
    calls = [slot for slot in steady if slot not in LOST]
    assert (gaps_in(calls), gaps_in(calls, steady), gaps_in(calls, steady + [*LOST] * 20)) == ([LOST], [LOST], [])


@pytest.mark.parametrize("burst", [1, 5, 50])
@pytest.mark.parametrize("calls", [1_000, 5_000, 20_000])
def test_random_calls_of_one_day_ask_nothing(calls, burst):
    assert gaps_in(Random(burst).choices(range(DAY_SLOTS), k=calls // burst) * burst) == []
