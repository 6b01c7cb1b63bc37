"""Keeps the TLS key that the standby and the workers have pinned, so that ``tls.key`` can be renewed at any time.

While a carrier has a standby or workers, ``link.key`` has the key and certificate that were current when the first of
them was invited. A machine that meets an unknown key connects again and asks for ``SERVER_NAME``, under which the
service presents that copy. Nothing weaker than the pinned private key is accepted as proof: the hashes in
``standby.json`` and ``workers.json`` are in every backup, unencrypted.

Source: docs/operate/network.md, "Renew a certificate".
"""

import http.client
import ssl
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from ledger.errors import ConfigError, LedgerError, StoreDamaged
from ledger.storage.durable_files import is_present, locked, read_json_file, store_file
from ledgerd.backup.installation import STANDBY_LINK_FILE
from ledgerd.base.http.certificates import ServerCertificate, read_certificate
from ledgerd.base.http.server_tls import context_with
from ledgerd.base.runtime.keyfile import ReloadableFile, read_small_file, stored_keys
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.invitations.connection import connection_to, pin_of_server

SERVER_NAME: Final = "link.ledgerd.invalid"


def _has_links(carrier: Carrier) -> bool:
    try:
        workers = read_json_file(carrier.workers, dict[str, object], StoreDamaged("the file is damaged"))
    except LedgerError:
        # The file may be restored, and its workers then need the key.
        return True
    return bool(workers) or is_present(carrier.path / STANDBY_LINK_FILE)


def _copy_tls_key(carrier: Carrier) -> None:
    # A key that does not match its certificate must not be kept for good.
    read_certificate(carrier.tls_certificate, carrier.tls_key)
    # One file, so that a crash cannot separate them. An encrypted key stays encrypted.
    parts = [
        read_small_file(carrier.tls_key, "certificate's key"),
        read_small_file(carrier.tls_certificate, "certificate"),
    ]
    store_file(carrier.link_key, stored_keys(carrier.link_key, b"\n".join(parts)))


def certificate_to_pin(carrier: Carrier) -> ServerCertificate:
    """Return the certificate for a new standby or worker; the first gets the current one. Raises LedgerError."""
    with locked(carrier.path):
        if not _has_links(carrier) or not is_present(carrier.link_key):
            _copy_tls_key(carrier)
    return read_certificate(carrier.link_key, carrier.link_key)


class LinkKey:
    """The service's side: presents the pinned key to machines that ask for it."""

    def __init__(self, carrier: Carrier) -> None:
        """Copy the key for machines that were invited without one, or delete it if none is left."""
        self._path = carrier.link_key
        self._file: ReloadableFile[ssl.SSLContext] | None = None
        # The service must also start on a full disk. Its machines need the copy only after a renewal.
        with suppress(LedgerError, OSError), locked(carrier.path):
            if not _has_links(carrier):
                self._path.unlink(missing_ok=True)
            elif not is_present(self._path):
                _copy_tls_key(carrier)

    def context_for_name(self, name: str) -> ssl.SSLContext | None:
        """Return the context with the pinned key if a client asks for it; commands may have replaced its file."""
        if name != SERVER_NAME:
            return None
        try:
            if self._file is None:
                self._file = ReloadableFile(self._path, lambda path: context_with(read_certificate(path, path)))
            self._file.refresh()
        except ConfigError:
            # The doctor reports a damaged file.
            self._file = None
            return None
        return self._file.value


def connect_pinned(endpoint: str, pins: Collection[bytes], timeout_s: float) -> http.client.HTTPSConnection | None:
    """Return an open connection to a server with one of the pinned keys; None if it has none. Raises OSError."""
    # The host's own name comes first, because a TCP proxy may choose the server by it.
    for server_name in ("", SERVER_NAME):
        connection = connection_to(endpoint, timeout_s, server_name=server_name)
        try:
            connection.connect()
        except BaseException:
            connection.close()
            raise
        if pin_of_server(connection) in pins:
            return connection
        connection.close()
    return None
