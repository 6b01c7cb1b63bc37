"""Three nodes on the project's own genesis file, started by hand, as the documents say, and audited."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.cluster_kit import wait_until
from tests.integration.documented_commands import ROOT, logical_lines
from tests.integration.typed_commands import Terminal

pytestmark = pytest.mark.xdist_group("cluster")

README = (ROOT / "README.md").read_text()
SECTION = (ROOT / "docs" / "start" / "install.md").read_text().split("\n### Development\n")[1].split("\n## ")[0]
NODES, RECORDS = (textwrap.dedent(block) for block in re.findall(r"(?:^    .*\n)+", SECTION, re.MULTILINE))
(PROGRAM,) = re.findall(r"^```python\n(.*?)^```", README, re.MULTILINE | re.DOTALL)


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    """In a copy of the project's folder."""
    for name in ("genesis.json", "scripts"):
        (tmp_path / name).symlink_to(ROOT / name)
    terminal = Terminal(tmp_path)
    try:
        yield terminal
    finally:
        terminal.close()


def test_a_record_is_final_on_each_of_three_nodes(terminal: Terminal) -> None:
    assert f"```\n{NODES}```" in README
    commands = logical_lines(NODES)
    tokens = [terminal.start(command, r"API http://\S+  token (\S+)\n") for command in commands]
    (terminal.folder / "program.py").write_text(PROGRAM.replace("lt_...", tokens[0]))
    terminal.variables["LEDGERCTL_URL"] = terminal.here("http://127.0.0.1:8080")
    printed = terminal.type("python program.py")
    assert re.fullmatch(r"\S+ \S+ alpha 200 60\.0\n", printed)
    for port in ("8080", "8081", "8082"):
        assert f"--api 127.0.0.1:{port}" in NODES
        shown = RECORDS.replace("8082", port)
        wait_until(f"the record is final at port {port}", lambda shown=shown: "  alpha  " in terminal.type(shown))
    verdict = terminal.type("ledger-verify chain http://127.0.0.1:8082 --genesis genesis.json --jobs 1")
    assert re.search(r"^OK: \d+ blocks?, .*\b1 record", verdict, re.MULTILINE), verdict
