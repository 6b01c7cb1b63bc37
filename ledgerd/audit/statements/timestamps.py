"""Verifies RFC 3161 time stamps offline."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ledger.errors import InvalidProof
from ledgerd.audit.statements.timestamp_responses import decode_response

if TYPE_CHECKING:
    from cryptography.x509 import Certificate


def verify_timestamp(response: bytes, message: bytes, authorities: Sequence[Certificate], where: str) -> int:
    """Return the time, in milliseconds, at which a trusted authority saw a message's hash. Raises InvalidProof."""
    from rfc3161_client import VerificationError, VerifierBuilder

    try:
        stamp = decode_response(response)
        VerifierBuilder(roots=list(authorities)).build().verify_message(stamp, message)
    except (VerificationError, ValueError) as error:
        what = "the time stamp is invalid, or not from the trusted authority"
        raise InvalidProof(what, where, actual=str(error)) from None
    return int(stamp.tst_info.gen_time.timestamp()) * 1000
