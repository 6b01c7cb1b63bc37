"""The keys, secret, certificate and tokens of a new carrier or node, as contents by path. Nothing is written here."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import msgspec
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from ledger.crypto import PrivateKey
from ledgerd.base.runtime.keyfile import Token, new_token, stored_keys, stored_secret
from ledgerd.base.runtime.keys.envelope import Lock

CERTIFICATE_DAYS: Final = 3650
Files = dict[Path, bytes]


def key_files(file: Path, key: PrivateKey, lock: Lock | None) -> Files:
    """Return a private key, and its public key in a ``.pub`` file beside it."""
    return {
        file: stored_keys(file, key.to_pem(), lock),
        file.with_suffix(".pub"): key.public_key.hex().encode() + b"\n",
    }


def secret_files(file: Path, secret: bytes, lock: Lock | None) -> Files:
    """Return a member secret."""
    return {file: stored_secret(file, secret.hex().encode() + b"\n", lock)}


def token_files(
    tokens_file: Path, wanted: Mapping[str, tuple[Path, list[str]]], present: Sequence[Token] = ()
) -> Files:
    """Return new tokens, and the file with their hashes.

    wanted: the file and the roles of each new token, by its name. present: other tokens that stay valid.
    """
    files = Files()
    entries = list(present)
    for name, (file, roles) in wanted.items():
        text, entry = new_token(name, roles)
        files[file] = text.encode() + b"\n"
        # These need no mark: a service ignores it, and a node's operator reads.
        entries.append(msgspec.structs.replace(entry, has_exact_roles=False))
    return {tokens_file: msgspec.json.format(msgspec.json.encode(entries), indent=2) + b"\n", **files}


def certificate_files(file: Path, key_file: Path, lock: Lock | None, hosts: Sequence[str] = ()) -> Files:
    """Return a self-signed TLS certificate and its key.

    hosts: the names that clients check. Peers need none: they trust it by the node keys, or by an invitation's pin.
    """
    # Imported late: it is slow to load, and most commands do not need it.
    from cryptography import x509

    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "ledgerd")])
    start = datetime.now(UTC) - timedelta(days=1)
    end = start + timedelta(days=CERTIFICATE_DAYS)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), start, end)
    if hosts:
        names = [x509.IPAddress(ip_address(host)) if _is_address(host) else x509.DNSName(host) for host in hosts]
        # Strict clients require the key identifiers.
        for extension in (
            x509.SubjectAlternativeName(names),
            x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
            x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()),
        ):
            builder = builder.add_extension(extension, critical=False)
    certificate = builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return {file: certificate, key_file: stored_keys(key_file, pem, lock)}


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
