"""Tells a platform that posts its CDRs to a node that only an agent reads them."""

from __future__ import annotations

from aiohttp import web
from aiohttp.typedefs import Handler

from ledgerd.base.http.errors import NotFound
from ledgerd.node.api.query_parameters import INGEST_PREFIX


@web.middleware
async def refer_to_agent(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Name the agent in the 404 for an ingest path that a node does not have."""
    if isinstance(request.match_info.http_exception, web.HTTPNotFound) and request.path.startswith(INGEST_PREFIX):
        hint = (
            f"A node accepts only Kamailio CDRs, at {INGEST_PREFIX}kamailio. Send those of other platforms to an "
            "agent (ledger-agent), which listens on port 8090 by default: see docs/connect/agent.md"
        )
        raise NotFound("no such route", where="path", hint=hint)
    return await handler(request)
