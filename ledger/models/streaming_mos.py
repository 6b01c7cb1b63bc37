"""Quality of a streaming session from the figures in its record, in integers: the method ``summary_1``.

It uses three parts of ITU-T P.1203, mode 0, which needs no data from inside the video: the picture by bitrate, size and
frame rate (P.1203.1), the sound by codec and bitrate (P.1203.2), and the formulas that put both together and subtract
for stalls (P.1203.3). Only the sums of a session are in a record, so what depends on the order of events is left out:

- The last seconds count no more than others.
- A change of quality costs nothing by itself, but the time at a lower quality does.
- The wait before the first picture counts as waiting time, but not as an interruption.

The random forest of the standard is left out as well: it was trained, and has no formula.

The standard is made for sessions of up to five minutes. For a longer session, the number of stalls is converted to that
of an average five minutes: a film would otherwise lose as much for each stall as a short clip.

So this is not the MOS of P.1203, and has a name of its own. docs/connect/streaming.md compares the two.

MOS are in millionths (``_micro``) and impairments in thousandths (``_milli``) of a scale from 0 to 100, until the end.

Source: ITU-T P.1203.1, P.1203.2 and P.1203.3; for H.265 and VP9 the mapping published by TU Ilmenau.
"""

from array import array
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from typing import Final, NamedTuple

from ledger.models.fixed_point import FRACTION_BITS, ONE, exp2, log2, to_fixed_point
from ledger.models.rounding import divide_half_up
from ledger.streaming_session import AudioCodec, ScreenClass, Shown, Stream, VideoCodec

MICRO: Final = 1_000_000
MOS_MICRO_MIN: Final = 1_000_000
MOS_MICRO_MAX: Final = 5_000_000

SCREEN_PX: Final = 1920 * 1080
"""Assumed size of the picture on the screen, if the record has none."""
FPS_MILLI: Final = 25_000
"""Assumed frame rate, if the record has none."""
SMOOTH_FPS_MILLI: Final = 24_000
"""Above this frame rate, more frames make no difference."""

_SCALE_MAX_MILLI: Final = 100_000
_LN2: Final = to_fixed_point("0.693147180559945309417")
_LOG10_OF_2: Final = to_fixed_point("0.301029995663981195214")

# Coefficients by the names they have in the recommendations.
_A3 = to_fixed_point("41.2475074001")
_A4 = to_fixed_point("0.13183165961")
_Q1_MICRO = 4_660_000
_Q2_MICRO = 70_000
_Q3_A1: Final = to_fixed_point("48.713308714")
"""4.06 x 11.9983519."""
_Q3_A2: Final = to_fixed_point("12.1796689882")
"""4.06 x 2.99991847, which is subtracted."""
_U1_MILLI: Final = 72_610

_SOUND: Final[Mapping[AudioCodec, tuple[int, int]]] = {
    AudioCodec.MP2: (to_fixed_point("0.02"), 15_480),
    AudioCodec.AC3: (to_fixed_point("0.03"), 15_700),
    AudioCodec.AAC_LC: (to_fixed_point("0.05"), 14_600),
    AudioCodec.HE_AAC: (to_fixed_point("0.11"), 20_060),
}
"""For each codec, how fast the impairment decreases with each kbit/s, and how much of it always remains, in
thousandths.
"""

_BETTER_CODECS: Final[Mapping[VideoCodec, tuple[int, int, int, int]]] = {
    VideoCodec.H265: (-5_196_039, 39_430_046, 17_486_221, 50_008_018),
    VideoCodec.VP9: (-4_129_014, 30_953_836, 32_314_399, 52_843_580),
}
"""Cubics that convert the MOS of H.264 to that of a newer codec: coefficients x 10^8, the cube's first."""
_HANDHELD: Final = (3_409_000, -36_936_000, 212_382_000, -60_293_000)
"""The cubic that converts the MOS on a large screen to that on a handheld one, where the eye sees less."""

RATED_VIDEO: Final = frozenset({VideoCodec.H264, *_BETTER_CODECS})
"""Codecs with published values. Others are not rated: a guess would be worth less than no figure."""

_SPAN_MS: Final = 300_000
"""The longest session that the standard is made for."""
_STALL: Final = to_fixed_point("0.10693372")
"""1 / 9.35158684: each stall costs a tenth."""
_WAIT_WEIGHT: Final = to_fixed_point("0.52685222")
"""0.48412879 / 0.91890815: the weight of waiting time relative to playing time."""
_WAIT_PENALTY_PER_MS: Final = to_fixed_point("0.0000322752526667")
"""0.48412879 / 15,000 ms: after 31 s of waiting the score falls faster, and reaches the minimum at 62 s (Amendment 1).
"""


class SessionMos(NamedTuple):
    """The MOS values of a session in thousandths, named as in ``ledger.streaming_session.StreamQuality``."""

    mos_milli: int
    audio_milli: int | None
    """None if the sound is unknown: it then counts as good."""
    video_milli: int
    coding_milli: int
    stalling_milli: int


def rate(stream: Stream, startup_ms: int) -> SessionMos | None:
    """Return the MOS values of ``stream``, or None if its record lacks something they need.

    startup_ms: from the request to the first picture.

    None: no video was shown, a codec without published values, a version without size or bitrate, or stalls that were
    not measured. Unrated is not bad: the record then has no quality by this method.
    """
    shown_ms = sum(each.played_ms for each in stream.video)
    if not shown_ms or stream.stalls is None or not all(map(_is_ratable, stream.video)):
        return None
    screen_px = _screen_px(stream)
    heard = audio_mos_micro(stream.audio_codec, stream.audio_kbps)
    seen = [
        _shown_mos_micro(each, screen_px, is_handheld=stream.screen is ScreenClass.HANDHELD) for each in stream.video
    ]
    spans_ms = [each.played_ms for each in stream.video]
    video = divide_half_up(sum(mos * ms for mos, ms in zip(seen, spans_ms, strict=True)), shown_ms)
    coding = _session_mean_micro(
        [audiovisual_mos_micro(MOS_MICRO_MAX if heard is None else heard, mos) for mos in seen], spans_ms
    )
    left = stall_factor(stream.stalls.count, stream.stalls.total_ms + startup_ms, shown_ms)
    mos, stalling = (
        MOS_MICRO_MIN + (((best - MOS_MICRO_MIN) * left) >> FRACTION_BITS) for best in (coding, MOS_MICRO_MAX)
    )
    return SessionMos(
        _milli(mos), None if heard is None else _milli(heard), _milli(video), _milli(coding), _milli(stalling)
    )


def _screen_px(stream: Stream) -> int:
    return stream.screen_width_px * stream.screen_height_px or SCREEN_PX


def _is_ratable(shown: Shown) -> bool:
    return shown.codec in RATED_VIDEO and shown.kbps > 0 and shown.width_px > 0 and shown.height_px > 0


def _milli(micro: int) -> int:
    return divide_half_up(micro, 1000)


def _shown_mos_micro(shown: Shown, screen_px: int, *, is_handheld: bool) -> int:
    fps_milli = shown.fps_milli or FPS_MILLI
    return video_mos_micro(
        shown.codec, shown.kbps, shown.width_px * shown.height_px, fps_milli, screen_px, is_handheld=is_handheld
    )


# -- the picture -------------------------------------------------------------------------------------------------------


@lru_cache(maxsize=4096)  # a service has a few versions of its videos, and everybody watches those
def video_mos_micro(
    codec: VideoCodec, kbps: int, coded_px: int, fps_milli: int, screen_px: int, *, is_handheld: bool
) -> int:
    """Return the MOS of the video alone: O.22 of P.1203.1.

    codec: one of RATED_VIDEO. kbps, coded_px (width x height), fps_milli: of the video, > 0. screen_px: size on the
    screen.
    """
    coding = _SCALE_MAX_MILLI - _r_milli_of(_coding_mos_micro(kbps, coded_px, fps_milli))
    scaling = _upscaling_impairment_milli(coded_px, screen_px)
    left = max(0, _SCALE_MAX_MILLI - coding - scaling)
    mos = _mos_micro_of(left - _jerkiness_milli(left, fps_milli))
    if codec in _BETTER_CODECS:
        # Near the top of the scale, the cubic would rate a newer codec below H.264, so the higher MOS is used.
        mos = max(mos, _cubic_micro(_BETTER_CODECS[codec], mos))
    return _cubic_micro(_HANDHELD, mos) if is_handheld else mos


def _coding_mos_micro(kbps: int, coded_px: int, fps_milli: int) -> int:
    """Return the MOS after compression, which increases with the number of bits for each pixel.

    P.1203.1 adds two logarithms, here computed as the logarithm of a product. It also has an exponential of a
    logarithm, here computed as a power.
    """
    pixels_milli = coded_px * fps_milli
    product = kbps * (((kbps * kbps * 1000) << FRACTION_BITS) + _A4 * pixels_milli)
    plenty = _A3 + ((log2(product, pixels_milli << FRACTION_BITS) * _LN2) >> FRACTION_BITS)
    exponent = (_Q3_A1 * ONE // _LN2) - ((_Q3_A2 * log2(plenty)) >> FRACTION_BITS)
    return min(MOS_MICRO_MAX, max(MOS_MICRO_MIN, _Q1_MICRO - ((_Q2_MICRO * exp2(exponent)) >> FRACTION_BITS)))


def _upscaling_impairment_milli(coded_px: int, screen_px: int) -> int:
    """Return the impairment of a video that is shown larger than it was encoded, x 1000; 0 if it is not larger."""
    if screen_px <= coded_px:
        return 0
    growth = log2(32 * (screen_px - coded_px) + 100 * coded_px, 100 * coded_px)
    return min(_SCALE_MAX_MILLI, (_U1_MILLI * _LOG10_OF_2 * growth) >> (2 * FRACTION_BITS))


def _jerkiness_milli(left_milli: int, fps_milli: int) -> int:
    """Return the impairment by a low frame rate, x 1000.

    left_milli: the value on the scale from 0 to 100,000 after all other impairments.
    """
    if fps_milli >= SMOOTH_FPS_MILLI:
        return 0
    return left_milli * (30_980_000 - 1_290 * fps_milli) // (64_650_000 + 1000 * fps_milli)


def _mos_micro_of(r_milli: int) -> int:
    """Return the MOS in millionths, from 1.05 to 4.9 million, for a value on the scale from 0 to 100,000."""
    bend = 7 * r_milli * (r_milli - 60_000) * (100_000 - r_milli)
    return 1_050_000 + max(0, divide_half_up(38_500 * MICRO * r_milli + bend, 10**9))


def _r_milli_of(mos_micro: int) -> int:
    """Return the least value on the scale from 0 to 100,000 that gives at least this MOS, limited to the scale."""
    return bisect_left(_mos_micro_by_r(), mos_micro)


@cache
def _mos_micro_by_r() -> Sequence[int]:
    """Return the MOS of each value below the top of the scale. Every node rates every session, so this is a table."""
    return array("i", map(_mos_micro_of, range(_SCALE_MAX_MILLI)))


def _cubic_micro(coefficients: tuple[int, int, int, int], mos_micro: int) -> int:
    """Return the value of a cubic at ``mos_micro``, limited to the scale; coefficients x 10^8."""
    cube, square, line, constant = coefficients
    value = ((cube * mos_micro // MICRO + square) * mos_micro // MICRO + line) * mos_micro // MICRO + constant
    return min(MOS_MICRO_MAX, max(MOS_MICRO_MIN, value // 100))


# -- the sound, and both -----------------------------------------------------------------------------------------------


@lru_cache(maxsize=1024)
def audio_mos_micro(codec: AudioCodec, kbps: int) -> int | None:
    """Return the MOS of the sound alone: O.21 of P.1203.2. None for a codec without published values, or 0 kbit/s."""
    if codec not in _SOUND or not kbps:
        return None
    decay, rest_milli = _SOUND[codec]
    impairment = ((_SCALE_MAX_MILLI * exp2(-(decay * kbps * ONE // _LN2))) >> FRACTION_BITS) + rest_milli
    return _mos_micro_of(max(0, _SCALE_MAX_MILLI - impairment))


def audiovisual_mos_micro(audio_micro: int, video_micro: int) -> int:
    """Return the MOS of sound and video together: O.34 of P.1203.3."""
    sum_e14 = 15_374_283 * audio_micro + 97_153_861 * video_micro + 2_461_776 * audio_micro * video_micro // MICRO
    return min(MOS_MICRO_MAX, max(MOS_MICRO_MIN, divide_half_up(sum_e14 - 69_084 * MICRO, 10**8)))


def _session_mean_micro(values: list[int], spans_ms: list[int]) -> int:
    """Return the mean MOS of a session, in which bad intervals count up to five times as much as good ones.

    values: the MOS of each interval. spans_ms: their lengths.
    """
    weights = [ms * (143_179_745 * MICRO - 23_864_156 * mos) for mos, ms in zip(values, spans_ms, strict=True)]
    return divide_half_up(sum(mos * weight for mos, weight in zip(values, weights, strict=True)), sum(weights))


# -- waiting -----------------------------------------------------------------------------------------------------------


def stall_factor(stalls: int, waited_ms: int, shown_ms: int) -> int:
    """Return the factor by which stalls reduce the part of the MOS above 1, in units of 2^-32.

    waited_ms: total waiting time, including that before the first picture. shown_ms: > 0.
    """
    span_ms = max(shown_ms, _SPAN_MS)
    exponent = _STALL * stalls * _SPAN_MS // span_ms + _WAIT_WEIGHT * waited_ms // shown_ms
    patience = min(ONE, max(0, 2 * ONE - _WAIT_PENALTY_PER_MS * waited_ms * _SPAN_MS // span_ms))
    return (exp2(-(exponent * ONE // _LN2)) * patience) >> FRACTION_BITS
