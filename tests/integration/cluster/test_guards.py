"""Real nodes with a lost or outdated vote history, or a wrong clock, report it and wait."""

import shutil
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest
from harness.local_processes import LocalNode

from tests.integration.cluster.kit import SkewedNode, make_final, signing
from tests.integration.cluster_kit import Feeder, get, metric, running_cluster
from tests.integration.fault_kit import assert_clean_log, events
from tests.kits.waiting import wait_until

SLOT_MS = 500
EPOCH_SLOTS = 20


def assert_nobody_contradicted_itself(nodes: list[LocalNode]) -> None:
    """Assert that no node has seen two votes or two blocks of anybody where there may be one."""
    for node in nodes:
        assert metric(node, "ledgerd_faults_proven_total") == 0
        assert_clean_log(node)


def assert_waits_and_votes_again(feeder: Feeder, nodes: list[LocalNode], waiting: LocalNode, state: str) -> None:
    """Start ``waiting``; assert that it neither votes nor seals for an epoch, says why, and then takes part again."""
    begun = time.monotonic()
    waiting.start()
    waiting.wait_ready()
    wait_until(f"it says {state}", lambda: signing(waiting)["state"] == state)
    said = signing(waiting)
    assert said["waits_for"].startswith(("slot ", "1 more producer", "2 more producers", "block "))
    assert said["until_ms"] > 0
    make_final(feeder, nodes[0], 3)
    while signing(waiting)["state"] == state:
        assert metric(waiting, "ledgerd_votes_cast_total") == 0
        assert metric(waiting, "ledgerd_blocks_sealed_total") == 0
        assert time.monotonic() < begun + 60
        time.sleep(0.2)
    assert time.monotonic() - begun > EPOCH_SLOTS * SLOT_MS / 1000 * 0.8
    assert signing(waiting) == {"state": "clear", "reason": "", "waits_for": "", "until_ms": None}
    make_final(feeder, nodes[0], 3)
    wait_until("it votes", lambda: metric(waiting, "ledgerd_votes_cast_total") > 0)
    assert [event["state"] for event in events(waiting, "signing suspended")][-1] == state
    assert_nobody_contradicted_itself(nodes)


def test_node_suspends_signing_after_disk_loss_or_a_restored_backup(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "net", slot_ms=SLOT_MS, epoch_slots=EPOCH_SLOTS) as (cluster, nodes):
        feeder = Feeder(cluster)
        make_final(feeder, nodes[0], 3)
        last = nodes[3]
        wait_until("all may sign", lambda: {signing(node)["state"] for node in nodes} == {"clear"})
        wait_until("it has voted", lambda: metric(last, "ledgerd_votes_cast_total") > 0)
        last.kill()
        backup = tmp_path / "backup"
        subprocess.run(["cp", "-a", last.place.data, backup], check=True)
        last.replace_disk()
        assert_waits_and_votes_again(feeder, nodes, last, "lost")
        last.kill()
        shutil.rmtree(last.place.data)
        subprocess.run(["cp", "-a", backup, last.place.data], check=True)
        assert_waits_and_votes_again(feeder, nodes, last, "old")


def test_restarted_cluster_resumes_signing_immediately(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "net", slot_ms=SLOT_MS) as (cluster, nodes):
        feeder = Feeder(cluster)
        make_final(feeder, nodes[0])
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()
        # Long before an epoch of half an hour is over, which whoever is not sure of its votes waits for.
        wait_until("all may sign", lambda: {signing(node)["state"] for node in nodes} == {"clear"})
        make_final(feeder, nodes[0])
        for node in nodes:
            assert events(node, "signing suspended") == []
        assert_nobody_contradicted_itself(nodes)


def check_clock_off(folder: Path, skew_ms: int) -> None:
    """Assert that a node whose clock is off votes, seals nothing, says so, and seals again once it is right."""
    with running_cluster(folder / "net", slot_ms=1_000) as (cluster, nodes):
        feeder = Feeder(cluster)
        make_final(feeder, nodes[0])
        nodes[3].kill()
        skewed = SkewedNode(nodes[3].place)
        skewed.skew_ms = skew_ms
        nodes[3] = skewed
        skewed.start()
        skewed.wait_ready()
        wait_until("it says that its clock is off", lambda: signing(skewed)["state"] == "clock-off", 30)
        assert "250 ms" in signing(skewed)["waits_for"]
        status = get(skewed, "/v1/status")
        assert status
        assert abs(status["clock_skew_ms"] + skew_ms) < 100
        before = metric(skewed, "ledgerd_blocks_sealed_total"), metric(skewed, "ledgerd_votes_cast_total")
        make_final(feeder, nodes[0], 4)
        assert metric(skewed, "ledgerd_blocks_sealed_total") == before[0]
        assert metric(skewed, "ledgerd_votes_cast_total") > before[1]
        assert events(skewed, "sealing suspended") != []
        assert {signing(node)["state"] for node in nodes[:3]} == {"clear"}
        skewed.kill()
        skewed.skew_ms = 0
        skewed.start()
        skewed.wait_ready()
        wait_until("it may seal", lambda: signing(skewed)["state"] == "clear")
        assert_nobody_contradicted_itself(nodes)


SKEWS_MS = (-700, 700)


@pytest.fixture(scope="module")
def clocks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[int, Future[None]]]:
    """A cluster for each skew, side by side: nodes look at their clocks for ten seconds before they say anything."""
    with ThreadPoolExecutor(len(SKEWS_MS)) as pool:
        yield {skew_ms: pool.submit(check_clock_off, tmp_path_factory.mktemp("net"), skew_ms) for skew_ms in SKEWS_MS}


@pytest.mark.xdist_group("clocks")
@pytest.mark.parametrize("skew_ms", SKEWS_MS)
def test_node_with_clock_skew_stops_sealing_until_it_is_corrected(
    clocks: dict[int, Future[None]], skew_ms: int
) -> None:
    """It votes, seals nothing, says so, and seals again once its clock is right."""
    clocks[skew_ms].result()
