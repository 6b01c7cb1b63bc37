"""Checks the keys and configuration of standalone nodes and agents in a restored backup.

Source: docs/operate/node.md, "Back up and restore".
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from consensus.snapshot_reader import read_final_block
from ledger.errors import ConfigError, LedgerError, StoreDamaged
from ledger.genesis import GENESIS_BYTES_MAX, Genesis, Role, chain_id_of, genesis_from_json
from ledger.state.state import genesis_state
from ledger.storage.leveldb import LevelStore
from ledgerd.base.http.certificates import read_certificate
from ledgerd.base.runtime.keyfile import read_key, read_secret, read_small_file, read_token, read_tokens
from ledgerd.base.runtime.keys.token_uri import is_token_uri
from ledgerd.intake.config.options import AgentConfig, NodeConfig, load_agent_config, load_config, read_toml
from ledgerd.node.backup.installation import kind_of
from ledgerd.node.core.node_keys import read_transparency_log_key
from ledgerd.node.service.node import bind_store

Check = Callable[[Path], object]
"""Reads a file as its program does. Raises LedgerError."""

_PEM: Final = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----[^\0]+?-----END \1-----")
_PACKAGED_AGENT_CONFIG: Final = Path("/etc/ledger-agent/agent.toml")
_PACKAGED_AGENT_OPTIONS: Final = {
    "spool": "/var/lib/ledger-agent",
    "submit_key": "/etc/ledger-agent/submit.pem",
    "member_secret": "/etc/ledger-agent/secret",
    "token_file": "/etc/ledger-agent/node-token",
    "ingest_tokens": "/etc/ledger-agent/ingest-tokens.json",
}
"""What the packaged unit adds to that file."""


def _read_genesis(path: Path) -> Genesis:
    return genesis_from_json(read_small_file(path, "genesis file", bytes_max=GENESIS_BYTES_MAX), where=str(path))


def _check_pem(path: Path) -> None:
    if not _PEM.search(path.read_bytes()):
        raise StoreDamaged("the file has no complete key or certificate")


def _check_text(path: Path) -> None:
    if b"\0" in path.read_bytes():
        raise StoreDamaged("the file contains zero bytes in place of text")


def check_config(path: Path) -> None:
    """Raise LedgerError unless a file is TOML. An empty one is valid TOML, but is what a failed write leaves."""
    if not path.stat().st_size:
        raise StoreDamaged("the file is empty")
    read_toml(path)


_read_key: Final[Check] = partial(read_key, is_dev=True)
_BY_NAME: Final[Mapping[str, Check]] = {
    "node.pem": _read_key,
    "submit.pem": _read_key,
    "govern.pem": _read_key,
    "tls.pem": _check_pem,
    "tls.key": _check_pem,
    "secret": read_secret,
    "tokens.json": read_tokens,
    "genesis.json": _read_genesis,
    "node.toml": check_config,
}
"""The names in the manual. They are checked too, because a program may get its options on the command line."""
_BY_OPTION: Final[Mapping[str, Check]] = {
    "genesis": _read_genesis,
    "key": _read_key,
    "next_key": _read_key,
    "submit_key": _read_key,
    "member_secret": read_secret,
    "tokens": read_tokens,
    "ingest_tokens": read_tokens,
    "token_file": read_token,
    "checkpoint_key": read_transparency_log_key,
    "tls_certificate": _check_pem,
    "tls_key": _check_pem,
    "stir_key": _check_pem,
    "stir_roots": _check_pem,
    "ca_file": _check_pem,
    "stir_cps_list": _check_text,
    "revoked_certificates": _check_text,
    "phone_secret": _check_text,
    "kafka_config": _check_text,
    "radius_clients": _check_text,
    "hep_key_file": _check_text,
}


@dataclass
class StandaloneFiles:
    """What to check for the nodes and agents outside a carrier's directory.

    Attributes:
        copies: the restored copy of each directory that was backed up, by its original path.
        checks: by the path of the copy.
        vaults: the directories that must have a vault, each with its member secret if the backup has that.
        omitted: the original paths of the files that a program needs, but that are outside the directories.
    """

    copies: Mapping[Path, Path]
    checks: dict[Path, Callable[[], object]] = field(default_factory=dict)
    vaults: dict[Path, Path | None] = field(default_factory=dict)
    omitted: list[Path] = field(default_factory=list)
    _nodes: dict[Path, Path] = field(default_factory=dict)
    _configured: set[Path | None] = field(default_factory=set)

    def search(self, original: Path) -> None:
        """Add the files of one of the directories."""
        copy = self.copies[original]
        # A data directory that is backed up alone is known to lack its keys.
        for marker in copy.rglob("FORMAT") if len(self.copies) > 1 or not kind_of(copy) else ():
            if kind_of(marker.parent) == "node":
                self._nodes[marker.parent] = original / marker.parent.relative_to(copy)
        for name, check in _BY_NAME.items():
            for path in filter(Path.is_file, copy.rglob(name)):
                self.checks.setdefault(path, partial(check, path))
        for path in filter(Path.is_file, copy.rglob("*.toml")):
            source = original / path.relative_to(copy)
            try:
                self._add_program(path, source)
            except LedgerError as error:
                if path.name in {"node.toml", "agent.toml"}:
                    self.checks[path] = partial(_raise, error)

    def unconfigured_nodes(self) -> list[Path]:
        """Return the original data directories that no configuration names, such as those of a command line."""
        return [original for copy, original in self._nodes.items() if copy not in self._configured]

    def _add_program(self, path: Path, source: Path) -> None:
        """Add the files that a configuration names, if its program has run. Raises LedgerError if it is invalid."""
        table = read_toml(path)
        config: NodeConfig | AgentConfig
        if path.name == "agent.toml" or "spool" in table:
            config = load_agent_config(_PACKAGED_AGENT_OPTIONS if source == _PACKAGED_AGENT_CONFIG else {}, {}, path)
            directory = self._copy_of(config.spool, source)
        elif path.name == "node.toml" or "data" in table:
            config = load_config({}, {}, path)
            directory = self._copy_of(config.data, source)
        else:
            return
        # The Debian package has a configuration for each program, whether or not it is used.
        is_unused = directory is None or not directory.is_dir()
        key = self._copy_of(config.key, source) if isinstance(config, NodeConfig) and config.key else None
        if is_unused and (key is None or not key.exists()):
            return
        self._configured.add(directory)
        files = self._add_options(config, source)
        if isinstance(config, AgentConfig):
            vault = self._copy_of(config.vault, source) if config.vault else directory and directory / "vault"
        else:
            self._add_node(files, directory)
            vault = directory / "vault" if directory and config.submit_key and config.member_secret else None
        if vault is not None and not is_unused:
            self.vaults[vault] = files.get("member_secret")

    def _add_options(self, config: NodeConfig | AgentConfig, source: Path) -> dict[str, Path]:
        """Add a check for each file in a configuration; return the copies of the files by option."""
        files = {}
        for option, check in _BY_OPTION.items():
            named = getattr(config, option, None)
            if named is None or is_token_uri(named):
                continue
            copy = self._copy_of(named, source)
            if copy is None:
                self.omitted.append(named)
            else:
                files[option] = copy
                self.checks[copy] = partial(_check_present, check, copy)
        return files

    def _add_node(self, files: Mapping[str, Path], data: Path | None) -> None:
        if "tls_certificate" in files and "tls_key" in files:
            certificate = files["tls_certificate"]
            self.checks[certificate] = partial(read_certificate, certificate, files["tls_key"])
        if "genesis" in files and data is not None and kind_of(data) == "node":
            self.checks[files["genesis"]] = partial(_check_same_chain, files["genesis"], data)
            if "submit_key" in files and "key" in files:
                self.checks[files["submit_key"]] = partial(_check_submit_key, files, data)

    def _copy_of(self, named: Path, config_file: Path) -> Path | None:
        """Return the copy of a path in a configuration; None if it is outside the backup."""
        path = Path(os.path.normpath(config_file.parent / named))
        # A relative path starts in the program's working directory, which need not be that of its configuration.
        if not named.is_absolute() and not path.exists():
            return None
        for original, copy in self.copies.items():
            for inner, outer in ((path, Path(os.path.normpath(original))), (path.resolve(), original.resolve())):
                if inner.is_relative_to(outer):
                    return copy / inner.relative_to(outer)
        return None


def _check_present(check: Check, path: Path) -> None:
    if not path.is_file():
        raise StoreDamaged("the file is missing")
    check(path)


def _check_same_chain(genesis: Path, data: Path) -> None:
    _check_present(_read_genesis, genesis)
    with closing(LevelStore(data, create=False, reserve_bytes=0)) as store:
        try:
            bind_store(store, chain_id_of(_read_genesis(genesis)))
        except ConfigError:
            raise StoreDamaged("this is not the genesis file of the node's data directory") from None


def _check_submit_key(files: Mapping[str, Path], data: Path) -> None:
    """Raise LedgerError if the node would refuse to start with its submit key. files: the copies by option."""
    _check_present(_read_key, files["submit_key"])
    try:
        submit_key = read_key(files["submit_key"], is_dev=True)
        node_key = read_key(files["key"], is_dev=True)
        with closing(LevelStore(data, create=False, reserve_bytes=0)) as store, closing(store.view()) as view:
            final = read_final_block(view)
        state = final.state if final else genesis_state(_read_genesis(files["genesis"]))
    except LedgerError:
        # The other files have lines of their own.
        return
    entry = state.keys.get(submit_key.key_id)
    owner = state.keys.get(node_key.key_id)
    if entry and owner and (entry.member_id != owner.member_id or not entry.roles & Role.SUBMIT):
        raise StoreDamaged(f"this is not a submit key of {owner.member_id}, whose node key the node has")


def _raise(error: LedgerError) -> None:
    raise error
