"""Access control for HTTP requests: allowed host names, and bearer tokens with roles.

Source: docs/develop/api.md, "Access".
"""

import hmac
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha256
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler, Middleware

from ledger.errors import ConfigError
from ledgerd.base.http.errors import (
    Forbidden,
    Unauthorized,
    UnknownHost,
)
from ledgerd.base.http.probes import PROBE_PATHS
from ledgerd.base.runtime.keyfile import Token, with_included_roles
from p2p.addresses import is_loopback

LOOPBACK_HOSTS: Final = frozenset({"localhost", "127.0.0.1", "::1"})
PRIVATE_ROLE: Final = "private"
TOKEN_CHARACTERS_MAX: Final = 512


class Bearer(NamedTuple):
    """The name, the roles (including implied ones) and the expiry of a valid token."""

    name: str
    roles: frozenset[str]
    ends_ms: int
    digest: str = ""
    """The token's SHA-256; empty for a user whom a reverse proxy has signed in."""


@dataclass(slots=True)
class Visit:
    """What a carrier's service and the API of its chains share about one request."""

    user: Bearer | None
    """Set if the request has a session or single sign-on instead of a token, or is local."""
    saw_numbers: bool = False
    is_local: bool = False
    """Whether a part of this process has called the route, through ``LocalApi``."""


VISIT: Final = web.RequestKey("visit", Visit)


def token_digest(text: str) -> str:
    """Return the SHA-256 by which a token is stored."""
    return sha256(text.strip().encode("utf-8", "surrogateescape")).hexdigest()


class Tokens:
    """The valid API tokens, by their SHA-256."""

    def __init__(self, tokens: Sequence[Token], now_ms: Callable[[], int]) -> None:
        """Accept ``tokens`` until they expire; ``now_ms``: returns the time."""
        self._now_ms = now_ms
        self.set_tokens(tokens)

    def set_tokens(self, tokens: Sequence[Token]) -> None:
        """Replace the valid tokens."""
        self._tokens = [
            Bearer(token.name, with_included_roles(token.roles), token.ends_ms, token.sha256.lower())
            for token in tokens
        ]

    def roles_of(self, request: web.Request) -> frozenset[str] | None:
        """Return the roles of the request's token, including implied ones; None without a token."""
        bearer = self.bearer_of(request)
        return None if bearer is None else bearer.roles

    def bearer_of(self, request: web.Request) -> Bearer | None:
        """Return the request's token; None without one.

        Raises Unauthorized for an unknown or expired token. How long this takes reveals nothing about valid tokens.
        """
        visit: Visit | None = request.get(VISIT)
        if visit is not None and visit.user is not None:
            return visit.user
        header = request.headers.get(hdrs.AUTHORIZATION)
        if header is None:
            return None
        scheme, _, text = header.partition(" ")
        if scheme.lower() != "bearer" or not text or len(text) > TOKEN_CHARACTERS_MAX:
            raise Unauthorized("invalid header format", where="Authorization", expected="Bearer TOKEN")
        return self.find(token_digest(text))

    def is_listed(self, digest: str) -> bool:
        """Return whether there is a token with a SHA-256, even an expired one."""
        return any(hmac.compare_digest(bearer.digest, digest) for bearer in self._tokens)

    def find(self, digest: str) -> Bearer:
        """Return the token with a SHA-256. Raises Unauthorized if it is unknown or has expired."""
        found: Bearer | None = None
        for bearer in self._tokens:
            if hmac.compare_digest(bearer.digest, digest):
                found = bearer
        if found is None:
            raise Unauthorized("invalid token", where="Authorization")
        if 0 < found.ends_ms <= self._now_ms():
            raise Unauthorized("the token has expired", where="Authorization", hint="Request a new one")
        return found

    def require(self, request: web.Request, role: str) -> Bearer:
        """Return the request's token. Raises Unauthorized without a valid one, Forbidden if it lacks ``role``."""
        bearer = self.bearer_of(request)
        if bearer is None:
            raise Unauthorized("a token is required", where="Authorization", expected=f"Bearer TOKEN with role {role}")
        if role not in bearer.roles:
            raise Forbidden("the token does not have the required role", where="Authorization", expected=f"role {role}")
        if role == PRIVATE_ROLE:
            self.may_see_numbers(request)
        return bearer

    def may_see_numbers(self, request: web.Request) -> bool:
        """Return whether the request's user may see telephone numbers, and note that the response has some."""
        is_allowed = PRIVATE_ROLE in (self.roles_of(request) or ())
        if is_allowed and (visit := request.get(VISIT)) is not None:
            visit.saw_numbers = True
        return is_allowed


def host_check_middleware(hosts: Collection[str]) -> Middleware:
    """Return a middleware that refuses requests for host names other than ``hosts`` and loopback; ports are ignored.

    This prevents DNS rebinding: a web page whose host name resolves to this machine could otherwise read the API
    from the visitor's browser. Raises ConfigError for an invalid host name.
    """
    known = {_parse_allowed_host(host) for host in hosts}

    @lru_cache(maxsize=16)  # clients use few names, and parsing one takes longer than the rest of this middleware
    def is_allowed(header: str) -> bool:
        host = host_name(header)
        return host in known or is_loopback(host)

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        if not (is_allowed(request.headers.get(hdrs.HOST, "")) or _is_probe(request)):
            raise UnknownHost(
                "this host name is not allowed",
                where="Host",
                actual=request.headers.get(hdrs.HOST, ""),
                hint="Add it to the allowed_hosts option",
            )
        return await handler(request)

    return middleware


def _is_probe(request: web.Request) -> bool:
    return request.method in {hdrs.METH_GET, hdrs.METH_HEAD} and request.rel_url.raw_path in PROBE_PATHS


def _parse_allowed_host(host: str) -> str:
    """Return the host name in an operator's setting, which may have a port. Raises ConfigError."""
    name = host_name(host) or host_name(f"[{host}]")
    if not name:
        raise ConfigError(
            "invalid host name", where="--allowed-hosts", expected="a name, e.g. ledger.alpha.example", actual=host
        )
    return name


def host_name(header: str) -> str:
    """Return the name in a Host header without its port, empty if the header is invalid."""
    try:
        parts = urlsplit(f"//{header}")
        _ = parts.port  # raises for one that is no number
    except ValueError:
        return ""
    return "" if parts.username is not None or parts.path or parts.query else (parts.hostname or "")
