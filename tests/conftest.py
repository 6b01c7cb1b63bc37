"""What all tests share."""

from __future__ import annotations

import gc
import os
import shutil
import signal
import sys
from collections import defaultdict
from collections.abc import Generator
from typing import TYPE_CHECKING, Any

import pytest
import structlog
from hypothesis import HealthCheck, settings

if TYPE_CHECKING:
    from xdist.scheduler import Scheduling

QUICK_EXAMPLES = 10
"""For each property, in ``./scripts/test --quick``."""
QUICK_CASES = 8
"""How many cases of each parametrized test ``./scripts/test --quick`` runs."""

# A machine with other work to do is no reason to fail: properties are held, times are not measured here.
# The examples are seeded; --hypothesis-profile=random draws others in each run.
settings.register_profile(
    "house", deadline=None, max_examples=50, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("quick", settings.get_profile("house"), max_examples=QUICK_EXAMPLES)
settings.register_profile("random", settings.get_profile("house"), derandomize=False)
settings.load_profile("house")

# Begun in the background of a script, this ignores interrupts, and so would the programs that tests interrupt.
signal.signal(signal.SIGINT, signal.default_int_handler)

# A test may run a command while nodes work in the same process: their log does not belong to what the command prints.
structlog.configure(logger_factory=lambda *_: structlog.PrintLogger(sys.stderr))

# Commands must not find the carrier's directory of whoever runs the tests.
os.environ["LEDGERD_HOME"] = os.devnull

SYSTEM_PROGRAMS = ("kamailio", "rtpengine", "baresip", "sipp")
LONGEST = (
    "browser",
    "cluster",
    "documents",
    "scripts",
    "sip-lab",
    "carriers",
    "runbook",
    "tests/simulation/",
    "tests/p2p/",
)
"""Groups and folders that take longest, in this order. Begun late, one would keep a worker busy alone at the end."""
ID_MAX = 100
SBIN = "/usr/local/sbin:/usr/sbin:/sbin"  # not on everybody's PATH, yet where the daemons are


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Scheduling | None:
    """Give each worker whole files, with ``--dist loadgroup``."""
    if config.getvalue("dist") != "loadgroup":
        return None
    from tests.distribution import GroupsAndFiles

    return GroupsAndFiles(config, log)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Skip the tests marked ``system`` when the programs they start are not installed, and put the longest first.

    The mark names them, ``system("chromium")``; without a name they are those of a telephone network.
    """
    items.sort(key=place_in_order)
    if settings.get_current_profile_name() == "quick":
        leave_out_cases(config, items)
        for item in items:
            bound_examples(item)
    path = os.pathsep.join([os.environ.get("PATH", ""), SBIN])
    for item in items:
        mark = item.get_closest_marker("system")
        programs = (mark.args or SYSTEM_PROGRAMS) if mark else ()
        missing = [program for program in programs if shutil.which(program, path=path) is None]
        if missing:
            reason = f"not installed: {', '.join(missing)}; ./scripts/test --system installs them"
            item.add_marker(pytest.mark.skip(reason=reason))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector from looking at what tests are collected from, now and later: all of it stays."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_make_parametrize_id(val: object) -> str | None:
    """Cut the names of tests of long texts: each is sent to and fro between workers, and told in the log."""
    return f"{val[:ID_MAX]!r}..." if isinstance(val, str | bytes) and len(val) > ID_MAX else None


def place_in_order(item: pytest.Item) -> int:
    """Return the place in LONGEST of a test's group or folder, or one after all."""
    groups = {mark.args[0] for mark in item.iter_markers("xdist_group")}
    places = (place for place, name in enumerate(LONGEST) if name in groups or item.nodeid.startswith(name))
    return next(places, len(LONGEST))


def leave_out_cases(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep QUICK_CASES of the cases of each test, spread over its list."""
    cases: defaultdict[str, list[pytest.Item]] = defaultdict(list)
    for item in items:
        cases[item.nodeid.partition("[")[0]].append(item)
    kept = {
        found[place * len(found) // count]
        for found in cases.values()
        for count in [min(len(found), QUICK_CASES)]
        for place in range(count)
    }
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = [item for item in items if item in kept]


def bound_examples(item: pytest.Item) -> None:
    """Bound the number of examples of a test that sets its own, which the profile does not change."""
    machine = getattr(item, "cls", None)
    holder, name = (
        (machine, "settings")
        if hasattr(machine, "settings")
        else (
            getattr(item, "function", None),
            "_hypothesis_internal_use_settings",
        )
    )
    own = getattr(holder, name, None)
    if own is not None and own.max_examples > QUICK_EXAMPLES:
        setattr(holder, name, settings(own, max_examples=QUICK_EXAMPLES))
