"""The scales of MOS and R for each audio band, and the words for values on them.

ITU-T P.800.1 distinguishes the MOS of narrowband, wideband, super-wideband and fullband calls. Each band has its own
scale, so a narrowband call with 4.4 sounds worse than a wideband call with 4.4, although ``mos_class`` calls both "very
good". So the words are only a help for people, and not part of a record; a figure is always shown with its method and
band.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from ledger.cdr import AudioBand, MosKind, QualityMethod
from ledger.models import emodel, emodel_wide, freeswitch_mos, rtpengine10_mos, rtpengine13_mos, simplified_mos

R_MILLI_MAX: Final[Mapping[AudioBand, int]] = MappingProxyType(
    {
        AudioBand.NARROWBAND: emodel.R_MILLI_MAX,
        AudioBand.WIDEBAND: emodel_wide.WIDEBAND.r0_milli,
        AudioBand.SUPER_WIDEBAND: emodel_wide.FULLBAND.r0_milli,
        AudioBand.FULLBAND: emodel_wide.FULLBAND.r0_milli,
    }
)
"""Top of the R scale of each band: G.107, G.107.1, G.107.2; the last also for super-wideband, which has no own."""

MOS_MILLI_MAX: Final[Mapping[AudioBand, int]] = MappingProxyType(
    {AudioBand.NARROWBAND: 4_500, AudioBand.WIDEBAND: 5_000, AudioBand.SUPER_WIDEBAND: 5_000, AudioBand.FULLBAND: 5_000}
)
"""Greatest MOS of each band, whatever the method: 4.5 where it comes from G.107's cubic, 5 on the scale of listening
tests."""

METHOD_MOS_MILLI_MAX: Final[Mapping[QualityMethod, int]] = MappingProxyType(
    {
        QualityMethod.G107: emodel.mos_milli(emodel.R0_MILLI),
        QualityMethod.G107_1: emodel.MOS_MILLI_MAX,
        QualityMethod.G107_2: emodel.MOS_MILLI_MAX,
        QualityMethod.RTPENGINE_10: rtpengine10_mos.MOS_MILLI_MAX,
        QualityMethod.RTPENGINE_13: rtpengine13_mos.MOS_MILLI_MAX,
        QualityMethod.FREESWITCH: freeswitch_mos.MOS_MILLI_MAX,
        QualityMethod.SIMPLIFIED: simplified_mos.MOS_MILLI_MAX,
    }
)
"""Greatest MOS that each formula can give. For ``rfc3611`` and ``measured``, the maximum of the band counts."""

R_PERCENT: Final[Mapping[AudioBand, int]] = MappingProxyType(
    {
        AudioBand.NARROWBAND: 100,
        AudioBand.WIDEBAND: emodel_wide.WIDEBAND.r_percent,
        AudioBand.SUPER_WIDEBAND: emodel_wide.FULLBAND.r_percent,
        AudioBand.FULLBAND: emodel_wide.FULLBAND.r_percent,
    }
)
"""Length of each band's R scale, as a percentage of the narrowband scale."""

BAND_LETTERS: Final[Mapping[AudioBand, str]] = MappingProxyType(
    {AudioBand.NARROWBAND: "N", AudioBand.WIDEBAND: "W", AudioBand.SUPER_WIDEBAND: "S", AudioBand.FULLBAND: "F"}
)
"""The letter that P.800.1 adds to MOS-LQ, MOS-CQ ... for each band."""

GOOD = "good"
FAIR = "fair"
POOR = "poor"

MOS_CLASSES_MILLI: Final = (
    (4_300, "very good"),
    (4_000, "good"),
    (3_600, "fair"),
    (3_100, "bad"),
    (2_600, "not recommended"),
)
"""Least MOS of each class, best first; below the last it is very bad (G.107 Annex B, table B.1: R 90, 80, 70 ...)."""

WORST_CLASS: Final = "very bad"


def mos_milli_max(method: QualityMethod, band: AudioBand) -> int:
    """Return the greatest MOS in thousandths that a record of this method and band can carry."""
    if method is QualityMethod.RTPENGINE_13 and band is AudioBand.FULLBAND:
        return rtpengine13_mos.FULLBAND_MOS_MILLI_MAX
    return min(METHOD_MOS_MILLI_MAX.get(method, MOS_MILLI_MAX[band]), MOS_MILLI_MAX[band])


def mos_of_r(r_milli: int, band: AudioBand) -> int:
    """Return the MOS in thousandths for an R on the scale of its band, 0 to ``R_MILLI_MAX``."""
    if band is AudioBand.NARROWBAND:
        return emodel.mos_milli(r_milli)
    return emodel_wide.mos_milli(emodel_wide.WIDEBAND if band is AudioBand.WIDEBAND else emodel_wide.FULLBAND, r_milli)


def mos_class(mos_milli: int) -> str:
    """Return the word for a MOS given in thousandths: ``very good`` from 4.3 down to ``very bad`` below 2.6.

    The classes are the same for every band, since each band has its own MOS scale: 4.41, the best narrowband value, is
    very good for a narrowband call.
    """
    return next((name for least, name in MOS_CLASSES_MILLI if mos_milli >= least), WORST_CLASS)


def mos_name(kind: MosKind, band: AudioBand) -> str:
    """Return the name that P.800.1 gives a MOS which was estimated by a model of the network: ``MOS-CQEN``."""
    return f"MOS-{kind.name}E{BAND_LETTERS[band]}"


def jitter_class(jitter_us: int) -> str:
    """Return a word for a jitter: good up to 10 ms, fair up to 30 ms, else poor."""
    return GOOD if jitter_us <= 10_000 else FAIR if jitter_us <= 30_000 else POOR


def loss_class(loss_ppm: int) -> str:
    """Return a word for a packet loss: good below 0.5 %, fair below 0.9 %, else poor."""
    return GOOD if loss_ppm < 5_000 else FAIR if loss_ppm < 9_000 else POOR


def rtt_class(rtt_us: int) -> str:
    """Return a word for a round-trip time: good below 200 ms, fair below 300 ms, else poor."""
    return GOOD if rtt_us < 200_000 else FAIR if rtt_us < 300_000 else POOR
