"""Finds the bit rate at which a captured stream codes speech, by the sizes of its packets.

Source: docs/spec/quality-models.md, "Codec values".
"""

from collections.abc import Sequence
from statistics import median_low
from typing import Final

from ledgerd.cdr.captures.rtp_streams import SLICE_US, Slice
from ledgerd.cdr.platforms.codec_names import rtp_encoding_name

SPEECH_OCTETS_MIN: Final = 10
"""Shorter packets are silence descriptors or telephone events."""
OPUS_BIT_RATE_MIN: Final = 6_000
"""Source: RFC 6716, 2.1.1."""
SPEECH_SECONDS_MIN: Final = 3
CONSTANT_SHARE: Final = 0.97
"""At a constant bit rate, the mean packet has at least this share of the largest one's size."""
SPEECH_SHARE: Final = 0.6
"""A second with speech has a packet with at least this share of the peak's size."""
CONTRAST_MIN: Final = 2
"""Speech takes at least this many times as much as the quietest second."""


def find_bit_rate(parts: Sequence[Slice], packet_us: int, codec: str) -> int:
    """Return the bit rate of speech, in bit/s; 0 if the packets do not show it."""
    name = rtp_encoding_name(codec)
    if name == "opus":
        peaks = _opus_speech_peaks(parts, packet_us)
    else:
        peaks = [part.octets_max for part in parts if part.octets_max >= SPEECH_OCTETS_MIN]
    if not peaks:
        return 0
    # AMR's packets have a header of up to two octets (RFC 4867).
    header = 1 if name.startswith("AMR") else 0
    bit_rate = 8_000_000 * (median_low(peaks) - header) // packet_us
    return 0 if name == "opus" and bit_rate < OPUS_BIT_RATE_MIN else bit_rate


def _opus_speech_peaks(parts: Sequence[Slice], packet_us: int) -> list[int]:
    """Return the largest packet of each second with speech. Opus codes silence as ordinary, but small, packets."""
    # A sender that leaves out silence has seconds with a few packets of comfort noise.
    busy = [part for part in parts if 2 * part.received * packet_us >= SLICE_US and not part.key_packets]
    if len(busy) < SPEECH_SECONDS_MIN:
        return []
    peaks = sorted(part.octets_max for part in busy)
    peak = peaks[-SPEECH_SECONDS_MIN]
    means = [part.octets / part.received for part in busy]
    is_constant = median_low(means) >= CONSTANT_SHARE * peak
    has_speech = peak >= CONTRAST_MIN * min(means)
    return [each for each in peaks if each >= SPEECH_SHARE * peak] if is_constant or has_speech else []
