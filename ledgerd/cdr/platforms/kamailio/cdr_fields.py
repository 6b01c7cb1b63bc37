"""The fields of Kamailio's CDRs and the meaning of their values."""

import re
from functools import lru_cache
from typing import Final

from ledger.cdr import ReleasedBy
from ledger.util.time_units import DAY_MS
from ledgerd.cdr.platforms.base import U32_MAX
from ledgerd.cdr.platforms.hangup_causes import parse_reason_header, released_by_code
from ledgerd.cdr.platforms.quality.relayed_audio import FORKED_FIELD, NEGOTIATED_FIELD, RELAYED_SIDE_FIELDS

RINGING_MS_MAX: Final = DAY_MS
"""The longest time from INVITE to answer. An earlier setup time belongs to another call."""

MOS_MORE_FIGURES: Final = frozenset(
    f"{figure}_{which}" for figure in ("loss", "jitter", "rtt") for which in ("min", "max")
)
"""Figures that are read from the field ``mos_more``; separate fields take precedence."""

PROXY: Final = "proxy"
"""The value of ``bye_from`` if the proxy itself ended the call."""

CACHE_SIZE: Final = 4096
"""The most texts of a figure whose values are cached; a day has a few hundred."""

_REASONS_REMEMBERED: Final = 256
"""The most texts of Reason headers that are cached: few, because telephones can send any text."""

_MOS = re.compile(r"([0-9])(?:[.,]([0-9]{1,17}))?", re.ASCII)
_MOMENT = re.compile(r"([0-9]{1,5}):([0-5][0-9])", re.ASCII)
INTEGER_DIGITS_MAX: Final = 19
MOS_MILLI_MIN: Final = 1_000
MOS_MILLI_MAX: Final = 5_000
LOSS_PERCENT_MAX: Final = 100
JITTER_MS_MAX: Final = U32_MAX // 1000
PPM_PER_PERCENT: Final = 10_000
US_PER_MS: Final = 1_000


is_usual_time: Final = re.compile(r"[12][0-9]{9}(?:\.[0-9]{1,9})?", re.ASCII).fullmatch
"""Matches seconds since 1970 with ten digits. Such texts can be compared without converting them to numbers."""

# Module constants, because looking up a member of an enum takes longer than everything else in find_released_by.
_UNKNOWN = ReleasedBy.UNKNOWN
_CALLER = ReleasedBy.CALLER
_CALLEE = ReleasedBy.CALLEE
_NETWORK = ReleasedBy.NETWORK


@lru_cache(CACHE_SIZE)
def parse_mos_milli(value: str) -> int | None:
    """Return a MOS such as ``4.3`` in thousandths, 0 if there was none, None if the text is invalid.

    rtpengine writes ``0.0`` for a report without a round trip, and Kamailio turns a missing MOS into ``0.1``.
    """
    found = _MOS.fullmatch(value)
    mos_milli = (
        int(found[1]) * 1000 + (int((found[2] or "").ljust(4, "0")[:4]) + 5) // 10 if found else MOS_MILLI_MAX + 1
    )
    return None if mos_milli > MOS_MILLI_MAX else mos_milli if mos_milli >= MOS_MILLI_MIN else 0


@lru_cache(CACHE_SIZE)
def parse_moment_ms(value: str) -> int | None:
    """Return minutes and seconds like ``0:03`` in milliseconds, None for other text."""
    found = _MOMENT.fullmatch(value)
    if found:
        return (int(found[1]) * 60 + int(found[2])) * 1000
    # rtpengine counts from a whole second of its clock, so an earlier reading has a negative time.
    return 0 if value.startswith("-") or ":-" in value else None


def find_released_by(bye_from: str, from_tag: str, to_tag: str, sip_code: int, answer_ms: int) -> ReleasedBy:
    """Return who ended the call: by the tag of the BYE, or by how the attempt failed."""
    if bye_from:
        if bye_from == from_tag:
            return _CALLER
        if bye_from == PROXY:
            return _NETWORK
        return _CALLEE if not to_tag or bye_from == to_tag else _UNKNOWN
    if answer_ms and sip_code:
        # The dialog timed out without a BYE: nobody hung up.
        return _NETWORK
    return released_by_code(sip_code)


reason_cause: Final = lru_cache(_REASONS_REMEMBERED)(parse_reason_header)


_QUALITY_FIELDS: Final = (
    *(f"{figure}_{which}" for figure in ("mos", "loss", "jitter", "rtt") for which in ("avg", "min", "max")),
    *("mos_samples", "mos_min_at", "mos_max_at"),
)
RECORDED_FIELDS: Final = frozenset(
    {
        *("start_time", "end_time", "setup_time", "final_time", "sip_code", "cseq", "call_id", "from_tag", "to_tag"),
        *("from", "to", "ruri", "src_ip", "reason", "bye_from", "codec_a", "codec_b", "mos_more", "leg"),
        *(name + suffix for name in _QUALITY_FIELDS for suffix in ("", "_a", "_b")),
        *(f"{name}_{side}" for name in ("packets", "octets", *RELAYED_SIDE_FIELDS) for side in "ab"),
        *(FORKED_FIELD, NEGOTIATED_FIELD),
    }
)
"""The fields of the supplied configurations from which a record's own fields are computed."""
OTHER_FIELDS: Final = frozenset(
    {
        *("duration", "method", "sip_reason", "rtt_leg_avg", "rtt_leg_avg_a", "rtt_leg_avg_b", "dst_ip"),
        *("announcement", "headers", "dialled", "src_port", "dst_port", "pdd_ms", "caller_pdd_ms"),
    }
)
"""The other fields of the supplied configurations."""
