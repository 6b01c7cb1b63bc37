"""Second, independent implementation of the audit: the rules of voice quality, named as in the document.

MOS, R, Ie and Bpl are in thousandths, delays in microseconds, loss in parts per million.

Source: docs/spec/rules.md.
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from ledgerd.audit.reference.wire import Refused

G107 = 1
G107_1 = 2
G107_2 = 3
RTPENGINE_10 = 4
RTPENGINE_13 = 5
FREESWITCH = 6
SIMPLIFIED = 9
NARROWBAND = 1
WIDEBAND = 2
SUPER_WIDEBAND = 3
FULLBAND = 4
ONE_WAY_US_MAX = 2_000_000


class Codec(NamedTuple):
    """The properties of a codec, from table ``codecs-1``. Ie and Bpl are None if unknown."""

    packet_us: int
    ie_milli: int | None
    bpl_milli: int | None
    band: str
    grade: str
    payload_octets: int = 0
    """Payload of a packet in octets; 0 for codecs with a variable rate."""


class QualityTables(NamedTuple):
    """The tables for voice quality: codecs by number, and the delay impairment Idd by milliseconds of delay."""

    codecs: Mapping[int, Codec]
    idd_milli: Sequence[int]


class EmodelParameters(NamedTuple):
    """The parameters of one of the three E-models: narrowband, wideband or fullband."""

    band: int
    codec_band: str
    r0: int
    a: int
    percent: int
    """Length of this R scale as a percentage of the narrowband scale."""


SCALES = {
    G107: EmodelParameters(NARROWBAND, "N", 93_206, 95_000, 100),
    G107_1: EmodelParameters(WIDEBAND, "W", 129_000, 95_000, 129),
    G107_2: EmodelParameters(FULLBAND, "F", 148_000, 132_000, 148),
}
MOS_MAX = {NARROWBAND: 4_500, WIDEBAND: 5_000, SUPER_WIDEBAND: 5_000, FULLBAND: 5_000}
R_MAX = {NARROWBAND: 100_000, WIDEBAND: 129_000, SUPER_WIDEBAND: 148_000, FULLBAND: 148_000}


def divide_rounded(a: int, b: int) -> int:
    """Return round(a / b), half up, for b > 0."""
    return (2 * a + b) // (2 * b)


# -- the formulas of "Models" ------------------------------------------------------------------------------------------


@lru_cache(maxsize=100_000)
def mos_of_r(r: int) -> int:
    """Return the MOS for an R factor, by ITU-T G.107."""
    if r <= 0:
        return 1_000
    mos = divide_rounded(divide_rounded(10**15 + 35 * 10**9 * r + 7 * r * (r - 60_000) * (100_000 - r), 10**9), 1_000)
    return min(max(mos, 1_000), 4_500)


def idd_of(idd: Sequence[int], one_way_us: int) -> int:
    """Return the delay impairment Idd of G.107 for a one-way delay, interpolated between the table's values."""
    ms, f = divmod(one_way_us, 1_000)
    return idd[ms] + divide_rounded((idd[ms + 1] - idd[ms]) * f, 1_000) if f else idd[ms]


def burst_ratio(lost: int, expected: int, events: int) -> int:
    """Return the burst ratio BurstR in thousandths. If packets were lost, at least one loss event is assumed."""
    return max(1_000, divide_rounded(1_000 * lost * (expected - lost), events * expected)) if lost else 1_000


def wideband_r(scale: EmodelParameters, ie: int, bpl: int, lost: int, expected: int, idd: int) -> int:
    """Return the R factor by the wideband or fullband E-model (G.107.1, G.107.2); it may be negative.

    idd: the delay impairment of G.107.
    """
    if scale.percent == 148:
        idd = divide_rounded(148 * idd, 100)
    if lost:
        ie += divide_rounded((scale.a - ie) * 10**5 * lost, 10**5 * lost + bpl * expected)
    return scale.r0 - idd - ie


def rate_by_emodel(method: int, codec: Codec, quality: Any, idd: Sequence[int]) -> tuple[int, int] | None:
    """Return (R, MOS) of a call by the E-model ``method``.

    Returns None for burst losses if the model is wideband or fullband: these models do not cover them.
    """
    ie = codec.ie_milli
    bpl = codec.bpl_milli
    one_way_us = quality.one_way_us
    assert ie is not None
    assert bpl is not None
    assert one_way_us is not None
    lost = quality.packets_lost
    expected = quality.packets_expected
    b = burst_ratio(lost, expected, quality.loss_events)
    delay = idd_of(idd, one_way_us)
    scale = SCALES[method]
    if method == G107:
        if lost:
            ie += divide_rounded(1_000 * (scale.a - ie) * 100 * lost * b, 10**8 * lost + bpl * expected * b)
        r = min(max(scale.r0 - delay - ie, 0), 100_000)
        return r, mos_of_r(r)
    if b > 1_000:
        return None
    r = max(wideband_r(scale, ie, bpl, lost, expected, delay), 0)
    return r, mos_of_r(divide_rounded(100 * r, scale.percent))


@lru_cache(maxsize=1_024)
def mos_without_impairments(method: int, codec: Codec, least_idd: int) -> int:
    """Return the MOS of a codec without loss and delay.

    least_idd: the delay impairment for a delay of 0.
    """
    scale = SCALES[method]
    assert codec.ie_milli is not None
    r = wideband_r(scale, codec.ie_milli, 0, lost=0, expected=1, idd=least_idd)
    return mos_of_r(divide_rounded(100 * r, scale.percent))


def mos_by_rtpengine_10(reading: Any) -> int:
    """Return the MOS that rtpengine 10 calculates, in thousandths."""
    e = reading.rtt_us // 1_000 + 2 * (reading.jitter_us // 1_000) + 10
    # In quarters of a thousandth, in which loss is whole: r = q / 4000.
    return _mos_of_quarters(4 * 93_200 - 4 * (25 * e if e < 160 else 100 * (e - 120)) - reading.loss_ppm)


@lru_cache(maxsize=100_000)
def _mos_of_quarters(q: int) -> int:
    if q <= 0:
        return 1_000
    cubic = 64 * 10**15 + 56 * 10**10 * q + 7 * q * (q - 240_000) * (400_000 - q)
    return 100 * max(10, cubic // (64 * 10**14))


def divide_towards_zero(a: int, b: int) -> int:
    """Return a / b rounded towards zero (``div``), for b > 0."""
    return a // b if a >= 0 else -(-a // b)


def rtpengine_mos_of_r(r: int) -> int:
    """Return the MOS in tenths for R in thousandths, with the fixed-point arithmetic of rtpengine 11 and later."""
    bend = divide_towards_zero((r - 60_000) * (100_000 - r), 1_000)
    bend = divide_towards_zero(7 * divide_towards_zero(r * bend, 1_000), 10**7)
    return max(10, divide_towards_zero(100 + 35 * r // 10**4 + bend, 10))


def mos_by_rtpengine_13(reading: Any, band: int, idd: Sequence[int]) -> int:
    """Return the MOS that rtpengine 11 and later calculate, in thousandths."""
    p = reading.loss_ppm // 10**4
    d = reading.rtt_us // 2 + 1_000 * (reading.jitter_us // 1_000)
    if band == FULLBAND:
        r = wideband_r(SCALES[G107_2], 10_200, 4_300, p, 100, idd_of(idd, min(d, ONE_WAY_US_MAX)))
        return 1_000 if r < 0 else 100 * rtpengine_mos_of_r(divide_rounded(10**4 * r, 148) // 100)
    t = 24 * d // 1_000 + (11 * (d - 177_300) // 100 if d > 177_300 else 0)
    y = 9_320 - 100 * p if p <= 93 else 0
    r = 18 * y**2 // 10 - 27_900 * y + 112_662_000 - 100 * t
    if r < 0 or r > 10**7:
        return 1_000 if r < 0 else 4_500
    return 100 * rtpengine_mos_of_r(r // 100)


def mos_by_simplified_formula(latency_us: int, jitter_us: int, loss_ppm: int) -> int:
    """Return the MOS by the simplified formula from latency, jitter and loss, in thousandths."""
    e = latency_us + 2 * jitter_us + 10_000
    delay = divide_rounded(e, 40) if e < 160_000 else divide_rounded(e - 120_000, 10)
    return mos_of_r(93_200 - delay - divide_rounded(loss_ppm, 4))


# -- the rules of "voice-quality", in the order in which they are asked ------------------------------------------------


def _rule_error(rule: str, field: str) -> Refused:
    return Refused(f"quality.{field}" if field != "codec" else field, f"voice-quality/{rule}")


def check_quality(call: Any, parameters: Mapping[str, int], tables: QualityTables) -> None:
    """Check the voice quality in a record: first the rules for any MOS method, then those for the method that it names.

    Raises Refused.
    """
    if call.quality is None:
        return
    _check_readings(call, parameters)
    _check_counters(call.quality)
    if call.quality.method in SCALES:
        _check_emodel(call, tables)
    elif call.quality.method in {RTPENGINE_10, RTPENGINE_13}:
        _check_rtpengine(call, parameters, tables)
    elif call.quality.method == FREESWITCH:
        _check_freeswitch(call, parameters)
    else:
        _check_loss(call.quality, parameters)


def _check_readings(call: Any, parameters: Mapping[str, int]) -> None:
    quality = call.quality
    duration_ms = call.end_ms - call.setup_ms
    mean = quality.mean
    worst = quality.worst
    best = quality.best
    if (worst and worst.mos_milli > mean.mos_milli) or (best and best.mos_milli < mean.mos_milli):
        raise _rule_error("order", "mean.mos_milli")
    _check_mos_range(quality, MOS_MAX[quality.band])
    if quality.r_milli is not None and quality.r_milli > R_MAX[quality.band]:
        raise _rule_error("r-range", "r_milli")
    sides = 1 if quality.observer in {1, 2} else 2
    if quality.samples > sides * (duration_ms // 1_000 + 1):
        raise _rule_error("samples", "samples")
    if mean.at_ms:
        raise _rule_error("reading-time", "mean.at_ms")
    latest_ms = duration_ms + parameters["reading_slack_ms"]
    if worst and worst.at_ms > latest_ms:
        raise _rule_error("reading-time", "worst.at_ms")
    if best and best.at_ms > latest_ms:
        raise _rule_error("reading-time", "best.at_ms")


def _check_mos_range(quality: Any, most: int) -> None:
    name, reading = ("best", quality.best) if quality.best else ("mean", quality.mean)
    if reading.mos_milli > most:
        raise _rule_error("mos-range", f"{name}.mos_milli")


def _check_counters(quality: Any) -> None:
    lost = quality.packets_lost
    arrived = quality.packets_expected - quality.packets_lost
    if arrived < 0:
        raise _rule_error("lost", "packets_lost")
    if quality.packets_discarded > arrived:
        raise _rule_error("discarded", "packets_discarded")
    if quality.loss_events > min(lost, arrived + 1):
        raise _rule_error("loss-events", "loss_events")
    if quality.packets_expected and not lost and quality.mean.loss_ppm:
        raise _rule_error("loss", "mean.loss_ppm")


def _check_emodel(call: Any, tables: QualityTables) -> None:
    quality = call.quality
    codec = tables.codecs.get(call.codec)
    scale = SCALES[quality.method]
    lost = quality.packets_lost
    expected = quality.packets_expected
    one_way_us = quality.one_way_us
    if quality.band != scale.band:
        raise _rule_error("unratable", "band")
    if codec is None or not _is_ratable(codec, scale):
        raise _rule_error("unratable", "codec")
    if not expected:
        raise _rule_error("unratable", "packets_expected")
    if one_way_us is None:
        raise _rule_error("unratable", "one_way_us")
    if expected > call.packets_received + lost or (lost and expected != call.packets_received + lost):
        raise _rule_error("expected", "packets_expected")
    if one_way_us > ONE_WAY_US_MAX:
        raise _rule_error("unratable", "one_way_us")
    rating = (
        rate_by_emodel(quality.method, codec, quality, tables.idd_milli) if quality.loss_events or not lost else None
    )
    if rating is None:
        raise _rule_error("unratable", "loss_events")
    if quality.r_milli != rating[0]:
        raise _rule_error("r-factor", "r_milli")
    if quality.mean.mos_milli != rating[1]:
        raise _rule_error("mos", "mean.mos_milli")
    if quality.mean.loss_ppm != divide_rounded(1_000_000 * lost, expected):
        raise _rule_error("loss", "mean.loss_ppm")
    if quality.best:
        _check_mos_range(quality, mos_without_impairments(quality.method, codec, tables.idd_milli[0]))


def _is_ratable(codec: Codec, scale: EmodelParameters) -> bool:
    known = codec.ie_milli is not None and codec.bpl_milli is not None
    return known and codec.band == scale.codec_band and codec.grade in {"A", "B"}


def _check_rtpengine(call: Any, parameters: Mapping[str, int], tables: QualityTables) -> None:
    quality = call.quality
    is_10 = quality.method == RTPENGINE_10
    band = quality.band
    _check_mos_range(quality, 4_300 if not is_10 and band != FULLBAND else 4_400)
    for name, reading in (("worst", quality.worst), ("best", quality.best)):
        if reading:
            mos = mos_by_rtpengine_10(reading) if is_10 else mos_by_rtpengine_13(reading, band, tables.idd_milli)
            if abs(reading.mos_milli - mos) > parameters["rtpengine_step_milli"]:
                raise _rule_error("reading", f"{name}.mos_milli")
    _check_mos_of_r(quality, parameters["mos_of_r_slack_milli"])
    _check_arrived(call)


def _check_freeswitch(call: Any, parameters: Mapping[str, int]) -> None:
    quality = call.quality
    _check_mos_range(quality, 4_500)
    if quality.r_milli is not None:
        if quality.r_milli > 100_000:
            raise _rule_error("r-range", "r_milli")
        if quality.r_milli % 1_000:
            raise _rule_error("r-step", "r_milli")
    _check_mos_of_r(quality, parameters["freeswitch_slack_milli"])
    _check_loss(quality, parameters)
    _check_arrived(call)


def _check_mos_of_r(quality: Any, slack: int) -> None:
    if quality.r_milli is not None and abs(quality.mean.mos_milli - mos_of_r(quality.r_milli)) > slack:
        raise _rule_error("mos-of-r", "mean.mos_milli")


def _check_loss(quality: Any, parameters: Mapping[str, int]) -> None:
    expected = quality.packets_expected
    loss_ppm = quality.mean.loss_ppm
    if expected and loss_ppm:
        counted = divide_rounded(1_000_000 * quality.packets_lost, expected)
        if abs(loss_ppm - counted) > parameters["loss_slack_ppm"]:
            raise _rule_error("loss", "mean.loss_ppm")


def _check_arrived(call: Any) -> None:
    quality = call.quality
    most = max(call.packets_sent, call.packets_received)
    if most and quality.packets_expected - quality.packets_lost > most:
        raise _rule_error("expected", "packets_expected")
