"""Writes a copy of the settlement database, which may take hours, for as long as it grows and is still wanted.

Source: docs/operate/backup.md, "Back up and restore".
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from ledger.errors import StoreError
from ledgerd.base.runtime.copies.scratch_files import OWN_COPIES, remove_copy
from ledgerd.carrier.billing.legs.call_database import LocalReader

REPORT_INTERVAL_S: Final = 1.0
STALL_TIMEOUT_S: Final = 600.0
"""A copy is given up if no file has changed for this long."""


def write_copy(tables: LocalReader, stem: Path, report: Callable[[], object]) -> Path:
    """Write a copy, and return its path. Nothing remains after a failure. Raises StoreError.

    report: is called regularly meanwhile. If it raises OSError, nobody waits for the copy any more.
    """
    path = stem.with_suffix(".duckdb")
    state = _sizes_and_times(stem.parent)
    changed_s = time.monotonic()
    failure = ""

    def watch() -> None:
        nonlocal state, changed_s, failure
        # Any copy in the folder counts, because they are written one after the other.
        if (present := _sizes_and_times(stem.parent)) != state:
            state = present
            changed_s = time.monotonic()
        if time.monotonic() - changed_s > STALL_TIMEOUT_S:
            failure = f"the database copy has made no progress for {STALL_TIMEOUT_S:.0f} s"
        else:
            try:
                report()
            except OSError:
                failure = "the database copy was cancelled"
        if failure:
            tables.interrupt_copy(path)

    try:
        with repeating(watch):
            tables.copy_to(path)
    except BaseException:
        remove_copy(stem)
        if failure:
            raise StoreError(failure, where=str(stem.parent)) from None
        raise
    return path


def copied_bytes(stem: Path) -> int:
    """Return the size of a copy so far."""
    return sum(size for name, (size, _) in _sizes_and_times(stem.parent).items() if name.startswith(stem.name))


def _sizes_and_times(folder: Path) -> dict[str, tuple[int, int]]:
    files = {}
    for path in folder.glob(OWN_COPIES):
        with suppress(OSError):
            status = path.stat()
            files[path.name] = status.st_size, status.st_mtime_ns
    return files


@contextmanager
def repeating(action: Callable[[], None]) -> Iterator[None]:
    """Call a function every REPORT_INTERVAL_S in another thread, until the ``with`` block ends."""
    is_done = threading.Event()

    def repeat() -> None:
        while not is_done.wait(REPORT_INTERVAL_S):
            action()

    thread = threading.Thread(target=repeat, name="copy-progress", daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()
