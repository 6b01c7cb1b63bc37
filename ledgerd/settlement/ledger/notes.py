"""Proposes, answers and reads credit and debit notes. A note that both carriers agree is a line on the next statement.

Source: docs/settle/balances.md, "Credit and debit notes".
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from ledger.errors import ConfigError
from ledger.state.agreements import pair_of
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.accounts.entries import Cause, Entry, other_side
from ledgerd.settlement.accounts.lines import ID_DIGITS_SHOWN, make_payment
from ledgerd.settlement.accounts.views import NoteView, Signature
from ledgerd.settlement.documents.account_messages import Note, NoteAnswer, clean_actor
from ledgerd.settlement.documents.comments import comment_text, normalize_comment
from ledgerd.settlement.documents.encrypted_messages import MessageContents
from ledgerd.settlement.ledger.dispute_history import member_index
from ledgerd.settlement.ledger.settlement_client import Correspondence, SettlementClient
from ledgerd.settlement.money import format_amount, format_total, parse_amount, round_total
from ledgerd.settlement.periods import DAYS_MAX, Days, format_period

AMOUNT_MAX: Final = 10**16
"""Largest note in 10^-4 of the currency, so that sums of notes fit into a statement."""
NoteStep = Literal["accept", "reject", "withdraw"]
_STATES: Final[dict[str, Literal["accepted", "rejected", "withdrawn"]]] = {
    "accept": "accepted",
    "reject": "rejected",
    "withdraw": "withdrawn",
}


class NoteCase(NamedTuple):
    """A note, with the answer that ended its proposal."""

    note_id: bytes
    sender: str
    note: Note
    answer: NoteAnswer | None = None
    answered_by: str = ""
    height: int = 0
    """The block with the answer."""

    @property
    def entry(self) -> Entry | None:
        """Return the line of an accepted note."""
        if self.answer is None or self.answer.step != "accept":
            return None
        note = self.note
        days = note.first_day, note.last_day
        return Entry(*days, int(Cause.NOTE), self.note_id, note.to, note.currency, 0, 0, note.amount, 0)

    def allowed_steps(self, member: str) -> list[str]:
        """Return the steps that a carrier may take."""
        if self.answer is not None:
            return []
        return ["withdraw"] if member == self.sender else ["accept", "reject"]


def find_notes(mail: Correspondence) -> list[NoteCase]:
    """Return the notes in the messages with a partner, the earliest first."""
    cases = {
        tx_id: NoteCase(tx_id, message.sender, note)
        for tx_id, message, note in mail.account_messages(Note)
        if 0 <= note.last_day - note.first_day < DAYS_MAX and note.amount == round_total(note.amount) <= AMOUNT_MAX
    }
    for _, message, answer in mail.account_messages(NoteAnswer):
        case = cases.get(answer.note_id)
        if case is not None and answer.step in case.allowed_steps(message.sender):
            cases[answer.note_id] = case._replace(answer=answer, answered_by=message.sender, height=message.height)
    return list(cases.values())


def summarize_note(own: str, partner: str, case: NoteCase) -> NoteView:
    """Return a note as it is shown to users."""
    note, answer = case.note, case.answer
    signatures = [Signature(case.sender, "propose", note.actor, note.time_ms)]
    signatures += [] if answer is None else [Signature(case.answered_by, answer.step, answer.actor, answer.time_ms)]
    return NoteView(
        id=case.note_id.hex(),
        partner=partner,
        period=format_period((note.first_day, note.last_day)),
        proposed_by=case.sender,
        payment=make_payment(pair_of(own, partner), note.currency, -note.amount if note.to else note.amount),
        words=comment_text(note.words),
        state="proposed" if answer is None else _STATES[answer.step],
        turn=case.allowed_steps(own),
        signatures=signatures,
    )


def read_notes(settlement: SettlementClient, partner: str) -> list[NoteView]:
    """Return the notes with a partner, the earliest first."""
    cases = find_notes(settlement.correspondence(partner))
    return [summarize_note(settlement.member_id, partner, case) for case in cases]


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
    units, words, own = parse_amount(amount), normalize_comment(comment), member_index(settlement.member_id, partner)
    if not 0 < units == round_total(units) <= AMOUNT_MAX:
        expected = f"0.01 to {format_total(AMOUNT_MAX)}, with at most two decimal places"
        raise ConfigError("invalid amount", where="--amount", expected=expected, actual=amount)
    if not words:
        raise ConfigError("a reason is required", where="--reason")
    currencies = _agreed_currencies(settlement, partner)
    currency = currency.upper() or currencies[own]
    if currency not in currencies:
        expected = " or ".join(sorted(set(currencies)))
        raise ConfigError(
            "the agreement does not use this currency", where="--currency", expected=expected, actual=currency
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
    case, own = _find_note(settlement, partner, note_id), settlement.member_id
    if step not in case.allowed_steps(own):
        state = summarize_note(own, partner, case).state
        expected = " or ".join(case.allowed_steps(own))
        raise ConfigError(
            f"you cannot {step} this note", where=note_id, expected=expected, actual=f"a note that is {state}"
        )
    if amount and parse_amount(amount) != case.note.amount:
        expected = f"{format_amount(case.note.amount)} {case.note.currency}"
        raise ConfigError("the note has a different amount", where="--amount", expected=expected, actual=amount)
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
            "ambiguous note id" if matches else "no such note", where="ID", expected=expected, actual=note_id
        )
    return matches[0]


def _agreed_currencies(settlement: SettlementClient, partner: str) -> list[str]:
    """Return the currency in which each carrier charges by the last agreement. Raises ConfigError."""
    entry, mail = settlement.agreement_with(partner), settlement.correspondence(partner)
    for received in mail.offers:
        if entry is not None and received.offered.offer.terms == entry.terms:
            return mail.currencies_of(received.offered.terms)
    raise ConfigError("there is no agreement with this partner", where=partner)
