"""``ledger-settle note``: proposes, answers and lists credit and debit notes.

Source: docs/settle/balances.md, "Credit and debit notes".
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Literal

import typer

from ledger.util.time_units import DAY_MS
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.settle.agreement import Partner, SettlementOptionsWithJson, add_settlement_options
from ledgerd.cli.settle.balance import current_user
from ledgerd.rating.periods import format_day, parse_period_days
from ledgerd.runtime.clock import now_ms

if TYPE_CHECKING:
    from collections.abc import Sequence

    from ledgerd.billing.accounts.views import NoteView

app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Agree with a partner on a credit or debit note.")

Period = Annotated[str, typer.Argument(help="Period that the note applies to, e.g. 2027-01. It may already be closed.")]
Amount = Annotated[str, typer.Argument(help="The amount, such as 12.50.")]
Reason = Annotated[str, typer.Option(help="Reason shown to the partner. Do not include phone numbers.")]
Currency = Annotated[str, typer.Option(help="One of the agreement's currencies. [default: the one that you charge in]")]
NoteId = Annotated[str, typer.Argument(metavar="ID", help="Note ID, as shown by note list.")]


def credit(
    partner: Partner,
    period: Period,
    amount: Amount,
    at: SettlementOptionsWithJson,
    reason: Reason,
    currency: Currency = "",
) -> None:
    """Propose a credit note: you owe the partner this amount.

    Example: ledger-settle note credit beta 2027-01 12.50 --reason "Outage on 4 January"
    """
    _propose(at, partner, period, "credit", amount=amount, reason=reason, currency=currency)


def debit(
    partner: Partner,
    period: Period,
    amount: Amount,
    at: SettlementOptionsWithJson,
    reason: Reason,
    currency: Currency = "",
) -> None:
    """Propose a debit note: the partner owes you this amount.

    Example: ledger-settle note debit beta 2027-01 12.50 --reason "Port fee"
    """
    _propose(at, partner, period, "debit", amount=amount, reason=reason, currency=currency)


def accept(partner: Partner, note_id: NoteId, at: SettlementOptionsWithJson) -> None:
    """Accept a partner's note. It becomes a line on the next statement.

    Example: ledger-settle note accept beta 7be01c44
    """
    _answer(at, partner, note_id, "accept")


def reject(partner: Partner, note_id: NoteId, at: SettlementOptionsWithJson) -> None:
    """Reject a partner's note.

    Example: ledger-settle note reject beta 7be01c44
    """
    _answer(at, partner, note_id, "reject")


def withdraw(partner: Partner, note_id: NoteId, at: SettlementOptionsWithJson) -> None:
    """Withdraw one of your notes before the partner has responded to it.

    Example: ledger-settle note withdraw beta 7be01c44
    """
    _answer(at, partner, note_id, "withdraw")


def list_(partner: Partner, at: SettlementOptionsWithJson) -> None:
    """List the credit and debit notes exchanged with a partner.

    Example: ledger-settle note list beta
    """
    import msgspec

    from ledgerd.cli.common.output import print_json
    from ledgerd.settlement.history.note_history import read_notes
    from ledgerd.settlement.messages.steps import Step

    settlement = at.open()
    settlement.check_member(partner)
    notes = read_notes(settlement, partner)
    if at.as_json:
        print_json(msgspec.to_builtins(notes))
    elif not settlement.allows(Step.PROPOSE):
        typer.echo(f"The notes with {partner} are in your books:\n  ledgerctl books statement {partner}")
    else:
        _print_notes(notes)


def _propose(
    at: SettlementOptionsWithJson,
    partner: str,
    period: str,
    kind: Literal["credit", "debit"],
    *,
    amount: str,
    reason: str,
    currency: str,
) -> None:
    from ledgerd.settlement.disputes.notes import propose_note
    from ledgerd.settlement.messages.steps import Step

    days, actor = parse_period_days(period), current_user()
    settlement = at.open()
    if not settlement.allows(Step.PROPOSE):
        settlement.check_member(partner)
        _enter_in_books(
            at, kind=f"{kind}_note", partner=partner, period=period, amount=amount, reference=reason, currency=currency
        )
        return
    note = propose_note(
        settlement, partner, days, kind=kind, amount=amount, comment=reason, currency=currency, actor=actor
    )
    _print_note(note, at)
    if not at.as_json:
        typer.echo(f"{partner} can accept it with:\n  ledger-settle note accept {note.proposed_by} {note.id[:8]}")


def _enter_in_books(at: SettlementOptionsWithJson, **fields: str) -> None:
    """Enter our note for a partner that does not run ledgerd, and so cannot accept it."""
    from ledgerd.cli.common.books_client import post, print_entry
    from ledgerd.cli.common.output import print_json

    # Such an account is always in HOME/chains/NAME/settlement.
    home, today = at.folder.absolute().parents[2], format_day(now_ms() // DAY_MS)
    entry = post(home, "/v1/books/entries", creditor="us", date=today, **fields)
    (print_json if at.as_json else print_entry)(entry)


def _answer(
    at: SettlementOptionsWithJson, partner: str, note_id: str, step: Literal["accept", "reject", "withdraw"]
) -> None:
    from ledgerd.settlement.disputes.notes import answer_note

    _print_note(answer_note(at.open(), partner, note_id, step, actor=current_user()), at)


def _print_note(note: NoteView, at: SettlementOptionsWithJson) -> None:
    import msgspec

    from ledgerd.cli.common.output import print_json

    if at.as_json:
        print_json(msgspec.to_builtins(note))
    else:
        _print_notes([note])


def _print_notes(notes: Sequence[NoteView]) -> None:
    from ledgerd.billing.accounts.lines import describe_payments
    from ledgerd.cli.common.output import escape_unprintable, print_line

    for note in notes:
        heading = f"Note {note.id[:8]} for {note.period} from {note.proposed_by}, {note.state}"
        print_line(escape_unprintable(f'{heading}: {describe_payments([note.payment])} "{note.words}"'))
    if not notes:
        typer.echo("no notes")


for _command in (credit, debit, accept, reject, withdraw, list_):
    app.command(_command.__name__.rstrip("_"))(add_settlement_options(_command))
