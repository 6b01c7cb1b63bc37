"""The playback of a streaming session, and functions that read its values from players' documents.

Unreadable values are left out with a note, so that the rest of the session can be recorded. No I/O. Quantities are
integers whose names end with the unit.
"""

import re
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.streaming_session import SHOWN_MAX, AudioCodec, Shown, Stalls, StreamQuality, VideoCodec
from ledger.util.time_units import DAY_MS
from ledgerd.cdr.platforms.base import U32_MAX, decode_if_json
from ledgerd.cdr.platforms.fields import Fields
from ledgerd.cdr.platforms.streaming.names import audio_codec_of, video_codec_of


def merge_video_versions(shown: Iterable[Shown]) -> list[Shown]:
    """Merge equal video versions, and return them by total time, the longest first; at most SHOWN_MAX.

    If there are more, the version with the shortest time is repeatedly merged with the one of the nearest bitrate.
    """
    spans_ms: dict[Shown, int] = {}
    for each in shown:
        version = replace(each, played_ms=0)
        spans_ms[version] = spans_ms.get(version, 0) + each.played_ms
    versions = [replace(version, played_ms=ms) for version, ms in spans_ms.items() if ms]
    while len(versions) > SHOWN_MAX:
        versions.sort(key=_rank)
        least = versions.pop()
        nearest = min(versions, key=lambda each: (abs(each.kbps - least.kbps), _rank(each)))
        versions[versions.index(nearest)] = _merge_video_versions(nearest, least)
    return sorted(versions, key=_rank)


def limit_played_time(versions: Sequence[Shown], most_ms: int) -> list[Shown]:
    """Return the versions of a video with their playing times reduced in proportion, to ``most_ms`` in total."""
    total_ms = sum(each.played_ms for each in versions)
    if total_ms <= most_ms:
        return list(versions)
    shorter = [replace(each, played_ms=each.played_ms * most_ms // total_ms) for each in versions]
    return [each for each in shorter if each.played_ms]


def _rank(shown: Shown) -> tuple[int, ...]:
    """Return a key that sorts video versions by the time for which they were shown, the longest first."""
    return (-shown.played_ms, -shown.kbps, shown.width_px, shown.height_px, shown.fps_milli, shown.codec)


def _merge_video_versions(more: Shown, less: Shown) -> Shown:
    """Merge two video versions into one with their mean bitrate; ``more``, shown longer, determines size and codec."""
    played_ms = more.played_ms + less.played_ms
    kbps = (more.kbps * more.played_ms + less.kbps * less.played_ms) // played_ms
    return replace(more, kbps=kbps, played_ms=played_ms)


SPAN_MS_MAX: Final = 7 * DAY_MS
"""The longest duration that is accepted: a week. A longer one results from a clock that was changed."""
KBPS_MAX: Final = 10_000_000
VIDEO_BPS_MIN: Final = 20_000
"""The lowest plausible video bitrate in bit/s. A smaller number is in kbit/s, and would be rated as a bad picture."""
SIDE_MAX: Final = 16_384
"""The greatest width or height of a video in pixels: twice that of the largest format."""
FPS_MILLI_MAX: Final = 1_000_000

_RATIO: Final = re.compile(r"([0-9]{1,6})/([1-9][0-9]{0,5})", re.ASCII)
_SIZE: Final = re.compile(r"([0-9]{1,5})\s*[x\u00d7*,:]\s*([0-9]{1,5})", re.ASCII | re.IGNORECASE)


class Playback(NamedTuple):
    """The playback data of a session; None for unknown values."""

    video: Sequence[Shown] = ()
    """The versions of the video in the order in which they were shown, or merged by ``merge_video_versions``."""
    switches: int | None = None
    audio_codec: AudioCodec = AudioCodec.UNKNOWN
    audio_kbps: int = 0
    stalls: Stalls | None = None
    startup_ms: int | None = None
    played_ms: int | None = None
    paused_ms: int = 0
    frames: int | None = None
    frames_dropped: int | None = None
    begun_ms: int | None = None
    """When the viewer started the playback, by the player's clock."""
    octets: int | None = None
    quality: StreamQuality | None = None
    """A MOS that another program computed."""


def duration_ms(fields: Fields, *names: str) -> int | None:
    """Return a duration, which the document has in seconds, from the first field that is set; None if none is."""
    return _first_number(fields, names, SPAN_MS_MAX, places=3, unit="s")


def read_count(fields: Fields, *names: str) -> int | None:
    """Return a count from the first of these fields that is set; None if none is."""
    return _first_number(fields, names, U32_MAX)


def _first_number(
    fields: Fields, names: Sequence[str], most: int, *, least: int = 0, places: int = 0, unit: str = ""
) -> int | None:
    found = (
        fields.optional_number(name, most, least=least, places=places, unit=unit)
        for name in names
        if fields.raw_text(name) != ""
    )
    return next((value for value in found if value is not None), None)


def read_kbps(fields: Fields, *names: str, least_bps: int = 0) -> int:
    """Return a bitrate, which the document has in bit/s, as kbit/s; 0 if unknown."""
    bits = _first_number(fields, names, KBPS_MAX * 1000, least=least_bps, unit="bit/s")
    return 0 if bits is None else (bits + 500) // 1000


def read_fps_milli(fields: Fields, *names: str) -> int:
    """Return a frame rate x 1000, from ``25`` or ``30000/1001``; 0 if unknown."""
    for name in names:
        ratio = _RATIO.fullmatch(fields.raw_text(name) or "")
        if ratio:
            return min(FPS_MILLI_MAX, int(ratio[1]) * 1000 // int(ratio[2]))
    return _first_number(fields, names, FPS_MILLI_MAX, places=3) or 0


def read_resolution(fields: Fields, name: str) -> tuple[int, int]:
    """Return width and height from ``1920x1080`` or from a list; zeros if unknown."""
    value = decode_if_json(fields.value(name))
    if value is None or value == "":
        return 0, 0
    text = "x".join(map(str, value)) if isinstance(value, list) else fields.raw_text(name) or ""
    found = _SIZE.fullmatch(text.strip())
    if found and 0 < int(found[1]) <= SIDE_MAX and 0 < int(found[2]) <= SIDE_MAX:
        return int(found[1]), int(found[2])
    fields.note_left_out(name, "1920x1080")
    return 0, 0


def read_video_version(fields: Fields, played_ms: int) -> Shown:
    """Return one version of a video, read from the fields that hls.js, dash.js and Shaka Player write."""
    width_px, height_px = read_resolution(fields, "resolution")
    return Shown(
        codec=read_video_codec(fields),
        kbps=read_kbps(fields, "videoBandwidth", "bitrate", "bandwidth", least_bps=VIDEO_BPS_MIN)
        or (fields.optional_number("bitrateInKbit", KBPS_MAX) or 0),
        width_px=width_px or fields.optional_number("width", SIDE_MAX) or 0,
        height_px=height_px or fields.optional_number("height", SIDE_MAX) or 0,
        fps_milli=read_fps_milli(fields, "frameRate", "fps"),
        played_ms=played_ms,
    )


def read_video_codec(fields: Fields) -> VideoCodec:
    """Return the codec of one version of a video."""
    return video_codec_of(fields.text("videoCodec", "codec", "codecs"))


def read_audio(fields: Fields) -> tuple[AudioCodec, int]:
    """Return codec and kbit/s of the sound, from the fields that several players write."""
    return audio_codec_of(fields.text("audioCodec", "codec", "codecs")), read_kbps(
        fields, "audioBandwidth", "bitrate", "bandwidth"
    )


def sum_stalls(spans_ms: Sequence[int]) -> Stalls:
    """Return the number of stalls, their total length, and the longest. spans_ms: the length of each."""
    return Stalls(min(len(spans_ms), U32_MAX), min(sum(spans_ms), U32_MAX), min(max(spans_ms, default=0), U32_MAX))


def count_switches(shown: Sequence[Shown]) -> int:
    """Return how often the player changed to another version of the video. shown: the versions in order."""
    kinds = [(each.codec, each.kbps, each.width_px, each.height_px, each.fps_milli) for each in shown if each.played_ms]
    return sum(before != after for before, after in pairwise(kinds))
