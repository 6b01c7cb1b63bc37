"""Rates the voice quality of a call by measurements of the network, and how much delay, codec and loss reduce it.

From round trip, jitter and loss it computes the mouth-to-ear delay, rates the call by one of the formulas of this
package, and returns the points of R lost to each cause: start - delay - codec - loss is R, before it is limited to 0.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from ledger.cdr import AudioBand, QualityMethod
from ledger.errors import FieldError
from ledger.models import (
    delay,
    emodel,
    emodel_wide,
    freeswitch_mos,
    mos_scales,
    rtpengine10_mos,
    rtpengine13_mos,
    simplified_mos,
)
from ledger.models.tables import Codec

PPM: Final = 1_000_000
_PPM_PER_PERCENT: Final = 10_000

BANDS: Final[Mapping[str, AudioBand]] = MappingProxyType(
    {"N": AudioBand.NARROWBAND, "W": AudioBand.WIDEBAND, "F": AudioBand.FULLBAND}
)
"""Bands as the codec registry names them."""

_MODEL_BANDS: Final[Mapping[QualityMethod, str]] = MappingProxyType(
    {QualityMethod.G107: "N", QualityMethod.G107_1: "W", QualityMethod.G107_2: "F"}
)
_WIDE_SCALES: Final[Mapping[QualityMethod, emodel_wide.Scale]] = MappingProxyType(
    {QualityMethod.G107_1: emodel_wide.WIDEBAND_2019, QualityMethod.G107_2: emodel_wide.FULLBAND}
)

METHODS: Final = (
    *_MODEL_BANDS,
    QualityMethod.RTPENGINE_10,
    QualityMethod.RTPENGINE_13,
    QualityMethod.FREESWITCH,
    QualityMethod.SIMPLIFIED,
)
"""The methods that compute a MOS from measurements of the network. ``rfc3611`` and ``measured`` do not: their values
come from an endpoint or an external tool."""


def method_name(method: QualityMethod) -> str:
    """Return the name of a quality method as people read it: ``g107.1``, ``rtpengine-13``."""
    return method.name.lower().replace("g107_", "g107.").replace("_", "-")


class Network(NamedTuple):
    """Measurements of the network between two telephones."""

    rtt_us: int
    """Round trip, >= 0."""
    jitter_us: int
    """Interarrival jitter of RFC 3550, >= 0."""
    loss_ppm: int
    """0 to 1,000,000."""
    burst_milli: int = emodel.RANDOM_MILLI
    """1000 x the burst ratio, at least 1000; 1000 is random loss."""
    buffer_us: int | None = None
    """Nominal delay of the jitter buffer; None: twice the jitter."""


class QualityRating(NamedTuple):
    """Voice quality of a call by one formula: R, MOS, and by how much delay, codec and loss reduce R.

    All in thousandths, except for the parts of the delay.
    """

    method: QualityMethod
    band: AudioBand
    r_milli: int
    mos_milli: int
    start_milli: int
    """R of a call without delay, loss or codec impairment."""
    delay_milli: int
    codec_milli: int
    loss_milli: int
    budget: list[delay.DelayPart]
    """Parts of the one-way delay; empty if the formula uses no such parts."""
    remarks: list[str]
    """What the formula ignores or gets wrong for this call, one sentence each."""

    @property
    def one_way_us(self) -> int:
        """Return the total one-way delay."""
        return delay.total_us(self.budget)


def emodel_of_codec(codec: Codec) -> QualityMethod | None:
    """Return the E-model for a codec's band; None for a codec that carries no voice."""
    return next((method for method, band in _MODEL_BANDS.items() if band == codec.band), None)


def delay_budget(codec: Codec, network: Network) -> list[delay.DelayPart]:
    """Return the parts of the one-way delay: half the round trip, the jitter buffer, packets and codec."""
    buffer_us = 2 * network.jitter_us if network.buffer_us is None else network.buffer_us
    parts = [
        delay.DelayPart("network, half the round trip", network.rtt_us // 2),
        delay.jitter_buffer_delay(buffer_us),
        *delay.codec_delays(codec.name, codec.packet_us),
    ]
    return [part for part in parts if part.us]


def rate_call_quality(codec: Codec, method: QualityMethod, network: Network) -> QualityRating:
    """Return R and MOS of a call with ``codec`` over ``network``, and by how much delay, codec and loss reduce R.

    Raises FieldError where the method cannot rate it: a codec without confirmed values or of another band, a delay
    beyond 2 s, losses in bursts on a wider band, or a method without a public formula.
    """
    if codec.band not in BANDS:
        raise FieldError("this codec does not carry voice", where="codec", expected="a voice codec", actual=codec.name)
    if method in _MODEL_BANDS:
        return _rate_by_emodel(codec, method, network)
    if method == QualityMethod.RTPENGINE_10:
        return _rate_by_rtpengine_10(network)
    if method == QualityMethod.RTPENGINE_13:
        return _rate_by_rtpengine_13(codec, network)
    if method == QualityMethod.FREESWITCH:
        return _rate_by_freeswitch(network)
    if method == QualityMethod.SIMPLIFIED:
        return _rate_by_simplified(network)
    raise FieldError(
        "this method has no published formula",
        where="method",
        expected=", ".join(map(method_name, METHODS)),
        actual=method_name(method),
    )


def _rate_by_emodel(codec: Codec, method: QualityMethod, network: Network) -> QualityRating:
    """Return R and MOS of a call by the E-model of ``method``: G.107, G.107.1 or G.107.2."""
    ie_milli = codec.ie_milli
    bpl_milli = codec.bpl_milli
    if _MODEL_BANDS[method] != codec.band:
        own = emodel_of_codec(codec)
        expected = method_name(own) if own else ""
        raise FieldError(
            f"this method does not support the audio band of {codec.name}",
            where="method",
            expected=expected,
            actual=method_name(method),
        )
    if ie_milli is None or bpl_milli is None or codec.grade not in {"A", "B"}:
        missing = "Bpl" if ie_milli is not None and codec.grade in {"A", "B"} else "Ie and Bpl"
        raise FieldError(
            f"{codec.name} cannot be rated because no confirmed values are available for {missing}",
            where="codec",
            hint="Choose a codec that can be rated, or specify Ie and Bpl",
        )
    budget = delay_budget(codec, network)
    one_way_us = delay.total_us(budget)
    if one_way_us > emodel.ONE_WAY_US_MAX:
        raise FieldError(
            "the delay is too long to be rated",
            where="rtt",
            expected=f"at most {emodel.ONE_WAY_US_MAX // 1000} ms one way, including jitter buffer and codec delay",
            actual=f"{one_way_us // 1000} ms",
        )
    scale = _WIDE_SCALES.get(method)
    if scale is None:
        start_milli = emodel.R0_MILLI
        delay_milli = emodel.idd_milli(one_way_us)
        ie_eff_milli = emodel.ie_eff_milli(ie_milli, bpl_milli, network.loss_ppm, PPM, network.burst_milli)
    else:
        if network.loss_ppm and network.burst_milli > emodel.RANDOM_MILLI:
            raise FieldError("burst loss can be rated only for narrowband calls", where="burst_ratio", expected=1)
        start_milli = scale.r0_milli
        delay_milli = emodel_wide.idd_milli(scale, one_way_us)
        ie_eff_milli = emodel_wide.ie_eff_milli(scale, ie_milli, bpl_milli, network.loss_ppm, PPM)
    r_milli = start_milli - delay_milli - ie_eff_milli
    mos_milli = emodel.mos_milli(r_milli) if scale is None else emodel_wide.mos_milli(scale, r_milli)
    return QualityRating(
        method=method,
        band=BANDS[codec.band],
        r_milli=max(0, r_milli),
        mos_milli=mos_milli,
        start_milli=start_milli,
        delay_milli=delay_milli,
        codec_milli=ie_milli,
        loss_milli=ie_eff_milli - ie_milli,
        budget=budget,
        remarks=[],
    )


def _rate_by_rtpengine_10(network: Network) -> QualityRating:
    percent = network.loss_ppm // _PPM_PER_PERCENT
    effective_ms = network.rtt_us // 1000 + 2 * (network.jitter_us // 1000) + 10
    delay_milli = 25 * effective_ms if effective_ms < 160 else 100 * (effective_ms - 120)
    loss_milli = 2_500 * percent
    mos_milli = rtpengine10_mos.mos_milli(network.rtt_us, network.jitter_us, percent * _PPM_PER_PERCENT)
    r_milli = max(0, 93_200 - delay_milli - loss_milli)
    remarks = ["This formula ignores the codec and uses the round-trip time as the delay.", _whole_percents(percent)]
    band = AudioBand.NARROWBAND
    method = QualityMethod.RTPENGINE_10
    return QualityRating(
        method=method,
        band=band,
        r_milli=r_milli,
        mos_milli=mos_milli,
        start_milli=93_200,
        delay_milli=delay_milli,
        codec_milli=0,
        loss_milli=loss_milli,
        budget=[],
        remarks=remarks,
    )


def _rate_by_rtpengine_13(codec: Codec, network: Network) -> QualityRating:
    fullband = codec.clock_hz == rtpengine13_mos.FULLBAND_CLOCK_HZ
    percent = network.loss_ppm // _PPM_PER_PERCENT
    seen = network.rtt_us, network.jitter_us, percent * _PPM_PER_PERCENT
    r_of = rtpengine13_mos.r_milli_fullband if fullband else rtpengine13_mos.r_milli
    start_milli = r_of(0, 0, 0)
    r_milli = r_of(*seen)
    without_loss_milli = r_of(network.rtt_us, network.jitter_us, 0)
    codec_milli = rtpengine13_mos.OPUS_IE_MILLI if fullband else 0
    remarks = [_whole_percents(percent)]
    if fullband:
        remarks.append("The formula's values for 48 kHz codecs are not based on an ITU-T recommendation.")
    elif percent * _PPM_PER_PERCENT > rtpengine13_mos.FALLING_LOSS_PPM_MAX:
        remarks.append("At this loss rate the formula's MOS rises as loss increases, so the result is meaningless.")
    return QualityRating(
        method=QualityMethod.RTPENGINE_13,
        band=AudioBand.FULLBAND if fullband else AudioBand.NARROWBAND,
        r_milli=max(0, r_milli),
        mos_milli=rtpengine13_mos.mos_milli(*seen, fullband=fullband),
        start_milli=start_milli + codec_milli,
        delay_milli=start_milli - without_loss_milli,
        codec_milli=codec_milli,
        loss_milli=without_loss_milli - r_milli,
        budget=[
            delay.DelayPart("network, half the round trip", network.rtt_us // 2),
            delay.DelayPart("jitter, whole milliseconds", network.jitter_us // 1000 * 1000),
        ],
        remarks=remarks,
    )


def _rate_by_freeswitch(network: Network) -> QualityRating:
    received = PPM - network.loss_ppm
    # Of a million packets sent, the lost ones count as flaws, relative to those that were received.
    rated = freeswitch_mos.rate(received, network.loss_ppm) if network.loss_ppm < PPM else None
    if rated is None:
        raise FieldError(
            "FreeSWITCH cannot rate a call in which no packets arrive", where="loss", expected="a value below 100 %"
        )
    r_milli, mos_milli = rated
    remarks = ["This formula ignores delay and codec, and counts only missing or late packets (flaws)."]
    if network.loss_ppm > received:
        remarks.append("FreeSWITCH resets its counter when flaws outnumber packets, so the result is meaningless.")
    method = QualityMethod.FREESWITCH
    band = AudioBand.NARROWBAND
    return QualityRating(
        method=method,
        band=band,
        r_milli=r_milli,
        mos_milli=mos_milli,
        start_milli=100_000,
        delay_milli=0,
        codec_milli=0,
        loss_milli=100_000 - r_milli,
        budget=[],
        remarks=remarks,
    )


def _rate_by_simplified(network: Network) -> QualityRating:
    start_milli = simplified_mos.R0_MILLI
    loss_milli = simplified_mos.loss_impairment_milli(network.loss_ppm)
    delay_milli = simplified_mos.delay_impairment_milli(network.rtt_us, network.jitter_us)
    r_milli = max(0, start_milli - delay_milli - loss_milli)
    mos_milli = simplified_mos.mos_milli(network.rtt_us, network.jitter_us, network.loss_ppm)
    remarks = ["This formula ignores the codec and uses the round-trip time as the delay."]
    method = QualityMethod.SIMPLIFIED
    band = AudioBand.NARROWBAND
    return QualityRating(
        method=method,
        band=band,
        r_milli=r_milli,
        mos_milli=mos_milli,
        start_milli=start_milli,
        delay_milli=delay_milli,
        codec_milli=0,
        loss_milli=loss_milli,
        budget=[],
        remarks=remarks,
    )


def _whole_percents(percent: int) -> str:
    return f"rtpengine rounds loss down to a whole percentage ({percent} % in this case)."


def mos_scale_max_milli(rating: QualityRating) -> int:
    """Return the greatest MOS, in thousandths, that the formula of ``rating`` can give for its band."""
    return mos_scales.mos_milli_max(rating.method, rating.band)
