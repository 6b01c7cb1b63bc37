"""Removes an incomplete last write from LevelDB's log after a power cut, because LevelDB would take it for damage.

A file system may make a file longer before all of its pages are written; missing pages read as zeros. The write can be
removed, because the store had not yet reported it as successful. All earlier writes are complete.

The log consists of blocks of 32 KiB with fragments: CRC-32C of what follows (4, little-endian, masked), length (2),
kind (1), data. A write is one fragment, or several from a FIRST to a LAST. Source: LevelDB, doc/log_format.md.
"""

import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

BLOCK_BYTES: Final = 32 * 1024
PAGE_BYTES: Final = 4096
"""A page is on the disk as a whole or not at all."""
ZEROS_MIN: Final = 64
"""Shorter runs of zeros may be data: a missing hash is written as 32 zeros."""
_HEADER: Final = struct.Struct("<IHB")
_KIND_OFFSET: Final = 6
_FULL = 1
_FIRST = 2
_MIDDLE = 3
_LAST = 4
_MASK: Final = 0xA282EAD8


class _Fragment(NamedTuple):
    start: int
    """Where its data begins."""
    end: int
    kind: int
    is_good: bool
    """Whether its checksum is right."""


def cut_unfinished_write(db: Path) -> bool:
    """Remove an incomplete last write from the newest log of a LevelDB directory; return whether there was one.

    If the log has any other damage, it is not changed, and the result is False.
    """
    logs = sorted(db.glob("*.log"))
    if not logs:
        return False
    data = logs[-1].read_bytes()
    end = _end_of_whole_writes(data)
    if end is None or not _lacks_page(data, end):
        return False
    with logs[-1].open("r+b") as file:
        file.truncate(end)
        os.fsync(file.fileno())
    return True


def has_zeroed_page(db: Path) -> bool:
    """Return whether the newest log has lost a page. LevelDB may open such a log, without its later writes."""
    logs = sorted(db.glob("*.log"))
    data = logs[-1].read_bytes() if logs else b""
    if not _lacks_page(data, 0):
        return False
    # The zeros may be data, which only the checksums can tell.
    end = _end_of_whole_writes(data)
    return end is None or _lacks_page(data, end)


def find_log_with_hidden_writes(db: Path) -> Path | None:
    """Return a log that has zeros in place of a fragment's header, and a complete write after them.

    LevelDB takes such a header for unused space, and skips the rest of the block without reporting an error.
    """
    for log in sorted(db.glob("*.log")):
        data = log.read_bytes()
        # Checksums are too slow in Python to compute them at every start.
        if _has_zeroed_header(data) and _end_of_whole_writes(data) is None:
            return log
    return None


def whole_writes(data: bytes) -> Iterator[bytes]:
    """Yield the contents of the writes in a log, up to the first damaged one."""
    write = b""
    for fragment in _fragments(data):
        if not fragment.is_good:
            return
        write += data[fragment.start : fragment.end]
        if fragment.kind in {_FULL, _LAST}:
            yield write
            write = b""


def _has_zeroed_header(data: bytes) -> bool:
    for block_start in range(0, len(data), BLOCK_BYTES):
        block_end = min(block_start + BLOCK_BYTES, len(data))
        offset = block_start
        while offset + _HEADER.size <= block_end:
            _, length, kind = _HEADER.unpack_from(data, offset)
            if length == 0 and kind == 0:
                return True
            offset += _HEADER.size + length
    return False


def _end_of_whole_writes(data: bytes) -> int | None:
    """Return where the last complete write in a log ends; None if the log is damaged before this write."""
    end = 0
    is_open = False
    is_broken = False
    for fragment in _fragments(data):
        fits = fragment.is_good and is_open == (fragment.kind in {_MIDDLE, _LAST})
        if fits and fragment.kind in {_FULL, _LAST}:
            if is_broken:
                return None
            end = fragment.end
        is_broken = is_broken or not fits
        is_open = fits and fragment.kind in {_FIRST, _MIDDLE}
    return end


def _fragments(data: bytes) -> Iterator[_Fragment]:
    """Yield the fragments of a log. Each gap is a bad one, so that its neighbours do not look like one write."""
    offset = 0
    while offset + _HEADER.size <= len(data):
        block_end = offset - offset % BLOCK_BYTES + BLOCK_BYTES
        is_padding = block_end - offset < _HEADER.size
        if is_padding:
            offset = block_end
            continue
        fragment = _fragment_at(data, offset, block_end)
        yield fragment
        offset = fragment.end if fragment.is_good else _find_next_write(data, offset + 1, block_end)


def _fragment_at(data: bytes, offset: int, block_end: int) -> _Fragment:
    checksum, length, kind = _HEADER.unpack_from(data, offset)
    end = offset + _HEADER.size + length
    is_good = end <= min(block_end, len(data)) and _masked(_crc32c(data[offset + _KIND_OFFSET : end])) == checksum
    return _Fragment(offset + _HEADER.size, end, kind, is_good)


def _find_next_write(data: bytes, start: int, block_end: int) -> int:
    """Return where the next write begins in a damaged block; the end of the block if none does.

    LevelDB skips the rest of such a block. But a later write in it proves that the damaged one was acknowledged.
    """
    for offset in range(start, min(block_end, len(data)) - _HEADER.size + 1):
        if data[offset + _KIND_OFFSET] in {_FULL, _FIRST} and _fragment_at(data, offset, block_end).is_good:
            return offset
    return block_end


def _lacks_page(data: bytes, start: int) -> bool:
    """Return whether a page after ``start`` has only zeros, because it was never written."""
    while start < len(data):
        end = start - start % PAGE_BYTES + PAGE_BYTES
        page = data[start:end]
        if len(page) >= ZEROS_MIN and not any(page):
            return True
        start = end
    return False


def _masked(checksum: int) -> int:
    return (((checksum >> 15) | (checksum << 17)) + _MASK) & 0xFFFFFFFF


def _crc32c_table() -> tuple[int, ...]:
    values = []
    for value in range(256):
        for _ in range(8):
            value = (value >> 1) ^ (0x82F63B78 if value & 1 else 0)  # noqa: PLW2901 - bit by bit
        values.append(value)
    return tuple(values)


_TABLE: Final = _crc32c_table()


def _crc32c(data: bytes) -> int:
    """Return the CRC-32C, which the standard library does not have."""
    value = 0xFFFFFFFF
    for octet in data:
        value = (value >> 8) ^ _TABLE[(value ^ octet) & 0xFF]
    return value ^ 0xFFFFFFFF
