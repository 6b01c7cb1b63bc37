"""Shared fixtures and plugins."""

import gc
import os
import signal
import sys
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import structlog
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from ledgerd.base.runtime.python_process import GC_OBJECTS

if TYPE_CHECKING:
    from xdist.scheduler import Scheduling


pytest_plugins = [
    "tests.plugins.caches",
    "tests.plugins.tiers",
    "tests.plugins.cpu_time",
    "tests.plugins.skips",
    "tests.plugins.readers",
    "tests.plugins.decks",
    "tests.plugins.disk",
    "tests.plugins.member_secrets",
]

# A machine with other work to do is no reason to fail: properties are held, times are not measured here.
# The examples are seeded; --hypothesis-profile=random draws others in each run.
settings.register_profile(
    "house", deadline=None, max_examples=50, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("random", settings.get_profile("house"), derandomize=False)
settings.load_profile("house")

# Begun in the background of a script, this ignores interrupts, and so would the programs that tests interrupt.
signal.signal(signal.SIGINT, signal.default_int_handler)


class _LogStream:
    """Standard error as it is now. A service's logger may outlive that of a command which runs in the same process."""

    def __init__(self) -> None:
        self._stream = sys.stderr

    def write(self, text: str) -> None:
        for stream in (self._stream, sys.stderr):
            with suppress(ValueError):  # It has been closed.
                stream.write(text)
                stream.flush()
                return

    def flush(self) -> None:
        """Do nothing, because each write is flushed."""


# A test may run a command while nodes work in the same process: their log does not belong to what the command prints.
structlog.configure(logger_factory=lambda *_: structlog.PrintLogger(_LogStream()))

# Commands must not find the carrier's directory of whoever runs the tests.
os.environ["LEDGERD_HOME"] = os.devnull

LONGEST = (
    "browser",
    "cluster",
    "documents",
    "scripts",
    "sip-lab",
    "carriers",
    "runbook",
    "workers",
    "tests/simulation/",
    "tests/p2p/",
)
"""Groups and folders that take longest, in this order. Begun late, one would keep a worker busy alone at the end."""
ID_MAX = 100
DIRECTORIES = pytest.StashKey[dict[Path, object]]()


def pytest_sessionstart() -> None:
    """Keep seeded examples independent of earlier tests: Hypothesis also draws the constants of all loaded modules."""
    if settings().derandomize:
        pytest.MonkeyPatch().setattr(providers, "_get_local_constants", providers.Constants)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Scheduling | None:
    """Give each worker whole files, with ``--dist loadgroup``."""
    if config.getvalue("dist") != "loadgroup":
        return None
    from tests.plugins.distribution import GroupsAndFiles

    return GroupsAndFiles(config, log)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Put the longest tests first."""
    items.sort(key=place_in_order)


@pytest.hookimpl(wrapper=True)
def pytest_collect_directory(path: Path, parent: pytest.Collector) -> Generator[None, object, object]:
    """Keep one collector for each directory.

    If a file is named on the command line, pytest 9.1 collects its neighbouring directories again. The fixtures of a
    conftest.py belong to the first collector, so the tests below the second one would not find them.
    """
    collector = yield
    return parent.config.stash.setdefault(DIRECTORIES, {}).setdefault(path, collector)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector from looking at what tests are collected from, now and later: all of it stays."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(GC_OBJECTS)  # as in the programs
        gc.enable()


def pytest_make_parametrize_id(val: object) -> str | None:
    """Cut the names of tests of long texts: each is sent to and fro between workers, and told in the log."""
    return f"{val[:ID_MAX]!r}..." if isinstance(val, str | bytes) and len(val) > ID_MAX else None


def place_in_order(item: pytest.Item) -> int:
    """Return the place in LONGEST of a test's group or folder, or one after all."""
    groups = {mark.args[0] for mark in item.iter_markers("xdist_group")}
    places = (place for place, name in enumerate(LONGEST) if name in groups or item.nodeid.startswith(name))
    return next(places, len(LONGEST))


@pytest.fixture(autouse=True)
def _restore_log_settings():
    """A command that runs in the test's process sets the log level, which would hide events from later tests."""
    settings = structlog.get_config()
    yield
    structlog.configure(**settings)


@pytest.fixture(scope="module")
def token_for_reading():
    """Give a module's nodes the default that the harness turns off. For tests that follow the manual."""
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("LEDGERD_TOKEN_FOR_READING")
        yield


@pytest.fixture
def virtual_machine():
    """Virtual time and a network in memory. Fixtures that start services on it must depend on this one."""
    from tests.virtual.machine import virtual_machine

    with virtual_machine() as machine:
        yield machine
