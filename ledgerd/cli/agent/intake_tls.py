"""``ledgerctl connect --tls-host``: gives the API and the intake a certificate, so that other machines may post CDRs.

Source: docs/operate/network.md, "TLS for the API".
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from ledger.errors import ConfigError, config_errors
from ledger.storage.durable_files import replace_file
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.keys.protected_files import lock_for
from ledgerd.base.runtime.toml_tables import toml_text
from ledgerd.base.runtime.toml_writer import update_toml
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.cli.common.carrier_defaults import open_node_directory
from ledgerd.setup.api_certificate import (
    CERTIFICATE_FILE,
    KEY_FILE,
    api_certificate_files,
    choose_hosts,
    describe_certificate,
)
from ledgerd.setup.carrier_location import NODE_CONFIG_FILE, SETTINGS_FILE
from ledgerd.setup.config.options import read_toml


def add_certificate(config: Path | None, home: Path | None, named_hosts: Sequence[str]) -> str:
    """Make a certificate beside the settings of a carrier, node or agent, and name it there. Raises ConfigError.

    config, home: the command's options. Returns what the operator has to do next.
    """
    hosts = choose_hosts(named_hosts, ())
    settings_file = config or _find_settings(home)
    directory = settings_file.absolute().parent
    settings = read_toml(settings_file)
    if "api_tls_certificate" in settings or any((directory / name).exists() for name in (CERTIFICATE_FILE, KEY_FILE)):
        hint = f"To replace it, remove api_tls_certificate, and move {CERTIFICATE_FILE} and {KEY_FILE} away"
        raise ConfigError("there is already a certificate", where=str(settings_file), hint=hint)
    # A carrier's directory can be moved, so its paths are relative.
    base = Path() if settings_file.name == SETTINGS_FILE else directory
    settings |= {"api_tls_certificate": str(base / CERTIFICATE_FILE), "api_tls_key": str(base / KEY_FILE)}
    if settings_file.name in {SETTINGS_FILE, NODE_CONFIG_FILE}:
        _allow_hosts(settings.setdefault("node", {}) if settings_file.name == SETTINGS_FILE else settings, hosts)
    with config_errors("cannot be written", str(directory)), keep_owner(directory):
        for file, data in api_certificate_files(directory, hosts, lock_for(directory / KEY_FILE)).items():
            replace_file(file, data, mode=0o644 if file.name == CERTIFICATE_FILE else 0o600)
        text = update_toml(toml_text(settings_file.read_bytes(), str(settings_file)), settings)
        replace_file(settings_file, text.encode(), mode=settings_file.stat().st_mode & 0o777)
    return f"{describe_certificate(directory, hosts)} Then restart, and change each client's URL to https."


def _find_settings(home: Path | None) -> Path:
    node = open_node_directory(home)
    return Carrier.open(home).settings_file if node is None else node.home / NODE_CONFIG_FILE


def _allow_hosts(node: dict[str, Any], hosts: Sequence[str]) -> None:
    present = node.get("allowed_hosts", [])
    names = present.replace(",", " ").split() if isinstance(present, str) else present
    node["allowed_hosts"] = list(dict.fromkeys([*names, *hosts]))
