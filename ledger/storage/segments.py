"""Append-only files of encoded transactions (bodies), each in a frame with a checksum.

A frame is ``"LSEG" | length (4) | CRC-32 of length, tx id and body (4) | tx id (32) | body``, in big endian. If it
begins with ``"LSEZ"``, the body is compressed with Zstandard; length and CRC are of the compressed body. Files are
named ``%08d.seg``, counted from 0. The tail, which the store records, is the end of the valid bodies in the last file;
bytes beyond it were never acknowledged.
"""

import contextlib
import errno
import itertools
import os
import struct
import zlib
from collections.abc import Iterator, Mapping, Sequence
from compression import zstd
from functools import partial
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import StoreDamaged, StoreError
from ledger.storage.durable_files import (
    disk_errors,
    is_present,
    store_error_of,
    sync_directory,
    write_all,
)
from ledger.storage.store import BodyReader

SEGMENT_BYTES: Final = 64 << 20
"""Size at which the next segment is begun; a larger batch still goes into one file."""

REPAIR: Final = (
    "Restore the data directory from a backup. Alternatively, run ledgerctl node repair, and the node will sync "
    "from its peers"
)
"""How to repair a damaged store.

Never advise to delete the whole directory: the vault beside the store has no copy, and old blocks may have none.
"""
FROM_PEERS: Final = "A running node fetches the damaged data from its peers. If no peer has it, restore a backup"

POINTER: Final = struct.Struct(">III")
"""Position of a body: segment, offset of its frame, length of the body."""

PORTION_BYTES: Final = 1 << 20
"""Segments are read in pieces of this size. A body that is larger is read in one piece."""

SMALL_BYTES: Final = 8 * 1024
"""Opening a file takes longer than reading a body as short as this."""
GAP_BYTES: Final = 16 * 1024
"""If fewer bytes than this are between two bodies, they are read together, because opening a file is slow."""

LEVEL: Final = -1
"""Compression level of Zstandard: saves a third for half a microsecond a record, and a tenth of that when reading.

Level 1 saves 2 % more, and takes twice as long to read.
"""
PACKED_FROM_BYTES: Final = 1_024
"""Shorter bodies, with one or two records, are not compressed: it would hardly save anything."""
BODY_BYTES_MAX: Final = 64 << 20
"""Longest decompressed body: far more than any transaction may have."""

_MAGIC: Final = b"LSEG"
_PACKED: Final = b"LSEZ"
_FRAME: Final = struct.Struct(">4sII32s")
FRAME_BYTES: Final = _FRAME.size
"""Size of a frame without the body."""
_CHECKED: Final = struct.Struct(">I32s")


class Segments:
    """The files with the encoded transactions of a store. One thread may write, any number may read."""

    def __init__(self, directory: Path, *, is_read_only: bool = False) -> None:
        """is_read_only: the files belong to another store and are only read."""
        self._directory = directory
        self.is_read_only = is_read_only
        self.tail = (0, 0)
        """The last segment, and the position up to which bodies count; moved by the owner after the commit."""
        self._fd = -1
        self._fd_segment = -1

    def path(self, segment: int) -> Path:
        """Return the file of ``segment``, counted from 0."""
        return self._directory / _name_of(segment)

    def make_directory(self) -> None:
        """Create the directory of the segments if it does not exist. Raises OSError."""
        if not self.is_read_only:
            self._directory.mkdir(exist_ok=True)

    def recover(self, tail: tuple[int, int], sizes: dict[int, int]) -> None:
        """Check that every segment has its full size, and cut off bytes beyond ``tail``, the recorded end.

        Nothing is cut off if the files are only read. sizes: the valid size of each earlier segment. Raises
        StoreDamaged naming the file.
        """
        self.tail = tail
        last, end = tail
        there = self._sizes()
        for segment, size in [*sorted(sizes.items()), *([tail] if end else [])]:
            found = there.get(_name_of(segment))
            if found is None or found < size:
                raise StoreDamaged(
                    "a segment file is missing" if found is None else "a segment file is truncated",
                    where=str(self.path(segment)),
                    expected=f"{size} bytes",
                    actual="" if found is None else f"{found} bytes",
                    hint=REPAIR,
                )
        if self.is_read_only:
            return
        for name in there:
            number, _, ending = name.partition(".")
            if ending == "seg" and number.isdecimal() and int(number) > last:
                (self._directory / name).unlink()
        if is_present(self.path(last)):
            self._open_for_writing(last, end)
        sync_directory(self._directory)

    def _sizes(self) -> dict[str, int]:
        """Return the size of each segment file by its name; all are read together, so that a node starts faster."""
        sizes = {}
        with contextlib.suppress(FileNotFoundError), os.scandir(self._directory) as entries:
            for entry in entries:
                # Another store may delete its files meanwhile.
                with contextlib.suppress(FileNotFoundError):
                    if entry.is_file():
                        sizes[entry.name] = entry.stat().st_size
        return sizes

    def append(self, bodies: Sequence[tuple[bytes, bytes]]) -> tuple[list[bytes], tuple[int, int]]:
        """Append encoded transactions and sync them; return their positions, and the new end for the store to record.

        Raises StoreFull or StoreError; the bytes written until then are beyond the recorded end, and do not count.
        """
        pieces: list[bytes] = []
        ends = [0]
        crc32 = zlib.crc32
        size = 0
        for tx_id, body in bodies:
            magic, packed = _compress_body(body) if len(body) >= PACKED_FROM_BYTES else (_MAGIC, body)
            length = len(packed)
            crc = crc32(packed, crc32(_CHECKED.pack(length, tx_id)))
            pieces += (_FRAME.pack(magic, length, crc, tx_id), packed)
            size += FRAME_BYTES + length
            ends.append(size)
        segment, start = self.tail
        if start and start + size > SEGMENT_BYTES:
            segment = segment + 1
            start = 0
        pointers = [
            POINTER.pack(segment, start + begin, end - begin - FRAME_BYTES) for begin, end in itertools.pairwise(ends)
        ]
        try:
            if self._fd_segment != segment:
                self._open_for_writing(segment, start)
            write_all(self._fd, b"".join(pieces), start)
            os.fdatasync(self._fd)
        except OSError as error:
            self._cut_failed_write()
            raise store_error_of(error, self.path(segment)) from error
        return pointers, (segment, start + size)

    def _open_for_writing(self, segment: int, end: int) -> None:
        """Open ``segment`` for writing, and cut off what is beyond ``end``."""
        self.close()
        path = self.path(segment)
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        # Set before anything can fail: ``_cut_failed_write`` must cut off only what is beyond the tail.
        self._fd_segment = segment
        os.ftruncate(self._fd, end)
        os.fsync(self._fd)
        # Without this a crash may forget the name of a new file, and with it all its bytes.
        sync_directory(self._directory)

    def _cut_failed_write(self) -> None:
        """Cut off the bytes of a failed write."""
        segment, end = self.tail
        if self._fd >= 0:
            # If this fails too, the file is cut when it is opened for the next write.
            with contextlib.suppress(OSError):
                os.ftruncate(self._fd, end if self._fd_segment == segment else 0)
        self.close()

    def _read_frames(self, segment: int, offset: int, end: int | None = None) -> Iterator[tuple[int, bytes]]:
        """Yield the undamaged transactions of a segment, with their frames, in portions.

        Yields the offset and the bytes of each portion. Reads from ``offset`` up to ``end``, or to the first damaged
        transaction.
        """
        path = self.path(segment)
        while end is None or offset < end:
            size = PORTION_BYTES if end is None else min(PORTION_BYTES, end - offset)
            portion = _read_at(path, offset, size)
            used = _valid_length(portion)
            if not used:
                # The portion begins with a body that is larger than a portion, or with damaged data.
                _, length, _, _ = _FRAME.unpack(portion[: _FRAME.size].ljust(_FRAME.size, b"\0"))
                size = _FRAME.size + length
                portion = _read_at(path, offset, size if end is None else min(size, end - offset))
                used = _valid_length(portion)
            if not used:
                return
            yield offset, portion[:used]
            offset += used

    def check(self, segment: int, end: int, offset: int = 0) -> Iterator[int]:
        """Verify the checksums of a segment from ``offset`` up to ``end``; yield the end of each verified portion.

        The bytes are read from the disk, not from memory. Raises StoreDamaged at the first damaged transaction: where
        the next one begins is then unknown.
        """
        path = self.path(segment)
        _drop_from_page_cache(path, offset, end - offset)
        for begin, frames in self._read_frames(segment, offset, end):
            offset = begin + len(frames)
            _drop_from_page_cache(path, begin, len(frames))
            yield offset
        if offset < end:
            raise StoreDamaged("a stored transaction is damaged", where=f"{path} at {offset}", hint=FROM_PEERS)

    def body_pointers(self, segment: int, end: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield the id and position of each transaction in a segment, up to the offset ``end``.

        Checksums are not verified. Raises StoreDamaged where no transaction begins at the expected offset.
        """
        path = self.path(segment)
        offset = 0
        while offset < end:
            magic, length, _, tx_id = _FRAME.unpack(_read_at(path, offset, _FRAME.size).ljust(_FRAME.size, b"\0"))
            if magic not in {_MAGIC, _PACKED}:
                raise StoreDamaged("a stored transaction is damaged", where=f"{path} at {offset}", hint=FROM_PEERS)
            yield tx_id, POINTER.pack(segment, offset, length)
            offset += _FRAME.size + length

    def numbers(self) -> list[int]:
        """Return the numbers of the existing files, ascending."""
        names = (name.partition(".") for name in self._sizes())
        return sorted(int(number) for number, _, ending in names if ending == "seg" and number.isdecimal())

    def scan_body_pointers(self, segment: int, offset: int = 0) -> Iterator[tuple[bytes, bytes]]:
        """Yield the id and the position of each transaction in a segment, from ``offset`` to the first damaged one.

        This includes transactions beyond the end that the store has recorded. Raises StoreError if the file cannot be
        read for a reason other than damage.
        """
        while portion := self.scan_portion(segment, offset):
            yield from portion
            offset = end_of_body(portion[-1][1])

    def scan_portion(self, segment: int, offset: int) -> list[tuple[bytes, bytes]]:
        """Return the first results of ``scan_body_pointers``: those of about PORTION_BYTES of the file."""
        frames = b""
        with contextlib.suppress(StoreDamaged):
            _, frames = next(self._read_frames(segment, offset), (offset, b""))
        pointers = []
        begin = 0
        while begin < len(frames):
            _, length, _, tx_id = _FRAME.unpack_from(frames, begin)
            pointers.append((tx_id, POINTER.pack(segment, offset + begin, length)))
            begin += _FRAME.size + length
        return pointers

    def scan_beyond_tail(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the id and the position of each whole transaction beyond the recorded end."""
        last, end = self.tail
        for segment in self.numbers():
            if segment >= last:
                yield from self.scan_body_pointers(segment, end if segment == last else 0)

    def delete(self, segment: int) -> None:
        """Delete the file of a segment, if it is still there. Raises StoreError."""
        path = self.path(segment)
        with disk_errors(path):
            path.unlink(missing_ok=True)
            sync_directory(self._directory)

    def read(self, tx_id: bytes, pointer: bytes) -> bytes:
        """Return the encoded transaction ``tx_id``, which is at ``pointer``. Raises StoreDamaged if it is damaged."""
        if len(pointer) != POINTER.size:
            raise StoreDamaged("a pointer to a transaction body has the wrong length", where=tx_id.hex(), hint=REPAIR)
        place = _body_position(tx_id, pointer)
        path = self.path(place.segment)
        offset = place.begin
        body = bodies_at(path, [place])[0]
        if body is None:
            raise StoreDamaged(
                f"the body of transaction {tx_id.hex()} is damaged", where=f"{path} at {offset}", hint=FROM_PEERS
            )
        return body

    def body_readers(self, pointers: Mapping[bytes, bytes], bytes_max: int) -> list[BodyReader]:
        """Return functions that read the transactions at ``pointers``; each reads several that are close together.

        bytes_max: larger transactions are left out. Transactions that cannot be read are missing in the results: for
        these, ``read`` raises the error.
        """
        return [partial(self._read_group, stretch) for stretch in _group_nearby_bodies(pointers, bytes_max)]

    def _read_group(self, stretch: list[BodyPosition]) -> dict[bytes, bytes]:
        with contextlib.suppress(StoreError):
            bodies = bodies_at(self.path(stretch[0].segment), stretch)
            return {place.tx_id: body for place, body in zip(stretch, bodies, strict=True) if body is not None}
        return {}

    def close(self) -> None:
        """Close the file to which transactions are appended."""
        if self._fd >= 0:
            os.close(self._fd)
        self._fd = self._fd_segment = -1


def end_of_body(pointer: bytes) -> int:
    """Return the offset in its segment at which the frame of a transaction ends."""
    _, offset, length = POINTER.unpack(pointer)
    return int(offset + FRAME_BYTES + length)


def _name_of(segment: int) -> str:
    return f"{segment:08d}.seg"


class BodyPosition(NamedTuple):
    """The id of a transaction, and where it is in the segment files."""

    segment: int
    begin: int
    end: int
    tx_id: bytes


def _body_position(tx_id: bytes, pointer: bytes) -> BodyPosition:
    segment, offset, length = POINTER.unpack(pointer)
    return BodyPosition(segment, offset, offset + _FRAME.size + length, tx_id)


def _group_nearby_bodies(pointers: Mapping[bytes, bytes], bytes_max: int) -> Iterator[list[BodyPosition]]:
    """Group transactions that are close together in one segment; leave out larger ones than ``bytes_max``."""
    stretch: list[BodyPosition] = []
    in_segment = -1
    first = 0
    last = 0
    # Numbers are big endian, so pointers sort by place.
    for tx_id, pointer in sorted(pointers.items(), key=itemgetter(1)):
        if len(pointer) != POINTER.size:
            continue
        segment, begin, length = POINTER.unpack(pointer)
        if length > bytes_max:
            continue
        end = begin + FRAME_BYTES + length
        if segment != in_segment or begin - last > GAP_BYTES or end - first > PORTION_BYTES:
            if stretch:
                yield stretch
            stretch = []
            in_segment = segment
            first = begin
        stretch.append(BodyPosition(segment, begin, end, tx_id))
        last = end
    if stretch:
        yield stretch


def bodies_at(path: Path, places: list[BodyPosition]) -> list[bytes | None]:
    """Read the transactions at ``places`` (ascending) of one segment; None stands for a damaged one.

    Raises StoreDamaged if the file is missing or unreadable, and StoreError for other errors of the operating system.
    """
    first = places[0].begin
    data = _read_at(path, first, max(place.end for place in places) - first)
    return [_body_in(data, begin - first, end - begin - _FRAME.size, tx_id) for _, begin, end, tx_id in places]


def _body_in(data: bytes, offset: int, length: int, tx_id: bytes) -> bytes | None:
    """Return the encoded transaction ``tx_id``, whose frame begins at ``offset`` of ``data``; None if it is damaged."""
    begin = offset + _FRAME.size
    body = data[begin : begin + length]
    crc = zlib.crc32(body, zlib.crc32(_CHECKED.pack(length, tx_id)))
    magic = data[offset : offset + len(_MAGIC)]
    if len(body) != length or data[offset:begin] != _FRAME.pack(magic, length, crc, tx_id):
        return None
    return body if magic == _MAGIC else _decompress_body(body) if magic == _PACKED else None


def _compress_body(body: bytes) -> tuple[bytes, bytes]:
    """Compress an encoded transaction if that makes it shorter; return the mark for its frame, and the bytes."""
    packed = zstd.compress(body, LEVEL)
    return (_PACKED, packed) if len(packed) < len(body) else (_MAGIC, body)


def _decompress_body(packed: bytes) -> bytes | None:
    """Return the decompressed transaction, None if it is damaged."""
    unpacker = zstd.ZstdDecompressor()
    try:
        body = unpacker.decompress(packed, BODY_BYTES_MAX)
    except zstd.ZstdError:
        return None
    return body if unpacker.eof and not unpacker.unused_data else None


def _read_at(path: Path, offset: int, size: int) -> bytes:
    """Return up to ``size`` bytes of a segment. Raises StoreDamaged if they are missing or unreadable, StoreError."""
    try:
        # Not blocking, in case there is a pipe with the name of a segment.
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            # No more than the file has: a forged pointer may ask for gigabytes.
            return os.pread(fd, min(size, os.fstat(fd).st_size), offset)
        finally:
            os.close(fd)
    except FileNotFoundError as error:
        raise StoreDamaged("a segment file is missing", where=str(path), hint=REPAIR) from error
    except OSError as error:
        if error.errno == errno.EIO:
            # A sector that cannot be read any more.
            raise StoreDamaged("disk I/O error", where=f"{path} at {offset}", hint=FROM_PEERS) from error
        raise store_error_of(error, path) from error


def _drop_from_page_cache(path: Path, offset: int, size: int) -> None:
    """Remove part of a file from the page cache, so that the next read is from the disk and no memory is used."""
    with contextlib.suppress(OSError):
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            os.posix_fadvise(fd, offset, size, os.POSIX_FADV_DONTNEED)
        finally:
            os.close(fd)


def _valid_length(data: bytes) -> int:
    """Return how many bytes at the beginning of ``data`` are complete transactions with right checksums."""
    view = memoryview(data)
    offset = 0
    while len(view) - offset >= _FRAME.size:
        magic, length, crc, tx_id = _FRAME.unpack_from(view, offset)
        body = view[offset + _FRAME.size : offset + _FRAME.size + length]
        if magic not in {_MAGIC, _PACKED} or len(body) != length:
            break
        if zlib.crc32(body, zlib.crc32(_CHECKED.pack(length, tx_id))) != crc:
            break
        offset += _FRAME.size + length
    return offset
