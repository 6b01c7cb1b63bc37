"""Follows the RTCP reports of each receiver, to find when it received audio and when it did not (RFC 3550, 6.4)."""

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from ledgerd.cdr.sip.timeline import DEAD_AIR_MS, SUPPRESSED_MS_MAX, Span, Talk

SENDER_REPORT: Final = 200
REPORT_INTERVAL_MS: Final = 5_000
ABSENT_MS: Final = 3 * REPORT_INTERVAL_MS
"""A side that sends no report for so long is cut off. One that is merely silent still sends reports."""
PACKET_MS: Final = 20
"""The usual packet time. RTCP does not report it."""
PACKET_MS_MIN: Final = 10
GAPS_MAX: Final = 16
SPANS_MAX: Final = 8
VIDEO_TICKS_PER_MS: Final = range(80, 100)
"""The RTP clock of video runs at 90 kHz."""

SEQUENCE_MAX: Final = 1 << 24
"""The highest plausible extended sequence number: that of a call of four days."""
LOST_MAX: Final = 1 << 18
"""The most packets that are plausibly lost: all for an hour and a half."""
JITTER_TICKS_MAX: Final = 1 << 24
"""The highest plausible jitter: three minutes, even at the clock rate of video."""
REPLY_DELAY_MAX: Final = 1 << 26
"""The longest plausible time since the last sender report, in 1/65,536 s: a quarter of an hour."""

_SENT: Final = struct.Struct(">II")
_BLOCK: Final = struct.Struct(">III")
_WHOLE_BLOCK: Final = struct.Struct(">6I")
_BLOCK_BYTES: Final = 24


def is_noise(packet: bytes, blocks_at: int) -> bool:
    """Return whether a report was encrypted, so that all after its sender's SSRC is random (RFC 3711, 3.4).

    That is so if two figures of its first block are impossible. Faulty devices get one wrong, and fewer than one in
    100,000 random blocks pass.

    blocks_at: the offset of its first report block.
    """
    if not packet[0] & 31 or len(packet) < blocks_at + _BLOCK_BYTES:
        return False
    _, loss, highest, jitter, last_report, reply_delay = _WHOLE_BLOCK.unpack_from(packet, blocks_at)
    impossible: tuple[bool, ...] = (
        abs(_signed_lost(loss)) > LOST_MAX,
        highest > SEQUENCE_MAX,
        jitter > JITTER_TICKS_MAX,
        # Before the first sender report arrives, the delay has no meaning.
        last_report != 0 and reply_delay > REPLY_DELAY_MAX,
    )
    return sum(impossible) >= 2


def _signed_lost(loss: int) -> int:
    """Return the cumulative number of packets lost, from the word that also has the fraction."""
    return (loss + 0x80_0000 & 0xFF_FFFF) - 0x80_0000


def _count_first_packets(loss: int, within_ms: int) -> int:
    """Return how many packets the first block about a stream covers; 0 if it does not show that.

    Its cumulative loss and its fraction lost are then about the same packets. They do not fit the time if a device
    carries its counters over from another stream, or counts the step to the new sequence numbers as loss.
    """
    fraction = loss >> 24
    lost = _signed_lost(loss)
    packets = 256 * lost // fraction if lost > 0 and 0 < 5 * fraction < 4 * 256 else 0
    return packets if packets <= within_ms // PACKET_MS_MIN else 0


def _add_span(spans: list[Span], span: Span) -> None:
    """Add a period to a list that keeps the longest ones."""
    spans.append(span)
    if len(spans) > SPANS_MAX:
        spans.remove(min(spans, key=lambda span: span[1] - span[0]))


class Listener(msgspec.Struct, array_like=True, gc=False):
    """What the reports with one SSRC say. It is stored in the agent's journal, so new fields go last."""

    ssrc: bytes
    first_ms: int
    last_ms: int
    heard_ms: int = 0
    """The time of the last report that showed new packets; 0 if none did."""
    first_heard_ms: int = 0
    first_lost: int = 0
    source: int = 0
    highest: int = 0
    cumulative_lost: int = 0
    expected: int = 0
    """This and ``lost`` count the packets after the first report, outside ``gaps``."""
    lost: int = 0
    gaps: list[Span] = []
    """The periods in which the sequence numbers show that few or no packets arrived."""
    sent: int = 0
    sent_ms: int = 0
    """The time of the last report that showed that this side had sent new packets."""
    timestamp: int = 0
    is_video: bool = False
    is_counting: bool = True
    """False if the reports have no sequence numbers."""
    is_unreadable: bool = False
    """The latest report with a block was noise, so what this side received since is unknown."""
    first_expected: int = 0
    """The packets that ``first_lost`` is about; 0 if the report did not show that."""
    stalls: list[Span] = []
    """The periods without new packets that may have been silence, but were long or ended with a new source."""
    silences: list[Span] = []
    """The periods in which this side went on reporting but sent nothing, and after which it sent again."""
    ended: list[tuple[int, int]] = []
    """The earlier sources, each with its highest sequence number."""

    def add(self, packet: bytes, blocks_at: int, time_ms: int) -> None:
        """Add a sender or receiver report. blocks_at: the offset of its first report block."""
        if time_ms < self.last_ms or len(packet) < blocks_at:
            return
        self.is_unreadable &= not packet[0] & 31
        if packet[1] == SENDER_REPORT:
            timestamp, packets = _SENT.unpack_from(packet, 16)
            self._add_sent(timestamp, packets, time_ms)
        ends = range(blocks_at, len(packet) - _BLOCK_BYTES + 1, _BLOCK_BYTES)[: packet[0] & 31]
        blocks = [block for at in ends if (block := _BLOCK.unpack_from(packet, at))[0]]
        # A stream that has ended may still be listed next to its successor.
        known = {(self.source, self.highest), *self.ended}
        fresh = [block for block in blocks if (block[0], block[2]) not in known]
        if fresh:
            source, loss, highest = min(fresh, key=lambda block: block[0] != self.source)
            self.is_counting &= highest > 0
            self._add_received(source, loss, highest, time_ms)
        self.last_ms = time_ms

    def _add_sent(self, timestamp: int, packets: int, time_ms: int) -> None:
        if packets != self.sent:
            if self.sent and time_ms - self.sent_ms >= DEAD_AIR_MS:
                self.is_video = (timestamp - self.timestamp) % 2**32 // (time_ms - self.sent_ms) in VIDEO_TICKS_PER_MS
            since_ms = self.sent_ms or self.first_ms
            if self.last_ms - since_ms >= REPORT_INTERVAL_MS:
                _add_span(self.silences, (since_ms, self.last_ms))
            self.sent = packets
            self.sent_ms = time_ms
            self.timestamp = timestamp

    def _add_received(self, source: int, loss: int, highest: int, time_ms: int) -> None:
        """Add a block that shows new packets. loss: the word with the fraction and the cumulative number lost."""
        cumulative_lost = _signed_lost(loss)
        if not self.heard_ms:
            self.first_heard_ms = time_ms
            self.first_lost = max(cumulative_lost, 0)
            self.first_expected = _count_first_packets(loss, 2 * REPORT_INTERVAL_MS)
        elif source != self.source:
            self._add_new_source(loss, time_ms)
        else:
            self._add_progress(highest - self.highest, cumulative_lost - self.cumulative_lost, time_ms)
        self.source = source
        self.highest = highest
        self.cumulative_lost = cumulative_lost
        self.heard_ms = time_ms

    def _add_new_source(self, loss: int, time_ms: int) -> None:
        self.ended = [*self.ended[1 - SPANS_MAX :], (self.source, self.highest)]
        if self.last_ms - self.heard_ms >= DEAD_AIR_MS:
            _add_span(self.stalls, (self.heard_ms, self.last_ms))
        if packets := _count_first_packets(loss, 2 * REPORT_INTERVAL_MS):
            self.expected += packets
            self.lost += _signed_lost(loss)
            return
        # The usual packet rate would overstate the packets of a sender that suppresses silence, and so hide its loss.
        interval_ms = time_ms - self.last_ms
        counted_ms = self.heard_ms - self.first_heard_ms
        self.expected += self.expected * interval_ms // counted_ms if counted_ms else interval_ms // PACKET_MS

    def _add_progress(self, expected: int, lost: int, time_ms: int) -> None:
        elapsed_ms = time_ms - self.heard_ms
        stalled_ms = self.last_ms - self.heard_ms
        lost = min(lost, expected)
        if not 0 < expected <= (elapsed_ms + 1_000) // PACKET_MS_MIN:
            # The sequence numbers jumped by more than the time explains, so they say nothing about loss.
            expected = (time_ms - self.last_ms) // PACKET_MS
            lost = 0
        is_outage = lost * PACKET_MS >= DEAD_AIR_MS and (stalled_ms >= DEAD_AIR_MS or 5 * lost >= 4 * expected)
        lost_ms = 0
        if is_outage and len(self.gaps) < GAPS_MAX:
            lost_ms = elapsed_ms * lost // expected
            self.gaps.append((self.heard_ms, self.heard_ms + lost_ms))
            expected -= lost
            lost = 0
        if stalled_ms - lost_ms > SUPPRESSED_MS_MAX:
            _add_span(self.stalls, (self.heard_ms + lost_ms, self.last_ms))
        self.expected += expected
        self.lost += lost


class Reception(NamedTuple):
    """What one side of a leg received, by its reports."""

    is_caller: bool | None
    """None if the reports do not show which side sent them."""
    expected: int
    """The number of packets expected outside dead air."""
    lost: int
    dead_air: tuple[Span, ...]


def find_receptions(listeners: Sequence[Listener], caller_ssrcs: set[bytes], talk: Talk) -> tuple[Reception, ...]:
    """Return what each side received. Sides that sent too few reports are left out."""
    video = {int.from_bytes(listener.ssrc) for listener in listeners if listener.is_video}
    sides: dict[bool | bytes, list[Listener]] = {}
    for listener in listeners:
        if listener.is_counting and not listener.is_video and listener.source not in video:
            sides.setdefault(listener.ssrc in caller_ssrcs if caller_ssrcs else listener.ssrc, []).append(listener)
    receptions = []
    for side, own in sides.items():
        others = [listener for other, some in sides.items() if other != side for listener in some]
        expected, lost, dead_air = _received_by(own, others, talk)
        if expected or dead_air:
            receptions.append(Reception(side if isinstance(side, bool) else None, expected, lost, tuple(dead_air)))
    return tuple(receptions)


def _received_by(own: list[Listener], others: list[Listener], talk: Talk) -> tuple[int, int, list[Span]]:
    """Return the packets expected and lost, and the dead air, of one side, which may have changed its SSRC."""
    last_ms = max(listener.last_ms for listener in own)
    until_ms = talk.end_ms if last_ms + 2 * REPORT_INTERVAL_MS >= talk.end_ms else last_ms
    hearing = [listener for listener in own if listener.heard_ms]
    if any(listener.is_unreadable for listener in own):
        # Reports without a block are readable, but do not show that nothing arrived between them.
        last_ms = max(listener.heard_ms for listener in own)
        until_ms = last_ms
    if not hearing:
        # A single report may have been sent before the first packet arrived.
        is_proven = last_ms - max(talk.answer_ms, own[0].first_ms) >= DEAD_AIR_MS
        return 0, 0, talk.dead_air(talk.answer_ms, until_ms) if is_proven else []
    expected = sum(each.expected for each in hearing)
    lost = sum(each.lost for each in hearing)
    first = hearing[0]
    before = (first.first_heard_ms - talk.answer_ms) // PACKET_MS
    if expected and first.first_lost < before and first.first_ms == first.first_heard_ms:
        expected += first.first_expected or before
        lost += first.first_lost
    stalls = [stall for listener in hearing for stall in listener.stalls if _is_unexplained(stall, others)]
    if first.first_heard_ms - own[0].first_ms > 2 * REPORT_INTERVAL_MS:
        stalls.append((talk.answer_ms, first.first_heard_ms - REPORT_INTERVAL_MS))
    heard_ms = max(listener.heard_ms for listener in hearing)
    if _has_stopped(heard_ms, last_ms, others):
        stalls.append((heard_ms, until_ms))
    # A silence began up to a report earlier than its sender's reports show, and ended up to a report later.
    silences = [
        (begin_ms - REPORT_INTERVAL_MS, end_ms + REPORT_INTERVAL_MS)
        for other in others
        for begin_ms, end_ms in _silences_of(other)
    ]
    speech = talk._replace(pauses=(*talk.pauses, *silences))
    dead_air = [span for listener in hearing for gap in listener.gaps for span in talk.dead_air(*gap)]
    dead_air += [span for stall in stalls for span in speech.dead_air(*stall)]
    return expected, min(max(lost, 0), expected), dead_air


def _silences_of(sender: Listener) -> list[Span]:
    """Return the periods in which a side reported that it sent nothing, including one that lasts to its last report."""
    is_silent = sender.sent_ms and sender.last_ms - sender.sent_ms >= REPORT_INTERVAL_MS
    return [*sender.silences, (sender.sent_ms, sender.last_ms)] if is_silent else sender.silences


def _is_unexplained(stall: Span, senders: Sequence[Listener]) -> bool:
    """Return whether a stall is too long for silence suppression, or its sender was cut off until it began anew."""
    begin_ms, end_ms = stall
    middle_ms = (begin_ms + end_ms) // 2
    before_ms = max((sender.last_ms for sender in senders if sender.first_ms <= middle_ms), default=end_ms)
    after_ms = min((sender.first_ms for sender in senders if sender.first_ms > middle_ms), default=begin_ms)
    was_absent = before_ms <= middle_ms < after_ms and after_ms - before_ms >= ABSENT_MS
    return was_absent or end_ms - begin_ms > SUPPRESSED_MS_MAX


def _has_stopped(heard_ms: int, last_ms: int, senders: Sequence[Listener]) -> bool:
    """Return whether the time from a listener's last audio to its last report is dead air, and not mute."""
    stalled_ms = last_ms - heard_ms
    if not senders:
        return stalled_ms > SUPPRESSED_MS_MAX
    if any(sender.sent_ms > heard_ms + 2 * REPORT_INTERVAL_MS for sender in senders):
        return stalled_ms > REPORT_INTERVAL_MS
    is_gone = last_ms - max(sender.last_ms for sender in senders) >= ABSENT_MS
    return is_gone and stalled_ms >= 2 * REPORT_INTERVAL_MS
