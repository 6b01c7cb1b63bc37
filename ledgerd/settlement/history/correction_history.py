"""Reads the corrections of both carriers from their messages. Of several corrections of a record, the last applies.

Source: docs/settle/balances.md, "Correct your records".
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Literal

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.rating.periods import format_day, format_time_offset
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.accounts.views import CorrectionView, ShiftView
from ledgerd.settlement.calls.partner_terms import Amendment, Assignment, TermsChange
from ledgerd.settlement.history.shift_history import SentShift, find_shifts
from ledgerd.settlement.messages.account_messages import SHIFT_DAYS, Correction, CorrectionKind
from ledgerd.settlement.messages.comments import comment_text
from ledgerd.settlement.messages.correspondence import Correspondence, ReceivedMessage

TALK_MS_MAX: Final = 7 * DAY_MS
"""Longest duration to which a call can be corrected."""
CORRECTION_DAYS_MAX: Final = 35
"""The longest period, and some days for clocks and time zones."""
_KIND_NAMES: Final[dict[CorrectionKind, Literal["withdraw", "correct", "reassign", "redirect"]]] = {
    CorrectionKind.WITHDRAW: "withdraw",
    CorrectionKind.CORRECT: "correct",
    CorrectionKind.REASSIGN: "reassign",
    CorrectionKind.REDIRECT: "redirect",
}
DIRECTIONS: Final = ("incoming", "outgoing")
"""For the sender of a correction, by its value."""


def _corrections(mail: Correspondence) -> Iterator[tuple[bytes, ReceivedMessage, Correction]]:
    """Yield the valid corrections. The limit keeps a partner from making us read all calls again."""
    return (each for each in mail.account_messages(Correction) if 0 < len(_days_of(each[2])) <= CORRECTION_DAYS_MAX)


def _days_of(correction: Correction) -> range:
    return range(correction.first_day, correction.last_day + 1)


def find_amendments(own: str, mail: Correspondence) -> dict[tuple[bool, str], Amendment]:
    """Return the last correction of each record, by whether the record is ours, and its place."""
    amendments: dict[tuple[bool, str], Amendment] = {}
    for _, message, correction in _corrections(mail):
        for record in correction.records:
            name = message.sender == own, record.record_place
            before = amendments.get(name, Amendment(range(0), 0, None))
            talk_ms = {
                CorrectionKind.WITHDRAW: 0,
                CorrectionKind.CORRECT: min(record.value, TALK_MS_MAX),
                CorrectionKind.REASSIGN: None,
                CorrectionKind.REDIRECT: before.talk_ms,
            }[correction.kind]
            is_redirected = correction.kind is CorrectionKind.REDIRECT
            direction = DIRECTIONS[bool(record.value)] if is_redirected else before.direction
            moved_ms = {CorrectionKind.WITHDRAW: record.value, CorrectionKind.REDIRECT: before.moved_talk_ms}
            amendments[name] = Amendment(
                _days_of(correction), message.height, talk_ms, direction, moved_talk_ms=moved_ms.get(correction.kind, 0)
            )
    return amendments


def find_corrected_durations(own: str, mail: Correspondence) -> dict[str, int]:
    """Return by place the last duration that each of our records was given, even if it was withdrawn since."""
    return {
        record.record_place: record.value
        for _, message, correction in _corrections(mail)
        if message.sender == own and correction.kind is CorrectionKind.CORRECT
        for record in correction.records
    }


def find_assignments(partner: str, mail: Correspondence) -> Iterator[tuple[str, int, Assignment]]:
    """Yield the transaction id, index and assignment of each record that was reassigned to this account."""
    for _, message, correction in _corrections(mail):
        for record in correction.records if correction.kind is CorrectionKind.REASSIGN else ():
            yield record.tx_id.hex(), record.index, (message.sender, partner, _days_of(correction), record.value)


def find_correction_changes(mail: Correspondence) -> list[TermsChange]:
    """Return the days whose calls each correction changes. Shifted calls may be on other days than their records."""
    shifts = [(sent.id, sent.days, sent.confirmed_height) for sent in find_shifts(mail) if sent.confirmed_height]
    others = [(tx_id, (one.first_day, one.last_day), message.height) for tx_id, message, one in _corrections(mail)]
    margin = SHIFT_DAYS if shifts else 0
    return [
        TermsChange(tx_id.hex(), max(first - margin, 0), last + margin, height, is_rate=False)
        for tx_id, (first, last), height in (*others, *shifts)
    ]


def list_corrections(partner: str, mail: Correspondence) -> list[CorrectionView]:
    """Return the corrections of both carriers, the earliest first."""
    corrections = [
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
    shifts = [_describe_shift(partner, sent) for sent in find_shifts(mail)]
    return sorted([*corrections, *shifts], key=lambda each: each.height)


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
