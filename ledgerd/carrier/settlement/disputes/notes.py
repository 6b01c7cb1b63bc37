"""Proposes and answers credit and debit notes. A note that both carriers agree is a line on the next statement.

Source: docs/settle/balances.md, "Credit and debit notes".
"""

from typing import Final, Literal

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.account_parts import clean_actor
from ledgerd.carrier.billing.formats.comments import normalize_comment
from ledgerd.carrier.billing.postings.entries import member_index, other_side
from ledgerd.carrier.billing.postings.lines import ID_DIGITS_SHOWN
from ledgerd.carrier.billing.postings.views import NoteView
from ledgerd.carrier.settlement.history.note_history import AMOUNT_MAX, NoteCase, find_notes, summarize_note
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.partner_messages import Note, NoteAnswer
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.rating.money import format_amount, format_total, parse_amount, round_total
from ledgerd.rating.periods import Days

_AMOUNT: Final = Setting("amount", option="AMOUNT")
_REASON: Final = Setting("words", option="--reason")
NoteStep = Literal["accept", "reject", "withdraw"]


def propose_note(
    settlement: SettlementClient,
    partner: str,
    days: Days,
    *,
    kind: Literal["credit", "debit"],
    amount: str,
    comment: str,
    currency: str = "",
    actor: str = "",
) -> NoteView:
    """Propose a note about a period. With a credit note we owe the partner, with a debit note the partner owes us.

    currency: one of the agreement's; empty: the one in which we charge. Raises LedgerError.
    """
    settlement.check_member(partner)
    units = parse_amount(amount, _AMOUNT)
    words = normalize_comment(comment, _REASON)
    own = member_index(settlement.member_id, partner)
    if not 0 < units == round_total(units) <= AMOUNT_MAX:
        expected = f"0.01 to {format_total(AMOUNT_MAX)}, with at most two decimal places"
        raise ConfigError("invalid amount", where=_AMOUNT, expected=expected, actual=amount)
    if not words:
        raise ConfigError("a reason is required", where=_REASON, reason="required")
    currencies = _agreed_currencies(settlement, partner)
    currency = currency.upper() or currencies[own]
    if currency not in currencies:
        expected = " or ".join(sorted(set(currencies)))
        raise ConfigError(
            "the agreement does not use this currency",
            where=Setting("currency"),
            expected=expected,
            actual=currency,
            reason="conflict",
        )
    to = own if kind == "debit" else other_side(own)
    note = Note(*days, to, currency, units, words, clean_actor(actor), now_ms())
    (note_id,) = settlement.send_messages(partner, [MessageContents(account=note)])
    return summarize_note(settlement.member_id, partner, NoteCase(note_id, settlement.member_id, note))


def answer_note(
    settlement: SettlementClient, partner: str, note_id: str, step: NoteStep, *, amount: str = "", actor: str = ""
) -> NoteView:
    """Accept, reject or withdraw a note. Raises LedgerError.

    note_id: the first digits of its id. amount: the amount that the user has seen, or empty.
    """
    settlement.check_member(partner)
    case = _find_note(settlement, partner, note_id)
    own = settlement.member_id
    if step not in case.allowed_steps(own):
        state = summarize_note(own, partner, case).state
        expected = " or ".join(case.allowed_steps(own))
        raise ConfigError(
            f"you cannot {step} this note", where=note_id, expected=expected, actual=f"a note that is {state}"
        )
    if amount and parse_amount(amount, _AMOUNT) != case.note.amount:
        expected = f"{format_amount(case.note.amount)} {case.note.currency}"
        raise ConfigError(
            "the note has a different amount",
            where=_AMOUNT,
            expected=expected,
            actual=amount,
            reason="conflict",
        )
    answer = NoteAnswer(case.note_id, step, clean_actor(actor), now_ms())
    settlement.send_messages(partner, [MessageContents(account=answer)])
    # The partner may have answered first.
    return summarize_note(own, partner, _find_note(settlement, partner, case.note_id.hex()))


def _find_note(settlement: SettlementClient, partner: str, note_id: str) -> NoteCase:
    cases = find_notes(settlement.correspondence(partner))
    matches = [case for case in cases if note_id and case.note_id.hex().startswith(note_id.lower())]
    if len(matches) != 1:
        expected = ", ".join(case.note_id.hex()[:ID_DIGITS_SHOWN] for case in matches or cases)
        raise ConfigError(
            "ambiguous note id" if matches else "no such note",
            where=Setting("id", option="ID"),
            expected=expected,
            actual=note_id,
        )
    return matches[0]


def _agreed_currencies(settlement: SettlementClient, partner: str) -> list[str]:
    """Return the currency in which each carrier charges by the last agreement. Raises ConfigError."""
    entry = settlement.agreement_with(partner)
    mail = settlement.correspondence(partner)
    for received in mail.offers:
        if entry is not None and received.offered.offer.terms == entry.terms:
            return mail.currencies_of(received.offered.terms)
    raise ConfigError("there is no agreement with this partner", where=partner)
