"""Measures loss and jitter of the RTP streams in a capture. Only headers are read, so SRTP is measured too.

Source: RFC 3550, sections 6.4.1, A.1 and A.8.
"""

from __future__ import annotations

import struct
from collections import deque
from typing import Final

from ledgerd.cdr.captures.packets import Address
from ledgerd.cdr.platforms.audio_bands import PAYLOAD_TYPES

STREAMS_MAX: Final = 100_000
"""The most streams that wait for the end of their call. Beyond it, the oldest is forgotten."""
PACKETS_MIN: Final = 5
"""Fewer packets are taken for another protocol that happens to look like RTP."""
DROPOUT_MAX: Final = 3000
MISORDER_MAX: Final = 100
"""If the sequence number jumps further ahead or back than these two, the sender has started anew."""
PAUSE_US: Final = 60_000_000
TRANSIT_STEP_US_MAX: Final = 2_000_000
"""A larger change in transit time is a jump of the sender's timestamps, and not jitter."""
CLOCKS_HZ: Final = (8_000, 16_000, 32_000, 44_100, 48_000)
REPORTS_KEPT: Final = 8
EVENT_BYTES_MAX: Final = 4
"""The payload of a telephone event (RFC 4733), whose timestamp stands still."""
COMFORT_NOISE: Final = 13

_WINDOW: Final = (1 << MISORDER_MAX + 1) - 1
_HEADER: Final = struct.Struct(">BBHII").unpack_from
_RTCP_TYPES: Final = range(192, 224)

_Key = tuple[Address, Address, int]


class RtpStream:
    """The packets that one sender sent to one address with continuous sequence numbers.

    Attributes:
        received: packets without duplicates.
        expected: packets from the first sequence number to the highest.
        loss_events: runs of consecutive lost packets.
        octets: payload octets of the received packets.
        payload_type: that of the latest audio packet; -1 before the first.
    """

    __slots__ = (
        "_clock_hz", "_highest", "_jitter_sum_us", "_jitter_us", "_jitters", "_seen", "_timed_us", "_timestamp",
        "expected", "first_us", "key", "last_us", "loss_events", "octets", "payload_type", "received",
    )  # fmt: skip

    def __init__(self, key: _Key, sequence: int, time_us: int) -> None:
        self.key = key
        self.first_us = self.last_us = time_us
        self.received = self.expected = self.loss_events = self.octets = 0
        self.payload_type = -1
        self._highest = sequence - 1
        self._seen = _WINDOW
        """Bit n is set if the packet n before the highest was received."""
        self._clock_hz = self._timestamp = self._timed_us = self._jitters = 0
        self._jitter_us = self._jitter_sum_us = 0.0

    @property
    def mean_jitter_us(self) -> int:
        """Return the mean of the interarrival jitter over the stream."""
        return round(self._jitter_sum_us / self._jitters) if self._jitters else 0

    def add(self, kind: int, sequence: int, timestamp: int, octets: int, time_us: int) -> bool:
        """Add a packet; return False if it does not continue this stream. kind: marker bit and payload type."""
        step = (sequence - self._highest) & 0xFFFF
        if 0 < step < DROPOUT_MAX and (step == 1 or time_us - self.last_us < PAUSE_US):
            self._highest, self._seen = sequence, (self._seen << step | 1) & _WINDOW
            self.expected += step
            self.loss_events += step > 1
        elif (back := -step & 0xFFFF) >= MISORDER_MAX or time_us - self.last_us >= PAUSE_US:
            return False
        elif self._seen >> back & 1:
            return True
        else:
            # A late packet closes a gap, shortens it, or splits it in two.
            self.loss_events += 1 - (self._seen >> back - 1 & 1) - (self._seen >> back + 1 & 1)
            self._seen |= 1 << back
        self.received += 1
        self.octets += octets
        self.last_us = time_us
        if octets > EVENT_BYTES_MAX:
            self._add_timing(kind, timestamp, time_us)
        return True

    def _add_timing(self, kind: int, timestamp: int, time_us: int) -> None:
        ticks = (timestamp - self._timestamp + 0x8000_0000 & 0xFFFF_FFFF) - 0x8000_0000
        elapsed_us = time_us - self._timed_us
        if kind & 0x7F != self.payload_type:
            if kind & 0x7F == COMFORT_NOISE:
                return
            self.payload_type = kind & 0x7F
            self._clock_hz = PAYLOAD_TYPES.get(self.payload_type, ("", 0))[1]
        elif not self._clock_hz:
            # The clock of a dynamic payload type is measured over its first second.
            if elapsed_us < 1_000_000:
                return
            self._clock_hz = min(CLOCKS_HZ, key=lambda clock_hz: abs(clock_hz - ticks * 1e6 / elapsed_us))
        elif (
            kind < 0x80 and ticks and (step_us := abs(elapsed_us - ticks * 1e6 / self._clock_hz)) < TRANSIT_STEP_US_MAX
        ):
            self._jitter_us += (step_us - self._jitter_us) / 16
            self._jitter_sum_us += self._jitter_us
            self._jitters += 1
        self._timestamp, self._timed_us = timestamp, time_us


class RtpStreams:
    """The RTP streams of one capture, and a few RTCP reports of each."""

    def __init__(self) -> None:
        self._current: dict[_Key, RtpStream] = {}
        self._all: dict[RtpStream, None] = {}
        self._by_end: tuple[dict[Address, dict[RtpStream, None]], ...] = ({}, {})
        """The streams by source, and by destination."""
        self._young: deque[RtpStream] = deque()
        self._reports: dict[int, deque[bytes]] = {}

    def add(self, source: Address, destination: Address, packet: bytes, length: int, time_us: int) -> None:
        """Add a datagram of at least 12 bytes that begins like RTP or RTCP. length: its length on the wire."""
        first, kind, sequence, timestamp, ssrc = _HEADER(packet)
        if kind in _RTCP_TYPES:
            # In RTCP, the sender's SSRC is where RTP has its timestamp.
            if timestamp in self._reports:
                self._reports[timestamp].append(packet[:256])
            return
        octets = length - 12 - 4 * (first & 15)
        if first & 16:
            at = length - octets
            octets -= 4 + 4 * int.from_bytes(packet[at + 2 : at + 4])
        key = source, destination, ssrc
        stream = self._current.get(key)
        if stream is None or not stream.add(kind, sequence, timestamp, max(octets, 0), time_us):
            self._begin(key, sequence, time_us).add(kind, sequence, timestamp, max(octets, 0), time_us)

    def sent_from(self, address: Address) -> list[RtpStream]:
        """Return the streams with this source."""
        return [stream for stream in self._by_end[0].get(address, ()) if stream.received >= PACKETS_MIN]

    def sent_to(self, address: Address) -> list[RtpStream]:
        """Return the streams with this destination."""
        return [stream for stream in self._by_end[1].get(address, ()) if stream.received >= PACKETS_MIN]

    def reports_of(self, stream: RtpStream) -> list[bytes]:
        """Return the latest RTCP packets of a stream's sender."""
        return list(self._reports.get(stream.key[2], ()))

    def forget(self, stream: RtpStream) -> None:
        """Remove a stream, because its call has a record."""
        if stream not in self._all:
            return
        del self._all[stream]
        if self._current.get(stream.key) is stream:
            del self._current[stream.key]
            self._reports.pop(stream.key[2], None)
        for index, address in zip(self._by_end, stream.key[:2], strict=True):
            del index[address][stream]
            if not index[address]:
                del index[address]

    def _begin(self, key: _Key, sequence: int, time_us: int) -> RtpStream:
        young = self._young
        while young and (young[0].first_us < time_us - PAUSE_US or len(young) > STREAMS_MAX // 2):
            if (older := young.popleft()).received < PACKETS_MIN:
                self.forget(older)
        if len(self._all) >= STREAMS_MAX:
            self.forget(next(iter(self._all)))
        stream = self._current[key] = RtpStream(key, sequence, time_us)
        self._all[stream] = None
        young.append(stream)
        self._reports.setdefault(key[2], deque(maxlen=REPORTS_KEPT))
        for index, address in zip(self._by_end, key[:2], strict=True):
            index.setdefault(address, {})[stream] = None
        return stream
