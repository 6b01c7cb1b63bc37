"""The binary format of a document in the spool: a frame with a header and the document's bytes.

All numbers are big-endian::

    4  magic        FF 43 44 52: a byte that no UTF-8 text has, then "CDR"
    8  sequence     number of the document, from 1, without gaps over all segments
    8  time_ms      when the document arrived, in milliseconds since 1970
    4  length       of the document in bytes
    1  kind         determines the adapter, see ledgerd.cdr.platforms.base.Kind
                    with WITH_SLIP added, the document begins with a routing slip and a line feed
    4  body check   CRC-32 of the document
    4  head check   CRC-32 of the 29 bytes above, with the frame's offset as start value: a copy elsewhere is invalid
"""

import struct
import zlib
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from ledgerd.base.runtime.spool_files import SpoolPosition
from ledgerd.cdr.platforms.base import DOCUMENT_BYTES_MAX
from ledgerd.records.partners.call_routes import SLIP_BYTES_MAX

MAGIC: Final = b"\xffCDR"
_FIELDS: Final = struct.Struct(">4sQQIBI")
_CHECK: Final = struct.Struct(">I")
_HEAD: Final = struct.Struct(">4sQQIBII")
"""The fields and the head check together."""
HEADER_BYTES: Final = _FIELDS.size + _CHECK.size
FRAME_BYTES_MAX: Final = HEADER_BYTES + SLIP_BYTES_MAX + DOCUMENT_BYTES_MAX
WITH_SLIP: Final = 0x80
PREPARED: Final = b"\xc1"
"""Marks a worker's result among parsed documents. No MessagePack value begins with this byte."""


class Frame(msgspec.Struct, frozen=True, gc=False):
    """A document in the spool, with the fields of its header."""

    sequence: int
    time_ms: int
    kind: int
    document: bytes
    reading: bytes = b""
    """The parsed document (``ledgerd.cdr.platforms.parsed_calls``), empty if it was not parsed. Not on disk."""
    slip: bytes = b""
    """The call's encoded ``call_routes.RoutingSlip``; empty if no router has passed the document on."""
    prepared: bytes = b""
    """What a worker has computed from the document for this spool's reader; usually empty. Not on disk."""

    def with_reading(self, reading: bytes) -> Frame:
        """Return the frame with its parsed document or, if ``reading`` begins with PREPARED, a worker's result."""
        if reading.startswith(PREPARED):
            return Frame(
                sequence=self.sequence,
                time_ms=self.time_ms,
                kind=self.kind,
                document=self.document,
                reading=b"",
                slip=self.slip,
                prepared=reading[1:],
            )
        return Frame(self.sequence, self.time_ms, self.kind, self.document, reading, self.slip) if reading else self


def attach_slip(kind: int, document: bytes, slip: bytes) -> tuple[int, bytes]:
    """Return the kind and the bytes under which a document is stored together with its routing slip, if it has one."""
    return (kind | WITH_SLIP, b"%b\n%b" % (slip, document)) if slip else (kind, document)


def detach_slip(kind: int, data: bytes) -> tuple[int, bytes, bytes]:
    """Return the kind, the document and the routing slip that ``attach_slip`` has joined."""
    if not kind & WITH_SLIP:
        return kind, data, b""
    slip, _, document = data.partition(b"\n")
    return kind - WITH_SLIP, document, slip


class Header(NamedTuple):
    """The header of a document in the spool, without the header's own checksum."""

    sequence: int
    time_ms: int
    length: int
    kind: int
    body_check: int


def encode_frames(
    documents: Sequence[tuple[int, bytes]], start: SpoolPosition, time_ms: int
) -> tuple[bytes, SpoolPosition]:
    """Return a group of documents in the spool's format, each with its header, and the position after them."""
    pieces = []
    offset = start.offset
    sequence = start.sequence
    for kind, document in documents:
        head = _FIELDS.pack(MAGIC, sequence, time_ms, len(document), kind, zlib.crc32(document))
        pieces += [head, _CHECK.pack(zlib.crc32(head, offset)), document]
        offset += HEADER_BYTES + len(document)
        sequence += 1
    return b"".join(pieces), SpoolPosition(start.segment, offset, sequence)


def _header_at(data: bytes, index: int, offset: int) -> Header | None:
    """Return the header that begins at ``index`` in ``data``; None if it is invalid.

    offset: where the header begins in its file, which its checksum includes.
    """
    head = data[index : index + _FIELDS.size]
    if len(data) < index + HEADER_BYTES or _CHECK.unpack_from(data, index + _FIELDS.size)[0] != zlib.crc32(
        head, offset
    ):
        return None
    magic, sequence, time_ms, length, kind, body_check = _FIELDS.unpack(head)
    return Header(sequence, time_ms, length, kind, body_check) if magic == MAGIC else None


def intact_frame_at(data: bytes, index: int, offset: int) -> Header | None:
    """Return the header at ``index`` in ``data`` if header and document are intact, else None.

    offset: where the header begins in its file.
    """
    header = _header_at(data, index, offset)
    if header is None:
        return None
    begin = index + HEADER_BYTES
    document = data[begin : begin + header.length]
    return header if len(document) == header.length and zlib.crc32(document) == header.body_check else None


def decode_frames(
    data: bytes, start: SpoolPosition, count_max: int, bytes_max: int, size: int
) -> tuple[list[Frame], SpoolPosition, int]:
    """Return the intact documents at the start of ``data``, the position after them, and the total size read so far.

    size: the total size of the documents read before. Stops at the first document that is damaged or incomplete, after
    ``count_max`` documents, or when the total size reaches ``bytes_max``.
    """
    frames: list[Frame] = []
    index = 0
    sequence = start.sequence
    # This repeats ``intact_frame_at`` without a function call and a tuple for each document, which saves time in a
    # backlog.
    while len(frames) < count_max and size < bytes_max and index + HEADER_BYTES <= len(data):
        magic, found, time_ms, length, kind, body_check, head_check = _HEAD.unpack_from(data, index)
        if (
            magic != MAGIC
            or found != sequence
            or head_check != zlib.crc32(data[index : index + _FIELDS.size], start.offset + index)
        ):
            break
        begin = index + HEADER_BYTES
        document = data[begin : begin + length]
        if len(document) != length or zlib.crc32(document) != body_check:
            break
        if kind & WITH_SLIP:
            kind, document, slip = detach_slip(kind, document)
            frames.append(Frame(sequence, time_ms, kind, document, b"", slip))
        else:
            frames.append(Frame(sequence, time_ms, kind, document))
        index = begin + length
        size += length
        sequence += 1
    return frames, SpoolPosition(start.segment, start.offset + index, sequence), size


def find_next_frame(data: bytes, offset: int) -> tuple[int, Header | None]:
    """Return the index and the header of the first intact document in ``data`` that does not begin at index 0.

    If there is none, returns the length of ``data`` and None.
    """
    index = data.find(MAGIC, 1)
    while index >= 0:
        header = intact_frame_at(data, index, offset + index)
        if header is not None:
            return index, header
        index = data.find(MAGIC, index + 1)
    return len(data), None


def is_interrupted_write(rest: bytes, offset: int) -> bool:
    """Return whether ``rest``, the end of the last segment, was left by an interrupted write.

    An interrupted write leaves the beginning of a frame, or zeros. Any other bytes may be a damaged frame.
    """
    header = _header_at(rest, 0, offset)
    if header is not None:
        return len(rest) < HEADER_BYTES + header.length
    return len(rest) < HEADER_BYTES or not any(rest)
