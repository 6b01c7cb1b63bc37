"""A wall clock that is wrong by what a file says: for any Python that runs a node, also that of an earlier release.

It imports nothing of the project, for it runs a program that may be an earlier one::

    python -P wall_clock.py FILE COMMAND ARGUMENTS...
"""

import mmap
import runpy
import struct
import sys
import time
from pathlib import Path


def follow_clock(path: str) -> None:
    """Make this process's wall clock differ from the machine's by what a file says at the moment.

    path: a file of eight bytes, the nanoseconds.
    """
    with Path(path).open("rb") as file:
        shared = mmap.mmap(file.fileno(), 8, prot=mmap.PROT_READ)
    true_ns = time.time_ns

    def time_ns() -> int:
        found: int = struct.unpack("q", shared[:8])[0]
        return true_ns() + found

    time.time_ns = time_ns
    time.time = lambda: time_ns() / 1e9


if __name__ == "__main__":
    follow_clock(sys.argv[1])
    del sys.argv[:2]
    runpy.run_path(sys.argv[0], run_name="__main__")
