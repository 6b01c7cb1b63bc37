"""The invoice check that the manual shows with the sample files prints what is shown there."""

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[4]


@pytest.mark.slow
def test_the_documented_command_prints_the_shown_output(tmp_path):
    page = (ROOT / "docs" / "settle" / "invoices.md").read_text()
    command, output, *_ = re.findall(r"^```\w*\n(.*?)^```", page, flags=re.MULTILINE | re.DOTALL)
    program, *arguments = shlex.split(command)
    words = [Path(sys.executable).with_name(program), *arguments, "--json", tmp_path / "out.json"]
    folder = ROOT / "examples" / "settlement"
    printed = subprocess.run(words, cwd=folder, capture_output=True, text=True, check=True).stdout
    shown = [line for line in output.splitlines() if line != "..."]
    assert [line for line in shown if " ".join(line.split()) not in " ".join(printed.split())] == []
    assert json.loads((tmp_path / "out.json").read_text())["amount_ours"] == "106.09"
