"""An audit that a node refuses for lack of a token names the remedy."""

import time

import pytest
from harness.local_processes import stop_all
from harness.warm_start import run_program

from ledgerd.setup.cluster import make_cluster
from tests.integration.cluster_kit import WarmNode

pytestmark = pytest.mark.usefixtures("token_for_reading")


def test_an_audit_without_a_token_names_the_remedy(tmp_path):
    cluster = make_cluster(tmp_path / "net", ["solo"], genesis_time_ms=time.time_ns() // 1_000_000)
    node = WarmNode(cluster.nodes[0])
    url = node.place.url
    genesis = next((tmp_path / "net").rglob("genesis.json"))
    node.start()
    try:
        node.wait_ready()
        for words in (("chain", url), ("compare", url, url.replace("127.0.0.1", "localhost"))):
            done = run_program("ledgerd.cli.verify.verify", *words, "--genesis", genesis)
            printed = done.stdout + done.stderr
            assert done.returncode == 2, printed
            assert "--token-file" in printed
            assert "ledgerctl token new" in printed
    finally:
        stop_all([node])
