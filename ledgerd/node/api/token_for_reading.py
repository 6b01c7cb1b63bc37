"""Applies the option ``token_for_reading`` to a node's API. ``public_api`` stays open."""

from __future__ import annotations

from aiohttp import web

from ledgerd.base.http.reading import reading_middleware
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.query_parameters import reject_unknown_parameters


def require_token_for_reading(app: web.Application) -> web.Application:
    """Make an application from ``make_app`` check the token before anything else about a route; return it."""
    place = list(app.middlewares).index(reject_unknown_parameters)
    app.middlewares.insert(place, reading_middleware(app[CONTEXT].tokens))
    return app
