"""Reads the configuration of a separately run node, agent and settlement service, and finds their files.

Source: docs/operate/upgrade.md, "Move to `ledgerd serve`".
"""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any, Final

from ledger.errors import ConfigError
from ledger.genesis import Genesis, chain_id_of
from ledger.storage.durable_files import is_directory, is_present
from ledgerd.agent.program.agent_sources import cdr_source_settings
from ledgerd.backup.files_to_copy import ADOPTED_FILE, read_spool_path
from ledgerd.backup.installation import kind_of
from ledgerd.base.runtime.keyfile import read_key, read_secret, read_small_file
from ledgerd.carrier.installation.directory import ChainKeys
from ledgerd.node.programs.ledgerd import read_genesis
from ledgerd.setup.config.config_keys import translate_keys
from ledgerd.setup.config.options import (
    AGENT_ADDRESS,
    AgentConfig,
    IntakeOptions,
    NodeConfig,
    given_node_options,
    load_agent_config,
    load_config,
)

SETTLE_PREFIX: Final = "LEDGER_SETTLE_"
PACKAGE_NODE: Final = Path("/etc/ledgerd/node.toml")
PACKAGE_AGENT: Final = Path("/etc/ledger-agent/agent.toml")
PACKAGE_SETTLE_ENV: Final = Path("/etc/ledgerd/settle.env")
PACKAGE_SETTLEMENT: Final = Path("/var/lib/ledger-settle")
_AGENT_UNIT: Final = {
    "LEDGER_AGENT_SPOOL": "/var/lib/ledger-agent",
    "LEDGER_AGENT_SUBMIT_KEY": "/etc/ledger-agent/submit.pem",
    "LEDGER_AGENT_MEMBER_SECRET": "/etc/ledger-agent/secret",
    "LEDGER_AGENT_INGEST_TOKENS": "/etc/ledger-agent/ingest-tokens.json",
}
"""What the Debian package's unit sets for the agent."""
_RELATIVE_PATHS: Final = "Relative paths start at the current directory, so run this command where the service ran"


@dataclass(frozen=True, slots=True)
class OldInstallation:
    """The services that are to be adopted.

    Attributes:
        node_options: the node's options as they were written.
        agent: the options of the separate agent, or else those of the node's own.
        spool, agent_vault: None without an agent; the vault also if the agent is embedded.
        settle_options: the variables of ``ledger-settle run``, in lower case and without their prefix.
    """

    node: NodeConfig
    node_options: Mapping[str, Any]
    agent: AgentConfig
    spool: Path | None
    agent_vault: Path | None
    settlement: Path | None
    settle_options: Mapping[str, str]
    genesis: Genesis
    keys: ChainKeys

    @property
    def directories(self) -> list[Path]:
        """The real paths of all data directories, except those inside another."""
        paths = {path.resolve() for path in (self.node.data, self.spool, self.agent_vault, self.settlement) if path}
        return sorted(path for path in paths if paths.isdisjoint(path.parents))


def read_installation(
    node_file: Path,
    agent_file: Path | None,
    *,
    folder: Path | None,
    settle_env: Path | None,
    environment: Mapping[str, str],
) -> OldInstallation:
    """Read the configuration as the services do, with the defaults of the package's units. Raises ConfigError."""
    node = load_config({}, environment, node_file, translate_keys)
    if node.dev:
        raise ConfigError("a development node cannot be adopted", where=f"{node_file}: dev")
    if node_file.absolute() == PACKAGE_NODE:
        if agent_file is None and node.agent_spool is None and kind_of(Path(_AGENT_UNIT["LEDGER_AGENT_SPOOL"])):
            agent_file = PACKAGE_AGENT
        settle_env = settle_env or (PACKAGE_SETTLE_ENV if is_present(PACKAGE_SETTLE_ENV) else None)
    genesis = read_genesis(node)
    agent = _read_agent(node, agent_file, environment)
    # A node that has not run since release 1.8 has no spool by default.
    has_spool = agent_file is not None or node.agent_spool is not None or is_directory(agent.spool)
    spool = agent.spool if has_spool else None
    vault = (agent.vault or agent.spool / "vault") if agent_file is not None else None
    if agent.genesis is not None and chain_id_of(read_genesis(NodeConfig(genesis=agent.genesis))) != chain_id_of(
        genesis
    ):
        raise ConfigError("the agent and the node are on different chains", where=f"{agent_file}: genesis")
    options = _read_settle_options(settle_env, environment)
    folder = folder or (Path(options["folder"]) if "folder" in options else node.settle_folder)
    if folder is None and node_file.absolute() == PACKAGE_NODE and is_directory(PACKAGE_SETTLEMENT):
        folder = PACKAGE_SETTLEMENT
    if folder is None and agent.links is not None:
        raise ConfigError("the agent has link keys, so the directory of ledger-settle is required", where="--folder")
    if folder is not None and agent_file is None and node.agent_spool is None and node.links is None:
        raise ConfigError("the settlement service needs its agent, so this is required", where="--agent-config")
    if node.agent_spool is None and (embedded := read_spool_path(node.data)) not in {None, node.spool}:
        hint = f'Add agent_spool = "{embedded}" and its other command-line options to this file'
        raise ConfigError("the node last ran with another spool", where=str(node_file), hint=hint)
    for what, path, name in (("node", node.data, "db"), ("agent", spool, "FORMAT"), ("vault", vault, "vault.sqlite")):
        if path is not None and not is_present(path / name):
            raise ConfigError(f"no {what} data found", where=str(path.absolute()), hint=_RELATIVE_PATHS)
    if folder is not None and not is_directory(folder):
        raise ConfigError("no such directory", where=str(folder.absolute()), hint=_RELATIVE_PATHS)
    if is_present(node.data / ADOPTED_FILE) and node.key is not None and not is_present(node.key):
        raise ConfigError("already moved", where=str(node.data), hint=f"See {node.data / ADOPTED_FILE}")
    return OldInstallation(
        node=node,
        node_options=given_node_options(environment, node_file, translate_keys),
        agent=agent,
        spool=spool,
        agent_vault=vault,
        settlement=folder,
        settle_options=options,
        genesis=genesis,
        keys=_read_keys(node, agent, options),
    )


def _read_agent(node: NodeConfig, file: Path | None, environment: Mapping[str, str]) -> AgentConfig:
    shared: dict[str, Any] = {name: getattr(node, name) for name in ("region", "energy", "sensitive")}
    if file is None:
        intake = {option.name: getattr(node, option.name) for option in fields(IntakeOptions)}
        return AgentConfig(spool=node.spool, listen=node.agent_address or AGENT_ADDRESS, **intake)
    if node.agent_spool is not None or cdr_source_settings(node):
        raise ConfigError(
            "only one agent can be adopted, and the node has a spool or sources of its own", where="--agent-config"
        )
    agent = load_agent_config(
        {}, {**(_AGENT_UNIT if file.absolute() == PACKAGE_AGENT else {}), **environment}, file, translate_keys
    )
    for name, value in shared.items():
        if value and getattr(agent, name) and value != getattr(agent, name):
            hint = "ledgerd serve has one value for both, so make them equal"
            raise ConfigError("the node and the agent have different values", where=f"{file}: {name}", hint=hint)
    return replace(agent, **{name: value for name, value in shared.items() if value})


def _read_settle_options(file: Path | None, environment: Mapping[str, str]) -> dict[str, str]:
    variables = dict(environment)
    text = read_small_file(file, "environment file").decode(errors="replace") if file is not None else ""
    for number, line in enumerate(map(str.strip, text.splitlines()), 1):
        if line and line[0] not in "#;":
            try:
                name, value = " ".join(shlex.split(line.removeprefix("export "))).split("=", 1)
            except ValueError:
                raise ConfigError("invalid line", where=f"{file}, line {number}", expected="NAME=VALUE") from None
            variables[name.strip()] = value.strip()
    return {
        name.removeprefix(SETTLE_PREFIX).lower(): value
        for name, value in variables.items()
        if name.startswith(SETTLE_PREFIX) and value
    }


def _read_keys(node: NodeConfig, agent: AgentConfig, settle_options: Mapping[str, str]) -> ChainKeys:
    def find(name: str) -> Path:
        path = getattr(agent, name, None) or getattr(node, name) or settle_options.get(name)
        if not path:
            raise ConfigError("this option is required", where=name, hint="Add it to the node's configuration file")
        return Path(path)

    node_key, submit_key = (read_key(find(name), is_dev=False) for name in ("key", "submit_key"))
    return ChainKeys(node_key, submit_key, read_secret(find("member_secret")))
