"""Each audio band has its MOS scales, each method a ceiling, and each MOS a quality class."""

import pytest

from ledger.cdr import AudioBand, MosKind, QualityMethod
from ledger.models import mos_scales

N, W, S, F = AudioBand.NARROWBAND, AudioBand.WIDEBAND, AudioBand.SUPER_WIDEBAND, AudioBand.FULLBAND


def test_every_band_has_its_scales():
    assert [mos_scales.R_MILLI_MAX[band] for band in (N, W, S, F)] == [100_000, 129_000, 148_000, 148_000]
    assert (
        set(mos_scales.MOS_MILLI_MAX) == set(mos_scales.R_MILLI_MAX) == set(mos_scales.BAND_LETTERS) == set(AudioBand)
    )


@pytest.mark.parametrize(
    ("method", "narrowband", "fullband"),
    [
        (QualityMethod.G107, 4_409, 4_409),
        (QualityMethod.G107_1, 4_500, 4_500),
        (QualityMethod.G107_2, 4_500, 4_500),
        (QualityMethod.RTPENGINE_10, 4_400, 4_400),
        (QualityMethod.RTPENGINE_13, 4_300, 4_400),
        (QualityMethod.FREESWITCH, 4_500, 4_500),
        (QualityMethod.RFC3611, 4_500, 5_000),
        (QualityMethod.MEASURED, 4_500, 5_000),
    ],
)
def test_mos_ceiling_depends_on_method_and_band(method, narrowband, fullband):
    assert mos_scales.mos_milli_max(method, N) == narrowband
    assert mos_scales.mos_milli_max(method, F) == fullband


def test_every_method_has_a_ceiling():
    assert all(mos_scales.mos_milli_max(method, band) >= 4_300 for method in QualityMethod for band in AudioBand)


@pytest.mark.parametrize(
    ("mos_milli", "name"),
    [
        (5_000, "very good"),
        (4_409, "very good"),
        (4_300, "very good"),
        (4_299, "good"),
        (4_000, "good"),
        (3_999, "fair"),
        (3_600, "fair"),
        (3_599, "bad"),
        (3_100, "bad"),
        (3_099, "not recommended"),
        (2_600, "not recommended"),
        (2_599, "very bad"),
        (1_000, "very bad"),
    ],
)
def test_mos_maps_to_the_expected_class(mos_milli, name):
    assert mos_scales.mos_class(mos_milli) == name


@pytest.mark.parametrize(
    ("classify", "good", "fair", "poor"),
    [
        (mos_scales.jitter_class, 10_000, 10_001, 30_001),
        (mos_scales.loss_class, 4_999, 5_000, 9_000),
        (mos_scales.rtt_class, 199_999, 200_000, 300_000),
    ],
    ids=["jitter", "loss", "round trip"],
)
def test_jitter_loss_and_rtt_are_classed_as_good_fair_or_poor(classify, good, fair, poor):
    assert [classify(value) for value in (good, fair, poor)] == ["good", "fair", "poor"]


def test_mos_of_r_uses_the_scale_of_the_band():
    """An R at 80 % of the narrowband or wideband scale gives the same MOS."""
    assert mos_scales.mos_of_r(80_000, N) == 4024
    assert mos_scales.mos_of_r(80_000 * 129 // 100, W) == 4024
    assert mos_scales.mos_of_r(0, F) == 1000


def test_fair_class_extends_to_its_upper_bound():
    assert mos_scales.jitter_class(30_000) == mos_scales.loss_class(8_999) == "fair"
    assert mos_scales.rtt_class(299_999) == "fair"


def test_names_of_p_800_1():
    assert mos_scales.mos_name(MosKind.CQ, N) == "MOS-CQEN"
    assert mos_scales.mos_name(MosKind.LQ, F) == "MOS-LQEF"
