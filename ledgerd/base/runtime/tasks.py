"""Pauses and ends the tasks that run in the background."""

import asyncio
from contextlib import suppress
from typing import Any


async def wait_for_event(event: asyncio.Event, timeout_s: float | None) -> None:
    """Wait until an event is set, or until the time is over."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


async def cancel_tasks(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel tasks, wait until they have ended, and ignore their errors. None is a task that has not been started."""
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    await asyncio.gather(*started, return_exceptions=True)
