"""Tracks which pages of a vault's database are written, so that a standby is updated without reading all of them.

Every page passes through SQLite's write-ahead log, whose frames begin with their page number.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

_LOG_HEADER_BYTES: Final = 32
_FRAME_HEADER_BYTES: Final = 24
PAGES_MAX: Final = 250_000
"""If a standby stays away for longer than it takes to write this many pages, the whole file is compared."""


class WrittenPages:
    """The pages of one open database that were written since tracking began."""

    def __init__(self, log: Path, page_bytes: int) -> None:
        self._log = log
        self.page_bytes = page_bytes
        self._checkpoints = self._forgotten = 0
        self._last_written: dict[int, int] = {}
        """By page number, the checkpoint that wrote it last; only those after ``_forgotten``."""

    def log_bytes(self) -> int:
        """Return the size of the write-ahead log."""
        with suppress(OSError):
            return self._log.stat().st_size
        return 0

    def read_log(self) -> None:
        """Note the pages in the write-ahead log. Must be called before every checkpoint."""
        self._checkpoints += 1
        try:
            with suppress(FileNotFoundError), self._log.open("rb", buffering=0) as log:
                end = log.seek(0, os.SEEK_END)
                for offset in range(_LOG_HEADER_BYTES, end, _FRAME_HEADER_BYTES + self.page_bytes):
                    self._last_written[int.from_bytes(os.pread(log.fileno(), 4, offset))] = self._checkpoints
        except OSError:
            self._forget_until(self._checkpoints)
        if len(self._last_written) > PAGES_MAX:
            self._forget_until(self._checkpoints)

    def mark(self) -> PageMark:
        """Return a name for the present contents of the database file."""
        return PageMark(self, self._checkpoints)

    def offsets_written_after(self, checkpoint: int) -> list[int] | None:
        """Return the offsets of the pages written after a checkpoint, None if unknown. Earlier ones are forgotten."""
        if checkpoint < self._forgotten:
            return None
        self._forget_until(checkpoint)
        return [(page - 1) * self.page_bytes for page in self._last_written if page]

    def _forget_until(self, checkpoint: int) -> None:
        self._forgotten = checkpoint
        self._last_written = {page: last for page, last in self._last_written.items() if last > checkpoint}


class PageMark(NamedTuple):
    """The contents of a database file after a checkpoint."""

    pages: WrittenPages
    checkpoint: int

    def offsets_written_since(self, earlier: PageMark | None) -> list[int] | None:
        """Return the offsets of the pages that may differ, None if any may. The vault must still be frozen."""
        if earlier is None or earlier.pages is not self.pages:
            return None
        return self.pages.offsets_written_after(earlier.checkpoint)
