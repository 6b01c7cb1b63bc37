"""Rules on how good a call can have been with its packet loss and delay: part of the rule module ``limits``.

For a given packet loss, the mean MOS of a call is best if some intervals lost all packets and all other intervals lost
none. This best mean decreases linearly with the loss, from the greatest MOS of the method down to 1. A higher MOS is
refused even if the method's formula gives it, as the formula of rtpengine 13 does for a loss above 27 %.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from ledger.cdr import AudioBand, MosKind, Quality, QualityMethod, Reading
from ledger.models import emodel, rtpengine10_mos, rtpengine13_mos, simplified_mos
from ledger.models.mos_scales import mos_milli_max, mos_of_r
from ledger.rules.base import Violation
from ledger.rules.figure_formatting import format_milli, format_ms, format_percent

NAME: Final = "limits"
"""Name of the rule module that these rules belong to."""

_EXACT: Final = frozenset({QualityMethod.G107, QualityMethod.G107_1, QualityMethod.G107_2})
"""Methods whose result the module ``voice-quality`` computes again."""
_REPORTED: Final = frozenset({QualityMethod.RFC3611, QualityMethod.MEASURED})
_RTPENGINE: Final = frozenset({QualityMethod.RTPENGINE_10, QualityMethod.RTPENGINE_13})
_PPM: Final = 1_000_000
_TOP_MILLI: Final = {method: {band: mos_milli_max(method, band) for band in AudioBand} for method in QualityMethod}
_CONVERSATIONAL: Final = MosKind.CQ
_FULLBAND: Final = AudioBand.FULLBAND
_FREESWITCH: Final = QualityMethod.FREESWITCH
_RTPENGINE_10: Final = QualityMethod.RTPENGINE_10
_SIMPLIFIED: Final = QualityMethod.SIMPLIFIED


def mos_lost_to_delay_milli(one_way_us: int) -> int:
    """Return by how much a delay reduces the best MOS of G.107, in thousandths; delays above 2 s count as 2 s."""
    idd_milli = emodel.idd_milli(min(one_way_us, emodel.ONE_WAY_US_MAX))
    return emodel.mos_milli(emodel.R0_MILLI) - emodel.mos_milli(emodel.R0_MILLI - idd_milli)


LATEST_COST_MILLI: Final = mos_lost_to_delay_milli(emodel.ONE_WAY_US_MAX)


def best_possible_mos_milli(
    quality: Quality, reading: Reading, loss_ppm: int, delay_us_max: int, one_way_us: int = 0
) -> int:
    """Return the best possible MOS, in thousandths, for a packet loss and the delay of ``reading``.

    delay_us_max: the longest delay of any interval, above 0. one_way_us: the one-way delay, 0 if the record
    does not have it.
    """
    method = quality.method
    top_milli = _TOP_MILLI[method][quality.band]
    most_milli = 1_000 + (top_milli - 1_000) * (_PPM - loss_ppm) // _PPM
    # Delay affects only a conversational MOS, and FreeSWITCH's formula ignores it.
    if quality.kind != _CONVERSATIONAL or method == _FREESWITCH:
        return most_milli
    if method in _RTPENGINE:
        # A mean delay may come from only a few intervals, so only their share of the call is reduced.
        longest_us = min(delay_us_max, max(reading.rtt_us, reading.jitter_us))
        cost_milli = LATEST_COST_MILLI * longest_us // delay_us_max
    else:
        # The jitter buffer adds a delay of at least the jitter.
        cost_milli = mos_lost_to_delay_milli(max(one_way_us, reading.rtt_us // 2 + reading.jitter_us))
    return min(most_milli, top_milli - cost_milli)


class MosLimits:
    """The limits of MOS and R with the parameters of one chain."""

    def __init__(self, parameters: Mapping[str, int]) -> None:
        self.spare_milli = parameters["mos_spare_milli"]
        self.freeswitch_spare_milli = parameters["freeswitch_spare_milli"]
        self.mean_spare_milli = parameters["mean_spare_milli"]
        self.delay_us_max = max(1, 1000 * parameters["delay_ms_max"])

    def check(self, quality: Quality) -> Violation | None:
        """Check that each MOS and R is possible with the packet loss and delay of the same reading."""
        method = quality.method
        if method in _EXACT:
            return None
        spare_milli = self.freeswitch_spare_milli if method == _FREESWITCH else self.spare_milli
        mean = quality.mean
        lost_ppm = _PPM * min(quality.packets_lost, quality.packets_expected) // (quality.packets_expected or 1)
        if method == _SIMPLIFIED:
            return _check_simplified(quality, mean.loss_ppm or lost_ppm, spare_milli)
        loss_ppm = max(mean.loss_ppm, lost_ppm)
        one_way_us = quality.one_way_us or 0
        most_milli = best_possible_mos_milli(quality, mean, loss_ppm, self.delay_us_max, one_way_us) + spare_milli
        if mean.mos_milli > most_milli:
            return _mos_violation("mean", mean, loss_ppm, most_milli)
        violation = self._check_reading(quality, "worst", quality.worst, spare_milli) or self._check_reading(
            quality, "best", quality.best, spare_milli
        )
        if violation is not None:
            return violation
        if method in _RTPENGINE:
            return _check_mean(quality, self.mean_spare_milli)
        if method in _REPORTED and quality.r_milli is not None:
            mos_milli = mos_of_r(quality.r_milli, AudioBand(quality.band))
            if mos_milli > most_milli:
                return _r_violation(quality.r_milli, mos_milli, most_milli)
        return None

    def _check_reading(
        self, quality: Quality, name: str, reading: Reading | None, spare_milli: int
    ) -> Violation | None:
        if reading is None:
            return None
        most_milli = best_possible_mos_milli(quality, reading, reading.loss_ppm, self.delay_us_max) + spare_milli
        return _mos_violation(name, reading, reading.loss_ppm, most_milli) if reading.mos_milli > most_milli else None


def _check_simplified(quality: Quality, loss_ppm: int, spare_milli: int) -> Violation | None:
    """Check that each MOS and R agrees with the simplified formula for the delay, jitter and loss in the record.

    loss_ppm: the packet loss of the whole call. spare_milli: by how much a MOS may differ, in thousandths.
    """
    for field, value, mos_milli, expected_milli in _simplified_mos_to_compare(quality, loss_ppm):
        if not -spare_milli <= mos_milli - expected_milli <= spare_milli:
            return Violation(
                f"{NAME}/simplified",
                f"quality.{field}",
                value,
                f"MOS {expected_milli} +- {spare_milli}",
                (
                    f"{field} is {value}, equivalent to MOS {format_milli(mos_milli)}, but the simplified formula "
                    f"gives {format_milli(expected_milli)} for the reported latency, jitter and loss: report "
                    'all three, or use the method "measured"'
                ),
            )
    return None


def _simplified_mos_to_compare(quality: Quality, loss_ppm: int) -> Iterator[tuple[str, int, int, int]]:
    """Yield a tuple for each MOS or R to check: field, value, the value as a MOS, the MOS by the simplified formula."""
    mean = quality.mean
    one_way_us = quality.one_way_us
    latency_us = mean.rtt_us if one_way_us is None else one_way_us
    expected_milli = simplified_mos.mos_milli(latency_us, mean.jitter_us, loss_ppm)
    yield "mean.mos_milli", mean.mos_milli, mean.mos_milli, expected_milli
    if quality.r_milli is not None:
        yield "r_milli", quality.r_milli, emodel.mos_milli(quality.r_milli), expected_milli
    for name, reading in (("worst", quality.worst), ("best", quality.best)):
        if reading is not None:
            latency_us = reading.rtt_us if one_way_us is None else reading.rtt_us // 2
            expected_milli = simplified_mos.mos_milli(latency_us, reading.jitter_us, reading.loss_ppm)
            yield f"{name}.mos_milli", reading.mos_milli, reading.mos_milli, expected_milli


def _check_mean(quality: Quality, spare_milli: int) -> Violation | None:
    """Check that a mean MOS of rtpengine is not much better than its formula gives for the mean delay, jitter and loss.

    The mean of several MOS may be up to 0.3 higher than the MOS of the mean inputs. It may be higher still in fullband
    calls, and in calls with an interval of the worst MOS, 1: both are not checked. By the formula of rtpengine 13, more
    loss can give a better MOS, so a mean MOS by this formula is compared with the MOS without loss.

    spare_milli: by how much the mean MOS may be higher, in thousandths.
    """
    mean = quality.mean
    worst = quality.worst
    if worst is None or worst.mos_milli <= rtpengine10_mos.MOS_MILLI_MIN:
        return None
    if quality.method == _RTPENGINE_10:
        most_milli = rtpengine10_mos.mos_milli(mean.rtt_us, mean.jitter_us, mean.loss_ppm)
    elif quality.band != _FULLBAND:
        most_milli = rtpengine13_mos.mos_milli(mean.rtt_us, mean.jitter_us, 0)
    else:
        return None
    most_milli += spare_milli
    if mean.mos_milli <= most_milli:
        return None
    return Violation(
        f"{NAME}/mean",
        "quality.mean.mos_milli",
        mean.mos_milli,
        f"<= {most_milli}",
        (
            f"The mean MOS is {format_milli(mean.mos_milli)}, but rtpengine's formula gives at most "
            f"{format_milli(most_milli)} for {_describe_inputs(mean, mean.loss_ppm)}: check that the mean "
            "belongs to this call and direction"
        ),
    )


def _mos_violation(name: str, reading: Reading, loss_ppm: int, most_milli: int) -> Violation:
    return Violation(
        f"{NAME}/mos",
        f"quality.{name}.mos_milli",
        reading.mos_milli,
        f"<= {most_milli}",
        (
            f"The {name} MOS is {format_milli(reading.mos_milli)}, but {_describe_inputs(reading, loss_ppm)} "
            f"allow at most {format_milli(most_milli)}: check that all values belong to the same stream and "
            "direction"
        ),
    )


def _r_violation(r_milli: int, mos_milli: int, most_milli: int) -> Violation:
    return Violation(
        f"{NAME}/r-factor",
        "quality.r_milli",
        r_milli,
        f"an R equivalent to MOS <= {most_milli}",
        (
            f"R is {format_milli(r_milli)}, equivalent to MOS {format_milli(mos_milli)}, but the reported loss and "
            f"delay allow at most {format_milli(most_milli)}: check that all values belong to the same stream "
            "and direction"
        ),
    )


def _describe_inputs(reading: Reading, loss_ppm: int) -> str:
    return (
        f"{format_percent(loss_ppm)} loss, a round trip of {format_ms(reading.rtt_us)} and "
        f"{format_ms(reading.jitter_us)} of jitter"
    )
