"""Lets the threads of a process work on their large batches one after the other.

Only one thread can run Python code at a time. If several compete, the interpreter moves to another core every half
millisecond, and its data follows through the caches. The event loop takes no turns, so requests do not wait longer.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

LARGE_BATCH: Final = 1_000
WAIT_S: Final = 2.0
"""After this long, a thread works out of turn: the other one may be waiting for a disk, a node, or this thread."""
_turn: Final = threading.RLock()


@contextmanager
def batch_turn(items: int) -> Iterator[None]:
    """Wait for other threads' large batches, if this one is large. This only saves CPU time; it protects no data."""
    has_turn = items >= LARGE_BATCH and _turn.acquire(timeout=WAIT_S)
    try:
        yield
    finally:
        if has_turn:
            _turn.release()
