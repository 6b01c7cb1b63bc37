"""Estimates the free disk space that LevelDB needs for its next compaction.

A compaction writes new tables before it deletes those that it has merged. If the disk fills up meanwhile, LevelDB
refuses every later write. The reserve grows with the tables, so that a small store still works on a small disk.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from ledger.storage.leveldb_handle import TABLE_BYTES

COMPACTION_BYTES_MAX: Final = 25 * TABLE_BYTES
"""LevelDB's own limit when it widens a compaction. A typical one merges a dozen tables."""
MEASURE_AFTER_BYTES: Final = 1 << 20
"""The files are measured again after this many bytes of rows, not for each write."""


class CompactionSpace:
    """The size of the largest compaction that a database can need.

    Attributes:
        size: in bytes; that of all its files, up to COMPACTION_BYTES_MAX.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._unmeasured_bytes = 0
        self.size = 0

    def note_written(self, size: int) -> None:
        """Count ``size`` bytes of rows that were written."""
        self._unmeasured_bytes += size
        if self._unmeasured_bytes >= MEASURE_AFTER_BYTES:
            self.measure()

    def measure(self) -> None:
        """Update ``size``. It stays as it is if the directory cannot be read."""
        self._unmeasured_bytes = 0
        total = 0
        with suppress(OSError):
            for file in self._directory.iterdir():
                # LevelDB may delete files meanwhile.
                with suppress(FileNotFoundError):
                    total += file.stat().st_size
                if total >= COMPACTION_BYTES_MAX:
                    break
            self.size = min(total, COMPACTION_BYTES_MAX)
