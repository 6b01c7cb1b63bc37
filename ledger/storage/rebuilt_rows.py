"""Replaces the damaged rows of a store by new ones that were built beside them.

::

    DIR/renewal/       a store with the new rows, and the segments of DIR; of no value until it is complete
    DIR/db.whole/      complete new rows, which replace the old ones when DIR is opened next
    DIR/db.damaged/    the rows that were replaced; its subdirectory ``earlier`` has those of the repair before

The caller holds the lock of DIR. The old rows stay in use and do not change until ``replace_rows`` is called.

Source: docs/adr/0028.
"""

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from ledger.storage.durable_files import disk_errors, is_directory, is_present, sync_directory
from ledger.storage.leveldb_handle import TAIL, TAIL_KEY, UNINDEXED_KEY, write_rows
from ledger.storage.segments import Segments

REBUILD_DIRECTORY: Final = "renewal"
NEW_DIRECTORY: Final = "db.whole"
DAMAGED_DIRECTORY: Final = "db.damaged"
EARLIER_DIRECTORY: Final = "earlier"


def begin_rebuild(path: Path) -> Path:
    """Make an empty store in a subdirectory of ``path``, and return its path. Raises StoreError.

    The new store shares the segment files of the old one, but appends only to new files. It does not read the old ones
    until ``Store.index_more_bodies`` is called, and never deletes one before that.
    """
    new = path / REBUILD_DIRECTORY
    with disk_errors(new):
        discard_rebuild(path)
        new.mkdir(mode=0o700)
        (new / "segments").symlink_to(Path("..") / "segments", target_is_directory=True)
        last = max(Segments(path / "segments", is_read_only=True).numbers(), default=None)
        rows = [] if last is None else [(TAIL_KEY, TAIL.pack(last + 1, 0)), (UNINDEXED_KEY, TAIL.pack(last, 0))]
        # The tail is written before the store is opened, because opening deletes all segments beyond the tail.
        write_rows(new, rows)
    return new


def discard_rebuild(path: Path) -> None:
    """Delete the incomplete rows of an interrupted rebuild. Raises OSError."""
    if is_present(path / REBUILD_DIRECTORY):
        shutil.rmtree(path / REBUILD_DIRECTORY)


def replace_rows(path: Path) -> None:
    """Replace the old rows by the new ones; the new store must be closed before. Raises StoreError.

    After a crash, the store has either all old rows or all new ones.
    """
    with disk_errors(path):
        (path / REBUILD_DIRECTORY / "db").rename(path / NEW_DIRECTORY)
        sync_directory(path)
        finish_interrupted_replacement(path)
        discard_rebuild(path)


def finish_interrupted_replacement(path: Path) -> None:
    """Complete a replacement of rows that a crash interrupted, if there is one. Raises OSError."""
    if not is_directory(path / NEW_DIRECTORY):
        return
    if is_directory(path / "db"):
        if is_present(path / DAMAGED_DIRECTORY):
            # The backfill after an earlier repair may not have read these rows yet.
            (path / DAMAGED_DIRECTORY).rename(path / "db" / EARLIER_DIRECTORY)
            sync_directory(path / "db")
        (path / "db").rename(path / DAMAGED_DIRECTORY)
        sync_directory(path)
    (path / NEW_DIRECTORY).rename(path / "db")
    sync_directory(path)


def delete_interrupted_rebuild(path: Path) -> None:
    """Delete the files of an interrupted rebuild. Those that cannot be deleted now stay until this is called again."""
    with suppress(OSError):
        discard_rebuild(path)


def delete_replaced_rows(path: Path, *, keep_latest: bool) -> None:
    """Delete the damaged rows that repairs have replaced, once nothing needs them. Errors are ignored."""
    damaged = path / DAMAGED_DIRECTORY
    shutil.rmtree(damaged / EARLIER_DIRECTORY if keep_latest else damaged, ignore_errors=True)
