"""Routes that other parts of the product add to the service's ports."""

from __future__ import annotations

from aiohttp import web

from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.invitations.server import routes as invitation_routes
from ledgerd.node.api.explorer import page


def peer_routes(carrier: Carrier) -> list[web.RouteDef]:
    """Return further routes of the port for partners."""
    return invitation_routes(carrier)


def api_routes() -> list[web.RouteDef]:
    """Return further routes of the API port. ``/`` and ``/explorer/...`` need no token."""
    return [
        web.get("/", page.get_service_page),
        web.get("/explorer/{file}", page.get_file),
        web.get("/explorer/{directory}/{file}", page.get_file),
    ]
