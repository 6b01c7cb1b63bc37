"""A real node rebuilds its damaged LevelDB automatically, while the other nodes continue."""

from pathlib import Path

from harness.local_processes import LocalNode
from harness.warm_start import run_program

from tests.integration.cluster.kit import damage_tables, feed, health, restart
from tests.integration.cluster_kit import Feeder, WarmNode, get, is_final, metric, running_cluster
from tests.integration.fault_kit import events
from tests.kits.waiting import wait_until


def signing(node: LocalNode) -> str | None:
    """Return whether a node may sign; None where it does not answer."""
    status = get(node, "/v1/status")
    return None if status is None else status["signing"]["state"]


def audit(node: LocalNode, genesis: Path) -> None:
    """Verify the data directory of a node that was stopped."""
    done = run_program("ledgerd.cli.verify.verify", "chain", node.place.data, "--genesis", genesis)
    assert done.returncode == 0, done.stdout + done.stderr


def test_node_repairs_damaged_rows_while_running_and_at_startup(tmp_path: Path) -> None:
    """Once while it runs, in its turn and with its votes; then as one that cannot even start."""
    with running_cluster(tmp_path / "net", heartbeat_slots=2) as (cluster, nodes):
        damaged = nodes[2]
        feeder = Feeder(cluster)
        feed(feeder, damaged)
        restart(damaged)
        damage_tables(damaged)
        # Its turn comes every twelve seconds; a busy machine may miss some.
        wait_until("it replaces them", lambda: bool(events(damaged, "damaged rows repaired")), seconds=120)
        wait_until("it signs", lambda: signing(damaged) == "clear")
        # A busy machine may put it a block behind again.
        wait_until("it is well", lambda: health(damaged) == (200, "ok"))
        assert metric(damaged, "ledgerd_store_damaged") == 0
        assert "lost" not in {event["state"] for event in events(damaged, "signing suspended")}
        feed(feeder, damaged)
        damaged.terminate()
        assert damaged.wait_stopped() == 0
        for manifest in (damaged.place.data / "db").glob("MANIFEST-*"):
            manifest.write_bytes(b"\xff" * 100)
        damaged.start()
        wait_until("it replaces them again", lambda: len(events(damaged, "damaged rows repaired")) == 2)
        # Nothing says what its key has signed.
        wait_until("it waits", lambda: signing(damaged) == "lost")
        wait_until("it has its history", lambda: all(is_final(damaged, tx_id) for tx_id in feeder.sent))
        wait_until("the backfill is complete", lambda: get(damaged, "/v1/status")["joined"] is None)
        damaged.terminate()
        assert damaged.wait_stopped() == 0
        audit(damaged, cluster.genesis_file)


def test_a_node_that_joined_by_a_snapshot_does_so_again(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "net", asleep=1, slot_ms=200) as (cluster, nodes):
        feeder = Feeder(cluster)
        feed(feeder, nodes[0])
        late = nodes[3] = WarmNode(nodes[3].place, ["--initial-sync", "snapshot"])
        late.start()
        wait_until("it is in step", lambda: (get(late, "/healthz") or {}).get("status") == "ok")
        assert len(events(late, "snapshot complete")) == 1
        # Submitted, and on no other disk yet when it stops.
        feed(feeder, late)
        restart(late)
        damage_tables(late)
        late.kill()
        late.start()
        wait_until("it replaces them", lambda: bool(events(late, "damaged rows repaired")))
        wait_until("it is in step", lambda: (get(late, "/healthz") or {}).get("status") == "ok")
        # Of a later block or the same one: givers keep a snapshot for who comes next.
        assert [event["height"] for event in events(late, "snapshot complete")][1:] == [
            get(late, "/v1/status")["joined"]["height"]
        ]
        # It gets back the blocks that it had, and no earlier ones.
        first_height = events(late, "snapshot complete")[0]["height"] + 1
        wait_until("it has its blocks", lambda: get(late, "/v1/status")["first_height"] == first_height)
        new = feeder.send(late)
        assert new is not None
        wait_until("records handed in there are final", lambda: is_final(late, new))
