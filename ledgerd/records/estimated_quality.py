"""Calculates voice quality from delay, jitter and loss, if the platform reports no MOS.

The method is the E-model of ITU-T, or the simplified formula for a platform whose mapping names it.

If the platform does not report the one-way delay, it is calculated as in ``ledgerctl mos``: half the round trip, plus a
jitter buffer of twice the jitter, plus the codec's own delay. Losses count as random, because their distribution is not
known.

Source: docs/reference/quality.md, "Methods".
"""

from typing import Final

from msgspec.structs import replace

from ledger.cdr import AudioBand, CallRecord, Leg, MosKind, Observer, QualityMethod, talk_ms
from ledger.models import simplified_mos
from ledger.models.delay import total_us
from ledger.models.emodel import ONE_WAY_US_MAX
from ledger.models.mos_scales import mos_of_r
from ledger.models.quality_rating import PPM, Network, delay_budget
from ledger.models.rounding import divide_half_up
from ledger.models.tables import CODECS
from ledger.rules.mos_method_rules import EMODELS, Emodel
from ledger.rules.record_flags import RATABLE_MS, RATABLE_PACKETS
from ledgerd.cdr.platforms.parsed_calls import SourceQuality
from ledgerd.cdr.platforms.quality.codec_values import CodecValues, find_values
from ledgerd.cdr.platforms.quality.heard_audio import Heard, rate_r_milli
from ledgerd.cdr.platforms.quality.implausible_figures import BrokenRule

_G107: Final = next(model for model in EMODELS if model.method is QualityMethod.G107)
_MODEL_OF: Final[dict[int, Emodel]] = {row: model for model in EMODELS for row in model.impairments}
"""The E-model that can rate a codec, by the codec's row in the registry."""
_NO_INPUTS: Final = BrokenRule(
    "no MOS was reported, and computing one requires either the expected packet count and "
    "one-way delay, or round-trip time, jitter and loss"
)


def estimate_simplified(found: SourceQuality, record: CallRecord) -> SourceQuality | BrokenRule:
    """Return the quality by the simplified formula, which ignores the codec, or why it cannot be computed."""
    jitter_us = found.average.jitter_us
    loss_ppm = _loss_ppm(found)
    latency_us = found.average.rtt_us if found.one_way_us is None else found.one_way_us
    if not latency_us or jitter_us is None or loss_ppm is None:
        return BrokenRule("no MOS was reported, and the simplified formula needs latency, jitter and loss")
    talked_ms = talk_ms(record)
    if talked_ms < RATABLE_MS:
        return _too_short_error(talked_ms)
    mos_milli = simplified_mos.mos_milli(latency_us, jitter_us, loss_ppm)
    return _with_calculated_mos(found, QualityMethod.SIMPLIFIED, AudioBand.NARROWBAND, mos_milli, loss_ppm)


def estimate_by_counters(found: SourceQuality, record: CallRecord) -> SourceQuality | BrokenRule:
    """Return the quality by the E-model, from packet counts and one-way delay, or why it cannot be computed."""
    model = _MODEL_OF.get(record.codec)
    if model is None and values_beyond_registry(record.codec) is not None:
        return _NO_INPUTS
    if model is None:
        name = CODECS[record.codec].name if record.codec in CODECS else str(record.codec)
        return BrokenRule(f"no MOS was reported, and codec {name} has no confirmed parameters for computing one")
    lost = found.packets_lost
    expected = found.packets_expected
    one_way_us = found.one_way_us
    talked_ms = talk_ms(record)
    if one_way_us is not None and (0 < expected < RATABLE_PACKETS or talked_ms < RATABLE_MS):
        return BrokenRule(
            f"no MOS was reported, and {expected} packets in {talked_ms} ms of talk time are too few to "
            f"compute one (minimum: {RATABLE_PACKETS} in {RATABLE_MS} ms)"
        )
    if one_way_us is None or not expected:
        return _NO_INPUTS
    rating = model.rate(
        *model.impairments[record.codec],
        lost=lost,
        expected=expected,
        loss_events=found.loss_events,
        one_way_us=one_way_us,
    )
    if rating is None:
        return BrokenRule(f"no MOS was reported, and {model.name} cannot rate this loss and delay")
    r_milli, mos_milli = rating
    loss_ppm = divide_half_up(PPM * lost, expected)
    return _with_calculated_mos(found, model.method, model.band, mos_milli, loss_ppm, r_milli)


def estimate_quality(found: SourceQuality, record: CallRecord) -> SourceQuality | BrokenRule | None:
    """Return the quality by G.107, or the reason why it cannot be computed; None if an input is missing.

    The inputs are round trip, jitter, loss, and a known voice codec. A round trip of 0 counts as missing,
    because platforms write it if no report arrived.
    """
    if (values := values_beyond_registry(record.codec)) is not None:
        return _estimate_beyond_registry(found, record, values)
    rtt_us = found.average.rtt_us
    jitter_us = found.average.jitter_us
    loss_ppm = _loss_ppm(found)
    if not rtt_us or jitter_us is None or loss_ppm is None or min(rtt_us, jitter_us, loss_ppm) < 0:
        return None
    impairment = _G107.impairments.get(record.codec)
    if impairment is None:
        return None
    talked_ms = talk_ms(record)
    if talked_ms < RATABLE_MS:
        return _too_short_error(talked_ms)
    if rtt_us // 2 + 2 * jitter_us > ONE_WAY_US_MAX or loss_ppm >= PPM:
        return BrokenRule("no MOS was reported, and G.107 cannot rate this loss and delay")
    delay_us = total_us(delay_budget(CODECS[record.codec], Network(rtt_us, jitter_us, loss_ppm)))
    one_way_us = delay_us if found.one_way_us is None else found.one_way_us
    # The far side heard the packets that this carrier sent, not those that it received.
    far_side = Observer.CALLER if record.leg is Leg.TERMINATING else Observer.CALLEE
    received = 0 if found.observer is far_side else record.packets_received
    is_counted = received >= RATABLE_PACKETS
    if not is_counted:
        # The rating does not depend on the number of packets, so any will do; the record then has no counts.
        received = PPM - loss_ppm
    lost = divide_half_up(received * loss_ppm, PPM - loss_ppm)
    expected = received + lost
    events = max(1, divide_half_up(lost * received, expected)) if lost else 0
    rating = _G107.rate(*impairment, lost=lost, expected=expected, loss_events=events, one_way_us=one_way_us)
    if rating is None:
        return BrokenRule("no MOS was reported, and G.107 cannot rate this loss and delay")
    r_milli, mos_milli = rating
    counted = replace(
        found,
        one_way_us=one_way_us,
        packets_expected=expected if is_counted else 0,
        packets_lost=lost if is_counted else 0,
        packets_discarded=0,
        loss_events=events if is_counted else 0,
    )
    # Nodes recompute a MOS with method G107, for which they need the packet counts.
    method = QualityMethod.G107 if is_counted else QualityMethod.MEASURED
    loss_ppm = divide_half_up(PPM * lost, expected) if is_counted else loss_ppm
    return _with_calculated_mos(counted, method, _G107.band, mos_milli, loss_ppm, r_milli)


def values_beyond_registry(codec_row: int) -> CodecValues | None:
    """Return the values of a voice codec for which the registry has none, so that nodes cannot recompute its MOS."""
    codec = CODECS.get(codec_row)
    return find_values(codec.name) if codec is not None and codec.band and codec_row not in _MODEL_OF else None


def _estimate_beyond_registry(
    found: SourceQuality, record: CallRecord, values: CodecValues
) -> SourceQuality | BrokenRule | None:
    """Return the quality by the E-model of the codec's band, with the method ``measured``; None without the inputs."""
    rtt_us = found.average.rtt_us
    jitter_us = found.average.jitter_us
    loss_ppm = _loss_ppm(found)
    one_way_us = found.one_way_us
    if one_way_us is None and rtt_us and jitter_us is not None and min(rtt_us, jitter_us) >= 0:
        network = Network(rtt_us, min(jitter_us, ONE_WAY_US_MAX), 0)
        one_way_us = total_us(delay_budget(CODECS[record.codec], network))
    if one_way_us is None or loss_ppm is None:
        return None
    if talk_ms(record) < RATABLE_MS:
        return _too_short_error(talk_ms(record))
    if not (0 <= one_way_us <= ONE_WAY_US_MAX and 0 <= loss_ppm < PPM):
        return BrokenRule("no MOS was reported, and G.107 cannot rate this loss and delay")
    r_milli = rate_r_milli(values, Heard(found.observer, PPM, loss_ppm), one_way_us)
    found = replace(found, one_way_us=one_way_us)
    mos_milli = mos_of_r(r_milli, values.band)
    return _with_calculated_mos(found, QualityMethod.MEASURED, values.band, mos_milli, loss_ppm, r_milli)


def _loss_ppm(found: SourceQuality) -> int | None:
    """Return the packet loss in ppm, as reported or by the packets lost and expected; None if unknown."""
    lost = found.packets_lost
    expected = found.packets_expected
    if found.average.loss_ppm is None and 0 <= lost <= expected and expected:
        return divide_half_up(PPM * lost, expected)
    return found.average.loss_ppm


def _too_short_error(talked_ms: int) -> BrokenRule:
    """Return the reason why a call gets no calculated MOS: it is too short."""
    why = f"{talked_ms} ms of talk time is too short to compute one (minimum: {RATABLE_MS} ms)"
    return BrokenRule(f"no MOS was reported, and {why}")


def _with_calculated_mos(
    found: SourceQuality,
    method: QualityMethod,
    band: AudioBand,
    mos_milli: int,
    loss_ppm: int,
    r_milli: int | None = None,
) -> SourceQuality:
    """Return ``found`` with a calculated MOS, its method and the loss; ``lowest`` and ``highest`` become None."""
    average = replace(found.average, mos_milli=mos_milli, loss_ppm=loss_ppm)
    rated = {"method": method, "band": band, "kind": MosKind.CQ, "r_milli": r_milli}
    return replace(found, average=average, lowest=None, highest=None, **rated)
