"""Plays known impairments into the RTP of a call, and computes its rating from the script alone, in floating point."""

import math
import random
import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from ledger.cdr import CallRecord
from ledger.genesis import VERSION_NEWEST
from ledgerd.cdr.platforms.hep_cdrs import make_cdr, read_call
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.sip.messages import Endpoint
from ledgerd.cdr.sip.tracker import CallTracker
from ledgerd.records.builder import CarrierProfile, build_record
from tests.ledgerd.cdr.captures.capture_kit import capture_of, read_capture
from tests.ledgerd.cdr.sip.flows import START_MS, Packet

CALLER, PROXY, CALLEE = (Endpoint(bytes([192, 0, 2, last]), 5060) for last in (101, 10, 102))
RINGING_S = 2


class Codec(NamedTuple):
    """A codec with 20 ms packets, and its values in G.113."""

    rtpmap: str
    payload_type: int
    octets: int
    delay_ms: float
    ie: float
    bpl: float
    r_max: float = 93.2


G711 = Codec("PCMA/8000", 8, 160, 20.125, 0, 25.1)
G729 = Codec("G729/8000", 18, 20, 35, 11, 19)
GSM = Codec("GSM/8000", 3, 33, 40, 20, 10)
G722 = Codec("G722/8000", 9, 160, 20, 13, 7.1, 129)
AMR_WB_6 = Codec("AMR-WB/16000", 104, 18, 20, 41, 4.3, 129)
AMR_WB_12 = Codec("AMR-WB/16000", 104, 33, 20, 13, 4.3, 129)
AMR_WB_23 = Codec("AMR-WB/16000", 104, 60, 20, 1, 4.6, 129)
EVS_24 = Codec("EVS/16000", 110, 61, 20, 7.2, 11.4, 148)
OPUS = Codec("opus/48000/2", 111, 80, 20, 7.2, 11.4, 148)
OPUS_6 = Codec("opus/48000/2", 111, 15, 20, 74.8, 11.4, 148)

Period = tuple[float, float]
"""Seconds after the answer."""


class Way(NamedTuple):
    """What happens to the audio in one direction."""

    loss: float = 0
    outage: Period = (0, 0)
    silence: Period = (0, 0)
    """The sender is silent, and announces that with comfort noise."""
    jump_at_s: float | None = None
    """The sequence numbers jump by 1,500."""
    octets_at: Callable[[float], int] | None = None
    """The size of the packet at a time, if it varies."""


@dataclass
class Script:
    """A call through a proxy, with direct audio."""

    codec: Codec = G711
    seconds: int = 20
    to_caller: Way = Way()  # noqa: RUF009
    to_callee: Way = Way()  # noqa: RUF009
    hold: Period = (0, 0)
    hold_sdp: str = "a=sendonly\r\n"
    rtt_ms: int = 0
    """If not 0, both sides send RTCP reports."""
    timeout_s: int = 0
    """If not 0, the BYE is lost, and the proxy ends the call after this time."""
    start_ms: int = START_MS
    name: str = "a"
    ssrc: int = 1
    sip: list[Packet] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.sip = []
        for hop in ((CALLER, PROXY), (PROXY, CALLEE)):
            self.exchange("1 INVITE", -RINGING_S, hop, self.sdp(CALLER), self.sdp(CALLEE), reply_s=0)
            if self.hold[1]:
                held = self.sdp(CALLER, self.hold_sdp)
                self.exchange("2 INVITE", self.hold[0], hop, held, held.replace("sendonly", "recvonly"))
                self.exchange("3 INVITE", self.hold[1], hop, self.sdp(CALLER), self.sdp(CALLEE))
            if not self.timeout_s:
                self.exchange("9 BYE", self.seconds, hop)
        for party in (CALLER, CALLEE) if self.timeout_s else ():
            self.exchange("9 BYE", self.timeout_s, (PROXY, party))

    def at_ms(self, seconds: float) -> int:
        return self.start_ms + round(1000 * (RINGING_S + seconds))

    def sdp(self, party: Endpoint, more: str = "") -> str:
        audio = f"m=audio 20000 RTP/AVP {self.codec.payload_type}\r\na=rtpmap:{self.codec.payload_type} "
        stream = more if more.startswith("m=") else f"{audio}{self.codec.rtpmap}\r\n{more}"
        return f"v=0\r\nc=IN IP4 {party.host()}\r\n{stream}"

    def exchange(
        self,
        cseq: str,
        at_s: float,
        hop: tuple[Endpoint, Endpoint],
        offer: str = "",
        answer: str = "",
        *,
        reply_s: float | None = None,
        status: str = "200 OK",
    ) -> None:
        """Add a request and its response."""
        parties = [f"<sip:+442079460101@a.test>;tag=f{self.name}", f"<sip:+12125550142@b.test>;tag=t{self.name}"]
        source, target = parties[::-1] if hop[1] == CALLER else parties
        senders = [hop[0], CALLER] if hop[0] == PROXY and "INVITE" in cseq else [hop[0]]
        head = "".join(f"Via: SIP/2.0/UDP x;branch=z{self.name}{cseq[0]}{each.host()}\r\n" for each in senders)
        head += f"Call-ID: {self.name}\r\nCSeq: {cseq}\r\nFrom: {source}\r\nTo: "
        asked = target.partition(";")[0] if cseq == "1 INVITE" else target
        request = f"{cseq[2:]} sip:+12125550142@b.test SIP/2.0\r\n{head}{asked}\r\n\r\n{offer}"
        response = f"SIP/2.0 {status}\r\n{head}{target}\r\n\r\n{answer}"
        self.sip.append(Packet(self.at_ms(at_s), *hop, request.encode()))
        self.sip.append(Packet(self.at_ms(at_s if reply_s is None else reply_s), hop[1], hop[0], response.encode()))

    def frames(self, way: Way) -> Iterator[tuple[int, int, str]]:
        """Yield tick, sequence number and fate of each packet sent. More loss always includes the same packets."""
        rng, sequence = random.Random(7), 65_000
        for tick in range(50 * self.seconds):
            at_s, draw = tick / 50, rng.random()
            if self.hold[0] <= at_s < self.hold[1] or way.silence[0] < at_s < way.silence[1]:
                continue
            sequence += 1_501 if at_s == way.jump_at_s else 1
            if way.outage[0] <= at_s < way.outage[1]:
                yield tick, sequence, "dead"
            elif at_s == way.silence[0] < way.silence[1]:
                yield tick, sequence, "noise"
            else:
                yield tick, sequence, "lost" if draw < way.loss else "heard"

    def _ways(self) -> list[tuple[Way, Endpoint, Endpoint, int]]:
        ends = [party._replace(port=20_000) for party in (CALLER, CALLEE)]
        return [(self.to_callee, *ends, 2 * self.ssrc), (self.to_caller, *ends[::-1], 2 * self.ssrc + 1)]

    def rtp(self) -> list[Packet]:
        packets, ticks = [], int(self.codec.rtpmap.split("/")[1]) // 50
        for way, source, destination, ssrc in self._ways():
            for tick, sequence, fate in self.frames(way):
                if fate in {"heard", "noise"}:
                    kind, octets = (13, 1) if fate == "noise" else (self.codec.payload_type, self.codec.octets)
                    octets = way.octets_at(tick / 50) if way.octets_at else octets
                    header = struct.pack(">BBHII", 0x80, kind, sequence % 2**16, ticks * tick, ssrc)
                    packets.append(Packet(self.at_ms(tick / 50), source, destination, header + bytes(octets)))
        return packets

    def rtcp(self) -> list[Packet]:
        """Return a sender report from each side every five seconds, as RFC 3550 has them computed."""
        packets, ways = [], self._ways()
        frames = [list(self.frames(way)) for way, *_ in ways]
        for side, (_, source, destination, ssrc) in enumerate(ways if self.rtt_ms else ()):
            for at_s in range(5 - 2 * side, self.seconds + 1, 5):
                heard = [number for tick, number, fate in frames[1 - side] if tick < 50 * at_s and fate == "heard"]
                sent = sum(tick < 50 * at_s for tick, *_ in frames[side])
                body = struct.pack(">IQIII", ssrc, 1000 + at_s << 32, 8000 * at_s, sent, 0)
                if heard:
                    other_s = at_s - 2 - side
                    waited = (2000 + 1000 * side - self.rtt_ms // 2) * 65_536 // 1000
                    lost = heard[-1] - heard[0] + 1 - len(heard)
                    body += struct.pack(">6I", ssrc ^ 1, lost, heard[-1], 0, 1000 + other_s << 16, waited)
                header = struct.pack(">BBH", 0x80 | bool(heard), 200, len(body) // 4)
                packets.append(Packet(self.at_ms(at_s) - 1, source, destination, header + body))
        return packets

    def captured(self) -> SourceCall:
        (call,), _ = read_capture(capture_of(self.sip, self.rtp(), self.rtcp()))
        return call

    def mirrored(self) -> SourceCall:
        tracker = CallTracker(is_server=PROXY.__eq__)
        for packet in sorted(self.sip + self.rtcp(), key=lambda packet: packet.time_ms):
            times = {"time_ms": packet.time_ms, "now_ms": packet.time_ms}
            if packet.source.port == PROXY.port:
                tracker.add_datagram(packet.payload, packet.source, packet.destination, **times)
            else:
                tracker.add_report(self.name.encode(), packet.payload, packet.source, packet.destination, **times)
        (call,) = tracker.finish()
        return read_call(make_cdr(call))

    def true_mos(self) -> float:
        """Return the MOS of the worse direction."""
        return min(self._mos_of(way) for way in (self.to_caller, self.to_callee))

    def _mos_of(self, way: Way) -> float:
        fates, codec = [fate for *_, fate in self.frames(way)], self.codec
        lost, dead = (100 * fates.count(fate) / len(fates) for fate in ("lost", "dead"))
        weight = lost / codec.bpl + dead / 4.3
        ie_max, delay_factor = (132, 1.48) if codec.r_max == 148 else (95, 1.29 if codec.r_max == 129 else 1)
        x = math.log2(max(self.rtt_ms / 2 + codec.delay_ms, 100) / 100)
        idd = 25 * ((1 + x**6) ** (1 / 6) - 3 * (1 + (x / 3) ** 6) ** (1 / 6) + 2)
        r = codec.r_max - delay_factor * idd - codec.ie - (ie_max - codec.ie) * weight / (weight + 1)
        r = max(r, 0) * (100 / codec.r_max if codec.r_max > 100 else 1)
        mos = max(1 + 0.035 * r + r * (r - 60) * (100 - r) * 7e-6, 1)
        return min(mos, 4.5 - 3.5 * (lost + dead) / 100)


def record_of(call: SourceCall, version: int = VERSION_NEWEST) -> CallRecord:
    """Return the record of a call, which must have lost nothing to the chain's rules."""
    built = build_record(call, CarrierProfile(bytes(32)), [bytes(32)] * 7, version=version)
    assert built.warnings == list(call.notes)
    return built.record


def mos_of(call: SourceCall) -> float:
    return record_of(call).quality.mean.mos_milli / 1000
