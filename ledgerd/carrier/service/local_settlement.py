"""Connects a chain's node to its settlement service, which runs in threads of the same process."""

import asyncio
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from ledgerd.base.runtime.threads import run_in_thread
from ledgerd.carrier.service.account_api.database_socket import CONNECTIONS_MAX
from ledgerd.carrier.service.account_api.page_requests import (
    RequestPage,
    WebPageRequest,
    WebPageResponse,
    page_requester,
)
from ledgerd.carrier.service.settlement_service import SettlementControl
from ledgerd.node.core.events import EventHub

RESUBSCRIBE_S: Final = 2.0
CurrentSettlement = Callable[[], SettlementControl]
"""Returns the control of the service, which is replaced at each restart."""


def local_page_requester(folder: Path, settlement: CurrentSettlement) -> RequestPage:
    """Return a function with which the chain's API asks the service for the data of pages."""
    threads = asyncio.Semaphore(CONNECTIONS_MAX)

    async def send(request: WebPageRequest) -> WebPageResponse:
        async with threads:
            if (pages := settlement().pages) is None:
                raise ConnectionRefusedError("the service is not running")
            return await run_in_thread(partial(pages.answer, request))

    return page_requester(folder, send)


async def wake_after_final_blocks(events: EventHub, settlement: CurrentSettlement) -> None:
    """Wake the service after each final block, until cancelled."""
    while True:
        # The node limits its subscriptions, and ends those that fall behind.
        if (subscription := events.subscribe()) is not None:
            with closing(subscription):
                async for event in subscription:
                    if event["event"] == "final":
                        settlement().woken.set()
        await asyncio.sleep(RESUBSCRIBE_S)
