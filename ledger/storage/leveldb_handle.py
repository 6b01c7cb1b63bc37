"""Access to LevelDB: opening, scanning, copying, and its errors as StoreError. The only module that imports plyvel."""

import contextlib
import errno
import os
import re
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from itertools import islice
from pathlib import Path
from typing import Any, Final, NamedTuple

import plyvel_next as plyvel

from ledger.errors import StoreDamaged, StoreError, StoreFull
from ledger.storage.data_directory import write_format
from ledger.storage.durable_files import DISK_FULL_HINT, FULL, sync_directory
from ledger.storage.leveldb_log_repair import cut_unfinished_write, find_log_with_hidden_writes
from ledger.storage.segments import REPAIR
from ledger.storage.store import StoreView

DatabaseError: Final = plyvel.Error
"""Every method of a handle may raise this; ``error_of`` converts it."""

WRITE_BUFFER_BYTES: Final = 8 << 20
"""LevelDB sorts this much in memory before it writes a table; a crash replays at most about twice as much."""

TABLE_BYTES: Final = 32 << 20
"""Size of the tables that compactions write; existing smaller ones stay valid. LevelDB lists all its files
after each compaction while reads wait, which takes 0.4 s for a year of tables of its default size, 2 MB."""

FILES_OPEN: Final = 510
"""LevelDB keeps 500 tables open, mapped into memory, so that the system can reclaim their pages. Opening another costs
up to 1 ms, for the checksums of its index and filter. A process maps at most 1,000, and a repair opens two indexes."""

# Rows of the store itself; all keys of callers are above.
TAIL_KEY: Final = b"\x00tail"
"""Key of the row with the end of the valid part of the last segment."""
TAIL: Final = struct.Struct(">II")
"""Format of that row: number of the last segment, and the offset at which its valid part ends."""
SIZE_KEY: Final = b"\x00size"
"""Beginning of the keys of segment sizes: number of a segment before the last one (4 bytes) -> its valid size (4
bytes)."""
UNINDEXED_KEY: Final = b"\x00unindexed"
"""Key of a row in the format of the tail, in a rebuilt index: no rows point at that segment beyond that offset yet, nor
at any earlier segment."""

WRITE_ROWS: Final = 10_000
"""Rows written in one batch when a store is restored."""

SCAN_ROWS: Final = 128
"""Rows that a scan reads at a time: between two portions other threads can run."""

_NOT_DAMAGE: Final = (
    errno.EMFILE,
    errno.ENFILE,
    errno.EACCES,
    errno.EPERM,
    errno.EROFS,
    errno.ENOMEM,
    errno.EAGAIN,
)


class StoreCopy(NamedTuple):
    """The contents of a store at one moment."""

    rows: Iterator[tuple[bytes, bytes]]
    """All rows of LevelDB, including the store's own; for ``write_rows``."""
    segments: dict[Path, int]
    """The valid size of each segment file."""


class LevelView(StoreView):
    """The rows of a LevelDB store as they were at one moment."""

    def __init__(self, snapshot: Any, lock: AbstractContextManager[Any], where: Path) -> None:
        """lock: held while the handle is used, and while it is closed."""
        self._snapshot = snapshot
        self._lock = lock
        self._where = where

    def get(self, row_key: bytes) -> bytes | None:
        """Return the value at ``row_key`` when the view was made, None if there was none. Raises StoreError."""
        with self._lock, _store_errors(self._where):
            value: bytes | None = self._snapshot.get(row_key, verify_checksums=True)
        return value

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Return the rows with ``start`` <= key < ``stop``, in order of keys, without filling LevelDB's cache."""
        return scan_rows(self._snapshot, self._lock, self._where, start, stop, fill_cache=False)

    def close(self) -> None:
        """Release the snapshot, so that LevelDB can free the space of rows that were deleted since."""
        with self._lock:
            self._snapshot.close()


@contextlib.contextmanager
def _store_errors(where: Path, noted: Callable[[StoreError], StoreError] = lambda error: error) -> Iterator[None]:
    """Convert errors of LevelDB in a ``with`` block to StoreError.

    noted: records an error, and returns the one to raise.
    """
    try:
        yield
    except DatabaseError as error:
        raise noted(error_of(error, where)) from error
    except RuntimeError as error:
        raise StoreError("the store was closed", where=str(where)) from error


def scan_rows(
    source: Any,
    lock: AbstractContextManager[Any],
    where: Path,
    start: bytes,
    stop: bytes,
    *,
    reverse: bool = False,
    fill_cache: bool,
    noted: Callable[[StoreError], StoreError] = lambda error: error,
) -> Iterator[tuple[bytes, bytes]]:
    """Return the rows between two keys as they are now, regardless of later writes. Raises StoreError.

    source: a LevelDB handle or snapshot. lock: held for each portion of rows; other threads can run in between.
    noted: records an error, and returns the one to raise.
    """
    with lock, _store_errors(where, noted):
        rows = source.raw_iterator(verify_checksums=True, fill_cache=fill_cache)

    def read() -> Iterator[tuple[bytes, bytes]]:
        is_placed = False
        try:
            while True:
                with lock, _store_errors(where, noted):
                    if not is_placed:
                        _seek(rows, start, stop, reverse=reverse)
                    portion = list(islice(_rows_from(rows, start, stop, reverse=reverse), SCAN_ROWS))
                is_placed = True
                yield from portion
                if len(portion) < SCAN_ROWS:
                    return
        finally:
            with lock:
                rows.close()

    return read()


def write_rows(path: Path, rows: Iterable[tuple[bytes, bytes]]) -> None:
    """Write the rows of a copied store to the new directory ``path``.

    Open the store only after this has returned and its segment files are in place.
    """
    (path / "db").mkdir()
    db = open_database(path / "db", create=True)
    try:
        left = iter(rows)
        while portion := list(islice(left, WRITE_ROWS)):
            with db.write_batch(transaction=True, sync=True) as batch:
                for row in portion:
                    batch.put(*row)
    except DatabaseError as error:
        raise error_of(error, path / "db") from error
    finally:
        db.close()
    sync_directory(path / "db")
    write_format(path)


def find_damage_by_repair(db: Path) -> list[str]:
    """Return the damaged files of a LevelDB directory, by letting LevelDB repair it.

    Call this only for a copy, because the repair deletes damaged rows. The names come from LevelDB's log of the repair:
    its errors rarely name a file.
    """
    with contextlib.suppress(plyvel.Error):
        plyvel.repair_db(str(db), paranoid_checks=True)
    logs = b"".join((db / name).read_bytes() for name in ("LOG.old", "LOG") if (db / name).exists())
    found = re.findall(r"(?:Table #(\d+)|([\w.-]+)): .*Corruption", logs.decode("utf-8", "replace"))
    return sorted({str(db / (name or f"{int(table):06d}.ldb")) for table, name in found})


def open_database(path: Path, *, create: bool) -> Any:
    """Open a LevelDB directory, and return its handle. Raises StoreError.

    If a power cut left an incomplete last write, this write is removed from the log.
    """
    # This comes first, because LevelDB deletes a log once it has opened it.
    with contextlib.suppress(OSError):  # LevelDB reports a log that cannot be read.
        if damaged_log := find_log_with_hidden_writes(path):
            raise StoreDamaged("LevelDB's log has zeros before a complete write", where=str(damaged_log), hint=REPAIR)
    try:
        return _open(path, create=create)
    except StoreDamaged:
        if not cut_unfinished_write(path):
            raise
    return _open(path, create=create)


def _open(path: Path, *, create: bool) -> Any:
    try:
        return plyvel.DB(
            str(path),
            create_if_missing=create,
            # Without this LevelDB opens a log with a flipped byte and drops synced batches from its middle.
            paranoid_checks=True,
            write_buffer_size=WRITE_BUFFER_BYTES,
            max_file_size=TABLE_BYTES,
            max_open_files=FILES_OPEN,
            # Ten bits a key: about one read in a hundred of a key that is not there touches the disk.
            bloom_filter_bits=10,
            # Most values are hashes, ids and signatures, which do not compress.
            compression=None,
        )
    except plyvel.Error as error:
        raise error_of(error, path) from error


def _seek(rows: Any, start: bytes, stop: bytes, *, reverse: bool) -> None:
    """Move a LevelDB iterator to the row with which a scan begins; if there is none, beyond the last row."""
    if not reverse:
        rows.seek(start)
        return
    rows.seek(stop)
    if rows.valid():
        rows.prev()
    else:
        rows.seek_to_last()


def _rows_from(rows: Any, start: bytes, stop: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of a range, starting at the position of a raw iterator.

    plyvel's own iterator ends silently where LevelDB finds damage; the raw one checks for errors at every step.
    """
    move = rows.prev if reverse else rows.next
    while rows.valid():
        row: tuple[bytes, bytes] = rows.item()
        if not start <= row[0] < stop:
            return
        move()
        yield row


def error_of(error: plyvel.Error, where: Path) -> StoreError:
    """Return the StoreError for an error of LevelDB, which reports errors of the disk as text only."""
    cause = error.args[0] if error.args else ""
    text = cause.decode("utf-8", "replace") if isinstance(cause, bytes) else str(cause)
    if not isinstance(error, plyvel.CorruptionError):
        for codes, kind, hint in ((FULL, StoreFull, DISK_FULL_HINT), (_NOT_DAMAGE, StoreError, "")):
            if any(os.strerror(code) in text for code in codes):
                return kind("LevelDB operation failed", where=str(where), actual=text, hint=hint)
    return StoreDamaged("LevelDB detected corruption", where=str(where), actual=text, hint=REPAIR)


def segment_sizes(rows: Mapping[bytes, bytes]) -> dict[int, int]:
    """Return the valid size of each segment except the last, from the store's own ``rows``."""
    return {
        int.from_bytes(row_key[len(SIZE_KEY) :], "big"): int.from_bytes(size, "big")
        for row_key, size in rows.items()
        if row_key.startswith(SIZE_KEY)
    }
