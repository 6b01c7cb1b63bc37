"""Records the CPU time of each test and directory, and lists slow unit tests without the mark. It fails no test.

A test's time includes the processes that it starts. Fixtures that several tests share are counted separately.
"""

import os
import resource
import time
from collections import Counter
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.plugins.tiers import is_unit_test

SLOW_CPU_S = 1.0
TIMES_FILE = "build/test-times.tsv"
LISTED_MAX = 20
DIRECTORY_DEPTH = 3
SCAN_INTERVAL_S = 0.2
"""Running processes are looked up at most this often, because that takes longer than most tests."""


class CpuClock:
    """The CPU time of this process and all its descendants, whether they have ended or not."""

    def __init__(self) -> None:
        self._running_s, self._ended_s, self._scanned_at = 0.0, 0.0, 0.0

    def read(self) -> float:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        ended_s = children.ru_utime + children.ru_stime
        # The time of a child that has ended moves from one sum to the other.
        if ended_s != self._ended_s or time.monotonic() - self._scanned_at > SCAN_INTERVAL_S:
            self._running_s, self._ended_s, self._scanned_at = _running_descendants_s(), ended_s, time.monotonic()
        return time.process_time() + ended_s + self._running_s


def _running_descendants_s() -> float:
    children, ticks = dict[int, list[int]](), dict[int, int]()
    for pid in (int(name) for name in os.listdir("/proc") if name.isdecimal()):  # noqa: PTH208 - faster
        with suppress(OSError, IndexError), open(f"/proc/{pid}/stat", "rb") as file:  # noqa: PTH123
            # See proc_pid_stat(5). The command's name, in brackets, may contain anything.
            fields = file.read().rpartition(b")")[2].split()
            children.setdefault(int(fields[1]), []).append(pid)
            ticks[pid] = sum(map(int, fields[11:15]))
    descendants = list(children.get(os.getpid(), ()))
    for pid in descendants:
        descendants += children.get(pid, ())  # the loop visits these too
    return sum(ticks[pid] for pid in descendants) / os.sysconf("SC_CLK_TCK")


class Meter:
    """Runs where the tests run, and adds the times to the last report of each."""

    def __init__(self) -> None:
        self._clock, self._started_s, self._shared_s, self._is_in_shared = CpuClock(), 0.0, 0.0, False

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self) -> Generator[None, object, object]:
        self._started_s, self._shared_s = self._clock.read(), 0.0
        return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[object]) -> Generator[None, object, object]:
        if fixturedef.scope == "function" or self._is_in_shared:
            return (yield)
        started_s, self._is_in_shared = self._clock.read(), True
        try:
            return (yield)
        finally:
            self._shared_s += self._clock.read() - started_s
            self._is_in_shared = False

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            report.cpu_s = max(0.0, self._clock.read() - self._started_s - self._shared_s)
            report.shared_cpu_s = self._shared_s
        return report


@dataclass
class Times:
    cpu_s: float = 0.0
    shared_cpu_s: float = 0.0
    wall_s: float = 0.0
    is_marked: bool = False


class Recorder:
    """Runs where the results are shown."""

    def __init__(self, file: Path) -> None:
        self._file, self._times = file, dict[str, Times]()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        times = self._times.setdefault(report.nodeid, Times(is_marked="slow" in report.keywords))
        times.wall_s += report.duration
        times.cpu_s += getattr(report, "cpu_s", 0.0)
        times.shared_cpu_s += getattr(report, "shared_cpu_s", 0.0)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if not self._times:
            return
        slowest_first = sorted(self._times.items(), key=lambda entry: -entry[1].cpu_s)
        lines = ["cpu_s\tshared_cpu_s\twall_s\ttest\n"]
        lines += [f"{t.cpu_s:.3f}\t{t.shared_cpu_s:.3f}\t{t.wall_s:.3f}\t{name}\n" for name, t in slowest_first]
        with suppress(OSError):  # in a read-only checkout
            self._file.parent.mkdir(exist_ok=True)
            self._file.write_text("".join(lines))
        self._print_directories(terminalreporter)
        unmarked = [
            f"{times.cpu_s:5.1f} s  {name}"
            for name, times in slowest_first
            if times.cpu_s > SLOW_CPU_S and is_unit_test(name) and not times.is_marked
        ]
        if unmarked:
            terminalreporter.section(
                f"unit tests over {SLOW_CPU_S:g} s of CPU time without the slow mark: {len(unmarked)}"
            )
            for line in (*unmarked[:LISTED_MAX], f"All times are in {TIMES_FILE}."):
                terminalreporter.line(line)

    def _print_directories(self, terminalreporter: pytest.TerminalReporter) -> None:
        seconds = Counter[str]()
        for name, times in self._times.items():
            directories = name.partition("::")[0].split("/")[:-1]
            seconds["/".join(directories[:DIRECTORY_DEPTH])] += times.cpu_s + times.shared_cpu_s
        if len(seconds) > 1:
            terminalreporter.section(f"CPU time by directory: {seconds.total() / 60:.1f} minutes")
            for directory, cpu_s in seconds.most_common():
                terminalreporter.line(f"{cpu_s:7.1f} s  {directory}")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Meter())
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config.rootpath / TIMES_FILE))
