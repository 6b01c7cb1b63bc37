"""Four real nodes keep every acknowledged record, whichever of them is killed."""

import random
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from ledger.storage.leveldb import LevelStore
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.setup.cluster import Cluster
from tests.integration.cluster_kit import Feeder, get, is_final, metric, running_cluster, statuses, wall_ms
from tests.kits.waiting import wait_until
from tests.ledgerd.audit.chains import Cluster as Producers

KILLS = 50
MISSED_BLOCKS = 1_000
SEEN_SLOTS = 10
"""What the node that was off had seen."""


@pytest.mark.timeout(400)
def test_fifty_kills_of_any_node_lose_nothing(tmp_path: Path) -> None:
    """SIGKILL at any moment: every record that a node stored becomes final everywhere; nobody votes or seals twice."""
    seed = random.randrange(2**32)
    rng = random.Random(seed)
    with running_cluster(tmp_path / "net") as (cluster, nodes):
        feeder = Feeder(cluster)
        for _ in range(KILLS):
            for _ in range(rng.randrange(1, 4)):
                feeder.send(rng.choice(nodes))
            time.sleep(rng.random() * 0.4)
            victim = rng.choice(nodes)
            victim.kill()
            feeder.send(rng.choice([node for node in nodes if node is not victim]))
            victim.start()
            victim.wait_ready()
        assert len(feeder.sent) > KILLS
        for node in nodes:
            for tx_id in feeder.sent:
                wait_until(
                    f"{tx_id.hex()} final at {node.name}, seed {seed}\n{statuses(nodes)}",
                    lambda node=node, tx_id=tx_id: is_final(node, tx_id),
                )
        height = _lowest_final(nodes)
        finals = [get(node, f"/v1/blocks/{height}") for node in nodes]
        assert all(final == finals[0] for final in finals)
        for node in nodes:
            assert metric(node, "ledgerd_faults_proven_total") == 0


def _lowest_final(nodes: list) -> int:
    return min(get(node, "/v1/status")["final"]["height"] for node in nodes)


def make_past(cluster: Cluster) -> dict[bytes, int]:
    """Write what the nodes would have on disk after MISSED_BLOCKS blocks, the last one only what it had seen of them.

    Return the records of each transaction by its id. At a hundred milliseconds each, these blocks take minutes.
    """
    feeder, sent = Feeder(cluster), {}
    keys = {place.member_id: read_key(place.home / "node.pem", is_dev=False) for place in cluster.nodes}
    with ExitStack() as stack:
        stores = [stack.enter_context(closing(LevelStore(place.data))) for place in cluster.nodes]
        made = Producers(cluster.genesis, stores, keys=keys)
        while made.peers[0].engine.head.height < MISSED_BLOCKS:
            if made.slot == SEEN_SLOTS:
                made.peers.pop()
            tx_id, raw = feeder.make(3, now_ms=made.now_ms)
            made.submit(raw)
            made.step()
            sent[tx_id] = 3
    assert made.now_ms < wall_ms()
    return sent


def test_node_1000_blocks_behind_reports_syncing_and_catches_up(tmp_path: Path) -> None:
    """It answers 'syncing' with how far behind it is, then holds all of them."""
    sent: dict[bytes, int] = {}
    with running_cluster(
        tmp_path / "net",
        slot_ms=100,
        age_slots=2 * MISSED_BLOCKS,
        asleep=1,
        prepare=lambda cluster: sent.update(make_past(cluster)),
    ) as (cluster, nodes):
        *awake, sleeper = nodes
        feeder = Feeder(cluster, seed=2)
        feeder.send(awake[0], 3)
        wait_until("they go on", lambda: _lowest_final(awake) > MISSED_BLOCKS)
        target = _lowest_final(awake)
        sleeper.start()
        sleeper.wait_ready()
        seen: dict[str, int] = {}

        def has_caught_up() -> bool:
            status = get(sleeper, "/v1/status")
            if status:
                state, behind = status["sync"]["state"], status["sync"]["behind_blocks"]
                seen[state] = max(seen.get(state, 0), behind)
            return bool(status) and status["final"]["height"] >= target and status["sync"]["state"] == "in-step"

        wait_until("the sleeper catches up", has_caught_up)
        assert MISSED_BLOCKS // 2 < seen["syncing"] < target
        for tx_id in (*sent, *feeder.sent):
            wait_until(f"{tx_id.hex()} final at the sleeper", lambda tx_id=tx_id: is_final(sleeper, tx_id))


def test_finality_stops_without_a_quorum_and_resumes_with_one(tmp_path: Path) -> None:
    """Without a quorum records wait, stored but not final; when it is there again they become final unaided."""
    with running_cluster(tmp_path / "net") as (cluster, nodes):
        feeder = Feeder(cluster)
        first = feeder.send(nodes[0])
        assert first is not None
        wait_until("the first is final", lambda: is_final(nodes[0], first))
        for node in nodes[2:]:
            node.kill()
        waiting = feeder.send(nodes[0])
        assert waiting is not None
        time.sleep(3)
        assert not is_final(nodes[0], waiting)
        wait_until("it says so", lambda: get(nodes[0], "/v1/status")["sync"]["state"] == "alone")
        for node in nodes[2:]:
            node.start()
        for node in nodes:
            wait_until(f"final at {node.name}", lambda node=node: is_final(node, waiting))
