"""Finds T.38 fax in a capture by its packets, because gateways may switch to it without telling SIP.

Source: ITU-T T.38, 9.1 (UDPTL).
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

import msgspec

from ledgerd.cdr.captures.packets import Address
from ledgerd.cdr.sip.timeline import Span

ADDRESSES_MAX: Final = 20_000
"""The most addresses whose flows are kept. Beyond it, those of the oldest are forgotten."""
FLOWS_PER_ADDRESS_MAX: Final = 16
PACKETS_MIN: Final = 3
"""Fewer packets in sequence are taken for another protocol that happens to look like UDPTL."""
STEP_MAX: Final = 32
"""A larger step of the sequence number begins another flow."""
REORDER_MS: Final = 1_000
IDLE_MS: Final = 300_000
"""The receiver of a fax sends nothing during a page, which can take minutes."""

_LONG_LENGTH: Final = 0x80
_RECOVERY_KINDS: Final = (b"\x00", b"\x80")
"""The octet after the primary packet: copies of earlier packets follow, or forward error correction."""


class _Flow(msgspec.Struct, gc=False):
    """The UDPTL packets that one address sent to another, with rising sequence numbers."""

    source: Address
    destination: Address
    first_ms: int
    last_ms: int
    sequence: int
    packets: int = 1

    def is_continued_by(self, sequence: int, time_ms: int) -> bool:
        """Return whether a packet belongs to this flow, rather than to a later fax between the same ports."""
        idle_ms = time_ms - self.last_ms
        if sequence < self.sequence:
            return self.sequence - sequence <= STEP_MAX and idle_ms <= REORDER_MS
        return sequence - self.sequence <= STEP_MAX and idle_ms <= IDLE_MS


class FaxFlows:
    """The T.38 traffic of one capture."""

    def __init__(self) -> None:
        self._by_address: OrderedDict[Address, list[_Flow]] = OrderedDict()
        """The latest flows from and to each address, the latest last."""

    def __bool__(self) -> bool:
        return bool(self._by_address)

    def add(self, source: Address, destination: Address, packet: bytes, length: int, time_ms: int) -> None:
        """Add a datagram that is neither RTP nor SIP. length: its length on the wire."""
        if not _is_udptl(packet, length):
            return
        sequence = int.from_bytes(packet[:2])
        known = reversed(self._by_address.get(source, []))
        flow = next((flow for flow in known if (flow.source, flow.destination) == (source, destination)), None)
        if flow is None or not flow.is_continued_by(sequence, time_ms):
            self._begin(_Flow(source, destination, first_ms=time_ms, last_ms=time_ms, sequence=sequence))
        elif sequence > flow.sequence:
            flow.sequence = sequence
            flow.last_ms = time_ms
            flow.packets += 1

    def periods(self, addresses: Iterable[Address]) -> list[Span]:
        """Return the periods in which a fax was sent from or to one of these addresses, the earliest first."""
        flows = [flow for address in addresses for flow in self._by_address.get(address, ())]
        return sorted({(flow.first_ms, flow.last_ms) for flow in flows if flow.packets >= PACKETS_MIN})

    def _begin(self, flow: _Flow) -> None:
        for address in (flow.source, flow.destination):
            earlier = self._by_address.pop(address, [])
            self._by_address[address] = [*earlier[1 - FLOWS_PER_ADDRESS_MAX :], flow]
        while len(self._by_address) > ADDRESSES_MAX:
            self._by_address.popitem(last=False)


def _is_udptl(packet: bytes, length: int) -> bool:
    """Return whether a datagram has a sequence number, a primary packet of the stated size, and error recovery."""
    if len(packet) < 4:
        return False
    is_long = packet[2] >= _LONG_LENGTH
    size = int.from_bytes(packet[2:4]) - (_LONG_LENGTH << 8) if is_long else packet[2]
    recovery_at = 3 + is_long + size
    if not size or recovery_at + 2 > length:
        return False
    is_cut_off = recovery_at >= len(packet)
    return is_cut_off or packet[recovery_at : recovery_at + 1] in _RECOVERY_KINDS
