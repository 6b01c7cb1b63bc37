"""The public API for customers: only endpoints that anybody may use.

It accepts no tokens, so a leaked token is useless from outside. Routes that are not in ``PUBLIC`` do not exist.

Source: docs/operate/security.md, "The address for customers".
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from aiohttp import web

from ledgerd.api.app import ROUTES, load_archived_blocks
from ledgerd.api.calls import user_endpoints
from ledgerd.api.chain import streamed_responses, transparency_log
from ledgerd.api.context import CONTEXT
from ledgerd.api.explorer import page as explorer_page
from ledgerd.api.query_parameters import reject_unknown_parameters
from ledgerd.http.access import BODY_MEMORY, BodyMemory, Tokens
from ledgerd.http.client_limits import ClientLimits
from ledgerd.http.json_responses import problem_middleware
from ledgerd.http.request_log import log_requests, request_count_middleware

PUBLIC: Final = frozenset(
    {
        # For calls to the customer's own number. Requests are signed by the customer and need no token.
        ("POST", "/v1/registrations/own"),
        ("GET", "/v1/registrations/own/challenge"),
        ("POST", "/v1/registrations/own/calls"),
        ("POST", "/v1/registrations/own/answer"),
        ("POST", "/v1/registrations/own/record"),
        # To wait until the customer's record is final, and to get its receipt. Both need the transaction's id.
        ("GET", "/v1/promises"),
        ("GET", "/v1/records/{tx_id}/{index}/receipt"),
        # To find the carriers that signed other people's number certificates.
        ("GET", "/v1/keys"),
        # To identify the chain, and to check proofs of final blocks. These responses contain no calls.
        ("GET", "/v1/genesis"),
        ("GET", "/v1/head"),
        ("GET", "/v1/light/final"),
        ("GET", "/v1/light/set-changes"),
        ("GET", "/v1/light/headers"),
        ("GET", "/v1/light/history"),
        ("GET", "/v1/light/consistency"),
        ("GET", "/checkpoint"),
        ("GET", "/tile/{level}/{tile:.+}"),
        # The files of the page for customers, and the names of codecs, which the page shows in receipts.
        ("GET", "/explorer/{file}"),
        ("GET", "/explorer/{directory}/{file}"),
        ("GET", "/v1/explore/codecs"),
        # Responses with status 404 refer to this document.
        ("GET", "/openapi.json"),
    }
)


def make_public_app(api: web.Application, clients: ClientLimits) -> web.Application:
    """Return an application that has only the public endpoints of ``api``, with limits for each client.

    Run it with ``auto_decompress=False``, because it refuses compressed bodies.
    """
    context = api[CONTEXT]
    node = context.node
    # Host names are not checked: everything here is public, so an attack through somebody's browser gains nothing.
    app = web.Application(
        middlewares=[
            log_requests,
            request_count_middleware(node.counters),
            problem_middleware,
            clients.middleware,
            reject_unknown_parameters,
            load_archived_blocks(node),
        ]
    )
    app[CONTEXT] = replace(context, tokens=Tokens((), context.parts.now_ms))
    app[BODY_MEMORY] = BodyMemory()
    app[transparency_log.NOTES], app[transparency_log.TILES] = api[transparency_log.NOTES], api[transparency_log.TILES]
    app[streamed_responses.OPEN_STREAMS] = set()
    app.on_shutdown.append(streamed_responses.end_streams)
    user_endpoints.set_up(app)
    app.router.add_get("/", explorer_page.get_customers_page)
    app.router.add_routes([route for route in ROUTES if (route.method, route.path) in PUBLIC])
    return app
