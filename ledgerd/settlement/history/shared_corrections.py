"""Reads the corrections of two carriers from their messages, including the shifts of their times.

Source: docs/settle/balances.md, "Correct your records".
"""

from __future__ import annotations

from ledger.util.time_units import MINUTE_MS
from ledgerd.billing.accounts.views import CorrectionView, ShiftView
from ledgerd.billing.formats.account_parts import SHIFT_DAYS, Correction
from ledgerd.billing.formats.comments import comment_text
from ledgerd.billing.terms.correction_history import CorrectionHistory, MadeCorrection
from ledgerd.billing.terms.partner_terms import TermsChange
from ledgerd.rating.periods import format_day, format_time_offset
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.history.shift_history import SentShift, find_shifts
from ledgerd.settlement.messages.correspondence import Correspondence


class SharedCorrections(CorrectionHistory):
    """The corrections of both carriers."""

    def __init__(self, own: str, partner: str, mail: Correspondence) -> None:
        sent = (
            MadeCorrection(tx_id, message.sender, message.height, message.time_ms, correction=correction)
            for tx_id, message, correction in mail.account_messages(Correction)
        )
        super().__init__(own, partner, sent)
        self._shifts = list(find_shifts(mail))

    @property
    def margin_days(self) -> int:
        """By how many days a shift may have moved a call from its record."""
        return SHIFT_DAYS if any(sent.confirmed_height for sent in self._shifts) else 0

    def changes(self) -> list[TermsChange]:
        """Return the days whose calls each correction and each confirmed shift changes."""
        shifts = (
            self._change(sent.id, sent.days, sent.confirmed_height) for sent in self._shifts if sent.confirmed_height
        )
        return [*super().changes(), *shifts]

    def describe(self) -> list[CorrectionView]:
        """Return the corrections and shifts as users see them, the earliest first."""
        shifts = (_describe_shift(self._partner, sent) for sent in self._shifts)
        return sorted([*super().describe(), *shifts], key=lambda view: view.height)


def _describe_shift(partner: str, sent: SentShift) -> CorrectionView:
    shift, (first_day, last_day) = sent.shift, map(format_day, sent.days)
    size = format_time_offset(abs(shift.minutes) * MINUTE_MS)
    text = f"Times moved {size} {'earlier' if shift.minutes < 0 else 'later'}" if shift.minutes else "Times restored"
    return CorrectionView(
        id=sent.id.hex(),
        partner=partner,
        made_by=sent.message.sender,
        kind="shift",
        first_day=first_day,
        last_day=last_day,
        reason=comment_text(shift.reason),
        actor=shift.actor,
        height=sent.message.height,
        records=[],
        time_ms=sent.message.time_ms,
        shift=ShiftView(shift.from_ms, shift.until_ms, shift.minutes, sent.state_at(now_ms()), text),
    )
