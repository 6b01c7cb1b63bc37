"""Tells mute from dead air in a capture, by what the sender's own RTCP reports say that it has sent.

A sender that pauses goes on reporting. It repeats its packet count, or changes to receiver reports (RFC 3550, 6.4).
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from ledgerd.cdr.sip.receptions import ABSENT_MS, REPORT_INTERVAL_MS, SENDER_REPORT
from ledgerd.cdr.sip.timeline import DEAD_AIR_MS, Span

RECEIVER_REPORT: Final = 201
COPY_MS: Final = 500
"""A capture at a relay has each report twice, and not always in the same order with the audio."""
INTERVAL_MS_MAX: Final = 3 * REPORT_INTERVAL_MS // 2
"""The longest time between two reports, which is randomised (RFC 3550, 6.3.1)."""


class SentReport(NamedTuple):
    """A report of a sender."""

    time_ms: int
    packets: int
    """The count in its latest sender report. An encrypted one is random, and so confirms no silence."""
    new_packets: int
    since_ms: int
    """The time of the previous report; 0 for the first."""


def add_report(reports: list[SentReport], packet: bytes, time_ms: int) -> None:
    """Add an RTCP packet to the reports of its sender, unless it is a copy or no report."""
    previous = reports[-1] if reports else SentReport(0, 0, 0, 0)
    if packet[1] not in {SENDER_REPORT, RECEIVER_REPORT} or time_ms - previous.time_ms < COPY_MS:
        return
    packets = int.from_bytes(packet[20:24]) if packet[1] == SENDER_REPORT else previous.packets
    reports.append(SentReport(time_ms, packets, packets - previous.packets, previous.time_ms))


def confirms_silence(reports: Sequence[SentReport], gap: Span, packet_us: int, *, is_final: bool) -> bool:
    """Return whether a sender went on reporting throughout a gap in its audio, and sent no packets in it.

    reports: in order of time. is_final: no audio was due after the gap.
    """
    begin_ms, end_ms = gap
    first = bisect_left(reports, (begin_ms + COPY_MS,))
    within = reports[first : bisect_left(reports, (end_ms if is_final else end_ms - COPY_MS,))]
    if not within:
        # The call may have ended before the next report was due.
        return is_final and bool(first) and end_ms - reports[first - 1].time_ms <= INTERVAL_MS_MAX + COPY_MS
    times_ms = (begin_ms, *(report.time_ms for report in within), end_ms)
    was_absent = any(later_ms - earlier_ms >= ABSENT_MS for earlier_ms, later_ms in pairwise(times_ms))
    # The first report still counts the packets from before the gap.
    sent_until_ms = within[0].since_ms + within[0].new_packets * packet_us // 1000
    has_sent = sent_until_ms >= begin_ms + DEAD_AIR_MS or any(report.new_packets for report in within[1:])
    return not (was_absent or has_sent)
