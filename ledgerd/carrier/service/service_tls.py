"""The certificates of the service's ports.

Source: docs/operate/network.md, "Renew a certificate".
"""

import ssl
from contextlib import suppress

from ledger.errors import StoreFull
from ledger.storage.durable_files import read_if_present, store_file
from ledgerd.base.http.certificates import read_certificate
from ledgerd.base.http.server_tls import PEER_OPTION, ApiTls, CertificateMetrics, ServerTls
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.link_key import LinkKey


def open_peer_tls(carrier: Carrier) -> ServerTls:
    """Return the TLS of the port for partners, the standby and workers. Raises ConfigError."""
    tls = ServerTls(PEER_OPTION, read_certificate(carrier.tls_certificate, carrier.tls_key))
    tls.context_for_name = LinkKey(carrier).context_for_name
    return tls


class ServiceTls:
    """The TLS of ``listen``, and that of ``api`` and ``agent_listen``."""

    def __init__(self, carrier: Carrier) -> None:
        """Read the certificates. Raises ConfigError."""
        self._carrier = carrier
        self.peers = open_peer_tls(carrier)
        self.api = ApiTls(*carrier.api_tls_files)
        self.metrics = CertificateMetrics([self.peers, self.api.server])

    def publish_api_certificate(self) -> None:
        """Tell commands on this machine which certificate to expect. Raises StoreError."""
        if self.api.server is None:
            return
        pem = ssl.DER_cert_to_PEM_cert(self.api.server.certificate.der).encode()
        if read_if_present(self._carrier.api_certificate_in_use) != pem:
            with suppress(StoreFull):
                store_file(self._carrier.api_certificate_in_use, pem)

    def reload_peer_certificate(self) -> None:
        """Read the certificate of ``listen`` again. Raises ConfigError, and then keeps the present one."""
        self.peers.renew(read_certificate(self._carrier.tls_certificate, self._carrier.tls_key))

    def reload_api_certificate(self) -> None:
        """Read the certificate of the API and the intake again. Raises LedgerError."""
        self.api.reload(*self._carrier.api_tls_files)
        self.publish_api_certificate()
