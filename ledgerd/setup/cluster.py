"""Creates a whole test network in one directory: keys, secrets, tokens, genesis and node configurations.

For trials, demonstrations and tests on one machine. A real network is founded by its members, who each create their own
keys: docs/start/join.md, "Found a chain".
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Final

import tomlkit

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError
from ledger.genesis import Genesis, Parameters, genesis_to_json
from ledgerd.base.runtime.keyfile import (
    new_secret,
    read_key,
    read_token,
    write_private,
)
from ledgerd.setup.carrier_location import NODE_TOKEN_FILE
from ledgerd.setup.config.options import Address
from ledgerd.setup.credentials import key_files, secret_files
from ledgerd.setup.founding import DEFAULT_PARAMETERS, Founder, make_genesis
from ledgerd.setup.free_ports import HOST, free_ports
from ledgerd.setup.node_creation import operator_token_files
from p2p.addresses import is_loopback

GRID_ZONES: Final = ("GB", "DE", "FR", "PL", "NO", "US", "ES", "SE")
"""Countries whose electricity the members of a test network use, in turn."""
ENERGY: Final = {
    "device_class": "phone",
    "device_mw": 3_200,
    "network_method": "power_marginal",
    "boundary": "core_access_cpe",
    "server_mw": 45,
    "pue_milli": 1_300,
    "intensity_table": "ember-2026",
}
"""The table ``[energy]`` of a node's configuration in a test network."""


@dataclass(frozen=True, slots=True)
class ClusterNode:
    """The files and addresses of one member's node."""

    member_id: str
    home: Path
    api: Address
    listen: Address
    token: str
    """Bearer token with every role; also in ``home/token``."""
    grid_zone: str

    @property
    def config(self) -> Path:
        """Return the path of the TOML file for ``ledgerd --config``."""
        return self.home / "node.toml"

    @property
    def data(self) -> Path:
        """Return the path of the data directory."""
        return self.home / "data"

    @property
    def url(self) -> str:
        """Return the base address of the API."""
        return f"http://{self.api}"


@dataclass(frozen=True, slots=True)
class Cluster:
    """The files of a test network in ``directory``."""

    directory: Path
    genesis: Genesis
    nodes: tuple[ClusterNode, ...]

    @property
    def genesis_file(self) -> Path:
        """Return the path of the chain's genesis file."""
        return self.directory / "genesis.json"


def make_cluster(
    directory: Path,
    member_ids: Sequence[str],
    *,
    genesis_time_ms: int,
    parameters: Parameters = DEFAULT_PARAMETERS,
    name: str = "local",
    base_port: int | None = None,
    observers: Collection[str] = (),
    hosts: Mapping[str, str] = MappingProxyType({}),
) -> Cluster:
    """Write the files of a test network with a node for each member to ``directory``.

    base_port: the first port; each node has two, for the API and for peers. Without it, free ports are chosen.
    observers: members that are no candidates for producers. hosts: the addresses on which nodes listen for peers, by
    member; loopback by default. APIs always listen on loopback. Raises ConfigError if a file exists or a name is
    invalid.
    """
    if len(set(member_ids)) != len(member_ids):
        raise ConfigError("a member is listed twice", where="--members", actual=",".join(member_ids))
    directory = directory.absolute()
    count = 2 * len(member_ids)
    if base_port is not None and not 1 <= base_port <= 65_536 - count:
        raise ConfigError("invalid port", where="--base-port", expected=f"1 to {65_536 - count}", actual=base_port)
    ports = free_ports(count) if base_port is None else list(range(base_port, base_port + count))
    listen = {member: Address(hosts.get(member, HOST), ports[2 * i + 1]) for i, member in enumerate(member_ids)}
    keys = {member: (PrivateKey.generate(), PrivateKey.generate(), PrivateKey.generate()) for member in member_ids}
    zones = {member: GRID_ZONES[i % len(GRID_ZONES)] for i, member in enumerate(member_ids)}
    founders = []
    for member in member_ids:
        node_key, submit_key, govern_key = (key.public_key for key in keys[member])
        endpoint = f"ws://{listen[member]}"
        stands = member not in observers
        founders.append(
            Founder(
                member_id=member,
                weight=100,
                node=node_key,
                submit=submit_key,
                govern=govern_key,
                endpoint=endpoint,
                grid_zone=zones[member],
                stands=stands,
            )
        )
    genesis = make_genesis(name, founders, genesis_time_ms=genesis_time_ms, parameters=parameters)
    nodes = []
    for i, member in enumerate(member_ids):
        peers = [f"ws://{address}" for other, address in listen.items() if other != member]
        node = write_node_directory(
            directory / member, keys[member], Address(HOST, ports[2 * i]), listen[member], zones[member]
        )
        write_private(node.config, node_toml(node, directory / "genesis.json", peers).encode())
        nodes.append(node)
    write_private(directory / "genesis.json", genesis_to_json(genesis))
    (directory / "genesis.json").chmod(0o644)
    return Cluster(directory, genesis, tuple(nodes))


def write_node_directory(
    home: Path, keys: tuple[PrivateKey, PrivateKey, PrivateKey], api: Address, listen: Address, grid_zone: str
) -> ClusterNode:
    """Create a node's directory with its keys, secret and token. Raises ConfigError."""
    try:
        home.mkdir(parents=True, mode=0o700)
    except OSError as error:
        hint = "Choose a different directory" if isinstance(error, FileExistsError) else ""
        raise ConfigError(f"cannot create the directory: {error.strerror}", where=str(home), hint=hint) from None
    files = secret_files(home / "secret", new_secret(), None) | operator_token_files(home)
    for name, key in zip(("node.pem", "submit.pem", "govern.pem"), keys, strict=True):
        files |= key_files(home / name, key, None)
    for path, data in files.items():
        write_private(path, data)
    return ClusterNode(home.name, home, api, listen, read_token(home / NODE_TOKEN_FILE), grid_zone)


def node_toml(node: ClusterNode, genesis: Path, peers: list[str], *, is_joining: bool = False) -> str:
    """Return the text of a node's configuration file."""
    values: dict[str, object] = {
        "genesis": str(genesis),
        "data": str(node.data),
        "key": str(node.home / "node.pem"),
        "listen": str(node.listen),
        "api": str(node.api),
        "peers": peers,
        "endpoint": f"ws://{node.listen}",
        "submit_key": str(node.home / "submit.pem"),
        "member_secret": str(node.home / "secret"),
        "tokens": str(node.home / "tokens.json"),
        "certificate_keys": [read_key(node.home / "submit.pem", is_dev=False).key_id.hex()],
    }
    if not is_loopback(node.listen.host):
        values["allow_plaintext"] = True
    if is_joining:
        values["await_admission"] = True
    return tomlkit.dumps({**values, "energy": {**ENERGY, "grid_zone": node.grid_zone}})
