"""Determines the audio band of an RTP stream, and whether it is speech, by codec name, payload type and sample rate.

Names may be written as in SDP (``G722``), as media types (``audio/opus``), or informally (``G.722``, ``G.711 A-Law``).

Source: RFC 3551, 6, tables 4 and 5 (payload types); the registrations of the names.
"""

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from ledger.cdr import AudioBand

PAYLOAD_TYPES: Final[Mapping[int, tuple[str, int]]] = {
    0: ("PCMU", 8_000), 3: ("GSM", 8_000), 4: ("G723", 8_000), 5: ("DVI4", 8_000), 6: ("DVI4", 16_000),
    7: ("LPC", 8_000), 8: ("PCMA", 8_000), 9: ("G722", 8_000), 10: ("L16", 44_100), 11: ("L16", 44_100),
    12: ("QCELP", 8_000), 13: ("CN", 8_000), 14: ("MPA", 90_000), 15: ("G728", 8_000), 16: ("DVI4", 11_025),
    17: ("DVI4", 22_050), 18: ("G729", 8_000), 25: ("CelB", 90_000), 26: ("JPEG", 90_000), 28: ("nv", 90_000),
    31: ("H261", 90_000), 32: ("MPV", 90_000), 33: ("MP2T", 90_000), 34: ("H263", 90_000),
}  # fmt: skip
"""Codec name and RTP clock rate of the static payload types. From 96 on, each call defines its own types."""

_WIDEBAND: Final = re.compile(
    r"g722(?!1c)\w*|g7291|g7111|pcm[ua]wb|amrwb\w*|vmrwb|evrcwb\w*|isac|siren7|bv32|silk(12|16)?|speex16|slin(12|16)"
)
_SUPER_WIDEBAND: Final = re.compile(r"g7221c|siren14|silk24|speex32|slin(24|32)")
_FULLBAND: Final = re.compile(r"opus|evs|slin(44|48|96|192)|g719|siren22|celt|mpa|aac\w*|mp4alatm|mpeg4generic")
_NO_SPEECH: Final = re.compile(
    r"h26[1-6]\w*|vp[89]\w*|av1\w*|jpeg\w*|mpv|mp[12][ts]|mp4ves|celb|nv|vc1|theora|raw|ulpfec|flexfec\w*|rtx|t140\w*"
)
_MEDIA: Final = re.compile(r"(audio|video|text|image|application|message)/", re.ASCII | re.IGNORECASE)
_VIDEO_HZ: Final = 90_000
"""The RTP clock rate of all video formats; the only audio format that has it is MPA."""


@lru_cache(maxsize=256)
def band_of(codec: str, payload_type: int | None = None, rate_hz: int | None = None) -> AudioBand:
    """Return the audio band; narrowband if unknown.

    A rate above 8 kHz is the sample rate. A rate of 8 kHz does not exclude G.722, whose RTP clock runs at half its
    sample rate (RFC 3551, 4.5.2).
    """
    name, rate_hz = _name_and_rate(codec, payload_type, rate_hz)
    if _VIDEO_HZ > rate_hz >= 16_000:
        return (
            AudioBand.FULLBAND
            if rate_hz >= 44_100
            else AudioBand.SUPER_WIDEBAND
            if rate_hz >= 32_000
            else AudioBand.WIDEBAND
        )
    for names, band in (
        (_WIDEBAND, AudioBand.WIDEBAND),
        (_SUPER_WIDEBAND, AudioBand.SUPER_WIDEBAND),
        (_FULLBAND, AudioBand.FULLBAND),
    ):
        if names.fullmatch(name):
            return band
    return AudioBand.NARROWBAND


def is_speech(codec: str, payload_type: int | None = None, rate_hz: int | None = None) -> bool:
    """Return whether a stream is audio, and neither video nor text; yes if unknown."""
    media = _MEDIA.match(codec)
    if media:
        return media[1].lower() == "audio"
    name, rate_hz = _name_and_rate(codec, payload_type, rate_hz)
    return not _NO_SPEECH.fullmatch(name) and (rate_hz != _VIDEO_HZ or name == "mpa")


def _name_and_rate(codec: str, payload_type: int | None, rate_hz: int | None) -> tuple[str, int]:
    """Return the normalized codec name and the sample rate; if there is no name, those of the payload type."""
    name = re.sub(r"[^a-z0-9]", "", _MEDIA.sub("", codec, count=1).partition("/")[0].lower())
    if name:
        return name, rate_hz or 0
    known, clock_hz = PAYLOAD_TYPES.get(-1 if payload_type is None else payload_type, ("", 0))
    return known.lower(), rate_hz or clock_hz
