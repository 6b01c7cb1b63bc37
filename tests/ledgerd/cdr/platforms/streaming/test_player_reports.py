"""What players say of a session: their own forms and ours, read right or refused with the cause."""

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.cdr import Leg, StreamDevice
from ledger.errors import FieldError
from ledger.streaming_session import AudioCodec, LiveOrOnDemand, ScreenClass, Shown, Stalls, StreamMethod, VideoCodec
from ledgerd.cdr.platforms.streaming.names import audio_codec_of, video_codec_of
from ledgerd.cdr.platforms.streaming.player_reports import make_player
from ledgerd.cdr.platforms.streaming.player_session import limit_played_time, merge_video_versions
from tests.ledgerd.cdr.platforms.fuzzing import JSON_VALUES, damaged, outcome

FIXTURES = Path(__file__).parents[3] / "fixtures" / "streaming"
OWN, SHAKA, P1203 = (json.loads((FIXTURES / f"{name}.json").read_text()) for name in ("player", "shaka", "p1203"))
ADAPTER = make_player({})
AT_MS = 1_795_514_400_000


def parsed(document: dict, **changes: object):
    return ADAPTER.parse(json.dumps({**document, **changes}).encode())


def test_native_report_format_is_parsed():
    call = parsed(OWN)
    assert (call.call_id, call.caller, call.callee, call.callee_octets) == (
        OWN["session"],
        "anna@example.com",
        "film-77",
        2_303_000_000,
    )
    assert (call.setup_ms, call.answer_ms - call.setup_ms) == (AT_MS + 250, 840)
    # It lasted as long as everything took that the player measured.
    assert call.end_ms - call.answer_ms == 3_600_200 + 1_600 + 12_000
    figures = call.stream.figures
    assert [(shown.kbps, shown.height_px, shown.played_ms) for shown in figures.video] == [
        (5_000, 1_080, 3_592_000),
        (1_200, 540, 8_200),
    ]
    assert (figures.switches, figures.stalls, figures.content) == (1, Stalls(2, 1_600, 1_200), LiveOrOnDemand.ON_DEMAND)
    assert (figures.screen, figures.screen_width_px, figures.frames_dropped) == (ScreenClass.LARGE, 1_920, 3)
    assert (call.stream.device, call.stream.is_mobile, call.notes) == (StreamDevice.TELEVISION, False, ())


def test_fields_encoded_as_json_strings_are_decoded():
    """Beacons are often sent as forms, whose values are text."""
    text = {name: json.dumps(value) for name, value in OWN.items() if isinstance(value, dict | list)}
    assert len(text) > 2
    assert parsed(OWN, **text).stream == parsed(OWN).stream


@pytest.mark.parametrize("frames", [2**31 - 1, 2**32 - 1, -1])
def test_placeholder_frame_count_is_ignored_without_a_note(frames):
    """Some always say the greatest number that there is; no such count is on record, and nothing to note."""
    call = parsed(OWN, frames=frames)
    assert (call.stream.figures.frames, call.notes) == (None, ())


def test_statistics_of_shaka_player():
    """As version 5.3 has them: a track was seen while it was chosen and the player played."""
    call = parsed(SHAKA)
    figures = call.stream.figures
    assert (
        figures.video
        == [
            Shown(VideoCodec.H264, 350, 426, 240, 25_000, 5_785),
            Shown(VideoCodec.H264, 120, 256, 144, 25_000, 6_038),
        ][::-1]
    )
    assert (figures.played_ms, figures.switches, figures.stalls) == (11_823, 1, Stalls(0, 0, 0))
    assert (figures.audio_codec, figures.audio_kbps, figures.frames) == (AudioCodec.AAC_LC, 64, 292)
    # The first picture was there 1.031 s after the manifest, and 2.128 s after the viewer had asked for it.
    assert (call.answer_ms, call.answer_ms - call.setup_ms, call.callee_octets) == (AT_MS + 1_031, 2_128, 792_782)
    assert (call.stream.device, call.stream.is_mobile) == (StreamDevice.SMARTPHONE, True)


def test_stalls_in_shakas_history():
    """Buffering before the first picture is none."""
    states = [("buffering", 0, 1), ("playing", 1, 5), ("buffering", 6, 2), ("playing", 8, 4), ("paused", 12, 9)]
    history = [{"state": state, "timestamp": 1_795_514_400 + at, "duration": long} for state, at, long in states]
    figures = parsed(SHAKA, stats={**SHAKA["stats"], "stateHistory": history}).stream.figures
    assert figures.stalls == Stalls(1, 2_000, 2_000)


def test_shaka_totals_are_used_when_histories_are_missing():
    stats = {name: value for name, value in SHAKA["stats"].items() if not name.endswith("History")}
    changes = {"stallsDetected": 2, "bufferingTime": 3.585}
    figures = parsed(SHAKA, stats={**stats, **changes}, start=1_795_514_400).stream.figures
    assert [(shown.height_px, shown.played_ms) for shown in figures.video] == [(144, 11_823)]
    assert figures.stalls == Stalls(2, 2_000, None)


def test_p1203_input_is_parsed():
    call = parsed(P1203)
    figures = call.stream.figures
    assert (call.answer_ms - call.setup_ms, figures.stalls, figures.quality) == (1_250, Stalls(1, 2_500, 2_500), None)
    assert [(shown.kbps, shown.width_px) for shown in figures.video] == [(4_000, 1_920), (1_500, 1_280)]
    assert (figures.audio_kbps, figures.screen, figures.screen_height_px) == (129, ScreenClass.HANDHELD, 1_080)


def test_p1203_scores_are_used_only_with_a_mode():
    quality = parsed(P1203, O46=3.9812, O35=4.2, O23=4.5, mode=1).stream.figures.quality
    assert (quality.method, quality.mos_milli, quality.coding_milli) == (StreamMethod.P1203_1, 3_981, 4_200)
    assert parsed(P1203, O46=3.9812).stream.figures.quality is None


def test_viewer_clock_skew_is_corrected_by_the_time_of_receipt():
    """The viewer's is 2 h slow."""
    call = parsed(OWN, sent=1_795_518_000, received=1_795_525_200)
    assert call.setup_ms == AT_MS + 250 + 7_200_000


def test_measured_durations_take_precedence_over_the_end_time():
    """What a stopwatch says goes first."""
    assert parsed(OWN, end=1_795_514_401).end_ms == parsed(OWN).end_ms


def test_a_session_that_never_began():
    """The viewer gave up after ten seconds."""
    call = parsed({"session": "a", "start": 1_795_514_400, "end": 1_795_514_410})
    assert (call.answer_ms, call.end_ms - call.setup_ms, call.stream.figures.video) == (0, 10_000, [])


@pytest.mark.parametrize(
    ("changes", "where", "what"),
    [
        ({"session": None}, "session", "missing"),
        ({"session": "undefined"}, "session", "invalid session ID"),
        ({"session": {"id": 1}}, "session", "invalid text"),
        ({"session": "[object Object]"}, "session", "invalid session ID"),
        ({"start": None}, "start", "missing"),
        ({"start": "yesterday"}, "start", "invalid time"),
        ({"start": 0}, "start", "invalid time"),
        ({"end": 1_795_514_000}, "end", "earlier than the start of the session"),
    ],
)
def test_unreadable_report_error_names_the_cause(changes, where, what):
    with pytest.raises(FieldError) as caught:
        parsed(OWN, **changes)
    assert (caught.value.where, what in caught.value.what) == (where, True)


@pytest.mark.parametrize(
    ("changes", "note"),
    [
        ({"played": 1e12}, "played left out: expected 0 to 604800 s"),
        ({"bytes": "many"}, "bytes left out: expected 0 to 9223372036854775807"),
        ({"device": "toaster"}, "device left out: expected television, desktop, laptop, tablet or smartphone"),
        ({"screen": "big"}, "screen left out: expected 1920x1080"),
        ({"side": "left"}, "side left out: expected viewer, delivery, transit"),
    ],
)
def test_invalid_value_is_noted_and_the_session_is_kept(changes, note):
    call = parsed(OWN, **changes)
    assert call.notes == (note,)
    assert call.stream.figures.played_ms == 3_600_200


def test_a_bitrate_in_kilobits_is_not_taken_for_bits():
    """A video of 5,000 kbit/s had the MOS of one of 5 kbit/s."""
    call = parsed(OWN, video=[{"bitrate": 5_000, "played": 1}, {"bitrate": 20_000, "played": 1}])
    assert [shown.kbps for shown in call.stream.figures.video] == [20, 0]
    assert call.notes == ("video[0].bitrate left out: expected 20000 to 10000000000 bit/s",)


def test_side_determines_the_leg():
    assert [parsed(OWN, side=side).leg for side in ("viewer", "delivery", "")] == [
        Leg.ORIGINATING,
        Leg.TERMINATING,
        None,
    ]


def test_stall_objects_are_summed_only_if_all_have_a_duration():
    def stalls(value):
        return parsed(OWN, stalls=value).stream.figures.stalls

    assert stalls([{"duration": 1.2, "at": 40}, {"duration": 0.4, "at": 70}]) == Stalls(2, 1_600, 1_200)
    # A stall of which nobody knows how long it was is not none.
    assert stalls([1.2, "long"]) is None
    assert stalls([{"at": 40}]) is None


def test_stall_totals_need_a_time_unless_the_count_is_zero():
    figures = [
        parsed(OWN, stalls=stalls).stream.figures.stalls
        for stalls in (0, {"count": 3, "time": 4.5}, {"count": 1, "time": 2}, {"count": 2}, 4, None)
    ]
    assert figures == [Stalls(0, 0, 0), Stalls(3, 4_500, None), Stalls(1, 2_000, 2_000), None, None, None]


def test_codec_strings_are_mapped_to_codecs():
    assert [video_codec_of(name) for name in ("avc1.64001f", "H.264", "hvc1.1.6", "vp09.00.10.08", "av01.0", "x")] == [
        1, 1, 2, 3, 4, 0,
    ]  # fmt: skip
    assert video_codec_of("mp4a.40.2,avc1.64001f") == VideoCodec.H264
    assert [audio_codec_of(name) for name in ("mp4a.40.2", "mp4a.40.5", "mp4a.40.29", "ec-3", "ac-3", "aaclc")] == [
        3, 4, 4, 6, 2, 3,
    ]  # fmt: skip


SHOWN = st.builds(
    Shown,
    st.sampled_from(VideoCodec),
    st.integers(1, 9),
    st.just(16),
    st.just(9),
    st.just(0),
    st.integers(0, 99),
)


@given(st.lists(SHOWN, max_size=40), st.integers(0, 500))
def test_versions_keep_their_time_and_fit_into_a_record(shown, most_ms):
    found = merge_video_versions(shown)
    assert len(found) <= 8
    assert found == sorted(found, key=lambda each: -each.played_ms) == merge_video_versions(shown[::-1])
    total_ms = sum(each.played_ms for each in shown)
    assert sum(each.played_ms for each in found) == total_ms
    assert total_ms - 8 <= sum(each.played_ms for each in limit_played_time(found, most_ms)) or total_ms > most_ms
    assert sum(each.played_ms for each in limit_played_time(found, most_ms)) <= max(most_ms, 0)


MEMBERS = sorted({*OWN, *SHAKA, *P1203, "end", "sent", "received", "O46", "mode"})


@given(st.sampled_from([OWN, SHAKA, P1203]), st.dictionaries(st.sampled_from(MEMBERS), JSON_VALUES, max_size=3))
def test_whatever_a_member_is(document, changes):
    """Any document ends in a session or an error that says where."""
    assert outcome(ADAPTER, json.dumps({**document, **changes}).encode()) != "FieldError of nothing"


@given(damaged([json.dumps(document).encode() for document in (OWN, SHAKA, P1203)]))
def test_damaged_documents(document):
    assert outcome(ADAPTER, document) != "FieldError of nothing"
