"""Billed seconds equal those of a meter that starts one increment after another."""

from itertools import product

from ledgerd.rating.schedule.billed_duration import Durations, billed_seconds


def read_meter(rate, duration_s):
    if duration_s < rate.grace_s:
        return 0
    paid_s = []
    for second in range(duration_s - rate.included_s):
        while second >= sum(paid_s):
            paid_s.append(rate.increment_s if paid_s else rate.minimum_s)
    return sum(paid_s)


def test_billed_seconds_equal_the_meter():
    for rate in map(Durations._make, product((0, 1, 30), (1, 6, 60), (0, 3), (0, 2, 20))):
        for duration_s in range(1, 95):
            assert billed_seconds(rate, duration_s) == read_meter(rate, duration_s), (rate, duration_s)


def test_an_answered_call_without_a_duration_is_billed_the_minimum():
    assert billed_seconds(Durations(minimum_s=30, increment_s=6, grace_s=0, included_s=0), 0) == 30
