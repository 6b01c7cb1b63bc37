"""A real node that was killed shows the cosignatures that it was given, and its directory passes the audit."""

import time
from pathlib import Path

import msgspec
import pytest
from harness.local_processes import stop_all
from harness.warm_start import run_program

from ledgerd.audit.transparency_log.signed_notes import COSIGNATURE, LogKey, parse_note, parse_tree_head
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster_kit import Feeder, WarmNode, is_final, post, wall_ms
from tests.kits.waiting import wait_until

ROOT = Path(__file__).parents[3]
NAME = "witness.example/w1"
pytestmark = pytest.mark.xdist_group("cluster")


def test_cosignature_survives_a_node_kill(tmp_path: Path) -> None:
    parameters = msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=200)
    cluster = make_cluster(tmp_path / "net", ["solo"], genesis_time_ms=wall_ms(), parameters=parameters)
    log, witness = LogKey.generate(), LogKey.generate()
    (tmp_path / "log.pem").write_bytes(log.to_pem())
    known = witness.note_key(NAME, COSIGNATURE)
    options = ("--checkpoint-key", str(tmp_path / "log.pem"), "--witnesses", known.to_text())
    node = WarmNode(cluster.nodes[0], options)
    feeder = Feeder(cluster)

    def grow() -> None:
        tx_id = feeder.send(node, 3)
        assert tx_id is not None
        wait_until("a record is final", lambda: is_final(node, tx_id))

    def shown() -> bytes:
        return node.client.get_bytes("/checkpoint")

    try:
        node.start()
        node.wait_ready()
        grow()
        note = parse_note(node.client.get_bytes("/checkpoint?newest=1"))
        cosigned = note.with_signatures(witness.cosign(note.text, NAME, int(time.time())))
        size = parse_tree_head(note.text).size
        answer = post(node, "/v1/light/cosignatures", cosigned.to_bytes(), "text/plain")
        assert answer == {"height": size, "cosignatures": 1}
        grow()
        before = shown()
        assert (parse_note(before), parse_tree_head(parse_note(before).text).size) == (cosigned, size)
        node.kill()
        node.start()
        node.wait_ready()
        assert shown() == before
        grow()
        assert shown() == before
    finally:
        stop_all([node])
    done = run_program(
        "ledgerd.cli.verify.verify", "chain", node.place.data, "--genesis", tmp_path / "net" / "genesis.json"
    )
    assert (done.returncode, done.stdout.startswith("OK: ")) == (0, True), done.stderr
