"""Checks query parameters: each route accepts only those that it declares.

Ignoring a parameter could change the meaning of a request: for ``?member=`` instead of ``?member_id=``, the response
would contain the keys of all members.

Source: docs/develop/api.md, "Access".
"""

from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler

from ledger.errors import EncodingError, FieldError
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.routes import route_of
from ledgerd.base.runtime.spelling import check_names

UNCHECKED_ROUTES: Final = frozenset(
    {"/", "/explorer/{file}", "/explorer/{directory}/{file}", "/healthz", "/livez", "/readyz", "/metrics"}
)
"""Routes that ignore all query parameters, because browsers and monitoring probes often add some."""

INGEST_PREFIX: Final = "/v1/ingest/"
"""Under this path, an unknown parameter is answered with 404 instead of 400.

Proxies discard a CDR after 400, which is about the CDR, and keep it after 404, which is about the URL."""


NUMBER_MAX: Final = 10**18 - 1
"""Largest number that a query parameter may have, unless a route sets another limit."""


def number_in(request: web.Request, name: str, default: int, *, least: int = 0, most: int = NUMBER_MAX) -> int:
    """Return a number from the query, or ``default`` if it is missing. Raises EncodingError if it is out of bounds."""
    text = request.query.get(name, str(default))
    if not (text.isascii() and text.isdigit() and len(text) < 20 and least <= int(text) <= most):
        expected = f"{least} to {most}" if most < NUMBER_MAX else f"{least} or more"
        raise EncodingError("invalid number", where=name, expected=expected, actual=text)
    return int(text)


@web.middleware
async def reject_unknown_parameters(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Reject query parameters that the route does not declare, or that are repeated."""
    route = route_of(request) if request.query_string else None
    if route is not None and route.template not in UNCHECKED_ROUTES:
        names = [parameter.name for parameter in route.query_parameters]
        repeatable = {parameter.name for parameter in route.query_parameters if parameter.is_repeatable}
        try:
            check_names([name for name, _ in request.query.items()], names, repeated=repeatable)
        except FieldError as error:
            if not route.template.startswith(INGEST_PREFIX):
                raise
            raise NotFound.from_error(error) from None
    return await handler(request)
