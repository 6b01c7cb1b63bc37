"""Says where a bad call between two members lost its packets.

The listener reports the loss of the whole way. Each member's relay counts the packets that reached it. So the packets
were lost before the first relay, between the two, or after the second. A wrong accusation is worse than none: whatever
fits more than one explanation is unknown.

Source: docs/operate/pairs.md, "Where packets were lost".
"""

from typing import Final, NamedTuple

from ledger.cdr import Observer
from ledger.models.quality_rating import PPM
from ledger.models.tables import CODECS
from ledgerd.cdr.platforms.codec_names import PACKET_US_DEFAULT
from ledgerd.cdr.platforms.quality.relayed_audio import PERCENT_PPM
from ledgerd.cdr.platforms.quality.rtpengine_formulas import METHODS
from ledgerd.cdr.platforms.quality.side_quality import count_sent, is_lost_before_relay
from ledgerd.pairs.call_records import BAD_LOSS_PPM, MarkedCall, MemberRecord

BETWEEN: Final = "between"
UNKNOWN: Final = "unknown"
MEMBER: Final = "member"
LATE_START_MS: Final = 2_000
"""Audio may begin this long after the answer."""
MATCH_PERCENT: Final = 10
"""How closely the packets that a relay lacks must match the reported loss to name the sender's member."""


class LossSide(NamedTuple):
    """Where packets were likely lost: MEMBER, BETWEEN or UNKNOWN."""

    place: str
    member_id: str = ""
    reason: str = ""
    """Why it is unknown: one of ``ledgerd.base.schemas.pairs.UNKNOWN_SIDES``."""


def locate_loss(sending: MarkedCall, receiving: MarkedCall) -> LossSide:
    """Return the side of a bad call. sending: the record of the member that passed the call to the other."""
    if reason := _why_not_located(sending, receiving):
        return LossSide(UNKNOWN, reason=reason)
    # A record has the worse direction. If both directions lose packets, the two records may have one each.
    losses = {
        (call.record.member_id, rating.observer): rating.loss_ppm
        for call in (sending, receiving)
        if (rating := call.record.rating) and rating.loss_ppm >= BAD_LOSS_PPM
    }
    if not losses:
        return LossSide(UNKNOWN, reason="no_loss")
    if any(listener not in {Observer.CALLER, Observer.CALLEE} for _, listener in losses):
        # Loss between the relays shows in their counters alone, and names no member.
        is_between = any(
            _locate_direction(sending, receiving, loss_ppm, is_to_callee=is_to_callee) == LossSide(BETWEEN)
            for loss_ppm in losses.values()
            for is_to_callee in (True, False)
        )
        return LossSide(BETWEEN) if is_between else LossSide(UNKNOWN, reason="direction")
    by_record = {
        member_id: _locate_direction(sending, receiving, loss_ppm, is_to_callee=listener == Observer.CALLEE)
        for (member_id, listener), loss_ppm in losses.items()
    }
    sides = {side for side in by_record.values() if side is not None}
    if len(sides) != 1:
        return LossSide(UNKNOWN, reason="counters")
    (side,) = sides
    # A rival's figures alone never name a member.
    is_confirmed = side.place == BETWEEN or by_record.get(side.member_id) == side
    return side if is_confirmed else LossSide(UNKNOWN, reason="unconfirmed")


def _locate_direction(
    sending: MarkedCall, receiving: MarkedCall, loss_ppm: int, *, is_to_callee: bool
) -> LossSide | None:
    first, second = (sending, receiving) if is_to_callee else (receiving, sending)
    match [_lacks_packets(call, loss_ppm, is_to_callee=is_to_callee) for call in (first, second)]:
        case False, True:
            return LossSide(BETWEEN)
        case True, True if not _may_have_paused(first.record, loss_ppm, is_to_callee=is_to_callee):
            return LossSide(MEMBER, first.record.member_id)
        case False, False:
            return LossSide(MEMBER, second.record.member_id)
        case _:
            return None


def _why_not_located(sending: MarkedCall, receiving: MarkedCall) -> str:
    records = sending.record, receiving.record
    if not all(map(_is_from_rtpengine, records)):
        return "platform"
    if not sending.sender or not receiving.sender:
        return "agreement"
    if sending.half.has_hold or receiving.half.has_hold:
        return "hold"
    if sending.half.is_rounded or receiving.half.is_rounded:
        return "rounded"
    return "codecs" if sending.record.codec != receiving.record.codec else ""


def _is_from_rtpengine(record: MemberRecord) -> bool:
    return record.rating is not None and record.rating.method in METHODS


def _lacks_packets(call: MarkedCall, loss_ppm: int, *, is_to_callee: bool) -> bool | None:
    """Return whether the lost packets were already missing at a member's relay; None if its counter does not say."""
    record = call.record
    sent = count_sent(
        talk_ms=record.talk_ms,
        # Without a post-dial delay, early media may have begun with the call.
        ringing_ms=record.answer_ms - record.setup_ms - (call.half.post_dial_ms or 0),
        is_ringing_known=True,
        packets=max(record.from_caller, record.from_callee),
        packet_us=_packet_us(record),
    )
    return is_lost_before_relay(loss_ppm, record.from_caller if is_to_callee else record.from_callee, sent)


def _may_have_paused(record: MemberRecord, loss_ppm: int, *, is_to_callee: bool) -> bool:
    """Return whether the packets that a relay lacks may never have been sent, so that the loss happened later."""
    arrived = record.from_caller if is_to_callee else record.from_callee
    has_comfort_noise = record.has_mixed_sizes[0 if is_to_callee else 1]
    packet_us = _packet_us(record)
    talking = 1000 * record.talk_ms // packet_us
    ringing = 1000 * (record.answer_ms - record.setup_ms) // packet_us
    # The sender may have begun at any time while it rang, which only adds to the shortfall.
    least_ppm, most_ppm = (PPM * (sent - arrived) // max(sent, 1) for sent in (talking, talking + ringing))
    # rtpengine rounds loss down to whole percents.
    margin_ppm = loss_ppm * MATCH_PERCENT // 100
    matches_loss = least_ppm <= loss_ppm + PERCENT_PPM + margin_ppm and most_ppm >= loss_ppm - margin_ppm
    may_be_late_start = loss_ppm * record.talk_ms <= PPM * LATE_START_MS
    return has_comfort_noise or may_be_late_start or not matches_loss


def _packet_us(record: MemberRecord) -> int:
    codec = CODECS.get(record.codec)
    return (codec and codec.packet_us) or PACKET_US_DEFAULT
