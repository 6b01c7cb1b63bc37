"""Prints how many records have been submitted."""

import sys
import time
from collections.abc import Iterable, Sized
from typing import Any, Final

from ledgerd.client.submission import RECORDS_PER_REQUEST

EVERY_S: Final = 1.0


class ProgressLine:
    """Writes to standard error once a second how far a task is. On a terminal, each line replaces the one before."""

    def __init__(self, records: Iterable[Any], *, is_shown: bool) -> None:
        self._is_shown = is_shown
        self._total = f" of {len(records):,}" if isinstance(records, Sized) else ""
        self._line_end = "\r" if sys.stderr.isatty() else "\n"
        self._next_s = time.monotonic() + EVERY_S

    def update(self, count: int) -> None:
        """Show ``count`` if it is a whole thousand, as requests have, unless one was shown less than a second ago."""
        if self._is_shown and count % RECORDS_PER_REQUEST == 0 and time.monotonic() >= self._next_s:
            self._next_s = time.monotonic() + EVERY_S
            self._write(count, self._line_end)

    def finish(self, count: int) -> None:
        """Show the last count."""
        if self._is_shown:
            self._write(count, "\n")

    def _write(self, count: int, end: str) -> None:
        sys.stderr.write(f"{count:,}{self._total} records submitted{end}")
        sys.stderr.flush()
