"""Common timers for regular checks, so that a process with many chains wakes up once for all of them.

Resuming a task costs ten times as much as a check that finds nothing to do, and waking up the process more again.

A task that uses ``poll_until`` therefore resumes only when it has work.
"""

import asyncio
from collections.abc import Callable
from contextvars import Context, copy_context
from typing import Final
from weakref import WeakValueDictionary

EARLY_SHARE: Final = 0.01
"""A timer may fire this share of its interval early without being due again at once."""


def until_tick_s(interval_s: float) -> float:
    """Return the time until the event loop's clock reaches the next multiple of an interval."""
    delay_s = interval_s - asyncio.get_running_loop().time() % interval_s
    return delay_s if delay_s > EARLY_SHARE * interval_s else delay_s + interval_s


class _Ticker:
    """Runs the checks of one event loop that have the same interval."""

    def __init__(self, interval_s: float) -> None:
        self.checks: dict[asyncio.Future[None], tuple[Context, Callable[[], object]]] = {}
        self._interval_s = interval_s
        self._schedule()

    def _schedule(self) -> None:
        self.timer = asyncio.get_running_loop().call_later(until_tick_s(self._interval_s), self._tick)

    def _tick(self) -> None:
        self._schedule()
        for future, (context, check) in list(self.checks.items()):
            try:
                if not future.done() and context.run(check):
                    future.set_result(None)
            except Exception as error:  # noqa: BLE001 - raised in the task that waits
                future.set_exception(error)


_tickers: Final = WeakValueDictionary[tuple[int, float], _Ticker]()
"""By the ID of the event loop and the interval. An abandoned loop, such as a simulation's, is not kept alive here."""


async def poll_until(check: Callable[[], object], interval_s: float) -> None:
    """Call ``check`` at each multiple of an interval, beginning with the next, until its result is true.

    The task is not resumed meanwhile. Raises what ``check`` raises.
    """
    loop = asyncio.get_running_loop()
    key = (id(loop), interval_s)
    future = loop.create_future()
    ticker = _tickers.get(key) or _tickers.setdefault(key, _Ticker(interval_s))
    ticker.checks[future] = copy_context(), check
    try:
        await future
    finally:
        del ticker.checks[future]
        if not ticker.checks:
            ticker.timer.cancel()
            _tickers.pop(key, None)  # The garbage collector removes it first if it ends this coroutine.


async def repeat(work: Callable[[], None], interval_s: float) -> None:
    """Call ``work`` at each multiple of an interval, until cancelled. Raises what ``work`` raises."""
    await poll_until(work, interval_s)
