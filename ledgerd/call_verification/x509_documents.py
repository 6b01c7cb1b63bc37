"""Loads X.509 certificates and revocation lists as real STIR authorities issue them, and checks their signatures.

Some authorities write a NULL parameter after an ECDSA signature algorithm. RFC 5758, 3.2 forbids that, and
``cryptography`` refuses to load such a document, but OpenSSL accepts it and the US root list contains one. The
parameter means nothing, so it is removed for loading, and put back to check the signature.
"""

import base64
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from asn1crypto import core, parser
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa

FAULTS: Final = (
    ValueError,
    TypeError,  # for a name with a bit string in it
    UnsupportedAlgorithm,
    x509.DuplicateExtension,
    x509.ExtensionNotFound,
    x509.InvalidVersion,
    x509.UnsupportedGeneralNameType,
)
"""Errors of the ``cryptography`` library for certificates and lists that are damaged, unusual or incomplete."""
RSA_BITS_MIN: Final = 2048
MEMBERS_MAX: Final = 16
"""Limit on the fields of a certificate or revocation list, which have at most ten."""

_HASHES: Final = (hashes.SHA256, hashes.SHA384, hashes.SHA512)
_CURVES: Final = (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)
_PEM_CERTIFICATE: Final = re.compile(rb"-----BEGIN (?:X509 )?CERTIFICATE-----([^-]*)")
_PEM_REVOCATION_LIST: Final = re.compile(rb"-----BEGIN X509 CRL-----([^-]*)")
_SEQUENCE: Final = 0x30
_NULL: Final = b"\x05\x00"
_ECDSA_WITH_SHA2: Final = bytes.fromhex("06082a8648ce3d0403")
"""The DER encoding of the object identifiers 1.2.840.10045.4.3.N, without N."""


def split_certificates(data: bytes) -> list[bytes]:
    """Return the DER encoding of each certificate in a PEM or DER file; empty bytes for one with invalid base64."""
    blocks = _PEM_CERTIFICATE.findall(data)
    if not blocks and data[:1] == bytes([_SEQUENCE]):
        return [data]
    return [_decode_base64(block) for block in blocks]


def load_certificate(der: bytes) -> x509.Certificate:
    """Load one certificate. Raises ``FAULTS``."""
    return x509.load_der_x509_certificate(_without_null_parameters(der))


def load_certificates(data: bytes) -> list[x509.Certificate]:
    """Load all certificates in a PEM or DER file, at least one. Raises ``FAULTS``."""
    certificates = [load_certificate(der) for der in split_certificates(data)]
    if not certificates:
        raise ValueError("no certificate found")
    return certificates


def load_revocation_list(data: bytes) -> x509.CertificateRevocationList:
    """Load a revocation list in PEM or DER. Raises ``FAULTS``."""
    pem = _PEM_REVOCATION_LIST.search(data)
    return x509.load_der_x509_crl(_without_null_parameters(_decode_base64(pem[1]) if pem else data))


def is_signed_by(document: x509.Certificate | x509.CertificateRevocationList, issuer: x509.Certificate) -> bool:
    """Return whether a document names ``issuer`` and has its signature: ECDSA or RSA, with SHA-2."""
    with suppress(*FAULTS):
        if document.issuer == issuer.subject:
            signed = (
                document.tbs_certificate_bytes
                if isinstance(document, x509.Certificate)
                else document.tbs_certlist_bytes
            )
            return _verifies(document, signed, issuer) or _verifies(document, _replace_parameter(signed, _NULL), issuer)
    return False


def _verifies(
    document: x509.Certificate | x509.CertificateRevocationList, signed: bytes, issuer: x509.Certificate
) -> bool:
    key = issuer.public_key()
    digest = document.signature_hash_algorithm
    scheme = document.signature_algorithm_parameters
    if not isinstance(digest, _HASHES):
        return False
    with suppress(InvalidSignature):
        if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(scheme, ec.ECDSA):
            key.verify(document.signature, signed, scheme)
            return isinstance(key.curve, _CURVES)
        if isinstance(key, rsa.RSAPublicKey) and isinstance(scheme, padding.PKCS1v15 | padding.PSS):
            key.verify(document.signature, signed, scheme, digest)
            return key.key_size >= RSA_BITS_MIN
    return False


def _decode_base64(text: bytes) -> bytes:
    try:
        return base64.b64decode(text)
    except ValueError:
        return b""


def _without_null_parameters(der: bytes) -> bytes:
    """Remove the parameter from both signature algorithms of a document, if it is ECDSA. Raises ValueError."""
    try:
        signed, algorithm, signature = _sequence_members(der)
    except ValueError:
        raise ValueError("invalid or truncated DER encoding") from None
    return _sequence(_replace_parameter(signed, b""), _ecdsa_algorithm(algorithm, b""), signature)


def _replace_parameter(signed: bytes, parameter: bytes) -> bytes:
    """Set the parameter of the ECDSA algorithm in the signed part of a certificate or revocation list."""
    return _sequence(*(_ecdsa_algorithm(member, parameter) for member in _sequence_members(signed)))


def _ecdsa_algorithm(element: bytes, parameter: bytes) -> bytes:
    """Return an ECDSA AlgorithmIdentifier with ``parameter``; any other element unchanged."""
    identifier = element[2 : 3 + len(_ECDSA_WITH_SHA2)]
    is_ecdsa = identifier[:-1] == _ECDSA_WITH_SHA2 and element in {_sequence(identifier), _sequence(identifier, _NULL)}
    return _sequence(identifier, parameter) if is_ecdsa else element


def _sequence(*members: bytes) -> bytes:
    return bytes(core.Sequence(contents=b"".join(members)).dump())


def _sequence_members(der: bytes) -> Iterator[bytes]:
    """Yield the elements of a DER sequence, each with its tag and length. Raises ValueError."""
    rest: bytes = core.Sequence.load(der, strict=True).contents
    for _ in range(MEMBERS_MAX):
        if not rest:
            return
        size = parser.peek(rest)
        yield rest[:size]
        rest = rest[size:]
    raise ValueError("invalid DER encoding")
