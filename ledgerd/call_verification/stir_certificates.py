"""Checks the certificates with which networks sign calls (STIR), and the revocation lists for them.

Source: RFC 8226, and RFC 5280, 5 and 6.3. In the United States one list has the certificates of all authorities
(ATIS-1000080), so each entry names its issuer.
"""

from collections import deque
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.x509.oid import AuthorityInformationAccessOID, ExtensionOID

from ledgerd.call_verification.passports import HALF_BYTES, Passport
from ledgerd.call_verification.x509_documents import FAULTS, is_signed_by

Revoked = frozenset[tuple[x509.Name, int]]
"""Revoked certificates, each as its issuer and serial number."""

CHAIN_MAX: Final = 8
"""Only the first certificates of a chain are used, because a stranger chooses it. Real chains have two or three."""
_TN_AUTH_LIST: Final = x509.ObjectIdentifier("1.3.6.1.5.5.7.1.26")
_SERVICE_PROVIDER: Final = 0xA0
"""Tag of a service provider's code in the certificate's extension TNAuthorizationList (RFC 8226, 9)."""
_CODE_AT: Final = 6
"""Position of the code in that extension: before it are three tags with their lengths, the last of them the code's."""
_MAY_BE_CRITICAL: Final = frozenset(
    {
        ExtensionOID.BASIC_CONSTRAINTS,
        ExtensionOID.KEY_USAGE,
        ExtensionOID.EXTENDED_KEY_USAGE,
        ExtensionOID.SUBJECT_ALTERNATIVE_NAME,
        ExtensionOID.CRL_DISTRIBUTION_POINTS,
        ExtensionOID.CERTIFICATE_POLICIES,
        _TN_AUTH_LIST,
    }
)
"""Extensions that may be marked as critical. Any policy is accepted, as by OpenSSL. The STI-PA and some authorities
mark their policies as critical, which is why the path validation of ``cryptography`` cannot be used."""


class UntrustedCertificate(ValueError):
    """A certificate has no valid path to a trusted authority; the message says why."""


def carrier_code(certificate: x509.Certificate) -> str:
    """Return the service provider code in a certificate; empty if the certificate is not that of a service provider."""
    try:
        allowed = certificate.extensions.get_extension_for_oid(_TN_AUTH_LIST).value.public_bytes()
    except FAULTS:
        return ""
    if len(allowed) <= _CODE_AT or allowed[2] != _SERVICE_PROVIDER:
        return ""
    return allowed[_CODE_AT : _CODE_AT + allowed[_CODE_AT - 1]].decode("ascii", "replace")


def find_signer_problem(path: Sequence[x509.Certificate]) -> str:
    """Return why the first certificate of a valid path may not sign calls; empty if it may."""
    code = carrier_code(path[0])
    if not code:
        return "the certificate has no valid service provider code (TNAuthorizationList)"
    for usage in (extension.value for extension in path[0].extensions):
        if isinstance(usage, x509.KeyUsage) and not usage.digital_signature:
            return "the certificate's key usage does not include digital signatures"
    # A carrier's own authority, which issues certificates to its customers, must not sign as another carrier.
    for limit in filter(None, map(carrier_code, path[1:])):
        if limit != code:
            return f"the issuing authority is limited to the service provider code {limit}"
    return ""


def is_signed_with(passport: Passport, certificate: x509.Certificate) -> bool:
    """Return whether a PASSporT, the signed statement about a call, was signed with the key of this certificate."""
    try:
        key = certificate.public_key()
    except FAULTS:
        return False
    if not isinstance(key, ec.EllipticCurvePublicKey) or not carrier_code(certificate):
        return False
    signature = passport.signature
    halves = (int.from_bytes(signature[at : at + HALF_BYTES]) for at in (0, HALF_BYTES))
    try:
        key.verify(encode_dss_signature(*halves), passport.signed_bytes, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        return False
    return True


class TrustedAuthorities:
    """The authorities that are trusted to issue certificates."""

    def __init__(self, certificates: Sequence[x509.Certificate]) -> None:
        self._certificates = certificates

    def find_certificate_path(
        self, certificates: Sequence[x509.Certificate], now_s: float
    ) -> Sequence[x509.Certificate]:
        """Return the path from the first certificate to one of the authorities (RFC 5280, 6.1).

        certificates: the one to check, followed by intermediate certificates. Raises UntrustedCertificate.
        """
        now = datetime.fromtimestamp(now_s, UTC)
        problem = _find_problem(certificates[0], now)
        if problem:
            raise UntrustedCertificate(problem)
        unused = [*self._certificates, *certificates[1:CHAIN_MAX]]
        paths = deque([[certificates[0]]])
        # Breadth first: each issuer is tried once, on the shortest path, where its length limit is easiest to meet.
        while paths:
            path = paths.popleft()
            if path[-1] in self._certificates:
                return path
            issuers = [issuer for issuer in unused if is_signed_by(path[-1], issuer)]
            for issuer in issuers:
                unused.remove(issuer)
                if why := _find_problem(issuer, now) or _find_issuer_problem(issuer, path):
                    problem = why
                else:
                    paths.append([*path, issuer])
        raise UntrustedCertificate(problem or "the certificate was not issued by an authority in stir_roots")

    def check_revocation_list(
        self,
        revocations: x509.CertificateRevocationList,
        path: Sequence[x509.Certificate],
        signer_chain: Sequence[x509.Certificate],
        now_s: float,
    ) -> None:
        """Check that a revocation list was signed by an authority, or by a signer that an authority has appointed.

        Args:
            revocations: the list.
            path: the path (``find_certificate_path``) of a certificate that refers to the list.
            signer_chain: the certificate that the list names as its signer's, and its intermediates; may be empty.
            now_s: the current time.

        Raises:
            UntrustedCertificate: the list must not be used.
        """
        if any(is_signed_by(revocations, authority) for authority in (*path[1:], *self._certificates)):
            return
        if not (signer_chain and _may_sign_revocations(signer_chain[0]) and is_signed_by(revocations, signer_chain[0])):
            raise UntrustedCertificate("the revocation list is not signed by an authority in stir_roots")
        try:
            self.find_certificate_path(signer_chain, now_s)
        except UntrustedCertificate as error:
            raise UntrustedCertificate(f"the signer of the revocation list is not trusted: {error}") from None


def _find_problem(certificate: x509.Certificate, now: datetime) -> str:
    """Return why a certificate cannot be part of any path; empty if it can."""
    try:
        name = certificate.subject.rfc4514_string()
        unknown = [each.oid for each in certificate.extensions if each.critical and each.oid not in _MAY_BE_CRITICAL]
        if now < certificate.not_valid_before_utc:
            return f"{name} is not valid before {certificate.not_valid_before_utc:%Y-%m-%d %H:%M} UTC"
        if now > certificate.not_valid_after_utc:
            return f"{name} expired on {certificate.not_valid_after_utc:%Y-%m-%d}"
    except FAULTS as error:
        return f"invalid certificate: {error}"
    return f"{name} has the unsupported critical extension {unknown[0].dotted_string}" if unknown else ""


def _find_issuer_problem(issuer: x509.Certificate, path: Sequence[x509.Certificate]) -> str:
    """Return why ``issuer`` may not issue the last certificate of ``path``; empty if it may."""
    name = issuer.subject.rfc4514_string()
    values = {each.oid: each.value for each in issuer.extensions}
    constraints = values.get(ExtensionOID.BASIC_CONSTRAINTS)
    usage = values.get(ExtensionOID.KEY_USAGE)
    if not (isinstance(constraints, x509.BasicConstraints) and constraints.ca):
        return f"{name} is not a certificate authority"
    if isinstance(usage, x509.KeyUsage) and not usage.key_cert_sign:
        return f"{name} is not allowed to sign certificates"
    if ExtensionOID.NAME_CONSTRAINTS in values:
        return f"{name} has name constraints, which are not supported"
    intermediates = sum(each.subject != each.issuer for each in path[1:])
    if constraints.path_length is not None and intermediates > constraints.path_length:
        return f"{name} does not allow this many intermediate authorities"
    return ""


def _may_sign_revocations(certificate: x509.Certificate) -> bool:
    try:
        return certificate.extensions.get_extension_for_class(x509.KeyUsage).value.crl_sign
    except FAULTS:
        return False


def revocation_list_urls(certificate: x509.Certificate) -> list[str]:
    """Return the URLs of the revocation lists that a certificate names."""
    try:
        points = certificate.extensions.get_extension_for_class(x509.CRLDistributionPoints).value
    except FAULTS:
        return []
    names = [name for point in points for name in point.full_name or ()]
    return [name.value for name in names if isinstance(name, x509.UniformResourceIdentifier)]


def signer_certificate_url(revocations: x509.CertificateRevocationList) -> str:
    """Return the URL of the certificate that signed a revocation list; empty if the list names none."""
    try:
        access = revocations.extensions.get_extension_for_class(x509.AuthorityInformationAccess).value
    except FAULTS:
        return ""
    names = [one.access_location for one in access if one.access_method == AuthorityInformationAccessOID.CA_ISSUERS]
    return next((name.value for name in names if isinstance(name, x509.UniformResourceIdentifier)), "")


def revoked_certificates(revocations: x509.CertificateRevocationList) -> Revoked:
    """Return issuer and serial number of each certificate in a revocation list. Raises ``FAULTS``."""
    issuer = revocations.issuer
    found = set()
    for entry in revocations:
        try:
            names = entry.extensions.get_extension_for_class(x509.CertificateIssuer).value
            issuer = next(iter(names.get_values_for_type(x509.DirectoryName)), issuer)
        except x509.ExtensionNotFound:
            # It has the issuer of the entry before.
            pass
        found.add((issuer, entry.serial_number))
    return frozenset(found)
