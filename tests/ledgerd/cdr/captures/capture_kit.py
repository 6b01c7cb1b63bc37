"""Writes SIP and RTP packets to captures, with dpkt's writers, in the forms that networks give them."""

import io
import random
import struct
from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise

import dpkt

from ledgerd.cdr.captures.captured_calls import CaptureReader
from ledgerd.cdr.platforms.hep_cdrs import read_call
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.sip.messages import Endpoint
from tests.ledgerd.cdr.sip.flows import CUSTOMER, GATEWAYS, START_MS, Flow, Packet

TimedPacket = tuple[int, bytes]
"""A time in milliseconds, and an IP packet."""
AUDIO_PORT = 20_000


def _protocol_of(packet: bytes) -> bytes:
    return b"\x86\xdd" if packet[0] >> 4 == 6 else b"\x08\x00"


def _ethernet(packet: bytes, tags: bytes = b"") -> bytes:
    """Short frames are padded."""
    return (bytes(range(12)) + tags + _protocol_of(packet) + packet).ljust(60, b"\0")


def _tunnelled(protocol: int, header: bytes, inner: bytes) -> bytes:
    return _ethernet(
        bytes(dpkt.ip.IP(src=bytes([10, 0, 0, 1]), dst=bytes([10, 0, 0, 2]), p=protocol, data=header + inner))
    )


def _vxlan(packet: bytes) -> bytes:
    inner = b"\x08" + bytes(7) + _ethernet(packet)
    return _tunnelled(17, struct.pack(">HHHH", 50_000, 4789, 8 + len(inner), 0), inner)


LINKS: dict[str, tuple[int, Callable[[bytes], bytes]]] = {
    "ethernet": (1, _ethernet),
    "vlan": (1, lambda packet: _ethernet(packet, b"\x81\0\0\7")),
    "two vlans": (1, lambda packet: _ethernet(packet, b"\x88\xa8\0\7\x81\0\0\x09")),
    "cooked": (113, lambda packet: b"\0\0\0\1\0\6" + bytes(8) + _protocol_of(packet) + packet),
    "cooked vlan": (113, lambda packet: b"\0\0\0\1\0\6" + bytes(8) + b"\x81\0\0\7" + _protocol_of(packet) + packet),
    "cooked 2": (276, lambda packet: _protocol_of(packet) + bytes(6) + b"\0\1\0\6" + bytes(8) + packet),
    "raw": (101, lambda packet: packet),
    "loopback": (0, lambda packet: b"\2\0\0\0" + packet),
    "ip in ip": (1, lambda packet: _tunnelled(41 if packet[0] >> 4 == 6 else 4, b"", packet)),
    "gre": (1, lambda packet: _tunnelled(47, b"\0\0" + _protocol_of(packet), packet)),
    "erspan": (1, lambda packet: _tunnelled(47, b"\x10\0\x88\xbe" + bytes(4) + b"\x10" + bytes(7), _ethernet(packet))),
    "vxlan": (1, _vxlan),
}


def ip_packets(packet: Packet, protocol: int, data: bytes, number: int, *, is_v6: bool, mtu: int) -> list[bytes]:
    """Return the fragments of an IP packet; one if it has at most ``mtu`` bytes of payload."""
    source, destination = packet.source.address, packet.destination.address
    fragments = []
    for offset in range(0, len(data), mtu):
        part, has_more = data[offset : offset + mtu], offset + mtu < len(data)
        if is_v6:
            extension = struct.pack(">BxHI", protocol, offset | has_more, number) if len(data) > mtu else b""
            header = struct.pack(">IHBB", 6 << 28, len(extension + part), 44 if extension else protocol, 64)
            prefix = b"\x20\x01\x0d\xb8" + bytes(8)
            fragments.append(header + prefix + source + prefix + destination + extension + part)
        else:
            header = struct.pack(
                ">BxHHHBBxx", 0x45, 20 + len(part), number & 0xFFFF, has_more << 13 | offset // 8, 64, protocol
            )
            fragments.append(header + source + destination + part)
    return fragments


def over_udp(
    packets: Iterable[Packet], *, is_v6: bool = False, mtu: int = 1480, rng: random.Random | None = None
) -> Iterator[TimedPacket]:
    """Yield packets as UDP. rng: shuffles the fragments of each."""
    for number, packet in enumerate(packets):
        data = (
            struct.pack(">HHHH", packet.source.port, packet.destination.port, 8 + len(packet.payload), 1)
            + packet.payload
        )
        fragments = ip_packets(packet, 17, data, number, is_v6=is_v6, mtu=mtu)
        yield from ((packet.time_ms, each) for each in (rng.sample(fragments, len(fragments)) if rng else fragments))


def over_tcp(packets: Iterable[Packet], rng: random.Random, *, is_v6: bool = False) -> Iterator[TimedPacket]:
    """Yield packets as TCP segments that are cut anywhere, overlap, repeat and overtake each other.

    The sequence numbers wrap around.
    """
    sequences: dict[tuple[Endpoint, Endpoint], int] = {}
    for packet in packets:
        way, size = (packet.source, packet.destination), len(packet.payload)
        segments = [] if way in sequences else [(2**32 - 301, 2, b"")]
        first = sequences.setdefault(way, 2**32 - 300)
        cuts = sorted({0, size, *(rng.randrange(size) for _ in range(3))})
        spans = [(max(begin - rng.choice([0, 0, 9]), 0), end) for begin, end in pairwise(cuts)]
        spans = rng.sample([*spans, rng.choice(spans)], len(spans) + 1)
        segments += [(first + begin, 8, packet.payload[begin:end]) for begin, end in spans]
        sequences[way] += size
        for sequence, flags, data in segments:
            header = struct.pack(">HHIIBBHHH", way[0].port, way[1].port, sequence % 2**32, 0, 0x50, flags, 999, 1, 0)
            yield packet.time_ms, ip_packets(packet, 6, header + data, 0, is_v6=is_v6, mtu=65_000)[0]


def write_capture(packets: Iterable[TimedPacket], link: str = "ethernet", *, is_pcapng: bool = False) -> bytes:
    link_type, wrap = LINKS[link]
    file = io.BytesIO()
    writer = (dpkt.pcapng if is_pcapng else dpkt.pcap).Writer(file, snaplen=65_535, linktype=link_type)
    for time_ms, packet in packets:
        writer.writepkt(wrap(packet), (time_ms + 0.5) / 1000)
    return file.getvalue()


def read_capture(
    capture: bytes, read_bytes: int = 1 << 20, *, attempts: bool = False
) -> tuple[list[SourceCall], list[str]]:
    """Return the calls of a capture, and the notes on what is missing from it."""
    file = io.BytesIO(capture)
    reader = CaptureReader(lambda _size: file.read(read_bytes))
    calls = [read_call(cdr) for cdrs in reader.cdrs() for cdr in cdrs]
    return [call for call in calls if call.is_attempt == attempts], reader.notes()[1:]


def audio(
    source: Endpoint, destination: Endpoint, start_ms: int, count: int, delays_ms: Callable[[int], int] = lambda _: 0
) -> list[Packet]:
    """Return packets of G.711 A-law, one every 20 ms. Sequence numbers and timestamps wrap around."""
    ends = source._replace(port=AUDIO_PORT), destination._replace(port=AUDIO_PORT)
    headers = (
        struct.pack(">BBHII", 0x80, 8, (65_500 + n) % 2**16, (160 * (n - 50)) % 2**32, source.address[3])
        for n in range(count)
    )
    return [Packet(start_ms + 20 * n + delays_ms(n), *ends, header + bytes(160)) for n, header in enumerate(headers)]


def call_with_audio(start_ms: int = START_MS, seconds: int = 10) -> tuple[list[Packet], list[Packet], list[Packet]]:
    """Return the SIP of an answered call, whose last two messages are the BYE, and the audio to caller and callee."""
    flow = Flow(random.Random(start_ms), start_ms)
    dialog, answer_ms = flow.answer(flow.invite(CUSTOMER, GATEWAYS[0]))
    flow.now_ms = answer_ms + 1000 * seconds
    flow.within(dialog, "BYE", step=1)
    ways = (GATEWAYS[0], CUSTOMER), (CUSTOMER, GATEWAYS[0])
    to_caller, to_callee = (audio(*way, answer_ms, 50 * seconds) for way in ways)
    return flow.packets, to_caller, to_callee


def capture_of(*packets: list[Packet]) -> bytes:
    return write_capture(
        over_udp(sorted((packet for some in packets for packet in some), key=lambda each: each.time_ms))
    )
