"""Reads the figures of an RTP stream that was measured in a packet capture.

Source: docs/captures.md, "Voice quality".
"""

from __future__ import annotations

from ledger.cdr import Observer, QualityMethod
from ledger.models.delay import total_us
from ledger.models.quality_rating import PPM, Network, delay_budget
from ledger.models.rounding import divide_half_up
from ledgerd.cdr.platforms.base import U32_MAX
from ledgerd.cdr.platforms.codec_names import find_codecs
from ledgerd.cdr.platforms.fields import Values, parse_pairs
from ledgerd.cdr.platforms.parsed_calls import SourceQuality, SourceQualityReading

NO_ROUND_TRIP = "the round trip is unknown without RTCP reports from both sides: the MOS assumes no network delay"


def measured_qualities(values: Values, codec: str) -> list[SourceQuality]:
    """Return what the caller and the callee heard, by the CDR's fields ``rtp_a`` and ``rtp_b``, to be rated by G.107."""
    qualities = []
    for observer, name in ((Observer.CALLER, "rtp_a"), (Observer.CALLEE, "rtp_b")):
        figures = Values(parse_pairs(values.text(name)), values.notes)
        expected, lost, events, jitter_us, rtt_us = (
            figures.optional_number(key, U32_MAX) or 0
            for key in ("expected", "lost", "loss_events", "jitter_us", "rtt_us")
        )
        if lost >= expected:
            continue
        loss_ppm, codecs = divide_half_up(PPM * lost, expected), find_codecs(codec)
        quality = SourceQuality(
            observer,
            samples=1,
            average=SourceQualityReading(0, rtt_us or None, jitter_us, loss_ppm),
            method=QualityMethod.G107,
            one_way_us=total_us(delay_budget(codecs[0], Network(rtt_us, jitter_us, loss_ppm))) if codecs else None,
            packets_expected=expected,
            packets_lost=lost,
            loss_events=events,
        )
        qualities.append(quality)
        if not rtt_us and NO_ROUND_TRIP not in values.notes:
            values.notes.append(NO_ROUND_TRIP)
    return qualities
