"""Reads many small blocks of a file.

Each system call releases the interpreter lock, and then has to wait for it while other threads are busy. Nearby blocks
are therefore read together.
"""

import os
from collections.abc import Iterator
from typing import Final

GAP_BYTES_MAX: Final = 4096
"""Blocks that are closer than this are read together, which touches no further page."""
RUN_BYTES_MAX: Final = 256 * 1024
"""The most that is read at once, unless a single block is larger."""


def read_each(handle: int, size: int, numbers: list[int]) -> list[bytes]:
    """Return the blocks of ``size`` bytes with these numbers, from 0. A block that the file lacks in part is empty.

    Raises OSError.
    """
    blocks = {}
    for run in _runs(sorted(set(numbers)), size):
        first = run[0]
        data = os.pread(handle, (run[-1] - first + 1) * size, first * size)
        for number in run:
            block = data[(number - first) * size : (number - first + 1) * size]
            blocks[number] = block if len(block) == size else b""
    return [blocks[number] for number in numbers]


def _runs(numbers: list[int], size: int) -> Iterator[list[int]]:
    """Divide ascending block numbers into those that are read together."""
    run: list[int] = []
    for number in numbers:
        if run and ((number - run[-1] - 1) * size >= GAP_BYTES_MAX or (number - run[0]) * size >= RUN_BYTES_MAX):
            yield run
            run = []
        run.append(number)
    if run:
        yield run
