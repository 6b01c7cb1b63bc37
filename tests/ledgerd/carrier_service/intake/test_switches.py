"""Only files with different calls of the same hours make a further lane."""

from ledgerd.agent.routing.sources.source_counts import Coverage, HourCount
from ledgerd.carrier_service.intake.switches import deal_into_lanes


def file_of(first, end, calls=10):
    return {hour: HourCount(10, calls, 60 * calls) for hour in range(first, end)}


def further_lanes(files):
    return [lane.hours for lane in deal_into_lanes(Coverage(hours, dict.fromkeys(hours, 1)) for hours in files)[1:]]


def test_successive_files_with_shared_hours_late_calls_and_repeats_are_one_lane():
    days = [file_of(24 * day + 2, 24 * day + 27) for day in range(7)]
    days[5] |= file_of(30, 40, calls=1)
    every_five_minutes = [file_of(200, 202)] * 12
    assert further_lanes([*days, file_of(0, 170, calls=0), *every_five_minutes]) == []


def test_the_smaller_of_two_switches_is_the_second_lane_whatever_the_length_of_their_files():
    small = [file_of(24 * day, 24 * day + 24, calls=3) for day in (1, 2, 4, 5)]
    (lane,) = further_lanes([*small, file_of(0, 168)])
    assert lane == small[0] | small[1] | small[2] | small[3]
