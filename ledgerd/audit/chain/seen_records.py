"""Remembers which records and transactions an audit has seen, so that it recognises duplicates.

The memory for this is bounded, and no index of a node is used. Record keys go to a file, and the pages of busy minutes
to a temporary store. Transaction ids are kept until the transactions expire.
"""

import struct
import tempfile
from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import ExitStack
from enum import IntEnum
from typing import BinaryIO, Final, cast

from ledger.errors import StoreError
from ledger.state.final_keys import FinalKeys
from ledger.state.record_index import Overlay
from ledger.state.record_pages import KEY_BYTES, Row
from ledger.storage.store import MemoryStore, Store, WriteBatch
from ledger.util.time_units import MINUTE_MS
from ledgerd.audit.frames import HEADER_BYTES, FrameHeader, make_frame

UNWRITTEN_KEYS_MAX: Final = 100_000
UNWRITTEN_PAGES_MAX: Final = 20_000
"""Record keys, and rows of pages, that are collected before they are written."""

_MINUTE: Final = struct.Struct(">IQ")
_LATEST: Final = struct.Struct(">Q")
_ID: Final = struct.Struct(">32sQQ")


class SeenRecords:
    """The records and transactions that an audit has seen, by which it recognises duplicates."""

    def __init__(self, spill: SpillFile | None = None) -> None:
        """spill: the file for the record keys; None: a temporary file, created when needed."""
        self._spill = spill
        self._pages: Store = MemoryStore()
        """Empty until there are pages; then a store in a temporary directory."""
        self._temporary = ExitStack()
        self._keys = FinalKeys(self._rows_of, self._page_row)
        self._unwritten_keys: dict[int, list[bytes]] = {}
        self._unwritten_pages: list[Row] = []
        self._unwritten_count = 0
        self._unwritten_ids: list[tuple[bytes, int, int]] | None = None if spill is None else []
        self._last_frames: dict[int, int] = {}
        """The offset in the file at which the last keys of each setup minute were written."""
        self._heights: dict[bytes, int] = {}
        self._expiring: dict[int, list[bytes]] = {}

    def find(self, minute: int, keys: AbstractSet[bytes]) -> AbstractSet[bytes]:
        """Return those of ``keys`` that have counted for a call set up in ``minute``. Raises StoreError."""
        return self._keys.find(minute, keys)

    def height_of(self, tx_id: bytes) -> int | None:
        """Return the height of the block that contains a transaction, None if the transaction is unknown or expired."""
        return self._heights.get(tx_id)

    def add_block_contents(self, height: int, overlay: Overlay, expiries_ms: dict[bytes, int], time_ms: int) -> None:
        """Add the records and transactions of a verified block.

        overlay: the block's record keys; the caller must not use it afterwards. expiries_ms: the time at which each
        transaction expires, by its id. time_ms: time of the block.
        """
        self._unwritten_pages += self._keys.add(overlay.minutes)
        for minute, row in overlay.rows().items():
            self._unwritten_keys.setdefault(minute, []).append(row)
            self._unwritten_count += len(row) // KEY_BYTES
        for tx_id, expires_ms in expiries_ms.items():
            self._add_transaction(tx_id, expires_ms, height)
            if self._unwritten_ids is not None:
                self._unwritten_ids.append((tx_id, expires_ms, height))
        for past in [minute for minute in self._expiring if _is_minute_over(minute, time_ms)]:
            for tx_id in self._expiring.pop(past):
                del self._heights[tx_id]
        if self._unwritten_count > UNWRITTEN_KEYS_MAX or len(self._unwritten_pages) > UNWRITTEN_PAGES_MAX:
            self._write_keys()

    def save(self, spill: SpillFile) -> None:
        """Append all record keys and transactions that the file lacks. Raises OSError."""
        self._write_keys()
        if not self._unwritten_ids:
            return
        if unexpired := [row for row in self._unwritten_ids if row[0] in self._heights]:
            latest_ms = max(expires_ms for _, expires_ms, _ in unexpired)
            ids = b"".join(_ID.pack(*row) for row in unexpired)
            spill.append(SpillFrameType.IDS, _LATEST.pack(latest_ms) + ids)
        self._unwritten_ids.clear()

    def restore(self, spill: SpillFile, end: int, time_ms: int) -> None:
        """Load what an earlier audit has saved in the file, up to the offset ``end``.

        time_ms: time of the last saved block; transactions that had expired by then are left out.
        """
        for offset, kind, frame_end in spill.scan():
            if frame_end > end:
                return
            if kind is SpillFrameType.STATE:
                continue
            # The whole frame is read, so that its checksum is verified.
            payload = spill.read(offset, kind)
            if kind is SpillFrameType.KEYS:
                self._last_frames[_MINUTE.unpack_from(payload)[0]] = offset
            elif not _is_minute_over(_LATEST.unpack_from(payload)[0] // MINUTE_MS, time_ms):
                for tx_id, expires_ms, height in _ID.iter_unpack(payload[_LATEST.size :]):
                    if not _is_minute_over(expires_ms // MINUTE_MS, time_ms):
                        self._add_transaction(tx_id, expires_ms, height)

    def _add_transaction(self, tx_id: bytes, expires_ms: int, height: int) -> None:
        self._heights[tx_id] = height
        self._expiring.setdefault(expires_ms // MINUTE_MS, []).append(tx_id)

    def _write_keys(self) -> None:
        """Append the collected record keys to the file, and write their pages."""
        if self._spill is None:
            self._spill = SpillFile()
        for minute, rows in self._unwritten_keys.items():
            payload = b"".join([_MINUTE.pack(minute, self._last_frames.get(minute, 0)), *rows])
            self._last_frames[minute] = self._spill.append(SpillFrameType.KEYS, payload)
        if self._unwritten_pages:
            if isinstance(self._pages, MemoryStore):
                from ledger.storage.leveldb import LevelStore

                self._pages = LevelStore(
                    self._temporary.enter_context(tempfile.TemporaryDirectory(prefix="ledger-verify-"))
                )
            self._pages.write(WriteBatch(self._unwritten_pages))
        self._unwritten_keys = {}
        self._unwritten_pages = []
        self._unwritten_count = 0
        self._keys.written()

    def _page_row(self, row_key: bytes) -> bytes | None:
        return self._pages.get(row_key)

    def _rows_of(self, minute: int) -> Iterator[bytes]:
        offset = self._last_frames.get(minute, 0)
        while offset:
            assert self._spill is not None
            payload = self._spill.read(offset, SpillFrameType.KEYS)
            offset = _MINUTE.unpack_from(payload)[1]
            yield payload[_MINUTE.size :]

    def close(self) -> None:
        """Close the files; temporary ones are deleted."""
        self._pages.close()
        self._temporary.close()
        if self._spill is not None:
            self._spill.close()


def _is_minute_over(minute: int, time_ms: int) -> bool:
    """Return whether a minute, counted since 1970, is over at ``time_ms``."""
    return (minute + 1) * MINUTE_MS <= time_ms


def needed_frames(spill: SpillFile, first_minute: int, time_ms: int) -> Iterator[tuple[int, SpillFrameType, int]]:
    """Yield the offset, type and end of each frame of keys or ids that a later block could repeat.

    first_minute: the earliest setup minute whose keys can be looked up. time_ms: time of the last verified block.
    """
    for offset, kind, end in spill.scan():
        if kind is SpillFrameType.KEYS:
            is_needed = _MINUTE.unpack(spill.peek(offset, _MINUTE.size))[0] >= first_minute
        elif kind is SpillFrameType.IDS:
            is_needed = not _is_minute_over(_LATEST.unpack(spill.peek(offset, _LATEST.size))[0] // MINUTE_MS, time_ms)
        else:
            is_needed = False
        if is_needed:
            yield offset, kind, end


def copy_frames(spill: SpillFile, frames: Iterable[tuple[int, SpillFrameType, int]], begin: int) -> Iterator[bytes]:
    """Yield ``frames`` for another file, in which the first gets the offset ``begin``. Raises StoreError."""
    last_frames: dict[int, int] = {}
    position = begin
    for offset, kind, _ in frames:
        payload = spill.read(offset, kind)
        if kind is SpillFrameType.KEYS:
            minute = _MINUTE.unpack_from(payload)[0]
            payload = _MINUTE.pack(minute, last_frames.get(minute, 0)) + payload[_MINUTE.size :]
            last_frames[minute] = position
        position += HEADER_BYTES + len(payload)
        yield make_frame(kind, payload)


class SpillFrameType(IntEnum):
    """The types of the frames, the sections of a SpillFile. Values may be added, but never changed."""

    KEYS = 1
    """Record keys of a minute. Payload: the minute (4), the offset of the minute's previous frame or 0 (8), keys (16
    each)."""
    IDS = 2
    """Transactions. Payload: the latest expiry (8), then id (32), expiry in ms (8) and height (8) of each transaction.
    """
    STATE = 3
    """The progress of an audit. Payload: a SavedAudit."""


class SpillFile:
    """A file for data that does not fit into memory, as a sequence of frames (sections with a checksum).

    Raises StoreError for a frame that cannot be read.

    A frame is type (1) | length (4) | CRC-32 of type, length and payload (4) | payload, big endian.
    """

    def __init__(self, file: BinaryIO | None = None, *, name: str = "temporary file") -> None:
        """Use ``file`` from its current position, or a temporary file."""
        self._file = cast("BinaryIO", tempfile.TemporaryFile(prefix="ledger-verify-")) if file is None else file  # noqa: SIM115
        self._name = name
        # Offset 0 stands for no frame.
        self._begin = self._file.tell() or self._file.write(b"\0")

    def append(self, kind: SpillFrameType, payload: bytes) -> int:
        """Append a frame and return its offset, which is never 0."""
        offset = self._file.seek(0, 2)
        self._file.write(make_frame(kind, payload))
        return offset

    def read(self, offset: int, kind: SpillFrameType) -> bytes:
        """Return the payload of the frame at ``offset``."""
        self._file.seek(offset)
        head = self._file.read(HEADER_BYTES)
        if len(head) == HEADER_BYTES:
            header = FrameHeader.parse(head)
            payload = self._file.read(header.length)
            if header.kind == kind and header.matches(payload):
                return payload
        raise StoreError(
            "the file is corrupt",
            where=f"{self._name} at {offset}",
            hint="Delete the file and restart the audit",
        )

    def peek(self, offset: int, size: int) -> bytes:
        """Return the first bytes of the payload of the frame at ``offset``. Its checksum is not verified."""
        self._file.seek(offset + HEADER_BYTES)
        return self._file.read(size)

    def scan(self) -> Iterator[tuple[int, SpillFrameType, int]]:
        """Yield each frame's offset, type and end, up to the first incomplete one. Checksums are not verified."""
        size = self._file.seek(0, 2)
        offset = self._begin
        while offset + HEADER_BYTES <= size:
            self._file.seek(offset)
            kind, length, _ = FrameHeader.parse(self._file.read(HEADER_BYTES))
            end = offset + HEADER_BYTES + length
            if end > size or kind not in set(SpillFrameType):
                return
            yield offset, SpillFrameType(kind), end
            offset = end

    def truncate(self, end: int) -> None:
        """Delete all frames from the offset ``end`` on."""
        self._file.truncate(end)

    def flush(self) -> None:
        """Write buffered data."""
        self._file.flush()

    def close(self) -> None:
        """Close the file."""
        self._file.close()
