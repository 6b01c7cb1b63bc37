"""A network is upgraded as the manual describes: from the latest release in turn and back, from others at once."""

import json
import os
import re
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from chaoslab.judge import check_promises
from chaoslab.load import Sender
from chaoslab.machines import Machine
from chaoslab.releases import Release
from harness.earlier_releases import LATEST_RELEASE, RELEASES
from harness.local_processes import stop_all
from harness.warm_start import run_program

from tests.integration.cluster.kit import is_in_step
from tests.integration.cluster_kit import MEMBERS, is_final
from tests.integration.documented_commands import blocks_of, logical_lines
from tests.integration.release_kit import warm_release
from tests.kits.unpacking import install_release
from tests.kits.waiting import wait_until

CALLER = "+442071838750"


def hand_in(node: Machine, call_id: str) -> None:
    """Post a CDR of Kamailio, whose private fields go into the node's vault."""
    end_s = int(time.time()) - 60
    times = {"start_time": str(end_s - 30), "end_time": str(end_s)}
    document = {"call_id": call_id, "from_tag": "1", "from": f"sip:{CALLER}@a", "sip_code": "200", **times}
    headers = {"Authorization": f"Bearer {node.place.token}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"{node.url}/v1/ingest/kamailio", json.dumps(document).encode(), headers)
    with urllib.request.urlopen(request) as answer:
        assert answer.status == 201


def type_section(section: str, node: Machine, program: Path) -> None:
    """Type a section's commands, except for systemctl and apt, on a node's machine that has the earlier program."""
    (block,) = (one for one in blocks_of("docs/operate/upgrade.md") if one.section == section)
    places = {
        "/var/lib/ledgerd": node.place.data,
        "/etc/ledgerd": node.place.home,
        "/mnt/backup/ledgerd": node.place.home,
        "ledgerctl": f"{program}/.venv/bin/python {program}/.venv/bin/ledgerctl",
    }
    for line in logical_lines(block.commands):
        if not re.match(r"systemctl|apt ", line):
            typed = re.sub("|".join(places), lambda found: str(places[found[0]]), line)
            environment = os.environ | {"LEDGERD_HOME": str(node.place.home)}
            subprocess.run(typed, shell=True, check=True, cwd=program, env=environment)


def check_backup(data: Path) -> None:
    """Back up the directory of an earlier release with the program of today, which must change nothing in it."""
    before = files_in(data)
    done = run_program("ledgerd.cli.ledgerctl", "backup", data, data.with_name("whole.backup"))
    assert done.returncode == 0, done.stderr
    assert files_in(data) == before


def files_in(folder: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in folder.rglob("*") if path.is_file() and path.name != "LOCK"}


def upgrade_stopped(node: Machine) -> None:
    if node.name == MEMBERS[0]:
        check_backup(node.place.data)
    node.release = None


def backlog_of(node: Machine) -> int:
    request = urllib.request.Request(f"{node.url}/v1/status", headers={"Authorization": f"Bearer {node.place.token}"})
    with urllib.request.urlopen(request) as answer:
        return int(json.load(answer)["agent"]["backlog"])


def change_release(node: Machine, earlier: Release, program: Path) -> None:
    """Upgrade a node, or set it back to the earlier release; return when the next one may follow."""
    if node.release is not None:
        type_section("Upgrade", node, program)
    else:
        wait_until("the spool is empty", lambda: backlog_of(node) == 0)
    node.terminate()
    assert node.wait_stopped() == 0
    if node.release is not None:
        upgrade_stopped(node)
    else:
        type_section("Roll back", node, program)
        node.release = earlier
    node.start()
    node.wait_ready()
    wait_until("it signs", lambda: is_in_step(node))


def start_all(nodes: list[Machine]) -> None:
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready()


def private_calls(node: Machine, programs: Path) -> int:
    """Return how many calls of CALLER the release that is installed in ``programs`` finds in a node's vault."""
    command = [programs / "python", programs / "ledgerctl", "vault", "find", "--subject", CALLER]
    places = {"LEDGER_AGENT_VAULT": node.place.data / "vault", "LEDGER_AGENT_MEMBER_SECRET": node.place.home / "secret"}
    environment = {name: str(path) for name, path in places.items()}
    found = subprocess.run(command, env=environment, capture_output=True, check=True)
    return len(re.findall(rb"^[0-9a-f]{32}", found.stdout, re.MULTILINE))


@pytest.fixture
def program(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """The folder in which an earlier release is installed."""
    return install_release(RELEASES[request.param], tmp_path / "program")


@pytest.fixture
def earlier(program: Path) -> Iterator[Release]:
    with warm_release(program) as release:
        yield release


@pytest.mark.parametrize("program", [name for name in RELEASES if name != LATEST_RELEASE], indirect=True)
def test_a_stopped_network_upgrades_with_its_records_and_private_fields(earlier: Release, tmp_path: Path) -> None:
    cluster = earlier.found(tmp_path / "network", MEMBERS, slot_ms=500, epoch_slots=8)
    nodes = [Machine(place, release=earlier) for place in cluster.nodes]
    try:
        for number, when in enumerate(("before", "after"), 1):
            start_all(nodes)
            for node in nodes:
                hand_in(node, f"{when}@{node.name}")
            expected = number * len(nodes)
            for node in nodes:
                wait_until("final", lambda node=node, count=expected: check_promises(node.url, {})[1] == count)
            assert set(stop_all(nodes).values()) == {0}
            if when == "before":
                for node in nodes:
                    upgrade_stopped(node)
    finally:
        stop_all(nodes)
    assert private_calls(nodes[0], Path(sys.executable).parent) == 2


@pytest.mark.parametrize("program", [LATEST_RELEASE], indirect=True)
def test_upgrade_and_rollback_under_load_lose_no_record(program: Path, earlier: Release, tmp_path: Path) -> None:
    cluster = earlier.found(tmp_path / "network", MEMBERS, slot_ms=500, epoch_slots=8)
    nodes = [Machine(place, release=earlier) for place in cluster.nodes]
    senders = [Sender(cluster, member, nodes, seed=member, every_s=0.5) for member in range(2)]
    try:
        start_all(nodes)
        for sender in senders:
            sender.start()
        for when in ("before", "between", "after"):
            for node in nodes:
                hand_in(node, f"{when}@{node.name}")
            if when != "after":
                for node in nodes:
                    change_release(node, earlier, program)
        for sender in senders:
            sender.stop()
        promised = {tx_id: keys for sender in senders for tx_id, keys in sender.promised.items()}
        expected = sum(map(len, promised.values())) + 3 * len(nodes)
        for node in nodes:
            wait_until("all is final", lambda node=node: all(is_final(node, bytes.fromhex(one)) for one in promised))
            # The agent hands in the last CDRs a moment later.
            wait_until("the CDRs are final", lambda node=node: check_promises(node.url, promised)[1] >= expected)
    finally:
        statuses = stop_all(nodes)
    assert set(statuses.values()) == {0}
    # From before the upgrade and from after the return.
    assert private_calls(nodes[0], program / ".venv/bin") == 2
