"""Computes the root over a statement's records, whose leaves must be sorted, without holding them in memory.

Leaves are hashes, so their first byte divides them evenly into 256 parts, which are sorted one at a time.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import IO, Final

from ledger import merkle
from ledger.merkle import HASH_BYTES

RUN_LEAVES: Final = 1 << 17
SUBTREE_LEAVES: Final = 1 << 12
"""A power of two, so that this many consecutive leaves are a complete subtree."""
_PARTS: Final = 256


class SortedLeaves:
    """Collects leaves. Methods raise OSError."""

    def __init__(self, scratch: IO[bytes]) -> None:
        """scratch: an empty file for sorted runs of leaves."""
        self._scratch = scratch
        self._leaves = list[bytes]()
        self._runs: list[array[int]] = []
        """For each run, the offsets of its parts and of its end."""

    def add(self, leaves: Iterable[bytes]) -> None:
        """Add leaves in any order."""
        self._leaves += leaves
        if len(self._leaves) >= RUN_LEAVES:
            self._write_run()

    def root(self) -> bytes:
        """Return ``root_of_set`` of all leaves. None can be added afterwards."""
        self._write_run()
        ordered = chain.from_iterable(sorted(self._read_part(part)) for part in range(_PARTS))
        subtrees = list[bytes]()
        while leaves := list(islice(ordered, SUBTREE_LEAVES)):
            subtrees.append(merkle.root(leaves))
        return merkle.root(subtrees)

    def _write_run(self) -> None:
        self._leaves.sort()
        start = self._scratch.tell()
        bounds = [*(bisect_left(self._leaves, bytes([part])) for part in range(_PARTS)), len(self._leaves)]
        self._runs.append(array("Q", (start + HASH_BYTES * bound for bound in bounds)))
        self._scratch.write(b"".join(self._leaves))
        self._leaves.clear()

    def _read_part(self, part: int) -> Iterator[bytes]:
        for offsets in self._runs:
            self._scratch.seek(offsets[part])
            data = self._scratch.read(offsets[part + 1] - offsets[part])
            yield from [data[offset : offset + HASH_BYTES] for offset in range(0, len(data), HASH_BYTES)]
