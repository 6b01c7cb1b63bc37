"""Reads the RTCP sender and receiver reports of a call (RFC 3550, 6.4), and calculates round trip, jitter and loss.

A report is the packet itself, in hex or base64, or the JSON object that rtpengine and captagent make of it for Homer.
"""

import base64
import struct
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from ledger.cdr import Observer
from ledger.models.rounding import divide_half_up
from ledgerd.cdr.platforms.base import U32_MAX, decode_if_json
from ledgerd.cdr.platforms.fields import Fields
from ledgerd.cdr.sip.receptions import is_noise

SENDER_REPORT: Final = 200
RECEIVER_REPORT: Final = 201
CLOCKS_HZ: Final = (8_000, 16_000, 32_000, 44_100, 48_000, 90_000)
VIDEO_HZ: Final = 90_000
_CLOCK_SPAN: Final = 1 << 16
"""A second, in 1/65,536 s: sender reports that are closer together do not show the clock rate."""
_HEADER: Final = struct.Struct(">BBHI")
_SENT: Final = struct.Struct(">QIII")
_BLOCK: Final = struct.Struct(">IIIIII")
_PPM: Final = 1_000_000
UNIX_EPOCH_S: Final = 2_208_988_800
"""1970 in seconds since 1900."""
CUMULATIVE_BITS: Final = 24
"""Size of the field with the cumulative number of packets lost."""


class ReportBlock(NamedTuple):
    """A report block: how well one receiver received one stream."""

    source: int
    fraction: int
    """The fraction of packets lost since the previous report, as n/256."""
    lost: int
    """The number of packets lost since the beginning; duplicates can make it negative."""
    highest: int
    """The highest sequence number received, extended to 32 bits."""
    jitter: int
    """The interarrival jitter in units of the stream's clock."""
    lsr: int
    """The time at which the last sender report was sent, as in ``RtcpReport.sent_at``; 0 if none was received."""
    dlsr: int
    """The time between receiving that sender report and sending this block, in 1/65,536 s."""


class RtcpReport(NamedTuple):
    """A sender or receiver report; ``sent_at``, ``timestamp`` and ``packets`` are 0 in a receiver report."""

    ssrc: int
    sent_at: int
    """The middle 32 bits of the NTP time, in 1/65,536 s, which receivers repeat as ``lsr``."""
    timestamp: int
    """The same time in units of the stream's clock."""
    packets: int
    """The number of packets sent since the beginning."""
    blocks: tuple[ReportBlock, ...]


class RtcpQuality(NamedTuple):
    """The quality that one side heard, by its RTCP reports."""

    observer: Observer
    reports: int
    packets: int
    """The number of packets expected, as far as the reports show it."""
    rtt_us: int | None
    jitter_us: int
    loss_ppm: int
    sender: int = 0
    """The SSRC of the reports, if all are from one side."""


def read_reports(fields: Fields, observer: Observer, caller_ssrcs: Collection[int] = ()) -> list[RtcpQuality]:
    """Return the quality that each side heard, by the reports in the field ``reports``.

    If the document does not say whose stream is whose, there is one result for both sides. observer: the side that sent
    the reports. It is only used if all reports are from one side. caller_ssrcs: those that the caller used besides
    the field ``caller_ssrc``.
    """
    # A relay may have forwarded the same report on both sides.
    reports = list(dict.fromkeys(_parse_reports(fields)))
    by_sender: dict[int, list[RtcpReport]] = {}
    for report in reports:
        by_sender.setdefault(report.ssrc, []).append(report)
    clocks = {ssrc: _clock_hz(own) for ssrc, own in by_sender.items()}
    usual_hz = fields.optional_number("clock_rate", 192_000, least=1000) or 8_000
    caller = fields.optional_number("caller_ssrc", U32_MAX)
    heard: dict[int, list[ReportBlock]] = {}
    for report in reports:
        blocks = [block for block in report.blocks if clocks.get(block.source) != VIDEO_HZ]
        if blocks:
            heard.setdefault(report.ssrc, []).extend(blocks)
    sides: dict[Observer, list[ReportBlock]] = {}
    for ssrc, blocks in heard.items():
        side = observer if len(heard) == 1 else Observer.BOTH
        if caller is not None:
            side = Observer.CALLER if ssrc == caller or ssrc in caller_ssrcs else Observer.CALLEE
        sides.setdefault(side, []).extend(blocks)
    trips = list(_round_trips(reports))
    rtt_us = divide_half_up(sum(trips) * _PPM, len(trips) << 16) if trips else None
    sender = next(iter(heard)) if len(heard) == 1 else 0
    found = []
    for side, blocks in sides.items():
        jitters = [jitter_us_of(block.jitter, clocks.get(block.source) or usual_hz) for block in blocks]
        packets, loss_ppm = _expected_packets_and_loss(blocks, by_sender)
        found.append(
            RtcpQuality(
                side,
                reports=len(blocks),
                packets=packets,
                rtt_us=rtt_us,
                jitter_us=sum(jitters) // len(jitters),
                loss_ppm=loss_ppm,
                sender=sender,
            )
        )
    return found


def _round_trips(reports: Sequence[RtcpReport]) -> Iterator[int]:
    """Yield the round trips between the two sides, in 1/65,536 s.

    One side sends a report, the other side answers with its own, and then the first side sends its next one. The time
    between the first side's two reports, less the time for which each side waited before it answered, is the round
    trip.
    """
    sent = {(report.ssrc, report.sent_at): report for report in reports if report.sent_at}
    for report in sent.values():
        for block in report.blocks:
            answer = sent.get((block.source, block.lsr))
            for first in answer.blocks if answer is not None else ():
                if first.source == report.ssrc and first.lsr:
                    trip = (report.sent_at - block.dlsr - first.lsr - first.dlsr) % (1 << 32)
                    # The round trip is negative if a clock was set meanwhile.
                    if trip < 1 << 31:
                        yield trip


def _expected_packets_and_loss(
    blocks: Sequence[ReportBlock], by_sender: Mapping[int, Sequence[RtcpReport]]
) -> tuple[int, int]:
    """Return the number of packets expected in all streams that one side heard, and their loss in ppm."""
    expected = lost = 0
    by_source: dict[int, list[ReportBlock]] = {}
    for block in sorted(blocks, key=lambda block: block.highest):
        by_source.setdefault(block.source, []).append(block)
    for source, own in by_source.items():
        sent = max((report.packets for report in by_sender.get(source, ())), default=0)
        if sent:
            expected += sent
            lost += min(max(0, own[-1].lost), sent)
        else:
            # Without sender reports, the packets between the first and the last report are counted.
            arrived = own[-1].highest - own[0].highest
            expected += arrived
            lost += min(max(0, own[-1].lost - own[0].lost), arrived)
    if expected:
        return expected, divide_half_up(_PPM * lost, expected)
    return 0, divide_half_up(_PPM * sum(block.fraction for block in blocks), 256 * len(blocks))


def _clock_hz(reports: Sequence[RtcpReport]) -> int | None:
    """Return the clock rate of a stream by its first and last sender report; None if they do not show it."""
    sent = [report for report in reports if report.sent_at]
    if not sent:
        return None
    # The times wrap every 18 hours, so they are ordered by their distance from one of them.
    earliest_possible = sent[0].sent_at - (1 << 31)
    sent.sort(key=lambda report: (report.sent_at - earliest_possible) % (1 << 32))
    span = (sent[-1].sent_at - sent[0].sent_at) % (1 << 32)
    if not _CLOCK_SPAN <= span < 1 << 31:
        return None
    units = (sent[-1].timestamp - sent[0].timestamp) % (1 << 32)
    nearest = min(CLOCKS_HZ, key=lambda clock_hz: abs((units << 16) - clock_hz * span))
    return nearest if abs((units << 16) - nearest * span) < nearest * span // 20 else None


def _parse_reports(fields: Fields) -> Iterator[RtcpReport]:
    """Yield the RTCP reports in the field ``reports``, which are packets or JSON objects."""
    listed = decode_if_json(fields.value("reports"))
    if listed is None:
        return
    for index, element in enumerate(map(decode_if_json, listed if isinstance(listed, list) else [listed])):
        packet = decode_packet(element) if isinstance(element, str) else pack_report(element) or b""
        found = list(_reports_in_packet(packet))
        if not found:
            fields.note_left_out(f"reports[{index}]", "an unencrypted RTCP packet in hex or base64, or an object")
        yield from found


def _ntp_time(seconds: int, fraction: int) -> int:
    """Return the time of a sender report as in the packet, in 1/2^32 s since 1900.

    seconds, fraction: the time in Homer's JSON report. rtpengine writes it as in the packet: seconds since 1900, and a
    fraction in 1/2^32 s. Asterisk writes seconds since 1970, and a fraction in microseconds.
    """
    if seconds >= UNIX_EPOCH_S:
        return (seconds << 32) | fraction
    # The middle of the microsecond is used, because the remaining digits were cut off.
    return ((seconds + UNIX_EPOCH_S) << 32) | ((2 * fraction + 1) << 31) // 1_000_000


class _HomerSenderInformation(msgspec.Struct, gc=False):
    """The sender information in Homer's JSON report."""

    ntp_timestamp_sec: int = 0
    ntp_timestamp_usec: int = 0
    rtp_timestamp: int = 0
    packets: int = 0
    octets: int = 0


class _HomerReportBlock(msgspec.Struct, gc=False):
    """A report block in Homer's JSON report."""

    source_ssrc: int = 0
    fraction_lost: int = 0
    packets_lost: int = 0
    highest_seq_no: int = 0
    ia_jitter: int = 0
    lsr: int = 0
    dlsr: int = 0


class _HomerReport(msgspec.Struct, gc=False):
    """The JSON object that Homer's agents make of an RTCP report."""

    ssrc: int = 0
    sender_information: _HomerSenderInformation | None = None
    report_blocks: list[_HomerReportBlock] = []


_decode_report = msgspec.json.Decoder(_HomerReport, strict=False).decode


def pack_report(document: object) -> bytes | None:
    """Return Homer's JSON report as an RTCP packet, which is a tenth as long; None if it is invalid.

    document: the report's JSON, or the object in it.
    """
    try:
        if isinstance(document, bytes):
            report = _decode_report(document)
        else:
            report = msgspec.convert(document, _HomerReport, strict=False)
        sent = report.sender_information
        blocks = report.report_blocks[:31]
        found = (
            b""
            if sent is None
            else _SENT.pack(
                _ntp_time(sent.ntp_timestamp_sec, sent.ntp_timestamp_usec),
                sent.rtp_timestamp,
                sent.packets,
                sent.octets,
            )
        )
        for block in blocks:
            loss = (block.fraction_lost << 24) | block.packets_lost & 0xFFFFFF
            rest = block.highest_seq_no, block.ia_jitter, block.lsr, block.dlsr
            found += _BLOCK.pack(block.source_ssrc, loss, *rest)
        kind = RECEIVER_REPORT if sent is None else SENDER_REPORT
        return _HEADER.pack((2 << 6) | len(blocks), kind, (len(found) + 4) // 4, report.ssrc) + found
    except msgspec.MsgspecError, UnicodeError, RecursionError, struct.error:
        return None


def signed_packets_lost(value: int) -> int:
    """Return a cumulative number of packets lost (RFC 3550, 6.4.1), which duplicates can make negative.

    value: the unsigned field, 0 to 2^24 - 1, or a number that was already converted.
    """
    return value - (1 << CUMULATIVE_BITS) if value >= 1 << (CUMULATIVE_BITS - 1) else value


def jitter_us_of(timestamp_units: int, clock_hz: int) -> int:
    """Return an interarrival jitter, given in RTP timestamp units, in microseconds."""
    return (timestamp_units * 1_000_000 + clock_hz // 2) // clock_hz


def decode_packet(text: str) -> bytes:
    """Return an RTCP packet, or a block of one, that is written in hex or base64; empty if it is neither.

    Base64 cannot be mistaken for hex: for a packet, it begins with a letter from g to v, and for a block with ``Bw``.
    """
    try:
        return bytes.fromhex(text)
    except ValueError:
        pass
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        return b""


def _reports_in_packet(data: bytes) -> Iterator[RtcpReport]:
    """Yield the reports in a packet, which may have several. Stops at the first part that is not valid RTCP."""
    while len(data) >= _HEADER.size:
        first, kind, words, ssrc = _HEADER.unpack_from(data)
        size = 4 * (words + 1)
        count = first & 31
        at = _HEADER.size
        if first >> 6 != 2 or size > len(data):
            return
        if kind in {SENDER_REPORT, RECEIVER_REPORT}:
            sent = (0, 0, 0, 0)
            if kind == SENDER_REPORT:
                if size < at + _SENT.size:
                    return
                sent = _SENT.unpack_from(data, at)
                at += _SENT.size
            if size < at + count * _BLOCK.size or is_noise(data, at):
                return
            blocks = tuple(
                ReportBlock(source, loss >> 24, signed_packets_lost(loss & 0xFFFFFF), *rest)
                for source, loss, *rest in _BLOCK.iter_unpack(data[at : at + count * _BLOCK.size])
            )
            yield RtcpReport(ssrc, (sent[0] >> 16) & U32_MAX, sent[1], sent[2], blocks)
        data = data[size:]
