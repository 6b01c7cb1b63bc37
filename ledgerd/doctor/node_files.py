"""Checks the keys and configuration of standalone nodes and agents in a restored backup or a snapshot.

Source: docs/operate/backup.md, "Back up and restore".
"""

import os
import re
from collections.abc import Callable, Collection, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field, fields
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import asdict

from consensus.snapshot_reader import read_final_block
from ledger.errors import LedgerError, StoreDamaged
from ledger.genesis import GENESIS_BYTES_MAX, Genesis, Role, chain_id_of, genesis_from_json
from ledger.state.state import genesis_state
from ledgerd.backup.installation import kind_of
from ledgerd.backup.volume_snapshot import find_original
from ledgerd.base.http.certificates import read_certificate
from ledgerd.base.runtime.keyfile import read_key, read_secret, read_small_file, read_token, read_tokens
from ledgerd.base.runtime.keys.token_uri import is_token_uri
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings
from ledgerd.doctor.backup_contents import (
    Coverage,
    check_blocks,
    check_spool,
    note_last_block,
    open_for_reading,
)
from ledgerd.node.core.node_keys import read_transparency_log_key
from ledgerd.node.service.node import CHAIN_ROW
from ledgerd.setup.config.config_keys import translate_keys
from ledgerd.setup.config.options import SPOOL_NAME, AgentConfig, NodeConfig, load_agent_config, load_config, read_toml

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


def _check_any(path: Path) -> None:
    """Check a file of which nothing more is known, or a directory."""
    if path.is_file() and not path.read_bytes().strip(b"\0"):
        raise StoreDamaged("the file is empty, or contains only zero bytes")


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
    "api_tls_certificate": _check_pem,
    "api_tls_key": _check_pem,
    "stir_key": _check_pem,
    "stir_roots": _check_pem,
    "ca_file": _check_pem,
    "stir_cps_list": _check_text,
    "revoked_certificates": _check_text,
    "kafka_config": _check_text,
    "radius_clients": _check_text,
    "links": _check_text,
}
"""How to read the file of an option. Any other option with a path gets ``_check_any``, so none can be forgotten."""
_DIRECTORY_OPTIONS: Final = frozenset({"data", "spool", "agent_spool", "vault", "settle_folder"})
"""Their stores have checks of their own."""
_CREATED_LATER: Final = frozenset({"links"})
_KEPT_APART: Final = "passphrase_file"
"""It does not belong in a backup, and may be deleted once the program has started."""


def _paths_in(config: NodeConfig | AgentConfig) -> dict[str, Path]:
    """Return the value of each declared option that names a file or directory of the program."""
    values = {option.name: getattr(config, option.name) for option in fields(config) if option.name != _KEPT_APART}
    return {name: value for name, value in values.items() if isinstance(value, Path) and not is_token_uri(value)}


def _paths_in_settings(settings: CarrierSettings) -> dict[str, Path]:
    """Return the files that ``carrier.toml`` itself names. Its options are strings, so their names must tell."""
    values = asdict(settings)
    for table in [name for name, value in values.items() if isinstance(value, dict) and name != "node"]:
        values |= {f"{table}.{name}": value for name, value in values[table].items()}
    return {
        name: Path(os.path.expanduser(value))  # noqa: PTH111 - Path.expanduser raises without a home directory
        for name, value in values.items()
        if name.endswith(("_file", "_key", "_certificate")) and isinstance(value, str) and value
    }


@dataclass
class StandaloneFiles:
    """What to check for the nodes and agents outside a carrier's directory.

    Attributes:
        copies: the restored copy of each directory that was backed up, by its original path.
        is_snapshot: the directories are mounted elsewhere than the configurations say, and nothing else may be read.
        coverage: gets the configured directories that the backup lacks.
        checks: by the path of the copy.
        vaults: the directories that must have a vault, each with its member secret if the backup has that.
        omitted: the original paths of the files that a program needs, but that are outside the directories.
    """

    copies: Mapping[Path, Path]
    is_snapshot: bool
    coverage: Coverage
    checks: dict[Path, Callable[[], object]] = field(default_factory=dict)
    vaults: dict[Path, Path | None] = field(default_factory=dict)
    omitted: list[Path] = field(default_factory=list)
    _nodes: dict[Path, Path] = field(default_factory=dict)
    _configured: set[Path | None] = field(default_factory=set)
    _located: dict[Path, Path] = field(default_factory=dict)
    """For the present configuration of a snapshot, the copies of directories by their paths in the live system."""

    def search(self, original: Path, homes: Collection[Path]) -> None:
        """Add the files of one of the directories. homes: the copies of carriers' directories, which are left out."""
        copy = self.copies[original]

        def find(pattern: str) -> list[Path]:
            return [path for path in copy.rglob(pattern) if path.is_file() and not any(map(path.is_relative_to, homes))]

        # A data directory that is backed up alone is known to lack its keys.
        for marker in find("FORMAT") if len(self.copies) > 1 or not kind_of(copy) else ():
            if kind_of(marker.parent) == "node":
                self._nodes[marker.parent] = original / marker.parent.relative_to(copy)
        for name, check in _BY_NAME.items():
            for path in find(name):
                self.checks.setdefault(path, partial(check, path))
        for path in find("*.toml"):
            source = original / path.relative_to(copy)
            try:
                self._add_program(path, source)
            except LedgerError as error:
                if path.name in {"node.toml", "agent.toml"}:
                    self.checks[path] = partial(_raise, error)

    def add_carrier(self, carrier: Carrier, original: Path) -> None:
        """Add the files that the settings in the copy of a carrier's directory name, wherever they are."""
        source = original / carrier.settings_file.name
        own_paths = _paths_in_settings(carrier.settings)
        self._locate(own_paths, carrier.settings_file)
        self._add_options(own_paths, source, is_relative_to_config=True)
        configs: list[NodeConfig | AgentConfig] = []
        # Settings that cannot be read have lines of their own.
        with suppress(LedgerError):
            configs.append(load_config(carrier.settings.node, {}))
            agent_file = carrier.agent_config if carrier.agent_config.exists() else None
            configs.append(load_agent_config({}, {}, agent_file, translate_keys))
            configs += [load_config(chain.read_settings().node, {}) for chain in carrier.chains()]
        for paths in map(_paths_in, configs):
            self._locate(paths, carrier.settings_file)
            self._add_options(paths, source)

    def unconfigured_nodes(self) -> list[Path]:
        """Return the original data directories that no configuration names, such as those of a command line."""
        return [original for copy, original in self._nodes.items() if copy not in self._configured]

    def _add_program(self, path: Path, source: Path) -> None:
        """Add the files that a configuration names, if its program has run. Raises LedgerError if it is invalid."""
        table = read_toml(path)
        config: NodeConfig | AgentConfig
        if path.name == "agent.toml" or "spool" in table:
            is_packaged = source.parts[-3:] == _PACKAGED_AGENT_CONFIG.parts[-3:] and (
                self.is_snapshot or source == _PACKAGED_AGENT_CONFIG
            )
            config = load_agent_config(_PACKAGED_AGENT_OPTIONS if is_packaged else {}, {}, path, translate_keys)
            self._locate(_paths_in(config), path)
            directory = self._copy_of(config.spool, source)
        elif path.name == "node.toml" or "data" in table:
            config = load_config({}, {}, path, translate_keys)
            self._locate(_paths_in(config), path)
            directory = self._copy_of(config.data, source)
        else:
            return
        # The Debian package has a configuration for each program, whether or not it is used.
        is_unused = directory is None or not directory.is_dir()
        named_key = config.key if isinstance(config, NodeConfig) else config.submit_key
        key = self._copy_of(named_key, source) if named_key else None
        if is_unused and (key is None or not key.exists()):
            return
        self._add_directories(_paths_in(config), source)
        if is_unused and isinstance(config, AgentConfig):
            return
        self._configured.add(directory)
        files = self._add_options(_paths_in(config), source)
        if isinstance(config, AgentConfig):
            vault = self._copy_of(config.vault, source) if config.vault else directory and directory / "vault"
        else:
            self._add_node(files, directory)
            vault = directory / "vault" if directory and config.submit_key and config.member_secret else None
        if vault is not None and not is_unused:
            self.vaults[vault] = files.get("member_secret")
        if directory is None or is_unused:
            return
        if isinstance(config, NodeConfig):
            self.checks[directory / "db"] = partial(check_blocks, directory, self.coverage, is_required=False)
            spool = self._copy_of(config.agent_spool, source) if config.agent_spool else directory / SPOOL_NAME
            # A node may have run without one.
            if vault is not None and spool is not None and (spool / "cursor").exists():
                self.checks[spool] = partial(check_spool, spool, vault, files.get("member_secret"))
        elif vault is not None:
            self.checks[directory] = partial(check_spool, directory, vault, files.get("member_secret"))

    def _add_directories(self, options: Mapping[str, Path], source: Path) -> None:
        """Note the directories of a configuration that the backup lacks."""
        for option in sorted(_DIRECTORY_OPTIONS & options.keys()):
            copy = self._copy_of(options[option], source)
            if copy is None:
                self.coverage.skip(f"{options[option]}, which {source.name} names but the backup does not have")
            elif not copy.exists() and option == "data" and not self.coverage.with_chain:
                check_blocks(copy, self.coverage, is_required=False)
            elif not copy.exists():
                self.coverage.absent.append(copy)
                self.coverage.skip(f"{copy}, which {source.name} names but which is missing or empty")

    def _locate(self, options: Mapping[str, Path], config_copy: Path) -> None:
        """In a snapshot, find out where the directories that a configuration names are now."""
        if not self.is_snapshot:
            return
        self._located = {}
        paths = [Path(os.path.normpath(path)) for path in options.values() if path.is_absolute()]
        # Usually the volume is mounted at one place. Otherwise, its folders are mounted or linked one by one.
        for folder in (*self.copies.values(), config_copy.parent):
            if (original := find_original(folder, paths)) is not None:
                self._located[original] = folder
                paths = [path for path in paths if not path.is_relative_to(original)]
        if options.get("data") in paths and len(self._nodes) == 1:
            (self._located[options["data"]],) = self._nodes

    def _add_options(
        self, options: Mapping[str, Path], source: Path, *, is_relative_to_config: bool = False
    ) -> dict[str, Path]:
        """Add a check for each file in a configuration; return the copies of the files by option."""
        files = {}
        for option, named in options.items():
            if option in _DIRECTORY_OPTIONS:
                continue
            copy = self._copy_of(named, source, is_relative_to_config=is_relative_to_config)
            if copy is None:
                self.omitted.append(named)
            elif option not in _CREATED_LATER or copy.exists():
                files[option] = copy
                self.checks[copy] = partial(_check_present, _BY_OPTION.get(option, _check_any), copy)
        for option, certificate in files.items():
            key = files.get(option.removesuffix("certificate") + "key")
            if option.endswith("tls_certificate") and key is not None:
                self.checks[certificate] = partial(_check_certificate, certificate, key)
        return files

    def _add_node(self, files: Mapping[str, Path], data: Path | None) -> None:
        if "genesis" in files and data is not None and kind_of(data) == "node":
            self.checks[files["genesis"]] = partial(_check_same_chain, files["genesis"], data, self.coverage)
            if "submit_key" in files and "key" in files:
                self.checks[files["submit_key"]] = partial(_check_submit_key, files, data)

    def _copy_of(self, named: Path, config_file: Path, *, is_relative_to_config: bool = False) -> Path | None:
        """Return the copy of a path in a configuration; None if it is outside the backup."""
        path = Path(os.path.normpath(config_file.parent / named))
        places = self._located if self.is_snapshot and named.is_absolute() else self.copies
        for original, copy in places.items():
            spellings = [(path, Path(os.path.normpath(original)))]
            if not self.is_snapshot:
                spellings.append((path.resolve(), original.resolve()))
            for inner, outer in spellings:
                if inner.is_relative_to(outer):
                    found = copy / inner.relative_to(outer)
                    # A relative path starts in the working directory, which need not be that of the configuration.
                    return found if named.is_absolute() or is_relative_to_config or found.exists() else None
        return None


def _check_present(check: Check, path: Path) -> None:
    if not (path.exists() if check is _check_any else path.is_file()):
        raise StoreDamaged("the file is missing")
    check(path)


def _check_certificate(certificate: Path, key: Path) -> None:
    _check_present(_check_pem, certificate)
    try:
        _check_present(_check_pem, key)
    except StoreDamaged:
        # The key has a line of its own.
        return
    read_certificate(certificate, key)


def _check_same_chain(genesis: Path, data: Path, coverage: Coverage) -> None:
    _check_present(_read_genesis, genesis)
    with closing(open_for_reading(data)) as store:
        if store.get(CHAIN_ROW) not in {None, chain_id_of(_read_genesis(genesis))}:
            raise StoreDamaged("this is not the genesis file of the node's data directory")
    note_last_block(data, _read_genesis(genesis), coverage)


def _check_submit_key(files: Mapping[str, Path], data: Path) -> None:
    """Raise LedgerError if the node would refuse to start with its submit key. files: the copies by option."""
    _check_present(_read_key, files["submit_key"])
    try:
        submit_key = read_key(files["submit_key"], is_dev=True)
        node_key = read_key(files["key"], is_dev=True)
        with closing(open_for_reading(data)) as store, closing(store.view()) as view:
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
