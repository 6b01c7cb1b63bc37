"""The address at which partners reach a carrier."""

import re
from ipaddress import IPv4Address, IPv6Address
from typing import Final
from urllib.parse import urlsplit

from ledger.errors import ConfigError
from p2p.addresses import ALL_INTERFACES

DEFAULT_PORT: Final = 9090
_ENDPOINT: Final = re.compile(r"(?:wss://)?(\[[0-9a-f:.]{2,45}\]|[a-z0-9_][a-z0-9._-]{0,189})(?::([0-9]{1,5}))?/?")


def parse_endpoint(text: str, *, where: str) -> str:
    """Return ``wss://HOST:PORT`` for a host with an optional port. Raises ConfigError."""
    match = _ENDPOINT.fullmatch(text.strip().lower())
    if match is None or not 0 < int(match[2] or DEFAULT_PORT) <= 0xFFFF or not _is_diallable(match[1]):
        expected = (
            "the host name or address that partners connect to, e.g. ledger.alpha.example:9090 or [2001:db8::1]:9090"
        )
        raise ConfigError("invalid endpoint", where=where, expected=expected, actual=text)
    return f"wss://{match[1]}:{int(match[2] or DEFAULT_PORT)}"


def default_listen(endpoint: str) -> str:
    """Return the address on which a new directory listens for peers, given the result of ``parse_endpoint`` or none."""
    return f"{ALL_INTERFACES}:{urlsplit(endpoint).port}" if endpoint else f"127.0.0.1:{DEFAULT_PORT}"


def _is_diallable(host: str) -> bool:
    try:
        return not (IPv6Address(host[1:-1]) if host.startswith("[") else IPv4Address(host)).is_unspecified
    except ValueError:
        return not host.startswith("[")
