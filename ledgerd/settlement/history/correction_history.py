"""Reads the corrections of both carriers from their messages. Of several corrections of a record, the last applies.

Source: docs/settle/balances.md, "Correct your records".
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Literal

from ledger.util.time_units import DAY_MS
from ledgerd.rating.periods import format_day
from ledgerd.settlement.accounts.views import CorrectionView
from ledgerd.settlement.calls.partner_records import Assignment
from ledgerd.settlement.calls.partner_terms import Amendment, TermsChange
from ledgerd.settlement.messages.account_messages import Correction, CorrectionKind
from ledgerd.settlement.messages.comments import comment_text
from ledgerd.settlement.messages.settlement_client import Correspondence, ReceivedMessage

TALK_MS_MAX: Final = 7 * DAY_MS
"""Longest duration to which a call can be corrected."""
CORRECTION_DAYS_MAX: Final = 35
"""The longest period, and some days for clocks and time zones."""
_KIND_NAMES: Final[dict[CorrectionKind, Literal["withdraw", "correct", "reassign"]]] = {
    CorrectionKind.WITHDRAW: "withdraw",
    CorrectionKind.CORRECT: "correct",
    CorrectionKind.REASSIGN: "reassign",
}


def _corrections(mail: Correspondence) -> Iterator[tuple[bytes, ReceivedMessage, Correction]]:
    """Yield the valid corrections. The limit keeps a partner from making us read all calls again."""
    return (each for each in mail.account_messages(Correction) if 0 < len(_days_of(each[2])) <= CORRECTION_DAYS_MAX)


def _days_of(correction: Correction) -> range:
    return range(correction.first_day, correction.last_day + 1)


def find_amendments(own: str, mail: Correspondence) -> dict[tuple[bool, str], Amendment]:
    """Return the last correction of each record, by whether the record is ours, and its place."""
    amendments = {}
    for _, message, correction in _corrections(mail):
        for record in correction.records:
            talk_ms = {
                CorrectionKind.WITHDRAW: 0,
                CorrectionKind.CORRECT: min(record.value, TALK_MS_MAX),
                CorrectionKind.REASSIGN: None,
            }[correction.kind]
            amendment = Amendment(_days_of(correction), message.height, talk_ms)
            amendments[message.sender == own, record.record_place] = amendment
    return amendments


def find_assignments(partner: str, mail: Correspondence) -> Iterator[tuple[str, int, Assignment]]:
    """Yield the transaction id, index and assignment of each record that was reassigned to this account."""
    for _, message, correction in _corrections(mail):
        for record in correction.records if correction.kind is CorrectionKind.REASSIGN else ():
            yield record.tx_id.hex(), record.index, (message.sender, partner, _days_of(correction), record.value)


def find_correction_changes(mail: Correspondence) -> list[TermsChange]:
    """Return the days whose calls each correction changes."""
    return [
        TermsChange(tx_id.hex(), correction.first_day, correction.last_day, message.height, is_rate=False)
        for tx_id, message, correction in _corrections(mail)
    ]


def list_corrections(partner: str, mail: Correspondence) -> list[CorrectionView]:
    """Return the corrections of both carriers, the earliest first."""
    return [
        CorrectionView(
            id=tx_id.hex(),
            partner=partner,
            made_by=message.sender,
            kind=_KIND_NAMES[correction.kind],
            first_day=format_day(correction.first_day),
            last_day=format_day(correction.last_day),
            reason=comment_text(correction.reason),
            actor=correction.actor,
            height=message.height,
            records=[record.record_place for record in correction.records],
            time_ms=message.time_ms,
        )
        for tx_id, message, correction in _corrections(mail)
    ]
