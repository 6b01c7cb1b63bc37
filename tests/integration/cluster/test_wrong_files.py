"""A node has lost its key, runs twice, or has another genesis."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from ledger.genesis import genesis_from_json, genesis_to_json
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.doctor.examine import examine
from ledgerd.doctor.findings import Level
from ledgerd.doctor.gather import gather
from tests.integration.cluster_kit import running_cluster
from tests.integration.documented_commands import blocks_of
from tests.integration.typed_commands import Terminal
from tests.kits.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.xdist_group("cluster")


def problems_of(url):
    findings = examine(gather([url], genesis=None, timeout_s=WAIT_S))
    return "\n".join(f"{finding.what}. {finding.todo}" for finding in findings if finding.level is not Level.OK)


def wait_for_problem(url, text):
    return wait_until(text, lambda: text in (problems := problems_of(url)) and problems)


def test_the_manual_replaces_a_lost_node_key(tmp_path):
    sign, submit = (block.commands for block in blocks_of("docs/operate/keys.md") if "lost node key" in block.section)
    with running_cluster(tmp_path / "net", epoch_slots=10, heartbeat_slots=2) as (cluster, (alpha, _, gamma, delta)):
        wait_until("the chain runs", lambda: delta.client.get("/v1/head")["final"]["height"] > 1)
        home = delta.place.home
        delta.kill()
        key_id = read_key(home / "node.pem", is_dev=False).key_id.hex()
        (home / "node.pem").unlink()
        with closing(Terminal(home)) as terminal:
            terminal.places = {"KEY_ID": key_id, "genesis.json": str(cluster.genesis_file)}
            terminal.type(sign)
            terminal.variables = {"LEDGERCTL_URL": alpha.url, "LEDGERCTL_TOKEN": alpha.place.token}
            assert key_id in terminal.type("ledgerctl key list")
            terminal.type(submit)
        (home / "next.pem").rename(home / "node.pem")
        delta.place.config.write_text("await_admission = true\n" + delta.place.config.read_text())
        delta.start()
        delta.wait_ready()
        wait_until("the lost key has no vote", lambda: key_id not in str(alpha.client.get("/v1/producers")["voting"]))
        gamma.kill()
        height = alpha.client.get("/v1/head")["head"]["height"]
        wait_until("the new key completes the quorum", lambda: alpha.client.get("/v1/head")["final"]["height"] > height)


def test_the_doctor_names_another_genesis_and_a_copy(tmp_path):
    with (
        running_cluster(tmp_path / "net", asleep=1) as (cluster, (alpha, beta, _, delta)),
        closing(Terminal(tmp_path)) as terminal,
    ):
        other = replace(genesis_from_json(cluster.genesis_file.read_bytes()), name="other")
        (tmp_path / "other.json").write_bytes(genesis_to_json(other))
        terminal.variables = {"ALPHA": str(alpha.place.config), "DELTA": str(delta.place.config)}
        terminal.start("exec ledgerd --config $DELTA --genesis other.json", "ready")
        for node in (alpha, delta):
            assert "firewall" not in wait_for_problem(node.url, "the genesis differs")
        terminal.interrupt_last()

        # As if only the keys had been copied to another machine.
        alpha.place.config.with_name("node.has-data").unlink()
        copy = "--data copy --api 127.0.0.1:1 --listen 127.0.0.1:2"
        terminal.start(f"exec ledgerd --config $ALPHA {copy}", "ready")
        assert "firewall" not in wait_for_problem(beta.url, "a second node uses the node key of alpha")
        # The order of the keys decides whether the peers drop both of them in turn, or always the same one.
        reports = [problems_of(url) for url in (alpha.url, terminal.here("http://127.0.0.1:1"))]
        displaced = [report for report in reports if "a second node uses this node's key" in report]
        assert displaced
        assert not any("firewall" in report or "Ask the member" in report for report in displaced)
