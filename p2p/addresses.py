"""Checks addresses of peers, and remembers which peer answered at which address. Does no I/O."""

from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from ledger.errors import ConfigError
from p2p.peer_scores import PeerId

ALL_INTERFACES: Final = "*"
"""The host of a listen address for both IPv4 and IPv6."""
LOOPBACK_OF_WILDCARD: Final = {ALL_INTERFACES: "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - not bound
"""The hosts that mean every interface, each with the address at which this machine reaches such a port."""


class DialledPeers:
    """Remembers which peer answered at each dialled address."""

    def __init__(self) -> None:
        self._keys: dict[str, PeerId] = {}

    def set_peer(self, url: str, key_id: PeerId) -> None:
        """Record the peer that proved its key at ``url``."""
        self._keys.pop(url, None)
        self._keys[url] = key_id

    def forget(self, url: str) -> None:
        """Remove an address that is not dialled any more."""
        self._keys.pop(url, None)

    def peer_at(self, url: str) -> PeerId:
        """Return the id of the peer at ``url``; empty if none answered."""
        return self._keys.get(url, b"")

    def peer_still_at(self, url: str) -> PeerId:
        """Return the id of the peer at ``url``; empty if none answered, or if it has moved to another address."""
        key_id = self.peer_at(url)
        return key_id if next((u for u, k in reversed(self._keys.items()) if k == key_id), "") == url else b""


def is_loopback(host: str) -> bool:
    """Return whether ``host`` is a name or address of the loopback interface."""
    if host == "localhost":
        return True
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False


def is_remote(address: str) -> bool:
    """Return whether a URL or host belongs to another machine."""
    return not is_loopback(host_in(address))


def announced_endpoint(endpoint: str, peer_address: str) -> str:
    """Return the address to announce to a peer: none if it could not dial ``endpoint`` from its machine."""
    # An asterisk is not valid in an endpoint.
    endpoint = endpoint.replace(f"//{ALL_INTERFACES}:", f"//{LOOPBACK_OF_WILDCARD[ALL_INTERFACES]}:")
    is_local = not is_remote(endpoint) or host_in(endpoint) in LOOPBACK_OF_WILDCARD
    return "" if is_local and is_remote(peer_address) else endpoint


def host_in(address: str) -> str:
    """Return the host in ``address``, which is a URL or a host."""
    return urlsplit(address).hostname or "" if "://" in address else address


def check_url(url: str, *, allow_plaintext: bool) -> None:
    """Raise ConfigError unless ``url`` is an address that may be dialled: ``ws://HOST:PORT`` or ``wss://HOST:PORT``.

    allow_plaintext: whether ``ws://`` may leave this machine.
    """
    try:
        parts = urlsplit(url)
        good = parts.scheme in ("ws", "wss") and parts.hostname and parts.port and not parts.path
    except ValueError:
        good = False
    if not good:
        expected = "ws://HOST:PORT or wss://HOST:PORT"
        raise ConfigError("invalid peer address", where="peers", expected=expected, actual=url)
    if parts.scheme == "ws" and not allow_plaintext and not is_loopback(parts.hostname or ""):
        raise ConfigError(
            "peering without TLS is allowed only on loopback",
            where="peers",
            actual=url,
            hint="Use wss://, or set allow_plaintext on a private network",
        )
