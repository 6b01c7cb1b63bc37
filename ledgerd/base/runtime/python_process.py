"""Settings for a long-running Python process: event loop, threads, memory and garbage collector."""

import asyncio
import contextlib
import gc
import sys
from collections.abc import Coroutine
from typing import Any, Final

GC_OBJECTS: Final = 50_000
"""The garbage collector runs after so many new objects: more than one batch creates."""
CARRIER_GC_OBJECTS: Final = 300_000
"""The same for a carrier's service, whose router, agents and settlement each hold a batch."""
M_ARENA_MAX: Final = -8
"""A parameter of mallopt(3)."""
SWITCH_S: Final = 0.0005
"""How long one thread may run Python code while others wait."""


def run_main(work: Coroutine[Any, Any, int], gc_objects: int = GC_OBJECTS) -> int:
    """Run the main coroutine of this process with fast settings; return its result.

    The event loop is asyncio's own. uvloop is faster, but when a connection attempt fails or is cancelled, its socket's
    descriptor is closed twice (uvloop issue 738). By the second time, the number may belong to a spool or block file.
    """
    # Threads that build and check records run Python code for long. With this, requests need not wait for them.
    sys.setswitchinterval(SWITCH_S)
    _limit_memory_arenas()
    # A batch creates many objects, but no reference cycles. By default, the garbage collector would take a tenth of the
    # CPU time while a backlog is processed.
    gc.freeze()
    gc.set_threshold(gc_objects)
    return asyncio.run(work)


def _limit_memory_arenas() -> None:
    """Limit glibc to two memory arenas for all threads: by default, no thread can reuse what another has freed."""
    # Only glibc has mallopt, and ctypes may fail where memory must not be executable.
    with contextlib.suppress(ImportError, AttributeError, MemoryError, OSError):
        import ctypes

        ctypes.CDLL(None).mallopt(M_ARENA_MAX, 2)
