"""Logs and counts HTTP requests by route, without their URLs, which may contain phone numbers."""

import time

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler, Middleware

from ledgerd.base.runtime.logs import get_log, is_debugging
from ledgerd.base.runtime.node_counters import NodeCounters


@web.middleware
async def log_requests(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Log method, route, status and duration of each request. Must be the first middleware."""
    if not is_debugging():
        return await handler(request)
    began_s = time.monotonic()
    status = 0
    try:
        response = await handler(request)
        status = response.status
    except web.HTTPException as error:
        status = error.status
        raise
    finally:
        resource = request.match_info.route.resource
        # Clients may send any word as a method.
        method = request.method if request.method in hdrs.METH_ALL else "other"
        log_request("api", method, resource.canonical if resource is not None else "none", status, began_s)
    return response


def log_request(part: str, method: str, route: str, status: int, began_s: float) -> None:
    """Log a request that began at ``began_s`` by the monotonic clock. status: 0 if there was no response."""
    get_log(part).debug(
        "request answered" if status else "request not answered",
        method=method,
        route=route,
        status=status,
        duration_ms=round(1000 * (time.monotonic() - began_s), 1),
    )


def request_count_middleware(counters: NodeCounters) -> Middleware:
    """Return a middleware that counts POST requests by route and status, and measures their duration.

    Requests for unknown URLs are not counted, so that there are only as many metric labels as routes.
    """

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        resource = request.match_info.route.resource
        if request.method != hdrs.METH_POST or resource is None:
            return await handler(request)
        began = time.monotonic()
        response = await handler(request)
        counters.count_request(resource.canonical, response.status, time.monotonic() - began)
        return response

    return middleware
