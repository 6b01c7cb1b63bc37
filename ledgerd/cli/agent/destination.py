"""What ``ledgerctl connect`` configures: a carrier's service, a standalone node, or a separate agent.

Source: docs/connect/connect.md.
"""

from dataclasses import dataclass, fields
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from ledger.errors import ConfigError, config_errors
from ledger.storage.durable_files import replace_file
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.keyfile import edit_tokens, new_token, read_token, read_tokens, with_included_roles
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.cli.common.plain_node import open_plain_node
from ledgerd.setup.carrier_location import NODE_CONFIG_FILE, SERVICE_UNIT, is_in_use
from ledgerd.setup.config.options import AgentConfig, NodeConfig, read_toml
from ledgerd.setup.node_directory import NodeDirectory

TOKEN_NAME: Final = "platform"  # noqa: S105 - a name
_NODE_OPTIONS: Final = {each.name for each in fields(NodeConfig)} - {each.name for each in fields(AgentConfig)}


class PostTarget(NamedTuple):
    """How a platform on this machine reaches the service or node."""

    url: str
    token: str
    certificate: Path | None
    """Its own, if it serves HTTPS."""


@dataclass(frozen=True, slots=True)
class Destination:
    """A configuration file, and the carrier or node that it belongs to. A separate agent's has neither."""

    config: Path
    carrier: Carrier | None = None
    node: NodeDirectory | None = None

    @classmethod
    def find(cls, config: Path | None, keys: Path | None, home: Path | None) -> Destination:
        """Return what the options of ``connect`` name. Raises ConfigError."""
        if config is not None and _is_of_node(config):
            if keys is not None:
                raise ConfigError("a node has its own keys", where="--keys", hint="Omit this option")
            return cls._of_node(NodeDirectory(config.absolute().parent, config.name))
        if config is not None or keys is not None:
            return cls(config or Path("agent.toml"))
        if (node := open_plain_node(home)) is not None:
            return cls._of_node(node)
        if is_in_use(home):
            carrier = Carrier.open(home)
            return cls(carrier.agent_config, carrier=carrier)
        return cls(Path("agent.toml"))

    @classmethod
    def _of_node(cls, node: NodeDirectory) -> Destination:
        for option in ("submit_key", "member_secret", "tokens"):
            if getattr(node.config, option) is None and not node.config.dev:
                hint = 'See docs/start/join.md, "Create your node"'
                raise ConfigError(f"the node needs {option} to record calls", where=str(node.config_file), hint=hint)
        return cls(node.config_file, node=node)

    @property
    def is_separate_agent(self) -> bool:
        """Whether the file belongs to ``ledger-agent``."""
        return self.carrier is None and self.node is None

    @property
    def unit(self) -> str:
        """The systemd unit that reads the file."""
        return "ledger-agent" if self.is_separate_agent else SERVICE_UNIT if self.node is None else "ledgerd"

    @property
    def ports(self) -> list[tuple[str, int | None]]:
        """The scheme and the port of each address at which the carrier or node takes CDRs."""
        if self.carrier is not None:
            url = urlsplit(self.carrier.agent_url)
            return [(url.scheme, url.port)]
        assert self.node is not None
        addresses = filter(None, [self.node.config.api, self.node.config.agent_address])
        return [(urlsplit(self.node.api_url).scheme, address.port) for address in addresses]

    def accepts(self, token: str) -> bool:
        """Return whether a token may post CDRs. Raises ConfigError."""
        file = self._tokens_file
        digest = sha256(token.encode()).hexdigest()
        stored = (each for each in (read_tokens(file) if file.exists() else ()) if each.sha256 == digest)
        return any("cdr" in with_included_roles(each.roles) and not 0 < each.ends_ms <= now_ms() for each in stored)

    def open_intake(self) -> PostTarget:
        """Return the address and the token for a platform, which is created unless it exists. Raises ConfigError."""
        file = self.config.parent / f"{TOKEN_NAME}.token"
        if not (file.exists() and self.accepts(read_token(file))):
            self._create_token(file)
        if self.carrier is not None:
            return PostTarget(self.carrier.agent_url, read_token(file), self.carrier.api_tls_files[0])
        assert self.node is not None
        return PostTarget(self.node.api_url, read_token(file), self.node.located_config.api_tls_certificate)

    @property
    def _tokens_file(self) -> Path:
        if self.carrier is not None:
            return self.carrier.tokens
        assert self.node is not None
        config = self.node.located_config
        return config.tokens or config.data / "dev" / "tokens.json"

    def _create_token(self, file: Path) -> None:
        with keep_owner(file.parent), edit_tokens(self._tokens_file) as tokens:
            name = TOKEN_NAME
            while any(token.name == name for token in tokens):
                name += "-new"
            text, token = new_token(name, ["cdr"])
            with config_errors("cannot write the file", str(file)):
                replace_file(file, f"{text}\n".encode(), mode=0o600)
            tokens.append(token)


def _is_of_node(config: Path) -> bool:
    return config.name == NODE_CONFIG_FILE or (config.exists() and not _NODE_OPTIONS.isdisjoint(read_toml(config)))
