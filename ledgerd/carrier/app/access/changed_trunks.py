"""Makes each request see the trunks as the command before it left them. Commands only write their file."""

from aiohttp import web
from aiohttp.typedefs import Handler

from ledgerd.carrier.service.carrier_service import SERVICE


@web.middleware
async def apply_changed_trunks(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Read the trunks again before a request of the API, if their file has changed."""
    if "/v1/" in request.path:
        await request.app[SERVICE].apply_trunks()
    return await handler(request)
