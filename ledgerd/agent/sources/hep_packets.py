"""Reads HEP packets, in which SIP platforms send copies of their signalling and of RTCP reports.

HEP 3 is a list of chunks, each with vendor, type and length. HEP 1 and 2 have a fixed header, and carry SIP only.

Source: https://github.com/sipcapture/HEP, revision 37. The time in HEP 2 is little-endian and followed by two bytes of
padding, as Kamailio and FreeSWITCH write it.
"""

import re
import struct
import zlib
from collections.abc import Callable
from typing import Final, NamedTuple

from ledger.errors import EncodingError
from ledgerd.cdr.sip.messages import Endpoint

SIP: Final = 1
RTCP: Final = 5
"""The protocol number of RTCP reports as JSON."""

MAGIC: Final = b"HEP3"
PACKET_BYTES_MAX: Final = 65_535
"""Maximum size of a packet, whose length field has 16 bits."""
AF_INET: Final = 2
AF_INET6: Final = 10

_HEAD: Final = 6
_chunk: Final = struct.Struct(">IH").unpack_from
"""Vendor and type in one number, then the length; vendor 0 has the types of the specification."""
_u16: Final = struct.Struct(">H").unpack
_u32: Final = struct.Struct(">I").unpack
_old_header: Final = struct.Struct(">BBBBHH").unpack_from
_old_time: Final = struct.Struct("<II").unpack_from
_OLD_HEADER_BYTES: Final = 8
_OLD_TIME_BYTES: Final = 12
_CONTENT_LENGTH: Final = re.compile(rb"\r\n(?:content-length|l)[ \t]*:[ \t]*([0-9]{1,5})", re.IGNORECASE)

_TRANSPORT: Final = 2
_TCP: Final = 6
_SOURCE: Final = (3, 5)
_DESTINATION: Final = (4, 6)
_SOURCE_PORT = 7
_DESTINATION_PORT = 8
_SECONDS = 9
_MICROSECONDS = 10
_PROTOCOL = 11
_KEY = 14
_PAYLOAD = 15
_PACKED_PAYLOAD = 16
_CORRELATION = 17


class HepPacket(NamedTuple):
    """A mirrored message, with its sender, destination and time."""

    protocol: int
    """``SIP``, ``RTCP``, or another number of the specification."""
    time_ms: int
    """The time at which the message was captured, by the sender's clock; 0 if the packet does not have it."""
    source: Endpoint
    destination: Endpoint
    payload: bytes
    correlation: bytes = b""
    """The sender's correlation id, usually the Call-ID."""
    key: bytes = b""
    """The authentication key that the sender included."""
    is_stream: bool = False
    """The payload was sent over TCP, so it may be a part of a message, or several."""


def parse_packet(data: bytes) -> HepPacket:
    """Return the message in a packet. Raises EncodingError."""
    try:
        return _parse_chunks(data) if data.startswith(MAGIC) else _parse_hep_1_or_2(data)
    except (struct.error, zlib.error, IndexError) as error:
        raise EncodingError("invalid HEP packet", where="hep", expected="complete chunks", actual=error) from None


def _parse_chunks(data: bytes) -> HepPacket:
    size = len(data)
    found: dict[int, bytes] = {}
    at = _HEAD
    while at < size:
        kind, length = _chunk(data, at)
        end = at + length
        if length < _HEAD or end > size:
            raise EncodingError("invalid HEP packet", where="hep", expected="complete chunks", actual=f"{size} bytes")
        found[kind] = data[at + _HEAD : end]
        at = end
    get = found.get
    payload = get(_PAYLOAD)
    if payload is None:
        payload = zlib.decompressobj(32 + zlib.MAX_WBITS).decompress(get(_PACKED_PAYLOAD, b""), PACKET_BYTES_MAX)
    seconds = get(_SECONDS)
    microseconds = get(_MICROSECONDS)
    return HepPacket(
        protocol=get(_PROTOCOL, b"\0")[0],
        time_ms=_u32(seconds)[0] * 1000 + (_u32(microseconds)[0] // 1000 if microseconds else 0) if seconds else 0,
        source=Endpoint(get(_SOURCE[0]) or get(_SOURCE[1], b""), _u16(get(_SOURCE_PORT, b"\0\0"))[0]),
        destination=Endpoint(
            get(_DESTINATION[0]) or get(_DESTINATION[1], b""), _u16(get(_DESTINATION_PORT, b"\0\0"))[0]
        ),
        payload=payload,
        correlation=get(_CORRELATION, b""),
        key=get(_KEY, b""),
        is_stream=_TCP in get(_TRANSPORT, b""),
    )


def _parse_hep_1_or_2(data: bytes) -> HepPacket:
    """Return the message in a packet of HEP 1 or 2."""
    version, _, family, transport, source_port, destination_port = _old_header(data)
    if version not in {1, 2} or family not in {AF_INET, AF_INET6}:
        raise EncodingError("invalid HEP packet", where="hep", expected="HEP 1, 2 or 3", actual=f"{len(data)} bytes")
    size = 4 if family == AF_INET else 16
    middle = _OLD_HEADER_BYTES + size
    end = middle + size
    time_ms = 0
    if version == 2:
        seconds, microseconds = _old_time(data, end)
        time_ms = seconds * 1000 + microseconds // 1000
    source = Endpoint(data[_OLD_HEADER_BYTES:middle], source_port)
    payload = data[end + (_OLD_TIME_BYTES if version == 2 else 0) :]
    return HepPacket(
        SIP, time_ms, source, Endpoint(data[middle:end], destination_port), payload, is_stream=transport == _TCP
    )


def split_stream(data: bytes, handle: Callable[[bytes], None]) -> int:
    """Pass each complete packet at the beginning of a TCP stream to ``handle``; return their total length.

    Packets of HEP 1 and 2 have no usable length field, so their length is computed from the Content-Length of the SIP
    message. Raises EncodingError for another protocol.
    """
    at = 0
    while len(data) - at >= _OLD_HEADER_BYTES:
        if data.startswith(MAGIC, at):
            size = max(_u16(data[at + 4 : at + 6])[0], _HEAD)
        elif data[at] in {1, 2}:
            size = _size_of_hep_1_or_2(data, at)
        else:
            raise EncodingError("invalid HEP packet", where="hep", expected="HEP 1, 2 or 3")
        if not size or at + size > len(data):
            break
        handle(data[at : at + size])
        at += size
    return at


def _size_of_hep_1_or_2(data: bytes, at: int) -> int:
    """Return the length of a packet of HEP 1 or 2; 0 if the headers of its message are not complete yet."""
    head_end = data.find(b"\r\n\r\n", at)
    if head_end < 0:
        return 0
    length = _CONTENT_LENGTH.search(data, at, head_end)
    return head_end + 4 + (int(length[1]) if length else 0) - at
