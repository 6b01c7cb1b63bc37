"""Warns before a TLS certificate expires.

Source: docs/operate/network.md, "Renew a certificate".
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography import x509

from ledger.errors import LedgerError
from ledgerd.base.runtime.keyfile import read_small_file
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.client.connection_errors import fetch_certificate
from ledgerd.doctor.findings import DoctorFinding, bad, good, warn

WARN_BEFORE: Final = timedelta(days=14)
WARN_LIFETIME_DIVISOR: Final = 4
"""A short-lived certificate is due only in the last quarter of its lifetime, as in LedgerCertificateExpires."""
RENEW: Final = "Renew it, and send SIGHUP to the program. See docs/operate/network.md, Renew a certificate"


def check_expiry(about: str, certificate: x509.Certificate, *, is_verified: bool = True) -> DoctorFinding:
    """Return the finding about a certificate's end. is_verified: whether its clients refuse it after that."""
    end = certificate.not_valid_after_utc
    remaining = end - datetime.now(UTC)
    date = f"{end:%Y-%m-%d %H:%M} UTC"
    if remaining < timedelta(0):
        return (bad if is_verified else warn)("certificate", about, f"the certificate expired on {date}", RENEW)
    if remaining < min(WARN_BEFORE, (end - certificate.not_valid_before_utc) / WARN_LIFETIME_DIVISOR):
        return warn("certificate", about, f"the certificate expires on {date}", RENEW)
    return good("certificate", about, f"the certificate is valid until {date}")


def examine_certificates_at(urls: Iterable[str]) -> Iterator[DoctorFinding]:
    """Yield a finding for each HTTPS address that presents a certificate."""
    for url in urls:
        if url.startswith("https://") and (certificate := fetch_certificate(url)) is not None:
            yield check_expiry(url, certificate)


def examine_certificates(carrier: Carrier) -> Iterator[DoctorFinding]:
    """Yield the findings about the certificates of a carrier's service."""
    yield from examine_certificates_at([carrier.api_url])
    # A damaged file has a finding of its own.
    with suppress(LedgerError, ValueError):
        certificate = x509.load_pem_x509_certificate(read_small_file(carrier.tls_certificate, "certificate"))
        finding = check_expiry(str(carrier.tls_certificate), certificate, is_verified=False)
        if finding.todo:
            yield finding
