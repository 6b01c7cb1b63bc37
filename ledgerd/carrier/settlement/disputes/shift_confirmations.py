"""Confirms the shifts of a partner's times.

Source: docs/settle/balances.md, "Shift your times".
"""

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.settlement.history.shift_history import find_shifts
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.partner_messages import ShiftConfirmation
from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts


def confirm_shifts(settlement: SharedAccounts, partner: str) -> None:
    """Tell a partner that this release applies its new shifts. Raises LedgerError."""
    confirmations = [
        MessageContents(account=ShiftConfirmation(sent.id))
        for sent in find_shifts(settlement.correspondence(partner))
        if sent.message.sender == partner and sent.state_at(now_ms()) == "waiting"
    ]
    if confirmations:
        settlement.send_messages(partner, confirmations)
