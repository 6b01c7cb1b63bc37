"""Reads a statement's ZIP archive, and refuses one in which another program could find other files."""

import struct
from collections import Counter
from collections.abc import Generator, Iterator
from hashlib import file_digest
from io import BufferedIOBase
from typing import Final, cast
from zipfile import ZipFile

from ledger.errors import InvalidProof

PART_BYTES_MAX: Final = 16 * 2**20
"""The limit for a line, and for a file that is read at once."""
_LOCAL_HEADER: Final = struct.Struct("<26xHH")
_DESCRIPTOR_BYTES_MAX: Final = 24
_UNICODE_PATH: Final = 0x7075


def check_layout(archive: ZipFile) -> None:
    """Raise InvalidProof if a file is there twice, has a second name, or is missing from the archive's directory."""
    for name, count in Counter(archive.namelist()).items():
        if count > 1:
            raise InvalidProof("the archive contains a file twice", actual=name)
    assert archive.fp is not None
    end = 0
    for member in sorted(archive.infolist(), key=lambda member: member.header_offset):
        _check_adjacent(end, member.header_offset)
        archive.fp.seek(member.header_offset)
        name_bytes, extra_bytes = _LOCAL_HEADER.unpack(archive.fp.read(_LOCAL_HEADER.size))
        local_extra = archive.fp.read(name_bytes + extra_bytes)[name_bytes:]
        if _UNICODE_PATH in {*_field_ids(member.extra), *_field_ids(local_extra)}:
            raise InvalidProof("a file in the archive has two names", actual=member.filename)
        end = archive.fp.tell() + member.compress_size
    _check_adjacent(end, archive.start_dir)


def _check_adjacent(end: int, start: int) -> None:
    if not 0 <= start - end <= _DESCRIPTOR_BYTES_MAX:
        raise InvalidProof("the archive contains data outside its files")


def _field_ids(extra: bytes) -> Iterator[int]:
    offset = 0
    while offset + 4 <= len(extra):
        field_id, size = struct.unpack_from("<HH", extra, offset)
        yield field_id
        offset += 4 + size


def read_small_file(archive: ZipFile, name: str) -> bytes:
    """Return the contents of a file. Raises InvalidProof if it is missing or too large."""
    if name not in archive.namelist():
        raise InvalidProof("the file is missing", where=name)
    if archive.getinfo(name).file_size > PART_BYTES_MAX:
        raise InvalidProof("the file is larger than 16 MiB", where=name)
    with archive.open(name) as file:
        return file.read(PART_BYTES_MAX)


def read_lines(archive: ZipFile, name: str) -> Generator[str]:
    """Yield the lines of a text file. Raises InvalidProof if one is too long."""
    with archive.open(name) as file:
        while line := file.readline(PART_BYTES_MAX):
            if len(line) == PART_BYTES_MAX:
                raise InvalidProof("a line is longer than 16 MiB", where=name)
            yield line.decode()


def hash_file(archive: ZipFile, name: str) -> str:
    """Return the SHA-256 of a file."""
    with archive.open(name) as file:
        return file_digest(cast("BufferedIOBase", file), "sha256").hexdigest()
