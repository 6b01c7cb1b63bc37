"""A standalone node's directory: how commands reach its node, and how it joins a chain.

Source: docs/start/join.md, "Join a chain".
"""

from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any

from ledger.errors import ConfigError, config_errors
from ledger.genesis import GENESIS_BYTES_MAX, Genesis, Role, chain_id_of, genesis_from_json, genesis_to_json
from ledger.storage.durable_files import replace_file
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.keyfile import read_small_file, read_token
from ledgerd.base.runtime.keys.token_uri import is_token_uri
from ledgerd.base.runtime.toml_tables import toml_text
from ledgerd.client.tls import pin_certificate
from ledgerd.setup.carrier_location import NODE_CONFIG_FILE, NODE_TOKEN_FILE
from ledgerd.setup.config.options import Address, NodeConfig, load_config, read_toml
from ledgerd.setup.data_directory import STORE, VAULT, has_note, has_store, permit_creation, write_note
from ledgerd.setup.founding import parse_public_key
from p2p.addresses import LOOPBACK_OF_WILDCARD, check_url


@dataclass(frozen=True, slots=True)
class JoinPlan:
    """What joining a chain means for a node.

    Attributes:
        member_id: the founding member that has its node key; None if it must wait to be admitted.
        skipped: endpoints in the genesis that it may not dial, because they lack TLS.
    """

    genesis: Genesis
    member_id: str | None
    peers: list[str]
    skipped: list[str]


class NodeDirectory:
    """A directory with a ``node.toml``. Relative paths in that file are taken to start there."""

    def __init__(self, home: Path, config_name: str = NODE_CONFIG_FILE) -> None:
        """Read the configuration. Raises ConfigError."""
        self.home = home
        self.config_file = home / config_name
        self.config: NodeConfig = load_config({}, {}, self.config_file)
        self.genesis_file = home / (self.config.genesis or "genesis.json")

    @property
    def located_config(self) -> NodeConfig:
        """The configuration, with paths that do not depend on the working directory."""
        values = {each.name: getattr(self.config, each.name) for each in fields(self.config)}
        paths = {name: value for name, value in values.items() if isinstance(value, Path) and not is_token_uri(value)}
        located: dict[str, Any] = {name: self.home / path for name, path in paths.items()}
        return replace(self.config, **located)

    @property
    def api_url(self) -> str:
        """The URL of the node's API on this machine, whose certificate this process trusts from now on."""
        api = self.config.api
        address = Address(LOOPBACK_OF_WILDCARD.get(api.host, api.host), api.port)
        if self.config.api_tls_certificate is None:
            return f"http://{address}"
        url = f"https://{address}"
        pin_certificate(url, self.home / self.config.api_tls_certificate)
        return url

    @property
    def local_urls(self) -> list[str]:
        """``api_url``, and its spelling with ``localhost``."""
        url = self.api_url
        return list(dict.fromkeys([url, url.replace("://127.0.0.1:", "://localhost:")]))

    def read_token(self) -> str:
        """Return the operator's token. Raises ConfigError."""
        return read_token(self.home / NODE_TOKEN_FILE)

    def plan_join(self, genesis: Genesis, further_peers: Sequence[str]) -> JoinPlan:
        """Return how the node would join a chain. Raises ConfigError."""
        public_key = self._node_public_key()
        owners = (
            m for m in genesis.members for key in m.keys if key.public_key == public_key and key.roles & Role.NODE
        )
        member_id = next((member.member_id for member in owners), None)
        # Peers that were set for another chain are of no use.
        kept = () if self._is_leaving_for(genesis) else self.config.peers
        for url in further_peers:
            check_url(url, allow_plaintext=self.config.allow_plaintext)
        endpoints = [m.candidate.endpoint for m in genesis.members if m.candidate and m.member_id != member_id]
        skipped = [url for url in endpoints if url and not self._may_dial(url)]
        unwanted = {"", self.config.endpoint, *skipped}
        peers = [url for url in dict.fromkeys([*kept, *endpoints, *further_peers]) if url not in unwanted]
        if member_id is None and not peers:
            hint = "Ask a member for the address of its node, and add --peer HOST:PORT"
            raise ConfigError("the genesis file has no endpoint that this node can connect to", hint=hint)
        return JoinPlan(genesis, member_id, peers, skipped)

    def join(self, plan: JoinPlan) -> None:
        """Store the genesis file, and set the options for its chain. Comments are kept. Raises ConfigError."""
        # Imported late: tomlkit is slow to load, and other commands only read.
        from ledgerd.base.runtime.toml_writer import update_toml

        options = read_toml(self.config_file)
        options |= {"genesis": str(self.genesis_file), "peers": plan.peers}
        options["await_admission"] = plan.member_id is None
        self._prepare_data(is_new_chain=self._is_leaving_for(plan.genesis))
        with config_errors("cannot write the node's files", str(self.home)), keep_owner(self.home):
            text = toml_text(self.config_file.read_bytes(), str(self.config_file))
            replace_file(self.genesis_file, genesis_to_json(plan.genesis), mode=0o644)
            replace_file(self.config_file, update_toml(text, options).encode())

    def set_country(self, country: str, *, where: str) -> dict[str, Any]:
        """Set the site's country, and return the table ``[energy]``. Comments are kept. Raises ConfigError."""
        # Imported late: they are slow to load, and other commands only read.
        from ledgerd.base.runtime.toml_writer import update_toml
        from ledgerd.setup.config.energy_options import energy_in_country, parse_energy_profile

        options = read_toml(self.config_file)
        energy = energy_in_country(options.get("energy", {}), country, where=where)
        # The table has the operator's own assumptions, and takes precedence.
        options |= {"energy": energy} if options.get("energy") else {}
        options["site_country"] = energy["grid_zone"]
        with config_errors("cannot write the node's files", str(self.home)), keep_owner(self.home):
            if self.genesis_file.exists():
                genesis = genesis_from_json(self.genesis_file.read_bytes(), where=str(self.genesis_file))
                parse_energy_profile(energy, carbon_basis=genesis.parameters.carbon_basis, rules=genesis.rules)
            text = toml_text(self.config_file.read_bytes(), str(self.config_file))
            replace_file(self.config_file, update_toml(text, options).encode())
        return energy

    def _prepare_data(self, *, is_new_chain: bool) -> None:
        """Let a new node create its data, and note that it has some. One that has lost its data gets no permit."""
        config = self.located_config
        node_key = self._node_public_key()
        with config_errors("cannot prepare the data directory", str(config.data)):
            if not has_store(config.data) and (is_new_chain or not has_note(config, node_key)):
                permit_creation(config.data, [STORE, VAULT], owner_from=self.home)
            write_note(config, node_key)

    def _node_public_key(self) -> bytes:
        key = self.config.key
        if key is not None and is_token_uri(key):
            return parse_public_key(str(key), where="key")
        if key is None or not (self.home / key).exists():
            hint = "Create the node with: ledgerctl node init NAME"
            raise ConfigError("the node has no key yet", where=str(self.config_file), hint=hint)
        file = self.home / key
        # The public file saves asking for the passphrase, unless a rotation has left it behind.
        public_file = file.with_suffix(".pub")
        return parse_public_key(str(public_file if public_file.exists() and not self._has_data else file), where="key")

    @property
    def _has_data(self) -> bool:
        with config_errors("cannot read the data directory", str(self.config.data)):
            return has_store(self.home / self.config.data)

    def _is_leaving_for(self, genesis: Genesis) -> bool:
        """Return whether the directory has another genesis. Raises ConfigError if the node has run on that chain."""
        if not self.genesis_file.exists():
            return False
        data = read_small_file(self.genesis_file, "genesis file", bytes_max=GENESIS_BYTES_MAX)
        present = genesis_from_json(data, where=str(self.genesis_file))
        if chain_id_of(present) == chain_id_of(genesis):
            return False
        if self._has_data:
            raise ConfigError(
                f"this node has already run on another chain, {present.name}",
                where=str(self.home),
                hint=f"Use another --home, or stop the node and move {self.config.data} away, which has your vault",
            )
        return True

    def _may_dial(self, url: str) -> bool:
        try:
            check_url(url, allow_plaintext=self.config.allow_plaintext)
        except ConfigError:
            return False
        return True
