"""A file that is missing from a regular sequence of names is found, unless its switch skips quiet times."""

from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from ledgerd.carrier.mediation.sources.file_log import without_numbers
from ledgerd.carrier.mediation.sources.gaps.name_gaps import NamedFile, find_name_gaps
from tests.ledgerd.carrier.mediation.sources.gaps.traffic_kit import DAY_SLOTS, JUNE, SHAPES, make_traffic

NAMES = [
    "cdr_{number:04}.csv",
    "cdr-{time:%Y%m%d-%H%M}.csv.gz",
    "sw1_{time:%Y-%m-%d_%H-%M-%S}.csv",
    "Master.csv.{time:%Y-%m-%d-%H-%M}",
    "{time:%Y%m%dT%H%M%S}.cdr",
    "cdr.{number:05}.{time:%Y%m%d%H%M}.csv",
]


def write_files(rows, name, *, slots=12, writes_empty=True):
    """Return the files of a switch that begins a new one after so many slots."""
    counts, files = Counter(), []
    for slot, count in rows.items():
        counts[slot // slots] += count
    for index in range(min(counts), max(counts) + 1):
        time = datetime.fromtimestamp(300 * slots * index, UTC)
        shown = without_numbers(name.format(number=len(files) + 1, time=time))
        hours = range(index * slots // 12, -(-(index + 1) * slots // 12))
        if counts[index] or writes_empty:
            files.append(
                NamedFile(shown, "s", hours, counts[index]) if counts[index] else NamedFile(shown, is_empty=True)
            )
    return files


def gaps_without(files, *lost):
    return [(gap.before, gap.after, gap.files) for gap in find_name_gaps(file for file in files if file not in lost)]


@pytest.mark.parametrize("name", NAMES)
def test_each_missing_file_is_found_however_few_calls_it_has(name):
    files = write_files(make_traffic(1, 60, days=8), name)
    assert gaps_without(files) == []
    for at in range(20, 170, 13):
        assert gaps_without(files, *files[at : at + 2]) == [(files[at - 1].name, files[at + 2].name, 2)]


@pytest.mark.parametrize("shape", SHAPES)
def test_a_switch_that_skips_quiet_times_asks_nothing(shape):
    for rows_a_day in (20, 170, 1_000):
        rows = make_traffic(rows_a_day, rows_a_day, **SHAPES[shape])
        for name, slots in [(NAMES[0], 12), (NAMES[1], 12), (NAMES[1], DAY_SLOTS), ("day{time:%d}.csv", DAY_SLOTS)]:
            assert gaps_without(write_files(rows, name, slots=slots, writes_empty=False)) == []


@pytest.mark.parametrize(("name", "rows_a_day"), [(NAMES[0], 20), (NAMES[1], 1_000)])
def test_a_switch_that_skips_quiet_times_still_lacks_a_number_or_a_busy_hour(name, rows_a_day):
    files = write_files(make_traffic(1, rows_a_day), name, writes_empty=False)
    lost = next(file for file in files if file.hours.start >= 24 * (JUNE + 9) + 10)
    (gap,) = find_name_gaps(file for file in files if file != lost)
    assert lost.hours.start in gap.hours
    assert gaps_without([*files, lost._replace(name="resent.csv", hours=gap.hours)], lost) == []


def test_numbers_of_switches_and_counters_that_jump_or_begin_again_ask_nothing():
    switches = [NamedFile(f"switch{number}.csv", "s", range(700), 900) for number in (101, 102, 103, 104, 105, 107)]
    numbers = [*range(9_990, 10_000), *range(10), *range(5_000, 5_010)]
    wrapped = [NamedFile(f"cdr_{number:04}.csv", "s", range(at, at + 1), 9) for at, number in enumerate(numbers)]
    assert (gaps_without(switches), gaps_without(wrapped)) == ([], [])


def test_the_hour_that_summer_time_skips_is_not_missing():
    times = (datetime(2027, 3, 26, tzinfo=UTC) + timedelta(hours=hour) for hour in range(96) if hour != 50)
    files = [NamedFile(NAMES[1].format(time=time), "s", range(at, at + 1), 9) for at, time in enumerate(times)]
    assert gaps_without([files[0]._replace(hours=range(0), is_empty=True), *files[1:]]) == []


def test_the_hourly_file_of_one_of_two_switches_is_missed():
    first, second = (write_files(make_traffic(seed, 1_000, days=5), f"sw{seed}-{NAMES[1]}") for seed in (1, 2))
    assert gaps_without(first + second, second[58]) == [(second[57].name, second[59].name, 1)]


def test_a_counter_may_begin_again_each_day():
    files = [
        NamedFile(f"cdr_202706{10 + at // 12}_n{1 + at % 12:03}.csv", "s", range(2 * at, 2 * at + 2), 9)
        for at in range(36)
    ]
    assert (gaps_without(files), gaps_without(files, files[17])) == ([], [(files[16].name, files[18].name, 1)])
