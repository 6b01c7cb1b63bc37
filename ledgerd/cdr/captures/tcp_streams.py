"""Puts captured TCP segments in order, and passes the streams that carry SIP to a call tracker."""

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final

from ledgerd.cdr.captures.packets import Address, Segment
from ledgerd.cdr.sip.messages import Endpoint
from ledgerd.cdr.sip.tracker import CallTracker

STREAMS_MAX: Final = 50_000
EARLY_MAX: Final = 64
"""The most segments of one stream that wait for a missing one."""
EARLY_BYTES_MAX: Final = 32 * 1024 * 1024
"""The most bytes that wait in all streams together."""
GAP_MS: Final = 10_000
"""How long a missing segment may take to be sent again."""
START_BYTES: Final = 512
"""How much of a stream is kept until it is recognised as SIP, because a start line may span segments."""

_FIN = 1
_SYN = 2
_RST = 4
_ACK = 16
_SPACE: Final = 1 << 32

_Key = tuple[Address, Address]


@dataclass(slots=True)
class _Stream:
    """One direction of a connection."""

    next_sequence: int
    initial: int | None = None
    """The sequence number of its SYN, if that was captured."""
    is_sip: bool = False
    unrecognised: bytes = b""
    early: dict[int, tuple[bytes, int]] = field(default_factory=dict)
    """Segments after a gap, by sequence number, each with its time."""

    def distance(self, sequence: int) -> int:
        """Return how far a sequence number is ahead of the next expected one; negative if it is behind."""
        return (sequence - self.next_sequence + _SPACE // 2) % _SPACE - _SPACE // 2


class TcpStreams:
    """Reassembles the TCP streams of one capture.

    Attributes:
        gaps: the number of places at which bytes of a SIP stream were not captured.
    """

    def __init__(self, tracker: CallTracker) -> None:
        self.gaps = 0
        self._tracker = tracker
        self._streams: OrderedDict[_Key, _Stream] = OrderedDict()
        self._gap_since_ms: dict[_Key, int] = {}
        self._early_bytes = 0

    def add(self, segment: Segment, time_ms: int, now_ms: int) -> None:
        """Add a captured segment."""
        source, destination, payload, sequence, acknowledged, flags = segment
        key = (source, destination)
        back = (destination, source)
        if flags & _ACK and back in self._gap_since_ms:
            other = self._streams[back]
            if other.distance(acknowledged) >= min(map(other.distance, other.early)):
                # The receiver has the missing bytes, so they will not be sent again.
                self._skip_gap(back, now_ms)
        stream = self._streams.get(key)
        if flags & _SYN:
            if stream is None or stream.initial != sequence:
                self._close(key, now_ms)
                stream = self._open(key, _Stream((sequence + 1) % _SPACE, sequence), now_ms)
            sequence = (sequence + 1) % _SPACE
        if payload and not flags & _RST:
            stream = stream or self._open(key, _Stream(sequence), now_ms)
            self._streams.move_to_end(key)
            if len(payload) > len(stream.early.get(sequence, (b"",))[0]):
                self._early_bytes += len(payload) - len(stream.early.get(sequence, (b"",))[0])
                stream.early[sequence] = payload, time_ms
            self._deliver(key, stream, now_ms)
            if stream.early and (len(stream.early) > EARLY_MAX or self._early_bytes > EARLY_BYTES_MAX):
                self._skip_gap(key, now_ms)
        if flags & (_FIN | _RST) and stream is not None and stream.is_sip and not stream.early:
            self._tracker.end_stream(Endpoint(*source), Endpoint(*destination), now_ms=now_ms)

    def expire(self, now_ms: int) -> None:
        """Stop waiting for segments that have been missing for too long."""
        for key in [key for key, since_ms in self._gap_since_ms.items() if since_ms + GAP_MS <= now_ms]:
            self._skip_gap(key, now_ms)

    def finish(self, now_ms: int) -> None:
        """Deliver everything that still waits, at the end of the capture."""
        for key in list(self._gap_since_ms):
            self._close(key, now_ms)

    def _open(self, key: _Key, stream: _Stream, now_ms: int) -> _Stream:
        if len(self._streams) >= STREAMS_MAX:
            self._close(next(iter(self._streams)), now_ms)
        self._streams[key] = stream
        return stream

    def _close(self, key: _Key, now_ms: int) -> None:
        while key in self._gap_since_ms:
            self._skip_gap(key, now_ms)
        stream = self._streams.pop(key, None)
        if stream is not None and stream.is_sip:
            self._tracker.end_stream(Endpoint(*key[0]), Endpoint(*key[1]), now_ms=now_ms)

    def _skip_gap(self, key: _Key, now_ms: int) -> None:
        stream = self._streams[key]
        if stream.is_sip:
            self.gaps += 1
            self._tracker.end_stream(Endpoint(*key[0]), Endpoint(*key[1]), now_ms=now_ms)
        stream.next_sequence = min(stream.early, key=stream.distance)
        stream.unrecognised = b""
        del self._gap_since_ms[key]
        self._deliver(key, stream, now_ms)

    def _deliver(self, key: _Key, stream: _Stream, now_ms: int) -> None:
        """Pass on the segments that continue the stream, without the bytes that it already had."""
        for sequence in sorted(stream.early, key=stream.distance):
            repeated = -stream.distance(sequence)
            if repeated < 0:
                self._gap_since_ms.setdefault(key, now_ms)
                return
            payload, time_ms = stream.early.pop(sequence)
            self._early_bytes -= len(payload)
            data = payload[repeated:]
            stream.next_sequence = (stream.next_sequence + len(data)) % _SPACE
            if not stream.is_sip:
                data = stream.unrecognised + data
                stream.is_sip = b"SIP/2.0" in data
                stream.unrecognised = b"" if stream.is_sip else data[-START_BYTES:]
            if stream.is_sip and data:
                self._tracker.add_segment(data, Endpoint(*key[0]), Endpoint(*key[1]), time_ms=time_ms, now_ms=now_ms)
        self._gap_since_ms.pop(key, None)
