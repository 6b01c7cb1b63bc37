"""Keeps a sample of the RTCP reports of a leg (RFC 3550, 6.4)."""

from typing import Final

import msgspec

from ledgerd.cdr.sip.messages import Audio, Endpoint
from ledgerd.cdr.sip.receptions import Listener, is_noise

REPORTS_MAX: Final = 16
"""The maximum number of reports that are kept: the first, the last, and some in between."""
REPORTS_KEPT: Final = 4
"""How many reports are always kept at the beginning and at the end. Round-trip times need consecutive reports."""
STREAMS_MAX: Final = 8
_BLOCKS_AT: Final = {200: 28, 201: 8}
"""The offset of the first report block in a sender report and in a receiver report."""


class Reports(msgspec.Struct, array_like=True, gc=False):
    """The RTCP reports of a leg."""

    packets: list[bytes] = []
    count: int = 0
    """The number of reports, including those that were not kept."""
    last_ms: int = 0
    senders: list[tuple[Endpoint, bytes]] = []
    """The SSRC in the reports from each address."""
    streams: list[tuple[Endpoint, bytes]] = []
    """The SSRC that the reports to each address are about."""
    listeners: list[Listener] = []
    """What all reports say, including those that were not kept."""

    def add(self, packet: bytes, source: Endpoint, destination: Endpoint, time_ms: int) -> None:
        """Add a sender or receiver report; other packets are ignored."""
        blocks_at = _BLOCKS_AT.get(packet[1]) if len(packet) >= 8 else None
        if blocks_at is None:
            return
        self.last_ms = max(self.last_ms, time_ms)
        if packet[0] & 31:
            others = [stream for stream in self.streams[1 - STREAMS_MAX :] if stream[0] != destination]
            self.streams = [*others, (destination, packet[blocks_at : blocks_at + 4])]
        if packet[4:8] == packet[8:12]:
            # In copies of reports that it received, Asterisk 22 writes the next four bytes in place of the sender's
            # SSRC. The true one is in the reports that the other side sent about this stream.
            ssrc = dict(self.streams).get(source)
            if ssrc is None:
                return
            packet = packet[:4] + ssrc + packet[8:]
        if len(self.senders) < STREAMS_MAX and (source, packet[4:8]) not in self.senders:
            self.senders.append((source, packet[4:8]))
        listener = next((listener for listener in self.listeners if listener.ssrc == packet[4:8]), None)
        if listener is None and len(self.listeners) < STREAMS_MAX:
            self.listeners.append(listener := Listener(packet[4:8], time_ms, time_ms))
        if is_noise(packet, blocks_at):
            # It still shows that the call goes on.
            if listener is not None:
                listener.is_unreadable = True
            return
        if listener is not None:
            listener.add(packet, blocks_at, time_ms)
        if len(self.packets) >= REPORTS_MAX:
            del self.packets[REPORTS_KEPT:-REPORTS_KEPT:2]
        self.packets.append(packet)
        self.count += 1

    def caller_ssrcs(self, signalling: Endpoint, caller: Audio | None, callee: Audio | None) -> list[bytes]:
        """Return the SSRCs in the reports that came from the caller's address, the earliest first."""
        caller_host, caller_port = caller[:2] if caller else ("", 0)
        callee_host = callee.host if callee else ""
        ssrcs = []
        for source, ssrc in self.senders:
            host = source.host()
            if caller_host == callee_host:
                is_caller = host == caller_host and source.port - caller_port in {0, 1}
            else:
                is_caller = host in {caller_host, signalling.host()} and host != callee_host
            if is_caller:
                ssrcs.append(ssrc)
        return ssrcs
