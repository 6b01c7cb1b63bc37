"""Sends a guest's request to the inviter over TLS, after checking the inviter's key against the pin in the code."""

import hmac
import http.client
import ssl
from contextlib import closing
from typing import Final
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm

from ledger.codec import decode, encode
from ledger.errors import EncodingError, PeerError
from ledgerd.carrier.installation.invitations.code import Code, pin_of
from ledgerd.carrier.installation.invitations.messages import CONTENT_TYPE, PATH, REPLY_BYTES_MAX, Reply, Request

TIMEOUT_S: Final = 10.0


class InviterUnreachable(PeerError):
    """The inviter did not answer; the same request may be sent again."""


def ask_inviter(code: Code, request: Request) -> Reply:
    """Return the inviter's reply. Raises InviterUnreachable, or PeerError if another attempt would not help."""
    connection = connection_to(code.endpoint, TIMEOUT_S)
    try:
        with closing(connection):
            connection.connect()
            _check_pin(code, pin_of_server(connection))
            connection.request("POST", PATH, encode(request), {"Content-Type": CONTENT_TYPE})
            response = connection.getresponse()
            body = response.read(REPLY_BYTES_MAX)
            if response.length and len(body) < REPLY_BYTES_MAX:
                raise http.client.IncompleteRead(body)
    except (OSError, UnicodeError, http.client.HTTPException) as error:
        hint = (
            "Check that the inviter is running ledgerd serve and that this port is open, then run the same "
            "command again"
        )
        raise InviterUnreachable("cannot reach the inviter", where=code.endpoint, actual=error, hint=hint) from None
    if response.status != http.HTTPStatus.OK:
        hint = "Ask the inviter to check its service log for the reason"
        raise PeerError("the inviter refused the request", where=code.endpoint, actual=response.status, hint=hint)
    try:
        return decode(body, Reply)
    except EncodingError as error:
        hint = "Check that you and the inviter run the same release"
        raise PeerError("invalid reply from the inviter", where=code.endpoint, actual=error, hint=hint) from None


class _UnverifiedConnection(http.client.HTTPSConnection):
    """A connection that accepts any certificate, because a pin takes the place of an authority."""

    def __init__(self, host: str, port: int | None, timeout_s: float, server_name: str) -> None:
        self._unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._unverified.check_hostname = False
        self._unverified.verify_mode = ssl.CERT_NONE
        self._server_name = server_name or host
        super().__init__(host, port, timeout=timeout_s, context=self._unverified)

    def connect(self) -> None:
        http.client.HTTPConnection.connect(self)
        self.sock = self._unverified.wrap_socket(self.sock, server_hostname=self._server_name)


def connection_to(endpoint: str, timeout_s: float, *, server_name: str = "") -> http.client.HTTPSConnection:
    """Return a connection that accepts any certificate. Check ``pin_of_server`` before sending anything.

    server_name: the name to ask for in the TLS handshake; by default that of the host.
    """
    parts = urlsplit(endpoint)
    return _UnverifiedConnection(parts.hostname or "", parts.port, timeout_s, server_name)


def pin_of_server(connection: http.client.HTTPSConnection) -> bytes:
    """Return the pin of an open connection's certificate; empty if that is invalid."""
    try:
        return pin_of(x509.load_der_x509_certificate(connection.sock.getpeercert(binary_form=True) or b""))
    except ValueError, UnsupportedAlgorithm, x509.InvalidVersion:
        return b""


def _check_pin(code: Code, pin: bytes) -> None:
    if not hmac.compare_digest(pin, code.pin):
        raise PeerError(
            "the server's TLS key does not match the invitation code, so nothing was sent",
            where=code.endpoint,
            hint="Another service may be at that address, or a proxy may be intercepting TLS. "
            "If the inviter has replaced its key, ask for a new code",
        )
