"""Limits the memory of this process while it runs a parser that has no limit of its own."""

import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

_DATA_PAGES_FIELD: Final = 5
"""In /proc/self/statm: the pages that count towards RLIMIT_DATA, plus the stack."""


@contextmanager
def limit_memory(further_bytes: int) -> Iterator[None]:
    """Make allocations in the ``with`` block raise MemoryError once the process has grown by ``further_bytes``.

    The limit applies to all threads, so the process should do nothing else meanwhile.
    """
    used_bytes = int(Path("/proc/self/statm").read_text().split()[_DATA_PAGES_FIELD]) * resource.getpagesize()
    soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
    wanted = used_bytes + further_bytes
    resource.setrlimit(resource.RLIMIT_DATA, (wanted if soft == resource.RLIM_INFINITY else min(wanted, soft), hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))
