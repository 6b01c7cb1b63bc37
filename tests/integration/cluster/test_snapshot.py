"""A real node joins a running chain by a snapshot, and is killed and started again."""

from pathlib import Path

from tests.integration.cluster_kit import Feeder, WarmNode, get, is_final, running_cluster
from tests.kits.waiting import wait_until


def test_a_node_joins_by_a_snapshot(tmp_path: Path) -> None:
    with running_cluster(tmp_path, asleep=1, slot_ms=200) as (cluster, nodes):
        feeder = Feeder(cluster)
        old = feeder.send(nodes[0])
        assert old is not None
        wait_until("the first records are final", lambda: is_final(nodes[0], old))
        late = nodes[3] = WarmNode(nodes[3].place, ["--initial-sync", "snapshot"])
        late.start()
        wait_until("it is in step", lambda: (get(late, "/healthz") or {}).get("status") == "ok")
        joined = late.client.get("/v1/status")["joined"]["height"]
        assert joined >= 1
        status, answer = late.client.get_response(f"/v1/transactions/{old.hex()}", bytes_max=10_000)
        assert status == 404
        hint = f"joined from a snapshot, and has the blocks from {joined + 1} onwards. Query a node that has all blocks"
        assert hint in answer.decode()
        new = feeder.send(late)
        assert new is not None
        wait_until("records handed in there are final", lambda: is_final(late, new))
        assert late.client.get(f"/v1/records/{new.hex()}/0/receipt")["height"] > joined
        late.kill()
        late.start()
        late.wait_ready()
        assert late.client.get("/v1/status")["joined"]["height"] == joined
        again = feeder.send(late)
        assert again is not None
        wait_until("and again after a crash", lambda: is_final(late, again))
