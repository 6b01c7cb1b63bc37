"""An asyncio event loop on virtual time, in which the simulator runs coroutines of real nodes."""

import asyncio
from asyncio import events
from collections.abc import Callable, Coroutine, Iterator, MutableMapping
from contextlib import contextmanager
from contextvars import Context, copy_context
from random import Random
from typing import Any, NoReturn, TypeVarTuple

import structlog
from structlog.contextvars import bind_contextvars, merge_contextvars

from ledgerd.node.simulator.clock import SimClock
from ledgerd.node.simulator.transcript import Transcript

Ts = TypeVarTuple("Ts")

THREAD_MS_MAX = 300
"""Longest delay before and after simulated work in a thread."""


class SimLoop(asyncio.AbstractEventLoop):
    """Runs callbacks on a virtual clock. An unhandled exception of a task ends the run."""

    def __init__(self, clock: SimClock, random: Random, transcript: Transcript) -> None:
        """transcript: receives log messages."""
        self._clock = clock
        self._random = random
        self._transcript = transcript

    @contextmanager
    def running(self) -> Iterator[None]:
        """Make this the running event loop, and redirect logging to the transcript."""
        before = events._get_running_loop()  # noqa: SLF001 - for whoever writes a loop
        config = structlog.get_config()
        events._set_running_loop(self)  # noqa: SLF001
        structlog.configure(processors=[merge_contextvars, self._log_to_transcript])
        try:
            yield
        finally:
            structlog.configure(**config)
            events._set_running_loop(before)  # noqa: SLF001

    def _log_to_transcript(self, _log: object, _level: str, event: MutableMapping[str, Any]) -> NoReturn:
        """Add a log event to the transcript."""
        who, part, what = (str(event.pop(name, "--")) for name in ("who", "part", "event"))
        facts = "".join(f", {name}: {value}" for name, value in event.items())
        self._transcript.add_line(self._clock.now_ms, who, "{}", f"{part}: {what}{facts}")
        raise structlog.DropEvent

    async def run_in_thread[T](self, work: Callable[[], T]) -> T:
        """Run ``work`` as if in a thread: with random delays before and after it, and without a running event loop."""
        await asyncio.sleep(self._random.randrange(THREAD_MS_MAX) / 1000)
        events._set_running_loop(None)  # noqa: SLF001
        try:
            result = work()
        finally:
            events._set_running_loop(self)  # noqa: SLF001
        await asyncio.sleep(self._random.randrange(THREAD_MS_MAX) / 1000)
        return result

    def start_task(self, work: Coroutine[Any, Any, None], who: str) -> asyncio.Task[None]:
        """Start a background task; an exception in it ends the simulation. who: names the node in log messages."""
        context = copy_context()
        context.run(bind_contextvars, who=who)
        task = asyncio.Task(work, loop=self, context=context)
        task.add_done_callback(_raise_error)
        return task

    # -- the interface of asyncio ----------------------------------------------------------------------------------

    def time(self) -> float:
        """Return the virtual time in seconds."""
        return self._clock.now_ms / 1000

    def call_soon(
        self, callback: Callable[[*Ts], object], *arguments: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        """Schedule a callback now."""
        handle = asyncio.Handle(callback, arguments, self, context)
        self._schedule(handle, self._clock.now_ms, callback, arguments, context)
        return handle

    def call_later(
        self, delay: float, callback: Callable[[*Ts], object], *arguments: *Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        """Schedule a callback after a delay in seconds."""
        return self.call_at(self.time() + delay, callback, *arguments, context=context)

    def call_at(
        self, when: float, callback: Callable[[*Ts], object], *arguments: *Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        """Schedule a callback at a time."""
        handle = asyncio.TimerHandle(when, callback, arguments, self, context)
        self._schedule(handle, round(when * 1000), callback, arguments, context)
        return handle

    def _schedule(
        self,
        handle: asyncio.Handle,
        time_ms: int,
        callback: Callable[[*Ts], object],
        arguments: tuple[*Ts],
        context: Context | None,
    ) -> None:
        surroundings = copy_context() if context is None else context

        def do() -> None:
            if not handle.cancelled():
                surroundings.run(callback, *arguments)

        self._clock.call_at(time_ms, do)

    def create_future(self) -> asyncio.Future[Any]:
        """Return a future of this loop."""
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        """Start a coroutine as a task."""
        return asyncio.Task(coro, loop=self, **options)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Raise an unhandled exception; ignore warnings about unfinished tasks."""
        error = context.get("exception")
        if isinstance(error, BaseException):
            raise error

    def get_debug(self) -> bool:
        """Return False: no debug mode."""
        return False

    def is_running(self) -> bool:
        """Return True: the loop runs as long as the simulation."""
        return True

    def is_closed(self) -> bool:
        """Return False: the loop is never closed."""
        return False

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing: cancelled callbacks are skipped when due."""


def _raise_error(task: asyncio.Task[None]) -> None:
    if not task.cancelled():
        task.result()
