"""A part of the demonstration: the members adopt a service level, one breaches it, and an auditor checks its report."""

import json
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from harness.local_processes import LocalNode
from harness.stage import STEP_SECONDS, Screen, held, until

LEVEL: Final = "good-calls"
POOR_CALLS: Final = 40


def adopt_level(nodes: Sequence[LocalNode], screen: Screen) -> None:
    """Have the first member propose the level, and two others approve it."""
    screen.title("Voting on a service level: at most 2 % of the calls over 10 s may have a MOS below 3.6")
    proposer, *voters = nodes[:3]
    terms = "mos < 3.6", "--max", "2%", "--of", "duration > 10s", "--after-days", "0"
    decision_id = _sign(proposer, "level", "propose", LEVEL, *terms)["decision_id"]
    screen.say(f"{proposer.name} proposes it as decision {decision_id[:16]}")
    for node in voters:
        until(lambda node=node: node.client.get("/v1/proposals")["decisions"], f"{node.name} to see the vote")
        _sign(node, "approve", decision_id[:16])
        screen.say(f"{node.name} approves")
    for node in nodes:
        until(lambda node=node: node.client.get("/v1/levels")["words"], f"the level to apply on {node.name}")
    screen.say(f"{LEVEL} is in force on all four nodes")


def breach_level(member: LocalNode, observer: LocalNode, screen: Screen) -> str:
    """Have a member record poor calls, and show the breaches that another node reports; return their month."""
    screen.title(f"{member.name} records {POOR_CALLS} poor calls, and {observer.name} counts every member's month")
    now_s = int(time.time())
    times = {"start_time": str(now_s - 15), "end_time": str(now_s)}
    cdrs = [
        {"call_id": f"poor-{call}@demo.example", "from_tag": "1", "sip_code": "200", "mos_avg": "3.1", **times}
        for call in range(POOR_CALLS)
    ]

    def bad_calls() -> int:
        (level,) = observer.client.get(f"/v1/levels?member={member.name}")["results"]["levels"]
        return int(level["members"][0]["bad"])

    def breaches() -> dict[str, Any]:
        return {each["member_id"]: each for each in observer.client.get("/v1/governance")["breaches"]}

    until(lambda: not observer.client.get("/v1/levels")["is_counting"], f"{observer.name} to count the month")
    before = bad_calls()
    list(member.client.submit_each(cdrs, path="/v1/ingest/kamailio"))
    until(lambda: bad_calls() == before + POOR_CALLS and member.name in breaches(), f"the breach of {member.name}")
    for breach in breaches().values():
        screen.say(breach["text"])
    return str(breaches()[member.name]["month"])


def write_report(node: LocalNode, month: str, directory: Path, screen: Screen) -> Path:
    """Have a member write its monthly report; return the signed file."""
    screen.title(f"{node.name} writes its signed report for {month}")
    access = ["--url", node.place.url, "--token-file", str(node.place.home / "token")]
    key = ["--submit-key", str(node.place.home / "submit.pem")]
    done = run_module("ledgerd.cli.ledgerctl", "report", month, *access, *key, "--out", str(directory))
    held(f"{node.name} writes its report {done.stderr}".strip(), done.returncode == 0)
    screen.say(", ".join(sorted(path.name for path in directory.glob(f"{node.name}-{month}.*"))))
    return directory / f"{node.name}-{month}.json"


def check_report(report: Path, node: LocalNode, genesis_file: Path, screen: Screen) -> None:
    """Verify a report offline, and recount it from the data of another member's stopped node."""
    screen.title(f"Verifying that report with the genesis file, and recounting it from the data of {node.name}")
    for name, chain in (("offline", []), ("recount", [str(node.place.data)])):
        done = run_module("ledgerd.cli.verify.verify", "report", str(report), *chain, "--genesis", str(genesis_file))
        held(f"the report is valid {done.stderr}".strip(), done.returncode == 0)
        screen.say(f"{name} {done.stdout.splitlines()[-1].partition('; not checked')[0]}")


def _sign(node: LocalNode, *arguments: str) -> Any:
    home = node.place.home
    access = ["--node", node.place.url, "--token-file", str(home / "token")]
    done = run_module(
        "ledgerd.cli.ledgerctl", *arguments, *access, "--governance-key", str(home / "govern.pem"), "--json"
    )
    held(f"{node.name} signs {done.stderr}".strip(), done.returncode == 0)
    return json.loads(done.stdout)


def run_module(module: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run one of the project's programs, and return its status and output."""
    return subprocess.run(
        [sys.executable, "-m", module, *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        timeout=3 * STEP_SECONDS,
    )
