"""Corrects rtpengine's MOS by what else the relay knows. One rule serves Kamailio, OpenSIPS and its own answers.

rtpengine's MOS is a mean over the RTCP reports that arrived, so it misses the times without reports. Therefore:

- A direction is rated by its cumulative loss, where that is worse than the relay's MOS. Loss that fits into the time
  before a re-INVITE does not count, because sequence numbers may advance during a hold.
- That loss, less the listener's key presses, counts only up to the loss in its worst report, or the share by which the
  sender's packets fall short of the talk time. rtpengine adds the gaps in the listener's own audio, which include its
  key presses, until its next report. From mr26.1 on, the count has only those gaps, and so is of the other direction.
- Outside hold, a direction is dead if its sender sent no RTP at all, or stopped both RTP and RTCP 15 s before the end,
  while the other side went on. The time for which it was dead counts as loss. In a fork, packets from before the answer
  may be another branch's, and do not count.
- If the relay's figures of one side were not found, the other side's MOS counts only if it is bad: the call is at
  least that bad, but may be worse than any good MOS.
- Above 15 % loss, where the formula of rtpengine 13 rises again, the MOS falls in a straight line instead.

The method stays that of the source, because averages are by method. No I/O, only integers.

Source: docs/spec/quality-models.md, "Calls through rtpengine".
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.cdr import AudioBand, Observer, QualityMethod
from ledger.models.quality_rating import PPM
from ledger.models.rtpengine13_mos import FALLING_LOSS_PPM_MAX, FULLBAND_CLOCK_HZ, MOS_MILLI_MIN, STEP_MILLI
from ledger.rules.record_flags import RATABLE_MS
from ledgerd.cdr.platforms.base import U32_MAX
from ledgerd.cdr.platforms.codec_names import PACKET_US_DEFAULT, find_codecs
from ledgerd.cdr.platforms.parsed_calls import (
    RelayedAudio,
    RelayedSide,
    SourceCall,
    SourceQuality,
    SourceQualityReading,
)
from ledgerd.cdr.platforms.quality.implausible_figures import remove_implausible
from ledgerd.cdr.platforms.quality.key_presses import count_key_packets, find_side_codec
from ledgerd.cdr.platforms.quality.rtpengine_formulas import METHODS, Formula, likely_formulas

DEAD_S: Final = 15
"""Three of RTCP's usual intervals. A phone that is merely silent still sends reports."""
PACKETS_MIN: Final = 250
"""Five seconds of audio. Among fewer packets, two or three lost ones would make a bad call."""
PACKET_MS_MIN: Final = 10
"""A cumulative loss of more than a packet in so many milliseconds is a jump in the sequence numbers."""
WORST_LOSS_PPM: Final = 400_000
"""The loss at which the falling MOS reaches 1.0. The formula of rtpengine 10 does so at about 35 %."""
PERCENT_PPM: Final = 10_000
LATE_START_US: Final = 1_000_000
"""By how much audio without loss may be shorter than the talk time."""
REINVITE_MS_MIN: Final = 2_000
"""The relay's times are whole seconds, so an offer or answer sooner after the answer may belong to the first INVITE."""
ANSWER_SLACK_MS: Final = 1_500
"""For the same reason, a packet this soon after the answer may have arrived before it."""
BAD_BELOW_MILLI: Final = 3_600
SIDE_NOT_FOUND: Final = "rtpengine's figures for one side were not found, so the call may be worse than the other side"

RELAYED_SIDE_FIELDS: Final = {"cumulative_loss": U32_MAX, "last_rtp": U32_MAX, "last_rtcp": U32_MAX, "on_hold": 1}
"""The fields that both ledger.cfg files write for each side, with ``_a`` or ``_b``, and their largest values."""
FORKED_FIELD: Final = "media_forked"
NEGOTIATED_FIELD: Final = "media_negotiated_at"

_NO_FIGURES: Final = SourceQualityReading(0, 0, 0, 0)


def has_relayed_fields(contains: Callable[[str], bool]) -> bool:
    """Return whether a proxy's CDR describes at least one side at the relay. contains: whether it has a field."""
    return contains("last_rtp_a") or contains("last_rtp_b")


def read_relayed_audio(read_number: Callable[[str, int], int | None], method: QualityMethod) -> RelayedAudio:
    """Return what a proxy's CDR states about the relay. read_number: returns a field, given its name and maximum."""

    def read_side(suffix: str) -> RelayedSide:
        lost, last_rtp_s, last_rtcp_s, on_hold = (
            read_number(name + suffix, most) for name, most in RELAYED_SIDE_FIELDS.items()
        )
        # If the flag is unknown, silence proves nothing.
        return RelayedSide(lost=lost, last_rtp_s=last_rtp_s, last_rtcp_s=last_rtcp_s, is_held=on_hold != 0)

    return RelayedAudio(
        caller=read_side("_a"),
        callee=read_side("_b"),
        method=method,
        is_forked=bool(read_number(FORKED_FIELD, 1)),
        negotiated_s=read_number(NEGOTIATED_FIELD, U32_MAX) or 0,
    )


class _Direction(NamedTuple):
    """The audio that one side, the observer, should have heard."""

    observer: Observer
    listener: RelayedSide
    sender: RelayedSide
    listener_packets: int | None
    listener_octets: int | None
    sender_packets: int | None
    sender_octets: int | None


class _Missed(NamedTuple):
    """What a direction lacks."""

    observer: Observer
    lost_ppm: int
    dead_ms: int


def correct_relay_qualities(call: SourceCall) -> Sequence[SourceQuality]:
    """Return the qualities of a call, with those of rtpengine corrected by the rule."""
    qualities = _rate_missed_audio(call)
    unfound = _find_sides_without_packets(call)
    if not unfound and not _lacks_reports_of_fork(call):
        return qualities
    return without_good_relay_mos(
        quality for quality in qualities if quality.method not in METHODS or quality.observer not in unfound
    )


def without_good_relay_mos(qualities: Iterable[SourceQuality]) -> list[SourceQuality]:
    """Return the qualities that still count if the relay's figures may lack a side."""
    return [
        quality
        for quality in qualities
        if quality.method not in METHODS or 0 < quality.average.mos_milli < BAD_BELOW_MILLI or _has_heavy_loss(quality)
    ]


def _find_sides_without_packets(call: SourceCall) -> set[Observer]:
    """Return the sides whose packets were not found.

    In a fork, rtpengine may count the callee's under another branch. The caller has one tag for all branches, so its
    count of 0 is true, provided that the relay has the callee's packets.
    """
    if call.relayed is None:
        return set()
    counted = {Observer.CALLER: call.caller_packets, Observer.CALLEE: call.callee_packets}
    may_be_confused = call.relayed.is_forked and not call.callee_packets
    return {side for side, packets in counted.items() if packets is None or (may_be_confused and not packets)}


def _lacks_reports_of_fork(call: SourceCall) -> bool:
    """Return whether a side of a forked call sent RTCP, but has no figures. rtpengine 10 loses them at random."""
    relayed = call.relayed
    if relayed is None or not relayed.is_forked:
        return False
    rated = {quality.observer for quality in call.qualities}
    sides = {Observer.CALLER: relayed.caller, Observer.CALLEE: relayed.callee}
    return any(side.last_rtcp_s is not None and observer not in rated for observer, side in sides.items())


def _rate_missed_audio(call: SourceCall) -> Sequence[SourceQuality]:
    missed = _find_missed_audio(call)
    has_heavy_loss = any(map(_has_heavy_loss, call.qualities))
    if not missed and not has_heavy_loss:
        return call.qualities
    formula = _find_formula(call)
    qualities = list(call.qualities)
    if formula.method is QualityMethod.RTPENGINE_13 and formula.band is AudioBand.NARROWBAND:
        qualities = [
            _undo_rise(quality, formula, call) if _has_heavy_loss(quality) else quality for quality in qualities
        ]
    # A phone's or probe's own figures for a direction are more exact than the relay's.
    measured_elsewhere = {quality.observer for quality in qualities if quality.method not in METHODS}
    missed = [direction for direction in missed if direction.observer not in measured_elsewhere]
    return _apply_missed_audio(qualities, missed, formula, call) if missed else qualities


def _has_heavy_loss(quality: SourceQuality) -> bool:
    for reading in (quality.average, quality.lowest, quality.highest):
        if reading is not None and FALLING_LOSS_PPM_MAX < (reading.loss_ppm or 0) <= PPM:
            return quality.method in METHODS
    return False


def _find_formula(call: SourceCall) -> Formula:
    methods = [quality.method for quality in call.qualities if quality.method in METHODS]
    named = methods[0] if methods or call.relayed is None else call.relayed.method
    is_fullband = any(codec.clock_hz == FULLBAND_CLOCK_HZ for codec in find_codecs(call.codec))
    return likely_formulas(call.qualities, named, fullband=is_fullband)[0]


def _find_missed_audio(call: SourceCall) -> list[_Missed]:
    """Return the directions that are dead, or have a cumulative loss of at least 1 %."""
    relayed = call.relayed
    talk_ms = call.end_ms - call.answer_ms
    if relayed is None or not call.answer_ms or talk_ms < RATABLE_MS:
        return []
    must_flow = not (relayed.caller.is_held or relayed.callee.is_held)
    from_caller = call.caller_packets, call.caller_octets
    from_callee = call.callee_packets, call.callee_octets
    unfound = _find_sides_without_packets(call)
    missed = []
    for direction in (
        _Direction(Observer.CALLER, relayed.caller, relayed.callee, *from_caller, *from_callee),
        _Direction(Observer.CALLEE, relayed.callee, relayed.caller, *from_callee, *from_caller),
    ):
        may_be_hold = (direction.listener.lost or 0) * PACKET_MS_MIN <= _before_reinvite_ms(call)
        lost_ppm = 0 if may_be_hold else _cumulative_loss_ppm(direction, call)
        is_sender_found = not unfound - {direction.observer}
        dead_ms = _dead_ms(direction, talk_ms, is_forked=relayed.is_forked) if must_flow and is_sender_found else 0
        if lost_ppm or dead_ms:
            missed.append(_Missed(direction.observer, lost_ppm, dead_ms))
    return missed


def has_misleading_counters(call: SourceCall) -> bool:
    """Return whether a hold, a re-INVITE or a fork may have changed the relay's packet counters."""
    relayed = call.relayed
    if relayed is None:
        return False
    return relayed.caller.is_held or relayed.callee.is_held or relayed.is_forked or _before_reinvite_ms(call) > 0


def _before_reinvite_ms(call: SourceCall) -> int:
    """Return the talk time before the last re-INVITE, in which the call may have been on hold; 0 without one."""
    negotiated_s = call.relayed.negotiated_s if call.relayed else 0
    before_ms = call.setup_ms + 1000 * negotiated_s - call.answer_ms
    return before_ms if before_ms >= REINVITE_MS_MIN else 0


def _cumulative_loss_ppm(direction: _Direction, call: SourceCall) -> int:
    """Return the share of packets that the listener missed, rounded down to whole percents as rtpengine does.

    Packets that were lost beyond the relay are counted twice in the total, which errs in the call's favour.
    """
    lost = direction.listener.lost or 0
    if not lost or not direction.sender_packets or lost > (call.end_ms - call.setup_ms) // PACKET_MS_MIN:
        return 0
    lost -= count_key_packets(call, direction.listener_packets, direction.listener_octets)
    total = lost + direction.sender_packets
    if lost <= 0 or total < PACKETS_MIN:
        return 0
    confirmed_ppm = max(_worst_report_ppm(direction, call), _shortfall_ppm(direction, call, lost))
    return min(PPM * lost // total, confirmed_ppm) // PERCENT_PPM * PERCENT_PPM


def _worst_report_ppm(direction: _Direction, call: SourceCall) -> int:
    """Return the highest loss in the listener's readings. With rtpengine 13, that may be the one with the best MOS."""
    own = (quality for quality in call.qualities if quality.observer is direction.observer)
    readings = (reading for quality in own for reading in (quality.average, quality.lowest, quality.highest))
    return max((reading.loss_ppm or 0 for reading in readings if reading is not None), default=0)


def _shortfall_ppm(direction: _Direction, call: SourceCall, lost: int) -> int:
    """Return the share of the talk time for which the relay has no packets from the sender, if that may be loss."""
    codec = find_side_codec(call, direction.sender_packets, direction.sender_octets)
    packet_us = (codec and codec.packet_us) or PACKET_US_DEFAULT
    talk_us = 1000 * (call.end_ms - call.answer_ms)
    missing_us = talk_us - (direction.sender_packets or 0) * packet_us
    # If key presses cannot be subtracted, only two counts that agree tell an outage from keys sent to a silent phone.
    may_include_keys = codec is not None and not codec.payload_octets
    counts_agree = 10 * abs(lost * packet_us - missing_us) <= missing_us
    if missing_us <= LATE_START_US or (may_include_keys and not counts_agree):
        return 0
    return PPM * missing_us // talk_us


def _dead_ms(direction: _Direction, talk_ms: int, *, is_forked: bool) -> int:
    """Return for how long a direction was dead at the end of the call; 0 if it was not.

    The end is the listener's last packet, so that only the relay's clock is used. If nothing came from the listener
    either, the audio may have bypassed the relay.
    """
    sender = direction.sender
    listener_rtp_s = direction.listener.last_rtp_s if direction.listener_packets else None
    end_s = max(listener_rtp_s or 0, direction.listener.last_rtcp_s or 0)
    if not sender.last_rtp_s:
        return 0
    silent_ms = 1000 * (end_s - sender.last_rtp_s)
    since_answer_ms = talk_ms - ANSWER_SLACK_MS
    has_only_ringback = is_forked and silent_ms >= since_answer_ms
    if not direction.sender_packets or has_only_ringback:
        # The time is that of the sender's last offer or answer, which may have ended a hold a moment ago.
        return talk_ms if silent_ms >= RATABLE_MS else 0
    # A phone that never sends RTCP cannot be told from a muted one.
    if sender.last_rtcp_s is None or (is_forked and 1000 * (end_s - sender.last_rtcp_s) >= since_answer_ms):
        return 0
    has_stopped = end_s - max(sender.last_rtp_s, sender.last_rtcp_s) >= DEAD_S
    return min(silent_ms, talk_ms) if has_stopped else 0


def _apply_missed_audio(
    qualities: list[SourceQuality], missed: Sequence[_Missed], formula: Formula, call: SourceCall
) -> list[SourceQuality]:
    """Return ``qualities`` with the worse direction rated by what it missed, if that makes the call worse.

    The better direction keeps the relay's figures. Between two reports, rtpengine adds the gaps in a side's own stream
    to its cumulative loss, so a small count there may belong to the worse direction.
    """
    reported = {quality.observer: quality for quality in qualities if quality.average.mos_milli}
    relay_milli = min((quality.average.mos_milli for quality in reported.values()), default=0)
    talk_ms = call.end_ms - call.answer_ms
    candidates = []
    for direction in missed:
        known = reported.get(direction.observer) or reported.get(Observer.BOTH)
        if known is None or known.method not in METHODS:
            known = SourceQuality(direction.observer, 0, _NO_FIGURES, method=formula.method)
        own_loss_ppm = min(known.average.loss_ppm or 0, PPM) if known.observer is direction.observer else 0
        if direction.dead_ms or direction.lost_ppm > own_loss_ppm:
            heard_ppm = (PPM - max(direction.lost_ppm, own_loss_ppm)) * (talk_ms - direction.dead_ms) // talk_ms
            rated = _rate_by_loss(replace(known, observer=direction.observer), PPM - heard_ppm, formula, call)
            if direction.dead_ms or rated.average.mos_milli < relay_milli:
                candidates.append(rated)
    if not candidates:
        return qualities
    worst = min(candidates, key=lambda quality: (quality.average.mos_milli, -(quality.average.loss_ppm or 0)))
    if [quality.average.loss_ppm for quality in candidates] == [PPM, PPM]:
        worst = replace(worst, observer=Observer.BOTH)
    outdated = {worst.observer, Observer.BOTH}
    others = [quality for quality in qualities if quality.method not in METHODS or quality.observer not in outdated]
    corrected = [worst, *others]
    dead_ms = max(direction.dead_ms for direction in missed)
    # The rules accept a reading with 100 % loss only from the formula that rates it 1.0.
    if not dead_ms or formula.method is not QualityMethod.RTPENGINE_10:
        return corrected
    dead_air = SourceQualityReading(MOS_MILLI_MIN, 0, 0, PPM, call.end_ms - call.setup_ms - dead_ms)
    return [replace(quality, lowest=dead_air) if quality.method in METHODS else quality for quality in corrected]


def _undo_rise(quality: SourceQuality, formula: Formula, call: SourceCall) -> SourceQuality:
    """Return a quality of rtpengine 13 whose reports had heavy loss, rated by its mean loss if that is worse."""
    loss_ppm = quality.average.loss_ppm
    if not quality.average.mos_milli or loss_ppm is None or loss_ppm > PPM:
        return quality
    # The report after a hold may count all of it as loss.
    extremes = filter(None, (quality.lowest, quality.highest))
    has_good_report = any((reading.loss_ppm or 0) <= FALLING_LOSS_PPM_MAX for reading in extremes)
    is_one_report = has_good_report and quality.samples is not None and loss_ppm * quality.samples <= PPM
    if is_one_report and _before_reinvite_ms(call):
        return quality
    return _rate_by_loss(quality, loss_ppm, formula, call)


def _rate_by_loss(quality: SourceQuality, loss_ppm: int, formula: Formula, call: SourceCall) -> SourceQuality:
    """Return a quality with this mean loss, and with the MOS for it unless the relay's is worse."""
    mean = remove_implausible(quality, call.end_ms - call.setup_ms, []).average
    mos_milli = _falling_mos_milli(formula, mean.rtt_us or 0, mean.jitter_us or 0, loss_ppm)
    mos_milli = min(mos_milli, mean.mos_milli or mos_milli)
    lowest = quality.lowest
    highest = quality.highest
    # The rules require that the mean is between the worst and the best reading.
    if lowest is not None and lowest.mos_milli > mos_milli:
        lowest = None
    if formula.method is QualityMethod.RTPENGINE_13 and highest and (highest.loss_ppm or 0) > FALLING_LOSS_PPM_MAX:
        highest = None
    average = replace(quality.average, mos_milli=mos_milli, loss_ppm=loss_ppm)
    return replace(quality, average=average, lowest=lowest, highest=highest)


def _falling_mos_milli(formula: Formula, rtt_us: int, jitter_us: int, loss_ppm: int) -> int:
    """Return the formula's MOS; for rtpengine 13 above 15 % loss, one on a straight line from there down to 1.0."""
    if formula.method is QualityMethod.RTPENGINE_10 or loss_ppm <= FALLING_LOSS_PPM_MAX:
        return formula.rate(rtt_us, jitter_us, loss_ppm)
    above_worst_milli = formula.rate(rtt_us, jitter_us, FALLING_LOSS_PPM_MAX) - MOS_MILLI_MIN
    left_milli = above_worst_milli * max(WORST_LOSS_PPM - loss_ppm, 0) // (WORST_LOSS_PPM - FALLING_LOSS_PPM_MAX)
    return MOS_MILLI_MIN + left_milli // STEP_MILLI * STEP_MILLI
