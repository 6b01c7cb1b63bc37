"""Appends to the spool from the event loop, with one disk sync for many requests."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

from ledger.errors import StoreError
from ledgerd.agent.spool.frames import HEADER_BYTES
from ledgerd.agent.spool.spool import GROUP_BYTES_MAX, Spool

WAITING_BYTES_MAX: Final = 64 * 1024 * 1024
"""The most bytes of documents that wait in memory for a slow disk."""
GATHER_S: Final = 0.004
"""How long a disk sync waits for further requests. Senders that were just answered are likely to send more at once, and
few large groups need less CPU time than many small ones."""

Done = Callable[[Exception | None], None]
"""Called once in the event loop with None when the documents are on disk, or with the error if they could not be
stored. Must not raise."""


class _WaitingRequest(NamedTuple):
    """Documents that wait to be written, and the function to call when they are on disk."""

    documents: Sequence[tuple[int, bytes]]
    size: int
    done: Done
    readings: Sequence[bytes]


class SpoolWriter:
    """Appends to a spool from an event loop.

    Attributes:
        grown: set whenever documents were written; the reader clears it before it reads.
        groups: number of syncs.
    """

    def __init__(self, spool: Spool, now_ms: Callable[[], int]) -> None:
        self.grown = asyncio.Event()
        self.groups = 0
        self._spool = spool
        self._now_ms = now_ms
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="spool-writer")
        self._waiting: deque[_WaitingRequest] = deque()
        self._waiting_bytes = 0
        self._expected = 0
        self._late: asyncio.TimerHandle | None = None
        """The timer that ends the wait for further requests."""
        self._is_busy = False
        self._is_closed = False
        self._idle = asyncio.Event()
        self._idle.set()

    async def append(self, documents: Sequence[tuple[int, bytes]], readings: Sequence[bytes] = ()) -> None:
        """Write ``(kind, document)`` pairs, together with other waiting requests; all are on disk on return.

        readings: the parsed form of each document, empty for one that was not parsed; or an empty list.

        Raises StoreFull, StoreError, or EncodingError like ``Spool.append``; then none of the documents was stored.
        """
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def tell(failure: Exception | None) -> None:
            if done.done():
                return
            if failure is None:
                done.set_result(None)
            else:
                done.set_exception(failure)

        self.put(documents, tell, readings)
        await done

    def put(self, documents: Sequence[tuple[int, bytes]], done: Done, readings: Sequence[bytes] = ()) -> None:
        """Write like ``append``, but call ``done`` with the result instead of waiting.

        readings: as in ``append``. Raises StoreError after ``close``, or if too many requests are waiting; then
        ``done`` is not called.
        """
        if self._is_closed:
            # A chain's API outlives the service's intake, when the service stops or applies new settings.
            raise StoreError("the intake is stopping", hint="Retry in a few seconds")
        size = HEADER_BYTES * len(documents)
        for _, document in documents:
            size += len(document)
        if self._waiting_bytes + size > WAITING_BYTES_MAX:
            raise StoreError("the disk cannot keep up with incoming CDRs", hint="Retry in a few seconds")
        self._waiting.append(_WaitingRequest(documents, size, done, readings))
        self._waiting_bytes += size
        if not self._is_busy:
            self._idle.clear()
            self._schedule_group()

    async def delete_if_processed(self) -> None:
        """Delete the spool's last file if all its documents are processed, while no group is being written."""
        await asyncio.get_running_loop().run_in_executor(self._executor, self._spool.delete_if_processed)

    async def close(self) -> None:
        """Finish the waiting writes and stop."""
        self._is_closed = True
        await self._idle.wait()
        self._executor.shutdown()

    def _schedule_group(self) -> None:
        """Have the waiting requests written: now if they are as many as the last group had, else within GATHER_S."""
        loop = asyncio.get_running_loop()
        if len(self._waiting) >= self._expected or self._waiting_bytes >= GROUP_BYTES_MAX:
            if self._late is not None:
                self._late.cancel()
            self._is_busy = True
            # Further requests in the same turn of the event loop are included.
            loop.call_soon(self._write_group)
        elif self._late is None:
            self._late = loop.call_later(GATHER_S, self._write_group)

    def _write_group(self) -> None:
        """Write the next group in the writer's thread. An asyncio task would take a third more time."""
        self._is_busy = True
        self._late = None
        group = self._take_group()
        loop = asyncio.get_running_loop()
        try:
            written = self._executor.submit(self._append_group, group)
        except RuntimeError as error:
            # The system cannot start a thread.
            self._finish_group(group, error)
        else:
            written.add_done_callback(lambda one: loop.call_soon_threadsafe(self._finish_group, group, one.result()))

    def _finish_group(self, group: Sequence[_WaitingRequest], failure: Exception | None) -> None:
        """Report the result of writing a group to its senders, and schedule the next group."""
        self.groups += 1
        if failure is None:
            self.grown.set()
        self._expected = len(group) + len(self._waiting)
        self._waiting_bytes -= sum(waiting.size for waiting in group)
        self._is_busy = False
        if self._waiting:
            self._schedule_group()
        else:
            self._idle.set()
        for waiting in group:
            waiting.done(failure)

    def _append_group(self, group: Sequence[_WaitingRequest]) -> Exception | None:
        """Write a group to the spool; return why that failed, None if all is on disk."""
        documents: list[tuple[int, bytes]] = []
        readings: dict[int, bytes] = {}
        for waiting in group:
            if waiting.readings:
                readings.update((place, one) for place, one in enumerate(waiting.readings, len(documents)) if one)
            documents += waiting.documents
        try:
            self._spool.append(documents, time_ms=self._now_ms(), readings=readings)
        except Exception as error:  # noqa: BLE001 - handed to everybody who waits
            return error
        return None

    def _take_group(self) -> list[_WaitingRequest]:
        """Return the requests for the next sync: at least one, and no more than a group may hold."""
        group = [self._waiting.popleft()]
        size = group[0].size
        while self._waiting and size + self._waiting[0].size <= GROUP_BYTES_MAX:
            group.append(self._waiting.popleft())
            size += group[-1].size
        return group
