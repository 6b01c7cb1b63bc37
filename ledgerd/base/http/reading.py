"""Decides who may read. A route is closed unless it is listed here, so a new one cannot leak by omission.

Source: docs/reference/api-roles.md.
"""

import re
from typing import Final

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler, Middleware

from ledgerd.base.http.access import VISIT, Tokens
from ledgerd.base.http.errors import Forbidden, Unauthorized
from ledgerd.base.http.routes import route_of

READ_ROLE: Final = "read"
SAFE_METHODS: Final = frozenset({hdrs.METH_GET, hdrs.METH_HEAD})
_OPEN_PATH: Final = re.compile(r"(?:/chains/[^/]+)?(?:/|/healthz|/livez|/readyz|/explorer/.+)?")
"""Matches the paths that need no token: the files of web pages, and health checks."""
_FOR_ANY_TOKEN: Final = frozenset({"/openapi.json", "/v1/session", "/v1/genesis", "/v1/head", "/v1/keys", "/v1/status"})
_OWN_SUBMISSIONS: Final = frozenset(
    {
        "/v1/promises",
        "/v1/transactions/{tx_id}",
        "/v1/transactions/{tx_id}/conflicts",
        "/v1/records/{tx_id}/{index}",
        "/v1/records/{tx_id}/{index}/receipt",
    }
)
"""These need a transaction's ID. Only its sender gets that without the role ``read``."""


def is_open(method: str, path: str) -> bool:
    """Return whether a request needs no token, even if reading does."""
    return method in SAFE_METHODS and _OPEN_PATH.fullmatch(path) is not None


def require_token(request: web.Request, tokens: Tokens) -> frozenset[str]:
    """Return the roles of a request's user. Raises Unauthorized if it has none."""
    roles = tokens.roles_of(request)
    if roles is None:
        raise Unauthorized("a token is required", where="Authorization", expected="Bearer TOKEN with role read")
    return roles


def check_reading(request: web.Request, tokens: Tokens) -> None:
    """Raise Unauthorized or Forbidden unless the user may see a route. A route with roles checks them itself."""
    roles = require_token(request, tokens)
    is_unknown_route = request.match_info.http_exception is not None
    if not (READ_ROLE in roles or is_unknown_route or _is_part_of_job(request, roles)):
        raise Forbidden("the token does not have the required role", where="Authorization", expected="role read")


def _is_part_of_job(request: web.Request, roles: frozenset[str]) -> bool:
    route = route_of(request)
    if route is None:
        return False
    if route.roles and not route.is_token_optional:
        return True
    if route.method != hdrs.METH_GET:
        # Customers sign such a request, and anyone can end a session.
        return route.is_public or route.template in _FOR_ANY_TOKEN
    if route.template in _OWN_SUBMISSIONS:
        return not roles.isdisjoint({"cdr", "transactions"})
    if "transactions" in roles and (route.is_public or route.template == "/v1/decisions"):
        # Witnesses and voters check proofs and decisions before they sign.
        return True
    if "transactions" in roles and route.template == "/v1/state":
        # An agent signs its waiting records again once the revocation of its earlier key is final.
        return request.query.get("key", "").startswith("key/")
    return route.template in _FOR_ANY_TOKEN


def reading_middleware(tokens: Tokens) -> Middleware:
    """Return a middleware that applies ``check_reading`` to every request from outside the process."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        is_local = VISIT in request and request[VISIT].is_local
        if not (is_local or is_open(request.method, request.rel_url.raw_path)):
            check_reading(request, tokens)
        return await handler(request)

    return middleware
