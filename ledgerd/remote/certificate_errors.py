"""Explains errors with certificates that are not trusted.

Source: docs/operate/network.md, "TLS for the API".
"""

import re
from typing import Final

from ledger.errors import LedgerError
from ledgerd.client.connection_errors import describe_certificate_at
from ledgerd.client.tls import incomplete_certificate_hint

TRUST_HINT: Final = "Use --ca-file FILE to trust a certificate authority or a self-signed certificate"
_REASON: Final = re.compile(r"(?:certificate verify failed|is not trusted): (.+?)\.?(?: \(_ssl|$| *$)")
"""Finds the reason in the error messages of OpenSSL, as Python and the client quote them."""
_HINTS: Final = {
    "expired": "Check this machine's clock, and ask the server's operator to renew the certificate",
    "not yet valid": "Check this machine's clock",
    "mismatch": "Use a host name that the certificate was issued for",
    "not valid for": "Use a host name that the certificate was issued for",
}


def explain_certificate_error(error: LedgerError) -> LedgerError:
    """Add a description of the certificate and a hint to an error, if it is about an untrusted certificate."""
    reason = _REASON.search(error.what) or _REASON.search(error.actual)
    if reason is None or not error.where.startswith("https://"):
        return error
    trust_hint = incomplete_certificate_hint(reason[1], "--ca-file FILE") or TRUST_HINT
    hint = next((hint for words, hint in _HINTS.items() if words in reason[1]), trust_hint)
    # Connect for a description of the certificate only if the client has not given one.
    found = (reason.string == error.what and error.actual) or describe_certificate_at(error.where)
    return LedgerError(f"the certificate is not trusted: {reason[1]}", where=error.where, actual=found, hint=hint)


def explain_no_answer(url: str, reason: str) -> str:
    """Return the reason why ``url`` did not answer, for the log; ``reason``: the HTTP library's message."""
    error = explain_certificate_error(LedgerError(reason, where=url))
    return LedgerError.from_error(error, where="").sentence()
