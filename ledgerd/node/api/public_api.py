"""The public API for customers: only endpoints that anybody may use.

It accepts no tokens, so a leaked token is useless from outside. It has only the routes marked ``is_public``.

Source: docs/operate/security.md, "The address for customers".
"""

from dataclasses import replace

from aiohttp import web

from ledgerd.base.http.access import Tokens
from ledgerd.base.http.client_limits import ClientLimits
from ledgerd.base.http.json_responses import problem_middleware
from ledgerd.base.http.request_bodies import BODY_MEMORY, BodyMemory
from ledgerd.base.http.request_log import log_requests, request_count_middleware
from ledgerd.base.http.routes import add_routes
from ledgerd.node.api.app import load_archived_blocks
from ledgerd.node.api.calls import user_endpoints
from ledgerd.node.api.chain import streamed_responses, transparency_log
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.explorer import page as explorer_page
from ledgerd.node.api.openapi import ROUTES
from ledgerd.node.api.query_parameters import reject_unknown_parameters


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
    app[transparency_log.NOTES] = api[transparency_log.NOTES]
    app[transparency_log.TILES] = api[transparency_log.TILES]
    app[streamed_responses.OPEN_STREAMS] = set()
    app.on_shutdown.append(streamed_responses.end_streams)
    user_endpoints.set_up(app)
    app.router.add_get("/", explorer_page.get_customers_page)
    add_routes(app, [route for route in ROUTES if route.is_public])
    return app
