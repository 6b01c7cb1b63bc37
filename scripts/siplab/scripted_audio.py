"""A phone's audio that follows a script of losses, pauses and new sources, and counts what was really heard.

It is cheap enough for dozens of calls at once: nothing waits for packets. They are read in batches, with the arrival
times that the kernel noted, so a busy machine does not add to the delay and jitter that the phone reports either.
"""

import asyncio
import itertools
import math
import secrets
import socket
import struct
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from siplab.media import PTIME_S, TELEPHONE_EVENT, Reception, ntp_now
from siplab.places import Place

SO_TIMESTAMP = 29
TICKS_PER_READ = 10
COMFORT_NOISE = 13
RTCP_TYPES = range(200, 208)
OPUS_SILENT_TICKS = 20
"""During silence, Opus sends a packet every 400 ms."""
TALK_SPURT_S = 3
"""With silence suppression, a phone talks for so long, and then pauses for as long."""
KEY_TICKS = 5
KEY_INTERVAL_TICKS = 12
"""A key is held for 100 ms, and the next one follows 140 ms later."""

_ports = itertools.cycle(range(10_000, 32_000, 2))
"""Below those that the kernel hands out by itself."""


class Codec(NamedTuple):
    """A codec with packets of 20 ms."""

    name: str
    payload_type: int
    clock_hz: int
    octets: int

    @property
    def rtpmap(self) -> str:
        """Return its line in a session description."""
        channels = "/2" if self.name == "opus" else ""
        return f"a=rtpmap:{self.payload_type} {self.name}/{self.clock_hz}{channels}"


CODECS = (
    Codec("PCMA", 8, 8_000, 160),
    Codec("PCMU", 0, 8_000, 160),
    Codec("G729", 18, 8_000, 20),
    Codec("G722", 9, 8_000, 160),
    Codec("opus", 111, 48_000, 80),
)
VIDEO = Codec("H264", 96, 90_000, 200)


class Span(NamedTuple):
    """A part of a call, in seconds after the answer."""

    start_s: float = 0
    end_s: float = math.inf

    def covers(self, at_s: float) -> bool:
        """Return whether a moment is in this part."""
        return self.start_s <= at_s < self.end_s


NEVER = Span(0, 0)
ALWAYS = Span()


@dataclass(frozen=True)
class AudioScript:
    """What one phone sends, and what happens to its packets."""

    loss_before_percent: float = 0
    """The RTP that is lost between this phone and the relay."""
    loss_after_percent: float = 0
    """The RTP that is lost between the relay and this phone."""
    lossy: Span = ALWAYS
    """When these losses happen."""
    outage: Span = NEVER
    """When none of its RTP and RTCP reaches the relay."""
    silent: Span = NEVER
    """When it sends RTCP but no RTP, on purpose."""
    suppresses_silence: bool = False
    new_source_s: float = math.inf
    """When it changes its SSRC."""
    keys: Span = NEVER
    """When it sends key presses (RFC 4733), and no report is due."""
    has_audio_during_keys: bool = False
    is_behind_nat: bool = False
    """Its session description names an address at which it receives nothing."""


class _EvenLoss:
    """Spreads losses evenly, so that even a short call has the intended share."""

    def __init__(self, percent: float) -> None:
        self._percent = percent
        self._owed_percent = 0.0

    def takes_packet(self) -> bool:
        self._owed_percent += self._percent
        if self._owed_percent < 100:
            return False
        self._owed_percent -= 100
        return True


class ScriptedAudio:
    """The RTP and RTCP of one phone.

    Attributes:
        peer: where its RTP goes.
        is_held: it sends nothing, not even RTCP.
        sent: the RTP packets that it has sent, including those lost on their way.
        received: the RTP packets that it has heard.
        stalled_s: how much audio it has left out because this process was stalled.
        ignored: the SSRCs whose packets are not counted in ``received``.
    """

    def __init__(self, place: Place, codec: Codec, script: AudioScript, *, report_s: float, is_muxed: bool) -> None:
        self._rtp, self._rtcp = _open_pair(place)
        self.port = self._rtp.getsockname()[1]
        self.peer = ("", 0)
        self.is_held = False
        self.sent = 0
        self.received = 0
        self.stalled_s = 0.0
        self.ignored: set[bytes] = set()
        self._codec = codec
        self._script = script
        self._report_s = report_s
        self._is_muxed = is_muxed
        self._loss_before = _EvenLoss(script.loss_before_percent)
        self._loss_after = _EvenLoss(script.loss_after_percent)
        self._heard: dict[bytes, Reception] = {}
        self._is_talking = False
        self._sent_s = 0.0
        self._begin_source()

    def close(self) -> None:
        """Give the sockets back."""
        self._rtp.close()
        self._rtcp.close()

    async def play(self, seconds: float) -> None:
        """Follow the script for so long."""
        started_s = time.monotonic()
        report_at_s = self._report_s * (0.3 + secrets.randbelow(30) / 100)
        new_source_s = self._script.new_source_s
        tick = 0
        while (at_s := tick * PTIME_S) < seconds:
            if at_s >= new_source_s:
                new_source_s = math.inf
                self._begin_source()
            stamp = (self._first_stamp + round(at_s * self._codec.clock_hz)) & 0xFFFFFFFF
            is_pressing = self._script.keys.covers(at_s) and self._press_key(tick, at_s, stamp)
            if not is_pressing or self._script.has_audio_during_keys:
                self._send_rtp(at_s, stamp)
            if tick % TICKS_PER_READ == 0:
                self.read(at_s)
            if at_s >= report_at_s and not self._script.keys.covers(at_s):
                report_at_s += self._report_s
                self._send_report(at_s, stamp)
            await asyncio.sleep(started_s + at_s + PTIME_S - time.monotonic())
            # After a stall the phone skips ahead, because late packets would be a fault that is not in the script.
            skipped_ticks = max(0, int((time.monotonic() - started_s) / PTIME_S) - tick - 2)
            self.stalled_s += skipped_ticks * PTIME_S
            tick += 1 + skipped_ticks

    def read(self, at_s: float) -> None:
        """Count the packets that have arrived."""
        for packet, arrived_s in itertools.chain(_drain(self._rtp), _drain(self._rtcp)):
            if packet[1] == 200:
                if source := self._heard.get(packet[4:8]):
                    source.take_rtcp(packet, arrived_s)
            elif packet[1] in RTCP_TYPES:
                continue
            elif not (self._script.lossy.covers(at_s) and self._loss_after.takes_packet()):
                self.received += packet[8:12] not in self.ignored
                self._heard.setdefault(packet[8:12], Reception(clock_hz=self._codec.clock_hz)).take_rtp(
                    packet, arrived_s
                )

    @property
    def source(self) -> bytes:
        """Return its SSRC, as in a packet."""
        return self._ssrc.to_bytes(4)

    def skipped_percent(self) -> float:
        """Return the share of sequence numbers that it has not heard, from the first that it did."""
        expected = sum(source.last_seq - source.first_seq + 1 for source in self._heard.values())
        return 100 - 100 * self.received / expected if expected else 100

    def _begin_source(self) -> None:
        self._ssrc = secrets.randbits(32)
        self._seq = secrets.randbits(15)
        self._first_stamp = secrets.randbits(24)
        self._source_packets = 0

    def _press_key(self, tick: int, at_s: float, stamp: int) -> bool:
        """Send the next packet of a key press, or its last one three times; return whether a key is down."""
        held_ticks = tick % KEY_INTERVAL_TICKS
        if held_ticks >= KEY_TICKS:
            return False
        samples = round(self._codec.clock_hz * PTIME_S)
        is_end = held_ticks == KEY_TICKS - 1
        event = struct.pack("!BBH", tick // KEY_INTERVAL_TICKS % 10, 0x8A if is_end else 10, samples * (held_ticks + 1))
        marked_type = TELEPHONE_EVENT | (0 if held_ticks else 0x80)
        for _ in range(3 if is_end else 1):
            self._send_packet(at_s, marked_type, (stamp - samples * held_ticks) & 0xFFFFFFFF, event)
        return True

    def _send_rtp(self, at_s: float, stamp: int) -> None:
        script = self._script
        if self.is_held or script.silent.covers(at_s):
            return
        was_talking = self._is_talking
        self._is_talking = not script.suppresses_silence or at_s // TALK_SPURT_S % 2 == 0
        if self._is_talking:
            marked_type = self._codec.payload_type | (0 if was_talking else 0x80)
            payload = b"\xd5" * self._codec.octets
        elif was_talking and self._codec.clock_hz == 8_000:
            marked_type = COMFORT_NOISE
            payload = b"\x40"
        elif self._codec.name == "opus" and round((at_s - self._sent_s) / PTIME_S) >= OPUS_SILENT_TICKS:
            marked_type = self._codec.payload_type
            payload = b"\x78"
        else:
            return
        self._send_packet(at_s, marked_type, stamp, payload)

    def _send_packet(self, at_s: float, marked_type: int, stamp: int, payload: bytes) -> None:
        script = self._script
        self._seq = (self._seq + 1) & 0xFFFF
        self._source_packets += 1
        self.sent += 1
        self._sent_s = at_s
        if not script.outage.covers(at_s) and not (script.lossy.covers(at_s) and self._loss_before.takes_packet()):
            self._rtp.sendto(
                struct.pack("!BBHII", 0x80, marked_type, self._seq, stamp, self._ssrc) + payload, self.peer
            )

    def _send_report(self, at_s: float, stamp: int) -> None:
        self.read(at_s)
        blocks = b"".join(source.report_block(time.time()) for source in self._heard.values())
        if self.is_held or self._script.outage.covers(at_s):
            return
        octets = self._source_packets * self._codec.octets
        sender = struct.pack("!IQIII", self._ssrc, ntp_now(), stamp, self._source_packets, octets)
        report = struct.pack("!BBH", 0x80 | len(blocks) // 24, 200, len(sender + blocks) // 4) + sender + blocks
        report += struct.pack("!BBHI", 0x81, 202, 3, self._ssrc) + b"\x01\x03lab\0\0\0"
        if self._is_muxed:
            self._rtp.sendto(report, self.peer)
        else:
            self._rtcp.sendto(report, (self.peer[0], self.peer[1] + 1))


def _open_pair(place: Place) -> tuple[socket.socket, socket.socket]:
    """Return sockets for RTP and RTCP, which note when packets arrive. The place must have an address of its own."""
    port = next(_ports)
    pair = (place.udp(port), place.udp(port + 1))
    for opened in pair:
        opened.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMP, 1)
    return pair


def _drain(source: socket.socket) -> Iterator[tuple[bytes, float]]:
    """Yield the waiting packets, each with the time of its arrival."""
    while True:
        try:
            packet, ((_, _, stamp),), _, _ = source.recvmsg(2048, 64)
        except BlockingIOError:
            return
        seconds, microseconds = struct.unpack("ll", stamp)
        yield packet, seconds + microseconds / 1e6
