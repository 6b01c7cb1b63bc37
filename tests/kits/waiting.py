"""Waits for conditions. The timeout only guards against hangs; no test asserts a speed."""

import asyncio
import inspect
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from aiohttp import web
from harness.virtual_clock import current_clock

Description = str | Callable[[], object]
"""Says what is awaited. A function is called only on a timeout, so it can report the last state or a log."""

WAIT_S: Final = 90.0
"""Long after any machine that is busy with other work, and before pytest ends the test without saying why."""
MONTH_END_MARGIN: Final = timedelta(minutes=5)
VIRTUAL_PAUSE_MAX_S: Final = 3.0
"""On virtual time, a pause is free, and only the checks cost CPU time."""


def wait_until[T](what: Description, is_so: Callable[[], T], seconds: float = WAIT_S, *, pause_max_s: float = 0.1) -> T:
    """Return the first true result of ``is_so``, which is called at growing intervals."""
    deadline, pause_s = time.monotonic() + seconds, 0.03
    while not (result := is_so()):
        if time.monotonic() >= deadline:
            raise _timed_out(what, seconds)
        is_virtual = current_clock() is not None
        pause_s = min(VIRTUAL_PAUSE_MAX_S, 3 * pause_s) if is_virtual else min(pause_max_s, 1.5 * pause_s)
        time.sleep(pause_s)
    return result


async def until(
    is_so: Callable[[], Any], what: Description = "the condition", seconds: float = WAIT_S, *, pause_s: float = 0.01
) -> Any:
    """Do the same as ``wait_until`` in a coroutine. ``is_so`` may return an awaitable."""
    try:
        async with asyncio.timeout(seconds) as timeout:
            while not (result := await _awaited(is_so())):  # noqa: ASYNC110 - plain state, often of other threads
                await asyncio.sleep(pause_s)
    except TimeoutError:
        if not timeout.expired():
            raise
        raise _timed_out(what, seconds) from None
    return result


async def _awaited(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


def _timed_out(what: Description, seconds: float) -> AssertionError:
    return AssertionError(f"not within {seconds:g} s: {what() if callable(what) else what}")


def wait_out_month_end() -> None:
    """Wait for the next month (UTC) if it begins within MONTH_END_MARGIN, so that a test runs within one month."""
    month = (datetime.now(UTC) + MONTH_END_MARGIN).month
    while datetime.now(UTC).month != month:
        time.sleep(1)


async def end_serving(runner: web.BaseRunner[Any]) -> None:
    """Serve no longer, however often others still come.

    If a port is closed while somebody is let in there, asyncio may forget that connection, and leave it open.
    """
    for site in runner.sites:
        for listening in site._server.sockets:  # type: ignore[attr-defined]
            asyncio.get_running_loop().remove_reader(listening.fileno())
    await asyncio.sleep(0.01)
    await runner.cleanup()
