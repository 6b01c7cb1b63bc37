"""Reported quality and levels are kept if the chain's rules accept them, and are computed where possible."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.cdr import AudioBand, CallRecord, Leg, Levels, MosKind, Observer, Quality, QualityMethod, Reading, Service
from ledger.codec import decode, encode
from ledger.genesis import VERSION_NEWEST
from ledger.models import emodel, freeswitch_mos, rtpengine13_mos
from ledger.models.quality_rating import Network, rate_call_quality
from ledger.models.rounding import divide_half_up
from ledger.models.tables import CODECS
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceQuality, SourceQualityReading
from ledgerd.records.builder import CarrierProfile, build_record
from tests.ledgerd.records.builder_kit import KEY, SALTS, energy_profile, recorded

RULES = RuleSet(default_rule_set_pin("lifecycle", VERSION_NEWEST), carbon_basis="lifecycle", version=VERSION_NEWEST)
CALL = replace(
    recorded("answered"),
    codec="PCMA",
    caller_packets=300,
    caller_octets=48_000,
    callee_packets=290,
    callee_octets=46_400,
    qualities=(),
)
MEAN = SourceQualityReading(4_200, None, None, None, None)
NONE_GIVEN = replace(MEAN, mos_milli=0)
LEVELS = Levels(-22, -60, 55, 64, 4, 400, 3_000, 40, 120, 75)


def heard(method: QualityMethod, **changes: Any) -> SourceQuality:
    """Return what the caller heard, a mean alone unless ``changes`` say more."""
    usual = {"observer": Observer.CALLER, "samples": 1, "average": MEAN, "lowest": None, "highest": None}
    return SourceQuality(**{**usual, "method": method, **changes})


def built(*qualities: SourceQuality, leg: Leg = Leg.ORIGINATING, **changes: Any) -> tuple[CallRecord, list[str]]:
    """Return record and warnings of a call with these qualities; the record holds under the rules."""
    record, _, warnings = build_record(
        replace(CALL, qualities=qualities, **changes), CarrierProfile(KEY, leg=leg), SALTS
    )
    assert RULES.check_record(decode(encode(record), CallRecord)) is None
    return record, warnings


@pytest.mark.parametrize(
    "found",
    [
        heard(QualityMethod.FREESWITCH, kind=MosKind.LQ, r_milli=86_000, average=replace(MEAN, mos_milli=4_238)),
        heard(QualityMethod.FREESWITCH, samples=None),
        heard(QualityMethod.RFC3611, r_milli=88_000, one_way_us=80_000, packets_discarded=3, packets_expected=300),
        heard(QualityMethod.RFC3611, band=AudioBand.WIDEBAND, average=replace(MEAN, mos_milli=4_800)),
        heard(QualityMethod.MEASURED, observer=Observer.UNKNOWN),
        heard(QualityMethod.MEASURED, lowest=replace(MEAN, mos_milli=3_000), highest=replace(MEAN, mos_milli=4_500)),
        heard(QualityMethod.RTPENGINE_13),
    ],
    ids=lambda found: found.method.name.lower(),
)
def test_figures_are_taken_over_and_unknown_ones_are_zero(found):
    record, warnings = built(found)
    assert warnings == []
    quality = record.quality
    for name in (
        "method",
        "band",
        "kind",
        "observer",
        "r_milli",
        "one_way_us",
        "packets_expected",
        "packets_discarded",
    ):
        assert getattr(quality, name) == getattr(found, name)
    assert quality.samples == (found.samples or 0)
    assert quality.mean == Reading(found.average.mos_milli, 0, 0, 0, 0)
    assert (quality.worst and quality.worst.mos_milli) == (found.lowest and found.lowest.mos_milli)
    assert (quality.best and quality.best.mos_milli) == (found.highest and found.highest.mos_milli)


def test_rtpengine_13_extreme_is_kept_only_if_it_can_be_recomputed():
    """One that can be recomputed is kept, one that cannot is left out."""
    lowest = SourceQualityReading(rtpengine13_mos.mos_milli(90_000, 5_000, 20_000), 90_000, 5_000, 20_000, 2_000)
    highest = SourceQualityReading(4_300, None, 1_000, 0, 3_000)
    average = replace(MEAN, mos_milli=4_200)
    record, warnings = built(heard(QualityMethod.RTPENGINE_13, average=average, lowest=lowest, highest=highest))
    assert warnings == []
    assert record.quality.worst == Reading(lowest.mos_milli, 90_000, 5_000, 20_000, 2_000)
    assert record.quality.best is None


@given(st.integers(1, 100))
def test_an_r_of_freeswitch_one_below_the_model_is_as_good(r):
    """It divides in floating point: where the quotient is a whole percent, R may be one lower, and MOS with it."""
    average = replace(MEAN, mos_milli=10 * divide_half_up(freeswitch_mos.mos_milli_of(r - 1), 10))
    record, warnings = built(heard(QualityMethod.FREESWITCH, r_milli=1000 * (r - 1), average=average))
    assert (record.quality.r_milli, warnings) == (1000 * (r - 1), [])


@pytest.mark.parametrize("method", [QualityMethod.RTPENGINE_10, QualityMethod.RTPENGINE_13])
def test_good_mos_of_rtpengine_with_heavy_packet_loss_is_replaced(method):
    """Only the formula of rtpengine 13 gives such a MOS."""
    record, warnings = built(heard(method, average=SourceQualityReading(4_300, 40_000, 2_000, 600_000, None)))
    assert (record.quality.method, record.quality.mean.mos_milli, warnings) == (QualityMethod.RTPENGINE_13, 1_000, [])


@pytest.mark.parametrize("method", [QualityMethod.FREESWITCH, QualityMethod.MEASURED])
def test_good_mos_with_heavy_packet_loss_is_left_out(method):
    """The call is recorded all the same."""
    average = SourceQualityReading(4_300, 40_000, 2_000, 600_000, None)
    record, (warning,) = built(heard(method, average=average))
    assert record.quality is None
    assert warning.startswith("quality left out: The mean MOS is 4.3, but 60 % loss, ")


def test_best_mos_and_r_too_high_for_the_loss_are_dropped_individually():
    highest = SourceQualityReading(4_500, 40_000, 2_000, 600_000, None)
    average = SourceQualityReading(2_400, 40_000, 2_000, 500_000, None)
    record, warnings = built(heard(QualityMethod.MEASURED, average=average, highest=highest, r_milli=93_000))
    assert (record.quality.mean.mos_milli, record.quality.best, record.quality.r_milli) == (2_400, None, None)
    assert [text.split(":")[0] for text in warnings] == ["best left out", "r_milli left out"]


def test_figure_omitted_from_several_readings_is_reported_once():
    beyond = replace(NONE_GIVEN, loss_ppm=2**32 - 1)
    unrated = heard(QualityMethod.G107, average=NONE_GIVEN, lowest=beyond, highest=beyond)
    rated = heard(QualityMethod.MEASURED, observer=Observer.CALLEE, average=replace(beyond, mos_milli=4_200))
    record, warnings = built(unrated, rated)
    assert record.quality is not None
    assert [text.split(":")[0] for text in warnings] == ["loss left out"]


def test_energy_of_more_than_a_server_is_left_out():
    profile = energy_profile(server_mw=2_300_001)
    record, _, (warning,) = build_record(CALL, CarrierProfile(KEY, energy=profile), SALTS)
    assert record.energy is None
    assert warning.startswith("energy left out: 2300001 mW is more than a whole server uses")


def test_freeswitch_mos_just_below_1_is_raised_to_1():
    """Its cubic dips to 0.98; what else is below 1 is no MOS."""
    record, warnings = built(heard(QualityMethod.FREESWITCH, r_milli=3_000, average=replace(MEAN, mos_milli=990)))
    assert (record.quality.mean.mos_milli, warnings) == (1_000, [])
    record, warnings = built(heard(QualityMethod.FREESWITCH, average=replace(MEAN, mos_milli=979)))
    assert (record.quality, warnings) == (None, ["quality left out: mean.mos_milli: Expected int >= 1000"])


@pytest.mark.parametrize(
    ("found", "warning"),
    [
        (
            heard(QualityMethod.FREESWITCH, r_milli=50_000),
            "The mean MOS is 4.2, but the reported R of 50.0 gives MOS 2.575 (+- 0.01)",
        ),
        (heard(QualityMethod.FREESWITCH, r_milli=85_500), "R is 85.5, but FreeSWITCH reports only whole numbers"),
        (
            heard(QualityMethod.MEASURED, average=replace(MEAN, mos_milli=4_900)),
            "The mean MOS is 4.9, but the maximum for the narrowband scale is 4.5",
        ),
        (heard(QualityMethod.RFC3611, packets_lost=2**70), "a value exceeds 64 bits"),
        (
            heard(QualityMethod.G107, packets_expected=290, one_way_us=0, r_milli=93_206),
            "The MOS is 4.2, but G.107 gives 4.409 for this codec",
        ),
        (heard(QualityMethod.G107_2, band=AudioBand.FULLBAND), "G.107.2 cannot rate this call because codec"),
    ],
)
def test_contradictory_quality_is_dropped_with_a_reason(found, warning):
    # The other direction is no worse.
    other = heard(QualityMethod.MEASURED, observer=Observer.CALLEE, average=found.average)
    record, warnings = built(found, other)
    assert record.quality is None
    assert [text[: len(warning) + 18] for text in warnings] == [f"quality left out: {warning}"], warnings


HIGH = SourceQualityReading(4_200, 1_000, 1_000, 0, 1_000)


@pytest.mark.parametrize(
    ("changes", "field", "left", "warning"),
    [
        (
            {"r_milli": 120_000},
            "r_milli",
            None,
            "r_milli left out: R is 120.0, but the maximum for the narrowband scale is 100",
        ),
        ({"r_milli": 173_000}, "r_milli", None, "r_milli left out: r_milli: Expected int <= 148000"),
        ({"one_way_us": 2**32}, "one_way_us", None, "one_way_us left out: one_way_us: Expected int <= 4294967295"),
        ({"packets_lost": -1}, "packets_lost", 0, "packets_lost left out: packets_lost: Expected int >= 0"),
        (
            {"packets_lost": 5},
            "packets_lost",
            0,
            "packets_lost left out: 5 packets were lost, but only 0 were expected",
        ),
        ({"samples": 999}, "samples", 0, "samples left out: There are 999 reports, but at most 7 are possible"),
        ({"samples": 2**32}, "samples", 0, "samples left out: samples: Expected int <= 4294967295"),
        # A telephone number in its place is nobody's business.
        ({"samples": 2_079_460_101}, "samples", 0, "samples left out: There are 0000000000 reports, but at most 7"),
        ({"lowest": replace(HIGH, mos_milli=900)}, "worst", None, "worst left out: worst.mos_milli: Expected int >="),
    ],
)
def test_invalid_secondary_figure_is_dropped_and_the_mos_is_kept(changes, field, left, warning):
    record, warnings = built(heard(QualityMethod.RFC3611, **changes))
    assert (record.quality.mean.mos_milli, getattr(record.quality, field)) == (4_200, left)
    assert [text[: len(warning)] for text in warnings] == [warning]


@pytest.mark.parametrize(
    ("figure", "value", "warning"),
    [
        ("jitter_us", 554_700_000, "jitter left out: expected at most 7514 ms"),
        ("jitter_us", 4_294_967_295_000, "jitter left out: expected at most 7514 ms"),
        ("rtt_us", 4_294_967_295, "round trip left out: expected at most 7514 ms"),
        ("loss_ppm", 2_550_000, "loss left out: expected at most 100 %"),
    ],
)
@pytest.mark.parametrize("method", [QualityMethod.RTPENGINE_10, QualityMethod.RFC3611])
def test_impossible_jitter_round_trip_or_loss_is_left_out(figure, value, warning, method):
    """Timestamps that jump make such jitter. The mean stands without it; an extreme of rtpengine is made of it."""
    spoilt = replace(HIGH, mos_milli=4_300, **{figure: value})
    found = heard(method, average=replace(spoilt, at_ms=None), lowest=HIGH, highest=spoilt)
    record, warnings = built(found)
    assert (record.quality.observer, record.quality.mean.mos_milli) == (Observer.CALLER, 4_300)
    assert getattr(record.quality.mean, figure) == 0
    assert record.quality.worst is not None
    assert (record.quality.best is None) == (method is QualityMethod.RTPENGINE_10)
    assert warnings == [warning]


def test_g107_is_computed_where_only_the_mos_is_missing():
    """From the receiver's counters and the one-way delay, exactly as every node recomputes it."""
    average = replace(NONE_GIVEN, rtt_us=160_000, jitter_us=2_000)
    counts = {"packets_expected": 300, "packets_lost": 10, "loss_events": 4, "packets_discarded": 2}
    found = heard(QualityMethod.MEASURED, average=average, one_way_us=120_000, **counts)
    record, warnings = built(found)
    codec = CODECS[record.codec]
    r_milli, mos_milli = emodel.rate(
        codec.ie_milli, codec.bpl_milli, lost=10, expected=300, loss_events=4, one_way_us=120_000
    )
    assert warnings == []
    assert record.quality == Quality(
        method=QualityMethod.G107,
        band=AudioBand.NARROWBAND,
        kind=MosKind.CQ,
        observer=Observer.CALLER,
        samples=1,
        r_milli=r_milli,
        one_way_us=120_000,
        mean=Reading(mos_milli, 160_000, 2_000, 33_333, 0),
        worst=None,
        best=None,
        **counts,
    )


COMPLETE = {"average": NONE_GIVEN, "one_way_us": 120_000, "packets_expected": 290}


@pytest.mark.parametrize(
    ("figures", "codec", "warning"),
    [
        ({**COMPLETE, "one_way_us": None}, "PCMA", "requires either the expected packet count and one-way delay"),
        ({**COMPLETE, "packets_expected": 0}, "PCMA", "requires either the expected packet count"),
        (COMPLETE, "T.38", "codec T.38 has no confirmed parameters for computing one"),
        (COMPLETE, "", "codec unknown has no confirmed parameters for computing one"),
        ({**COMPLETE, "one_way_us": 2_000_001}, "PCMA", "G.107 cannot rate this loss and delay"),
        ({**COMPLETE, "packets_lost": 3}, "PCMA", "G.107 cannot rate this loss and delay"),
        (
            {**COMPLETE, "packets_expected": 249},
            "PCMA",
            "249 packets in 6207 ms of talk time are too few to compute one",
        ),
    ],
)
def test_unratable_reading_gives_the_reason_and_defers_to_another_observer(figures, codec, warning):
    found = heard(QualityMethod.MEASURED, **figures)
    record, warnings = built(found, codec=codec)
    assert record.quality is None
    assert len(warnings) == 1
    assert warnings[0].startswith("quality left out: no MOS was reported, and ")
    assert warning in warnings[0]
    other = heard(QualityMethod.MEASURED, observer=Observer.CALLEE)
    record, warnings = built(found, other, codec=codec)
    assert (record.quality.observer, record.quality.mean.mos_milli, warnings) == (Observer.CALLEE, 4_200, [])


NETWORK = SourceQualityReading(0, 120_000, 12_000, 8_000, None)
"""Round trip, jitter and loss, as a platform reports them that computes no MOS."""
LONG = {"end_ms": CALL.answer_ms + 60_000, "caller_packets": 3_000, "callee_packets": 3_000}
LONG |= {"caller_octets": 480_000, "callee_octets": 480_000}

SHORT = {"caller_packets": 200, "callee_packets": 200, "caller_octets": 32_000, "callee_octets": 32_000}


@pytest.mark.parametrize(
    ("observer", "changes", "method", "lost"),
    [
        (Observer.CALLER, {}, QualityMethod.G107, 24),
        (Observer.BOTH, {}, QualityMethod.G107, 24),
        # It heard what this carrier sent, which the record has no losses of.
        (Observer.CALLEE, {}, QualityMethod.MEASURED, 0),
        (Observer.BOTH, dict.fromkeys(("callee_packets", "callee_octets")), QualityMethod.MEASURED, 0),
    ],
)
def test_round_trip_jitter_and_loss_are_rated_by_g107(observer, changes, method, lost):
    """As ``ledgerctl mos`` rates them: half the round trip, a buffer of twice the jitter, losses at random."""
    found = heard(QualityMethod.MEASURED, observer=observer, average=NETWORK)
    record, warnings = built(found, **LONG | changes)
    expected = rate_call_quality(CODECS[record.codec], QualityMethod.G107, Network(120_000, 12_000, 8_000))
    quality = record.quality
    assert warnings == []
    assert (quality.method, quality.packets_lost, quality.one_way_us) == (method, lost, expected.one_way_us)
    assert abs(quality.mean.mos_milli - expected.mos_milli) <= 5
    assert (quality.mean.rtt_us, quality.mean.jitter_us, quality.kind) == (120_000, 12_000, MosKind.CQ)


@pytest.mark.parametrize(
    ("changes", "mos_milli"),
    [
        # By hand, latency, jitter and loss of PingPlotter's formula: R 93.2 - 154 / 40 - 2.5 x 0.8.
        ({}, 4_269),
        # R 93.2 - 94 / 40 - 2.
        ({"one_way_us": 60_000}, 4_310),
    ],
)
def test_a_platform_may_be_rated_by_the_simplified_formula(changes, mos_milli):
    found = heard(QualityMethod.SIMPLIFIED, average=NETWORK, **changes)
    for codec in ("PCMA", "opus"):
        record, warnings = built(found, **LONG | {"codec": codec})
        assert warnings == []
        assert (record.quality.method, record.quality.mean.mos_milli) == (QualityMethod.SIMPLIFIED, mos_milli)
    older, _, _ = build_record(replace(CALL, qualities=(found,), **LONG), CarrierProfile(KEY), SALTS, version=2)
    assert (older.quality.method, older.quality.mean.mos_milli) == (QualityMethod.MEASURED, mos_milli)


@pytest.mark.parametrize("method", [QualityMethod.MEASURED, QualityMethod.SIMPLIFIED])
def test_no_mos_is_calculated_with_a_jitter_that_cannot_be(method):
    """It is unknown then, and not 0, with which the call would seem perfect."""
    record, warnings = built(heard(method, average=replace(NETWORK, jitter_us=554_700_000)), **LONG)
    assert record.quality is None
    assert warnings[0] == "jitter left out: expected at most 10000 ms"
    assert warnings[1].startswith("quality left out: no MOS was reported, and ")


@pytest.mark.parametrize(
    ("reported", "expected"), [(4_400, (Observer.CALLER, 4_346)), (3_000, (Observer.CALLEE, 3_000))]
)
def test_the_worse_of_a_reported_and_a_calculated_mos_is_recorded(reported, expected):
    other = heard(QualityMethod.MEASURED, observer=Observer.CALLEE, average=replace(MEAN, mos_milli=reported))
    record, _ = built(heard(QualityMethod.MEASURED, average=NETWORK), other, **LONG)
    assert (record.quality.observer, record.quality.mean.mos_milli) == expected


@pytest.mark.parametrize(
    ("average", "changes", "why"),
    [
        (replace(NETWORK, rtt_us=0), {}, "or round-trip time, jitter and loss"),
        (replace(NETWORK, loss_ppm=None), {}, "or round-trip time, jitter and loss"),
        (replace(NETWORK, loss_ppm=1_000_000), {}, "G.107 cannot rate this loss and delay"),
        (replace(NETWORK, rtt_us=5_000_000), {}, "G.107 cannot rate this loss and delay"),
        (NETWORK, {"codec": "T.38"}, "codec T.38 has no confirmed parameters"),
        (NETWORK, {**SHORT, "end_ms": CALL.answer_ms + 4_000}, "4000 ms of talk time is too short to compute one"),
    ],
)
def test_reading_that_g107_cannot_rate_gives_the_reason(average, changes, why):
    record, (warning,) = built(heard(QualityMethod.MEASURED, average=average), **LONG | changes)
    assert record.quality is None
    assert why in warning


def test_wideband_codec_is_rated_by_g107_1():
    """At 0.8 % loss, R = 129 - 13 - 82 * 0.8 / (0.8 + 7.1) = 107.7."""
    record, warnings = built(heard(QualityMethod.MEASURED, average=NETWORK), **LONG | {"codec": "G722"})
    quality = record.quality
    assert (quality.method, quality.band, warnings) == (QualityMethod.MEASURED, AudioBand.WIDEBAND, [])
    assert (quality.r_milli, quality.mean.mos_milli) == (pytest.approx(107_696, abs=5), pytest.approx(4_149, abs=2))


def test_mismatched_counters_fall_back_to_the_next_observer():
    """A MOS computed here may not fit this carrier's counters; the next observer's figures then count."""
    found = heard(QualityMethod.MEASURED, **{**COMPLETE, "packets_expected": 500})
    record, warnings = built(found)
    assert record.quality is None
    assert warnings == [
        (
            "quality left out: 500 packets were expected, but 290 received and 0 lost add up to 290: "
            "check for counters from the other direction, or from another call (quality.packets_expected is 500, "
            "expected 290, or less if there were duplicates and no loss)"
        )
    ]
    record, _ = built(found, heard(QualityMethod.MEASURED, observer=Observer.UNKNOWN))
    assert record.quality.observer is Observer.UNKNOWN


def test_levels_are_copied_to_the_record():
    record, warnings = built(levels=LEVELS)
    assert (record.levels, warnings) == (LEVELS, [])


@pytest.mark.parametrize(
    ("changes", "missing", "warning"),
    [
        (
            {"jitter_buffer_ms": 121},
            {"jitter_buffer_ms", "jitter_buffer_max_ms"},
            "jitter_buffer_ms left out: The jitter buffer's nominal delay of 121 ms exceeds its maximum of 120 ms: ",
        ),
        ({"gap_ms": 70_000}, {"gap_ms"}, "gap_ms left out: gap_ms: Expected int <= 65535"),
        ({"gap_ms": 65_535}, {"gap_ms"}, "gap_ms left out: The mean gap lasted 65535 ms, but the whole call"),
        ({"signal_dbm0": 2**70}, set(LEVELS.__struct_fields__), "levels left out: a value exceeds 64 bits"),
    ],
)
def test_levels_that_contradict_others_are_left_out(changes, missing, warning):
    """The rest of them stand: many a telephone has one odd figure in every report."""
    fields = {name: getattr(LEVELS, name) for name in LEVELS.__struct_fields__}
    record, warnings = built(levels=Levels(**{**fields, **changes}))
    left = Levels(**{**fields, **dict.fromkeys(missing)})
    assert record.levels == (None if left == Levels(**dict.fromkeys(fields)) else left)
    assert len(warnings) == 1
    assert warnings[0].startswith(warning)


def test_document_values_take_precedence_over_the_profile():
    record, _ = built(leg=Leg.ORIGINATING)
    assert (record.leg, record.service) == (Leg.ORIGINATING, Service.VOICE)
    call = replace(CALL, leg=Leg.TERMINATING, service=Service.VIDEO, notes=("a field was left out",), codec="QCELP")
    record, _, warnings = build_record(call, CarrierProfile(KEY), SALTS)
    assert (record.leg, record.service) == (Leg.TERMINATING, Service.VIDEO)
    assert (record.packets_sent, record.packets_received) == (290, 300)
    assert warnings == ["a field was left out", "codec QCELP is not in the registry: recorded as unknown"]


@pytest.mark.parametrize(
    ("step_ms", "answer_after_ms", "end_after_ms", "expected"),
    [
        (1_000, -999, 5_000, (0, 5_000)),
        (60_000, -59_999, -59_999, (0, 0)),
        (60_000, 20_000, 0, (20_000, 20_000)),
        (1_000, 500, 400, (500, 500)),
    ],
)
def test_coarse_clocks_do_not_put_times_out_of_order(step_ms, answer_after_ms, end_after_ms, expected):
    setup_ms = CALL.setup_ms
    call = replace(
        CALL,
        answer_ms=setup_ms + answer_after_ms,
        end_ms=setup_ms + end_after_ms,
        time_step_ms=step_ms,
        caller_packets=None,
        caller_octets=None,
        callee_packets=None,
        callee_octets=None,
    )
    record, _, warnings = build_record(call, CarrierProfile(KEY), SALTS)
    assert (record.answer_ms - setup_ms, record.end_ms - setup_ms) == expected
    assert warnings == [
        f"times rounded to {step_ms} ms were out of order: the later events were adjusted to match the earlier ones"
    ]
    assert RULES.check_record(record) is None


@pytest.mark.parametrize(("step_ms", "answer_after_ms"), [(1, -1), (1_000, -1_000), (60_000, -60_000)])
def test_times_further_out_of_order_are_left_to_the_rules(step_ms, answer_after_ms):
    call = replace(CALL, answer_ms=CALL.setup_ms + answer_after_ms, time_step_ms=step_ms)
    record, _, warnings = build_record(call, CarrierProfile(KEY), SALTS)
    assert warnings == []
    assert RULES.check_record(record).rule == "call-shape/answer-before-setup"


COUNTS = st.sampled_from([-1, 0, 1, 10, 290, 300, 2**32, 2**63, 2**70])
READINGS = st.builds(
    SourceQualityReading,
    mos_milli=st.integers(0, 5_000),
    rtt_us=st.none() | COUNTS,
    jitter_us=st.none() | COUNTS,
    loss_ppm=st.none() | COUNTS,
    at_ms=st.none() | COUNTS,
)
QUALITIES = st.builds(
    SourceQuality,
    observer=st.sampled_from(Observer),
    samples=st.none() | COUNTS,
    average=READINGS,
    lowest=st.none() | READINGS,
    highest=st.none() | READINGS,
    method=st.sampled_from(QualityMethod),
    band=st.sampled_from(AudioBand),
    kind=st.sampled_from(MosKind),
    r_milli=st.none() | COUNTS,
    one_way_us=st.none() | COUNTS,
    packets_expected=COUNTS,
    packets_lost=COUNTS,
    packets_discarded=COUNTS,
    loss_events=COUNTS,
)


@given(st.lists(QUALITIES, max_size=3), st.sampled_from(Leg), st.sampled_from(["PCMA", "opus", "G729A", ""]))
def test_whatever_a_platform_says_the_record_holds_under_the_rules(qualities, leg, codec):
    """The call is never lost for its quality, and what is left out is said."""
    record, warnings = built(*qualities, leg=leg, codec=codec)
    left_out = [text for text in warnings if text.startswith("quality left out: ")]
    assert len(left_out) == (1 if qualities and record.quality is None else 0)


def test_a_source_call_needs_no_quality():
    assert isinstance(CALL, SourceCall)
    assert built()[0].quality is None
