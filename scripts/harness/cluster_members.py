"""Adds a member to a test network."""

from ledger.crypto import PrivateKey
from ledgerd.base.runtime.keyfile import write_private
from ledgerd.setup.cluster import GRID_ZONES, Cluster, ClusterNode, node_toml, write_node_directory
from ledgerd.setup.config.options import Address
from ledgerd.setup.free_ports import HOST, free_ports


def add_member_node(cluster: Cluster, member_id: str) -> ClusterNode:
    """Write the files of a node whose member is not admitted to ``cluster`` yet; return the node.

    Raises ConfigError if a file already exists.
    """
    api, listen = (Address(HOST, port) for port in free_ports(2))
    keys = (PrivateKey.generate(), PrivateKey.generate(), PrivateKey.generate())
    zone = GRID_ZONES[len(member_id) % len(GRID_ZONES)]
    node = write_node_directory(cluster.directory / member_id, keys, api, listen, zone)
    peers = [f"ws://{other.listen}" for other in cluster.nodes]
    write_private(node.config, node_toml(node, cluster.genesis_file, peers, is_joining=True).encode())
    return node
