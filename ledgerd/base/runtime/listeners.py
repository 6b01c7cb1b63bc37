"""Closes a listening port without abandoning the connections that it has just accepted."""

from __future__ import annotations

import asyncio
from typing import Final

HANDOVER_TURNS: Final = 4
"""Turns of the event loop from ``accept`` to the transport, to ``connection_made``, and to the protocol's task."""


async def stop_listening(server: asyncio.Server) -> None:
    """Accept no more connections. Those already accepted reach their protocol, whose owner must close them.

    If ``Server.close`` is called between ``accept`` and the creation of the transport, asyncio neither serves nor
    closes the connection (CPython issue 109564), and the client waits until the garbage collector runs.
    """
    loop = asyncio.get_running_loop()
    try:
        for listener in server.sockets:
            loop.remove_reader(listener.fileno())
        for _ in range(HANDOVER_TURNS):
            await asyncio.sleep(0)
    finally:
        server.close()
