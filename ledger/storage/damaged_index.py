"""Reads what is still readable of a damaged index (LevelDB), before and after it is replaced.

The checksum of every row is verified, but the caller must not rely on more than that: a row may be missing or outdated.

Source: docs/adr/0028.
"""

import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import disk_errors
from ledger.storage.leveldb_handle import TAIL, TAIL_KEY, LevelView, open_database
from ledger.storage.rebuilt_rows import DAMAGED_DIRECTORY, EARLIER_DIRECTORY
from ledger.storage.segments import Segments
from ledger.storage.store import KeySpace, StoreView, read_if_available, space_range, transaction_key

BodyPointer = tuple[bytes, bytes]
"""The id of a transaction, and its position in the segment files."""


@contextmanager
def open_damaged_rows(directory: Path) -> Iterator[StoreView]:
    """Open a damaged LevelDB directory. Any thread may read the rows.

    Raises StoreDamaged if no row can be read; reading a single damaged row from the view raises it as well.
    """
    db = open_database(directory, create=False)
    lock = threading.RLock()
    try:
        yield LevelView(db.snapshot(), lock, directory)
    finally:
        with lock:
            db.close()


def find_pending_bodies(data: Path, rows: StoreView) -> list[BodyPointer]:
    """Return the transactions that were not final when the index ``rows`` was last written. Raises StoreDamaged."""
    tx_ids = [row_key[1:] for row_key, _ in rows.scan(*space_range(KeySpace.PENDING))]
    pending = [(tx_id, pointer) for tx_id in tx_ids if (pointer := rows.get(transaction_key(tx_id))) is not None]
    # An interrupted write or an earlier attempt at the repair may have left transactions that no row points at.
    segments = _segments_of(data)
    segments.tail = TAIL.unpack(rows.get(TAIL_KEY) or bytes(TAIL.size))
    return [*pending, *segments.scan_beyond_tail()]


def find_recent_bodies(data: Path, *, since_ms: int) -> list[BodyPointer]:
    """Return the transactions in the segment files that were written to since a time. Raises StoreError."""
    segments = _segments_of(data)
    with disk_errors(data):
        recent = [number for number in segments.numbers() if segments.path(number).stat().st_mtime * 1000 >= since_ms]
    return [body for number in recent for body in segments.scan_body_pointers(number)]


def read_intact_bodies(data: Path, pointers: Iterable[BodyPointer]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the id and the bytes of each of these transactions, except for damaged ones."""
    segments = _segments_of(data)
    for tx_id, pointer in pointers:
        with suppress(StoreDamaged):
            yield tx_id, segments.read(tx_id, pointer)


class ReplacedIndexes:
    """The indexes that repairs have replaced in a data directory, the latest first. Thread-safe."""

    def __init__(self, data: Path) -> None:
        """Open those that can be opened. Raises StoreError for any error other than damage."""
        self._data = data
        self._open = ExitStack()
        self._views: list[StoreView] = []
        directory = data / DAMAGED_DIRECTORY
        while directory.is_dir():
            with suppress(StoreDamaged):
                self._views.append(self._open.enter_context(open_damaged_rows(directory)))
            directory /= EARLIER_DIRECTORY

    def get(self, row_key: bytes) -> bytes | None:
        """Return the value of a row; None if it is missing or damaged."""
        values = (read_if_available(view.get, row_key) for view in self._views)
        return next((value for value in values if value is not None), None)

    def body(self, tx_id: bytes) -> bytes | None:
        """Return a transaction from the segment files; None if it is missing or damaged."""
        pointer = self.get(transaction_key(tx_id))
        return None if pointer is None else dict(read_intact_bodies(self._data, [(tx_id, pointer)])).get(tx_id)

    def close(self) -> None:
        """Close the indexes."""
        self._open.close()


def _segments_of(data: Path) -> Segments:
    return Segments(data / "segments", is_read_only=True)
