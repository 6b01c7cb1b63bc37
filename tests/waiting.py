"""Waits for asynchronous results. The timeout only guards against hangs; no test asserts a speed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from aiohttp import web

WAIT_S: Final = 90.0
"""Long after any machine that is busy with other work, and before pytest ends the test without saying why."""
MONTH_END_MARGIN: Final = timedelta(minutes=5)


async def until(is_so: Callable[[], object]) -> None:
    """Return once ``is_so``."""
    async with asyncio.timeout(WAIT_S):
        while not is_so():  # noqa: ASYNC110 - conditions over plain state, often of other threads
            await asyncio.sleep(0.01)


def wait_out_month_end() -> None:
    """Wait for the next month (UTC) if it begins within MONTH_END_MARGIN, so that a test runs within one month."""
    month = (datetime.now(UTC) + MONTH_END_MARGIN).month
    while datetime.now(UTC).month != month:
        time.sleep(1)


async def end_serving(runner: web.BaseRunner[Any]) -> None:
    """Serve no longer, however often others still come.

    If a port is closed while somebody is let in there, Python 3.11 forgets his connection, and leaves it open.
    """
    for site in runner.sites:
        for listening in site._server.sockets:  # type: ignore[attr-defined]
            asyncio.get_running_loop().remove_reader(listening.fileno())
    await asyncio.sleep(0.01)
    await runner.cleanup()
