"""Only files with different calls of the same hours make a further lane."""

from ledgerd.carrier.sources.gaps.switches import deal_into_lanes
from ledgerd.carrier.sources.source_counts import Coverage, HourCount


def file_of(first, end, calls=10):
    return {hour: HourCount(10, calls, 60 * calls) for hour in range(first, end)}


def further_lanes(files):
    lanes, _ = deal_into_lanes(Coverage(hours, dict.fromkeys(hours, 1)) for hours in files)
    return [lane.hours for lane in lanes[1:]]


def test_successive_files_with_shared_hours_late_calls_and_repeats_are_one_lane():
    days = [file_of(24 * day + 2, 24 * day + 27) for day in range(7)]
    days[5] |= file_of(30, 40, calls=1)
    every_five_minutes = [file_of(200, 202)] * 12
    assert further_lanes([*days, file_of(0, 170, calls=0), *every_five_minutes]) == []


def test_files_with_the_late_calls_of_a_few_days_are_no_switch():
    months = [file_of(0, 744), file_of(744, 1_464)]
    assert further_lanes([*months, file_of(456, 528, calls=3), file_of(1_200, 1_224, calls=3)]) == []


def test_a_switch_that_is_added_later_is_a_lane_from_its_second_daily_or_first_weekly_file():
    for added in [file_of(456, 480, calls=3), file_of(528, 552, calls=3)], [file_of(456, 624, calls=3)]:
        (lane,) = further_lanes([file_of(0, 744), *added])
        assert lane == added[0] | added[-1]


def test_the_smaller_of_two_switches_is_the_second_lane_whatever_the_length_of_their_files():
    small = [file_of(24 * day, 24 * day + 24, calls=3) for day in (1, 2, 4, 5)]
    (lane,) = further_lanes([*small, file_of(0, 168)])
    assert lane == small[0] | small[1] | small[2] | small[3]
