"""The route on the port for partners at which guests answer invitations."""

import asyncio
from typing import Final

from aiohttp import web

from ledger.codec import decode, encode
from ledger.errors import EncodingError, LedgerError
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.invitations.inviter import Inviter
from ledgerd.carrier.installation.invitations.messages import CONTENT_TYPE, PATH, REQUEST_BYTES_MAX, Request

BODY_TIMEOUT_S: Final = 10.0


def routes(carrier: Carrier) -> list[web.RouteDef]:
    """Return the routes for a carrier's invitations. Without the secret of a code, a client learns nothing."""
    inviter = Inviter(carrier)
    # Anyone can send requests, so they may occupy only one of the threads that the chains also need.
    turn = asyncio.Lock()

    async def post(http: web.Request) -> web.Response:
        if not 0 < (http.content_length or 0) <= REQUEST_BYTES_MAX:
            return web.Response(status=400, text="invalid request")
        try:
            async with asyncio.timeout(BODY_TIMEOUT_S):
                request = decode(await http.content.readexactly(http.content_length or 0), Request)
        except EncodingError, TimeoutError, EOFError, ConnectionError, web.RequestPayloadError:
            return web.Response(status=400, text="invalid request")
        try:
            async with turn:
                reply = await asyncio.to_thread(inviter.answer, request, now_ms())
        except (LedgerError, OSError) as error:
            # The reason may name local files and other partners.
            get_log("invitations").info("invitation request refused", reason=str(error))
            return web.Response(status=422, text="refused")
        return web.Response(body=encode(reply), content_type=CONTENT_TYPE)

    return [web.post(PATH, post)]
