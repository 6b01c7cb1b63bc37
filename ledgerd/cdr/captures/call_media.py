"""Finds the RTP streams of a call, and writes its CDR with their figures.

Source: docs/connect/captures.md, "Voice quality".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.cdr import Observer
from ledgerd.cdr.captures.packets import Address
from ledgerd.cdr.captures.rtp_streams import RtpStream, RtpStreams
from ledgerd.cdr.platforms.audio_bands import PAYLOAD_TYPES
from ledgerd.cdr.platforms.fields import Fields
from ledgerd.cdr.platforms.hep_cdrs import make_cdr
from ledgerd.cdr.platforms.quality.rtcp_reports import read_reports
from ledgerd.sip.calls import Call, Doubt
from ledgerd.sip.messages import Audio

MARGIN_MS: Final = 5_000
"""How long audio may go on after a BYE."""
LATE_AUDIO_MS: Final = 60_000
"""How long audio may take to begin after the last message of a call without a BYE."""
RTP_HEADER_BYTES: Final = 12


def make_captured_cdr(call: Call, streams: RtpStreams) -> bytes:
    """Return the CDR of a call with the figures of its audio, and remove its streams from ``streams``."""
    to_caller = _heard_by(call, call.caller_audio, call.callee_audio, streams)
    to_callee = _heard_by(call, call.callee_audio, call.caller_audio, streams)
    both = [*to_caller, *to_callee]
    fields: dict[str, str] = {}
    if call.answer_ms and both:
        if Doubt.NO_BYE in call.doubts:
            call = replace(call, end_ms=max(call.end_ms, *(stream.last_us // 1000 for stream in both)))
        rtt_us = _round_trip_us([report for stream in both for report in streams.reports_of(stream)])
        fields = _fields("a", "b", to_caller, rtt_us) | _fields("b", "a", to_callee, rtt_us)
        # An answer may list several codecs; the packets show which one was used.
        if known := PAYLOAD_TYPES.get(max(both, key=lambda stream: stream.received).payload_type):
            fields["codec_a"] = fields["codec_b"] = f"{known[0]}/{known[1]}"
    for address in _addresses((*call.caller_audio, *call.callee_audio)):
        for stream in _during(call, streams.sent_to(address)):
            streams.forget(stream)
    for stream in both:
        streams.forget(stream)
    cdr = make_cdr(call)
    return msgspec.json.encode(msgspec.json.decode(cdr) | fields) if fields else cdr


def _heard_by(call: Call, own: Sequence[Audio], other: Sequence[Audio], streams: RtpStreams) -> list[RtpStream]:
    """Return the streams to one side of a call, as close to that side as they were captured.

    A telephone behind NAT receives at an address that is not in its SDP. Its streams are then found by their source,
    because devices send from the port at which they receive.
    """
    lookups: list[tuple[Callable[[Address], list[RtpStream]], Address]] = [
        *((streams.sent_to, address) for address in _addresses(own)),
        *((streams.sent_from, address) for address in reversed(_addresses(other))),
    ]
    chosen: list[RtpStream] = []
    for find, address in lookups:
        # A re-INVITE may move the audio, but the same audio on another hop must not count twice.
        for stream in sorted(_during(call, find(address)), key=lambda each: -each.received):
            if not any(_overlap(stream, earlier) for earlier in chosen):
                chosen.append(stream)
    return chosen


def _overlap(one: RtpStream, other: RtpStream) -> bool:
    """Return whether two streams ran at the same time for most of the shorter one."""
    shared_us = min(one.last_us, other.last_us) - max(one.first_us, other.first_us)
    return 2 * shared_us >= min(one.last_us - one.first_us, other.last_us - other.first_us)


def _during(call: Call, streams: Iterable[RtpStream]) -> list[RtpStream]:
    """Return the streams that began during a call and ended with it. Ports are reused by other calls."""
    is_open = Doubt.NO_BYE in call.doubts
    last_begin_ms = call.end_ms + LATE_AUDIO_MS * is_open
    return [
        stream
        for stream in streams
        if call.setup_ms <= stream.first_us // 1000 <= last_begin_ms
        and (is_open or stream.last_us // 1000 <= call.end_ms + MARGIN_MS)
    ]


def _addresses(audio: Iterable[Audio]) -> list[Address]:
    addresses = []
    for each in audio:
        with suppress(ValueError):
            addresses.append((ip_address(each.host).packed, each.port))
    return addresses


def _round_trip_us(reports: Sequence[bytes]) -> int | None:
    """Return the round trip between the two sides by their RTCP reports, None if these do not show it."""
    qualities = read_reports(Fields({"reports": [report.hex() for report in reports]}), Observer.BOTH)
    return qualities[0].rtt_us if qualities else None


def _fields(listener: str, speaker: str, streams: Sequence[RtpStream], rtt_us: int | None) -> dict[str, str]:
    """Return the CDR's fields for the audio in one direction. The caller's side is ``a``, and the callee's ``b``."""
    if not streams:
        return {}
    received, expected = sum(each.received for each in streams), sum(each.expected for each in streams)
    figures = {
        "expected": expected,
        "lost": expected - received,
        "loss_events": sum(each.loss_events for each in streams),
        "jitter_us": sum(each.mean_jitter_us * each.received for each in streams) // received,
        "rtt_us": rtt_us,
    }
    return {
        f"rtp_{listener}": ";".join(f"{name}={value}" for name, value in figures.items() if value is not None),
        f"packets_{speaker}": str(received),
        f"octets_{speaker}": str(sum(each.octets for each in streams) + RTP_HEADER_BYTES * received),
    }
