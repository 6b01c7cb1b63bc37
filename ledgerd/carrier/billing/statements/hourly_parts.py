"""A temporary file without a name, whose parts are found by partner and hour."""

import os
import tempfile
import weakref
from collections import defaultdict
from collections.abc import Iterator
from compression import zstd
from pathlib import Path
from typing import Final

from ledger.storage.durable_files import disk_errors, write_all

COMPRESSED_BYTES_MIN: Final = 2_048
"""Starting the compressor costs more than a smaller part is worth."""
_PLAIN: Final = b"\x00"
_COMPRESSED: Final = b"\x01"


class HourlyParts:
    """Stores byte strings until it is garbage-collected. Hours count from 1970. Methods raise StoreError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._extents = defaultdict[tuple[str, int], list[tuple[int, int]]](list)
        self._size = 0
        with disk_errors(directory), tempfile.TemporaryFile(dir=directory) as file:
            self._file = os.dup(file.fileno())
        weakref.finalize(self, os.close, self._file)

    def add(self, partner: str, hour: int, part: bytes) -> None:
        """Append a part."""
        with disk_errors(self._directory):
            write_all(self._file, part, self._size)
        self._extents[partner, hour].append((self._size, len(part)))
        self._size += len(part)

    def read(self, partner: str, hour: int) -> Iterator[bytes]:
        """Yield the parts of an hour, in the order in which they were added."""
        for offset, size in self._extents.get((partner, hour), ()):
            with disk_errors(self._directory):
                part = os.pread(self._file, size, offset)
            yield part


def pack(data: bytes) -> bytes:
    """Compress data if it is large enough."""
    return _PLAIN + data if len(data) < COMPRESSED_BYTES_MIN else _COMPRESSED + zstd.compress(data, 1)


def unpack(packed: bytes) -> bytes:
    """Reverse ``pack``."""
    return zstd.decompress(packed[1:]) if packed.startswith(_COMPRESSED) else packed[1:]
