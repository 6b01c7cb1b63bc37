"""Reads playback data in the input format of ITU-T P.1203, and the MOS that tools computed from it.

``I13`` has the video segments, ``I11`` the audio segments, and ``I23`` the stalls as pairs of position and length in
seconds; a stall at position 0 is the startup delay. ``IGen`` describes the screen. A tool's result may be included:
``O46`` with its parts, and its ``mode``.

No I/O.
"""

from typing import Final

from ledger.streaming_session import AudioCodec, Shown, StreamMethod, StreamQuality
from ledgerd.cdr.platforms.fields import Fields, parse_scaled_number
from ledgerd.cdr.platforms.streaming.names import audio_codec_of
from ledgerd.cdr.platforms.streaming.player_session import (
    KBPS_MAX,
    SPAN_MS_MAX,
    Playback,
    count_switches,
    duration_ms,
    read_fps_milli,
    read_resolution,
    read_video_codec,
    sum_stalls,
)

MODES: Final = (StreamMethod.P1203_0, StreamMethod.P1203_1, StreamMethod.P1203_2, StreamMethod.P1203_3)


def read_p1203(fields: Fields) -> Playback:
    """Return the playback data in a document that has the input of ITU-T P.1203."""
    video = [_segment(each) for each in _segments(fields, "I13")]
    sounds = _segments(fields, "I11")
    codec = next((audio_codec_of(each.text("codec")) for each in sounds), AudioCodec.UNKNOWN)
    spans = [(duration_ms(each, "duration") or 0, _kbps(each)) for each in sounds]
    heard_ms = sum(ms for ms, _ in spans)
    startup_ms, stalls_ms = _startup_and_stalls(fields)
    return Playback(
        video=video,
        switches=count_switches(video) if video else None,
        audio_codec=codec,
        audio_kbps=sum(ms * kbps for ms, kbps in spans) // heard_ms if heard_ms else 0,
        stalls=sum_stalls(stalls_ms),
        startup_ms=startup_ms,
        played_ms=sum(each.played_ms for each in video) or heard_ms,
        quality=_reported_mos(fields),
    )


def _segments(fields: Fields, name: str) -> list[Fields]:
    part = fields.member(name)
    return part.members("segments") if part else []


def _segment(fields: Fields) -> Shown:
    name = "resolution" if fields.raw_text("resolution") != "" else "res"
    return Shown(
        read_video_codec(fields),
        _kbps(fields),
        *read_resolution(fields, name),
        read_fps_milli(fields, "fps"),
        duration_ms(fields, "duration") or 0,
    )


def _kbps(fields: Fields) -> int:
    """Return the bitrate of a segment in kbit/s, 0 if unknown."""
    return fields.optional_number("bitrate", KBPS_MAX, unit="kbit/s") or 0


def _startup_and_stalls(fields: Fields) -> tuple[int, list[int]]:
    """Return the startup delay, and the lengths of all stalls after it."""
    part = fields.member("I23")
    pairs = part.value("stalling") if part else None
    startup_ms = 0
    stalls_ms = []
    for index, pair in enumerate(pairs if isinstance(pairs, list) else ()):
        place, length = (parse_scaled_number(str(value), 3) for value in pair) if _is_pair(pair) else (None, None)
        if part and (place is None or length is None or place < 0 or not 0 <= length <= SPAN_MS_MAX):
            part.note_left_out(f"stalling[{index}]", "[position, duration] in seconds")
        elif not place:
            startup_ms += length or 0
        elif length:
            stalls_ms.append(length)
    return startup_ms, stalls_ms


def _is_pair(pair: object) -> bool:
    return isinstance(pair, list) and len(pair) == 2 and all(isinstance(each, int | str) for each in pair)


def _reported_mos(fields: Fields) -> StreamQuality | None:
    """Return the MOS that a tool computed; None without a MOS, or without the tool's mode, which shows the method."""
    mos, coding, stalling = (
        fields.optional_number(name, 5_000, least=1_000, places=3) for name in ("O46", "O35", "O23")
    )
    mode = fields.optional_number("mode", len(MODES) - 1)
    return None if mos is None or mode is None else StreamQuality(MODES[mode], mos, None, None, coding, stalling)
