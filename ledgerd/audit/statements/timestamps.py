"""Verifies RFC 3161 time stamps offline."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ledger.errors import InvalidProof
from ledgerd.audit.statements.timestamp_responses import decode_response

if TYPE_CHECKING:
    from cryptography.x509 import Certificate


def verify_timestamp(response: bytes, message: bytes, authorities: Sequence[Certificate], where: str) -> int:
    """Return the time, in milliseconds, at which a trusted authority saw a message's hash. Raises InvalidProof."""
    from rfc3161_client import PKIStatus, VerificationError, VerifierBuilder

    try:
        stamp = decode_response(response)
        if stamp.status == PKIStatus.GRANTED and not stamp.signed_data.certificates:
            hint = "Request it again with the authority's certificate, e.g. with openssl ts -query -cert"
            raise InvalidProof("the time stamp does not include the certificate that signed it", where, hint=hint)
        VerifierBuilder(roots=list(authorities)).build().verify_message(stamp, message)
    except (VerificationError, ValueError) as error:
        what = "the time stamp is invalid, or not from the trusted authority"
        raise InvalidProof(what, where, actual=str(error)) from None
    return int(stamp.tst_info.gen_time.timestamp()) * 1000
