"""Verifies STIR signatures of calls from carriers that are no members, and reads the key that signs own calls.

Source: docs/connect/stir.md, "Calls from other networks".
"""

import asyncio
import time
from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit
from uuid import uuid4

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from ledger.errors import ConfigError
from ledgerd.base.runtime.keyfile import read_private_file, read_small_file
from ledgerd.base.runtime.logs import get_log
from ledgerd.call_verification.passports import IdentitySigner, Passport
from ledgerd.call_verification.service.web_documents import DocumentCache, WebFetcher
from ledgerd.call_verification.stir_certificates import (
    Revoked,
    TrustedAuthorities,
    UntrustedCertificate,
    find_signer_problem,
    is_signed_with,
    revocation_list_urls,
    revoked_certificates,
    signer_certificate_url,
)
from ledgerd.call_verification.x509_documents import (
    FAULTS,
    load_certificate,
    load_certificates,
    load_revocation_list,
    split_certificates,
)

CHAIN_BYTES_MAX: Final = 64 * 1024
LIST_BYTES_MAX: Final = 4 * 1024 * 1024
"""Largest size of a revocation list."""
LOGGED_CHARACTERS_MAX: Final = 300

Chain = Sequence[x509.Certificate]


def read_signer(key: Path, certificate_url: str) -> IdentitySigner:
    """Return a signer for this carrier's calls. key: the file with its private key. Raises ConfigError."""
    if urlsplit(certificate_url).scheme != "https":
        raise ConfigError("invalid certificate URL", where="stir_certificate", expected="https://...")
    try:
        found = load_pem_private_key(read_private_file(key, "call signing key"), None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        found = None
    if not isinstance(found, ec.EllipticCurvePrivateKey) or found.curve.name != "secp256r1":
        raise ConfigError("invalid call signing key", where=str(key), expected="a P-256 key in PEM format")
    return IdentitySigner(found, certificate_url, str(uuid4()))


def read_authorities(roots: Path) -> dict[bytes, x509.Certificate]:
    """Return the certificates in ``roots`` by their DER encoding; log and skip unreadable ones. Raises ConfigError."""
    data = read_small_file(roots, "STIR root certificates file", bytes_max=CHAIN_BYTES_MAX * 16)
    authorities = {}
    for number, der in enumerate(split_certificates(data), 1):
        try:
            authorities[der] = load_certificate(der)
        except FAULTS as error:
            get_log("calls").warning(
                "STIR authority skipped",
                file=str(roots),
                number=number,
                sha256=sha256(der).hexdigest(),
                reason=str(error),
            )
    if not authorities:
        raise ConfigError("the file contains no valid certificate", where=str(roots), expected="PEM")
    return authorities


class IdentityVerifier:
    """Verifies the signatures of calls (PASSporTs) with the certificates of trusted authorities.

    Attributes:
        roots: the DER encodings of the authorities' certificates.
    """

    def __init__(self, roots: Path, web: WebFetcher | None = None) -> None:
        """roots: PEM file of the trusted authorities. Raises ConfigError."""
        authorities = read_authorities(roots)
        self.roots = list(authorities)
        self._authorities = TrustedAuthorities(list(authorities.values()))
        self._web = web or WebFetcher()
        self._certificates: DocumentCache[Chain] = DocumentCache(_log_rejected_certificate)
        self._revocations: DocumentCache[Revoked] = DocumentCache(_log_missing_list)

    async def close(self) -> None:
        """Close all connections."""
        self._certificates.close()
        self._revocations.close()
        await self._web.close()

    async def are_genuine(self, passports: Sequence[Passport]) -> bool:
        """Return whether carriers with a trusted certificate have signed all these PASSporTs."""
        now_s = time.time()
        return all(await asyncio.gather(*(self._is_genuine(one, now_s) for one in passports)))

    async def _is_genuine(self, passport: Passport, now_s: float) -> bool:
        certificates = await self._certificates.get(passport.certificate_url, self._fetch_certificates)
        if certificates is None:
            return False
        try:
            path = self._authorities.find_certificate_path(certificates, now_s)
            problem = find_signer_problem(path)
        except UntrustedCertificate as error:
            path = ()
            problem = str(error)
        if not problem and not is_signed_with(passport, path[0]):
            return False
        if problem or await self.is_revoked(path):
            _log_rejected_certificate(passport.certificate_url, UntrustedCertificate(problem or "revoked"))
            return False
        return True

    async def is_revoked(self, path: Chain) -> bool:
        """Return whether any certificate in ``path`` is revoked, according to the revocation list to which it refers.

        If that list cannot be fetched, the certificate counts as valid.
        """
        for certificate in path:
            for url in revocation_list_urls(certificate):
                revoked = await self._revocations.get(url, lambda address: self._fetch_revocations(address, path))
                if revoked is not None and (certificate.issuer, certificate.serial_number) in revoked:
                    return True
        return False

    async def _fetch_certificates(self, url: str) -> Chain:
        """Return a signer's certificate, followed by intermediate certificates."""
        return load_certificates(await self._web.fetch(url, CHAIN_BYTES_MAX))

    async def _fetch_revocations(self, url: str, path: Chain) -> Revoked:
        """Return the certificates in a revocation list. HTTP is enough for it, because its signature is checked."""
        revocations = load_revocation_list(await self._web.fetch(url, LIST_BYTES_MAX, ("https", "http")))
        try:
            self._authorities.check_revocation_list(revocations, path, [], time.time())
        except UntrustedCertificate:
            address = signer_certificate_url(revocations)
            if not address:
                raise
            signer = load_certificates(await self._web.fetch(address, CHAIN_BYTES_MAX, ("https", "http")))
            self._authorities.check_revocation_list(revocations, path, signer, time.time())
        return await asyncio.to_thread(revoked_certificates, revocations)


def _log_rejected_certificate(url: str, error: Exception) -> None:
    # The sender of a call chooses both texts, so they are not the fields by which the log tells repetitions apart.
    detail = (str(error) or "timed out")[:LOGGED_CHARACTERS_MAX]
    reason = "not trusted" if isinstance(error, UntrustedCertificate) else "not available"
    get_log("calls").warning("STIR certificate rejected", reason=reason, host=_host_of(url), detail=detail)


def _host_of(url: str) -> str:
    """Return the host in a URL. The path is not logged, because it may contain a telephone number."""
    return url.partition("//")[2].partition("/")[0][:LOGGED_CHARACTERS_MAX]


def _log_missing_list(url: str, error: Exception) -> None:
    reason = str(error) or "timed out"
    get_log("calls").warning("revocation list not available, certificates accepted", address=url, reason=reason)
