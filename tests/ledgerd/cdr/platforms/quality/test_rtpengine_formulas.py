"""Detecting which rtpengine formula produced a call's figures."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.cdr import AudioBand, MosKind, Observer, QualityMethod
from ledger.models import rtpengine10_mos, rtpengine13_mos
from ledgerd.cdr.platforms.parsed_calls import SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.quality.rtpengine_formulas import likely_formulas
from ledgerd.records.builder import CarrierProfile, build_record
from tests.ledgerd.records.builder_kit import KEY, SALTS, recorded

OLD, NEW = QualityMethod.RTPENGINE_10, QualityMethod.RTPENGINE_13
RATES = {OLD: rtpengine10_mos.mos_milli, NEW: rtpengine13_mos.mos_milli}
CLEAN = (42_000, 2_000, 0)


def reading(rate, rtt_us: int, jitter_us: int, loss_ppm: int) -> SourceQualityReading:
    return SourceQualityReading(rate(rtt_us, jitter_us, loss_ppm), rtt_us, jitter_us, loss_ppm, 5_000)


def heard(rate, worst: tuple[int, int, int], best=CLEAN, named=OLD, observer=Observer.CALLER) -> SourceQuality:
    """Return what one side heard: its worst and best report by a formula, and a mean between them."""
    lowest, highest = reading(rate, *worst), reading(rate, *best)
    mean_milli = (lowest.mos_milli + highest.mos_milli) // 200 * 100
    average = SourceQualityReading(mean_milli, *((a + b) // 2 for a, b in zip(worst, best, strict=True)), None)
    return SourceQuality(observer, 6, average, lowest, highest, named)


def quality_of(*qualities: SourceQuality, codec: str = "PCMA"):
    """Return the quality of the record of a call, which holds under the rules, and the warnings."""
    record, _, warnings = build_record(
        replace(recorded("answered"), codec=codec, qualities=qualities), CarrierProfile(KEY), SALTS
    )
    return record.quality, warnings


@pytest.mark.parametrize("loss_percent", [1, 2, 5, 10])
@pytest.mark.parametrize("named", [OLD, NEW])
@pytest.mark.parametrize("true", [OLD, NEW])
def test_call_with_loss_identifies_the_formula(true, named, loss_percent):
    """Whatever the source's option says: an operator who upgrades rtpengine loses no quality."""
    found = heard(RATES[true], (61_000, 9_000, 10_000 * loss_percent), named=named)
    quality, warnings = quality_of(found)
    assert (quality.method, quality.mean.mos_milli, warnings) == (true, found.average.mos_milli, [])
    assert (quality.worst.mos_milli, quality.best.mos_milli) == (found.lowest.mos_milli, found.highest.mos_milli)


@pytest.mark.parametrize("named", [OLD, NEW])
def test_configured_formula_is_used_when_both_fit(named):
    assert quality_of(heard(RATES[OLD], CLEAN, named=named))[0].method is named


def test_lossy_direction_identifies_the_formula():
    """The caller lost nothing, which fits both; the callee did: one relay has one formula."""
    callee = heard(RATES[NEW], (61_000, 9_000, 50_000), observer=Observer.CALLEE)
    quality, _ = quality_of(heard(RATES[NEW], CLEAN), callee)
    assert (quality.method, quality.observer) == (NEW, Observer.CALLEE)


def test_means_identify_the_formula_only_at_high_loss():
    """5 % of loss is 4.0 by the one and 3.3 by the other; 1 % leaves it open."""
    for percent, expected in ((5, NEW), (1, OLD)):
        found = heard(RATES[NEW], (42_000, 2_000, 10_000 * percent))
        mean = replace(found.lowest, at_ms=None)
        assert quality_of(replace(found, average=mean, lowest=None, highest=None))[0].method is expected


def test_opus_band_follows_the_formula_that_matches_its_mos():
    """Where rtpengine is told mos = G.107.2; else it rates Opus like any other codec."""
    for fullband, band in ((True, AudioBand.FULLBAND), (False, AudioBand.NARROWBAND)):
        found = heard(
            lambda *inputs, kind=fullband: rtpengine13_mos.mos_milli(*inputs, fullband=kind), (61_000, 9_000, 50_000)
        )
        quality, warnings = quality_of(found, codec="opus")
        assert (quality.method, quality.band, warnings) == (NEW, band, [])


def test_best_reading_with_a_mos_inflated_by_heavy_loss_is_not_recorded():
    """The formula of rtpengine 13 turns around at 15 %: 4.5 for half of the packets lost is no rating."""
    found = heard(RATES[NEW], (61_000, 9_000, 80_000), best=(42_000, 2_000, 500_000))
    assert found.highest.mos_milli == 4_500
    quality, warnings = quality_of(found)
    assert (quality.mean.loss_ppm, quality.best, quality.mean.mos_milli, warnings) == (290_000, None, 1_500, [])
    # Of a whole call it was a short moment.
    quality, warnings = quality_of(replace(found, average=replace(found.average, loss_ppm=100_000)))
    assert (quality.method, quality.best, quality.mean.mos_milli, warnings) == (NEW, None, 2_600, [])


FIGURES = st.tuples(
    st.integers(0, 600_000),
    st.integers(0, 60).map(lambda ms: 1000 * ms),
    st.integers(0, 15).map(lambda percent: 10_000 * percent),
)


@given(FIGURES, FIGURES, st.sampled_from([OLD, NEW]), st.sampled_from([OLD, NEW]))
def test_every_call_of_either_generation_keeps_its_quality(one, other, true, named):
    rate = RATES[true]
    worst, best = sorted((one, other), key=lambda inputs: rate(*inputs))
    found = heard(rate, worst, best, named)
    quality, warnings = quality_of(found)
    assert (quality.mean.mos_milli, warnings) == (found.average.mos_milli, [])
    likeliest = likely_formulas((found,), named, fullband=False)[0]
    assert likeliest.rate(*worst) == found.lowest.mos_milli


@pytest.mark.parametrize("true", [OLD, NEW])
def test_mos_that_ignores_round_trip_is_recorded_as_listening_quality(true):
    """``mos=LQ``: the call keeps it, as what it is, and its round trip."""

    def as_heard(rtt_us: int, jitter_us: int, loss_ppm: int) -> int:
        return RATES[true](0, jitter_us, loss_ppm)

    found = heard(as_heard, (900_000, 9_000, 20_000), best=(850_000, 2_000, 0))
    quality, warnings = quality_of(found)
    assert (quality.method, quality.kind) == (QualityMethod.MEASURED, MosKind.LQ)
    assert (quality.mean.mos_milli, quality.mean.rtt_us, warnings) == (found.average.mos_milli, 875_000, [])


def test_mos_that_matches_no_formula_is_dropped():
    def too_good(_rtt_us: int, _jitter_us: int, _loss_ppm: int) -> int:
        return 4_400

    assert quality_of(heard(too_good, (900_000, 9_000, 200_000)))[0] is None
