"""A real node reports corruption on its disk, and does not spread it to peers."""

from pathlib import Path

from harness.local_processes import LocalNode, stop_all

from ledgerd.doctor.examine import examine
from ledgerd.doctor.findings import Level
from ledgerd.doctor.gather import gather
from tests.integration.cluster.kit import damage_tables, feed, health, restart
from tests.integration.cluster_kit import Feeder, get, is_final, metric, running_cluster
from tests.integration.fault_kit import assert_clean_log, events, flip
from tests.kits.waiting import wait_until


def height(node: LocalNode) -> int:
    """Return the height of a node's final block, -1 where it does not answer."""
    status = get(node, "/v1/status")
    return -1 if status is None else status["final"]["height"]


def assert_told(node: LocalNode, nodes: list[LocalNode]) -> None:
    """Health, metric, log and doctor say that one node's store is damaged, and of no other."""
    wait_until("it says so", lambda: health(node) == (503, "damaged"))
    assert [metric(each, "ledgerd_store_damaged") for each in nodes] == [each is node for each in nodes]
    wait_until("it is in the log", lambda: bool(events(node, "store damaged")))
    assert str(node.place.data) in events(node, "store damaged")[0]["error"]
    found = examine(gather([each.place.url for each in nodes], genesis=None, timeout_s=10))
    damaged = [each for each in found if each.check == "disk" and each.level is Level.BAD]
    assert [node.place.url in each.about for each in damaged] == [True]
    assert "ledgerctl node repair" in damaged[0].todo


def test_damaged_node_recovers_lost_data_from_peers(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "net") as (cluster, nodes):
        damaged, _, _, newcomer = nodes
        feeder = Feeder(cluster)
        feed(feeder, damaged)
        segment = damaged.place.data / "segments" / "00000000.seg"
        for part in range(1, 4):
            flip(segment, segment.stat().st_size * part // 4)
        wait_until("it is in the log", lambda: bool(events(damaged, "store damaged")))
        assert str(segment) in events(damaged, "store damaged")[0]["error"]
        wait_until("it is replaced", lambda: bool(events(damaged, "damaged file repaired")))
        assert events(damaged, "damaged file repaired")[0]["fetched_transactions"] == 3
        assert not segment.exists()
        wait_until("it is well", lambda: health(damaged)[0] == 200)
        assert metric(damaged, "ledgerd_store_damaged") == 0
        newcomer.terminate()
        newcomer.wait_stopped()
        newcomer.replace_disk()
        newcomer.start()
        newcomer.wait_ready()
        wait_until("the newcomer has all", lambda: all(is_final(newcomer, tx_id) for tx_id in feeder.sent))
        # It still votes, without which three of four would be no quorum.
        feed(feeder, nodes[1])
        restart(damaged)
        assert all(is_final(damaged, tx_id) for tx_id in feeder.sent)
        for node in nodes:
            assert not events(node, "peer message rejected")
            assert_clean_log(node)


def test_syncing_from_the_only_voter_does_not_stall_it(tmp_path: Path) -> None:
    """Its store was damaged before it started; there is nobody else to ask."""
    with running_cluster(tmp_path / "net", asleep=3, producer_count=1) as (cluster, nodes):
        voter, newcomer = nodes[:2]
        feeder = Feeder(cluster)
        feed(feeder, voter)
        voter.terminate()
        assert voter.wait_stopped() == 0
        segment = voter.place.data / "segments" / "00000000.seg"
        flip(segment, segment.stat().st_size // 2)
        voter.start()
        voter.wait_ready()
        try:
            newcomer.start()
            newcomer.wait_ready()
            wait_until("it syncs", lambda: height(newcomer) >= 0 and health(newcomer) == (503, "syncing"))
            assert_told(voter, [voter, newcomer])
            before = height(voter)
            feed(feeder, voter)
            assert height(voter) > before
            assert (voter.is_running, newcomer.is_running) == (True, True)
            assert health(newcomer) == (503, "syncing")
        finally:
            stop_all([newcomer])


def test_damaged_table_is_reported_and_blocks_startup_if_rebuild_is_off(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "net", arguments=("--rebuild", "no")) as (cluster, nodes):
        damaged = nodes[2]
        feeder = Feeder(cluster)
        feed(feeder, damaged)
        restart(damaged)
        damage_tables(damaged)
        assert_told(damaged, nodes)
        damaged.terminate()
        damaged.wait_stopped()
        damaged.start()
        assert damaged.wait_stopped() == 1
        assert f"{damaged.place.data / 'db'}: LevelDB detected corruption" in damaged.log_tail()
        assert "Traceback" not in damaged.log_tail()
        feed(feeder, nodes[0])
