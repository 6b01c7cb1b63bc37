"""Runs slow work in threads, and defines the types of functions that do so."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from typing import Protocol


class RunBetweenWrites(Protocol):
    """A function that runs work on a node's store at a moment when nothing else writes to the store."""

    def __call__(self, work: Callable[[], None], /) -> Awaitable[None]:
        """Run ``work`` in the thread that writes to the store. Raises StoreError."""


class RunInThread(Protocol):
    """A function that runs slow work in a thread."""

    def __call__[T](self, work: Callable[[], T], /) -> Awaitable[T]:
        """Run ``work`` in a thread and return its result."""


async def run_in_thread[T](work: Callable[[], T]) -> T:
    """Run ``work`` in a thread and return its result.

    The program can end before the work is done, because a remote archive, for example, may never answer.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def tell(result: T | None, error: BaseException | None) -> None:
        if future.done():
            return
        if error is not None:
            future.set_exception(error)
        else:
            future.set_result(result)  # type: ignore[arg-type]

    def run() -> None:
        result = None
        error = None
        try:
            result = work()
        except BaseException as caught:  # noqa: BLE001 - handed on to who waits
            error = caught
        if not loop.is_closed():
            loop.call_soon_threadsafe(tell, result, error)

    threading.Thread(target=run, name="long work", daemon=True).start()
    return await future
