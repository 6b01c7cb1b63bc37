"""rtpengine's answers: recorded ones, joined to the calls of the same run, and damaged ones."""

import copy
import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.cdr import Observer, QualityMethod
from ledger.errors import ConfigError, EncodingError, FieldError
from ledgerd.cdr.joining import add_quality_reports
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.cdr.platforms.parsed_calls import SourcePart, SourceQualityReading
from ledgerd.cdr.platforms.quality.rtpengine import make_rtpengine

FIXTURES = Path(__file__).parents[3] / "fixtures"
SAMPLE = json.loads((FIXTURES / "rtpengine-10.5.3-query.json").read_text())
NO_RTCP = json.loads((FIXTURES / "rtpengine-10.5.3-query-no-rtcp.json").read_text())
NEWER = json.loads((FIXTURES / "rtpengine-13-query.json").read_text())
RUN = json.loads((FIXTURES / "sip-lab-run.json").read_text())
ANSWERS = [(call["call_id"], call["rtpengine"]) for call in RUN["calls"] if call["rtpengine"]]
CDRS = {cdr["call_id"]: cdr for cdr in RUN["cdrs"]}
SSRC_A, SSRC_B = "1668827129", "962916728"


def document(answer: dict[str, Any], call_id: str = "c") -> bytes:
    """Return an answer as it is posted: with the Call-ID in it."""
    return json.dumps({**answer, "call-id": call_id}).encode()


def parsed(answer: dict[str, Any], adapter: Adapter = make_rtpengine({})) -> SourcePart:  # noqa: B008
    return adapter.parse(document(answer))


def changed(path: str, value: object) -> dict[str, Any]:
    """Return the sample with one member set, by its path; ``...`` takes it away."""
    answer = copy.deepcopy(SAMPLE)
    inner: Any = answer
    *way, last = [int(step) if step.isdigit() and len(step) < 3 else step for step in path.split("/")]
    for step in way:
        inner = inner[step]
    if value is ...:
        del inner[last]
    else:
        inner[last] = value
    return answer


def test_response_with_rtcp_is_parsed_into_quality_and_counters():
    """Every figure of the answer lands where it belongs, in the units of the record."""
    part = parsed(SAMPLE)
    caller, callee, both = part.qualities
    assert (caller.observer, caller.samples, caller.method) == (Observer.CALLER, 4, QualityMethod.RTPENGINE_10)
    assert caller.average == SourceQualityReading(4400, 252, 4000, 0, None)
    assert caller.lowest == caller.highest == SourceQualityReading(4400, 326, 4000, 0, 3000)
    assert (callee.observer, callee.average) == (Observer.CALLEE, SourceQualityReading(4300, 297, 12_000, 10_000, None))
    assert callee.lowest == SourceQualityReading(4300, 412, 12_000, 10_000, 3000)
    assert (both.observer, both.samples, both.average) == (
        Observer.BOTH,
        4,
        SourceQualityReading(4300, 274, 8000, 0, None),
    )
    assert (both.lowest, both.highest) == (callee.lowest, caller.highest)
    assert part.call is not None
    assert (part.join, part.call.from_tag, part.call.to_tag) == (("call-id", "c"), "fe6f1a6b3", "uastag")
    assert (part.call.codec, part.call.caller_packets, part.call.callee_packets) == ("PCMA", 299, 299)
    assert part.call.caller_octets == part.call.callee_octets == 51_428 - 12 * 299
    assert json.loads(part.raw) == {**SAMPLE, "call-id": "c"}


def test_reports_of_an_ssrc_that_was_replaced_stay_with_its_side():
    """rtpengine 10 names only the latest SSRC of each side, which may have no reports yet."""
    for tag in SAMPLE["tags"]:
        answer = changed(f"tags/{tag}/medias/0/streams/0/SSRC", 7)
        answer["tags"][tag]["medias"][0]["streams"][1]["SSRC"] = 7
        assert parsed(answer).qualities == parsed(SAMPLE).qualities


def test_response_without_rtcp_has_counters_but_no_quality():
    """No reports, no quality; the counters are there all the same."""
    part = parsed(NO_RTCP)
    assert part.call is not None
    assert (part.qualities, part.call.caller_packets) == ((), 199)


def test_generation_13_response_is_parsed_with_its_own_method():
    """The same call as mr13.5 tells it: by its own formula, also where only the media lists have the figures."""
    adapter = make_rtpengine({"generation": 13})
    part = parsed(NEWER, adapter)
    caller, callee, both = part.qualities
    assert {quality.method for quality in part.qualities} == {QualityMethod.RTPENGINE_13}
    assert (caller.average.mos_milli, callee.average.mos_milli, both.average.mos_milli) == (4300, 4100, 4200)
    assert (caller.samples, caller.average.rtt_us, callee.average.jitter_us) == (4, 252, 12_000)
    only_media = {name: value for name, value in NEWER.items() if name != "SSRC"}
    assert parsed(only_media, adapter).qualities == part.qualities


@pytest.mark.parametrize(
    ("call_id", "answer"), ANSWERS, ids=[call["kind"] for call in RUN["calls"] if call["rtpengine"]]
)
def test_recorded_responses_match_the_figures_in_kamailio_cdrs(call_id, answer):
    """rtpengine's figures by either way are the same, which is how we know whose ears a label means."""
    cdr = parse_cdr(CDRS[call_id])
    joined = add_quality_reports(cdr, [make_rtpengine({}).parse(document(answer, call_id))])
    assert (joined.caller_packets, joined.caller_octets) == (cdr.caller_packets, cdr.caller_octets)
    assert (joined.callee_packets, joined.callee_octets) == (cdr.callee_packets, cdr.callee_octets)
    assert joined.codec == cdr.codec
    assert {quality.observer: (quality.samples, quality.average) for quality in joined.qualities} == {
        quality.observer: (quality.samples, quality.average) for quality in cdr.qualities
    }
    assert [quality.lowest for quality in joined.qualities if quality.observer is not Observer.BOTH] == [
        quality.lowest for quality in cdr.qualities if quality.observer is not Observer.BOTH
    ]


@pytest.mark.parametrize("first_is_caller", [True, False])
def test_sides_without_labels_are_told_apart_by_tags(first_is_caller):
    call_id, answer = ANSWERS[1]
    cdr = parse_cdr(CDRS[call_id])
    bare = copy.deepcopy(answer)
    for tag in bare["tags"].values():
        del tag["label"]
    names = sorted(bare["tags"], key=lambda name: (name != cdr.from_tag) == first_is_caller)
    bare["tags"] = {name: bare["tags"][name] for name in names}
    expected = add_quality_reports(cdr, [make_rtpengine({}).parse(document(answer, call_id))])
    actual = add_quality_reports(cdr, [make_rtpengine({}).parse(document(bare, call_id))])
    assert (actual.qualities, actual.caller_packets) == (expected.qualities, expected.caller_packets)


def test_quality_of_unidentified_sides_has_an_unknown_observer():
    """Three sides without labels: what was heard is kept, by nobody in particular."""
    answer = copy.deepcopy(SAMPLE)
    for tag in answer["tags"].values():
        del tag["label"]
    answer["tags"]["third"] = {"tag": "third", "medias": []}
    part = parsed(answer)
    assert part.call is None
    assert [(quality.observer, quality.samples) for quality in part.qualities] == [(Observer.UNKNOWN, 8)]


def test_forked_call_uses_the_branch_that_carried_media():
    """Of two sides with one label the one that talked is the call's."""
    answer = copy.deepcopy(SAMPLE)
    answer["tags"]["other"] = {"tag": "other", "label": "B", "medias": []}
    call = parsed(answer).call
    assert call is not None
    assert call.to_tag == "uastag"


def test_ssrcs_of_one_side_are_merged_weighted_by_samples():
    """A side that changed its SSRC: means weighed by reports, worst and best of both."""
    answer = copy.deepcopy(NEWER)
    entry = answer["tags"]["fe6f1a6b3"]["medias"][0]["ingress SSRCs"]
    second = copy.deepcopy(entry[0])
    second["SSRC"] = 7
    second["average MOS"].update({"MOS": 23, "samples": 12, "round-trip time": 652})
    second["lowest MOS"]["MOS"] = 10
    entry.append(second)
    caller = parsed(answer).qualities[0]
    assert caller.lowest is not None
    assert caller.highest is not None
    assert (caller.samples, caller.average.mos_milli, caller.average.rtt_us) == (16, 2800, 552)
    assert (caller.lowest.mos_milli, caller.highest.mos_milli) == (1000, 4300)


def test_mos_of_zero_is_treated_as_missing():
    """MOS 0 is none: the first report came before the round trip was known."""
    assert [q.observer for q in parsed(changed(f"SSRC/{SSRC_A}/average MOS/MOS", 0)).qualities] == [Observer.CALLEE]
    assert parsed(changed(f"SSRC/{SSRC_A}/lowest MOS/MOS", 0)).qualities[0].lowest is None


def test_video_does_not_affect_packet_count_or_codec():
    answer = copy.deepcopy(SAMPLE)
    medias = answer["tags"]["fe6f1a6b3"]["medias"]
    medias.append({**copy.deepcopy(medias[0]), "type": "video", "codec": "VP8/90000"})
    call, expected = parsed(answer).call, parsed(SAMPLE).call
    assert call is not None
    assert expected is not None
    assert (call.caller_packets, call.codec) == (expected.caller_packets, expected.codec)


def test_untagged_side_has_no_tag():
    answer = copy.deepcopy(SAMPLE)
    answer["tags"] = {"<untagged 3>": {**answer["tags"]["uastag"], "tag": ""}, "f": answer["tags"]["fe6f1a6b3"]}
    call = parsed(answer).call
    assert call is not None
    assert (call.from_tag, call.to_tag) == ("fe6f1a6b3", "")


@pytest.mark.parametrize(
    ("path", "value"), [("tags", ...), ("tags", []), ("tags", {str(number): {} for number in range(65)})]
)
def test_response_without_valid_tags_is_rejected(path, value):
    with pytest.raises(FieldError) as caught:
        parsed(changed(path, value))
    assert caught.value.where == "tags"


MEAN = f"SSRC/{SSRC_A}/average MOS"


@pytest.mark.parametrize(
    ("path", "value", "note"),
    [
        ("tags/fe6f1a6b3/label", [1], "tags[0].label left out: expected text"),
        ("tags/fe6f1a6b3/medias", {}, "tags[0].medias left out: expected a list"),
        ("tags/fe6f1a6b3/medias/0/streams/0/stats/packets", -7, "tags[0].medias[0].streams[0].stats.packets left out"),
        ("SSRC", 7, "SSRC left out: expected an object"),
        (f"{MEAN}/MOS", 51, "SSRC[0].average MOS.MOS left out: expected 10 to 50"),
        (f"{MEAN}/MOS", "good", "SSRC[0].average MOS.MOS left out: expected 10 to 50"),
        (f"{MEAN}/MOS", 9, "SSRC[0].average MOS.MOS left out: expected 10 to 50"),
        (f"SSRC/{SSRC_A}/lowest MOS/jitter", "x", "SSRC[0].lowest MOS.jitter left out: expected 0 to"),
        ("created", "now", "created left out: expected 0 to"),
    ],
)
def test_unreadable_parts_of_a_response_are_skipped(path, value, note):
    """The rest is read: the callee's figures stand whatever the caller's are."""
    part = parsed(changed(path, value))
    assert [each[: len(note)] for each in part.notes] == [note]
    if not path.startswith(("tags/fe6f1a6b3/label", "SSRC/", "created")):
        return
    heard = {quality.observer: quality.average for quality in part.qualities}
    assert heard[Observer.CALLEE] == parsed(SAMPLE).qualities[1].average


@pytest.mark.parametrize(
    ("name", "value"), [("packet loss", 101), ("jitter", 2**32 - 1), ("round-trip time", "x"), ("samples", -1)]
)
def test_mean_mos_is_kept_when_another_figure_is_invalid(name, value):
    caller = parsed(changed(f"{MEAN}/{name}", value)).qualities[0]
    figures = {"packet loss": caller.average.loss_ppm, "jitter": caller.average.jitter_us}
    figures |= {"round-trip time": caller.average.rtt_us, "samples": caller.samples}
    assert (caller.observer, caller.average.mos_milli, figures[name]) == (Observer.CALLER, 4400, 0)


def test_packets_shorter_than_an_rtp_header_give_no_octet_count():
    """Packets were counted, speech there was none; the other side's octets stand."""
    call = parsed(changed("tags/uastag/medias/0/streams/0/stats", {"packets": 41, "bytes": 41, "errors": 0})).call
    assert (call.callee_packets, call.callee_octets) == (41, None)
    assert call.caller_octets == 51_428 - 12 * 299


RUNS = {name: json.loads((FIXTURES / f"sip-lab-run-{name}.json").read_text()) for name in ("debian-13", "rtpengine-26")}


@pytest.mark.parametrize(
    ("name", "reporting"),
    [("debian-13", "global"), ("rtpengine-26", "full"), ("rtpengine-26", "inline"), ("rtpengine-26", "global")],
)
def test_responses_of_newer_releases_match_their_cdrs(name, reporting):
    """mr12.5 lists SSRCs by stream, later releases by media; there ``ssrc-reporting`` says where the figures are."""
    run = RUNS[name]
    cdrs = {cdr["call_id"]: parse_cdr(cdr) for cdr in run["cdrs"]}
    measured = [call for call in run["calls"] if call["kind"] in {"answered", "impaired"}]
    assert len(measured) == 3
    for call in measured:
        answer = copy.deepcopy(call["rtpengine"])
        if reporting == "inline":
            del answer["SSRC"]
        elif reporting == "global":
            for media in (media for tag in answer["tags"].values() for media in tag["medias"]):
                listed = media.get("ingress SSRCs", [])
                listed[:] = [{"SSRC": entry["SSRC"]} for entry in listed]
        part = parsed(answer)
        said = {quality.observer: quality for quality in cdrs[call["call_id"]].qualities}
        assert [quality.observer for quality in part.qualities] == [Observer.CALLER, Observer.CALLEE, Observer.BOTH]
        for quality in part.qualities[:2]:
            expected = said[quality.observer]
            assert (quality.samples, quality.average) == (expected.samples, expected.average)
            assert (quality.lowest, quality.highest) == (expected.lowest, expected.highest)
        assert (part.call.caller_packets, part.notes) == (cdrs[call["call_id"]].caller_packets, ())


def test_video_stream_does_not_affect_voice_quality():
    """Its reports are of pictures; each media has its own SSRC, in whatever release."""
    for run in RUNS.values():
        answer = copy.deepcopy(run["calls"][0]["rtpengine"])
        expected = parsed(answer)
        for number, tag in enumerate(answer["tags"].values()):
            text = json.dumps(tag["medias"][0])
            for ssrc in list(answer["SSRC"]):
                text = text.replace(ssrc, str(7 + number))
                answer["SSRC"][str(7 + number)] = {
                    **copy.deepcopy(answer["SSRC"][ssrc]),
                    "average MOS": {"MOS": 15, "round-trip time": 9, "jitter": 1, "packet loss": 40, "samples": 99},
                }
            tag["medias"].append({**json.loads(text), "index": 2, "type": "video", "codec": "VP8/90000"})
        assert (parsed(answer).qualities, parsed(answer).call.codec) == (expected.qualities, "PCMA")


def test_response_without_a_call_id_is_rejected():
    with pytest.raises(FieldError) as caught:
        make_rtpengine({}).parse(json.dumps(SAMPLE).encode())
    assert caught.value.where == "call-id"


def test_error_response_is_rejected_with_its_reason():
    with pytest.raises(FieldError, match="Unknown call-id"):
        make_rtpengine({}).read(document({"result": "error", "error-reason": "Unknown call-id"}))


@pytest.mark.parametrize(
    ("options", "where"), [({"generation": 12}, "generation"), ({"generation": True}, "generation"), ({"x": 1}, "x")]
)
def test_invalid_options_are_rejected(options, where):
    with pytest.raises(ConfigError) as caught:
        make_rtpengine(options)
    assert caught.value.where == f"sources.rtpengine.{where}"


VALUES = st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=4) | st.just([]) | st.just({})


@st.composite
def damaged(draw: st.DrawFn) -> dict[str, Any]:
    """Return a real answer with some members, anywhere in it, replaced."""
    answer = copy.deepcopy(draw(st.sampled_from([SAMPLE, NO_RTCP, NEWER])))
    for _ in range(draw(st.integers(1, 3))):
        inner: Any = answer
        while True:
            keys = sorted(inner) if isinstance(inner, dict) else list(range(len(inner)))
            if not keys:
                break
            key = draw(st.sampled_from(keys))
            if isinstance(inner[key], dict | list) and draw(st.integers(0, 4)):
                inner = inner[key]
                continue
            inner[key] = draw(VALUES)
            break
    return answer


@given(damaged(), st.sampled_from([10, 13]))
def test_damaged_answer_never_crashes(answer, generation):
    """A real answer with a few members spoilt is read or refused; what is read is within bounds."""
    try:
        part = parsed(answer, make_rtpengine({"generation": generation}))
    except EncodingError:
        return
    assert all(1000 <= quality.average.mos_milli <= 5000 for quality in part.qualities)


@given(st.binary(max_size=100))
def test_arbitrary_bytes_are_refused(body):
    with pytest.raises(EncodingError):
        make_rtpengine({}).parse(body)
