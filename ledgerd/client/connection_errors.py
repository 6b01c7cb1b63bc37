"""Explains why a node does not answer, and describes certificates that are not trusted."""

import errno
import os
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from ledgerd.client.errors import NoAnswer, WrongArgument
from ledgerd.client.tls import incomplete_certificate_hint, make_tls_context

RUNNING_HINT: Final = "Check that the node is running and that this is its API address"

NOT_TRUSTED: Final = "the server's certificate is not trusted"

_CLOSED: Final = "the connection was closed"

BROKEN_CONNECTION_ERRORS: Final = {
    _CLOSED: {"RemoteDisconnected", "ServerDisconnectedError", "ClientOSError"},
    "the response was incomplete": {"IncompleteRead", "ClientPayloadError"},
    "the server does not speak HTTP": {"BadStatusLine", "BadHttpMessage", "ClientResponseError"},
}
"""Explanations why a connection broke, each with the names of the exceptions of http.client and aiohttp for it."""


def no_answer_error(error: BaseException, url: str, timeout_s: float) -> NoAnswer:
    """Return a NoAnswer that explains why a request got no answer; ``error``: the exception of the HTTP library."""
    causes = list(_causes(error))
    for cause in causes:
        # aiohttp wraps this error in one of the same type that lacks the reason.
        if isinstance(cause, ssl.SSLCertVerificationError) and hasattr(cause, "verify_message"):
            return _untrusted_certificate_error(cause, url)
    if any(isinstance(cause, ssl.SSLError) for cause in causes):
        what = "no response from the node: the server does not speak TLS"
        return NoAnswer(what, where=url, hint="Use http:// for a node without a certificate")
    if any(isinstance(cause, TimeoutError) and not cause.errno for cause in causes):
        what = f"no response from the node: timed out after {timeout_s:g} s"
        return NoAnswer(what, where=url, hint="Check the node's load and the network, or increase timeout_s")
    reason = _describe_causes(causes)
    may_need_tls = url.startswith("http://") and reason in {_CLOSED, os.strerror(errno.ECONNRESET)}
    hint = f"{RUNNING_HINT}. If it has a certificate, use https://" if may_need_tls else RUNNING_HINT
    return NoAnswer(f"no response from the node: {reason}", where=url, hint=hint)


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an error and its causes."""
    cause: BaseException | None = error
    while cause is not None:
        yield cause
        wrapped = getattr(cause, "certificate_error", None) or getattr(cause, "os_error", None)
        cause = wrapped or cause.__cause__ or cause.__context__


def _describe_causes(causes: list[BaseException]) -> str:
    for cause in causes:
        # The numbers of these errors are not those of the system, but they include a message.
        if isinstance(cause, socket.gaierror):
            return str(cause.args[-1])
        if isinstance(cause, OSError) and cause.errno and cause.errno > 0:
            return os.strerror(cause.errno)
    names = {kind.__name__ for cause in causes for kind in type(cause).__mro__}
    for words, kinds in BROKEN_CONNECTION_ERRORS.items():
        if names & kinds:
            return words
    first = causes[0]
    return str(first.args[-1]) if first.args and str(first.args[-1]) else type(first).__name__


def _untrusted_certificate_error(error: ssl.SSLCertVerificationError, url: str) -> NoAnswer:
    reason = str(error.verify_message)
    hint = incomplete_certificate_hint(reason, "Client(url, ca_file=...)")
    hint = hint or "Pass a PEM file of trusted certificate authorities with Client(url, ca_file=...)"
    if "expired" in reason or "not yet valid" in reason:
        hint = "Check this machine's clock, and ask the node's operator to renew the certificate"
    elif "mismatch" in reason or "not valid for" in reason:
        hint = "Use a host name that the certificate was issued for"
    return NoAnswer(f"{NOT_TRUSTED}: {reason}", where=url, hint=hint)


def tls_context(ca_file: str | os.PathLike[str] | None) -> ssl.SSLContext:
    """Return the TLS context with the system's authorities, or those in a file. Raises WrongArgument."""
    if not ca_file:
        return make_tls_context()
    path = Path(ca_file)
    try:
        return make_tls_context(path)
    except ssl.SSLError:
        raise WrongArgument(
            "the file contains no certificate", where=f"ca_file {path}", expected="CA certificates in PEM format"
        ) from None
    except OSError as error:
        raise WrongArgument(f"cannot read the file: {error.strerror}", where=f"ca_file {path}") from None


if TYPE_CHECKING:
    # Imported late at run time, because it is only needed for certificates that are not trusted.
    from cryptography import x509

TIMEOUT_S: Final = 5.0


def add_certificate(error: NoAnswer) -> NoAnswer:
    """If a node's certificate is not trusted, add a description of the certificate to the error; return the error."""
    if error.what.startswith(NOT_TRUSTED) and not error.actual:
        error.actual = describe_certificate_at(error.where)
    return error


def describe_certificate_at(url: str) -> str:
    """Connect to a server, and return a description of its certificate; empty if it sends none."""
    certificate = fetch_certificate(url)
    return "" if certificate is None else describe_certificate(certificate)


def fetch_certificate(url: str) -> x509.Certificate | None:
    """Connect to a server, and return its certificate without verifying it; None if it sends none."""
    from cryptography import x509

    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    parts = urlsplit(url)
    try:
        with (
            socket.create_connection((parts.hostname or "", parts.port or 443), timeout=TIMEOUT_S) as plain,
            context.wrap_socket(plain, server_hostname=parts.hostname) as wrapped,
        ):
            return x509.load_der_x509_certificate(wrapped.getpeercert(binary_form=True) or b"")
    except OSError, ValueError:
        return None


def describe_certificate(certificate: x509.Certificate) -> str:
    """Return subject, issuer and validity of a certificate as text."""
    names = names_of(certificate)
    subject = certificate.subject.rfc4514_string() or "no name"
    whose = f"{subject} for {', '.join(names)}" if names else subject
    is_own = certificate.subject == certificate.issuer
    issuer = "itself" if is_own else certificate.issuer.rfc4514_string() or "no name"
    begin = certificate.not_valid_before_utc
    end = certificate.not_valid_after_utc
    return f"{whose}, signed by {issuer}, valid {begin:%Y-%m-%d} to {end:%Y-%m-%d}"


def names_of(certificate: x509.Certificate) -> list[str]:
    """Return the host names and IP addresses that a certificate is for."""
    from cryptography import x509

    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound, ValueError:
        return []
    return [*names.get_values_for_type(x509.DNSName), *map(str, names.get_values_for_type(x509.IPAddress))]
