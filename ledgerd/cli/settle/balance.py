"""``ledgerctl statement`` and ``account``: review, send and agree to statements, and show the running account.

Source: docs/settle/balances.md, "Agree on a balance".
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from ledger.storage.durable_files import is_present
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.settle.agreement import Partner, SettlementOptions, SettlementOptionsWithJson, add_settlement_options
from ledgerd.cli.settle.traffic import traffic
from ledgerd.rating.periods import parse_period_days

if TYPE_CHECKING:
    from ledgerd.carrier.billing.legs.call_database import DatabaseReader
    from ledgerd.carrier.billing.postings.views import Line, Obstacle, Payment, StatementReview
    from ledgerd.carrier.settlement.statements.shared_accounts import Accounts

app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Review, send and agree to the statement for a period.")

PERIODS_SHOWN: Final = 40
PastPeriod = Annotated[
    str,
    typer.Argument(
        help="A past period, e.g. 2027-01, yesterday, 2027-01-04, 2027-W02, 2027-01-H1 or 2027-01-05..2027-01-31."
    ),
]
AcceptUnpriced = Annotated[
    int, typer.Option(metavar="COUNT", min=0, help="Sign even if up to this many calls have no price.")
]
AcceptMissing = Annotated[
    int,
    typer.Option(
        metavar="COUNT", min=0, help="Sign even if up to this many calls are held, failed or lost, and so not billed."
    ),
]
AcceptDifference = Annotated[
    str, typer.Option(metavar="AMOUNT", help="Sign even if the two carriers' records differ by up to this amount.")
]
AcceptUnexplained = Annotated[
    str,
    typer.Option(metavar="AMOUNT", help="Sign even if up to this amount is not backed by the partner's own records."),
]


def account(
    partner: Partner,
    at: SettlementOptionsWithJson,
    period: Annotated[str, typer.Argument(help="Show this period's calls instead, e.g. 2027-01 or yesterday.")] = "",
) -> None:
    """Show the running account with a partner: its periods, and the adjustments for the next statement.

    With a period, show its calls by destination, as each side recorded them, before disputes and adjustments.

    Example: ledgerctl account beta

    Example: ledgerctl account beta 2027-01
    """
    if period:
        traffic(partner, period, at.folder, at.as_json)
    else:
        _print_account(partner, at)


def _print_account(partner: str, at: SettlementOptionsWithJson) -> None:
    import msgspec

    from ledgerd.carrier.billing.postings.lines import describe_payments
    from ledgerd.carrier.billing.statements.account_views import read_account
    from ledgerd.carrier.billing.statements.period_totals import with_period_totals
    from ledgerd.cli.common.output import print_json, print_rows

    settlement = at.open()
    with open_tables(at.folder, settlement) as tables:
        (found,) = with_period_totals([read_account(settlement, tables, partner)], settlement)
    if at.as_json:
        print_json(msgspec.to_builtins(found))
        return
    typer.echo(f"Account with {partner}: billed by {found.cycle}, time zone {found.time_zone}")
    if found.is_own_records:
        typer.echo("It is based on your records alone.")
    has_credit = any(bill.amount_to_pay != bill.total for one in found.periods for bill in one.bill)
    rows = [
        {
            "period": one.period,
            "state": _state_name(settlement, one.state),
            "balance": describe_payments(one.total or one.payments).rstrip("."),
            **({"to pay": _format_amounts(one.amounts_to_pay)} if has_credit else {}),
        }
        for one in found.periods[:PERIODS_SHOWN]
    ]
    print_rows(rows, empty="no calls")
    if len(found.periods) > PERIODS_SHOWN:
        typer.echo(f"{len(found.periods) - PERIODS_SHOWN:,} earlier periods are not shown; use --json to see all.")
    if found.adjustments:
        typer.echo("The next statement will include:")
        _print_lines(found.adjustments)
    for gap in found.gaps:
        typer.echo(f"{gap.text}.")
    _warn_if_stalled(settlement)


def _format_amounts(payments: Sequence[Payment]) -> str:
    return ", ".join(f"{payment.amount} {payment.currency}" for payment in payments)


def _state_name(settlement: Accounts, state: str) -> str:

    return settlement.form.final_state if state == "agreed" else state


def _warn_if_stalled(settlement: Accounts) -> None:
    from ledgerd.cli.common.formatting import format_time

    if settlement.signer.get("/v1/status")["sync"]["state"] in {"alone", "stalled"}:
        since = format_time(settlement.signer.get("/v1/head")["final"]["time_ms"])
        typer.echo(
            f"Warning: no block has become final since {since}, so calls recorded after that are not in this account "
            "yet. Run ledgerctl doctor to find the cause."
        )


def review(partner: Partner, period: PastPeriod, at: SettlementOptionsWithJson) -> None:
    """Show the statement that was sent for a period, by either carrier, or preview yours if there is none.

    A statement covers the calls in both directions. The review lists its lines, and anything that prevents signing it.

    Example: ledgerctl statement review beta 2027-01
    """
    import msgspec

    from ledgerd.carrier.billing.postings.lines import describe_payments
    from ledgerd.carrier.billing.statements.account_views import review_statement
    from ledgerd.cli.common.output import print_json

    settlement = at.open()
    with open_tables(at.folder, settlement) as tables:
        found = review_statement(settlement, tables, partner, parse_period_days(period))
    if at.as_json:
        print_json(msgspec.to_builtins(found))
        return
    state = _state_name(settlement, found.state)
    typer.echo(f"Statement for {found.period} ({found.time_zone}) from {found.made_by}: {state}, {found.digest[:16]}")
    if found.is_own_records:
        typer.echo("It is based on your records alone.")
    typer.echo(describe_payments(found.amounts_to_pay))
    _print_review(found)
    _print_differences(found)


def _print_differences(review: StatementReview) -> None:
    from ledgerd.carrier.billing.postings.lines import describe_payments

    if review.our_payments:
        typer.echo(f"According to your records: {describe_payments(review.our_payments)}")
    for tolerated in review.tolerated:
        typer.echo(f"{tolerated.text}.")
    for one in review.differences:
        typer.echo(
            f"Recorded differently: {one.calls:,} of the calls, with a total difference of {one.amount} {one.currency}."
        )


def send(
    partner: Partner,
    period: PastPeriod,
    at: SettlementOptions,
    accept_difference: AcceptDifference = "",
    accept_unpriced: AcceptUnpriced = 0,
    accept_unexplained: AcceptUnexplained = "",
    accept_missing: AcceptMissing = 0,
) -> None:
    """Send a partner your statement for a period, and record its digest on the chain.

    If the account is based on your records alone, nothing is sent, and this closes the period.

    Example: ledgerctl statement send beta 2027-01
    """
    from ledgerd.carrier.billing.formats.balance import describe_balance, statement_gaps
    from ledgerd.carrier.billing.postings.lines import describe_payments
    from ledgerd.carrier.billing.postings.views import DOUBT_KINDS, Approval
    from ledgerd.carrier.billing.statements.account_log import read_notices
    from ledgerd.carrier.billing.statements.account_views import read_history, review_statement
    from ledgerd.carrier.billing.statements.statements import send_statement
    from ledgerd.carrier.billing.sums.account_calls import read_left_out

    approval = Approval(
        current_user(), "", accept_difference, accept_unpriced, accept_unexplained, missing=accept_missing
    )
    days = parse_period_days(period)
    settlement = at.open()
    with open_tables(at.folder, settlement) as tables, _naming_options():
        # The closing itself ends some notices, such as that of a removed trunk.
        notices = read_notices(settlement, tables, partner, days)
        sent = send_statement(settlement, tables, partner, days, approval)
        found = review_statement(settlement, tables, partner, days, ours=True)
        lines = read_history(settlement, partner, tables).lines_of(sent)
        doubts = [gap for gap in found.gaps if gap.kind in {*DOUBT_KINDS, "unknown"}]
        gaps = [*doubts, *statement_gaps(sent.details), *read_left_out(tables, days)]
    if settlement.form.needs_approval:
        done = "Sent to"
        next_step = f"{partner} can agree to it with:\n  ledgerctl statement agree {settlement.member_id} {period}"
    else:
        done = "Closed with"
        next_step = f"Write the statement with:\n  ledgerctl statement export {partner} {period} FILE"
    asked = describe_payments(found.amounts_to_pay) if found.bill else describe_balance(sent.statement, sent.details)
    typer.echo(f"{done} {partner}: {asked}")
    _print_lines([*lines, *found.entry_lines])
    _print_bills(found)
    for gap in gaps:
        typer.echo(f"{gap.text}.")
    _print_notices(notices)
    _print_differences(found)
    typer.echo(next_step)


def agree(
    partner: Partner,
    period: PastPeriod,
    at: SettlementOptions,
    accept_difference: AcceptDifference = "",
    accept_unpriced: AcceptUnpriced = 0,
    accept_unexplained: AcceptUnexplained = "",
    accept_missing: AcceptMissing = 0,
    digest: Annotated[str, typer.Option(help="Agree only if the statement's digest begins with this value.")] = "",
    force: Annotated[
        bool,
        typer.Option("--force", help="Like --accept-difference, but for any amount. All other checks still apply."),
    ] = False,
) -> None:
    """Agree to a partner's statement if it matches the records. This closes the period.

    Example: ledgerctl statement agree beta 2027-01
    """
    from ledgerd.carrier.billing.formats.balance import describe_balance, statement_gaps
    from ledgerd.carrier.billing.postings.views import Approval
    from ledgerd.carrier.billing.statements.account_views import review_statement
    from ledgerd.carrier.billing.sums.account_calls import read_left_out
    from ledgerd.carrier.settlement.statements.approval import agree_to_statement

    approval = Approval(
        current_user(), digest, accept_difference, accept_unpriced, accept_unexplained, force, missing=accept_missing
    )
    days = parse_period_days(period)
    settlement = at.open_shared(partner)
    with open_tables(at.folder, settlement) as tables, _naming_options():
        agreed = agree_to_statement(settlement, tables, partner, days, approval)
        lines = review_statement(settlement, tables, partner, days).lines
        gaps = [*agreed.remarks, *statement_gaps(agreed.details), *read_left_out(tables, days)]
    typer.echo(f"Agreed with {partner}: {describe_balance(agreed.statement, agreed.details)}")
    _print_lines(lines)
    for text in (*(gap.text for gap in gaps), *(f"You {override}" for override in agreed.overrides)):
        typer.echo(f"{text}.")
    _print_notices(agreed.notices)


def show(
    partner: Partner,
    period: PastPeriod,
    at: SettlementOptions,
    as_json: Annotated[bool, typer.Option("--json", help="Print the statement as a JSON document.")] = False,
    pdf: Annotated[Path | None, typer.Option(metavar="FILE", help="Write the statement to this file, as PDF.")] = None,
    name: Annotated[
        list[str] | None,
        typer.Option(
            metavar="MEMBER=TEXT", help="With --pdf: a carrier's name, address and account details, in any language."
        ),
    ] = None,
    font: Annotated[
        list[Path] | None,
        typer.Option(metavar="FILE", help="With --pdf: font file for the --name text. [default: an installed font]"),
    ] = None,
) -> None:
    """Show the statement that you and a partner have agreed on, or write it as PDF.

    The exit status is 1 if there is none.

    Example: ledgerctl statement show beta 2027-01 --pdf statement.pdf
    """
    import msgspec

    from ledger.errors import ConfigError
    from ledgerd.carrier.billing.formats.balance import balance_document
    from ledgerd.carrier.billing.legs.call_database import FILE_NAME
    from ledgerd.carrier.billing.postings.lines import describe_payments
    from ledgerd.carrier.billing.statements.account_views import find_agreed
    from ledgerd.cli.common.options import warn_unused_options
    from ledgerd.cli.common.output import print_json, write_private_file

    if pdf is None:
        warn_unused_options("it only applies with --pdf", {"--name": name, "--font": font})
    days = parse_period_days(period)
    settlement = at.open()
    found = find_agreed(settlement, partner, days)
    # The database also has the records that were left out, and statements that the chain's state no longer has.
    if (found is None or pdf is not None) and is_present(at.folder / FILE_NAME):
        with open_tables(at.folder) as tables:
            found = find_agreed(settlement, partner, days, tables)
    if found is None:
        raise ConfigError(
            "no balance has been agreed",
            where=f"{partner}, {period}",
            hint=f"To see the statement so far, run: ledgerctl statement review {partner} {period}",
        )
    if pdf is not None:
        from ledgerd.carrier.billing.statements.files.statement_files import render_statement_pdf
        from ledgerd.carrier.settlement.disputes.signed_steps import read_signatures

        names = _parse_names(name or [], sorted((settlement.member_id, partner)))
        signatures = read_signatures(settlement, found)
        with open_tables(at.folder) if is_present(at.folder / FILE_NAME) else nullcontext() as reader:
            rendered = render_statement_pdf(settlement, reader, found, signatures, names, fonts=font or [])
        write_private_file(pdf, rendered)
    if as_json:
        sent = settlement.read_statements(partner).find(bytes.fromhex(found.digest))
        assert sent is not None
        document = balance_document(sent.statement, sent.details)
        unsigned = {"signatures": found.signatures, "warnings": found.obstacles, "bill": found.bill}
        print_json(document | msgspec.to_builtins(unsigned))
    else:
        done = _state_name(settlement, "agreed").capitalize()
        typer.echo(f"{done} with {partner}: {describe_payments(found.amounts_to_pay)}")
        _print_review(found)


def _print_review(found: StatementReview) -> None:
    from ledgerd.cli.common.formatting import format_time
    from ledgerd.cli.common.output import escape_unprintable, print_line

    _print_lines([*found.lines, *found.entry_lines])
    _print_bills(found)
    for gap in found.gaps:
        typer.echo(f"{gap.text}.")
    _print_notices(found.notices)
    for one in found.signatures:
        facts = [one.member, one.actor, "" if one.time_ms is None else format_time(one.time_ms), *one.overrides]
        done = {"send": "Sent", "close": "Closed"}.get(one.step, "Agreed")
        print_line(escape_unprintable(f"{done} by {', '.join(filter(None, facts))}."))
    for obstacle in found.obstacles:
        typer.echo(f"Warning: {obstacle.text}. {_hint_for(obstacle)}".rstrip(". ") + ".")


def _print_bills(review: StatementReview) -> None:
    """Print how each amount to pay follows from the lines, and the account's balance."""
    for bill in review.bill:
        currency = bill.currency
        asked = f"Total: {bill.total.lstrip('-')} {currency}."
        if bill.amount_to_pay != bill.total:
            asked += f" After the credit on the account, {bill.payment.amount} {currency} are left to pay."
        due = f" Due by {bill.due_date}." if float(bill.amount_to_pay) else ""
        typer.echo(f"{asked}{due} Balance of the account: {bill.balance} {currency}.")


def _print_notices(notices: Sequence[str]) -> None:
    from ledgerd.cli.common.output import escape_unprintable, print_line

    for notice in notices:
        print_line(escape_unprintable(f"Notice: {notice}"))


def _print_lines(lines: Sequence[Line]) -> None:
    from ledgerd.cli.common.output import print_rows

    def row(line: Line) -> dict[str, Any]:
        counts = {name: "" if line.reference else f"{getattr(line, name):,}" for name in ("calls", "seconds")}
        return {"line": line.text, "charged by": line.charged_by, **counts, "amount": f"{line.amount} {line.currency}"}

    print_rows([row(line) for line in lines])


def _hint_for(obstacle: Obstacle) -> str:
    hint = f"{obstacle.hint} (--accept-{obstacle.accept} {obstacle.value})" if obstacle.accept else obstacle.hint
    return f"{hint}. To resolve it, run: {obstacle.command}" if obstacle.command else hint


@contextmanager
def _naming_options() -> Iterator[None]:
    """Add to a refusal the options that accept what it is about."""
    from ledgerd.carrier.billing.statements.refusals import Obstructed, StatementMismatch

    try:
        yield
    except Obstructed as error:
        hints = dict.fromkeys(filter(None, map(_hint_for, error.obstacles)))
        raise StatementMismatch(error.what, hint=". ".join(hints)) from None


def _parse_names(texts: list[str], members: list[str]) -> dict[str, str]:
    """Return the names for members from options such as ``alpha=Alpha Telecom``. Raises ConfigError."""
    from ledger.errors import ConfigError
    from ledgerd.carrier.billing.statements.files.balance_pdf import normalize_name_and_address

    found = {}
    for text in texts:
        member, equals, lines = text.partition("=")
        if not equals or member.strip() not in members:
            expected = f"MEMBER=TEXT, e.g. {members[0]}='Name, address, account'"
            raise ConfigError(
                "the member is not a party to this balance", where="--name", expected=expected, actual=text
            )
        # A shell passes a line break as two characters.
        found[member.strip()] = normalize_name_and_address(lines.replace("\\n", "\n"))
    return found


def current_user() -> str:
    """Return the name that is recorded with the steps that a command signs."""
    import os

    from ledgerd.base.runtime.process.user_name import user_name

    return os.environ.get("SUDO_USER") or user_name()


@contextmanager
def open_tables(folder: Path, settlement: Accounts | None = None) -> Iterator[DatabaseReader]:
    """Open the database of ``ledger-settle run``, which may be running.

    settlement: wait until the service has read the blocks that are final now.
    """
    from ledgerd.carrier.service.account_api.database_socket import open_database

    height = 0 if settlement is None else settlement.signer.get("/v1/head")["final"]["height"]
    with open_database(folder, height) as tables:
        yield tables


account_command = add_settlement_options(account)
for _command in (review, send, agree, show):
    app.command(_command.__name__)(add_settlement_options(_command))
