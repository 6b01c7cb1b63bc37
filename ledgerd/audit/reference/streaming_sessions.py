"""Second, independent implementation of the audit: the rules of streaming sessions, and the MOS ``summary_1``.

Source: docs/spec/rules.md.
"""

from collections.abc import Mapping
from functools import cache
from math import isqrt
from typing import Any

from ledgerd.audit.reference.quality import divide_rounded
from ledgerd.audit.reference.wire import Refused

REAL_TIME = 3
HANDHELD = 2
SUMMARY_1 = 1
MEASURED = 9
LARGE_DEVICES = {3, 4, 6}
"""Device classes that are not handheld: laptop, desktop, television."""


def check_streaming_session(call: Any, parameters: Mapping[str, int]) -> None:
    """Check that the figures of a streaming session agree with each other. Raises Refused.

    These are the rules of module ``streaming``. Records of calls always pass.
    """
    if call.version != 3:
        return
    stream = call.stream
    slack_ms = parameters["time_slack_ms"]
    if stream.delivery != REAL_TIME:
        for name in ("codec", "packets_sent", "packets_received"):
            if getattr(call, name):
                raise Refused(name, "streaming/rtp")
    session_ms = max(0, call.end_ms - call.answer_ms) if call.answer_ms else 0
    if stream.played_ms > session_ms + slack_ms:
        raise Refused("stream.played_ms", "streaming/played")
    if stream.stalls:
        _check_stalls(stream, session_ms, slack_ms)
    if sum(shown.played_ms for shown in stream.video) > stream.played_ms + slack_ms:
        raise Refused("stream.played_ms", "streaming/shown")
    if stream.switches is not None and len(stream.video) > stream.switches + 1:
        raise Refused("stream.switches", "streaming/switches")
    if None not in {stream.frames, stream.frames_dropped} and stream.frames_dropped > stream.frames:
        raise Refused("stream.frames_dropped", "streaming/frames")
    if stream.screen == HANDHELD and call.energy and call.energy.device_class in LARGE_DEVICES:
        raise Refused("stream.screen", "streaming/screen")
    if stream.quality:
        _check_quality(call, stream.quality, parameters["mos_slack_milli"])


def _check_stalls(stream: Any, session_ms: int, slack_ms: int) -> None:
    count, total_ms, longest_ms = stream.stalls
    if stream.played_ms + total_ms > session_ms + slack_ms:
        raise Refused("stream.stalls.total_ms", "streaming/stalled")
    if longest_ms is None:
        longest_ms = total_ms
    if longest_ms > total_ms:
        raise Refused("stream.stalls.longest_ms", "streaming/stalls")
    if total_ms > count * (longest_ms + slack_ms):
        raise Refused("stream.stalls.total_ms", "streaming/stalls")


def _check_quality(call: Any, quality: Any, slack_milli: int) -> None:
    if quality.method == SUMMARY_1:
        figures = score_streaming_session(call)
        if figures is None:
            raise Refused("stream.quality.method", "streaming/unratable")
        for name, figure in figures.items():
            if getattr(quality, name) != figure:
                raise Refused(f"stream.quality.{name}", "streaming/mos")
    elif quality.method != MEASURED:
        known = [score for score in (quality.coding_milli, quality.stalling_milli) if score is not None]
        least_milli = min(known, default=5_000)
        if quality.mos_milli > 2_000 + 3 * (least_milli - 1_000) // 4 + slack_milli:
            raise Refused("stream.quality.mos_milli", "streaming/scores")


# -- the model ---------------------------------------------------------------------------------------------------------

MICRO = 10**6


def _to_fixed(decimal: str) -> int:
    """Return a decimal number x 2^32, rounded half up."""
    whole, _, fraction = decimal.partition(".")
    return divide_rounded(int(whole + fraction) << 32, 10 ** len(fraction))


LN_2 = _to_fixed("0.693147180559945309417")
LG_2 = _to_fixed("0.301029995663981195214")
SOUNDS = {1: ("0.02", 15_480), 2: ("0.03", 15_700), 3: ("0.05", 14_600), 4: ("0.11", 20_060)}
"""Coefficients D and B of the formula for sound, by audio codec: MP2, AC-3, AAC-LC, HE-AAC."""
PICTURES = {
    1: None,
    2: (-5_196_039, 39_430_046, 17_486_221, 50_008_018),
    3: (-4_129_014, 30_953_836, 32_314_399, 52_843_580),
}
"""Coefficients of the cubic that adjusts the MOS of the picture, by video codec: H.264 (needs none), H.265, VP9."""
IN_THE_HAND = (3_409_000, -36_936_000, 212_382_000, -60_293_000)


def _log2(a: int, b: int) -> int:
    w = a.bit_length() - b.bit_length()
    a = a << max(0, -w)
    b = b << max(0, w)
    if a < b:
        w = w - 1
        a = 2 * a
    r = (a << 62) // b
    bits = 0
    for _ in range(32):
        r = (r * r) >> 62
        bits = 2 * bits + (r >= 2**63)
        if r >= 2**63:
            r //= 2
    return 2**32 * w + bits


@cache
def _root_of_two(k: int) -> int:
    return isqrt(2**125) if k == 1 else isqrt(_root_of_two(k - 1) << 62)


def _exp2(x: int) -> int:
    p = 2**62
    for k in range(1, 33):
        if (x >> (32 - k)) & 1:
            p = (p * _root_of_two(k)) >> 62
    shift = (x >> 32) - 30
    return p << shift if shift >= 0 else p >> -shift


def _clamp_mos(mos: int) -> int:
    return min(max(mos, MICRO), 5 * MICRO)


def _mos_of_r(q: int) -> int:
    return 1_050_000 + max(0, divide_rounded(385 * 10**8 * q + 7 * q * (q - 60_000) * (100_000 - q), 10**9))


def _r_of_mos(m: int) -> int:
    low = 0
    high = 100_000
    while low < high:
        middle = (low + high) // 2
        low, high = (low, middle) if _mos_of_r(middle) >= m else (middle + 1, high)
    return low


def _cubic(coefficients: tuple[int, ...], m: int) -> int:
    a, b, c, d = coefficients
    return _clamp_mos((((a * m // MICRO + b) * m // MICRO + c) * m // MICRO + d) // 100)


def _picture_mos(shown: Any, screen_px: int, is_handheld: bool) -> int:
    k = shown.kbps
    p = shown.width_px * shown.height_px
    f = shown.fps_milli or 25_000
    y = _to_fixed("41.2475074001") + (
        (LN_2 * _log2(k * (2**32 * 1000 * k * k + _to_fixed("0.13183165961") * p * f), 2**32 * p * f)) >> 32
    )
    x = 2**32 * _to_fixed("48.713308714") // LN_2 - ((_to_fixed("12.1796689882") * _log2(y, 2**32)) >> 32)
    c = _clamp_mos(4_660_000 - ((70_000 * _exp2(x)) >> 32))
    s = 0
    if screen_px > p:
        s = min(100_000, (72_610 * LG_2 * _log2(32 * (screen_px - p) + 100 * p, 100 * p)) >> 64)
    left = max(0, _r_of_mos(c) - s)
    if f < 24_000:
        left -= left * (30_980_000 - 1_290 * f) // (64_650_000 + 1_000 * f)
    v = _mos_of_r(left)
    cubic = PICTURES[shown.codec]
    if cubic:
        v = max(v, _cubic(cubic, v))
    return _cubic(IN_THE_HAND, v) if is_handheld else v


def _sound_mos(stream: Any) -> int | None:
    if stream.audio_codec not in SOUNDS or not stream.audio_kbps:
        return None
    slope, rest = SOUNDS[stream.audio_codec]
    faded = _exp2(-(_to_fixed(slope) * stream.audio_kbps * 2**32 // LN_2))
    return _mos_of_r(max(0, 100_000 - (((100_000 * faded) >> 32) + rest)))


def score_streaming_session(call: Any) -> dict[str, int | None] | None:
    """Return the scores of ``summary_1`` by field, None if it cannot rate the session."""
    stream = call.stream
    played_ms = [shown.played_ms for shown in stream.video]
    total_ms = sum(played_ms)
    is_known = all(s.codec in PICTURES and s.kbps and s.width_px and s.height_px for s in stream.video)
    if not (call.answer_ms and stream.stalls and total_ms and is_known):
        return None
    screen_px = stream.screen_width_px * stream.screen_height_px or 1920 * 1080
    a = _sound_mos(stream)
    pictures = [_picture_mos(shown, screen_px, stream.screen == HANDHELD) for shown in stream.video]
    o = []
    for v in pictures:
        heard = 5 * MICRO if a is None else a
        sum_ = 15_374_283 * heard + 97_153_861 * v + 2_461_776 * heard * v // MICRO - 69_084 * MICRO
        o.append(_clamp_mos(divide_rounded(sum_, 10**8)))
    g = [t * (143_179_745 * MICRO - 23_864_156 * each) for t, each in zip(played_ms, o, strict=True)]
    coding = divide_rounded(sum(weight * each for weight, each in zip(g, o, strict=True)), sum(g))
    w = stream.stalls.total_ms + max(0, call.answer_ms - call.setup_ms)
    m = max(total_ms, 300_000)
    x = _to_fixed("0.10693372") * stream.stalls.count * 300_000 // m + _to_fixed("0.52685222") * w // total_ms
    h = min(max(2 * 2**32 - _to_fixed("0.0000322752526667") * w * 300_000 // m, 0), 2**32)
    e = (_exp2(-(x * 2**32 // LN_2)) * h) >> 32
    return {
        "mos_milli": divide_rounded(MICRO + (((coding - MICRO) * e) >> 32), 1000),
        "audio_milli": None if a is None else divide_rounded(a, 1000),
        "video_milli": divide_rounded(
            divide_rounded(sum(t * v for t, v in zip(played_ms, pictures, strict=True)), total_ms), 1000
        ),
        "coding_milli": divide_rounded(coding, 1000),
        "stalling_milli": divide_rounded(MICRO + ((4 * MICRO * e) >> 32), 1000),
    }
