"""Reports how far a backup, a check or a restore has come."""

from collections.abc import Callable
from typing import IO, cast

ShowProgress = Callable[[str, int, int], None]
"""Gets the stage, and how much of what total is done. The total is 0 if it is unknown."""


class ByteCounter:
    """Shows how many bytes a stage has handled."""

    def __init__(self, show: ShowProgress, stage: str, total_bytes: int = 0) -> None:
        self._show = show
        self._stage = stage
        self._total_mb = total_bytes // 1_000_000
        self._bytes = 0

    def add(self, size: int) -> None:
        """Count bytes, and show each new megabyte."""
        before_mb = self._bytes // 1_000_000
        self._bytes += size
        if (done_mb := self._bytes // 1_000_000) == before_mb:
            return
        if self._total_mb:
            self._show(f"{self._stage}, MB", done_mb, self._total_mb)
        else:
            self._show(f"{self._stage}: {done_mb:,} MB", 0, 0)

    def watch(self, file: IO[bytes]) -> IO[bytes]:
        """Return a stream that counts what is read from a file or written to it."""
        return cast("IO[bytes]", _CountedFile(file, self))


class _CountedFile:
    def __init__(self, file: IO[bytes], counter: ByteCounter) -> None:
        self._file = file
        self._counter = counter

    def read(self, size: int) -> bytes:
        data = self._file.read(size)
        self._counter.add(len(data))
        return data

    def write(self, data: bytes) -> int:
        self._counter.add(len(data))
        return self._file.write(data)
