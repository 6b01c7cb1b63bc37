"""The streaming model matches published results and the floating-point formulas, and keeps its invariants."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.models import streaming_mos
from ledger.streaming_session import (
    AudioCodec,
    DeliveryMethod,
    LiveOrOnDemand,
    ScreenClass,
    Shown,
    Stalls,
    Stream,
    VideoCodec,
)
from tests.ledger.models import float_streaming as floating

FULL_HD = 1920 * 1080
RATED = sorted(streaming_mos.RATED_VIDEO)

KBPS = st.integers(1, 100_000)
SIDES = st.sampled_from([(256, 144), (426, 240), (852, 480), (1280, 720), (1920, 1080), (3840, 2160)])
SHOWN = st.builds(
    lambda codec, kbps, sides, fps, ms: Shown(codec, kbps, *sides, fps, ms),
    st.sampled_from(RATED),
    KBPS,
    SIDES,
    st.integers(5_000, 60_000),
    st.integers(1, 7_200_000),
)


def stream(*video, audio=(AudioCodec.AAC_LC, 128), stalls=(0, 0), screen=ScreenClass.LARGE):
    played_ms = sum(each.played_ms for each in video)
    many, total_ms = stalls
    found = Stalls(many, total_ms, total_ms)
    return Stream(
        LiveOrOnDemand.ON_DEMAND, DeliveryMethod.ADAPTIVE_HTTP, screen, 1920, 1080, played_ms, list(video), 0, *audio,
        found, None, None, None,
    )  # fmt: skip


GOOD = Shown(VideoCodec.H264, 5_000, 1920, 1080, 25_000, 60_000)
BAD = Shown(VideoCodec.H264, 300, 426, 240, 25_000, 60_000)


# Published with the reference software of P.1203 (test/test.py, mode 0).
@pytest.mark.parametrize(
    ("kbps", "coded_px", "mos"), [(2_801, FULL_HD, 4.311), (629, 852 * 480, 2.664), (225, 426 * 240, 1.085)]
)
def test_video_mos_matches_published_values(kbps, coded_px, mos):
    found = streaming_mos.video_mos_micro(VideoCodec.H264, kbps, coded_px, 30_000, FULL_HD, is_handheld=False)
    assert found / 1e6 == pytest.approx(mos, abs=0.001)


def test_audiovisual_score_matches_the_published_example():
    """The coding score is 5 for the published example ``mode0.json``, which has O.34 = 5 throughout and O.35 = 5."""
    segments = [(692, 5_480), (4_158, 5_000), (7_173, 5_000), (6_594, 4_598)]
    video = [Shown(VideoCodec.H264, kbps, 1920, 1080, 25_000, ms) for kbps, ms in segments]
    assert streaming_mos.rate(stream(*video, audio=(AudioCodec.AAC_LC, 333)), 0).coding_milli == 5_000


@given(
    codec=st.sampled_from(RATED),
    kbps=KBPS,
    sides=SIDES,
    fps_milli=st.integers(1_000, 120_000),
    screen=SIDES,
    is_handheld=st.booleans(),
)
def test_video_score_is_close_to_the_floating_point_model(codec, kbps, sides, fps_milli, screen, is_handheld):
    coded_px, screen_px = sides[0] * sides[1], screen[0] * screen[1]
    found = streaming_mos.video_mos_micro(codec, kbps, coded_px, fps_milli, screen_px, is_handheld=is_handheld)
    expected = floating.picture(codec.name, kbps, coded_px, fps_milli / 1000, screen_px, is_handheld=is_handheld)
    assert found / 1e6 == pytest.approx(expected, abs=0.0002)


@given(codec=st.sampled_from(list(floating.SOUND)), kbps=st.integers(1, 1_000))
def test_audio_score_is_close_to_the_floating_point_model(codec, kbps):
    found = streaming_mos.audio_mos_micro(AudioCodec[codec], kbps)
    assert found / 1e6 == pytest.approx(floating.sound(codec, kbps), abs=0.0002)


@given(
    video=st.lists(SHOWN, min_size=1, max_size=8),
    kbps=st.integers(8, 400),
    stalls=st.integers(0, 30),
    stalled_ms=st.integers(0, 600_000),
    startup_ms=st.integers(0, 60_000),
)
def test_session_score_is_close_to_the_floating_point_model(video, kbps, stalls, stalled_ms, startup_ms):
    found = streaming_mos.rate(stream(*video, audio=(AudioCodec.AAC_LC, kbps), stalls=(stalls, stalled_ms)), startup_ms)
    sound = floating.sound("AAC_LC", kbps)
    values = [
        floating.both(
            sound,
            floating.picture(
                each.codec.name, each.kbps, each.width_px * each.height_px, each.fps_milli / 1000, FULL_HD,
                is_handheld=False,
            ),
        )
        for each in video
    ]  # fmt: skip
    spans = [each.played_ms / 1000 for each in video]
    coding, mos = floating.session(values, spans, stalls, (stalled_ms + startup_ms) / 1000)
    assert found.coding_milli / 1000 == pytest.approx(coding, abs=0.001)
    assert found.mos_milli / 1000 == pytest.approx(mos, abs=0.001)


@given(video=st.lists(SHOWN, min_size=1, max_size=8), stalls=st.integers(0, 2**32 - 2), ms=st.integers(0, 2**32 - 1))
def test_all_figures_are_from_1_to_5_and_more_stalls_never_better(video, stalls, ms):
    found = streaming_mos.rate(stream(*video, stalls=(stalls, ms)), 0)
    assert all(1_000 <= figure <= 5_000 for figure in found)
    assert streaming_mos.rate(stream(*video, stalls=(stalls + 1, ms)), 0).mos_milli <= found.mos_milli
    assert streaming_mos.rate(stream(*video, stalls=(stalls, ms)), 10_000).mos_milli <= found.mos_milli


@given(shown=SHOWN, more=st.integers(1, 10_000))
def test_more_bits_are_never_worse(shown, more):
    """A higher bit rate never lowers the MOS of a session with constant quality.

    With several quality levels it can, because improving one gives the others more weight.
    """
    better = replace(shown, kbps=shown.kbps + more)
    assert streaming_mos.rate(stream(better), 0).mos_milli >= streaming_mos.rate(stream(shown), 0).mos_milli


def test_mixed_quality_scores_below_the_mean_of_its_halves():
    good, bad, mixed = (streaming_mos.rate(stream(*video), 0).mos_milli for video in ([GOOD], [BAD], [GOOD, BAD]))
    assert bad < mixed < (good + bad) // 2


def test_stall_penalty_depends_on_stall_frequency():
    """Eight stalls in two hours cost less than one in five minutes, and eight in five minutes cost more."""
    clip, film = replace(GOOD, played_ms=300_000), replace(GOOD, played_ms=7_200_000)
    one, many, rare = (
        streaming_mos.rate(stream(video, stalls=stalls), 0).stalling_milli
        for video, stalls in ((clip, (1, 1_000)), (clip, (8, 8_000)), (film, (8, 8_000)))
    )
    assert many < one < rare


def test_very_long_stall_gives_the_minimum_mos():
    found = [streaming_mos.rate(stream(GOOD, stalls=(1, ms)), 0).mos_milli for ms in (30_000, 61_000, 63_000)]
    assert [mos_milli > 1_000 for mos_milli in found] == [True, True, False]


def test_poor_video_scores_higher_on_a_handheld_screen():
    large, handheld = (
        streaming_mos.rate(stream(BAD, screen=screen), 0).mos_milli for screen in (1, ScreenClass.HANDHELD)
    )
    assert handheld > large


def test_better_codecs_are_never_worse_than_h264():
    for kbps in (100, 500, 2_000, 8_000, 50_000):
        h264, h265, vp9 = (
            streaming_mos.video_mos_micro(codec, kbps, FULL_HD, 25_000, FULL_HD, is_handheld=False)
            for codec in (VideoCodec.H264, VideoCodec.H265, VideoCodec.VP9)
        )
        assert min(h265, vp9) >= h264


@pytest.mark.parametrize(
    "changed",
    [
        stream(),
        stream(replace(GOOD, played_ms=0)),
        stream(GOOD, replace(BAD, codec=VideoCodec.AV1)),
        stream(replace(GOOD, kbps=0)),
        stream(replace(GOOD, height_px=0)),
        replace(stream(GOOD), stalls=None),
    ],
)
def test_unknown_input_is_not_rated(changed):
    assert streaming_mos.rate(changed, 0) is None


def test_unknown_audio_codec_does_not_lower_the_mos():
    silent = streaming_mos.rate(stream(BAD, audio=(AudioCodec.OPUS, 96)), 0)
    heard = streaming_mos.rate(stream(BAD, audio=(AudioCodec.AAC_LC, 320)), 0)
    assert silent.audio_milli is None
    assert silent.mos_milli >= heard.mos_milli


def test_unknown_frame_rate_and_screen_size_use_defaults():
    bare = replace(stream(replace(BAD, fps_milli=0)), screen_width_px=0, screen_height_px=0)
    assert streaming_mos.rate(bare, 0) == streaming_mos.rate(stream(BAD), 0)
