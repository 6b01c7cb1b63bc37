"""The node configurations of a local test network."""

from pathlib import Path

import pytest
from harness.cluster_members import add_member_node

from ledger.errors import ConfigError
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.config.options import load_config


def test_added_member_node_is_configured_to_join_the_cluster(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path / "network", ["alpha", "beta"], genesis_time_ms=1_000)
    place = add_member_node(cluster, "gamma")
    config = load_config({}, {}, place.config)
    assert (config.await_admission, config.genesis) == (True, cluster.genesis_file)
    assert config.peers == tuple(f"ws://{node.listen}" for node in cluster.nodes)
    assert (config.api, config.listen) == (place.api, place.listen)
    assert place.api not in {node.api for node in cluster.nodes}
    for name in ("node.pem", "submit.pem", "govern.pem", "secret", "tokens.json"):
        assert (place.home / name).stat().st_mode & 0o077 == 0
    # The founders do not wait to be admitted.
    assert not load_config({}, {}, cluster.nodes[0].config).await_admission
    assert "gamma" not in {member.member_id for member in cluster.genesis.members}


def test_existing_node_home_is_not_overwritten(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path / "network", ["alpha"], genesis_time_ms=1_000)
    before = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    with pytest.raises(ConfigError, match="Choose a different directory"):
        add_member_node(cluster, "alpha")
    assert {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()} == before
