"""Reads a server's TLS certificate and private key, and checks that they belong together.

Source: docs/operate/network.md, "Between nodes".
"""

import ssl
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from ledger.errors import ConfigError
from ledgerd.base.runtime.keyfile import read_private_file, read_small_file, tls_password
from ledgerd.client.connection_errors import describe_certificate

if TYPE_CHECKING:
    # Imported late at run time, because a node or agent without TLS does not need it.
    from cryptography import x509


class ServerCertificate(NamedTuple):
    """The TLS certificate of a server, and the files with certificate and key."""

    file: Path
    key_file: Path
    first: x509.Certificate
    """The server's own certificate; the file may also have those of intermediate authorities."""

    @property
    def der(self) -> bytes:
        """Return the server's certificate, encoded in DER."""
        return self.first.public_bytes(Encoding.DER)

    def load_into(self, context: ssl.SSLContext) -> None:
        """Load the certificate into a TLS context, which then uses it for new connections. Raises ConfigError."""
        try:
            context.load_cert_chain(self.file, self.key_file, tls_password(self.key_file))
        except (OSError, ValueError) as error:
            raise ConfigError(
                f"cannot load the certificate and key: {error}", where=f"{self.file}, {self.key_file}"
            ) from None


def read_certificate(file: Path, key_file: Path) -> ServerCertificate:
    """Read a certificate and its private key from PEM files. Raises ConfigError naming the invalid file."""
    from cryptography import x509

    try:
        first = x509.load_pem_x509_certificates(read_small_file(file, "certificate"))[0]
    except ValueError:
        raise ConfigError("invalid certificate", where=str(file), expected="a certificate in PEM format") from None
    data = read_private_file(key_file, "certificate's key")
    try:
        key = serialization.load_pem_private_key(data, None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise ConfigError("invalid private key", where=str(key_file), expected="a key in PEM format") from None
    if _public_bytes(key.public_key()) != _public_bytes(first.public_key()):
        raise ConfigError(
            "the key does not match the certificate",
            where=str(key_file),
            expected=f"the key of {file}: {describe_certificate(first)}",
            hint=(
                "Check that both files were renewed. If the file contains a certificate chain, the server's "
                "own certificate must come first"
            ),
        )
    return ServerCertificate(file, key_file, first)


def has_expired(certificate: x509.Certificate) -> bool:
    """Return whether a certificate has expired."""
    return certificate.not_valid_after_utc < datetime.now(UTC)


def _public_bytes(key: object) -> bytes:
    return key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)  # type: ignore[attr-defined,no-any-return]
