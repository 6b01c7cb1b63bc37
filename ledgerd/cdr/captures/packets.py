"""Decodes captured frames down to UDP and TCP, through link headers, tunnels and IP fragments.

dpkt decodes the headers. Only unfragmented IPv4 UDP, which is all of a call's audio, takes a shortcut.
"""

import struct
from collections import Counter, OrderedDict
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import dpkt

FRAGMENT_US: Final = 30_000_000
"""How long the fragments of a packet wait for each other, as in Linux."""
FRAGMENT_BYTES_MAX: Final = 32 * 1024 * 1024
FRAGMENT_OVERHEAD_BYTES: Final = 256
TUNNELS_MAX: Final = 4
TCP = 6
UDP = 17
VXLAN_PORT: Final = 4789

_ETHERNET = 1
_COOKED = 113
_COOKED_2 = 276
_IPV4_HEADERS: Final = {_ETHERNET: (12, 14), _COOKED: (14, 16), _COOKED_2: (0, 20)}
"""By link type: the offsets of the protocol field and of the IP header."""
_BARE_IP: Final = {0: 4, 108: 4, 12: 0, 14: 0, 101: 0, 228: 0, 229: 0}
"""The link types of loopback and tunnel interfaces, each with the offset of the IP header."""
_LINKS: Final = {_ETHERNET: dpkt.ethernet.Ethernet, _COOKED: dpkt.sll.SLL, _COOKED_2: dpkt.sll2.SLL2}
_ERSPAN_2 = 0x88BE
_ERSPAN_3 = 0x22EB
_ERSPAN_HEADER_BYTES: Final = {_ERSPAN_2: 8, _ERSPAN_3: 12}
_VLAN_TYPES: Final = frozenset({0x8100, 0x88A8})
_IPV4_UDP: Final = struct.Struct(">B5xHxB2x4s4sHHH")
_DECODING_ERRORS: Final = (dpkt.Error, struct.error, LookupError, AttributeError, ValueError, TypeError, RecursionError)

Address = tuple[bytes, int]
"""An IP address as in the header, and a port."""
Datagram = tuple[Address, Address, bytes, int]
"""Source, destination, the captured payload, and the payload's length on the wire."""


class Segment(NamedTuple):
    """A TCP segment."""

    source: Address
    destination: Address
    payload: bytes
    sequence: int
    acknowledged: int
    flags: int


@dataclass(slots=True)
class _Fragments:
    """The fragments of one IP packet that have been seen."""

    first_us: int
    parts: dict[int, bytes] = field(default_factory=dict)
    length: int | None = None
    held_bytes: int = 0

    def joined(self) -> bytes | None:
        """Return the packet's payload, None while a part is missing."""
        if self.length is None or self.held_bytes < self.length:
            return None
        whole = bytearray()
        for offset in sorted(self.parts):
            if offset > len(whole):
                return None
            whole += self.parts[offset][len(whole) - offset :]
        return bytes(whole[: self.length]) if len(whole) >= self.length else None


class PacketDecoder:
    """Decodes the frames of one capture.

    Attributes:
        unknown_links: the number of frames of each link type that cannot be decoded.
    """

    def __init__(self) -> None:
        self.unknown_links = Counter[int]()
        self._fragments: OrderedDict[tuple[bytes, bytes, int, int], _Fragments] = OrderedDict()
        self._held_bytes = 0
        self._given_up = 0

    @property
    def incomplete_packets(self) -> int:
        """Return the number of IP packets of which fragments are missing."""
        return self._given_up + len(self._fragments)

    def decode(self, time_us: int, link_type: int, frame: bytes) -> Datagram | Segment | None:
        """Return the UDP datagram or TCP segment in a frame; None for any other frame, or an incomplete packet."""
        offsets = _IPV4_HEADERS.get(link_type)
        if offsets is not None:
            kind_at, at = offsets
            if link_type == _ETHERNET and frame[12:14] == b"\x81\0":
                kind_at = kind_at + 4
                at = at + 4
            if frame[kind_at : kind_at + 2] == b"\x08\0" and len(frame) >= at + 28:
                first, fragment, protocol, source, destination, from_port, to_port, size = _IPV4_UDP.unpack_from(
                    frame, at
                )
                if first == 0x45 and protocol == UDP and not fragment & 0x3FFF and to_port != VXLAN_PORT:
                    return (source, from_port), (destination, to_port), frame[at + 28 : at + 20 + size], size - 8
        return self.decode_fully(time_us, link_type, frame)

    def decode_fully(self, time_us: int, link_type: int, frame: bytes) -> Datagram | Segment | None:
        """Return the same as ``decode``, without the shortcut."""
        if link_type not in _LINKS and link_type not in _BARE_IP:
            self.unknown_links[link_type] += 1
            return None
        try:
            layer = _link_layer(link_type, frame)
            for _ in range(TUNNELS_MAX):
                while isinstance(layer, dpkt.Packet) and not isinstance(layer, dpkt.ip.IP | dpkt.ip6.IP6):
                    layer = layer.data
                if not isinstance(layer, dpkt.Packet):
                    return None
                ip = layer
                layer = self._payload_of(layer, time_us)
                if isinstance(layer, dpkt.tcp.TCP):
                    ends = (ip.src, layer.sport), (ip.dst, layer.dport)
                    return Segment(*ends, bytes(layer.data), layer.seq, layer.ack, layer.flags)
                if isinstance(layer, dpkt.udp.UDP):
                    size = layer.ulen - 8
                    if layer.dport != VXLAN_PORT or layer.data[:1] != b"\x08":
                        return (ip.src, layer.sport), (ip.dst, layer.dport), layer.data[: max(size, 0)], size
                    layer = dpkt.ethernet.Ethernet(layer.data[8:])
                elif isinstance(layer, dpkt.gre.GRE) and layer.p in _ERSPAN_HEADER_BYTES:
                    # The first version of ERSPAN has neither a sequence number nor a header.
                    is_first = layer.p == _ERSPAN_2 and not layer.flags & dpkt.gre.GRE_SP
                    layer = dpkt.ethernet.Ethernet(layer.data[0 if is_first else _ERSPAN_HEADER_BYTES[layer.p] :])
                elif isinstance(layer, dpkt.icmp.ICMP | dpkt.icmp6.ICMP6):
                    # An error quotes the packet that caused it, which must not be read a second time.
                    return None
        except _DECODING_ERRORS:
            pass
        return None

    def _payload_of(self, ip: Any, time_us: int) -> Any:
        """Return the decoded payload of an IP packet; None for a fragment that does not complete its packet."""
        if isinstance(ip, dpkt.ip.IP):
            identifier = ip.id
            protocol = ip.p
            offset = ip.offset
            has_more = ip.mf
        elif (header := ip.extension_hdrs.get(dpkt.ip.IP_PROTO_FRAGMENT)) is not None:
            identifier = header.id
            protocol = header.nxt
            offset = header.frag_off
            has_more = header.m_flag
        else:
            return ip.data
        if not (offset or has_more):
            return ip.data
        key = ip.src, ip.dst, protocol, identifier
        whole = self._add_fragment(key, 8 * offset, bytes(ip.data), time_us, is_last=not has_more)
        return None if whole is None else dpkt.ip.IP.get_proto(protocol)(whole)

    def _add_fragment(
        self, key: tuple[bytes, bytes, int, int], offset: int, data: bytes, time_us: int, *, is_last: bool
    ) -> bytes | None:
        """Add a fragment, and return the packet's payload if it is now complete."""
        waiting = self._fragments
        while waiting and (
            self._held_bytes > FRAGMENT_BYTES_MAX or next(iter(waiting.values())).first_us < time_us - FRAGMENT_US
        ):
            self._held_bytes -= waiting.popitem(last=False)[1].held_bytes
            self._given_up += 1
        fragments = waiting.setdefault(key, _Fragments(time_us))
        if offset not in fragments.parts:
            fragments.parts[offset] = data
            fragments.held_bytes += len(data) + FRAGMENT_OVERHEAD_BYTES
            self._held_bytes += len(data) + FRAGMENT_OVERHEAD_BYTES
        if is_last:
            fragments.length = offset + len(data)
        whole = fragments.joined()
        if whole is not None:
            self._held_bytes -= waiting.pop(key).held_bytes
        return whole


def _link_layer(link_type: int, frame: bytes) -> Any:
    """Return a frame's outermost layer, decoded by dpkt."""
    if link_type in _BARE_IP:
        packet = frame[_BARE_IP[link_type] :]
        return (dpkt.ip6.IP6 if packet[0] >> 4 == 6 else dpkt.ip.IP)(packet)
    layer = _LINKS[link_type](frame)
    if link_type != _ETHERNET and layer.ethtype in _VLAN_TYPES:
        # dpkt only decodes VLAN tags after an Ethernet header.
        return dpkt.ethernet.Ethernet(
            bytes(12) + struct.pack(">H", layer.ethtype) + frame[_IPV4_HEADERS[link_type][1] :]
        )
    return layer
