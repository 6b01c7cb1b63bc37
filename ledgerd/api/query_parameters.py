"""Checks query parameters: each route accepts only those in the OpenAPI document.

Ignoring a parameter could change the meaning of a request: for ``?member=`` instead of ``?member_id=``, the response
would contain the keys of all members.

Source: docs/develop/api.md, "Access".
"""

from __future__ import annotations

from functools import cache
from typing import Final, NamedTuple

import msgspec
from aiohttp import hdrs, web
from aiohttp.typedefs import Handler

from ledger.errors import EncodingError, FieldError
from ledgerd.api.openapi import openapi_document
from ledgerd.http.errors import NotFound
from ledgerd.runtime.spelling import check_names

UNCHECKED_ROUTES: Final = frozenset({"/", "/explorer/{file}", "/explorer/{directory}/{file}", "/healthz", "/metrics"})
"""Routes that ignore all query parameters, because browsers and monitoring probes often add some."""

INGEST_PREFIX: Final = "/v1/ingest/"
"""Under this path, an unknown parameter is answered with 404 instead of 400.

Proxies discard a CDR after 400, which is about the CDR, and keep it after 404, which is about the URL."""


NUMBER_MAX: Final = 10**18 - 1
"""Largest number that a query parameter may have, unless a route sets another limit."""


class Parameters(NamedTuple):
    """The query parameters that a route accepts."""

    names: tuple[str, ...] = ()
    repeated: frozenset[str] = frozenset()
    """Parameters that a request may contain more than once."""


@cache
def parameters_of_routes() -> dict[tuple[str, str], Parameters]:
    """Return the query parameters by method and path, from the OpenAPI document."""
    document = msgspec.json.decode(openapi_document())
    by_route = {}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            query = [parameter for parameter in operation.get("parameters", ()) if parameter["in"] == "query"]
            repeated = frozenset(parameter["name"] for parameter in query if parameter["schema"].get("type") == "array")
            by_route[method.upper(), path] = Parameters(tuple(parameter["name"] for parameter in query), repeated)
    return by_route


def number_in(request: web.Request, name: str, default: int, *, least: int = 0, most: int = NUMBER_MAX) -> int:
    """Return a number from the query, or ``default`` if it is missing. Raises EncodingError if it is out of bounds."""
    text = request.query.get(name, str(default))
    if not (text.isascii() and text.isdigit() and len(text) < 20 and least <= int(text) <= most):
        expected = f"a number from {least}" + (f" to {most}" if most < NUMBER_MAX else "")
        raise EncodingError("not a number", where=name, expected=expected, actual=text)
    return int(text)


@web.middleware
async def reject_unknown_parameters(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Refuse requests with unknown or repeated query parameters."""
    resource = request.match_info.route.resource
    if resource is not None and request.query_string and resource.canonical not in UNCHECKED_ROUTES:
        method = hdrs.METH_GET if request.method == hdrs.METH_HEAD else request.method
        parameters = parameters_of_routes()[method, resource.canonical]
        try:
            check_names([name for name, _ in request.query.items()], parameters.names, repeated=parameters.repeated)
        except FieldError as error:
            if not resource.canonical.startswith(INGEST_PREFIX):
                raise
            raise NotFound(error.what, where=error.where, expected=error.expected) from None
    return await handler(request)
