"""Reads the corrections of two carriers from their messages, including the shifts of their times.

Source: docs/settle/balances.md, "Correct your records".
"""

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.account_parts import Correction
from ledgerd.carrier.billing.terms.correction_history import CorrectionHistory, MadeCorrection, MadeShift
from ledgerd.carrier.settlement.history.shift_history import find_shifts
from ledgerd.carrier.settlement.messages.correspondence import Correspondence


class SharedCorrections(CorrectionHistory):
    """The corrections of both carriers."""

    def __init__(self, own: str, partner: str, mail: Correspondence) -> None:
        sent = (
            MadeCorrection(tx_id, message.sender, message.height, message.time_ms, correction=correction)
            for tx_id, message, correction in mail.account_messages(Correction)
        )
        shifts = (
            MadeShift(
                id=each.id,
                member=each.message.sender,
                height=each.message.height,
                time_ms=each.message.time_ms,
                shift=each.shift,
                state=each.state_at(now_ms()),
                applied_height=each.confirmed_height,
            )
            for each in find_shifts(mail)
        )
        super().__init__(own, partner, sent, shifts)
