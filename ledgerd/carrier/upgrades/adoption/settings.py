"""Translates the options of separate services into the settings files of a carrier's directory.

Source: docs/operate/upgrade.md, "Move to `ledgerd serve`".
"""

from collections.abc import Iterator, Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any, Final

import msgspec

from ledger.errors import ConfigError
from ledgerd.agent.program.agent_sources import cdr_source_settings, default_consumer_group
from ledgerd.base.kafka.clients import consumer_group
from ledgerd.base.runtime.keyfile import Token, read_tokens, with_former_reading
from ledgerd.carrier.installation.directory import CarrierSettings, ChainSettings
from ledgerd.carrier.service.chain_settings import OWN_AGENT_OPTIONS, OWN_NODE_OPTIONS, SettlementOptions
from ledgerd.carrier.upgrades.adoption.old_installation import SETTLE_PREFIX, OldInstallation
from ledgerd.cdr.databases.address import parse_database_address
from ledgerd.setup.config.options import NO_ENDPOINT, AgentConfig
from p2p.addresses import LOOPBACK_OF_WILDCARD

LOG_OPTIONS: Final = ("log_level", "log_format")
_TRANSLATED_AGENT_OPTIONS: Final = frozenset({
    "from_", "source", "radius", "radius_clients", "hep", "hep_senders", "hep_key_file", "watch", "sources", "partners",
})  # fmt: skip
_WATCH_PATHS: Final = frozenset({"directory", "follow", "key_file", "clients", "dictionary"})
_SUPPLIED_SETTLE_OPTIONS: Final = frozenset({
    "folder", "submit_key", "member_secret", "key", "agreement_key", "agent", "agent_token_file", "metrics",
})  # fmt: skip


class SettingsTranslator:
    """Makes the new settings. Methods raise ConfigError for an option that cannot be carried over.

    Attributes:
        outside_paths: the files and directories that the new settings name, and that stay where they are.
    """

    def __init__(self, old: OldInstallation, member: str) -> None:
        self._old = old
        self._member = member
        self.outside_paths = set[Path]()

    def carrier_settings(self, chain: str) -> CarrierSettings:
        """Return ``carrier.toml``. As before, all calls are recorded."""
        node = self._old.node
        if node.endpoint:
            endpoint = "" if node.endpoint == NO_ENDPOINT else f"wss://{node.endpoint.partition('://')[2]}"
        else:
            endpoint = (
                "" if node.listen.host in LOOPBACK_OF_WILDCARD or not node.listen.port else f"wss://{node.listen}"
            )
        # The service has one certificate for both addresses.
        secured = node if node.api_tls_certificate else self._old.agent
        certificate = secured.api_tls_certificate
        key = secured.api_tls_key
        return CarrierSettings(
            name=self._member,
            endpoint=endpoint,
            listen=str(node.listen),
            api=str(node.api),
            agent_listen=str(self._old.agent.listen),
            api_tls_certificate=self._absolute(certificate, "api_tls_certificate") if certificate else "",
            api_tls_key=self._absolute(key, "api_tls_key") if key else "",
            api_allow_plaintext=node.api_allow_plaintext or self._old.agent.api_allow_plaintext,
            token_for_reading=node.token_for_reading,
            other_calls=chain,
            node={"allowed_hosts": list(node.allowed_hosts)} if node.allowed_hosts else {},
            settlement=self._settlement_options(),
        )

    def chain_settings(self, *, is_shared: bool, next_key: Path) -> ChainSettings:
        """Return ``chain.toml``. next_key: where the node's next key will be, if it has one."""
        node = self._old.node
        options = dict[str, Any]()
        for name, written in self._old.node_options.items():
            value = getattr(node, name)
            if name == "next_key":
                options[name] = str(next_key)
            elif name not in {*OWN_NODE_OPTIONS, *LOG_OPTIONS, "allowed_hosts"}:
                is_location = name in {"archive", "records_archive", "number_status"} and value and "://" not in value
                options[name] = self._absolute(value, name) if is_location or isinstance(value, Path) else written
        return ChainSettings(
            shared=is_shared, peers=list(node.peers), await_admission=node.await_admission, node=options
        )

    def agent_settings(self) -> dict[str, Any]:
        """Return ``agent.toml``, with all sources as ``[watch.NAME]`` tables under their present names."""
        agent = self._old.agent
        defaults = AgentConfig()
        options = dict[str, Any]()
        for name in (each.name for each in fields(agent)):
            value = getattr(agent, name)
            is_kept = name not in {*OWN_AGENT_OPTIONS, *_TRANSLATED_AGENT_OPTIONS, *LOG_OPTIONS}
            if is_kept and value != getattr(defaults, name):
                options[name] = self._absolute(value, name) if isinstance(value, Path) else value
        sources = {name: dict(table) for name, table in agent.sources.items()}
        for name, table in sources.get("mapped", {}).items():
            if isinstance(table, Mapping) and "file" in table:
                sources["mapped"][name] = {**table, "file": self._absolute(table["file"], f"sources.mapped.{name}")}
        watch = {name: self._watch_table(name, table) for name, table in cdr_source_settings(agent).items()}
        return options | {name: table for name, table in (("sources", sources), ("watch", watch)) if table}

    def _watch_table(self, name: str, old: Mapping[str, Any]) -> dict[str, Any]:
        where = f"watch.{name}"
        table = {key: self._absolute(value, where) if key in _WATCH_PATHS else value for key, value in old.items()}
        if "topic" in table and not table.get("group"):
            default = default_consumer_group(self._old.genesis, self._member)
            table["group"] = consumer_group(self._old.agent.kafka_config, default)
        if "database" in table:
            address = parse_database_address(table["database"], where=where)
            for file in filter(None, (address.password_file, address.ca_file)):
                if self._absolute(file, where) != file:
                    raise ConfigError("files in a database URL must have absolute paths", where=where, actual=file)
        return table

    def _settlement_options(self) -> dict[str, Any]:
        options = dict[str, Any]()
        for written, value in self._old.settle_options.items():
            name = "tolerance" if written == "let_go" else written
            where = SETTLE_PREFIX + written.upper()
            if name == "agent" and len(value.split()) > 1:
                hint = "Keep the services separate; each agent has the phone numbers of its own calls"
                raise ConfigError("only one agent can be adopted", where=where, hint=hint)
            if name in SettlementOptions.__struct_fields__:
                options[name] = self._absolute(value, where) if name == "webhook_file" else value
            elif name not in _SUPPLIED_SETTLE_OPTIONS:
                raise ConfigError("ledgerd serve has no such setting", where=where, hint="Remove the variable")
        return options

    def _absolute(self, value: object, where: str) -> str:
        path = Path(str(value)).expanduser().absolute()
        if any(path.resolve().is_relative_to(directory) for directory in self._old.directories):
            hint = "Move it out of that directory, and update the option"
            raise ConfigError("the path is in a data directory that is being retired", where, actual=path, hint=hint)
        self.outside_paths.add(path)
        return str(path)


def merged_tokens(old: OldInstallation, own: list[Token]) -> list[Token]:
    """Return ``own`` and the tokens of the node and the agent. A name that is taken gets a suffix."""
    tokens = {token.sha256: token for token in own}
    for origin, token in _old_tokens(old):
        if (same := tokens.get(token.sha256)) is not None:
            ends_ms = same.ends_ms and token.ends_ms and max(same.ends_ms, token.ends_ms)
            tokens[token.sha256] = Token(same.name, same.sha256, sorted({*same.roles, *token.roles}), ends_ms)
            continue
        name = token.name
        while any(name == other.name for other in tokens.values()):
            name += f"-{origin}"
        tokens[token.sha256] = msgspec.structs.replace(token, name=name)
    return list(tokens.values())


def _old_tokens(old: OldInstallation) -> Iterator[tuple[str, Token]]:
    if old.node.tokens is not None:
        yield from (("node", token) for token in with_former_reading(read_tokens(old.node.tokens)))
    if old.agent.ingest_tokens is not None:
        yield from (("agent", token) for token in read_tokens(old.agent.ingest_tokens))
