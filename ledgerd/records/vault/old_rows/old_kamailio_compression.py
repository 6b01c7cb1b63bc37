"""Reads private parts of Kamailio CDRs as a vault's old rows have them compressed.

The format::

    1 byte      a key of MARKS, which says how many of NAMES are in use
    160 bytes   the salts of the five fields
    10 bytes    a bit for each of NAMES, the first one lowest: whether the CDR has this field
    2 bytes     length of the next part
    numbers     the values in order, half a byte for each character and for the end of a value; instead of a text value
                there is only a mark
    texts       the text values in order, each after a byte with its length

Call-ID, tags and addresses are read from the CDR itself, which contains them.

Source: docs/operate/privacy.md, "The vault".
"""

from binascii import hexlify
from typing import Final, get_args

from ledger.codec import encode
from ledger.commitment import PrivateField, PrivateName

# fmt: off
NAMES: Final = (
    "announcement", "bye_from", "call_id", "codec_a", "codec_b", "cseq", "dst_ip", "duration", "end_time", "final_time",
    "from", "from_tag", "jitter_avg", "jitter_avg_a", "jitter_avg_b", "jitter_max", "jitter_max_a", "jitter_max_b",
    "jitter_min", "jitter_min_a", "jitter_min_b", "loss_avg", "loss_avg_a", "loss_avg_b", "loss_max", "loss_max_a",
    "loss_max_b", "loss_min", "loss_min_a", "loss_min_b", "method", "mos_avg", "mos_avg_a", "mos_avg_b", "mos_max",
    "mos_max_a", "mos_max_at", "mos_max_at_a", "mos_max_at_b", "mos_max_b", "mos_min", "mos_min_a", "mos_min_at",
    "mos_min_at_a", "mos_min_at_b", "mos_min_b", "mos_more", "mos_samples", "mos_samples_a", "mos_samples_b",
    "octets_a", "octets_b", "packets_a", "packets_b", "reason", "rtt_avg", "rtt_avg_a", "rtt_avg_b", "rtt_leg_avg",
    "rtt_leg_avg_a", "rtt_leg_avg_b", "rtt_max", "rtt_max_a", "rtt_max_b", "rtt_min", "rtt_min_a", "rtt_min_b", "ruri",
    "setup_time", "sip_code", "sip_reason", "src_ip", "start_time", "to", "to_tag",
    "leg",
)
# fmt: on
"""The fields that a CDR may have, in the order of their bits."""
MARKS: Final = {2: 75, 3: 76}
"""The possible first bytes, each with the number of NAMES that were in use."""

_FIELDS: Final[tuple[PrivateName, ...]] = get_args(PrivateName)[2:]
_SAME: Final = tuple(map(NAMES.index, ("call_id", "from_tag", "to_tag", "src_ip")))
"""Indexes in NAMES of the CDR fields that are also private fields of their own."""
_PLACES: Final = frozenset(_SAME)
_SALT_BYTES: Final = 32
_PRESENT_AT: Final = 1 + _SALT_BYTES * len(_FIELDS)
_LENGTH_AT: Final = _PRESENT_AT + (len(NAMES) + 7) // 8
_DIGITS_AT: Final = _LENGTH_AT + 2
_SIGNS: Final = bytes.maketrans(b"abc", b".:-")
_TEXT: Final = b"e"
_END: Final = b"f"
_BEGINS: Final = tuple(f'"{name}":"'.encode() for name in NAMES)
_ORDER: Final = sorted(range(len(NAMES)), key=NAMES.__getitem__)
"""Indexes in NAMES in alphabetical order, as the fields are in a CDR."""


def decompress(data: bytes) -> bytes:
    """Return the decompressed private part. Raises ValueError for invalid data."""
    present = int.from_bytes(data[_PRESENT_AT:_LENGTH_AT], "little")
    places = [place for place in _ORDER if (present >> place) & 1]
    at = _DIGITS_AT + int.from_bytes(data[_LENGTH_AT:_DIGITS_AT])
    values = hexlify(data[_DIGITS_AT:at]).translate(_SIGNS).split(_END)
    # Behind the last value there is nothing, or half a byte that fills the last one.
    if any(values[len(places) :]) or not len(places) < len(values) <= len(places) + 2:
        raise ValueError("invalid compressed private part")
    for number, value in enumerate(values):
        if value == _TEXT:
            end = at + 1 + int.from_bytes(data[at : at + 1])
            values[number] = data[at + 1 : end]
            at = end
    if at != len(data) or not _PLACES.issubset(places):
        raise ValueError("invalid compressed private part")
    document = b'{%b"}' % b'",'.join([_BEGINS[place] + value for place, value in zip(places, values, strict=False)])
    own = [*(values[places.index(place)] for place in _SAME), document]
    salts = [data[at : at + _SALT_BYTES] for at in range(1, _PRESENT_AT, _SALT_BYTES)]
    return encode([PrivateField(name, salt, value) for name, salt, value in zip(_FIELDS, salts, own, strict=True)])
