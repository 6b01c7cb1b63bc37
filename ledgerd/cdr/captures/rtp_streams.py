"""Measures the RTP streams in a capture, second by second. Only headers are read, so SRTP is measured too.

Source: RFC 3550, sections 6.4.1, A.1 and A.8.
"""

import struct
from collections import deque
from typing import Final

import msgspec

from ledgerd.cdr.captures.packets import Address
from ledgerd.cdr.captures.sender_reports import SentReport, add_report
from ledgerd.cdr.platforms.audio_bands import PAYLOAD_TYPES
from ledgerd.cdr.platforms.quality.key_presses import KEY_OCTETS

STREAMS_MAX: Final = 100_000
"""The most streams that wait for the end of their call. Beyond it, the oldest is forgotten."""
NAMESAKES_MAX: Final = 256
"""The most streams at a time with the same addresses and SSRC, as when a load generator replays one recording."""
PACKETS_MIN: Final = 5
"""Fewer packets are taken for another protocol that happens to look like RTP."""
MISORDER_MAX: Final = 100
"""A packet that is further behind belongs to another stream."""
KEY_STEP_MAX: Final = 8
"""The largest step of the sequence numbers between two consecutive audio packets. rtpengine holds back the packets of
key presses that were sent between them, and forwards these later."""
SLICE_US: Final = 1_000_000
GAP_US: Final = 500_000
"""A longer time without packets ends a slice. Opus sends a packet every 400 ms during silence."""
EARLY_US: Final = 500_000
"""How much earlier than expected a packet may arrive after a loss, or by overtaking others."""
REPLAY_US: Final = 15_000
"""A duplicate follows its original sooner than this."""
IDLE_US: Final = 60_000_000
PACKET_US_MIN: Final = 10_000
PACKET_US_MAX: Final = 100_000
TRANSIT_STEP_US_MAX: Final = 2_000_000
"""A larger change in transit time is a jump of the sender's timestamps, and not jitter."""
BUFFER_US: Final = 200_000
"""The most delay variation that a jitter buffer is assumed to absorb."""
CATCH_UP_US: Final = 3_000_000
"""If packets stay late for longer, the path or the sender's clock has changed, and a jitter buffer adapts."""
ADAPTATION: Final = 0.02
"""The share of the elapsed time by which a jitter buffer follows a growing delay."""
CLOCKS_HZ: Final = (8_000, 16_000, 32_000, 44_100, 48_000, 90_000)
REPORTS_KEPT: Final = 8
COMFORT_NOISE: Final = 13
DYNAMIC_TYPE_MIN: Final = 96
MARKER: Final = 0x80

_WINDOW: Final = (1 << (MISORDER_MAX + 1)) - 1
_HEADER: Final = struct.Struct(">BBHII").unpack_from
_RTCP_TYPES: Final = range(192, 224)
_NO_TICKS: Final = 1 << 32

_Key = tuple[Address, Address, int]


class Slice(msgspec.Struct, gc=False):
    """Up to a second of a stream, without a gap."""

    first_us: int
    last_us: int
    lost_before: int = 0
    """The packets lost in the gap before the slice."""
    is_spurt: bool = False
    """The sender marked the first packet as the end of a silence (RFC 3551, 4.1)."""
    is_first: bool = False
    """The slice begins its stream."""
    received: int = 0
    lost: int = 0
    """Negative if packets arrived late that an earlier slice counts as lost."""
    loss_events: int = 0
    late: int = 0
    """The packets that arrived too late to be played, counted when the stream has caught up."""
    key_packets: int = 0
    """Those of the received packets that are telephone events."""
    audio_type: int = -1
    """The payload type of the last audio packet."""
    octets: int = 0
    octets_max: int = 0
    last_octets: int = 0
    """This and ``last_type`` describe the last packet other than a telephone event."""
    last_type: int = -1
    jitter_sum_us: float = 0.0
    jitters: int = 0


class RtpStream:
    """The packets that one sender sent to one address with continuous sequence numbers.

    Attributes:
        slices: the parts of the stream that no call has claimed yet.
        received: the number of packets.
        payload_type: that of the latest audio packet; -1 before the first.
        clock_hz: the clock rate of that payload type; 0 until it is known.
    """

    __slots__ = (
        "_delay_us", "_first", "_jitter_us", "_late", "_late_since_us", "_seen", "_slice", "_ticks", "_timed",
        "_timed_us", "_timestamp", "clock_hz", "first_us", "highest", "key", "last_us", "payload_type", "received",
        "slices",
    )  # fmt: skip

    def __init__(self, key: _Key, sequence: int, time_us: int) -> None:
        self.key = key
        self._first = sequence
        self.first_us = self.last_us = time_us
        self._slice = Slice(time_us, time_us, is_first=True)
        self.slices = [self._slice]
        self.received = self.clock_hz = self._timed = self._timestamp = self._timed_us = 0
        self.payload_type = -1
        self.highest = sequence - 1
        self._seen = _WINDOW
        """Bit n is set if the packet n before the highest was received."""
        self._ticks = _NO_TICKS
        """The smallest step of the timestamp."""
        self._jitter_us = self._delay_us = 0.0
        self._late = self._late_since_us = 0

    @property
    def packet_us(self) -> int:
        """Return the packet time; 0 if it is not known."""
        return self._ticks * 1_000_000 // self.clock_hz if self.clock_hz and self._ticks != _NO_TICKS else 0

    def has(self, sequence: int) -> bool | None:
        """Return whether a recent packet was received; None if the sequence number is not a recent one."""
        back = (self.highest - sequence) & 0xFFFF
        return bool((self._seen >> back) & 1) if back < MISORDER_MAX else None

    def is_replayed_by(self, sequence: int, time_us: int) -> bool:
        """Return whether a packet repeats the beginning of this stream, too late to be a duplicate."""
        return sequence == self._first and time_us - self.first_us >= REPLAY_US

    def may_skip_to(self, sequence: int, timestamp: int, time_us: int) -> bool:
        """Return whether enough time has passed for the packets before this one to have been lost."""
        step = (sequence - self.highest) & 0xFFFF
        packet_us = self.packet_us or PACKET_US_MIN
        elapsed_us = time_us - self.last_us
        if not 0 < step < 0x1_0000 - MISORDER_MAX:
            return False
        ticks = (timestamp - self._timestamp) & 0xFFFF_FFFF
        if step > KEY_STEP_MAX and elapsed_us < 2 * packet_us and ticks <= self._ticks != _NO_TICKS:
            return False
        # A full queue delays some packets before it drops others.
        recent = self.slices[-3:] or [self._slice]
        sent_us = packet_us * sum(each.lost_before + each.received + each.lost for each in recent)
        delayed_us = max(self.last_us - recent[0].first_us - sent_us, 0)
        return (step - 1) * packet_us <= 5 * elapsed_us // 4 + delayed_us + EARLY_US

    def add(self, kind: int, sequence: int, timestamp: int, octets: int, time_us: int) -> None:
        """Add a packet that the stream does not have yet. kind: marker bit and payload type."""
        step = (sequence - self.highest) & 0xFFFF
        part = self._slice
        is_after_gap = time_us - part.last_us > GAP_US
        if is_after_gap or time_us - part.first_us >= SLICE_US:
            part = self._slice = Slice(time_us, time_us, is_spurt=is_after_gap and kind >= MARKER)
            self.slices.append(part)
        if step == 1:
            self.highest = sequence
            self._seen = ((self._seen << 1) | 1) & _WINDOW
        elif (back := 0x1_0000 - step) < MISORDER_MAX:
            # A late packet closes a gap, shortens it, or splits it in two.
            part.loss_events += 1 - ((self._seen >> (back - 1)) & 1) - ((self._seen >> (back + 1)) & 1)
            part.lost -= 1
            self._seen |= 1 << back
        else:
            self.highest = sequence
            self._seen = ((self._seen << min(step, MISORDER_MAX + 1)) | 1) & _WINDOW
            if is_after_gap:
                part.lost_before = step - 1
            else:
                part.lost += step - 1
                part.loss_events += 1
        self.received += 1
        part.received += 1
        part.octets += octets
        self.last_us = part.last_us = time_us
        payload_type = kind & 0x7F
        if octets == KEY_OCTETS and payload_type >= DYNAMIC_TYPE_MIN:
            part.key_packets += 1
            return
        part.last_octets = octets
        part.last_type = payload_type
        if octets > KEY_OCTETS and payload_type != COMFORT_NOISE:
            if octets > part.octets_max:  # noqa: PLR1730 - max() costs four times as much
                part.octets_max = octets
            part.audio_type = payload_type
            self._add_timing(kind, timestamp, time_us, sequence)

    def _add_timing(self, kind: int, timestamp: int, time_us: int, sequence: int) -> None:
        ticks = (timestamp - self._timestamp + 0x8000_0000 & 0xFFFF_FFFF) - 0x8000_0000
        elapsed_us = time_us - self._timed_us
        if kind & 0x7F != self.payload_type:
            self.payload_type = kind & 0x7F
            self._ticks = _NO_TICKS
            self.clock_hz = PAYLOAD_TYPES.get(self.payload_type, ("", 0))[1]
        elif not self.clock_hz:
            # The clock of a dynamic payload type is measured over its first second.
            if elapsed_us < 1_000_000:
                return
            self.clock_hz = min(CLOCKS_HZ, key=lambda clock_hz: abs(clock_hz - ticks * 1e6 / elapsed_us))
        elif kind < MARKER and ticks:
            is_shorter = ticks < self._ticks and sequence == self._timed + 1
            if is_shorter and PACKET_US_MIN <= ticks * 1_000_000 // self.clock_hz <= PACKET_US_MAX:
                self._ticks = ticks
            change_us = elapsed_us - ticks * 1e6 / self.clock_hz
            if (step_us := abs(change_us)) < TRANSIT_STEP_US_MAX:
                self._jitter_us += (step_us - self._jitter_us) / 16
                self._slice.jitter_sum_us += self._jitter_us
                self._slice.jitters += 1
            if ticks == self._ticks * ((sequence - self._timed + 0x8000 & 0xFFFF) - 0x8000):
                self._add_delay(change_us - ADAPTATION * elapsed_us, time_us)
            else:
                self._delay_us = self._late = 0
        else:
            # A jitter buffer starts afresh after a silence.
            self._delay_us = self._late = 0
        self._timed = sequence
        self._timestamp = timestamp
        self._timed_us = time_us

    def _add_delay(self, change_us: float, time_us: int) -> None:
        """Follow the delay relative to the fastest recent packet, and count the packets that miss their turn."""
        delay_us = self._delay_us + change_us
        self._delay_us = delay_us if delay_us > 0 else 0  # noqa: FURB136 - faster than max()
        if self._late and time_us - self._late_since_us > CATCH_UP_US:
            self._delay_us = self._late = 0
        elif delay_us > BUFFER_US:
            if not self._late:
                self._late_since_us = time_us
            self._late += 1
        elif self._late and delay_us < BUFFER_US / 2:
            self._slice.late += self._late
            self._late = 0


class RtpStreams:
    """The RTP streams of one capture, and a few RTCP reports of each."""

    def __init__(self) -> None:
        self._current: dict[_Key, list[RtpStream]] = {}
        self._all: dict[RtpStream, None] = {}
        self._by_end: tuple[dict[Address, dict[RtpStream, None]], ...] = ({}, {})
        """The streams by source, and by destination."""
        self._young: deque[RtpStream] = deque()
        self._reports: dict[int, deque[bytes]] = {}
        self._sent: dict[int, list[SentReport]] = {}
        """By SSRC. A sender may report before its first audio."""

    def __bool__(self) -> bool:
        return bool(self._all)

    def add(self, source: Address, destination: Address, packet: bytes, length: int, time_us: int) -> None:
        """Add a datagram of at least 12 bytes that begins like RTP or RTCP. length: its length on the wire."""
        first, kind, sequence, timestamp, ssrc = _HEADER(packet)
        if kind in _RTCP_TYPES:
            # In RTCP, the sender's SSRC is where RTP has its timestamp.
            if timestamp in self._reports:
                self._reports[timestamp].append(packet[:256])
            if timestamp not in self._sent and len(self._sent) >= STREAMS_MAX:
                del self._sent[next(iter(self._sent))]
            add_report(self._sent.setdefault(timestamp, []), packet, time_us // 1000)
            return
        octets = length - 12 - 4 * (first & 15)
        if first & 16:
            at = length - octets
            octets -= 4 + 4 * int.from_bytes(packet[at + 2 : at + 4])
        key = source, destination, ssrc
        namesakes = self._current.get(key)
        if namesakes and len(namesakes) == 1 and (sequence - namesakes[0].highest) & 0xFFFF == 1:
            stream = namesakes[0]
        elif (found := self._find_or_begin(key, sequence, timestamp, time_us)) is not None:
            stream = found
        else:
            return
        stream.add(kind, sequence, timestamp, octets if octets > 0 else 0, time_us)  # noqa: FURB136 - faster than max()

    def sent_from(self, address: Address) -> list[RtpStream]:
        """Return the streams with this source."""
        return [stream for stream in self._by_end[0].get(address, ()) if stream.received >= PACKETS_MIN]

    def sent_to(self, address: Address) -> list[RtpStream]:
        """Return the streams with this destination."""
        return [stream for stream in self._by_end[1].get(address, ()) if stream.received >= PACKETS_MIN]

    def reports_of(self, stream: RtpStream) -> list[bytes]:
        """Return the latest RTCP packets of a stream's sender."""
        return list(self._reports.get(stream.key[2], ()))

    def sent_reports_of(self, ssrc: int) -> list[SentReport]:
        """Return what all reports with an SSRC say about its own audio."""
        return self._sent.get(ssrc, [])

    def forget(self, stream: RtpStream) -> None:
        """Remove a stream, because its call has a record."""
        if stream not in self._all:
            return
        del self._all[stream]
        namesakes = self._current.get(stream.key, [])
        if stream in namesakes:
            namesakes.remove(stream)
            if not namesakes:
                del self._current[stream.key]
                self._reports.pop(stream.key[2], None)
                self._sent.pop(stream.key[2], None)
        for index, address in zip(self._by_end, stream.key[:2], strict=True):
            del index[address][stream]
            if not index[address]:
                del index[address]

    def _find_or_begin(self, key: _Key, sequence: int, timestamp: int, time_us: int) -> RtpStream | None:
        """Return the stream that a packet continues or begins; None if the packet is a duplicate."""
        namesakes = self._current.get(key, [])
        previous = (sequence - 1) & 0xFFFF
        if waiting := [stream for stream in namesakes if stream.highest == previous]:
            return min(waiting, key=lambda stream: stream.last_us)
        recent = {stream: stream.has(sequence) for stream in namesakes if time_us - stream.last_us < SLICE_US}
        behind = [stream for stream in namesakes if recent.get(stream) is None]
        if behind := [stream for stream in behind if stream.may_skip_to(sequence, timestamp, time_us)]:
            return min(behind, key=lambda stream: (stream not in recent, (sequence - stream.highest) & 0xFFFF))
        if namesakes and namesakes[-1].is_replayed_by(sequence, time_us):
            return self._begin(RtpStream(key, sequence, time_us))
        late = next((stream for stream, has in recent.items() if has is False), None)
        return late if late or any(recent.values()) else self._begin(RtpStream(key, sequence, time_us))

    def _begin(self, stream: RtpStream) -> RtpStream:
        young = self._young
        key = stream.key
        time_us = stream.first_us
        while young and (young[0].first_us < time_us - IDLE_US or len(young) > STREAMS_MAX // 2):
            if (older := young.popleft()).received < PACKETS_MIN:
                self.forget(older)
        if len(self._all) >= STREAMS_MAX:
            self.forget(next(iter(self._all)))
        flowing = [other for other in self._current.get(key, ()) if time_us - other.last_us < SLICE_US]
        self._current[key] = [*flowing[1 - NAMESAKES_MAX :], stream]
        self._all[stream] = None
        young.append(stream)
        self._reports.setdefault(key[2], deque(maxlen=REPORTS_KEPT))
        for index, address in zip(self._by_end, key[:2], strict=True):
            index.setdefault(address, {})[stream] = None
        return stream
