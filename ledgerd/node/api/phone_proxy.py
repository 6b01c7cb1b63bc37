"""The SIP proxy for telephones in browsers: where it is, and short-lived user names and passwords for it.

Source: docs/connect/own-number.md, "For the carrier"; the documentation of Kamailio's module auth_ephemeral.
"""

import hmac
import re
from base64 import b64encode
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from ledger.errors import ConfigError
from ledgerd.base.http.access import LOOPBACK_HOSTS
from ledgerd.base.runtime.keyfile import read_private_file
from ledgerd.base.schemas.numbers import PhoneCredentials

_HOST: Final = r"(?:[A-Za-z0-9.-]{1,150}|\[[0-9A-Fa-f:.]{2,45}\])(?::[0-9]{1,5})?"
_URL: Final = re.compile(rf"wss?://{_HOST}(?:/[A-Za-z0-9._/-]{{0,100}})?")
"""Valid URLs of the proxy. The URL becomes a part of the page's Content-Security-Policy."""
_SECRET: Final = re.compile(rb"[!#-\[\]-~]{16,200}")
"""Valid secrets. Kamailio's configuration has the secret in double quotes, where a backslash has a meaning."""


@dataclass(frozen=True, slots=True)
class PhoneProxy:
    """The address and secret of a carrier's SIP proxy for telephones in browsers.

    Attributes:
        url: address of the proxy's WebSocket, to which browsers connect.
        address: host and port in the SIP addresses of the proxy's users.
        secret: shared with the proxy. This program makes passwords with it, and the proxy checks them.
    """

    url: str
    address: str
    secret: bytes

    @property
    def origin(self) -> str:
        """Return scheme, host and port of the proxy's URL, as a Content-Security-Policy names it."""
        parts = urlsplit(self.url)
        return f"{parts.scheme}://{parts.netloc}"

    def credentials(self, digits: str, until_ms: int, link_id: str = "") -> PhoneCredentials:
        """Return the user name and password with which a phone number registers at the proxy until ``until_ms``.

        link_id: the customer's link, so that the proxy can refuse the password once that link is revoked.
        """
        username = f"{until_ms // 1000}:+{digits}" + (f":{link_id}" if link_id else "")
        password = b64encode(hmac.digest(self.secret, username.encode(), "sha1")).decode()
        return PhoneCredentials(username=username, password=password, until_ms=until_ms)


def read_phone_proxy(url: str, address: str, secret: Path | None) -> PhoneProxy | None:
    """Return the proxy that the options describe, or None if there is none. Raises ConfigError."""
    if not (url or address or secret):
        return None
    if not (url and address and secret):
        expected = "all or none of phone_url, phone_address and phone_secret"
        raise ConfigError("incomplete browser phone configuration", where="phone_url", expected=expected)
    parts = urlsplit(url) if _URL.fullmatch(url) else None
    if parts is None or (parts.scheme == "ws" and parts.hostname not in LOOPBACK_HOSTS):
        expected = "wss://HOST:PORT; browsers allow ws:// only on loopback"
        raise ConfigError("invalid WebSocket URL", where="phone_url", expected=expected, actual=url)
    if not re.fullmatch(_HOST, address):
        expected = "HOST:PORT of your SIP proxy, e.g. sip.carrier.example:5060"
        raise ConfigError("invalid SIP address", where="phone_address", expected=expected, actual=address)
    hint = f"To create a secret, run: ledgerctl keygen --secret {secret}"
    text = read_private_file(secret, "phone secret", hint).strip()
    if not _SECRET.fullmatch(text):
        expected = "16 to 200 printable characters without spaces, quotes or backslashes"
        raise ConfigError("invalid SIP proxy secret", where=str(secret), expected=expected)
    return PhoneProxy(url, address, text)
