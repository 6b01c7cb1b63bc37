"""Skips the ``system`` tests whose programs are missing, and ends a run with a list of what it has not tested."""

import os
import shutil
from collections import Counter, defaultdict
from functools import cache
from pathlib import Path

import pytest

TELEPHONE_PROGRAMS = ("kamailio", "rtpengine", "baresip", "sipp")
"""What a test needs if its mark names no programs."""
SBIN = "/usr/local/sbin:/usr/sbin:/sbin"  # where the daemons are; not on every user's PATH


@cache
def _is_installed(program: str) -> bool:
    return shutil.which(program, path=os.pathsep.join([os.environ.get("PATH", ""), SBIN])) is not None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        mark = item.get_closest_marker("system")
        programs = (mark.args or TELEPHONE_PROGRAMS) if mark else ()
        if missing := [program for program in programs if not _is_installed(program)]:
            reason = f"not installed: {', '.join(missing)}; ./scripts/test --system installs them"
            item.add_marker(pytest.mark.skip(reason=reason))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    files_by_reason = defaultdict(Counter)
    for report in terminalreporter.stats.get("skipped", ()):
        _, _, reason = report.longrepr
        files_by_reason[reason.removeprefix("Skipped: ")][Path(report.fspath).name] += 1
    if files_by_reason:
        terminalreporter.section("skipped platforms and tests")
    for reason, files in sorted(files_by_reason.items()):
        terminalreporter.line(f"{reason}: {', '.join(f'{count} in {name}' for name, count in sorted(files.items()))}")
