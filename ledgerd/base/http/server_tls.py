"""The TLS side of a listening port, whose certificate can be renewed while the program runs.

Source: docs/operate/network.md, "Renew a certificate".
"""

import ssl
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from ledger.errors import ConfigError
from ledgerd.base.http.certificates import ServerCertificate, read_certificate

API_OPTION: Final = "api_tls_certificate"
PEER_OPTION: Final = "tls_certificate"


def context_with(certificate: ServerCertificate) -> ssl.SSLContext:
    """Return a server's context that presents a certificate. Raises ConfigError."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    certificate.load_into(context)
    return context


class ServerTls:
    """Presents the latest certificate to each new connection.

    A renewed certificate gets a context of its own. OpenSSL keeps one certificate for each type of key in a context,
    so after a change from RSA to ECDSA it would go on presenting the old one to some clients.

    Attributes:
        option: the option that names the certificate's file.
        context: the context to listen with.
        context_for_name: returns another context for the server name that a client asks for, or None.
    """

    def __init__(self, option: str, certificate: ServerCertificate) -> None:
        """Load a certificate. Raises ConfigError."""
        self.option = option
        self.certificate = certificate
        self.context = context_with(certificate)
        self.context.sni_callback = self._choose_context
        self.context_for_name: Callable[[str], ssl.SSLContext | None] = lambda _name: None
        self._latest = self.context

    def renew(self, certificate: ServerCertificate) -> None:
        """Present another certificate from now on. Raises ConfigError, and then keeps the present one."""
        self._latest = context_with(certificate)
        self.certificate = certificate

    def _choose_context(self, connection: ssl.SSLSocket | ssl.SSLObject, name: str | None, _context: object) -> None:
        connection.context = self.context_for_name(name or "") or self._latest


def read_api_certificate(file: Path | None, key_file: Path | None) -> ServerCertificate | None:
    """Return the certificate for the API and the intake; None if they use plain HTTP. Raises ConfigError."""
    if file is None and key_file is None:
        return None
    if file is None or key_file is None:
        raise ConfigError("a TLS certificate and its key must be given together", where=f"{API_OPTION}, api_tls_key")
    return read_certificate(file, key_file)


class ApiTls:
    """The optional TLS of a program's API and intake.

    Attributes:
        server: None if they use plain HTTP.
    """

    def __init__(self, file: Path | None, key_file: Path | None) -> None:
        """Read the certificate, if there is one. Raises ConfigError."""
        certificate = read_api_certificate(file, key_file)
        self.server = None if certificate is None else ServerTls(API_OPTION, certificate)

    @property
    def context(self) -> ssl.SSLContext | None:
        """The context to listen with."""
        return None if self.server is None else self.server.context

    @property
    def scheme(self) -> str:
        """The scheme of the program's URLs."""
        return "http" if self.server is None else "https"

    def reload(self, file: Path | None, key_file: Path | None) -> None:
        """Read the certificate again. Raises ConfigError, and then keeps the present one."""
        certificate = read_api_certificate(file, key_file)
        if (certificate is None) != (self.server is None):
            raise ConfigError("switching TLS on or off requires a restart", where=API_OPTION)
        if self.server is not None and certificate is not None:
            self.server.renew(certificate)


class CertificateMetrics(Collector):
    """Collects the validity of the certificates that a program presents, which may differ from their files."""

    def __init__(self, servers: Iterable[ServerTls | None]) -> None:
        self._servers = [server for server in servers if server is not None]

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics, without values if there is no certificate."""
        remaining = GaugeMetricFamily(
            "ledgerd_certificate_remaining_seconds",
            "Seconds until the TLS certificate in use expires, by the `option` that names it. Agents have it too.",
            labels=["option"],
        )
        lifetime = GaugeMetricFamily(
            "ledgerd_certificate_lifetime_seconds",
            "Total validity period of the TLS certificate in use, by `option`. Agents have it too.",
            labels=["option"],
        )
        for server in self._servers:
            certificate = server.certificate.first
            end = certificate.not_valid_after_utc
            remaining.add_metric([server.option], (end - datetime.now(UTC)).total_seconds())
            lifetime.add_metric([server.option], (end - certificate.not_valid_before_utc).total_seconds())
        yield from (remaining, lifetime)
