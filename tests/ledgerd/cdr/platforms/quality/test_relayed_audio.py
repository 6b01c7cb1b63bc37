"""The rule that corrects rtpengine's MOS gives the same rating for Kamailio, OpenSIPS and rtpengine's own answer."""

import json
from dataclasses import replace
from itertools import pairwise
from random import Random

import pytest

from ledger.cdr import Observer, Quality, QualityMethod
from ledgerd.cdr.joining import add_quality_reports
from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.cdr.platforms.opensips import read_event
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.quality.heard_audio import AudioFault, find_audio_fault
from ledgerd.cdr.platforms.quality.relayed_audio import SIDE_NOT_FOUND
from ledgerd.cdr.platforms.quality.rtpengine import read_rtpengine_response
from ledgerd.cdr.platforms.quality.side_quality import find_side_gains
from ledgerd.records.builder import CarrierProfile, build_record
from tests.ledgerd.cdr.platforms.quality.relay_states import (
    ANSWER_S,
    FINE,
    FORMULAS,
    GONE,
    NEW,
    NO_RTP,
    OLD,
    RTT_US,
    UNREPORTED,
    Side,
    flat_fields,
    kamailio_cdr,
    random_side,
    signalling,
)
from tests.ledgerd.records.builder_kit import KEY, SALTS
from tests.ledgerd.records.validity_kit import holds


def from_kamailio(sides: tuple[Side, Side], method: QualityMethod, talk_s: int, *, is_forked: bool) -> SourceCall:
    return parse_cdr(kamailio_cdr(sides, method, talk_s, is_forked=is_forked), method)


def from_opensips(sides: tuple[Side, Side], method: QualityMethod, talk_s: int, *, is_forked: bool) -> SourceCall:
    times = {"time": ANSWER_S, "created": ANSWER_S - 2, "ms_duration": 1000 * talk_s}
    event = signalling(talk_s) | times | flat_fields(sides, method, is_forked=is_forked)
    return read_event(method, json.dumps(event).encode())


def from_answer(sides: tuple[Side, Side], method: QualityMethod, talk_s: int, *, is_forked: bool) -> SourceCall:
    """The answer lists the callee first, and a video line before the audio."""
    tags = {}
    for tag, side in zip("ba", sides[::-1], strict=True):
        source: dict[str, object] = {"SSRC": ord(tag), "cumulative loss": side.lost}
        if side.loss_percent is not None:
            mos = FORMULAS[method](RTT_US, 1_000, 10_000 * side.loss_percent) // 100
            figures = {"MOS": mos, "packet loss": side.loss_percent, "jitter": 1, "round-trip time": RTT_US}
            source |= {f"{kind} MOS": figures | {"samples": 4} for kind in ("average", "lowest", "highest")}
        rtp = {
            "flags": ["RTP"],
            "advertised endpoint": {"address": "192.0.2.1"},
            "last packet": ANSWER_S + side.last_rtp_s,
            "stats": {"packets": side.packets, "bytes": 172 * side.packets},
        }
        rtcp = {"last packet": ANSWER_S + (side.last_rtcp_s or 0), "stats": {"packets": int(bool(side.last_rtcp_s))}}
        flags = ["recv"] if side.is_held else ["send", "recv"]
        audio = {"type": "audio", "flags": flags, "streams": [rtp, rtcp], "ingress SSRCs": [source]}
        tags[tag] = {"medias": [{"type": "video"}, audio]}
    if is_forked:
        tags["a"]["subscriptions"] = [{"tag": "b"}, {"tag": "ringing"}]
    times = {"created": ANSWER_S - 2, "last signal": ANSWER_S + max(side.offered_s for side in sides)}
    answer = read_rtpengine_response(method, json.dumps({"call-id": "c", "tags": tags} | times).encode())
    return add_quality_reports(parse_cdr(signalling(talk_s)), [answer])


def rate(
    caller: Side, callee: Side, method: QualityMethod, *, talk_s: int = 60, is_forked: bool = False
) -> Quality | None:
    """Return the quality in a call's record, which must be valid, and have the same mean from each source."""
    qualities = []
    for read in (from_kamailio, from_opensips, from_answer):
        built = build_record(read((caller, callee), method, talk_s, is_forked=is_forked), CarrierProfile(KEY), SALTS)
        assert built.warnings == []
        qualities.append(holds(built).quality)
    assert len({quality and (quality.method, quality.mean.mos_milli) for quality in qualities}) == 1
    return qualities[0]


@pytest.mark.parametrize("method", [OLD, NEW])
@pytest.mark.parametrize(
    ("listener", "sender", "loss_percent"),
    [
        (Side(lost=1_000), Side(packets=2_000), 33),
        (Side(loss_percent=3, lost=450), Side(packets=2_550), 15),
        (FINE, GONE, 66),
        (UNREPORTED, NO_RTP, 100),
        (UNREPORTED, replace(NO_RTP, last_rtcp_s=None), 100),
    ],
    ids=["outage", "loss before a new source", "audio stops", "one-way audio", "one-way audio without RTCP"],
)
def test_missed_audio_makes_a_bad_call(listener: Side, sender: Side, loss_percent: int, method: QualityMethod) -> None:
    for sides, observer in (((listener, sender), Observer.CALLER), ((sender, listener), Observer.CALLEE)):
        quality = rate(*sides, method)
        assert (quality.method, quality.observer) == (method, observer)
        assert quality.mean.loss_ppm // 10_000 == loss_percent
        assert quality.mean.mos_milli <= (1_000 if loss_percent > 40 else 2_900)


@pytest.mark.parametrize("offered_s", [1, 6])
def test_outage_counts_if_it_does_not_fit_before_the_last_offer(offered_s: int) -> None:
    assert rate(Side(lost=1_000, offered_s=offered_s), Side(packets=2_000), OLD).mean.loss_ppm == 330_000


@pytest.mark.parametrize(("offered_s", "loss_percent", "mos_milli"), [(30, 22, None), (0, 22, 1_900), (30, 45, 1_000)])
def test_one_report_after_a_hold_is_no_heavy_loss(offered_s: int, loss_percent: int, mos_milli: int | None) -> None:
    """The rules do not accept the relay's own MOS for such a mean loss, so the call is left unrated."""
    cdr = kamailio_cdr((Side(offered_s=offered_s), FINE), NEW, 60, is_forked=False)
    cdr |= {"loss_avg_a": str(loss_percent), "loss_max_a": "90", "mos_max_a": "4.5"}
    quality = build_record(parse_cdr(cdr, NEW), CarrierProfile(KEY), SALTS).record.quality
    assert (quality and quality.mean.mos_milli) == mos_milli


@pytest.mark.parametrize("method", [OLD, NEW])
@pytest.mark.parametrize("read", [from_kamailio, from_opensips, from_answer])
@pytest.mark.parametrize(
    ("unfound", "orders"),
    [(NO_RTP, (1,)), (Side(loss_percent=None), (1, -1))],
    ids=["callee without packets", "RTCP without figures"],
)
def test_fork_with_a_side_that_was_not_found_has_no_good_mos(unfound: Side, orders, read, method) -> None:
    """The other side's MOS is recorded only if it is bad, because the call may be worse than that side."""
    for order in orders:
        good, bad = (
            build_record(read((found, unfound)[::order], method, 60, is_forked=True), CarrierProfile(KEY), SALTS)
            for found in (FINE, Side(loss_percent=12))
        )
        assert (good.record.quality, good.warnings) == (None, [f"quality left out: {SIDE_NOT_FOUND}"])
        assert holds(bad).quality.mean.mos_milli < 3_600


@pytest.mark.parametrize("suffix", ["_a", "_b"])
def test_side_that_the_relay_does_not_list_leaves_no_good_mos(suffix: str) -> None:
    cdr = kamailio_cdr((FINE, FINE), OLD, 60, is_forked=False)
    without_side = {name: value for name, value in cdr.items() if not name.endswith(suffix)}
    assert build_record(parse_cdr(without_side), CarrierProfile(KEY), SALTS).record.quality is None


@pytest.mark.parametrize("method", [OLD, NEW])
@pytest.mark.parametrize("read", [from_kamailio, from_opensips, from_answer])
def test_fork_does_not_hide_a_caller_that_sends_nothing(read, method: QualityMethod) -> None:
    def quality(callee: Side, *, is_forked: bool):
        call = read((NO_RTP, callee), method, 60, is_forked=is_forked)
        return holds(build_record(call, CarrierProfile(KEY), SALTS)).quality

    for callee in (FINE, UNREPORTED):
        assert quality(callee, is_forked=True) == quality(callee, is_forked=False)
        assert quality(callee, is_forked=True).mean.mos_milli == 1_000
    assert quality(NO_RTP, is_forked=True) is None


def test_ringback_does_not_hide_a_callee_that_sends_nothing() -> None:
    only_ringback = Side(packets=300, last_rtp_s=0, last_rtcp_s=None)
    assert find_audio_fault(rate(FINE, only_ringback, OLD, is_forked=True)) is AudioFault.ONE_WAY


def test_dead_directions_are_named_by_their_worst_reading() -> None:
    assert find_audio_fault(rate(UNREPORTED, NO_RTP, OLD)) is AudioFault.ONE_WAY
    assert find_audio_fault(rate(NO_RTP, NO_RTP, OLD)) is AudioFault.DEAD_AIR
    stopped = rate(FINE, GONE, OLD)
    assert (find_audio_fault(stopped), stopped.worst.at_ms) == (AudioFault.DEAD_AIR, 22_000)


def test_dead_end_of_a_long_call_counts_by_its_length() -> None:
    listener = Side(packets=180_000, last_rtp_s=3_600, last_rtcp_s=3_598)
    sender = Side(packets=179_100, last_rtp_s=3_582, last_rtcp_s=3_580)
    quality = rate(listener, sender, OLD, talk_s=3_600)
    assert (quality.mean.mos_milli, quality.mean.loss_ppm, quality.worst.loss_ppm) == (4_300, 5_000, 1_000_000)


@pytest.mark.parametrize("method", [OLD, NEW])
@pytest.mark.parametrize(
    ("listener", "sender", "options"),
    [
        pytest.param(FINE, replace(GONE, is_held=True), {}, id="held"),
        pytest.param(Side(is_held=True), GONE, {}, id="holding"),
        pytest.param(FINE, replace(NO_RTP, last_rtp_s=57), {}, id="held until just before the end"),
        pytest.param(FINE, FINE, {"is_forked": True}, id="fork"),
        pytest.param(FINE, replace(GONE, loss_percent=0, last_rtcp_s=57), {"is_forked": True}, id="mute in a fork"),
        pytest.param(FINE, replace(GONE, last_rtcp_s=57), {}, id="mute or voicemail"),
        pytest.param(FINE, replace(GONE, loss_percent=None, last_rtcp_s=None), {}, id="mute without RTCP"),
        pytest.param(Side(lost=1_000, offered_s=32), Side(packets=2_000), {}, id="numbers advance on hold"),
        pytest.param(GONE, GONE, {}, id="both stop"),
        pytest.param(FINE, Side(packets=2_300, last_rtp_s=46, last_rtcp_s=44), {}, id="14 seconds"),
        pytest.param(Side(lost=9), Side(packets=60), {}, id="few packets"),
        pytest.param(Side(lost=2**24 - 3), FINE, {}, id="duplicates"),
        pytest.param(Side(lost=30_000), FINE, {}, id="sequence jump"),
    ],
)
def test_harmless_silence_keeps_the_relays_mos(listener: Side, sender: Side, options: dict, method) -> None:
    for sides in ((listener, sender), (sender, listener)):
        quality = rate(*sides, method, **options)
        assert (quality.mean.mos_milli, quality.mean.loss_ppm) == (4_300, 0)


def test_call_that_bypassed_the_relay_or_was_too_short_has_no_mos() -> None:
    nothing = replace(NO_RTP, last_rtcp_s=None)
    assert rate(nothing, replace(nothing, last_rtp_s=-30), OLD) is None
    assert rate(Side(200, None, last_rtp_s=4, last_rtcp_s=3), replace(nothing, last_rtp_s=-2), OLD, talk_s=4) is None


def test_mos_of_rtpengine_13_falls_with_loss() -> None:
    scores = [rate(Side(loss_percent=percent), FINE, NEW).mean.mos_milli for percent in range(101)]
    assert all(better >= worse for better, worse in pairwise(scores))
    assert [scores[percent] for percent in (10, 15, 20, 25, 30, 40)] == [2_600, 2_300, 2_000, 1_700, 1_500, 1_000]


def test_dead_direction_counts_against_its_senders_side() -> None:
    gains = find_side_gains(from_kamailio((FINE, GONE), OLD, 60, is_forked=False), None)
    assert gains == (3_300, 0)


def test_invalid_relay_field_is_left_out_with_a_note() -> None:
    call = parse_cdr(kamailio_cdr((FINE, GONE), OLD, 60, is_forked=False) | {"on_hold_b": "maybe"})
    assert call.notes == ("on_hold_b left out: expected 0 to 1",)
    assert build_record(call, CarrierProfile(KEY), SALTS).record.quality.mean.mos_milli == 4_300


@pytest.mark.parametrize("method", [OLD, NEW])
def test_any_state_of_the_relay_gives_a_valid_record_that_is_no_better_than_its_reports(method: QualityMethod) -> None:
    chance = Random(1)
    for _ in range(150):
        sides = (random_side(chance), random_side(chance))
        quality = rate(*sides, method)
        reported = [side.loss_percent for side in sides if side.loss_percent is not None]
        if reported:
            assert quality.method is method
            assert quality.mean.mos_milli <= FORMULAS[method](RTT_US, 1_000, 10_000 * min(max(reported), 15)), sides
