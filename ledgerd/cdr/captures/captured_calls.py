"""Turns a packet capture into CDRs, as a stream, and reports what in it could not be used.

Source: docs/connect/hep.md.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Final

from ledger.errors import EncodingError
from ledgerd.base.runtime.count_format import format_count
from ledgerd.cdr.captures.call_media import make_captured_cdr
from ledgerd.cdr.captures.capture_file import CaptureFile
from ledgerd.cdr.captures.fax_flows import FaxFlows
from ledgerd.cdr.captures.packets import PacketDecoder, Segment
from ledgerd.cdr.captures.rtp_streams import RtpStreams
from ledgerd.cdr.captures.tcp_streams import TcpStreams
from ledgerd.cdr.platforms.hep_cdrs import make_attempt_cdrs
from ledgerd.cdr.sip.calls import Call
from ledgerd.cdr.sip.framing import looks_like_sip
from ledgerd.cdr.sip.messages import Endpoint
from ledgerd.cdr.sip.tracker import CallTracker

PACKETS_PER_STEP: Final = 5_000
CHECK_MS: Final = 1_000

_endpoint: Final = lru_cache(4_096)(Endpoint._make)


class CaptureReader:
    """Reads the calls of one capture."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self._file = CaptureFile(read)
        self._decoder = PacketDecoder()
        self._tracker = CallTracker()
        self._tcp = TcpStreams(self._tracker)
        self._rtp = RtpStreams()
        self._faxes = FaxFlows()
        self._packets = self._truncated = self._now_ms = 0
        self._cdrs: list[bytes] = []

    def cdrs(self) -> Iterator[list[bytes]]:
        """Yield the CDRs of the calls as they end: a list, which may be empty, every few thousand packets.

        Raises EncodingError if there is no SIP in the capture. If it is damaged, the calls that ended before the damage
        are yielded first.
        """
        try:
            yield from self._read_packets()
        except EncodingError:
            # Records of the open calls would be too short, and could not be replaced by those of a good copy.
            self._add_calls([call for call in self._tracker.finish() if call.has_end])
            yield self._cdrs
            raise
        self._tcp.finish(self._now_ms)
        self._add_calls(self._tracker.finish())
        if not self._tracker.counts.messages:
            hint = "; ".join(self.notes()[1:]) or "SIP over TLS, WebSocket or SCTP cannot be read"
            found = format_count(self._packets, "packet")
            raise EncodingError("the capture contains no SIP messages", where="file", actual=found, hint=hint)
        yield self._cdrs

    def notes(self) -> list[str]:
        """Return a summary of the capture, followed by one sentence for each kind of data that is missing from it."""
        counts = self._tracker.counts
        links = self._decoder.unknown_links
        summary = (
            f"{format_count(self._packets, 'packet')}, {format_count(counts.messages, 'SIP message')}: "
            f"{counts.in_calls:,} in calls, {counts.outside_calls:,} outside calls"
        )
        problems = (
            (counts.unmatched + counts.late + counts.flooded, "SIP messages that match no call in the capture"),
            (counts.invalid, "invalid SIP messages"),
            (self._truncated, "SIP messages ignored because the snapshot length truncated them (use tcpdump -s 0)"),
            (self._decoder.incomplete_packets, "packets with missing IP fragments (a port filter drops them)"),
            (self._tcp.gaps, "gaps in TCP streams"),
            *((count, f"packets of the unsupported link type {link}") for link, count in links.items()),
            (counts.uncertain, "calls whose record is uncertain, e.g. because the capture ends before their BYE"),
        )
        ending = ["the file ends in the middle of a packet"] if self._file.is_cut_off else []
        return [summary, *(f"{what}: {count:,}" for count, what in problems if count), *ending]

    def _read_packets(self) -> Iterator[list[bytes]]:
        decode = self._decoder.decode
        add_rtp = self._rtp.add
        check_us = 0
        for time_us, link_type, frame in self._file.frames():
            self._packets += 1
            if time_us >= check_us:
                self._now_ms = time_us // 1000
                check_us = time_us + CHECK_MS * 1000
                self._tcp.expire(self._now_ms)
                self._add_calls(self._tracker.pop_ended(self._now_ms))
            if not self._packets % PACKETS_PER_STEP:
                cdrs = self._cdrs
                self._cdrs = []
                yield cdrs
            packet = decode(time_us, link_type, frame)
            if packet is None:
                continue
            if isinstance(packet, Segment):
                self._tcp.add(packet, time_us // 1000, max(self._now_ms, time_us // 1000))
                continue
            source, destination, payload, length = packet
            if len(payload) >= 12 and payload[0] >> 6 == 2:
                add_rtp(source, destination, payload, length, time_us)
            elif looks_like_sip(payload):
                self._add_sip(payload, _endpoint(source), _endpoint(destination), length, time_us // 1000)
            else:
                self._faxes.add(source, destination, payload, length, time_us // 1000)

    def _add_sip(self, payload: bytes, source: Endpoint, destination: Endpoint, length: int, time_ms: int) -> None:
        if len(payload) < length and b"\r\n\r\n" not in payload:
            self._truncated += 1
        else:
            self._tracker.add_datagram(payload, source, destination, time_ms=time_ms, now_ms=max(self._now_ms, time_ms))

    def _add_calls(self, calls: list[Call]) -> None:
        for call in sorted(calls, key=_claiming_order):
            self._cdrs += [make_captured_cdr(call, self._rtp, self._faxes), *make_attempt_cdrs(call)]


def _claiming_order(call: Call) -> tuple[bool, int]:
    """Sort calls so that each claims its audio before a later call on the same ports can."""
    return not call.has_end, call.end_ms
