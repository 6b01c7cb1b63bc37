"""Lets readers of amounts wait while calls are between two accounts, so that none is shown in both or in neither.

Source: docs/settle/balances.md, "Correct your trunks".
"""

import re
from typing import Final

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler

from ledgerd.base.http.errors import ServiceDown
from ledgerd.carrier.mediation.trunks.move_gate import MOVING
from ledgerd.carrier.service.carrier_service import SERVICE

_WITH_AMOUNTS: Final = re.compile(
    r"/v1/(overview|money|traffic|transit)\b"
    r"|/chains/[^/]+-own/v1/settlement/(accounts|statements|balances|calls|transit|unpriced|workbook)\b"
)


@web.middleware
async def wait_for_moving_calls(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Delay a request for amounts until the moves that are under way are complete."""
    if request.method != hdrs.METH_GET or not _WITH_AMOUNTS.match(request.path):
        return await handler(request)
    gate = request.app[SERVICE].move_gate
    while await gate.wait():
        closings = gate.closings
        response = await handler(request)
        # A move may have begun while the accounts were read.
        if closings == gate.closings or response.prepared:
            return response
    raise ServiceDown(MOVING, hint="Retry in a minute")
