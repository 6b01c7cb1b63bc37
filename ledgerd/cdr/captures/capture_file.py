"""Reads the frames of a pcap or pcapng file as a stream.

dpkt parses the headers of files, sections and interfaces. Its readers are not used, because they apply the link type
and clock of the first interface to all others, and allocate as much memory as a damaged length field asks for.

Source: draft-ietf-opsawg-pcap and draft-ietf-opsawg-pcapng.
"""

import struct
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from ledger.errors import EncodingError

BLOCK_BYTES_MAX: Final = 16 * 1024 * 1024
"""The longest packet or block. Capture programs write at most 256 KiB of a packet; anything above this is damage."""
READ_BYTES: Final = 1024 * 1024
INTERFACES_MAX: Final = 65_536
MICROSECONDS: Final = 1_000_000

_PCAPNG: Final = b"\x0a\x0d\x0d\x0a"
_BYTE_ORDERS: Final = {b"\x4d\x3c\x2b\x1a": "<", b"\x1a\x2b\x3c\x4d": ">"}
_PCAP_FORMATS: Final = {
    struct.pack(f"{order}I", magic): (order, ticks, header_bytes)
    for order in "<>"
    for magic, ticks, header_bytes in ((0xA1B2C3D4, 10**6, 16), (0xA1B23C4D, 10**9, 16), (0xA1B2CD34, 10**6, 24))
}
"""By a pcap file's first bytes: its byte order, its clock's ticks per second, and the size of a packet's header."""
_SECTION = 0x0A0D0D0A
_INTERFACE = 1
_OLD_PACKET = 2
_SIMPLE_PACKET = 3
_ENHANCED_PACKET = 6

Frame = tuple[int, int, bytes]
"""The time in microseconds since 1970, the link type, and the captured bytes."""


def is_capture(begin: bytes) -> bool:
    """Return whether the first bytes of a file are those of a pcap or pcapng file."""
    return begin[:4] in _PCAP_FORMATS or (begin[:4] == _PCAPNG and begin[8:12] in _BYTE_ORDERS)


class _Interface(NamedTuple):
    link_type: int
    ticks_per_s: int
    offset_us: int


class CaptureFile:
    """A capture that is being read.

    Attributes:
        is_cut_off: the file ended within a packet, as it does if the capturing program was killed.
    """

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self.is_cut_off = False
        self._read = read
        self._buffer = b""
        self._at = 0
        self._dropped = 0

    def frames(self) -> Iterator[Frame]:
        """Yield the frames in the order of the file. Raises EncodingError where it is damaged."""
        if not self._fill(24) or not is_capture(self._buffer):
            raise EncodingError("the file is not a packet capture", where="file", expected="pcap or pcapng")
        return self._pcapng_frames() if self._buffer.startswith(_PCAPNG) else self._pcap_frames()

    def _fill(self, size: int) -> bool:
        """Buffer the next ``size`` bytes; return False if the file ends before."""
        if size > BLOCK_BYTES_MAX:
            raise self._damage("invalid length")
        parts = [self._buffer[self._at :]]
        have = len(parts[0])
        while have < size and (more := self._read(READ_BYTES)):
            parts.append(more)
            have += len(more)
        self._dropped += self._at
        self._buffer = b"".join(parts)
        self._at = 0
        self.is_cut_off = 0 < have < size
        return have >= size

    def _damage(self, what: str) -> EncodingError:
        hint = "Copy the file again, or repair it with pcapfix"
        return EncodingError(f"the capture is damaged: {what}", where=f"byte {self._dropped + self._at:,}", hint=hint)

    def _pcap_frames(self) -> Iterator[Frame]:
        from dpkt import pcap

        order, ticks, header_bytes = _PCAP_FORMATS[self._buffer[:4]]
        # The upper bits of the field describe a frame check sequence.
        link_type = (pcap.LEFileHdr if order == "<" else pcap.FileHdr)(self._buffer[:24]).linktype & 0xFFFF
        unpack = struct.Struct(f"{order}III").unpack_from
        ticks_per_us = ticks // MICROSECONDS
        self._at = 24
        while self._at + header_bytes <= len(self._buffer) or self._fill(header_bytes):
            seconds, fraction, captured = unpack(self._buffer, self._at)
            size = header_bytes + captured
            if self._at + size > len(self._buffer) and not self._fill(size):
                return
            at = self._at
            self._at = end = at + size
            yield seconds * MICROSECONDS + fraction // ticks_per_us, link_type, self._buffer[at + header_bytes : end]

    def _pcapng_frames(self) -> Iterator[Frame]:
        order = "<"
        interfaces: list[_Interface] = []
        while self._at + 12 <= len(self._buffer) or self._fill(12):
            kind, size = struct.unpack_from(f"{order}II", self._buffer, self._at)
            if kind == _SECTION:
                order = _BYTE_ORDERS.get(self._buffer[self._at + 8 : self._at + 12], order)
                interfaces = []
                (size,) = struct.unpack_from(f"{order}I", self._buffer, self._at + 4)
            if size < 12 or size % 4:
                raise self._damage("invalid length")
            if self._at + size > len(self._buffer) and not self._fill(size):
                return
            if kind in {_ENHANCED_PACKET, _OLD_PACKET}:
                yield self._packet(f"{order}IIII" if kind == _ENHANCED_PACKET else f"{order}HxxIII", size, interfaces)
            elif kind == _INTERFACE and len(interfaces) < INTERFACES_MAX:
                interfaces.append(self._interface(order, size))
            elif kind == _SIMPLE_PACKET:
                raise EncodingError(
                    "the packets in the capture have no timestamps", where="file", expected="enhanced packet blocks"
                )
            self._at += size

    def _packet(self, layout: str, size: int, interfaces: list[_Interface]) -> Frame:
        at = self._at
        number, high, low, captured = struct.unpack_from(layout, self._buffer, at + 8) if size >= 32 else (0, 0, 0, 0)
        if number >= len(interfaces) or captured > size - 32:
            raise self._damage("invalid packet")
        link_type, ticks_per_s, offset_us = interfaces[number]
        time_us = ((high << 32) | low) * MICROSECONDS // ticks_per_s + offset_us
        return time_us, link_type, self._buffer[at + 28 : at + 28 + captured]

    def _interface(self, order: str, size: int) -> _Interface:
        from dpkt import UnpackError, pcapng

        parse = pcapng.InterfaceDescriptionBlockLE if order == "<" else pcapng.InterfaceDescriptionBlock
        try:
            block = parse(self._buffer[self._at : self._at + size])
            options = {option.code: option.data for option in block.opts}
            (resolution,) = options.get(pcapng.PCAPNG_OPT_IF_TSRESOL, b"\6")
            (offset_s,) = struct.unpack(f"{order}q", options.get(pcapng.PCAPNG_OPT_IF_TSOFFSET, bytes(8)))
        except UnpackError, ValueError, struct.error:
            raise self._damage("invalid interface") from None
        ticks_per_s = (2 if resolution & 0x80 else 10) ** (resolution & 0x7F)
        return _Interface(block.linktype, ticks_per_s, offset_s * MICROSECONDS)
