"""The commands that the README and the manual show with the sample files print what is shown there."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[4]


@pytest.mark.slow
def test_documented_commands_print_the_shown_output_and_same_amount(tmp_path):
    amounts = []
    for page, folder in (("README.md", ROOT), ("docs/settle/invoices.md", ROOT / "examples" / "settlement")):
        # test_profile_options.py runs the commands with profiles, whose output is not shown.
        text = (ROOT / page).read_text().partition("\n## Supplier profiles\n")[0]
        blocks = re.findall(r"^```\w*\n(.*?)^```", text, flags=re.MULTILINE | re.DOTALL)
        for index, block in enumerate(blocks):
            for command in re.findall(
                r"^ledgerctl ((?:invoice|compare) .*)", block.replace("\\\n", ""), flags=re.MULTILINE
            ):
                words = [
                    Path(sys.executable).with_name("ledgerctl"),
                    *shlex.split(command),
                    "--json",
                    tmp_path / "out.json",
                ]
                printed = subprocess.run(words, cwd=folder, capture_output=True, text=True, check=True).stdout
                shown = [line for line in blocks[index + 1].splitlines() if line != "..."]
                assert [line for line in shown if " ".join(line.split()) not in " ".join(printed.split())] == []
                amounts.append(json.loads((tmp_path / "out.json").read_text())["amount_ours"])
    assert amounts == [amounts[0]] * 2
