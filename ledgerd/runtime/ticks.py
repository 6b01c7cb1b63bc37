"""Common times for regular checks, so that a process with many chains wakes up once for all of them.

Waking up, with cold processor caches, costs ten times as much as a check that finds nothing to do.
"""

from __future__ import annotations

import asyncio
from typing import Final

EARLY_SHARE: Final = 0.01
"""A timer may fire this share of its interval early without being due again at once."""


def until_tick_s(interval_s: float) -> float:
    """Return the time until the event loop's clock reaches the next multiple of an interval."""
    if interval_s <= 0:
        return 0.0
    delay_s = interval_s - asyncio.get_running_loop().time() % interval_s
    return delay_s if delay_s > EARLY_SHARE * interval_s else delay_s + interval_s


async def next_tick(interval_s: float) -> None:
    """Sleep until the event loop's clock reaches the next multiple of an interval."""
    await asyncio.sleep(until_tick_s(interval_s))
