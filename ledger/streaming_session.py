"""The fields of a record about streaming: how the media was delivered and shown, and its quality.

All players report the same: which versions of the video were shown and for how long, interruptions, and the size of the
screen. These are the inputs of ITU-T P.1203, summed up over the session.

Source: docs/spec/protocol.md, "Streams".
"""

from enum import IntEnum
from typing import Annotated

from msgspec import Meta

from ledger.codec import U16, U32, Wire

SHOWN_MAX = 8
"""Most versions of a video in one record; of more, the most similar ones are combined."""
MosMilli = Annotated[int, Meta(ge=1_000, le=5_000)]


class LiveOrOnDemand(IntEnum):
    """Whether the content was live or recorded."""

    UNKNOWN = 0
    LIVE = 1
    ON_DEMAND = 2


class DeliveryMethod(IntEnum):
    """How the media was delivered: in segments of several qualities, as one file, or as packets."""

    ADAPTIVE_HTTP = 1
    PROGRESSIVE = 2
    REAL_TIME = 3


class ScreenClass(IntEnum):
    """The class of screen by ITU-T P.1203: television and computer, or telephone and tablet."""

    UNKNOWN = 0
    LARGE = 1
    HANDHELD = 2


class VideoCodec(IntEnum):
    """Video codec; UNKNOWN also stands for any other codec."""

    UNKNOWN = 0
    H264 = 1
    H265 = 2
    VP9 = 3
    AV1 = 4
    VP8 = 5
    H266 = 6
    MPEG2 = 7


class AudioCodec(IntEnum):
    """Audio codec; UNKNOWN also stands for any other codec."""

    UNKNOWN = 0
    MP2 = 1
    AC3 = 2
    AAC_LC = 3
    HE_AAC = 4
    OPUS = 5
    EAC3 = 6
    MP3 = 7


class StreamMethod(IntEnum):
    """The formula that gave the MOS of a stream; values of different methods are never added.

    P1203_0 to P1203_3 are the modes of ITU-T P.1203, P1204_3 to P1204_5 the parts of ITU-T P.1204.
    """

    SUMMARY_1 = 1
    """The formula of ``ledger.models.streaming_mos``, which needs only the record: anybody can repeat it."""
    P1203_0 = 2
    P1203_1 = 3
    P1203_2 = 4
    P1203_3 = 5
    P1204_3 = 6
    P1204_4 = 7
    P1204_5 = 8
    MEASURED = 9


class Shown(Wire, frozen=True):
    """A version of the video (size, codec, bitrate), and for how long it was shown."""

    codec: VideoCodec
    kbps: U32
    """Bitrate of the encoded video in kbit/s, without sound."""
    width_px: U16
    height_px: U16
    fps_milli: U32
    """Frames a second x 1000; 0 unknown."""
    played_ms: U32


class Stalls(Wire, frozen=True):
    """Interruptions because data was missing; the wait before the first picture is not one of them."""

    count: U32
    total_ms: U32
    longest_ms: U32 | None


class StreamQuality(Wire, frozen=True):
    """The MOS values of a stream, with the method that gave them.

    Without ``audio_milli`` the MOS may be of the picture alone, without ``video_milli`` of the sound alone.
    """

    method: StreamMethod
    mos_milli: MosMilli
    """Of the whole session, x 1000: O.46 of ITU-T P.1203."""
    audio_milli: MosMilli | None
    """MOS of the sound alone: the mean of O.21."""
    video_milli: MosMilli | None
    """MOS of the picture alone: the mean of O.22."""
    coding_milli: MosMilli | None
    """MOS of sound and picture together, as if nothing had stalled: O.35."""
    stalling_milli: MosMilli | None
    """MOS of perfect media with these stalls: O.23."""


class Stream(Wire, frozen=True):
    """One session of watching or listening."""

    content: LiveOrOnDemand
    delivery: DeliveryMethod
    screen: ScreenClass
    screen_width_px: U16
    """Width of the window or screen; 0 unknown."""
    screen_height_px: U16
    played_ms: U32
    """How long it played, without stalls, pauses and the wait before the first picture."""
    video: Annotated[list[Shown], Meta(max_length=SHOWN_MAX)]
    """The versions that were shown; empty for sound only, or if they are unknown."""
    switches: U32 | None
    """How often the player changed from one version to another."""
    audio_codec: AudioCodec
    audio_kbps: U32
    """Kilobits a second; 0 unknown, or no sound."""
    stalls: Stalls | None
    """Null if they were not measured."""
    frames: U32 | None
    """Frames that should have been shown."""
    frames_dropped: U32 | None
    """Frames that were not shown because the device was too slow."""
    quality: StreamQuality | None
