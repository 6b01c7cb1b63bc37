"""Rules on each method of voice quality: part of the rule module ``voice-quality``.

The E-models are computed again from codec, delay and counters. rtpengine's formulas are computed again for the worst
and the best reading, if the record has their inputs. This is impossible for the mean reading, because the mean of
several MOS differs from the MOS of the mean inputs. FreeSWITCH derives MOS from its R only. For an endpoint's own
figure (``rfc3611``) and that of an external tool (``measured``) only ranges and counters can be checked. The module
``limits`` checks ``simplified``.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NamedTuple

from ledger.cdr import AudioBand, CallRecord, Quality, QualityMethod, Reading
from ledger.models import emodel, emodel_wide, freeswitch_mos, rtpengine10_mos, rtpengine13_mos
from ledger.models.rounding import divide_half_up
from ledger.models.tables import CODECS
from ledger.rules.base import Violation
from ledger.rules.figure_formatting import format_milli, format_ms, format_percent

NAME: Final = "voice-quality"
"""Name of the rule module that these rules belong to."""

WHOLE_R_MILLI: Final = 1_000
"""FreeSWITCH reports R as whole numbers."""

_FULLBAND: Final = AudioBand.FULLBAND
_FREESWITCH: Final = QualityMethod.FREESWITCH
_RTPENGINE_10: Final = QualityMethod.RTPENGINE_10
_RTPENGINE_13: Final = QualityMethod.RTPENGINE_13


class Emodel(NamedTuple):
    """One scale of the E-model, and the codecs that it can rate."""

    method: QualityMethod
    name: str
    """Name of the ITU-T Recommendation."""
    band: AudioBand
    rate: Callable[..., tuple[int, int] | None]
    """R and MOS in thousandths, see ``ledger.models.emodel.rate``."""
    impairments: Mapping[int, tuple[int, int]]
    """(Ie, Bpl) in thousandths by codec row."""
    ceilings_milli: Mapping[int, int]
    """The best MOS by codec row: without loss and delay."""


def _emodel(
    method: QualityMethod, name: str, band: AudioBand, codec_band: str, rate: Callable[..., tuple[int, int] | None]
) -> Emodel:
    impairments = {}
    ceilings_milli = {}
    for row, codec in CODECS.items():
        if (
            codec.band == codec_band
            and codec.grade in {"A", "B"}
            and codec.ie_milli is not None
            and codec.bpl_milli is not None
        ):
            impairments[row] = codec.ie_milli, codec.bpl_milli
            best = rate(codec.ie_milli, codec.bpl_milli, lost=0, expected=1, loss_events=0, one_way_us=0)
            ceilings_milli[row] = best[1] if best else 0
    return Emodel(method, name, band, rate, impairments, ceilings_milli)


EMODELS: Final = (
    _emodel(QualityMethod.G107, "G.107", AudioBand.NARROWBAND, "N", emodel.rate),
    _emodel(QualityMethod.G107_1, "G.107.1", AudioBand.WIDEBAND, "W", partial(emodel_wide.rate, emodel_wide.WIDEBAND)),
    _emodel(QualityMethod.G107_2, "G.107.2", AudioBand.FULLBAND, "F", partial(emodel_wide.rate, emodel_wide.FULLBAND)),
)
"""The E-models, which rate a call if its platform reported counters and delay but no MOS."""


class MethodRules:
    """The rules on each method with the parameters of one chain."""

    def __init__(self, parameters: Mapping[str, int]) -> None:
        self.loss_slack_ppm = parameters["loss_slack_ppm"]
        self.rtpengine_step_milli = parameters["rtpengine_step_milli"]
        self.rtpengine_slack_milli = parameters["mos_of_r_slack_milli"]
        self.freeswitch_slack_milli = parameters["freeswitch_slack_milli"]
        self.emodel_rules_of = {model.method: _EmodelRules(model) for model in EMODELS}

    def check(self, record: CallRecord, quality: Quality) -> Violation | None:
        """Check a record by the rules for its method of voice quality; called after the rules for all methods."""
        method = quality.method
        if method in (_RTPENGINE_10, _RTPENGINE_13):
            return self._check_rtpengine(record, quality)
        if method == _FREESWITCH:
            return self._check_freeswitch(record, quality)
        emodel_rules = self.emodel_rules_of.get(method)
        if emodel_rules is not None:
            return emodel_rules.check(record, quality)
        return _check_loss(quality, self.loss_slack_ppm)

    def _check_rtpengine(self, record: CallRecord, quality: Quality) -> Violation | None:
        """Check that the worst and the best MOS follow from their inputs."""
        step_milli = self.rtpengine_step_milli
        worst = quality.worst
        best = quality.best
        top_milli = quality.mean.mos_milli if best is None else best.mos_milli
        ceiling_milli = _rtpengine_mos_milli_max(quality)
        if top_milli > ceiling_milli:
            return mos_violation(quality, top_milli, ceiling_milli, f"the {_name_of(quality)} formula")
        if worst is not None:
            mos_milli = _rtpengine_mos_milli(quality, worst)
            if not -step_milli <= worst.mos_milli - mos_milli <= step_milli:
                return _reading_violation(quality, "worst", worst, mos_milli, step_milli)
        if best is not None:
            mos_milli = _rtpengine_mos_milli(quality, best)
            if not -step_milli <= best.mos_milli - mos_milli <= step_milli:
                return _reading_violation(quality, "best", best, mos_milli, step_milli)
        if not _is_mos_of_r(quality, self.rtpengine_slack_milli):
            return _mos_of_r_violation(quality, self.rtpengine_slack_milli)
        return _check_received(record, quality)

    def _check_freeswitch(self, record: CallRecord, quality: Quality) -> Violation | None:
        """Check that R is a whole number, and that the MOS follows from it."""
        r_milli = quality.r_milli
        best = quality.mean if quality.best is None else quality.best
        if best.mos_milli > freeswitch_mos.MOS_MILLI_MAX:
            return mos_violation(quality, best.mos_milli, freeswitch_mos.MOS_MILLI_MAX, "the freeswitch formula")
        if r_milli is not None:
            if r_milli > emodel.R_MILLI_MAX:
                return r_violation(quality, emodel.R_MILLI_MAX, "FreeSWITCH's scale")
            if r_milli % WHOLE_R_MILLI:
                return _r_step_violation(r_milli)
            if not _is_mos_of_r(quality, self.freeswitch_slack_milli):
                return _mos_of_r_violation(quality, self.freeswitch_slack_milli)
        return _check_loss(quality, self.loss_slack_ppm) or _check_received(record, quality)


class _EmodelRules:
    """The rules of an E-model: R and MOS must be exactly its results for codec, delay and counters."""

    def __init__(self, model: Emodel) -> None:
        self.model = model
        self.band = model.band
        self.rate = model.rate
        self.impairments = dict(model.impairments)

    def check(self, record: CallRecord, quality: Quality) -> Violation | None:
        model = self.model
        impairment = self.impairments.get(record.codec)
        one_way_us = quality.one_way_us
        expected = quality.packets_expected
        if impairment is None or quality.band != self.band or one_way_us is None or not expected:
            return _unratable_violation(record, quality, model)
        lost = quality.packets_lost
        if expected != record.packets_received + lost and (lost or expected > record.packets_received):
            return _expected_violation(quality, record.packets_received)
        rating = self.rate(impairment[0], impairment[1], lost, expected, quality.loss_events, one_way_us)
        if rating is None:
            return _unratable_violation(record, quality, model)
        mean = quality.mean
        if quality.r_milli != rating[0] or mean.mos_milli != rating[1]:
            return _rating_violation(quality, rating, model)
        if lost and mean.loss_ppm != divide_half_up(1_000_000 * lost, expected):
            return mean_loss_violation(quality, 0)
        best = quality.best
        if best is not None and best.mos_milli > (ceiling_milli := model.ceilings_milli[record.codec]):
            return mos_violation(quality, best.mos_milli, ceiling_milli, f"{model.name} for this codec")
        return None


def _rtpengine_mos_milli(quality: Quality, reading: Reading) -> int:
    """Return the MOS for the inputs of a reading. rtpengine 13 has a formula of its own for a 48 kHz clock."""
    if quality.method == _RTPENGINE_10:
        return rtpengine10_mos.mos_milli(reading.rtt_us, reading.jitter_us, reading.loss_ppm)
    is_fullband = quality.band == _FULLBAND
    return rtpengine13_mos.mos_milli(reading.rtt_us, reading.jitter_us, reading.loss_ppm, fullband=is_fullband)


def _rtpengine_mos_milli_max(quality: Quality) -> int:
    if quality.method == _RTPENGINE_10:
        return rtpengine10_mos.MOS_MILLI_MAX
    return rtpengine13_mos.FULLBAND_MOS_MILLI_MAX if quality.band == _FULLBAND else rtpengine13_mos.MOS_MILLI_MAX


def _is_mos_of_r(quality: Quality, slack_milli: int) -> bool:
    """Return whether the mean MOS equals the MOS of the record's R on the narrowband scale, within ``slack_milli``."""
    r_milli = quality.r_milli
    return r_milli is None or -slack_milli <= quality.mean.mos_milli - emodel.mos_milli(r_milli) <= slack_milli


def _check_received(record: CallRecord, quality: Quality) -> Violation | None:
    """Check that the received packets in a report agree with the media counters of the relay or switch."""
    arrived = quality.packets_expected - quality.packets_lost
    if arrived > record.packets_sent and arrived > record.packets_received:
        most = max(record.packets_sent, record.packets_received)
        # Neither side counted: the platform has no media counters to contradict.
        if most:
            return Violation(
                f"{NAME}/expected",
                "quality.packets_expected",
                quality.packets_expected,
                f"<= {most + quality.packets_lost}",
                (
                    f"{quality.packets_expected} packets were expected and {quality.packets_lost} were lost, "
                    f"so {arrived} arrived, but this leg reports {record.packets_sent} sent and "
                    f"{record.packets_received} received: check for counters from another call, or from "
                    "several streams"
                ),
            )
    return None


def _check_loss(quality: Quality, slack_ppm: int) -> Violation | None:
    """Check that the mean loss agrees with the packet counters.

    If the loss or the number of expected packets is 0, nothing is checked, because 0 may mean unknown.
    """
    expected = quality.packets_expected
    loss_ppm = quality.mean.loss_ppm
    if expected and loss_ppm:
        actual_ppm = divide_half_up(1_000_000 * quality.packets_lost, expected)
        if not -slack_ppm <= loss_ppm - actual_ppm <= slack_ppm:
            return mean_loss_violation(quality, slack_ppm)
    return None


def _name_of(quality: Quality) -> str:
    return QualityMethod(quality.method).name.lower()


def mos_violation(quality: Quality, mos_milli: int, most: int, scale: str) -> Violation:
    """Return the violation for a best MOS above ``most``, the maximum of ``scale``."""
    name = "mean" if quality.best is None else "best"
    return Violation(
        f"{NAME}/mos-range",
        f"quality.{name}.mos_milli",
        mos_milli,
        f"<= {most}",
        (
            f"The {name} MOS is {format_milli(mos_milli)}, but the maximum for {scale} is "
            f"{format_milli(most)}: check which method and band the platform used"
        ),
    )


def r_violation(quality: Quality, most: int, scale: str) -> Violation:
    """Return the violation for an R above ``most``, the maximum of ``scale``."""
    return Violation(
        f"{NAME}/r-range",
        "quality.r_milli",
        quality.r_milli,
        f"0..{most}",
        (
            f"R is {format_milli(quality.r_milli or 0)}, but the maximum for {scale} is {format_milli(most)}: "
            "check the codec's band"
        ),
    )


def mean_loss_violation(quality: Quality, slack_ppm: int) -> Violation:
    """Return the violation for a mean loss that differs by more than ``slack_ppm`` from the packet counters."""
    lost = quality.packets_lost
    expected = quality.packets_expected
    actual_ppm = divide_half_up(1_000_000 * lost, expected)
    return Violation(
        f"{NAME}/loss",
        "quality.mean.loss_ppm",
        quality.mean.loss_ppm,
        f"{actual_ppm} +- {slack_ppm}" if slack_ppm else actual_ppm,
        (
            f"The mean loss is {format_percent(quality.mean.loss_ppm)}, but {lost} lost packets out of "
            f"{expected} is {format_percent(actual_ppm)}: check for counters from another stream, or from "
            "part of the call"
        ),
    )


def _r_step_violation(r_milli: int) -> Violation:
    return Violation(
        f"{NAME}/r-step",
        "quality.r_milli",
        r_milli,
        f"a multiple of {WHOLE_R_MILLI}",
        f"R is {format_milli(r_milli)}, but FreeSWITCH reports only whole numbers: check the platform and method",
    )


def _mos_of_r_violation(quality: Quality, slack_milli: int) -> Violation:
    r_milli = quality.r_milli or 0
    mos_milli = emodel.mos_milli(r_milli)
    return Violation(
        f"{NAME}/mos-of-r",
        "quality.mean.mos_milli",
        quality.mean.mos_milli,
        f"{mos_milli} +- {slack_milli}",
        (
            f"The mean MOS is {format_milli(quality.mean.mos_milli)}, but the reported R of "
            f"{format_milli(r_milli)} gives MOS {format_milli(mos_milli)} (+- {format_milli(slack_milli)}): "
            "check that both belong to the same stream and method"
        ),
    )


def _expected_violation(quality: Quality, received: int) -> Violation:
    lost = quality.packets_lost
    return Violation(
        f"{NAME}/expected",
        "quality.packets_expected",
        quality.packets_expected,
        f"{received + lost}, or less if there were duplicates and no loss",
        (
            f"{quality.packets_expected} packets were expected, but {received} received and {lost} lost "
            f"add up to {received + lost}: check for counters from the other direction, or from another "
            "call"
        ),
    )


def _rating_violation(quality: Quality, rating: tuple[int, int], model: Emodel) -> Violation:
    inputs = (
        f"for this codec, a one-way delay of {format_ms(quality.one_way_us or 0)}, and {quality.packets_lost} of "
        f"{quality.packets_expected} packets lost in {quality.loss_events} runs: check the method, and "
        "whether an input was changed afterwards"
    )
    if quality.r_milli != rating[0]:
        actual = "missing" if quality.r_milli is None else format_milli(quality.r_milli)
        return Violation(
            f"{NAME}/r-factor",
            "quality.r_milli",
            quality.r_milli,
            rating[0],
            f"R is {actual}, but {model.name} gives {format_milli(rating[0])} {inputs}",
        )
    return Violation(
        f"{NAME}/mos",
        "quality.mean.mos_milli",
        quality.mean.mos_milli,
        rating[1],
        f"The MOS is {format_milli(quality.mean.mos_milli)}, but {model.name} gives {format_milli(rating[1])} {inputs}",
    )


def _reading_violation(
    quality: Quality, name: str, reading: Reading, expected_milli: int, step_milli: int
) -> Violation:
    return Violation(
        f"{NAME}/reading",
        f"quality.{name}.mos_milli",
        reading.mos_milli,
        f"{expected_milli} +- {step_milli}",
        (
            f"The {name} reading's MOS is {format_milli(reading.mos_milli)}, but the {_name_of(quality)} "
            f"formula gives {format_milli(expected_milli)} (+- {format_milli(step_milli)}) for its round trip "
            f"of {format_ms(reading.rtt_us)}, jitter of {format_ms(reading.jitter_us)} and loss of "
            f"{format_percent(reading.loss_ppm)}: check the version of rtpengine"
        ),
    )


def _unratable_violation(record: CallRecord, quality: Quality, model: Emodel) -> Violation:
    """Return the violation for a record that the model cannot have rated."""
    field: str
    value: int | str | None
    bound: str
    band = model.band.name.lower()
    most_ms = format_ms(emodel.ONE_WAY_US_MAX)
    if quality.band != model.band:
        field = "quality.band"
        value = AudioBand(quality.band).name.lower()
        bound = band
        why = f"the band is {value}, and {model.name} is for {band} calls"
    elif record.codec not in model.impairments:
        field = "codec"
        value = record.codec
        bound = f"a supported {band} codec from table codecs-1"
        why = f"codec {record.codec} has no confirmed {band} impairment factor"
    elif not quality.packets_expected:
        field = "quality.packets_expected"
        value = 0
        bound = "> 0"
        why = "0 packets were expected"
    elif quality.one_way_us is None or quality.one_way_us > emodel.ONE_WAY_US_MAX:
        field = "quality.one_way_us"
        value = quality.one_way_us
        bound = f"0..{emodel.ONE_WAY_US_MAX}"
        delay = "unknown" if quality.one_way_us is None else format_ms(quality.one_way_us)
        why = f"the one-way delay is {delay}, and the model requires 0 to {most_ms}"
    elif not quality.loss_events:
        field = "quality.loss_events"
        value = 0
        bound = f"1..{quality.packets_lost}"
        why = f"{quality.packets_lost} packets were lost, but no loss runs were reported"
    else:
        field = "quality.loss_events"
        value = quality.loss_events
        bound = "a number of runs consistent with random loss"
        why = (
            f"{quality.packets_lost} packets were lost in {quality.loss_events} runs, and the model does not "
            "support burst loss"
        )
    message = f"{model.name} cannot rate this call because {why}: omit the quality data, or specify the method used"
    return Violation(f"{NAME}/unratable", field, value, bound, message)
