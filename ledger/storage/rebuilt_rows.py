"""Replaces the damaged rows of a store by new ones that were built beside them.

::

    DIR/renewal/       a store with the new rows, and the segments of DIR; of no value until it is complete
    DIR/db.whole/      complete new rows, which replace the old ones when DIR is opened next
    DIR/db.damaged/    the rows that were replaced

The caller holds the lock of DIR. The old rows stay in use and do not change until ``replace_rows`` is called.

Source: docs/adr/0028.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Final

from ledger.storage.durable_files import disk_errors, sync_directory
from ledger.storage.leveldb_handle import SIZE_KEY, TAIL, TAIL_KEY, LevelView, open_database, write_rows
from ledger.storage.segments import FRAME_BYTES, POINTER, Segments
from ledger.storage.store import StoreView, transaction_key

REBUILD_DIRECTORY: Final = "renewal"
NEW_DIRECTORY: Final = "db.whole"
DAMAGED_DIRECTORY: Final = "db.damaged"


@contextmanager
def open_damaged_rows(path: Path) -> Iterator[StoreView]:
    """Open the damaged rows of the data directory ``path``; the checksum of each row read is verified.

    Raises StoreDamaged if no row can be read; reading a single damaged row from the view raises it as well.
    """
    db = open_database(path / "db", create=False)
    try:
        yield LevelView(db.snapshot(), nullcontext(), path / "db")
    finally:
        db.close()


def begin_rebuild(path: Path) -> Path:
    """Make a new store in a subdirectory of ``path``, with only the old one's transactions; return its path.

    The new store uses the segment files of the old one, but appends only to new files. Raises StoreError.
    """
    new = path / REBUILD_DIRECTORY
    with disk_errors(new):
        discard_rebuild(path)
        new.mkdir(mode=0o700)
        (new / "segments").symlink_to(Path("..") / "segments", target_is_directory=True)
        # Before the store is opened: without rows it would delete the segments, since nothing points at them.
        write_rows(new, _initial_rows(Segments(path / "segments", is_read_only=True)))
    return new


def _initial_rows(segments: Segments) -> Iterator[tuple[bytes, bytes]]:
    """Yield the first rows of the new store: the position of each transaction, and the size of each segment file.

    Transactions behind a damaged one in the same file are left out.
    """
    numbers = segments.numbers()
    # Nothing is appended to the segments that the old rows know.
    yield TAIL_KEY, TAIL.pack(numbers[-1] + 1 if numbers else 0, 0)
    for number in numbers:
        end = 0
        for tx_id, pointer in segments.scan_body_pointers(number):
            yield transaction_key(tx_id), pointer
            _, offset, length = POINTER.unpack(pointer)
            end = offset + length + FRAME_BYTES
        yield SIZE_KEY + number.to_bytes(4), end.to_bytes(4)


def discard_rebuild(path: Path) -> None:
    """Delete the incomplete rows of an interrupted rebuild. Raises OSError."""
    if (path / REBUILD_DIRECTORY).exists():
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
    if not (path / NEW_DIRECTORY).is_dir():
        return
    if (path / "db").is_dir():
        if (path / DAMAGED_DIRECTORY).exists():
            # From an earlier replacement.
            shutil.rmtree(path / DAMAGED_DIRECTORY)
        (path / "db").rename(path / DAMAGED_DIRECTORY)
        sync_directory(path)
    (path / NEW_DIRECTORY).rename(path / "db")
    sync_directory(path)


def delete_leftovers(path: Path, *, keep_replaced: bool) -> None:
    """Delete the files of an interrupted rebuild and, unless ``keep_replaced``, the damaged rows that were replaced.

    Files that cannot be deleted now stay until this is called again.
    """
    with suppress(OSError):
        discard_rebuild(path)
        if not keep_replaced and (path / DAMAGED_DIRECTORY).exists():
            shutil.rmtree(path / DAMAGED_DIRECTORY)
