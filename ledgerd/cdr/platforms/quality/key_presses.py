"""Counts the packets of key presses (RFC 4733) among those of one side, from its packet and octet counters.

Source: docs/spec/quality-models.md, "Key presses".
"""

from typing import Final

from ledger.models.tables import Codec
from ledgerd.cdr.platforms.codec_names import find_codecs
from ledgerd.cdr.platforms.parsed_calls import SourceCall

KEY_OCTETS: Final = 4
"""The payload of a telephone event."""


def find_call_codec(call: SourceCall) -> Codec | None:
    """Return the row of the call's codec whose packet size fits either side's counters, or else the most usual one."""
    rows = find_codecs(call.codec)
    if not rows:
        return None
    sizes = _mean_octets(call.caller_packets, call.caller_octets), _mean_octets(call.callee_packets, call.callee_octets)
    for row in rows:
        if row.payload_octets and row.payload_octets in sizes:
            return row
    return rows[0]


def find_side_codec(call: SourceCall, packets: int | None, octets: int | None) -> Codec | None:
    """Return the row for the side with these counters, whose packets may have another size than the other side's."""
    size = _mean_octets(packets, octets)
    own = (row for row in find_codecs(call.codec) if row.payload_octets and row.payload_octets == size)
    return next(own, None) or find_call_codec(call)


def count_key_packets(call: SourceCall, packets: int | None, octets: int | None) -> int:
    """Return how many of a side's packets were key presses; 0 if the codec's packets vary in size.

    Each of them leaves the octets short of a full packet. Comfort noise does too, and is counted with them.
    """
    codec = find_side_codec(call, packets, octets)
    if codec is None or codec.payload_octets <= KEY_OCTETS or not packets or not octets:
        return 0
    missing_octets = packets * codec.payload_octets - octets
    return min(max(missing_octets // (codec.payload_octets - KEY_OCTETS), 0), packets)


def _mean_octets(packets: int | None, octets: int | None) -> int:
    """Return the mean payload of a packet, rounded; -1, which no codec has, if there were no packets."""
    return ((octets or 0) + packets // 2) // packets if packets else -1
