"""Creates a carrier's directory with its keys, TLS certificate, tokens and settings.

Source: docs/start/two-carriers.md, "The carrier's directory".
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import tomlkit
from msgspec.structs import replace

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError
from ledger.storage.durable_files import disk_errors, is_present, locked, replace_file
from ledgerd.base.runtime.file_owner import VOLUME_NAMES
from ledgerd.base.runtime.keyfile import (
    ADMIN_ROLES,
    make_private_directory,
    new_secret,
)
from ledgerd.base.runtime.keys.envelope import Lock
from ledgerd.base.runtime.keys.protected_files import MARKER, marker_contents
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings
from ledgerd.setup.api_certificate import CERTIFICATE_FILE, KEY_FILE, api_certificate_files
from ledgerd.setup.carrier_location import is_initialised
from ledgerd.setup.credentials import certificate_files, key_files, secret_files, token_files

INCOMPLETE_MARK: Final = ".incomplete"
"""Present while the directory is being created, so that another attempt may overwrite what an interrupted one left."""
_OPTIONAL: Final = (
    "api_tls_certificate",
    "api_tls_key",
    "api_allow_plaintext",
    "other_calls",
    "page_url",
    "daily_summary",
    "mail",
    "node",
    "settlement",
)
_COMMENTS: Final = {
    "name": "your name on every chain; do not change it",
    "endpoint": "the address that partners connect to; empty for outbound connections only",
    "listen": "listen address for partners (TLS)",
    "api": "API and web page; keep it inside your network",
    "agent_listen": "where your platform posts CDRs",
    "token_for_reading": "if false, anyone who can reach the API can read your chains",
}


def create_carrier(
    path: Path,
    settings: CarrierSettings,
    *,
    energy: Mapping[str, Any] | None = None,
    region: str = "",
    lock: Lock | None = None,
    governance_lock: Lock | None = None,
    tls_hosts: Sequence[str] = (),
) -> Carrier:
    """Create a carrier in a new or empty directory. Raises ConfigError, or StoreError if the disk fails.

    energy, region: for its ``agent.toml``. lock: encrypts its keys and secrets, now and later.
    governance_lock: encrypts its governance key. tls_hosts: if given, its API gets a certificate for these names.
    """
    if tls_hosts:
        node = {"allowed_hosts": list(tls_hosts), **settings.node}
        settings = replace(settings, api_tls_certificate=CERTIFICATE_FILE, api_tls_key=KEY_FILE, node=node)
    make_private_directory(path)
    carrier = Carrier(path, settings)
    mark = path / INCOMPLETE_MARK
    with disk_errors(path), locked(path):
        if is_initialised(path):
            raise ConfigError("already initialised", where=str(path), hint="Choose another directory with --home")
        if not is_present(mark) and any(each.name not in VOLUME_NAMES for each in path.iterdir()):
            raise ConfigError(
                "the directory is not empty", where=str(path), hint="Choose another directory with --home"
            )
        mark.touch()
        path.chmod(0o700)
        for folder in (carrier.chains_path, carrier.invitations_path):
            make_private_directory(folder)
        carrier.agent_config.unlink(missing_ok=True)
        if options := {name: value for name, value in (("region", region), ("energy", energy)) if value}:
            replace_file(carrier.agent_config, tomlkit.dumps(options).encode())
        (path / MARKER).unlink(missing_ok=True)
        files = api_certificate_files(path, tls_hosts, lock) if tls_hosts else {}
        for file, data in (files | _initial_files(carrier, lock, governance_lock)).items():
            replace_file(file, data)
        mark.unlink()
    return carrier


def _initial_files(carrier: Carrier, lock: Lock | None, governance_lock: Lock | None) -> dict[Path, bytes]:
    """Return the contents of each file. The settings come last, because they mark the directory as complete."""
    govern = PrivateKey.generate()
    tokens = {"admin": (carrier.admin_token, list(ADMIN_ROLES)), "platform": (carrier.platform_token, ["cdr"])}
    document = tomlkit.document()
    for name, comment in _COMMENTS.items():
        document[name] = tomlkit.item(getattr(carrier.settings, name)).comment(comment)
    document.update({name: value for name in _OPTIONAL if (value := getattr(carrier.settings, name))})
    return {
        **({} if lock is None else {carrier.path / MARKER: marker_contents(lock)}),
        **key_files(carrier.govern_key, govern, governance_lock),
        **certificate_files(carrier.tls_certificate, carrier.tls_key, lock),
        **secret_files(carrier.secret, new_secret(), lock),
        **token_files(carrier.tokens, tokens),
        carrier.settings_file: tomlkit.dumps(document).encode(),
    }
