"""Members of a real cluster add trunks and compare their calls, beside a node of the last release."""

import json
import re
import shlex
from contextlib import ExitStack

import pytest
from harness.cluster_agents import add_agent
from harness.earlier_releases import RELEASES, python_of
from harness.interconnect_calls import NETWORKS, address_of
from harness.local_processes import LocalNode, stop_all

import ledgerd
from ledgerd.remote import Client
from tests.integration.cluster_kit import WarmAgent, open_path, running_cluster
from tests.integration.documented_commands import blocks_of, logical_lines
from tests.integration.node.api.pairs.pairs_kit import (
    DAY,
    KAMAILIO,
    add_trunks,
    adopt_mos_level,
    cdr,
    counts_of,
    ctl,
    govern,
    post,
    record_example_calls,
    wait_for_setup,
)
from tests.kits.unpacking import install_release
from tests.kits.waiting import wait_until

pytestmark = pytest.mark.xdist_group("cluster")


@pytest.fixture(scope="module")
def network(tmp_path_factory, token_for_reading):
    """Alpha and beta have compared some calls. Delta runs release 1.9."""
    folder = tmp_path_factory.mktemp("pairs")
    with ExitStack() as stack:
        release = install_release(RELEASES["1.9.0"], folder / "program")
        cluster, nodes = stack.enter_context(running_cluster(folder / "network", asleep=1, slot_ms=250))
        earlier = f"import os, sys; os.execv({python_of(release)!r}, [{python_of(release)!r}, '-P', *sys.argv[1:]])"
        nodes[3] = LocalNode(nodes[3].place, program=["-c", earlier, str(release / ".venv/bin/ledgerd")])
        nodes[3].start()
        nodes[3].wait_ready()
        alpha, beta = nodes[:2]
        post(alpha, [cdr(0, "", "beta"), cdr(20, "", "beta", sensitive="1")])
        add_trunks(alpha, beta)
        post(beta, [cdr(0, "alpha", talk_s=61)])
        record_example_calls(alpha, beta)
        yield cluster, nodes


@pytest.fixture
def nodes(network):
    return network[1]


def test_both_members_get_the_same_result(nodes):
    alpha, beta, gamma, _ = nodes
    same = {"paired": 3, "differing": 1, "only_ours": 1, "only_theirs": 1, "not_compared": 1}
    assert counts_of(alpha, "beta") == same | {"their_side": 1}
    assert counts_of(beta, "alpha") == same | {"our_side": 1}
    ours, theirs = alpha.client.paired_calls("beta", DAY), beta.client.paired_calls("alpha", DAY)
    assert [(call["ours"], call["theirs"]) for call in ours] == [(call["theirs"], call["ours"]) for call in theirs]
    assert [call["outcome_text"] for call in ours] == [call["outcome_text"] for call in theirs]
    assert gamma.client.pairs()["partners"] == []
    assert counts_of(gamma, "alpha") == {}


def test_commands_name_the_side_and_the_missing_calls(nodes):
    shown = ctl(nodes[0], "pairs", "beta")
    for text in ("only at alpha", "only at beta", "likely on beta's side", "the talk time differs", "4 by Call-ID"):
        assert text in shown
    assert "omitted" not in shown
    assert "1 theirs" in ctl(nodes[0], "pairs")
    listed = json.loads(ctl(nodes[0], "pairs", "beta", "--day", DAY, "--only", "differing", "--json"))
    assert [call["differences"] for call in listed["calls"]] == [["talk"]]
    assert "unknown member" in ctl(nodes[0], "pairs", "betta", status=1)


def test_level_says_how_many_bad_calls_were_on_the_other_side(nodes):
    alpha, beta, gamma, _ = nodes
    adopt_mos_level(alpha, beta, gamma)
    command = ["level", "list", "--month", DAY[:7]]
    wait_until("the sides", lambda: "likely lost packets" in ctl(alpha, *command))
    shown = ctl(alpha, *command)
    assert "alpha: 1 of its 1 bad call with a partner likely lost packets on the other side" in shown
    assert "beta: 0 of its 1 bad call with you likely" in shown
    assert "likely" not in ctl(gamma, *command)


def test_pages_of_calls_add_up_and_either_record_leads_to_its_pair(nodes):
    client = nodes[0].client
    calls = client.paired_calls("beta", DAY)
    paged = []
    page = ""
    while page is not None:
        answer = client.get(f"/v1/pairs/beta?day={DAY}&limit=2" + (f"&page={page}" if page else ""))
        paged += answer["calls"]
        page = answer["next_page"]
    assert paged == calls
    for call in (call for call in calls if not call["reason"]):
        for record in filter(None, (call["ours"], call["theirs"])):
            assert client.record_pairs(record["tx_id"], record["index"]) == [call]


def test_cdrs_that_are_sent_again_after_a_change_of_trunks_are_duplicates(nodes):
    results = post(nodes[0], [cdr(0, "", "beta"), cdr(20, "", "beta", sensitive="1")])
    assert [result.outcome for result in results] == ["already stored"] * 2


def test_client_gets_a_result_for_a_failed_attempt(nodes):
    client = nodes[2].client
    results = client.submit([cdr(25, sip_code="503", failed_attempt="1"), cdr(25)], path=KAMAILIO)
    assert client.wait_for_all(results) == ["skipped", "final"]


def test_node_of_the_last_release_keeps_linked_records_and_is_named_as_keyless(nodes):
    alpha, _, _, delta = nodes
    (result,) = post(alpha, [cdr(30)], delta)
    assert len(delta.client.record(result.tx_id, result.index)["record"]["link"]) == 80
    assert "delta has not published a pair key" in ctl(alpha, "trunks", "add", "delta", "10.9.0.0/16")
    ctl(alpha, "trunks", "remove", "delta")


def test_pairs_need_the_private_role(nodes):
    with pytest.raises(ledgerd.NodeError, match="token"), ledgerd.Client(nodes[0].place.url) as client:
        client.pairs()


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["add", "zeta", "10.0.0.1"], "unknown member"),
        (["add", "gamma", NETWORKS["beta"]], "beta's trunk beta has the same conditions"),
        (["add", "gamma", "10.0.0.300"], "invalid trunk"),
        (["add", "gamma", "account=17"], "does not show a direction"),
        (["add", "gamma", "beta", "--address", "10.0.0.1"], "already exists"),
        (["remove", "beta", "10.0.0.1"], "not assigned to beta"),
    ],
)
def test_wrong_trunk_is_refused_and_changes_nothing(nodes, words, problem):
    before = nodes[0].client.get("/v1/pair-trunks")["trunks"]
    assert problem in ctl(nodes[0], "trunks", *words, status=1)
    assert nodes[0].client.get("/v1/pair-trunks")["trunks"] == before


def test_preview_counts_recent_calls_and_saves_nothing(nodes):
    shown = ctl(nodes[1], "trunks", "add", "gamma", "own", "--address", address_of(""), "--preview")
    assert "matches 7 of 7 recent calls" in shown
    assert "gamma" not in ctl(nodes[1], "trunks", "list")


def test_calls_from_a_members_point_of_interconnection_suggest_a_trunk(nodes, tmp_path):
    alpha, _, gamma, _ = nodes
    address = address_of("gamma")
    govern(gamma, "numbers", "points", "gw", f"sip:{address}:5060")
    post(alpha, [cdr(35, "gamma")])
    command = f"ledgerctl trunks add gamma {address}"
    assert command in ctl(alpha, "trunks", "list")
    assert command in ctl(alpha, "doctor", status=None)
    sample = tmp_path / "cdrs.jsonl"
    sample.write_text(json.dumps(cdr(36, "gamma")) + "\n")
    assert command in ctl(alpha, "connect", str(sample), "--region", "GB", status=None)


def test_erasure_says_that_pair_links_remain(nodes):
    alpha, _, gamma, _ = nodes
    for node, has_trunk in ((alpha, True), (gamma, False)):
        post(node, [cdr(37, to="sip:+4930901999@b.example")])
        shown = ctl(node, "erase", "+4930901999", "--reason", "request 1")
        assert ("Pair links remain for ever" in shown) == has_trunk


def test_doctor_and_metrics_report_a_partner_whose_records_stop(network):
    """Gamma's separate agent takes its trunks from the node. Then its CDRs no longer arrive."""
    cluster, (_, beta, gamma, _) = network
    assert "gamma marks no calls" in ctl(beta, "trunks", "add", "gamma", NETWORKS["gamma"])
    ctl(gamma, "trunks", "add", "beta", NETWORKS["beta"])
    wait_for_setup(beta, gamma)
    agent = WarmAgent(add_agent(cluster, gamma.place))
    try:
        agent.start()
        agent.wait_ready()
        sender = Client(agent.place.url, agent.place.token)
        calls = iter(range(40, 70))

        def is_paired():
            number = next(calls)
            sender.submit([cdr(number, "beta", sensitive="1")], path=KAMAILIO)
            wait_until("the agent's record", lambda: not agent.health()["backlog"])
            post(beta, [cdr(number, "", "gamma")])
            return "paired" in counts_of(beta, "gamma")

        wait_until("the agent to mark a call", is_paired)
    finally:
        stop_all([agent])
    post(beta, [cdr(number, "", "gamma") for number in range(80, 83)])
    assert "gamma has recorded none of your 3 calls" in ctl(beta, "doctor", status=3)

    def is_silent():
        with open_path(beta, "/metrics") as response:
            found = re.search(r'silence_seconds\{partner="gamma"\} (.*)', response.read().decode())
        return found and float(found[1]) > 1_800

    wait_until("the metric", is_silent, seconds=90)


def test_trunks_and_keys_survive_a_restart(nodes):
    alpha, beta, *_ = nodes
    before = counts_of(alpha, "beta")
    stop_all([alpha])
    alpha.start()
    alpha.wait_ready()
    post(beta, [cdr(100, "alpha")])
    post(alpha, [cdr(100, "", "beta")])
    assert counts_of(alpha, "beta") == before | {"paired": before["paired"] + 1}


def test_calls_after_a_trunk_is_removed_are_not_compared(nodes):
    alpha, beta, *_ = nodes
    before = counts_of(beta, "alpha")
    ctl(alpha, "trunks", "remove", "beta", NETWORKS["beta"])
    wait_until("the notice", lambda: beta.client.get("/v1/pair-trunks")["advice"]["alpha"], seconds=90)
    post(beta, [cdr(110, "alpha")])
    assert counts_of(beta, "alpha") == before | {"not_compared": before["not_compared"] + 1}


def test_commands_of_the_manual_work_as_they_stand(nodes):
    alpha, beta, *_ = nodes
    for block in blocks_of("docs/operate/pairs.md"):
        for command in logical_lines(block.commands):
            ctl(alpha, *shlex.split(command)[1:])
    ctl(beta, "trunks", "add", "alpha", NETWORKS["alpha"], "--changes-call-ids")
    post(beta, [cdr(120, "alpha", call_id="changed", to="sip:+4930901820@b.example")])
    (result,) = post(alpha, [cdr(120, "", "beta", to="sip:99#4930901820@b.example")])
    assert [call["method"] for call in alpha.client.record_pairs(result.tx_id, result.index)] == ["number"]
