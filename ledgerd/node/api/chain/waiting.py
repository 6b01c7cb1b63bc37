"""Holds a request until the chain has reached a state, so that its sender need not poll.

Source: docs/develop/api.md, "Wait for finality".
"""

import asyncio
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from aiohttp import web

from ledgerd.base.http.preferences import read_preferences
from ledgerd.node.api.chain.streamed_responses import OPEN_STREAMS
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.core.submissions import Overloaded

FINALITY_WAIT_S_MAX: Final = 30
UNFINAL_STATES: Final = frozenset({"stored", "accepted", "included"})


async def wait_for_chain(request: web.Request, is_reached: Callable[[], bool], wait_s: int) -> None:
    """Return once ``is_reached`` holds, the time is over, or the node stops. Raises Overloaded."""
    if not wait_s or is_reached():
        return
    subscription = request.app[CONTEXT].node.subscribe()
    request.app[OPEN_STREAMS].add(subscription)
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                async for _ in subscription:
                    if is_reached():
                        return
    finally:
        request.app[OPEN_STREAMS].discard(subscription)
        subscription.close()


async def wait_if_preferred(request: web.Request, tx_ids: Iterable[bytes]) -> None:
    """With ``Prefer: wait=SECONDS``, return only when none of these transactions is on its way to finality."""
    preferred = read_preferences(request).get("wait", "")
    if not re.fullmatch("[0-9]{1,9}", preferred):
        return
    node = request.app[CONTEXT].node
    waiting = list(tx_ids)

    def have_ended() -> bool:
        # Only the last one is looked up at each event, until it has ended.
        while waiting:
            status = node.transaction_status(waiting[-1])
            if status is not None and status.state in UNFINAL_STATES:
                return False
            waiting.pop()
        return True

    # A preference may be ignored, so a node with too many waiting requests answers at once.
    with suppress(Overloaded):
        await wait_for_chain(request, have_ended, min(int(preferred), FINALITY_WAIT_S_MAX))
