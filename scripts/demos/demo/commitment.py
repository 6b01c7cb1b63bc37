"""A part of the demonstration: the members adopt a rule on quality, and an auditor counts the calls that it flags."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

from harness.local_processes import LocalNode
from harness.stage import STEP_SECONDS, Screen, held, until

RULE: Final = "answered and duration > 10s and (not has(mos) or mos < 3.6)"
MAX_SHARE: Final = "2%"


def adopt_rule(nodes: Sequence[LocalNode], screen: Screen) -> None:
    """Have the first member propose the rule, and two others approve it."""
    screen.title(f"Voting on a rule that flags calls: {RULE}")
    proposer, *voters = nodes[:3]
    proposed = _sign(proposer, "rule", "propose", "poor-quality", RULE, "--flag", "--after-days", "0")
    decision_id = proposed["decision_id"]
    screen.say(f"{proposer.name} proposes it as decision {decision_id[:16]}")
    for node in voters:
        until(lambda node=node: node.client.get("/v1/proposals")["decisions"], f"{node.name} to see the vote")
        _sign(node, "approve", decision_id[:16])
        screen.say(f"{node.name} approves")
    for node in nodes:
        until(lambda node=node: node.client.get("/v1/governance")["written"], f"the rule to apply on {node.name}")
    (rule,) = proposer.client.get("/v1/governance")["written"]
    screen.say(f"in force on all four nodes: {rule['text']}")


def page_shares(node: LocalNode) -> dict[str, Any]:
    """Return the counts that the node's Governance page shows first."""
    shares: dict[str, Any] = node.client.get(f"/v1/governance/shares?{urlencode({'rule': RULE})}")
    return shares


def check_shares(node: LocalNode, genesis_file: Path, page: dict[str, Any], screen: Screen) -> None:
    """Count the rule in a stopped node's data, and compare the result with the page's."""
    screen.title(f"Checking the commitment that the rule flags at most {MAX_SHARE} of a member's answered calls")
    report = genesis_file.with_name("shares.json")
    options = ["--max-share", MAX_SHARE, "--to-height", str(page["to_height"]), "--json", str(report)]
    done = _run(
        "ledgerd.cli.verify.verify", "rule", str(node.place.data), RULE, "--genesis", str(genesis_file), *options
    )
    held(f"the audit reaches a verdict {done.stderr}".strip(), done.returncode in {0, 1})
    audited = json.loads(report.read_bytes())["shares"]
    for share in audited:
        counts = f"{share['matched']:,} of {share['answered']:,} answered calls"
        screen.say(f"{share['member_id']:<6} {share['month']}: {counts}")
    screen.say(f"verdict on the commitment, which these calls are meant to miss: {done.stdout.splitlines()[-1]}")
    counts_only = [{name: share[name] for name in page["shares"][0]} for share in audited]
    held("the audit and the Governance page give the same shares", counts_only == page["shares"])
    screen.say("the Governance page of another node gives the same shares")


def _sign(node: LocalNode, *arguments: str) -> Any:
    home = node.place.home
    access = ["--node", node.place.url, "--token-file", str(home / "token")]
    done = _run("ledgerd.cli.ledgerctl", *arguments, *access, "--governance-key", str(home / "govern.pem"), "--json")
    held(f"{node.name} signs {done.stderr}".strip(), done.returncode == 0)
    return json.loads(done.stdout)


def _run(module: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", module, *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        timeout=3 * STEP_SECONDS,
    )
