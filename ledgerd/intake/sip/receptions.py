"""Follows the RTCP reports of each receiver, to find when it received audio and when it did not (RFC 3550, 6.4)."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from ledgerd.intake.sip.timeline import DEAD_AIR_MS, SUPPRESSED_MS_MAX, Span, Talk

SENDER_REPORT: Final = 200
REPORT_INTERVAL_MS: Final = 5_000
PACKET_MS: Final = 20
"""The usual packet time. RTCP does not report it."""
PACKET_MS_MIN: Final = 10
GAPS_MAX: Final = 16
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
    """The periods in which few or no packets arrived."""
    sent: int = 0
    sent_ms: int = 0
    """The time of the last report that showed that this side had sent new packets."""
    timestamp: int = 0
    is_video: bool = False
    is_counting: bool = True
    """False if the reports have no sequence numbers."""
    is_unreadable: bool = False
    """The latest report with a block was noise, so what this side received since is unknown."""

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
        fresh = [block for block in blocks if (block[0], block[2]) != (self.source, self.highest)]
        if fresh:
            source, loss, highest = min(fresh, key=lambda block: block[0] != self.source)
            self.is_counting &= highest > 0
            self._add_received(source, _signed_lost(loss), highest, time_ms)
        self.last_ms = time_ms

    def _add_sent(self, timestamp: int, packets: int, time_ms: int) -> None:
        if packets != self.sent:
            if self.sent and time_ms - self.sent_ms >= DEAD_AIR_MS:
                self.is_video = (timestamp - self.timestamp) % 2**32 // (time_ms - self.sent_ms) in VIDEO_TICKS_PER_MS
            self.sent, self.sent_ms, self.timestamp = packets, time_ms, timestamp

    def _add_received(self, source: int, cumulative_lost: int, highest: int, time_ms: int) -> None:
        elapsed_ms, expected = time_ms - self.heard_ms, highest - self.highest
        lost = min(cumulative_lost - self.cumulative_lost, expected)
        if not self.heard_ms:
            self.first_heard_ms, self.first_lost = time_ms, max(cumulative_lost, 0)
        else:
            if source != self.source or not 0 < expected <= (elapsed_ms + 1_000) // PACKET_MS_MIN:
                # The sequence numbers jumped by more than the time explains, so they say nothing about loss.
                expected, lost = (time_ms - self.last_ms) // PACKET_MS, 0
            is_stalled = self.last_ms - self.heard_ms >= DEAD_AIR_MS
            is_outage = lost * PACKET_MS >= DEAD_AIR_MS and (is_stalled or 5 * lost >= 4 * expected)
            is_long = is_stalled and self.last_ms - self.heard_ms > SUPPRESSED_MS_MAX
            if (is_outage or is_long) and len(self.gaps) < GAPS_MAX:
                lost_ms = elapsed_ms * lost // expected if is_outage else 0
                gap_ms = max(lost_ms, (self.last_ms - self.heard_ms) * is_long)
                self.gaps.append((self.heard_ms, self.heard_ms + gap_ms))
                expected, lost = expected - max(lost, 0), 0
            self.expected += expected
            self.lost += lost
        self.source, self.highest, self.cumulative_lost, self.heard_ms = source, highest, cumulative_lost, time_ms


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
    expected, lost = sum(each.expected for each in hearing), sum(each.lost for each in hearing)
    first = hearing[0]
    before = (first.first_heard_ms - talk.answer_ms) // PACKET_MS
    if expected and first.first_lost < before and first.first_ms == first.first_heard_ms:
        expected, lost = expected + before, lost + first.first_lost
    gaps = [gap for listener in hearing for gap in listener.gaps]
    if first.first_heard_ms - own[0].first_ms > 2 * REPORT_INTERVAL_MS:
        gaps.append((talk.answer_ms, first.first_heard_ms - REPORT_INTERVAL_MS))
    heard_ms = max(listener.heard_ms for listener in hearing)
    is_sending = any(other.sent_ms > heard_ms + 2 * REPORT_INTERVAL_MS for other in others)
    # A phone that is merely silent still sends reports.
    silent_ms = last_ms - max((other.last_ms for other in others), default=last_ms)
    is_gone = silent_ms >= 3 * REPORT_INTERVAL_MS and last_ms - heard_ms >= 2 * REPORT_INTERVAL_MS
    if is_gone or last_ms - heard_ms > (REPORT_INTERVAL_MS if is_sending else SUPPRESSED_MS_MAX):
        gaps.append((heard_ms, until_ms))
    dead_air = [span for gap in gaps for span in talk.dead_air(*gap)]
    return expected, min(max(lost, 0), expected), dead_air
