"""Works out how good a call was on each partner's side of the media relay. No I/O.

Each end reports the loss of a whole direction, which crosses both sides. The relay's packet counters show how much of
it was already missing on arrival, and so on which side it happened.

Source: docs/spec/quality-models.md, "Each side of a call".
"""

import re
from typing import Final, NamedTuple

from ledger.cdr import Observer
from ledger.models.quality_rating import PPM
from ledger.models.rtpengine13_mos import FALLING_LOSS_PPM_MAX, FULLBAND_CLOCK_HZ
from ledger.models.tables import Codec
from ledgerd.cdr.platforms.codec_names import PACKET_US_DEFAULT, find_codecs
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.quality.relayed_audio import LATE_START_US, PERCENT_PPM, correct_relay_qualities
from ledgerd.cdr.platforms.quality.rtpengine_formulas import METHODS, likely_formulas

GOOD_MILLI: Final = 4_000
"""From this MOS on, delay and jitter do not need to be located."""
EDGE_PACKETS: Final = 5
"""By how much a stream without loss may differ from the talk time."""

_CALLER = Observer.CALLER
_CALLEE = Observer.CALLEE
_SIDE_ROUND_TRIP: Final = re.compile(r'rtt_leg_avg_([ab])(?:=|":")([0-9]{1,9})\b', re.ASCII)


class SideGains(NamedTuple):
    """By how much the MOS x 1000 of each side exceeds that of the call's record."""

    incoming: int
    outgoing: int


_AS_RECORDED: Final = SideGains(0, 0)


class _Loss(NamedTuple):
    """The loss of one direction in ppm, by where it happened."""

    before_relay: int
    after_relay: int


def find_side_gains(call: SourceCall, ringing_ms: int | None) -> SideGains | None:
    """Return how much better each side of a call was than the whole; None if its CDR does not show that.

    ringing_ms: when the callee's side began to ring, after the call's setup; None if that is unknown.
    """
    if call.outgoing is not None and call.outgoing.qualities:
        return _AS_RECORDED
    by_caller = by_callee = None
    qualities = correct_relay_qualities(call)
    for quality in qualities:
        if quality.observer is _CALLER:
            by_caller = quality
        elif quality.observer is _CALLEE:
            by_callee = quality
    if by_caller is None or by_callee is None:
        return None
    one = by_caller.average
    other = by_callee.average
    if one.loss_ppm == 0 == other.loss_ppm and one.mos_milli >= GOOD_MILLI <= other.mos_milli:
        return _AS_RECORDED
    if by_caller.method not in METHODS or by_callee.method not in METHODS or not call.answer_ms:
        return None
    call_milli = min(qualities, key=rank_worst_first).average.mos_milli
    return _rate_sides(call, by_caller, by_callee, ringing_ms=ringing_ms, call_milli=call_milli)


def _rate_sides(
    call: SourceCall, by_caller: SourceQuality, by_callee: SourceQuality, *, ringing_ms: int | None, call_milli: int
) -> SideGains | None:
    """Return the gains of an impaired call, by the formula with which rtpengine rated it."""
    backward = by_caller.average
    forward = by_callee.average
    codec = _codec_of(call)
    sent = count_sent(
        talk_ms=call.end_ms - call.answer_ms,
        ringing_ms=call.answer_ms - call.setup_ms - (ringing_ms or 0),
        is_ringing_known=ringing_ms is not None,
        packets=max(call.caller_packets or 0, call.callee_packets or 0),
        packet_us=(codec and codec.packet_us) or PACKET_US_DEFAULT,
    )
    to_callee = _locate_loss(forward.loss_ppm, call.caller_packets, sent)
    to_caller = _locate_loss(backward.loss_ppm, call.callee_packets, sent)
    if to_callee is None or to_caller is None or not (forward.mos_milli and backward.mos_milli):
        return None
    is_fullband = codec is not None and codec.clock_hz == FULLBAND_CLOCK_HZ
    rate = likely_formulas(call.qualities, by_caller.method, fullband=is_fullband)[0].rate
    round_trips = {side: int(digits) for side, digits in _SIDE_ROUND_TRIP.findall(call.raw)}
    # Jitter is only reported for a whole direction, and so is the round trip in some CDRs.
    for heard in (forward, backward):
        if rate(0 if len(round_trips) == 2 else heard.rtt_us or 0, heard.jitter_us or 0, 0) < GOOD_MILLI:
            return None

    def rate_path(heard: SourceQualityReading, loss_ppm: int, side: str) -> int:
        rtt_us = heard.rtt_us or 0
        own_rtt_us = min(round_trips.get(side, rtt_us), rtt_us)
        if loss_ppm > FALLING_LOSS_PPM_MAX and loss_ppm == heard.loss_ppm:
            return heard.mos_milli
        whole = rate(rtt_us, heard.jitter_us or 0, min(heard.loss_ppm or 0, FALLING_LOSS_PPM_MAX))
        own = rate(own_rtt_us, heard.jitter_us or 0, min(loss_ppm, FALLING_LOSS_PPM_MAX))
        # A mean of several MOS differs from the MOS of the mean figures, so the reported one is kept where it applies.
        return heard.mos_milli if own == whole else own

    incoming = min(rate_path(forward, to_callee.before_relay, "a"), rate_path(backward, to_caller.after_relay, "a"))
    outgoing = min(rate_path(forward, to_callee.after_relay, "b"), rate_path(backward, to_caller.before_relay, "b"))
    return SideGains(max(incoming - call_milli, 0), max(outgoing - call_milli, 0))


def rank_worst_first(quality: SourceQuality) -> tuple[int, int]:
    """Return a key that sorts the directions of a call, the worse first. Those without a MOS come last, by loss."""
    mean = quality.average
    if not mean.mos_milli:
        expected = quality.packets_expected
        return 2, -(mean.loss_ppm or (PPM * quality.packets_lost // expected if expected else 0))
    # Beyond this loss, the MOS of rtpengine 13 rises again.
    is_heavy_loss = (mean.loss_ppm or 0) > FALLING_LOSS_PPM_MAX and quality.method in METHODS
    return 0 if is_heavy_loss else 1, mean.mos_milli


def _codec_of(call: SourceCall) -> Codec | None:
    """Return the call's codec, with the packet size that the counters show."""
    rows = find_codecs(call.codec)
    payload_octets = round((call.caller_octets or 0) / (call.caller_packets or 1))
    return next((row for row in rows if row.payload_octets == payload_octets), rows[0] if rows else None)


class SentPackets(NamedTuple):
    """How many packets an end has sent, unless it paused."""

    talking: int
    ringing_max: int
    """The most that it may have sent before the answer, as early media."""
    is_ringing_known: bool


def count_sent(*, talk_ms: int, ringing_ms: int, is_ringing_known: bool, packets: int, packet_us: int) -> SentPackets:
    """Return how many packets each end of a call has sent. packets: the higher of the relay's two counters."""
    talking = 1000 * talk_ms // packet_us
    if 0 < talking - packets <= LATE_START_US // packet_us:
        talking = packets
    return SentPackets(talking, 1000 * max(ringing_ms, 0) // packet_us, is_ringing_known)


def is_lost_before_relay(loss_ppm: int, arrived: int, sent: SentPackets) -> bool | None:
    """Return whether all of a direction's loss was before the relay, or all after it; None if neither is certain."""
    loss = _locate_loss(loss_ppm, arrived, sent)
    if loss is None or bool(loss.before_relay) == bool(loss.after_relay):
        return None
    if loss.before_relay:
        return True
    # A counter also looks complete if early media has made up for the loss. Unless it fits the talk time to a few
    # packets, that may be early media of any length.
    with_ringing = sent.talking + sent.ringing_max
    is_exact = min(abs(arrived - sent.talking), abs(arrived - with_ringing)) <= EDGE_PACKETS
    may_hide_loss = 3 * loss_ppm * with_ringing <= 4 * PPM * (with_ringing - arrived)
    is_ambiguous = _lacks_all(with_ringing - arrived, with_ringing, loss_ppm) if is_exact else may_hide_loss
    return None if is_ambiguous else False


def _locate_loss(loss_ppm: int | None, arrived: int | None, sent: SentPackets) -> _Loss | None:
    """Return where a direction lost its packets; None if the counter fits no explanation, or more than one.

    arrived: the packets that the relay received from the direction's sender.
    """
    if not loss_ppm:
        return None if loss_ppm is None else _Loss(0, 0)
    # rtpengine rounds loss down to whole percents. If so little cannot be located, it counts on both sides.
    unlocated = _Loss(loss_ppm, loss_ppm) if loss_ppm <= PERCENT_PPM else None
    lost = sent.talking * loss_ppm // PPM
    if not arrived or lost < 3 * EDGE_PACKETS:
        return unlocated
    counts = (sent.talking, sent.talking + sent.ringing_max) if sent.is_ringing_known else (sent.talking,)
    surplus = min(abs(arrived - count) for count in counts)
    is_complete = surplus <= lost // 4
    lacks_all = any(_lacks_all(count - arrived, count, loss_ppm) for count in counts)
    if surplus <= EDGE_PACKETS or (is_complete and not lacks_all):
        return _Loss(0, loss_ppm)
    if lacks_all:
        return unlocated if is_complete else _Loss(loss_ppm, 0)
    missing = sent.talking - arrived
    # With early media, a part of the shortfall may be hidden.
    if 0 < missing < lost and sent.ringing_max <= lost // 4:
        before_ppm = PPM * missing // sent.talking
        return _Loss(before_ppm, PPM * (loss_ppm - before_ppm) // (PPM - before_ppm))
    return unlocated


def _lacks_all(missing: int, sent: int, loss_ppm: int) -> bool:
    """Return whether the packets that never reached the relay account for the reported loss, within a quarter."""
    return 3 * loss_ppm * sent <= 4 * PPM * missing <= 5 * (loss_ppm + PERCENT_PPM) * sent
