"""``ledgerctl note``: proposes, answers and lists credit and debit notes.

Source: docs/settle/balances.md, "Credit and debit notes".
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final, Literal

import typer

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.day_names import billing_today, resolve_days
from ledgerd.cli.settle.agreement import Partner, SettlementOptionsWithJson, add_settlement_options
from ledgerd.cli.settle.balance import current_user
from ledgerd.rating.periods import format_day, parse_period_days

if TYPE_CHECKING:
    from collections.abc import Sequence

    from ledgerd.carrier.billing.postings.views import NoteView

app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Issue, enter and answer credit and debit notes.")

NO_PERIOD: Final = "none"
Period = Annotated[
    str,
    typer.Argument(
        help=f"The note's period, e.g. 2027-01, which may be closed; or {NO_PERIOD} for an entry without a period."
    ),
]
Amount = Annotated[str, typer.Argument(help="The amount, such as 12.50.")]
Reason = Annotated[str, typer.Option(help="Reason or document number, shown to the partner. Omit phone numbers.")]
Currency = Annotated[str, typer.Option(help="One of the agreement's currencies. [default: the one that you charge in]")]
NoteId = Annotated[str, typer.Argument(metavar="ID", help="Note ID, as shown by note list.")]


@dataclass(frozen=True, slots=True)
class NoteOptions:
    """The options of a new note."""

    reason: Reason
    currency: Currency = ""
    issued_by: Annotated[
        Literal["us", "partner"], typer.Option(help="Who issued it. A partner's note is only entered in your books.")
    ] = "us"
    is_books_only: Annotated[
        bool, typer.Option("--books-only", help="Only enter it in your books, even if the partner runs ledgerd.")
    ] = False
    day: Annotated[
        str, typer.Option("--date", metavar="DATE", help="The date of the entry in your books. [default: today]")
    ] = ""


def credit(partner: Partner, period: Period, amount: Amount, at: SettlementOptionsWithJson, note: NoteOptions) -> None:
    """Issue or enter a credit note: its issuer owes this amount.

    A partner that runs ledgerd has to accept your note. Any other note is entered in your books at once.

    Example: ledgerctl note credit beta 2027-01 12.50 --reason "Outage on 4 January"

    Example: ledgerctl note credit gamma 2027-01 30 --issued-by partner --reason CN-4
    """
    _issue(at, note, "credit", partner=partner, period=period, amount=amount)


def debit(partner: Partner, period: Period, amount: Amount, at: SettlementOptionsWithJson, note: NoteOptions) -> None:
    """Issue or enter a debit note: its issuer is owed this amount.

    A partner that runs ledgerd has to accept your note. Any other note is entered in your books at once.

    Example: ledgerctl note debit beta 2027-01 12.50 --reason "Port fee"
    """
    _issue(at, note, "debit", partner=partner, period=period, amount=amount)


def accept(partner: Partner, note_id: NoteId, at: SettlementOptionsWithJson) -> None:
    """Accept a partner's note. It becomes a line on the next statement.

    Example: ledgerctl note accept beta 7be01c44
    """
    _answer(at, partner, note_id, "accept")


def reject(partner: Partner, note_id: NoteId, at: SettlementOptionsWithJson) -> None:
    """Reject a partner's note.

    Example: ledgerctl note reject beta 7be01c44
    """
    _answer(at, partner, note_id, "reject")


def withdraw(partner: Partner, note_id: NoteId, at: SettlementOptionsWithJson) -> None:
    """Withdraw one of your notes before the partner has responded to it.

    Example: ledgerctl note withdraw beta 7be01c44
    """
    _answer(at, partner, note_id, "withdraw")


def list_(partner: Partner, at: SettlementOptionsWithJson) -> None:
    """List the credit and debit notes exchanged with a partner.

    Example: ledgerctl note list beta
    """
    import msgspec

    from ledgerd.carrier.settlement.history.note_history import read_notes
    from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts
    from ledgerd.cli.common.output import print_json

    settlement = at.open()
    settlement.check_member(partner)
    notes = read_notes(settlement, partner) if isinstance(settlement, SharedAccounts) else []
    if at.as_json:
        print_json(msgspec.to_builtins(notes))
    elif settlement.form.has_fees_and_notes:
        typer.echo(f"The notes with {partner} are in your books:\n  ledgerctl books show {partner}")
    else:
        _print_notes(notes)


def _issue(
    at: SettlementOptionsWithJson,
    note: NoteOptions,
    kind: Literal["credit", "debit"],
    *,
    partner: str,
    period: str,
    amount: str,
) -> None:
    from ledgerd.carrier.settlement.disputes.notes import propose_note
    from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts

    days = None if period == NO_PERIOD else parse_period_days(period)
    entry = {"kind": f"{kind}_note", "partner": partner, "period": "" if days is None else period, "amount": amount}
    if note.is_books_only or note.issued_by == "partner":
        _enter_in_books(at, note, entry)
        return
    settlement = at.open()
    if not isinstance(settlement, SharedAccounts):
        settlement.check_member(partner)
        _enter_in_books(at, note, entry)
        return
    hint = "To enter it in your books without the partner's consent, add --books-only"
    if days is None:
        raise ConfigError("a note that the partner has to accept requires a period", where="PERIOD", hint=hint)
    if note.day:
        raise ConfigError("a note that the partner has to accept cannot be dated", where="--date", hint=hint)
    sent = propose_note(
        settlement,
        partner,
        days,
        kind=kind,
        amount=amount,
        comment=note.reason,
        currency=note.currency,
        actor=current_user(),
    )
    _print_note(sent, at)
    if not at.as_json:
        typer.echo(f"{partner} can accept it with:\n  ledgerctl note accept {sent.proposed_by} {sent.id[:8]}")


def _enter_in_books(at: SettlementOptionsWithJson, note: NoteOptions, fields: dict[str, str]) -> None:
    from ledgerd.cli.common.books_client import parse_day, post, print_entry
    from ledgerd.cli.common.output import print_json

    home = at.find_home()
    day = resolve_days(note.day, lambda: billing_today(at.open(), fields["partner"]))
    entry = post(
        home,
        "/v1/books/entries",
        creditor=note.issued_by,
        date=parse_day(day or format_day(now_ms() // DAY_MS), "--date"),
        reference=note.reason,
        currency=note.currency,
        **fields,
    )
    (print_json if at.as_json else print_entry)(entry)


def _answer(
    at: SettlementOptionsWithJson, partner: str, note_id: str, step: Literal["accept", "reject", "withdraw"]
) -> None:
    from ledgerd.carrier.settlement.disputes.notes import answer_note

    _print_note(answer_note(at.open_shared(partner), partner, note_id, step, actor=current_user()), at)


def _print_note(note: NoteView, at: SettlementOptionsWithJson) -> None:
    import msgspec

    from ledgerd.cli.common.output import print_json

    if at.as_json:
        print_json(msgspec.to_builtins(note))
    else:
        _print_notes([note])


def _print_notes(notes: Sequence[NoteView]) -> None:
    from ledgerd.carrier.billing.postings.lines import describe_payments
    from ledgerd.cli.common.output import escape_unprintable, print_line

    for note in notes:
        heading = f"Note {note.id[:8]} for {note.period} from {note.proposed_by}, {note.state}"
        print_line(escape_unprintable(f'{heading}: {describe_payments([note.payment])} "{note.words}"'))
    if not notes:
        typer.echo("no notes")


for _command in (credit, debit, accept, reject, withdraw, list_):
    app.command(_command.__name__.rstrip("_"))(add_settlement_options(_command))
