"""What a node measures of itself: histograms, the disk, the event loop, votes and flags."""

import asyncio
import errno
import os
import time
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.block import Vote
from ledger.rules.record_flags import FLAGS
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime import disk_usage, node_counters
from ledgerd.base.runtime.disk_usage import SAMPLE_MS, SAMPLES_MAX, DiskMonitor, DiskUsage, size_of
from ledgerd.base.runtime.histogram import Histogram
from ledgerd.base.runtime.node_counters import VOTERS_MAX, NodeCounters
from ledgerd.base.runtime.program_version import program_version
from tests.kits.waiting import until

BOUNDS = (0.1, 1.0, 10.0)


@given(st.lists(st.floats(-1, 100)))
def test_histogram_counts_values_under_each_bound(values: list[float]) -> None:
    histogram = Histogram(BOUNDS)
    for value in values:
        histogram.observe(value)
    kept = [max(0.0, value) for value in values]
    assert histogram.buckets() == [
        *((str(bound), float(sum(value <= bound for value in kept))) for bound in BOUNDS),
        ("+Inf", float(len(values))),
    ]
    assert histogram.count == len(values)
    assert histogram.sum == pytest.approx(sum(kept))


def test_reported_version_is_the_running_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Read with every block it took milliseconds, and ended a node that could open no further file."""
    runs = program_version()

    def installed_since(_name: str) -> str:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    monkeypatch.setattr("ledgerd.base.runtime.program_version.distribution", installed_since)
    assert program_version() == runs


def test_directory_size_includes_subdirectories_but_not_link_targets(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(bytes(10))
    (tmp_path / "db").mkdir()
    (tmp_path / "db" / "b").write_bytes(bytes(5))
    (tmp_path / "elsewhere").symlink_to("/")
    link = (tmp_path / "elsewhere").lstat().st_size
    assert size_of(tmp_path) == 15 + link
    assert size_of(tmp_path / "not there") == 0


def test_growth_is_reported_after_ten_minutes(tmp_path: Path) -> None:
    watch = DiskMonitor(tmp_path)
    watch.measure(now_ms=1_000)
    begin_ms = watch._samples[0][0]
    (tmp_path / "a").write_bytes(bytes(6_000))
    watch.measure(now_ms=begin_ms + SAMPLE_MS - 1)
    assert (watch.usage.store_bytes, watch.usage.growth_bytes_per_day) == (6_000, None)
    watch.measure(now_ms=begin_ms + SAMPLE_MS)
    assert watch.usage.growth_bytes_per_day == 6_000 * DAY_MS // SAMPLE_MS
    assert watch.usage.free_bytes > 0
    (tmp_path / "a").unlink()
    watch.measure(now_ms=begin_ms + 2 * SAMPLE_MS)
    assert watch.usage.growth_bytes_per_day == 0


def test_a_day_of_samples_is_kept_and_no_more(tmp_path: Path) -> None:
    watch = DiskMonitor(tmp_path)
    begin_ms = watch._samples[0][0]
    for step in range(3 * SAMPLES_MAX):
        watch.measure(now_ms=begin_ms + step * SAMPLE_MS)
    assert len(watch._samples) == SAMPLES_MAX
    assert watch.usage.grown_ms == DAY_MS


def test_missing_directory_reports_zero_usage_and_zero_free_space(tmp_path: Path) -> None:
    watch = DiskMonitor(tmp_path / "gone")
    assert watch.usage == DiskUsage(0, 0)


async def test_loop_lag_is_the_overrun_of_a_sleep(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_counters, "POLL_INTERVAL_S", 0.001)
    monkeypatch.setattr(node_counters, "BETWEEN_TICKS_S", 0.0)
    lag_s = Histogram((1_000.0,))
    task = asyncio.create_task(node_counters.measure_loop_lag(lag_s))
    await asyncio.sleep(0)
    time.sleep(0.05)  # noqa: ASYNC251 - blocks the event loop
    await until(lambda: lag_s.count >= 5)
    task.cancel()
    assert lag_s.sum > 0.04
    with pytest.raises(asyncio.CancelledError):
        await task


def vote(key_id: bytes, height: int) -> Vote:
    return Vote(height - 1, bytes(32), height, bytes(32), key_id, bytes(64))


def test_votes_are_counted_by_key_and_the_highest_is_known() -> None:
    counters = NodeCounters()
    for height in (5, 9, 7):
        counters.count_vote(vote(b"a", height))
    counters.count_vote(vote(b"b", 3))
    found = {key_id: (seen.count, seen.height) for key_id, seen in counters.votes.items()}
    assert found == {b"a": (3, 9), b"b": (1, 3)}


def test_number_of_tracked_voter_keys_is_bounded() -> None:
    counters = NodeCounters()
    for number in range(2 * VOTERS_MAX):
        counters.count_vote(vote(number.to_bytes(4), 1))
    assert len(counters.votes) == VOTERS_MAX
    assert (2 * VOTERS_MAX - 1).to_bytes(4) in counters.votes


def test_every_flag_has_a_counter_from_the_start() -> None:
    counters = NodeCounters()
    assert list(counters.flagged) == list(FLAGS)


def test_free_space_is_measured_on_every_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The sizes of files are measured once a minute, but a disk can be full at any time."""
    monitor = DiskMonitor(tmp_path)
    monkeypatch.setattr(disk_usage, "free_bytes", lambda _: 17)
    assert monitor.usage.free_bytes == 17
