"""Makes TLS contexts for clients.

Python 3.13 and later refuse certificates that lack certain extensions. These contexts accept them if the user has named
the authorities to trust.

Source: docs/operate/network.md, "TLS for the API".
"""

from __future__ import annotations

import os
import re
import ssl
from typing import Final

_INCOMPLETE: Final = re.compile("Key Identifier|not marked critical|not include key usage extension")
"""Finds OpenSSL's messages for certificates that are only refused with ``VERIFY_X509_STRICT``."""


def make_tls_context(ca_file: str | os.PathLike[str] | None = None) -> ssl.SSLContext:
    """Return a TLS context that trusts the authorities in a file, or by default those of OpenSSL.

    Raises OSError, also ssl.SSLError if the file has no certificate.
    """
    context = ssl.create_default_context(cafile=ca_file or None)
    if ca_file or os.environ.get("SSL_CERT_FILE"):
        # Python sets this flag since 3.13. Signature, name and validity are checked without it as well.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def incomplete_certificate_hint(reason: str, option: str) -> str:
    """Return advice if a certificate was refused only by the stricter checks of Python 3.13; otherwise an empty text.

    reason: the error message of OpenSSL. option: the program's option for trusted authorities, to name in the advice.
    """
    if not _INCOMPLETE.search(reason):
        return ""
    return (
        "Python 3.13 and later accept this kind of certificate only if you specify its certificate authority "
        f"with {option}"
    )
