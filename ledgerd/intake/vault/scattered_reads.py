"""Reads many small blocks of a file in one call.

The C version releases the interpreter lock once for all blocks. Python does so for each block, and then has to wait for
the lock again while other threads are busy. The C version also reads nearby blocks with one system call.
"""

from __future__ import annotations

import os


def read_each_in_python(handle: int, size: int, numbers: list[int], /) -> list[bytes]:
    """Return the blocks of ``size`` bytes with these numbers, from 0. A block that the file lacks in part is empty.

    Raises OSError.
    """
    blocks = (os.pread(handle, size, number * size) for number in numbers)
    return [block if len(block) == size else b"" for block in blocks]


try:
    from ledgerd.intake.vault._reading import read_each
except ImportError:
    read_each = read_each_in_python

__all__ = ["read_each", "read_each_in_python"]
