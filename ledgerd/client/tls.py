"""Makes TLS contexts for clients.

Python refuses certificates that lack certain extensions. These contexts accept them if the user has named
the authorities to trust.

Source: docs/operate/network.md, "TLS for the API".
"""

import os
import re
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

_INCOMPLETE: Final = re.compile("Key Identifier|not marked critical|not include key usage extension")
"""Finds OpenSSL's messages for certificates that are only refused with ``VERIFY_X509_STRICT``."""
_NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's ``X509_V_FLAG_NO_CHECK_TIME``, for which Python has no name."""
_pinned_files: dict[str, Path] = {}
"""By host and port."""


def pin_certificate(url: str, file: Path) -> None:
    """From now on, accept only the certificate in a file from the server at ``url``, whatever its names and dates.

    Commands reach their own service this way: its certificate is not issued for a loopback address, and they must go on
    working after it has expired.
    """
    _pinned_files[urlsplit(url).netloc] = file


def pinned_context(url: str) -> ssl.SSLContext | None:
    """Return the context for a server whose certificate is pinned; None for other servers."""
    file = _pinned_files.get(urlsplit(url).netloc)
    if file is None:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | _NO_CHECK_TIME
    # Without the file, the server has never run, and nothing is trusted.
    with suppress(OSError):
        context.load_verify_locations(file)
    return context


def make_tls_context(ca_file: str | os.PathLike[str] | None = None) -> ssl.SSLContext:
    """Return a TLS context that trusts the authorities in a file, or by default those of OpenSSL.

    Raises OSError, also ssl.SSLError if the file has no certificate.
    """
    context = ssl.create_default_context(cafile=ca_file or None)
    if ca_file or os.environ.get("SSL_CERT_FILE"):
        # Python sets this flag by default. Signature, name and validity are checked without it as well.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def incomplete_certificate_hint(reason: str, option: str) -> str:
    """Return advice if a certificate was refused only by the stricter checks of Python; otherwise an empty text.

    reason: the error message of OpenSSL. option: the program's option for trusted authorities, to name in the advice.
    """
    if not _INCOMPLETE.search(reason):
        return ""
    return f"Python accepts this kind of certificate only if you specify its certificate authority with {option}"
