"""Lets open requests finish when an application stops that has no port of its own.

aiohttp waits only for the requests of a server's own connections, and not for those that another application forwards.
"""

import asyncio

from aiohttp import web
from aiohttp.typedefs import Handler

from ledger.errors import LedgerError
from ledgerd.base.http.errors import ServiceDown


def drain_on_shutdown(app: web.Application, timeout_s: float) -> None:
    """Delay the clean-up of ``app`` until its requests have ended, for at most ``timeout_s``."""
    open_requests: set[asyncio.Future[None]] = set()
    is_closed = False

    @web.middleware
    async def track(request: web.Request, handler: Handler) -> web.StreamResponse:
        ended = asyncio.get_running_loop().create_future()
        open_requests.add(ended)
        try:
            return await handler(request)
        except LedgerError, web.HTTPException, ConnectionError:
            raise
        except Exception as error:
            if not is_closed:
                raise
            # The request has outlasted the threads and databases that it needs.
            raise ServiceDown("this chain is stopping", hint="Retry in a few seconds") from error
        finally:
            open_requests.discard(ended)
            ended.set_result(None)

    async def drain(_app: web.Application) -> None:
        nonlocal is_closed
        if open_requests:
            await asyncio.wait(open_requests, timeout=timeout_s)
        is_closed = True

    app.middlewares.append(track)
    app.on_shutdown.append(drain)
