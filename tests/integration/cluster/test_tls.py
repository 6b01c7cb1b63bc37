"""Nodes peer over TLS with self-signed certificates that are bound to their node keys."""

from pathlib import Path

import msgspec
from harness.local_processes import stop_all

from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster_kit import MEMBERS, Feeder, WarmNode, is_final, wall_ms
from tests.kits.tls_kit import write_certificate
from tests.kits.waiting import wait_until


def test_a_cluster_over_tls_makes_records_final(tmp_path: Path) -> None:
    cluster = make_cluster(
        tmp_path / "net",
        MEMBERS,
        genesis_time_ms=wall_ms(),
        parameters=msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=500),
    )
    nodes = []
    for place in cluster.nodes:
        tls = write_certificate(place.home)
        peers = ",".join(f"wss://{other.listen}" for other in cluster.nodes if other is not place)
        endpoint = f"wss://{place.listen}"
        arguments = ["--tls-certificate", str(tls.certificate), "--tls-key", str(tls.key), "--peers", peers]
        nodes.append(WarmNode(place, [*arguments, "--endpoint", endpoint]))
    try:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()
        tx_id = Feeder(cluster).send(nodes[0])
        assert tx_id is not None
        for node in nodes:
            wait_until(f"final at {node.name}", lambda node=node: is_final(node, tx_id), 30)
            # The address in the log is what the others write into their peers.
            assert f'"listen": "wss://{node.place.listen}"' in (node.place.home / "ledgerd.log").read_text()
    finally:
        stop_all(nodes)
