"""Runs work that may outlast a request. The client repeats its request until it gets the result."""

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from typing import Any, Final

from ledgerd.base.http.errors import Overloaded
from ledgerd.base.runtime.tasks import cancel_tasks

WAIT_S: Final = 2.0
"""How long a request waits for its result."""
ABANDONED_S: Final = 10.0
"""Work is cancelled if nobody asks for it again within this time."""


class LongRequests:
    """The tasks that are running, or whose result has not been fetched."""

    def __init__(self, tasks_max: int) -> None:
        self._tasks_max = tasks_max
        self._tasks: dict[Hashable, asyncio.Task[Any]] = {}
        self._expiries: dict[Hashable, asyncio.TimerHandle] = {}

    async def wait_for[T](self, question: Hashable, work: Callable[[], Coroutine[Any, Any, T]]) -> T | None:
        """Begin the work on a question, or join it; return None if it is not done in time. Raises LedgerError."""
        if question in self._tasks:
            self._expiries[question].cancel()
        elif len(self._tasks) >= self._tasks_max:
            raise Overloaded("too many concurrent analyses", hint="Retry in a minute")
        else:
            self._tasks[question] = asyncio.create_task(work())
        task: asyncio.Task[T] = self._tasks[question]
        self._expiries[question] = asyncio.get_running_loop().call_later(WAIT_S + ABANDONED_S, self._drop, question)
        await asyncio.wait([task], timeout=WAIT_S)
        if not task.done() or task.cancelled():
            return None
        if self._tasks.get(question) is task:
            self._drop(question)
        return task.result()

    async def close(self) -> None:
        """End all work."""
        tasks = list(self._tasks.values())
        for question in list(self._tasks):
            self._drop(question)
        await cancel_tasks(*tasks)

    def _drop(self, question: Hashable) -> None:
        self._expiries.pop(question).cancel()
        self._tasks.pop(question).cancel()
