"""Fills a standalone node's directory, and writes the member's governance key and public file elsewhere.

Everything is prepared in memory first, so a refusal changes no file. A key or secret that exists is used, and never
replaced. ``node.toml`` comes last and marks the directory as complete, so an interrupted command can be repeated.

Source: docs/start/join.md, "Create your node".
"""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Final

import tomlkit

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, config_errors
from ledger.storage.durable_files import is_present, locked, replace_file
from ledgerd.base.http.certificates import read_certificate
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.base.runtime.keyfile import make_private_directory, new_secret, read_key, read_secret, read_tokens
from ledgerd.base.runtime.keys.envelope import Lock
from ledgerd.base.runtime.keys.protected_files import MARKER, find_marker, marker_contents
from ledgerd.base.runtime.keys.token_key import open_token_key, token_has_key
from ledgerd.base.runtime.keys.token_uri import is_token_uri
from ledgerd.setup.api_certificate import CERTIFICATE_FILE, KEY_FILE, api_certificate_files
from ledgerd.setup.carrier_location import NODE_CONFIG_FILE, NODE_TOKEN_FILE, is_initialised, is_standby, is_worker
from ledgerd.setup.config.options import NO_ENDPOINT, Address
from ledgerd.setup.credentials import Files, certificate_files, key_files, secret_files, token_files
from ledgerd.setup.member_file import MemberFile

PACKAGE_CONFIG_HASHES: Final = frozenset(
    {
        "81e27477acaa4d822779b8f0a5b87e31152327e95af2b979bb017f5b180ddcc6",  # 1.0.0
        "f37a8d7d04576240ea3d4dcd159247defd5e6085f59c9911a547e0500fa75c41",  # 1.1.0 to 1.6.0
        "49d40088e2c674f6787be60aa1a421dac020da4f71fc65a6cec776f15aaa9daf",
    }
)
"""SHA-256 of each ``node.toml`` that the Debian package has installed. An upgrade leaves the earlier one in place."""
OPERATOR: Final = "operator"


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """What the operator chooses for a new node. All paths are absolute.

    Attributes:
        node_key, submit_key, governance_key: a file or a ``pkcs11:`` URI, whose key is created unless it exists.
            A node that has joined a chain already needs no governance key, and then gets no member file.
        public_file: where to write the member file.
        passphrase_file: from which the node is to read its passphrase.
        tls_hosts: if given, the API gets a certificate for these names.
    """

    name: str
    home: Path
    data: Path
    endpoint: str
    listen: Address
    api: Address
    country: str
    node_key: Path
    submit_key: Path
    governance_key: Path | None
    public_file: Path
    passphrase_file: Path | None = None
    tls_hosts: Sequence[str] = ()
    region: str = ""


@dataclass(slots=True)
class _Plan:
    """The files to write, and the keys and secrets that exist already."""

    files: Files = field(default_factory=Files)
    kept: list[Path] = field(default_factory=list)

    def add_key(self, place: Path, lock: Lock | None) -> str:
        """Plan a new key unless there is one; return the public key in hex."""
        if is_token_uri(place):
            exists = token_has_key(str(place))
            token_key = open_token_key(str(place), create=not exists)
            token_key.check_signing()
            if exists:
                self.kept.append(Path(token_key.uri.name))
            return token_key.public_key.hex()
        if os.path.lexists(place):
            self.kept.append(place)
            return read_key(place, is_dev=False).public_key.hex()
        if place in self.files or place.suffix == ".pub":
            raise ConfigError("each new key needs a file of its own, e.g. node.pem", where=str(place))
        key = PrivateKey.generate()
        self.files |= key_files(place, key, lock)
        return key.public_key.hex()


def operator_token_files(home: Path) -> Files:
    """Return a new token with which commands reach the node in ``home``. Other tokens stay valid."""
    file = home / "tokens.json"
    present = read_tokens(file) if is_present(file) else []
    name = OPERATOR
    while any(token.name == name for token in present):
        name += "-new"
    return token_files(file, {name: (home / NODE_TOKEN_FILE, ["submit", "private"])}, present)


def check_new_node(settings: NodeSettings) -> None:
    """Raise ConfigError if a directory is in use, or would get the governance key."""
    home = settings.home
    if is_initialised(home) or is_standby(home) or is_worker(home):
        hint = "Choose another directory with --home"
        raise ConfigError("the directory belongs to ledgerd serve", where=str(home), hint=hint)
    config = home / NODE_CONFIG_FILE
    with config_errors("cannot read the directory", str(home), "Run this command as root, or use --home DIR"):
        is_configured = is_present(config) and sha256(config.read_bytes()).hexdigest() not in PACKAGE_CONFIG_HASHES
    if is_configured:
        hint = "Edit that file, or move it away and repeat this command, which keeps the keys"
        raise ConfigError("the node is already configured", where=str(config), hint=hint)
    key = settings.governance_key
    if key is not None and not is_token_uri(key) and key.resolve().is_relative_to(home.resolve()):
        hint = "Run this command in another directory, or use --governance-key FILE"
        raise ConfigError("the governance key must not be in the node's directory", where=str(key), hint=hint)


def create_node(
    settings: NodeSettings, *, lock: Lock | None = None, governance_lock: Lock | None = None
) -> tuple[MemberFile | None, list[Path]]:
    """Create a node; return its member file, and the existing keys and secrets that it uses. Raises ConfigError.

    lock: encrypts the directory's new keys and secrets, now and later. governance_lock: encrypts a new governance key.
    """
    home = settings.home
    make_private_directory(home)
    with config_errors("cannot write the node's files", str(home)), locked(home), keep_owner(home):
        check_new_node(settings)
        plan = _Plan()
        if lock is not None and find_marker(home) is None:
            plan.files[home / MARKER] = marker_contents(lock)
        node_key = plan.add_key(settings.node_key, lock)
        submit_key = plan.add_key(settings.submit_key, lock)
        member = None
        if settings.governance_key is not None:
            member = MemberFile(
                member=settings.name,
                node_key=node_key,
                submit_key=submit_key,
                governance_key=plan.add_key(settings.governance_key, governance_lock),
                endpoint=settings.endpoint,
                zone=settings.country,
            )
            # The member file is the only public one that leaves the directory.
            plan.files.pop(settings.governance_key.with_suffix(".pub"), None)
            _check_public_file(settings.public_file, member)
        _plan_other_credentials(plan, home, lock)
        if settings.tls_hosts and os.path.lexists(home / KEY_FILE):
            plan.kept.append(home / KEY_FILE)
        elif settings.tls_hosts:
            plan.files |= api_certificate_files(home, settings.tls_hosts, lock)

        for path, data in plan.files.items():
            _write(path, data)
        if member is not None:
            _write(settings.public_file, member.to_json(), mode=0o644)
        _write(home / NODE_CONFIG_FILE, _config_text(settings, member).encode())
    return member, plan.kept


def _plan_other_credentials(plan: _Plan, home: Path, lock: Lock | None) -> None:
    secret = home / "secret"
    if os.path.lexists(secret):
        read_secret(secret)
        plan.kept.append(secret)
    else:
        plan.files |= secret_files(secret, new_secret(), lock)
    # A certificate is written before its key, and is useless without it.
    tls_key = home / "tls.key"
    if os.path.lexists(tls_key):
        read_certificate(home / "tls.pem", tls_key)
        plan.kept.append(tls_key)
    else:
        plan.files |= certificate_files(home / "tls.pem", tls_key, lock)
    if not is_present(home / NODE_TOKEN_FILE) or not is_present(home / "tokens.json"):
        plan.files |= operator_token_files(home)


def _check_public_file(path: Path, member: MemberFile) -> None:
    """Raise ConfigError if the file is that of another node, which may have been handed out already."""
    if os.path.lexists(path) and member.node_key.encode() not in path.read_bytes():
        hint = "Move it away, or run this command in another directory"
        raise ConfigError("a member file with other keys already exists", where=str(path), hint=hint)


def _write(path: Path, data: bytes, *, mode: int = 0o600) -> None:
    with config_errors("cannot write the file", str(path)):
        replace_file(path, data, mode=mode)


def _config_text(settings: NodeSettings, member: MemberFile | None) -> str:
    home = settings.home
    api = settings.api
    hosts = list(settings.tls_hosts)
    sections: dict[str, dict[str, object]] = {
        "The chain and the nodes to connect to. ledgerctl node join sets these up.": {
            "genesis": home / "genesis.json",
            "peers": [],
            "await_admission": False,
        },
        "The chain's blocks, this node's votes, and the vault with your calls' private fields.": {
            "data": settings.data
        },
        'The address that peers connect to, or "none", and the one to listen on; * is all of IPv4 and IPv6.': {
            "endpoint": settings.endpoint or NO_ENDPOINT,
            "listen": settings.listen,
        },
        "The certificate for peers may be self-signed, because they verify the node key.": {
            "tls_certificate": home / "tls.pem",
            "tls_key": home / "tls.key",
        },
        "The HTTP API and the explorer. Other machines can reach them only with TLS.": {
            "api": api,
            "allowed_hosts": hosts or None,
            "api_tls_certificate": home / CERTIFICATE_FILE if hosts else None,
            "api_tls_key": home / KEY_FILE if hosts else None,
            "tokens": home / "tokens.json",
        },
        "The keys for blocks and for records. Back up the secret: without it, the vault cannot be read.": {
            "key": settings.node_key,
            "submit_key": settings.submit_key,
            "member_secret": home / "secret",
            "passphrase_file": settings.passphrase_file,
        },
        "The country of your servers, e.g. GB. Without it, calls have no energy or CO2e.": {
            "site_country": settings.country
        },
        "The country of phone numbers in national format, e.g. GB.": {"region": settings.region},
    }
    fingerprint = "" if member is None else f", whose member file has the fingerprint {member.fingerprint}"
    text = (
        f"# The node of {settings.name}{fingerprint}.\n"
        "# For all options, see docs/reference/configuration.md or ledgerd --help.\n"
    )
    for comment, options in sections.items():
        values = {
            name: str(value) if isinstance(value, Path | Address) else value
            for name, value in options.items()
            if value is not None
        }
        text += f"\n# {comment}\n{tomlkit.dumps(values)}"
    return text
