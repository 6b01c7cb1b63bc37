"""Reads the corrections that shift a carrier's times.

A shift applies only once the partner's service has confirmed it. A release that cannot read it never does, so the two
carriers always compute their statements from the same times.

Source: docs/settle/balances.md, "Shift your times".
"""

from collections.abc import Iterator
from typing import Final, Literal, NamedTuple

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.billing.formats.account_parts import TimeShift
from ledgerd.carrier.billing.terms.partner_terms import AppliedShift
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedMessage
from ledgerd.carrier.settlement.messages.partner_messages import ShiftConfirmation
from ledgerd.rating.periods import DAYS_MAX

CONFIRMATION_DAYS: Final = 7
"""A shift expires after this long, so that it does not apply after the difference was settled in another way."""
SPAN_MS_MAX: Final = (DAYS_MAX + 2) * DAY_MS


class SentShift(NamedTuple):
    """A shift by either carrier."""

    id: bytes
    message: ReceivedMessage
    shift: TimeShift
    confirmed_height: int | None

    def state_at(self, time_ms: int) -> Literal["applied", "waiting", "expired"]:
        """Return whether it applies, or can still be confirmed."""
        if self.confirmed_height is not None:
            return "applied"
        return "waiting" if _is_in_time(self.message, time_ms) else "expired"


def _is_in_time(message: ReceivedMessage, time_ms: int) -> bool:
    return not message.time_ms or time_ms <= message.time_ms + CONFIRMATION_DAYS * DAY_MS


def find_shifts(mail: Correspondence) -> Iterator[SentShift]:
    """Yield the valid shifts of both carriers, the earliest first."""
    confirmations = list(mail.account_messages(ShiftConfirmation))
    for tx_id, message, shift in mail.account_messages(TimeShift):
        heights = (
            answer.height
            for _, answer, confirmation in confirmations
            if confirmation.shift_id == tx_id
            and answer.sender != message.sender
            and answer.height >= message.height
            and _is_in_time(message, answer.time_ms)
        )
        if 0 < shift.until_ms - shift.from_ms <= SPAN_MS_MAX:
            yield SentShift(tx_id, message, shift, next(heights, None))


def find_applied_shifts(own: str, mail: Correspondence) -> list[AppliedShift]:
    """Return the confirmed shifts of both carriers, the earliest first."""
    return [
        AppliedShift(
            is_ours=message.sender == own,
            from_ms=shift.from_ms,
            until_ms=shift.until_ms,
            shift_ms=shift.minutes * MINUTE_MS,
            height=message.height,
            confirmed_height=confirmed_height,
        )
        for _, message, shift, confirmed_height in find_shifts(mail)
        if confirmed_height is not None
    ]
