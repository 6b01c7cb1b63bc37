"""Finds the rotations of a followed file, and reads them whether or not they are compressed.

Source: docs/operate/sources.md, "Rotation".
"""

import bz2
import gzip
import io
import lzma
import os
import re
import stat
import zlib
from collections.abc import Callable, Iterable
from compression import zstd
from pathlib import Path
from typing import IO, Final, NamedTuple

from ledger.errors import StoreError

HEAD_BYTES: Final = 16 * 1024
"""A file is recognised by this much of its beginning, which is longer than any platform's column names."""
_PIECE_BYTES: Final = 64 * 1024
_UNPACKERS: Final[dict[str, Callable[[IO[bytes]], io.BufferedIOBase] | None]] = {
    ".gz": lambda packed: gzip.GzipFile(fileobj=packed),
    ".bz2": bz2.BZ2File,
    ".xz": lzma.LZMAFile,
    ".zst": zstd.ZstdFile,
    **dict.fromkeys((".lz4", ".lz", ".lzo", ".zip", ".7z", ".Z")),
}
"""By the ending of a compressed file's name; None for a format that cannot be read."""
_NUMBER_OR_DATE: Final = re.compile(r"[-._](\d[-\w:]*(\.\d+)*|old)")
_BEFORE_EXTENSION: Final = re.compile(r"\.\d+|[-._]\d{4}-?\d\d-?\d\d[-\d]*")
"""As with logrotate's ``extension``. A name such as ``cdr-2.csv`` is more likely another switch's file."""
_COUNTER: Final = re.compile(r"\.(\d{1,3})")
"""A longer number is a date or a time."""


class RotationMoved(Exception):
    """A rotation was renamed or compressed after it was listed, so that the directory has to be listed again."""


class Rotation(NamedTuple):
    """A file that may be an earlier generation of the followed one."""

    path: Path
    modified_ns: int
    size: int
    inode: int
    has_usual_name: bool
    """It has a number or a date. Any other file is read only if it turns out to be the one that was being read."""
    number: int | None
    """As in ``Master.csv.2.gz``; None if it has a date or another name."""

    @property
    def is_packed(self) -> bool:
        """Whether it is compressed."""
        return self.path.suffix in _UNPACKERS


class OpenFile:
    """A followed file or a rotation. Offsets are those of the uncompressed text. Methods raise OSError.

    Attributes:
        is_packed: it is compressed, and so no longer grows.
        is_damaged: it is compressed, and could not be read beyond some point.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.is_packed = False
        self.is_damaged = False
        # Opening a pipe would otherwise wait for its writer.
        self._fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        if not stat.S_ISREG(self.status().st_mode):
            self.close()
            raise StoreError("the path must be a regular file", where=str(path))

    def status(self) -> os.stat_result:
        """Return the status of the file, even if it has been renamed or deleted."""
        return os.fstat(self._fd)

    def read(self, offset: int, count: int) -> bytes:
        """Return ``count`` bytes, or fewer at the end."""
        return os.pread(self._fd, count, offset)

    def reopen_for_writing(self) -> int:
        """Return a new descriptor of this very file, even if it has been renamed."""
        return os.open(f"/proc/self/fd/{self._fd}", os.O_WRONLY | os.O_CLOEXEC)

    def read_head(self) -> bytes:
        """Return the beginning by which the file is recognised."""
        return self.read(0, HEAD_BYTES)

    def reaches(self, offset: int) -> bool:
        """Return whether the text has at least ``offset`` bytes."""
        return not offset or bool(self.read(offset - 1, 1))

    def close(self) -> None:
        """Close the file."""
        os.close(self._fd)


class _PackedFile(OpenFile):
    """Keeps the text from the last offset on, because going back means decompressing from the beginning."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.is_packed = True
        self._rewind()

    def _rewind(self) -> None:
        os.lseek(self._fd, 0, os.SEEK_SET)
        unpack = _UNPACKERS[self.path.suffix]
        self._stream = None if unpack is None else unpack(io.FileIO(self._fd, closefd=False))
        self.is_damaged = unpack is None
        self._start = 0
        self._text = b""

    def read(self, offset: int, count: int) -> bytes:
        if offset < self._start:
            self._rewind()
        while True:
            passed = min(offset - self._start, len(self._text))
            self._text = self._text[passed:]
            self._start += passed
            if len(self._text) >= count or not (piece := self._next_piece()):
                return self._text[:count]
            self._text += piece

    def _next_piece(self) -> bytes:
        if self._stream is None or self.is_damaged:
            return b""
        try:
            return self._stream.read1(_PIECE_BYTES)
        except (EOFError, OSError, zlib.error, lzma.LZMAError, zstd.ZstdError) as error:
            # The libraries report invalid data as an OSError without a number. A failing disk is tried again.
            if isinstance(error, OSError) and error.errno:
                self._rewind()
                raise
            self.is_damaged = True
            return b""


def open_rotation(rotation: Rotation) -> OpenFile:
    """Open a rotation. Raises RotationMoved, OSError."""
    try:
        file = _PackedFile(rotation.path) if rotation.is_packed else OpenFile(rotation.path)
    except FileNotFoundError:
        raise RotationMoved from None
    if file.status().st_ino != rotation.inode:
        file.close()
        raise RotationMoved
    return file


def stat_directory(file: Path) -> os.stat_result:
    """Return the status of a followed file's directory. Raises StoreError if it is missing, OSError."""
    try:
        return file.parent.stat()
    except FileNotFoundError:
        hint = "Mount or create it, and check that the service can see it: a systemd unit may have its own /tmp"
        raise StoreError("no such directory", where=str(file.parent), hint=hint) from None


def missing_file_error(file: Path) -> StoreError:
    """Return the error for a followed file that has disappeared without a successor."""
    hint = "Mount its file system, or put the file back"
    return StoreError("the file is gone, and was not read to its end", where=str(file), hint=hint)


def describe_missing_rotation(rotation: Rotation, others: Iterable[Rotation]) -> str:
    """Return the cause of a gap if the numbers of ``others`` skip the one above a rotation's; otherwise empty."""
    if rotation.number is None:
        return ""
    higher = {other.number: other for other in others if other.number is not None and other.number > rotation.number}
    if not higher or rotation.number + 1 in higher:
        return ""
    return f"a rotation between {higher[min(higher)].path.name} and {rotation.path.name} is missing"


def list_rotations(file: Path) -> list[Rotation]:
    """Return the rotations in a file's directory, the oldest first. Raises RotationMoved, OSError."""
    names = set(os.listdir(file.parent))  # noqa: PTH208 - a directory may have many other files
    rotations = []
    for name in (name for name in names if name.startswith(file.stem)):
        path = file.parent / name
        plain = path.stem if path.suffix in _UNPACKERS else name
        infix = plain[len(file.stem) :].removesuffix(file.suffix)
        keeps_extension = plain.endswith(file.suffix) and _BEFORE_EXTENSION.fullmatch(infix) is not None
        is_being_packed = plain != name and plain in names
        if name == file.name or is_being_packed or not (keeps_extension or name.startswith(file.name)):
            continue
        is_usual = keeps_extension or _NUMBER_OR_DATE.fullmatch(plain[len(file.name) :]) is not None
        counter = _COUNTER.fullmatch(infix if keeps_extension else plain[len(file.name) :])
        number = int(counter[1]) if counter else None
        try:
            status = path.lstat()
        except FileNotFoundError:
            raise RotationMoved from None
        if stat.S_ISREG(status.st_mode):
            rotations.append(Rotation(path, status.st_mtime_ns, status.st_size, status.st_ino, is_usual, number))
    # Of two files with the same time, logrotate has given the older one the higher number.
    rotations.sort(key=lambda rotation: rotation.path.name, reverse=True)
    return sorted(rotations, key=lambda rotation: rotation.modified_ns)
