"""Tests of one group never run side by side, as clusters under load must not."""

import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
CONFTEST = """
from tests.plugins.distribution import GroupsAndFiles

def pytest_xdist_make_scheduler(config, log):
    return GroupsAndFiles(config, log)
"""
TESTS = """
import pytest

@pytest.mark.xdist_group("cluster")
def test_grouped(): ...

def test_free(): ...
"""


def test_one_worker_runs_a_group_whose_tests_are_in_several_files(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    for number in range(4):
        (tmp_path / f"test_{number}.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-v", "-n2", "--dist=loadgroup", f"--rootdir={tmp_path}", tmp_path]
    environment = os.environ | {"PYTHONPATH": str(ROOT / "scripts")}
    output = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True).stdout
    passed = re.findall(r"^\[(gw\d)\].* PASSED \S*::(\w+)", output, re.MULTILINE)
    assert (len(passed), len({worker for worker, _ in passed})) == (8, 2)
    assert len({worker for worker, name in passed if name == "test_grouped"}) == 1
