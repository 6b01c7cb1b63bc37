"""The agent's spool: a log of CDR documents on disk, in order of arrival, until they are processed.

A document is processed when its result is on disk elsewhere: usually a signed record in the outbox.

A spool is a directory::

    FORMAT      the format's name and version
    LOCK        held by the process that has the spool open
    cursor      the position up to which all documents are processed; the file is replaced atomically
    N.seg       a segment: frames one after the other; N, twenty digits, is the sequence number of the first one

``ledgerd.agent.spool.frames`` describes the frames.

Documents are appended in groups, with one sync for each group. After a crash, an incomplete last group is removed at
the next start; no sender was told that it was stored. If a frame is damaged later, it is skipped and reported, and
reading continues at the next valid frame.

One thread may append while another reads and advances.
"""

import contextlib
import os
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from types import MappingProxyType
from typing import Final

from ledger.errors import EncodingError, StoreDamaged, StoreFull
from ledger.storage.durable_files import disk_errors, is_present, store_error_of, sync_directory, write_all
from ledgerd.agent.spool.frames import (
    FRAME_BYTES_MAX,
    HEADER_BYTES,
    WITH_SLIP,
    Frame,
    decode_frames,
    encode_frames,
    find_next_frame,
    intact_frame_at,
    is_interrupted_write,
)
from ledgerd.base.runtime.spool_files import SpoolPosition, check_or_write_format, lock_spool, read_cursor, write_cursor
from ledgerd.cdr.platforms.base import DOCUMENT_BYTES_MAX

READINGS_BYTES_MAX: Final = 32 * 1024 * 1024
"""The size of the cache, which is enough for about 60,000 calls, or 25,000 of Kamailio."""
_OWN_BYTES: Final = 150
"""The memory that an entry of the cache takes in addition to its bytes."""


class ParsedDocumentCache:
    """Caches parsed documents by sequence number. One thread may add while another takes."""

    def __init__(self) -> None:
        self._found: dict[int, bytes] = {}
        self._size = 0
        self._mutex = threading.Lock()

    def add(self, first: int, readings: Mapping[int, bytes]) -> None:
        """Add the parsed documents of a group that begins with sequence number ``first``.

        If the cache is full, the group is not cached.
        """
        size = sum(map(len, readings.values())) + _OWN_BYTES * len(readings)
        with self._mutex:
            if self._size + size <= READINGS_BYTES_MAX:
                self._size += size
                self._found.update({first + place: reading for place, reading in readings.items()})

    def take(self, frames: Sequence[Frame]) -> list[Frame]:
        """Return documents with their parsed forms, and remove these from the cache."""
        with self._mutex:
            if not self._found:
                return list(frames)
            readings = [self._found.pop(frame.sequence, b"") for frame in frames]
            self._size -= sum(len(reading) + _OWN_BYTES for reading in readings if reading)
            if not self._found:
                self._size = 0
        return list(map(Frame.with_reading, frames, readings, strict=True))

    @property
    def is_crowded(self) -> bool:
        """Whether it is more than half full."""
        return 2 * self._size > READINGS_BYTES_MAX


SEGMENT_BYTES: Final = 16 * 1024 * 1024
"""Maximum size of a segment. Processed documents are deleted by whole segments, the last one when there is nothing to
do."""
GROUP_BYTES_MAX: Final = SEGMENT_BYTES // 2
"""Maximum size of a group of documents that is appended at once, so that it always fits into a segment."""
RESERVE_BYTES: Final = 64 * 1024 * 1024
"""The free space that is left on the disk for dead letters and the cursor. New documents may not use it."""

READ_BYTES: Final = FRAME_BYTES_MAX + 512 * 1024
"""The size of one read: at least one whole frame, and about a batch of ordinary documents."""

DISK_FULL_HINT: Final = "Free some space on this disk; senders still have the CDRs that were rejected"


@dataclass(frozen=True, slots=True)
class DamagedBytes:
    """A damaged part of the spool."""

    error: StoreDamaged
    """An error that names file and offset."""
    data: bytes
    """The damaged bytes; empty if a file is missing."""
    records: int
    """The number of lost documents; at the end of the spool, the smallest possible number."""


@dataclass(frozen=True, slots=True)
class SpoolBatch:
    """The documents and damaged parts that one read returned, and the position after them."""

    end: SpoolPosition
    frames: list[Frame] = field(default_factory=list)
    damages: list[DamagedBytes] = field(default_factory=list)


class Spool:
    """An open spool, locked against other processes until ``close``.

    Attributes:
        directory: where its files are.
        notices: problems found or repaired at the start, one sentence each.
    """

    def __init__(self, directory: Path, *, reserve_bytes: int = RESERVE_BYTES) -> None:
        """Open the spool in ``directory``, or create it.

        reserve_bytes: the free space that ``append`` leaves on the disk. Raises StoreLocked, StoreVersion, or
        StoreError if the disk fails.
        """
        self.notices: list[str] = []
        self.directory = directory
        self._reserve_bytes = reserve_bytes
        self._mutex = threading.Lock()
        self._readings = ParsedDocumentCache()
        self._fd = self._fd_segment = -1
        self._segments: list[int] = []
        self._cursor = self._end = SpoolPosition(1, 0, 1)
        with disk_errors(directory):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._lock = lock_spool(directory)
        try:
            with disk_errors(directory):
                self._open()
        except BaseException:
            self.close()
            raise

    # -- state -------------------------------------------------------------------------------------------------------

    @property
    def cursor(self) -> SpoolPosition:
        """Return the position of the first document that is not processed."""
        return self._cursor

    @property
    def end(self) -> SpoolPosition:
        """Return the position for the next document; everything before it is on disk."""
        return self._end

    @property
    def backlog(self) -> int:
        """Return the number of documents that are not processed."""
        return self._end.sequence - self._cursor.sequence

    # -- writing -----------------------------------------------------------------------------------------------------

    def append(
        self,
        documents: Sequence[tuple[int, bytes]],
        *,
        time_ms: int,
        readings: Mapping[int, bytes] = MappingProxyType({}),
    ) -> None:
        """Write ``(kind, document)`` pairs; all are on disk on return.

        readings: parsed forms of some documents by position in the group, cached in memory for the next ``read``.
        Raises EncodingError for a document beyond DOCUMENT_BYTES_MAX or a group beyond GROUP_BYTES_MAX, StoreFull or
        StoreError if the disk fails; then nothing of the group is stored.
        """
        size = sum(len(document) + HEADER_BYTES for _, document in documents)
        if size > GROUP_BYTES_MAX or any(
            len(data) > DOCUMENT_BYTES_MAX and not _fits_with_slip(kind, data) for kind, data in documents
        ):
            expected = f"at most {DOCUMENT_BYTES_MAX} bytes each and {GROUP_BYTES_MAX} bytes in total"
            raise EncodingError(
                "the documents are too large for the spool", where="documents", expected=expected, actual=size
            )
        self._check_room(size)
        end = self._position_for_group(size)
        data, after = encode_frames(documents, end, time_ms)
        try:
            self._open_for_writing(end.segment, end.offset)
            write_all(self._fd, data, end.offset)
            os.fdatasync(self._fd)
        except OSError as error:
            # After a failed sync, it is unknown what is on disk. So the bytes are removed, and the sender sends them
            # again.
            self._undo_write(end.offset)
            raise store_error_of(error, self._path(end.segment)) from error
        if readings:
            self._readings.add(end.sequence, readings)
        # After a crash before this line, the documents are delivered although no sender was told that they are stored.
        self._end = after

    def _position_for_group(self, size: int) -> SpoolPosition:
        """Return where a group of ``size`` bytes is written: in a new segment if the current one is full."""
        end = self._end
        if end.offset and end.offset + size > SEGMENT_BYTES:
            # The new segment is set before its file exists, so that nothing more is written to the old one, whatever
            # fails.
            end = SpoolPosition(end.sequence, 0, end.sequence)
            with self._mutex:
                self._segments.append(end.segment)
                self._end = end
        return end

    def _check_room(self, size: int) -> None:
        free = self._free_bytes()
        if free < self._reserve_bytes + size:
            raise StoreFull(
                "the disk is nearly full",
                where=str(self.directory),
                expected=f"at least {self._reserve_bytes + size} bytes free",
                actual=free,
                hint=DISK_FULL_HINT,
            )

    def _free_bytes(self) -> int:
        disk = os.statvfs(self.directory)
        return disk.f_bavail * disk.f_frsize

    def _open_for_writing(self, segment: int, end: int) -> None:
        """Continue writing in ``segment``, truncated at ``end``."""
        if self._fd_segment == segment:
            return
        self._close_file()
        self._fd = os.open(self._path(segment), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        os.ftruncate(self._fd, end)
        os.fsync(self._fd)
        # Otherwise, a crash may remove the name of a new file from the directory, and with it all its bytes.
        sync_directory(self.directory)
        self._fd_segment = segment

    def _undo_write(self, end: int) -> None:
        if self._fd >= 0:
            # If this fails, too, the file is truncated when it is opened for the next group.
            with contextlib.suppress(OSError):
                os.ftruncate(self._fd, end)
        self._close_file()

    def _close_file(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
        self._fd = self._fd_segment = -1

    # -- reading -----------------------------------------------------------------------------------------------------

    @property
    def is_cache_crowded(self) -> bool:
        """Whether the parsed forms of further documents may soon be dropped, unless the reader catches up."""
        return self._readings.is_crowded

    def read(self, start: SpoolPosition, *, count_max: int, bytes_max: int = DOCUMENT_BYTES_MAX) -> SpoolBatch:
        """Return the documents from ``start`` on, at least one if there is any, and the damaged parts between them.

        Stops after ``count_max`` documents, or when ``bytes_max`` is reached. Raises StoreError.
        """
        frames: list[Frame] = []
        damages: list[DamagedBytes] = []
        limit = self._end
        position = start
        size = 0
        while len(frames) < count_max and size < bytes_max and position < limit:
            path = self._path(position.segment)
            try:
                stop = limit.offset if position.segment == limit.segment else path.stat().st_size
                if position.offset >= stop:
                    position = self._next_segment(position, limit, damages)
                    continue
                data = _read(path, position.offset, min(stop - position.offset, READ_BYTES))
            except FileNotFoundError:
                position = self._next_segment(position, limit, damages)
                continue
            except OSError as error:
                raise store_error_of(error, path) from error
            found, position, size = decode_frames(data, position, count_max - len(frames), bytes_max, size)
            frames += self._readings.take(found)
            if not found:
                position = self._skip_damaged_bytes(position, stop, limit, damages)
        return SpoolBatch(position, frames, damages)

    def _next_segment(
        self, position: SpoolPosition, limit: SpoolPosition, damages: list[DamagedBytes]
    ) -> SpoolPosition:
        """Return the start of the next segment; report missing data before it as damaged."""
        after = self._segment_after(position, limit)
        if after.sequence != position.sequence:
            error = StoreDamaged(
                "records are missing",
                where=f"{self._path(position.segment)} at {position.offset}",
                expected=f"records {position.sequence} to {after.sequence - 1}",
            )
            damages.append(DamagedBytes(error, b"", after.sequence - position.sequence))
        return after

    def _segment_after(self, position: SpoolPosition, limit: SpoolPosition) -> SpoolPosition:
        """Return the start of the next segment; ``limit``, the end of the spool, if ``position`` is in the last one."""
        if position.segment == limit.segment:
            return limit
        with self._mutex:
            first = next(segment for segment in self._segments if segment > position.segment)
        return SpoolPosition(first, 0, first)

    def _skip_damaged_bytes(
        self, position: SpoolPosition, stop: int, limit: SpoolPosition, damages: list[DamagedBytes]
    ) -> SpoolPosition:
        """Return the position of the next intact frame, and report the skipped bytes as damaged."""
        path = self._path(position.segment)
        with disk_errors(path):
            data = _read(path, position.offset, stop - position.offset)
        skipped, header = find_next_frame(data, position.offset)
        after = (
            SpoolPosition(position.segment, position.offset + skipped, header.sequence)
            if header is not None
            else self._segment_after(position, limit)
        )
        damage = StoreDamaged(f"{skipped} bytes are corrupt", where=f"{path} at {position.offset}")
        damages.append(DamagedBytes(damage, data[:skipped], after.sequence - position.sequence))
        return after

    # -- deleting processed documents --------------------------------------------------------------------------------

    def advance(self, position: SpoolPosition) -> None:
        """Save that everything before ``position`` is processed, and delete the segments before it.

        If this raises StoreError, the documents may be processed again after a crash, which does no harm.
        """
        with self._mutex:
            for this, following in pairwise(self._segments):
                if position.segment == this and position.sequence == following:
                    position = SpoolPosition(following, 0, following)
            passed = [segment for segment in self._segments if segment < position.segment]
        self._cursor = position
        with disk_errors(self.directory / "cursor"):
            write_cursor(self.directory, position)
            for segment in passed:
                # Only after the cursor is on disk: after a crash here, the next start deletes the file.
                self._path(segment).unlink(missing_ok=True)
        with self._mutex:
            self._segments = [segment for segment in self._segments if segment >= position.segment]

    def delete_if_processed(self) -> None:
        """Delete the last segment if all its documents are processed, even if their records are not delivered yet.

        Call it when there is nothing else to do. Otherwise, processed documents would stay on disk until their segment
        is full. Never call it while another thread calls ``append`` or ``advance``. If it raises StoreError, the
        segment is deleted by the next call of this method or of ``advance``.
        """
        end = self._end
        if self._cursor.sequence != end.sequence:
            return
        if end.sequence != end.segment:
            # As long as a deleted file is open, it takes space on the disk.
            self._close_file()
            with self._mutex:
                self._segments.append(end.sequence)
                self._end = SpoolPosition(end.sequence, 0, end.sequence)
        elif self._cursor == end and self._segments == [end.segment]:
            return
        # This is also done if a new segment was already begun for a group that could not be written.
        self.advance(self._end)

    def close(self) -> None:
        """Close the files and release the lock; a second call does nothing."""
        self._close_file()
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    # -- start -------------------------------------------------------------------------------------------------------

    def _path(self, segment: int) -> Path:
        return self.directory / f"{segment:020}.seg"

    def _open(self) -> None:
        check_or_write_format(self.directory)
        segments = sorted(int(path.stem) for path in self.directory.glob("*.seg") if path.stem.isdecimal())
        cursor = read_cursor(self.directory)
        if cursor is None:
            first = segments[0] if segments else 1
            cursor = SpoolPosition(first, 0, first)
            if segments:
                self.notices.append("the spool cursor is unreadable: everything in the spool will be delivered again")
            write_cursor(self.directory, cursor)
        for segment in [segment for segment in segments if segment < cursor.segment]:
            self._path(segment).unlink()
            segments.remove(segment)
        end = SpoolPosition(cursor.sequence, 0, cursor.sequence)
        if segments:
            end = self._recover_tail(segments[-1], cursor)
        if end.sequence < cursor.sequence:
            self.notices.append(
                f"records {end.sequence} to {cursor.sequence - 1} are missing, but had already been delivered"
            )
            end = SpoolPosition(cursor.sequence, 0, cursor.sequence)
        if end.segment not in segments:
            segments.append(end.segment)
        self._segments = segments
        self._cursor = cursor
        self._end = end
        self._open_for_writing(end.segment, end.offset)

    def _recover_tail(self, segment: int, cursor: SpoolPosition) -> SpoolPosition:
        """Remove the remains of an interrupted write from the last segment, and return the segment's end.

        Damaged bytes are not removed, because ``read`` has to report them. If the segment ends with damaged bytes, the
        next documents are written to a new segment.
        """
        path = self._path(segment)
        position = cursor if cursor.segment == segment else SpoolPosition(segment, 0, segment)
        size = path.stat().st_size
        if size < position.offset:
            self.notices.append(
                f"{path}: the file ends at byte {size}, but records up to byte {position.offset} were delivered"
            )
            return SpoolPosition(position.sequence, 0, position.sequence)
        data = _read(path, position.offset, size - position.offset)
        begin = position.offset
        index = 0
        while index < len(data):
            header = intact_frame_at(data, index, begin + index)
            if header is None:
                skipped, header = find_next_frame(data[index:], begin + index)
                if header is None:
                    break
                index += skipped
            index += HEADER_BYTES + header.length
            position = SpoolPosition(segment, begin + index, header.sequence + 1)
        rest = data[position.offset - begin :]
        if rest and not is_interrupted_write(rest, position.offset):
            self.notices.append(f"{path} at byte {position.offset}: {len(rest)} bytes are corrupt")
            return SpoolPosition(position.sequence + 1, 0, position.sequence + 1)
        if rest:
            self.notices.append(f"{path} at byte {position.offset}: removed {len(rest)} bytes of an incomplete write")
        return position


def has_spool(directory: Path) -> bool:
    """Return whether an agent's directory has a spool. That of the carrier's chain has only dead letters."""
    return is_present(directory / "cursor") or any(directory.glob("*.seg"))


def _read(path: Path, offset: int, size: int) -> bytes:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.pread(fd, max(size, 0), offset)
    finally:
        os.close(fd)


def _fits_with_slip(kind: int, data: bytes) -> bool:
    return bool(kind & WITH_SLIP) and HEADER_BYTES + len(data) <= FRAME_BYTES_MAX
