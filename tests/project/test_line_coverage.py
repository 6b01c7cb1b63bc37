"""The recording behind ./scripts/coverage counts the lines of every process, and only those of the listed files."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from harness import line_coverage, line_recorder

PROGRAM = """\
import os, signal, sys, threading
def in_thread():
    return "thread"
if not os.fork():
    thread = threading.Thread(target=in_thread)
    thread.start()
    thread.join()
    {ending}
    print("not reached")
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def write_program(path: Path, ending: str = "sys.exit(3)") -> Path:
    path.parent.mkdir(parents=True)
    path.write_text(PROGRAM.format(ending=ending))
    return path


def run_recorded(program: Path, directory: Path) -> int:
    """Run a program with the recorder, and return the exit status of its fork."""
    environment = {
        **os.environ,
        line_recorder.DIRECTORY_VARIABLE: str(directory),
        "PYTHONPATH": os.pathsep.join([str(Path(line_recorder.__file__).parent), str(program.parent)]),
    }
    command = [sys.executable, "-S", "-c", f"import line_recorder; line_recorder.start(); import {program.stem}"]
    return int(subprocess.check_output(command, env=environment))


@pytest.mark.parametrize(
    ("ending", "status"),
    [
        ("sys.exit(3)", 3),
        ("os._exit(4)", 4),
        ("signal.raise_signal(signal.SIGTERM)", -signal.SIGTERM),
        ("signal.raise_signal(signal.SIGKILL)", -signal.SIGKILL),
    ],
)
def test_lines_of_a_fork_are_counted_however_it_ends(tmp_path, ending, status):
    """Every line that a forked process and its thread execute is counted, and the process ends as it would have."""
    program = write_program(tmp_path / "ledger/program.py", ending)
    line_coverage.prepare(tmp_path, [program])

    assert status == run_recorded(program, tmp_path)
    assert {str(program): [1, 2, 3, 4, 5, 6, 7, 8, 10]} == line_coverage.executed_lines(tmp_path)


def test_report_has_each_package_and_ignores_other_releases(tmp_path):
    """A module that only another release has executed is reported as missed."""
    executed = write_program(tmp_path / "ledger/state/program.py")
    unused = write_program(tmp_path / "ledgerd/node/api/program.py")
    line_coverage.prepare(tmp_path, [executed, unused])
    run_recorded(executed, tmp_path)
    run_recorded(write_program(tmp_path / "build/releases/ledgerd/node/api/program.py"), tmp_path)

    _, *rows = (" ".join(row.split()) for row in line_coverage.report(tmp_path, tmp_path).splitlines())

    assert rows == ["ledger 10 1 90.0 %", "ledgerd.node 10 10 0.0 %", "total 20 11 45.0 %"]
    assert (tmp_path / "missing.txt").read_text() == "ledger/state/program.py: 9\nledgerd/node/api/program.py: 1-10\n"
