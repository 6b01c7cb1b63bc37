"""Adds agents to a test network."""

from dataclasses import dataclass
from pathlib import Path

import msgspec
import tomlkit

from ledgerd.base.runtime.keyfile import Token, new_token, read_tokens, write_private
from ledgerd.setup.cluster import ENERGY, Cluster, ClusterNode
from ledgerd.setup.config.options import Address
from ledgerd.setup.free_ports import HOST, free_ports


@dataclass(frozen=True, slots=True)
class ClusterAgent:
    """The files and address of an agent that signs for a member."""

    member_id: str
    home: Path
    listen: Address
    token: str
    """Bearer token for proxies that submit CDRs."""

    @property
    def config(self) -> Path:
        """Return the path of the TOML file for ``ledger-agent run --config``."""
        return self.home / "agent.toml"

    @property
    def spool(self) -> Path:
        """Return the path of the spool directory."""
        return self.home / "spool"

    @property
    def url(self) -> str:
        """Return the base address, to which proxies post CDRs."""
        return f"http://{self.listen}"


def add_agent(cluster: Cluster, node: ClusterNode) -> ClusterAgent:
    """Write the files of an agent that signs for the member of ``node``; return the agent.

    The agent's token is added to each node's token file. Raises FileExistsError if the member has an agent.
    """
    home = cluster.directory / f"{node.member_id}-agent"
    home.mkdir(mode=0o700)
    for_nodes, known_to_nodes = _new_token("agent")
    for place in cluster.nodes:
        tokens = [*read_tokens(place.home / "tokens.json"), known_to_nodes]
        (place.home / "tokens.json").write_bytes(msgspec.json.encode(tokens) + b"\n")
    for_proxies, known_to_agent = _new_token("proxy")
    write_private(home / "node-token", for_nodes.encode() + b"\n")
    write_private(home / "ingest-tokens.json", msgspec.json.encode([known_to_agent]) + b"\n")
    agent = ClusterAgent(node.member_id, home, Address(HOST, free_ports(1)[0]), for_proxies)
    values = {
        "listen": str(agent.listen),
        "spool": str(agent.spool),
        "nodes": [node.url, *(other.url for other in cluster.nodes if other != node)],
        "genesis": str(cluster.genesis_file),
        "submit_key": str(node.home / "submit.pem"),
        "member_secret": str(node.home / "secret"),
        "token_file": str(home / "node-token"),
        "ingest_tokens": str(home / "ingest-tokens.json"),
        "energy": {**ENERGY, "grid_zone": node.grid_zone},
    }
    write_private(agent.config, tomlkit.dumps(values).encode())
    return agent


def _new_token(name: str) -> tuple[str, Token]:
    """Return a token for submitting that earlier releases accept too, because clusters may run those."""
    text, token = new_token(name, ["submit"])
    return text, msgspec.structs.replace(token, has_exact_roles=False)
