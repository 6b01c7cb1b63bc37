"""Runs the background work on the table of records in threads, using only CPU time that the node can spare.

Source: docs/settle/records.md, "The table".
"""

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Final

from ledgerd.node.api.records.table.record_table import RecordTable
from ledgerd.node.api.records.table.upkeep import RETRY_DELAY_S, Upkeep

SHARE_MIN: Final = 0.1
SHARE_MAX: Final = 0.6
"""Bounds for the share of a core that a worker uses while it has work."""
NODE_SHARE: Final = 0.85
"""Within these bounds, it uses what the rest of the node leaves of this share of a core."""
WINDOW_S: Final = 1.0
"""The load of the node is measured over at least this long."""
POLL_S: Final = 15.0
"""Pause between checks for new blocks. Adding even a single record takes 10 ms, and a query adds what is missing."""


class Workers:
    """Threads that pause between steps, so that each uses only the share of a core that the node leaves."""

    def __init__(self, count: int) -> None:
        self._clocks: list[int] = []
        self._threads = ThreadPoolExecutor(count, "record-table", self._register_thread)
        self._share = SHARE_MIN
        self._window = time.monotonic(), time.process_time()

    def _register_thread(self) -> None:
        self._clocks.append(time.pthread_getcpuclockid(threading.get_ident()))

    async def repeat(self, step: Callable[[], bool | None]) -> None:
        """Call ``step`` until cancelled. It returns whether it has more to do, or None if it has failed."""
        while True:
            pause_s, cpu_s = await asyncio.get_running_loop().run_in_executor(self._threads, _timed, step)
            await asyncio.sleep(max(pause_s, cpu_s / self._current_share() - cpu_s))

    def _current_share(self) -> float:
        now_s = time.monotonic()
        began_s, others_before_s = self._window
        if now_s - began_s >= WINDOW_S:
            others_s = time.process_time() - sum(map(time.clock_gettime, self._clocks))
            self._share = share_beside((others_s - others_before_s) / (now_s - began_s))
            self._window = now_s, others_s
        return self._share

    def close(self) -> None:
        """Let the threads end after their current steps."""
        self._threads.shutdown(wait=False)


def share_beside(node_share: float) -> float:
    """Return the share of a core that a worker may use if the rest of the node uses ``node_share``."""
    return min(max(NODE_SHARE - node_share, SHARE_MIN), SHARE_MAX)


def _timed(step: Callable[[], bool | None]) -> tuple[float, float]:
    """Run a step; return the minimum pause after it, and its CPU time."""
    began_s = time.thread_time()
    has_more = step()
    pause_s = RETRY_DELAY_S if has_more is None else 0.0 if has_more else POLL_S
    return pause_s, time.thread_time() - began_s


async def keep_table_updated(table: RecordTable, upkeep: Upkeep) -> None:
    """Add new blocks, maintain the table and archive its partitions, until cancelled."""
    steps = {"adding new blocks": table.step, **upkeep.steps}
    with closing(Workers(len(steps))) as workers:
        async with asyncio.TaskGroup() as tasks:
            for name, step in steps.items():
                tasks.create_task(workers.repeat(partial(upkeep.attempt, name, step)))
