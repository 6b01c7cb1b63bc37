"""The runbook covers every alert and message, and its commands fix the faults.

Each section's commands run unchanged on a network with that fault. systemctl, journalctl and chronyc are simulated.
"""

import ast
import json
import os
import re
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from chaoslab.machines import Machine
from harness.cluster_agents import add_agent
from harness.local_processes import LocalNode, stop_all

from ledger.block import Vote, vote_digest
from ledger.crypto import PrivateKey
from ledger.errors import LedgerError
from ledger.genesis import chain_id_of
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.setup.free_ports import free_ports
from p2p.messages import Votes
from tests.integration.cluster_kit import Feeder, WarmAgent, is_final, running_cluster
from tests.integration.documented_commands import blocks_of
from tests.integration.fault_kit import Loop, OddPeer, events, fill, flip, set_option, small_disk
from tests.integration.operations.kit import rules
from tests.integration.operations.runbook_kit import PAGE, ROOT, SECTIONS, STEP_S, Operator, commands
from tests.kits.waiting import wait_until

pytestmark = pytest.mark.xdist_group("runbook")
"""One network for all, which takes long to begin."""
DISK_MIB = 160


def test_every_alert_has_its_section() -> None:
    found = {
        name: [title for title, text in SECTIONS.items() if f"`{name}`" in text.split("\n\n")[1]] for name in alerts()
    }
    assert {name: titles for name, titles in found.items() if len(titles) != 1} == {}


def alerts() -> list[str]:
    return [rule.name for rule in rules()]


def test_every_warning_of_the_programs_is_explained() -> None:
    client = ROOT / "ledgerd" / "client"  # runs in users' own programs
    texts = [path.read_text() for path in (ROOT / "ledgerd").rglob("*.py") if client not in path.parents]
    logging = [text for text in texts if ".warning(" in text or ".error(" in text]
    said = {event for text in logging for event in warnings_in(ast.parse(text))}
    assert len(said) > 60
    assert sorted(event for event in said if f"`{event}`" not in PAGE) == []


def warnings_in(tree: ast.AST) -> Iterator[str]:
    """Yield what a module logs as a warning or an error."""
    for call in ast.walk(tree):
        if (
            isinstance(call, ast.Call)
            and isinstance(call.func, ast.Attribute)
            and call.func.attr in {"warning", "error"}
            and "log" in ast.unparse(call.func.value)
            and call.args
            and isinstance(call.args[0], ast.Constant)
        ):
            yield call.args[0].value


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Operator, list[LocalNode], Feeder]]:
    """Four nodes and an agent of the last one's member, which delivers there alone."""
    with ExitStack() as stack:
        home = tmp_path_factory.mktemp("runbook") / "net"
        cluster, nodes = stack.enter_context(running_cluster(home, slot_ms=1_000, asleep=1))
        place = cluster.nodes[3]
        if os.geteuid() == 0:
            stack.enter_context(small_disk(place.data, mib=DISK_MIB))
        agent_place = add_agent(cluster, place)
        lines = agent_place.config.read_text().splitlines()
        agent_place.config.write_text(
            "\n".join(f'to = ["{place.url}"]' if line.startswith("to = ") else line for line in lines) + "\n"
        )
        folder = agent_place.home / "cdrs"
        folder.mkdir()
        with agent_place.config.open("a") as config:
            config.write(f'\n[watch.pbx]\nsource = "kamailio"\ndirectory = "{folder}"\n')
        here, agent = Machine(place), WarmAgent(agent_place)
        stack.callback(lambda: stop_all([agent, here]))
        here.start()
        agent.start()
        here.wait_ready()
        agent.wait_ready()
        feeder = Feeder(cluster)
        assert feeder.send(nodes[0])
        yield Operator(cluster, nodes, here, agent), nodes, feeder


Network = tuple[Operator, list[LocalNode], Feeder]


def test_runbook_restores_finality_after_nodes_go_down(network: Network) -> None:
    operator, nodes, feeder = network
    section = "Nothing becomes final"
    nodes[2].kill()
    operator.here.kill()
    doctor, *_ = operator.follow(section)
    assert operator.here.place.url in doctor
    assert re.search(r"BAD +finality|BAD +votes|BAD +answer", doctor)
    nodes[2].start()
    operator.follow("A program is down")
    tx_id = feeder.send(nodes[0])
    assert tx_id is not None
    wait_until("finality is back", lambda: is_final(nodes[0], tx_id), STEP_S)
    operator.sees(section, "in-step")


def test_runbook_recovers_an_isolated_node_with_the_wrong_directory(network: Network) -> None:
    operator, _, _ = network
    place = operator.here.place
    right = place.config.read_text()
    port, other_port = free_ports(2)
    for name, value in (
        ("peers", [f"ws://127.0.0.1:{port}"]),
        ("listen", f"127.0.0.1:{other_port}"),
        ("data", str(place.home / "other")),
    ):
        set_option(place, name, value)
    with pytest.raises(LedgerError, match="has no store and no vault"):
        operator.type("systemctl restart ledgerd")
    # The refusal is plain text, and later tests read the log as JSON.
    operator.here.log.write_text("")
    set_option(place, "data", str(place.data))
    operator.type("systemctl restart ledgerd")
    section = "A node is cut off, or behind"
    operator.until(commands(section)[0], lambda said: f"ws://127.0.0.1:{port}" in said)
    assert "Needs attention: the node is not in sync (alone)" in operator.type("ledgerctl status")
    place.config.write_text(right)
    operator.follow(section)
    operator.sees(section, "in-step")
    operator.sees_it_sign()


def test_runbook_restores_signing_after_clock_skew(network: Network) -> None:
    operator, _, _ = network
    section = "The clock is wrong"
    operator.skew_ms = 800
    operator.here.set_clock(operator.skew_ms, 1)
    operator.sees(section, "clock-off")
    operator.follow(section)
    operator.sees_it_sign()


def test_runbook_recovers_a_node_with_a_full_disk(network: Network) -> None:
    operator, _, feeder = network
    if os.geteuid() != 0:
        pytest.skip("only root may mount a small file system")
    section = "The disk is full"
    operator.ballast = fill(operator.here.place.data)
    assert feeder.send(operator.here) is None
    operator.sees(section, "disk-full")
    operator.follow(section)
    operator.sees(section, '"ok"')
    assert feeder.send(operator.here) is not None


def test_an_agent_delivers_once_its_node_is_back(network: Network) -> None:
    """And keeps what nobody can read until somebody looks at it."""
    operator, _, _ = network
    section = "Records wait at the agent"
    operator.here.kill()
    cdr = {"call_id": "1@x", "from_tag": "1", "start_time": "@", "end_time": "5", "sip_code": "200"}
    with pytest.raises(urllib.error.HTTPError):
        post_cdr(operator.agent, cdr)
    now = time.time()
    post_cdr(operator.agent, {**cdr, "start_time": str(now - 60), "end_time": str(now - 5)})
    wait_until("the agent says why", lambda: "delivery failed" in operator.follow(section)[0], STEP_S)
    operator.type("systemctl start ledgerd")
    operator.sees(section, '"backlog":0')
    listed, _ = operator.follow("CDRs were refused")
    assert "start_time" in listed


def test_an_agent_reads_its_folder_again_once_it_is_back(network: Network) -> None:
    operator, _, _ = network
    section = "The agent cannot read its files or topics"
    folder = operator.agent.place.home / "cdrs"
    away = folder.rename(folder.with_name("away"))
    operator.until(commands(section)[0], lambda said: '"pbx"' in said)
    away.rename(folder)
    operator.sees(section, '"pbx":{"waiting":0,"unit":"files","error":""}')


def test_the_node_replaces_a_damaged_file(network: Network) -> None:
    operator, _, feeder = network
    section = "The disk is damaged"
    assert feeder.send(operator.here) is not None
    segment = max((operator.here.place.data / "segments").iterdir(), key=lambda file: file.stat().st_size)
    flip(segment, segment.stat().st_size // 2)
    wait_until("the damage is told", lambda: bool(events(operator.here, "store damaged")), STEP_S)
    operator.sees(section, '"ok"')
    # Its disk is small, as it has to be to be filled.
    assert re.search(r"BAD +(?!disk|\s)", operator.follow(section)[0]) is None


def test_peer_that_sends_forged_data_is_identified(network: Network) -> None:
    """A vote that another key signed, from a member's node."""
    operator, nodes, feeder = network
    section = "A peer sends false or useless data"
    genesis, liar = feeder.cluster.genesis, nodes[2]
    key = read_key(liar.place.home / "node.pem", is_dev=False)
    link = 0, chain_id_of(genesis), 1_000_000, bytes(32)
    signature = PrivateKey.generate().sign(vote_digest(chain_id_of(genesis), *link))
    target = read_key(operator.here.place.home / "node.pem", is_dev=False).key_id
    # A vote for a block so far ahead is looked at only if it is around others of its key: there have to be some.
    for _ in range(3):
        tx_id = feeder.send(nodes[0])
        assert tx_id is not None
        wait_until("it is final", lambda tx_id=tx_id: is_final(operator.here, tx_id), STEP_S)
    liar.terminate()
    assert liar.wait_stopped() == 0
    with Loop() as loop, OddPeer(loop, genesis, key, [operator.here]) as peer:
        peer.tell(target, Votes([Vote(*link, key.key_id, signature)]))
        operator.until(commands(section)[0], lambda said: key.key_id.hex() in said)
    _, keys = operator.follow(section)
    assert re.search(rf"{liar.place.member_id} +{key.key_id.hex()} +node", keys)
    liar.start()
    liar.wait_ready()


def test_doctor_compares_the_nodes_and_agents_that_it_is_given(network: Network, tmp_path) -> None:
    operator, nodes, _ = network
    (block,) = (one for one in blocks_of("docs/operate/runbook.md") if one.section == "Several nodes and agents")
    command = block.commands.replace("https://10.0.0.1:8080", nodes[0].url).replace(
        "https://10.0.0.2:8080", nodes[1].url
    )
    (token := tmp_path / "token").touch(0o600)
    token.write_text(nodes[0].place.token)
    assert re.search(r"\d+ bad, .* ok", operator.type(command.replace("file token", f"file {token}")))


def post_cdr(agent: WarmAgent, cdr: dict[str, str]) -> None:
    headers = {"Authorization": f"Bearer {agent.place.token}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"{agent.url}/v1/ingest/kamailio", json.dumps(cdr).encode(), headers)
    with urllib.request.urlopen(request, timeout=30):
        pass


def test_runbook_diagnostic_commands_print_the_expected_status(network: Network) -> None:
    operator, _, _ = network
    assert "no member has been ejected" in operator.follow("A producer is proven faulty")[0].lower()
    health, status = operator.follow("A node refuses or delays records")
    assert '"ok"' in health
    assert "pool_records" in status
