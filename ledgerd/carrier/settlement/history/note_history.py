"""Reads credit and debit notes, and the answers to them, from the messages between two carriers."""

from typing import Final, Literal, NamedTuple

from ledger.state.agreements import pair_of
from ledgerd.carrier.billing.formats.comments import comment_text
from ledgerd.carrier.billing.postings.entries import Cause, Entry
from ledgerd.carrier.billing.postings.lines import make_payment
from ledgerd.carrier.billing.postings.views import NoteView, Signature
from ledgerd.carrier.settlement.messages.correspondence import Correspondence
from ledgerd.carrier.settlement.messages.partner_messages import Note, NoteAnswer
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.rating.money import round_total
from ledgerd.rating.periods import DAYS_MAX, format_period

AMOUNT_MAX: Final = 10**16
"""Largest note in 10^-4 of the currency, so that sums of notes fit into a statement."""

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
        return Entry(
            first_day=note.first_day,
            last_day=note.last_day,
            causes=int(Cause.NOTE),
            reference=self.note_id,
            charged_by=note.to,
            currency=note.currency,
            calls=0,
            seconds=0,
            amount=note.amount,
            unpriced=0,
        )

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
    note = case.note
    answer = case.answer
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
