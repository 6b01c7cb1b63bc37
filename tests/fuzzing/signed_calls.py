"""Fuzz targets for STIR: signatures, certificates and revocation lists."""

import json
from base64 import b64decode
from contextlib import suppress
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from ledgerd.call_verification.passports import find_proof, parse_passports
from ledgerd.call_verification.stir_certificates import (
    TrustedAuthorities,
    UntrustedCertificate,
    carrier_code,
    is_signed_with,
    revocation_list_urls,
    revoked_certificates,
    signer_certificate_url,
)
from ledgerd.call_verification.x509_documents import FAULTS, load_certificate, load_revocation_list
from tests.fuzzing.target import Target
from tests.ledgerd.call_verification.kit import CALLEE, CALLER, CLAIMS, HEAD, encoded

MADE: Final = json.loads((Path(__file__).parents[1] / "ledgerd" / "fixtures" / "stir_identity.json").read_text())
NOW_S: Final = MADE["now_s"]
ROOT, SIGNER = (x509.load_pem_x509_certificate(MADE[name].encode()) for name in ("root", "signer"))
OTHER: Final = "33142685300"
REVOCATIONS: Final = b64decode(
    "MIIBlzCCATwCAQEwCgYIKoZIzj0EAwIwGzEMMAoGA1UECgwDTGFiMQswCQYDVQQDDAJQQRcNMjYxMjI0MDIzNjI3WhcNMjYxMjI1"
    "MDIzNjI3WjCBpDAlAhRph/v0HsK0QNjsTsmWOYuGgmhgBBcNMjYxMjI0MDIzNjI3WjBUAhQkCVbkCDj/P1Ewft4LETPlrmOVphcN"
    "MjYxMjI0MDIzNjI3WjAtMCsGA1UdHQEB/wQhMB+kHTAbMQwwCgYDVQQKDANMYWIxCzAJBgNVBAMMAkNBMCUCFCL0MXfKR/3ETBkS"
    "9KxQnuJBZdkFFw0yNjEyMjQwMjM2MjdaoEkwRzAPBgNVHRwBAf8EBTADhAH/MDQGCCsGAQUFBwEBBCgwJjAkBggrBgEFBQcwAoYY"
    "aHR0cHM6Ly9wYS5leGFtcGxlL2EucGVtMAoGCCqGSM49BAMCA0kAMEYCIQDoT1F2S9oHYbYsTVoMDQKawkHzePlxVnJBhCEKGvGp"
    "0QIhAIx4YEcQvlF8xjy5Zg+NZeyTmhyW17lyXqHAKEE6wdlw"
)
"""Three certificates of two authorities, as ``tests.kits.stir_kit`` makes such a list."""


def forwarded_header() -> bytes:
    """Return the signature of a forwarded call with the first one in it; reading does not verify them."""
    first = f"{encoded(HEAD)}.{encoded(CLAIMS)}.{'A' * 86}"
    claims = CLAIMS | {"dest": {"tn": [OTHER]}, "div": {"tn": CALLEE}, "opt": first}
    return f"{encoded(HEAD | {'ppt': 'div-o'})}.{encoded(claims)}.{'A' * 86};info=<x>;ppt=div-o".encode()


def check_identity(data: bytes) -> None:
    """Read headers; each signature alone is read as the same one."""
    found = parse_passports(data.decode("utf-8", "replace"))
    for one in found:
        assert parse_passports(one.token)[0] == one
        is_signed_with(one, SIGNER)
    find_proof(found, CALLER, OTHER, NOW_S)


def check_certificate(data: bytes) -> None:
    """Read the certificate of somebody whom nobody knows yet."""
    try:
        certificate = load_certificate(data)
    except FAULTS:
        return
    carrier_code(certificate)
    revocation_list_urls(certificate)
    with suppress(UntrustedCertificate):
        TrustedAuthorities([ROOT]).find_certificate_path([certificate, certificate], NOW_S)


def check_revocations(data: bytes) -> None:
    """Read a list that may have come by HTTP."""
    revocations = load_revocation_list(data)
    signer_certificate_url(revocations)
    with suppress(UntrustedCertificate):
        TrustedAuthorities([ROOT]).check_revocation_list(revocations, [SIGNER, ROOT], [SIGNER], NOW_S)
    revoked_certificates(revocations)


TARGETS = (
    Target("call-identity", lambda: [MADE["identity"].encode(), forwarded_header()], check_identity),
    Target("call-certificate", lambda: [SIGNER.public_bytes(Encoding.DER)], check_certificate),
    Target("call-revocations", lambda: [REVOCATIONS], check_revocations, FAULTS),
)
