"""The README's cluster finalises records, also without one of its nodes, and passes an audit."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.documented_commands import ROOT, blocks_of, logical_lines
from tests.integration.typed_commands import Terminal
from tests.kits.waiting import wait_until

pytestmark = pytest.mark.xdist_group("cluster")

NODES, CALL, CHECKS = (
    logical_lines(block.commands) for block in blocks_of("README.md") if block.section == "Run a cluster"
)
(PAIRS,) = (
    logical_lines(block.commands)
    for block in blocks_of("README.md")
    if block.section == "See where two carriers disagree"
)
CLIENT_SECTION = (ROOT / "docs" / "develop" / "client.md").read_text().split("\n## Submit records\n")[1]
PROGRAM = re.findall(r"^```python\n(.*?)^```", CLIENT_SECTION, re.MULTILINE | re.DOTALL)[0]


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


def test_a_record_is_final_on_each_node_and_another_after_one_has_stopped(terminal: Terminal) -> None:
    tokens = [terminal.start(command, r"API http://\S+  token (\S+)\n") for command in NODES]
    terminal.type("\n".join(CALL))
    records, audit = CHECKS
    for port in ("8080", "8081", "8082", "8083"):
        shown = records.replace("8082", port)
        wait_until(f"the record is final at port {port}", lambda shown=shown: "  alpha  " in terminal.type(shown))
    terminal.interrupt_last()
    (terminal.folder / "program.py").write_text(PROGRAM)
    terminal.variables["LEDGERCTL_URL"] = terminal.here("http://127.0.0.1:8080")
    assert terminal.type(f"LEDGERCTL_TOKEN={tokens[0]} python program.py") == "stored None\n"
    wait_until("the second record is final", lambda: terminal.type(records).count("  alpha  ") == 2)
    listed = json.loads(terminal.type(f"{records} --json"))["records"]
    assert [(record["mos_milli"], record["co2_ug"] > 0) for record in listed] == [(4_300, True)] * 2
    verdict = terminal.type(audit)
    assert re.search(r"^OK: \d+ blocks?, .*\b2 records", verdict, re.MULTILINE), verdict


def test_two_members_see_where_their_records_disagree(terminal: Terminal) -> None:
    for command in NODES:
        terminal.start(command, r"API http://\S+  token (\S+)\n")
    *trunks, define, post, second_post, compare = PAIRS
    vote = re.search(r"ledgerctl upgrade propose .*FILE", terminal.type(trunks[0]))[0]
    terminal.type(trunks[1])
    terminal.variables["LEDGERCTL_URL"] = terminal.here("http://127.0.0.1:8080")
    access = "--token-file d1/dev/token"
    proposed = terminal.type(f"{vote.replace('FILE', 'scripts/devnet/alpha-govern.pem')} {access}")
    approve = re.search(r"ledgerctl approve \w+", proposed)[0]
    for member in ("beta", "gamma"):
        terminal.type(f"{approve} --governance-key scripts/devnet/{member}-govern.pem {access}")
    for command in trunks:
        wait_until("the trunk applies", lambda command=command: "applies to new CDRs" in terminal.type(command))
    terminal.type(f"{define}\n{post}\n{second_post}")
    wait_until("the difference is shown", lambda: "the talk time differs" in terminal.type(compare))
