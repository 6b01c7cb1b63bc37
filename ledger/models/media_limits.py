"""Computes how many packets and octets of media one side of a call can send at most.

A codec with a fixed packet time sends one packet in each such time, so both numbers follow from the codec. The limits
here are twice these numbers, because the other side may use shorter packets, and some platforms count headers or
redundant copies (RFC 2198).

Source: docs/spec/rules.md, "limits".
"""

from collections.abc import Mapping
from typing import Final

from ledger.cdr import CallRecord, Conference, ConferenceRecord, ConferenceTopology
from ledger.models.tables import CODECS

PACKETS_PER_MS_MAX: Final = 10
"""Most packets of any sender in a millisecond, video included."""
PACKET_OCTETS_MAX: Final = 1_500
"""The longest packet on Ethernet."""
STREAM_OCTETS_PER_MS_MAX: Final = 1_250_000
"""10 Gbit/s: the fastest line that homes have (ITU-T G.9807.1)."""

_SPARE_PACKETS: Final = 2
_SPARE_MS: Final = 1_000
"""Added to the length of a call, because platforms report times in whole seconds."""

_VARIABLE_PAYLOAD_OCTETS: Final = {
    41: 33,
    42: 33,
    44: 15,
    62: 110,
    72: 62,
    80: 1275,
    81: 638,
    82: 2550,
    83: 3825,
    84: 321,
}
"""Longest packet by codec row at the codec's highest rate: AMR 12.2 (RFC 4867), GSM-HR 5.6 (RFC 5993), Speex 44
(RFC 5574), AMR-WB 23.85 (RFC 4867), Opus 510 (RFC 6716), EVS 128 kbit/s (3GPP TS 26.445)."""

PACKET_US: Final[Mapping[int, int]] = {row: codec.packet_us for row, codec in CODECS.items()}
PAYLOAD_OCTETS_MAX: Final[Mapping[int, int]] = {
    row: codec.payload_octets or _VARIABLE_PAYLOAD_OCTETS.get(row, PACKET_OCTETS_MAX) for row, codec in CODECS.items()
}
"""Longest packet by codec row."""


def count_streams_in(conference: Conference) -> tuple[int, int]:
    """Return how many streams a participant can send and receive at once."""
    others = max(1, conference.participants - 1)
    return (
        others if conference.topology == ConferenceTopology.MESH else 1,
        others if conference.topology != ConferenceTopology.MCU else 1,
    )


def count_streams(record: CallRecord) -> tuple[int, int]:
    """Return how many streams a call can send and receive at once: more than one only in some conferences."""
    if isinstance(record, ConferenceRecord):
        return count_streams_in(record.conference)
    return 1, 1


def media_max(codec: int, duration_ms: int, streams: int = 1) -> tuple[int, int]:
    """Return the most packets and octets that one direction of a call can have in ``duration_ms`` (>= 0).

    codec: its row in the registry. streams: number of streams in that direction, see ``count_streams``.
    """
    packet_us = PACKET_US.get(codec, 0)
    packets = PACKETS_PER_MS_MAX * (duration_ms + _SPARE_MS)
    if packet_us:
        packets = min(packets, 2 * streams * (-(-1000 * duration_ms // packet_us) + _SPARE_PACKETS))
    packet_octets = PAYLOAD_OCTETS_MAX.get(codec, PACKET_OCTETS_MAX)
    return packets, packets * packet_octets
