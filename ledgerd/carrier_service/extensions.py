"""Routes that other parts of the product add to the service's ports."""

from __future__ import annotations

from aiohttp import web

from ledgerd.carrier.directory import Carrier
from ledgerd.carrier.invitations.server import routes as invitation_routes
from ledgerd.carrier_service.service import SERVICE
from ledgerd.http.errors import NotFound


def peer_routes(carrier: Carrier) -> list[web.RouteDef]:
    """Return further routes of the port for partners."""
    return invitation_routes(carrier)


def api_routes() -> list[web.RouteDef]:
    """Return further routes of the API port. ``/`` and ``/explorer/...`` need no token."""
    return [web.get("/", _redirect_to_first_chain)]


async def _redirect_to_first_chain(request: web.Request) -> web.StreamResponse:
    chains = request.app[SERVICE].chains
    if not chains:
        raise NotFound("there is no chain yet", where="path")
    raise web.HTTPFound(f"chains/{min(chains)}/")
