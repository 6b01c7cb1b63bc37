"""Translates the names that players and manifests use for codecs, devices and networks.

Manifests have the codec names of RFC 6381, ``avc1.640028``; people and tools write ``H.264`` or ``h264``.
"""

import re
from collections.abc import Mapping
from typing import Final

from ledger.cdr import StreamDevice
from ledger.streaming_session import AudioCodec, VideoCodec

_VIDEO: Final[Mapping[str, VideoCodec]] = {
    **dict.fromkeys(("avc", "h264", "x264"), VideoCodec.H264),
    **dict.fromkeys(("hvc", "hev", "h265", "hevc", "x265", "dvh"), VideoCodec.H265),
    **dict.fromkeys(("vp09", "vp9"), VideoCodec.VP9),
    **dict.fromkeys(("av01", "av1"), VideoCodec.AV1),
    **dict.fromkeys(("vp08", "vp8"), VideoCodec.VP8),
    **dict.fromkeys(("vvc", "vvi", "h266"), VideoCodec.H266),
    **dict.fromkeys(("mpeg2", "mp2v"), VideoCodec.MPEG2),
}
"""The codec of a video by how its name begins. Names are compared without case, spaces and punctuation."""
_AUDIO: Final[Mapping[str, AudioCodec]] = {
    # RFC 6381 and ISO 14496-3: the last number is the type of AAC.
    **dict.fromkeys(("mp4a405", "mp4a4005", "mp4a4029", "heaac", "aache", "aacplus"), AudioCodec.HE_AAC),
    **dict.fromkeys(("mp4a4034", "mp4a69", "mp4a6b", "mp3"), AudioCodec.MP3),
    **dict.fromkeys(("mp4a402", "mp4a4002", "mp4a67", "aac"), AudioCodec.AAC_LC),
    **dict.fromkeys(("ec3", "eac3"), AudioCodec.EAC3),
    "ac3": AudioCodec.AC3,
    "opus": AudioCodec.OPUS,
    "mp2": AudioCodec.MP2,
}
_DEVICES: Final[Mapping[str, StreamDevice]] = {
    **dict.fromkeys(("television", "tv", "smarttv", "settopbox", "stb", "console"), StreamDevice.TELEVISION),
    **dict.fromkeys(("desktop", "pc", "computer"), StreamDevice.DESKTOP),
    **dict.fromkeys(("smartphone", "phone", "mobile", "handheld"), StreamDevice.SMARTPHONE),
    "laptop": StreamDevice.LAPTOP,
    "tablet": StreamDevice.TABLET,
}
HANDHELD: Final = frozenset({StreamDevice.SMARTPHONE, StreamDevice.TABLET})
"""Devices with small screens, which P.1203 rates separately, because defects are less visible on them."""
_NETWORKS: Final[Mapping[str, bool]] = {
    **dict.fromkeys(("cellular", "mobile", "2g", "3g", "4g", "5g", "lte"), True),
    **dict.fromkeys(("wifi", "wlan", "ethernet", "wired", "fixed"), False),
}


def video_codec_of(name: str) -> VideoCodec:
    """Return the video codec with this name, UNKNOWN if there is none.

    name: may also be a list of names, of which the first known video codec counts.
    """
    return _first_of(name, _VIDEO, VideoCodec.UNKNOWN)


def audio_codec_of(name: str) -> AudioCodec:
    """Return the audio codec with this name, UNKNOWN if there is none.

    name: may also be a list of names, of which the first known audio codec counts.
    """
    return _first_of(name, _AUDIO, AudioCodec.UNKNOWN)


def device_of(name: str) -> StreamDevice | None:
    """Return the type of a device from the name that a player reports for it, None if the name is unknown."""
    return _DEVICES.get(_plain(name))


def is_mobile(network: str) -> bool | None:
    """Return whether a network is mobile; None if its name does not show it."""
    return _NETWORKS.get(_plain(network))


def _plain(name: str) -> str:
    return re.sub(r"[^a-z0-9]", "", name.lower())


def _first_of[Codec: (VideoCodec, AudioCodec)](names: str, known: Mapping[str, Codec], unknown: Codec) -> Codec:
    # Browsers write a list of codecs after the container: video/mp4; codecs="avc1.640028".
    for name in (names.partition("codecs=")[2] or names).split(","):
        plain = _plain(name)
        found = max((begin for begin in known if plain.startswith(begin)), key=len, default=None)
        if found is not None:
            return known[found]
    return unknown
