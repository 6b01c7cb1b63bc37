"""Reads and writes frames, the sections of which exports, archives and resume files consist.

A frame is type (1) | length (4) | CRC-32 of type, length and payload (4) | payload. Exports and archives begin with a
line that names the format, and its version (2). Numbers are big endian.
"""

import struct
import zlib
from typing import Final, NamedTuple, Protocol

from ledger.errors import StoreDamaged, StoreVersion

_HEADER: Final = struct.Struct(">BII")
HEADER_BYTES: Final = _HEADER.size
VERSION_BYTES: Final = 2


class Readable(Protocol):
    """A stream of bytes."""

    def read(self, size: int, /) -> bytes:
        """Return up to ``size`` bytes, none at the end."""


class FrameHeader(NamedTuple):
    """The beginning of a frame: its type, length and checksum."""

    kind: int
    length: int
    crc: int

    @classmethod
    def parse(cls, data: bytes) -> FrameHeader:
        """Decode a frame's header; ``data`` has HEADER_BYTES bytes."""
        return cls(*_HEADER.unpack(data))

    def matches(self, payload: bytes) -> bool:
        """Return whether the checksum is that of ``payload``."""
        return _checksum(self.kind, payload) == self.crc


def _checksum(kind: int, payload: bytes) -> int:
    return zlib.crc32(payload, zlib.crc32(struct.pack(">BI", kind, len(payload))))


def make_frame(kind: int, payload: bytes) -> bytes:
    """Return ``payload`` as a frame: with its type, length and checksum before it."""
    return _HEADER.pack(kind, len(payload), _checksum(kind, payload)) + payload


class Frame(NamedTuple):
    """A frame, which is one section of a file, and where it begins."""

    kind: int
    payload: bytes
    offset: int


class FrameReader:
    """Reads the frames, the sections of an export or archive file. Raises StoreDamaged, naming file and offset.

    Attributes:
        offset: where the next frame begins.
    """

    def __init__(self, file: Readable, *, name: str, magic: bytes, version: int, frame_bytes_max: int) -> None:
        """Read the beginning of the file. magic: its first line. Raises StoreVersion for another format version."""
        self.name = name
        self.offset = 0
        self._file = file
        self._frame_bytes_max = frame_bytes_max
        self._format_name = magic.decode().split()[-1]
        first_line = read_fully(file, len(magic))
        if not magic.startswith(first_line):
            raise self.damage_error(f"invalid {self._format_name}", expected=magic.decode().strip())
        self.offset = len(first_line)
        actual = int.from_bytes(self._read(VERSION_BYTES))
        if actual != version:
            raise StoreVersion(
                f"unsupported {self._format_name} format version",
                where=name,
                expected=version,
                actual=actual,
                hint="Use the ledger-verify release that wrote the file, or a later one",
            )

    def next_frame(self) -> Frame:
        """Read the frame at ``offset``, and set ``offset`` to the frame after it."""
        offset = self.offset
        header = FrameHeader.parse(self._read(HEADER_BYTES))
        if header.length > self._frame_bytes_max:
            expected = f"<= {self._frame_bytes_max} bytes"
            raise self.damage_error("a frame is too long", at=offset, expected=expected, actual=header.length)
        payload = self._read(header.length)
        if not header.matches(payload):
            raise self.damage_error("frame checksum mismatch", at=offset)
        return Frame(header.kind, payload, offset)

    def _read(self, size: int) -> bytes:
        data = read_fully(self._file, size)
        if len(data) < size:
            what = f"the {self._format_name} is truncated"
            expected = f"{size} bytes"
            hint = "Copy or download it again"
            raise self.damage_error(what, expected=expected, actual=f"{len(data)} bytes", hint=hint)
        self.offset += size
        return data

    def damage_error(
        self,
        what: str,
        at: int | None = None,
        *,
        expected: object = "",
        actual: object = "",
        hint: str = "Copy or download it again, or use a different copy",
    ) -> StoreDamaged:
        """Return the error for damage, by default at ``offset``."""
        where = f"{self.name} at {self.offset if at is None else at}"
        return StoreDamaged(what, where=where, expected=expected, actual=actual, hint=hint)


def read_fully(file: Readable, size: int) -> bytes:
    """Return the next ``size`` bytes of a file, or fewer at its end. It calls ``read`` as often as necessary."""
    pieces = []
    missing = size
    while missing and (piece := file.read(missing)):
        pieces.append(piece)
        missing -= len(piece)
    return pieces[0] if len(pieces) == 1 else b"".join(pieces)
