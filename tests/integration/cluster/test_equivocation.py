"""A producer in a running cluster signs conflicting messages, and is ejected."""

import signal
import subprocess
from pathlib import Path

import msgspec
import pytest
from harness.local_processes import LocalNode, stop_all
from harness.stage import EQUIVOCATOR
from harness.warm_start import run_program

from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster_kit import MEMBERS, Feeder, WarmNode, get, is_final, metric, statuses, wall_ms
from tests.integration.fault_kit import assert_clean_log, events, set_option
from tests.integration.operations.runbook_kit import commands
from tests.kits.waiting import wait_until

pytestmark = pytest.mark.xdist_group("cluster")


def struck(node: LocalNode) -> dict[str, dict]:
    """Return what a node says of evidence, by member."""
    answer = get(node, "/v1/evidence")
    return {case["member_id"]: case for case in (answer or {"evidence": []})["evidence"]}


def seats(node: LocalNode) -> list[str]:
    """Return who may produce."""
    answer = get(node, "/v1/producers")
    return sorted(producer["member_id"] for producer in answer["producers"]) if answer else []


def ledgerctl(node: LocalNode, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command against a node."""
    return run_program("ledgerd.cli.ledgerctl", *arguments, "--url", node.place.url)


@pytest.mark.parametrize(
    ("number", "options", "fault"),
    [
        (signal.SIGUSR1, (), "double-vote"),
        (signal.SIGUSR1, ("--surround",), "surrounding-vote"),
        (signal.SIGUSR2, (), "double-block"),
    ],
)
def test_equivocating_producer_is_ejected(
    tmp_path: Path, number: signal.Signals, options: tuple[str, ...], fault: str
) -> None:
    """Records go on becoming final all the while, and the three others keep the chain."""
    parameters = msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=500, epoch_slots=12)
    cluster = make_cluster(tmp_path / "net", MEMBERS, genesis_time_ms=wall_ms(), parameters=parameters)
    honest = [WarmNode(place) for place in cluster.nodes[:3]]
    liar = WarmNode(cluster.nodes[3], options, program=EQUIVOCATOR)
    feeder = Feeder(cluster)
    try:
        for node in [*honest, liar]:
            node.start()
        for node in [*honest, liar]:
            node.wait_ready()
        assert feeder.send(honest[0]) is not None
        wait_until("the first record is final", lambda: all(is_final(honest[1], tx) for tx in feeder.sent))
        assert liar.process is not None
        liar.process.send_signal(number)

        def is_ejected():
            feeder.send(honest[0])
            return all(struck(node).get("delta", {}).get("is_out") for node in honest)

        wait_until(lambda: statuses(honest) + str([struck(node) for node in honest]), is_ejected, pause_max_s=0.3)
        for node in honest:
            assert list(struck(node)) == ["delta"]
            assert (struck(node)["delta"]["fault"], seats(node)) == (fault, ["alpha", "beta", "gamma"])
            assert metric(node, "ledgerd_faults_proven_total") == 1
        wait_until("everything is final", lambda: all(is_final(node, tx) for tx in feeder.sent for node in honest))
        shown = ledgerctl(honest[2], "evidence", "delta")
        assert (shown.returncode, "Both signatures are valid" in shown.stdout) == (0, True), shown.stderr
        assert f"delta: {fault}, final in block" in shown.stdout
        (looked_up,) = commands("A producer is proven faulty")
        assert "delta" in ledgerctl(honest[0], *looked_up.split()[1:]).stdout
        # One accusation was handed in, by whoever's turn it was.
        assert sum(len(events(node, "evidence submitted")) for node in honest) == 1
        assert len(events(liar, "equivocates")) == 1
    finally:
        stop_all([*honest, liar])
    for node in honest:
        assert_clean_log(node)
        assert events(node, "peer message rejected") == []


def test_equivocator_refuses_to_run_with_non_local_addresses(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path / "net", MEMBERS, genesis_time_ms=wall_ms())
    place = cluster.nodes[0]
    for name, value in (("endpoint", "ws://chain.example:9090"), ("peers", ["ws://192.0.2.1:9090"])):
        before = place.config.read_text()
        set_option(place, name, value)
        done = run_program(*EQUIVOCATOR, "--config", place.config)
        assert (done.returncode, "must be on this machine" in done.stderr) == (1, True), done.stderr
        place.config.write_text(before)
