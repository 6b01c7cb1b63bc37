"""``ledgerctl payments``: lists, records and reverses payments, and exports the journal, through the running service.

Source: docs/settle/books.md.
"""

from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal
from urllib.parse import quote, urlencode

import typer

from ledgerd.cli.carrier.partner_days import resolve_partner_days
from ledgerd.cli.common.books_client import connect, parse_day, parse_range, post, save_export, warn_of
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import print_json, print_line, print_rows

payments_app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Record payments, and export the journal.")

Partner = Annotated[str, typer.Argument(help="Partner name.")]
ReturnedOn = Annotated[
    str,
    typer.Option(
        metavar="DATE", help="The day on which the bank returned the payment. [default: it was entered by mistake]"
    ),
]


def parse_returned_on(text: str) -> date | None:
    """Return the value of ``--returned-on``. Raises ConfigError."""
    return parse_day(text, "--returned-on") if text else None


def _describe(payment: dict[str, Any]) -> str:
    verb = "received from" if payment["direction"] == "received" else "sent to"
    purpose = f"for {payment['period']}" if payment["period"] else "on account"
    if payment["period"] and Decimal(payment["on_account"]):
        purpose += f", of which {payment['on_account']} is on account"
    return f"{payment['amount']} {payment['currency']} {verb} {payment['partner']} {purpose}"


def _describe_credits(period: dict[str, Any]) -> str:
    return "; ".join("{amount} by {description}".format(**credit) for credit in period["credits"])


@payments_app.command("list")
def list_payments(
    partner: Annotated[str, typer.Argument(help="Partner name. [default: all]")] = "",
    home: Home = None,
    as_json: Json = False,
) -> None:
    """List the agreed and closed periods with their due dates, and the payments.

    Example: ledgerctl payments list beta
    """
    books = connect(home).get(f"/v1/payments?{urlencode({'partner': partner})}")
    if as_json:
        print_json(books)
        return
    periods = [row | {"credits": _describe_credits(row)} for row in books["periods"]]
    print_rows(periods, empty="no period has been agreed or closed yet")
    print_line("")
    columns = ("id", "date", "partner", "period", "direction", "amount", "currency", "reference", "recorded_by")
    rows = [{name: payment[name] for name in (*columns, "reversed_on")} for payment in books["payments"]]
    print_rows(rows, empty="no payments have been recorded yet")
    for credit in books["on_account"]:
        print_line("On account with {partner}: {amount} {currency} {direction}".format(**credit))
    for fees in books["unstated"]:
        print_line("For the next statement of {partner}: {amount} {currency} {direction}, for {period}".format(**fees))
    warn_of(books["problems"])


@payments_app.command()
def record(
    partner: Partner,
    day: Annotated[
        str, typer.Option("--date", metavar="DATE", help="The day of the payment, e.g. 2027-02-20 or today.")
    ],
    reference: Annotated[str, typer.Option(help="The bank's reference.")],
    period: Annotated[str, typer.Argument(help="Periods, e.g. 2027-01 or 2027-01,2027-02. [default: on account]")] = "",
    direction: Annotated[Literal["received", "sent"] | None, typer.Option(help="Required without a period.")] = None,
    amount: Annotated[str, typer.Option(help="The amount that was paid. [default: all that is due]")] = "",
    currency: Annotated[str, typer.Option(help="Required if the period is billed in two currencies.")] = "",
    another: Annotated[
        bool, typer.Option("--another", help="Record it although an identical payment has been recorded.")
    ] = False,
    home: Home = None,
) -> None:
    """Record a payment. Any excess stays on account. An identical payment is recorded only once.

    Example: ledgerctl payments record beta 2027-01 --date 2027-02-20 --reference TR-17 --amount 100
    """
    period = ",".join(resolve_partner_days(name, home, partner) for name in period.split(","))
    day = resolve_partner_days(day, home, partner)
    fields = {"partner": partner, "period": period, "reference": reference, "amount": amount, "currency": currency}
    result = post(home, "/v1/payments", date=parse_day(day, "--date"), direction=direction, another=another, **fields)
    verb = "Recorded" if result["is_new"] else "Already recorded"
    payment = result["payment"]
    print_line(f"{verb} payment {payment['id']}: {_describe(payment)}.")
    if result["is_lookalike"]:
        print_line("If this is a second payment with the same details, repeat the command with --another.")


@payments_app.command()
def reverse(
    payment_id: Annotated[str, typer.Argument(metavar="ID", help="The payment's ID.")],
    reason: Annotated[str, typer.Option(help="Why the payment is reversed.")],
    returned_on: ReturnedOn = "",
    home: Home = None,
) -> None:
    """Reverse a payment. The payment and its reversal both stay in the journal.

    Example: ledgerctl payments reverse 3 --reason "Wrong partner"

    Example: ledgerctl payments reverse 3 --reason "No funds" --returned-on 2027-02-24
    """
    path = f"/v1/payments/{quote(payment_id, safe='')}/reversal"
    payment = post(home, path, reason=reason, returned_on=parse_returned_on(returned_on))
    how = "entered by mistake" if payment["reversal_kind"] == "mistake" else f"returned on {payment['reversed_on']}"
    print_line(f"Reversed payment {payment['id']}: {_describe(payment)}. It counts as {how}.")


@payments_app.command()
def terms(
    partner: Partner,
    days: Annotated[int, typer.Argument(min=0, max=366, help="Days from the end of a period to its due date.")],
    first_day: Annotated[
        str, typer.Option("--from", metavar="DATE", help="Apply only to periods that end on or after this day.")
    ] = "",
    is_from_closing: Annotated[
        bool, typer.Option("--from-closing", help="Count the days from the closing, for a partner without ledgerd.")
    ] = False,
    closed_periods: Annotated[
        str,
        typer.Option(metavar="PERIODS", help="Change the due dates of these closed periods too, e.g. 2027-01,2027-02."),
    ] = "",
    home: Home = None,
) -> None:
    """Set the payment terms for a partner's open and future periods. The default is 30 days.

    Example: ledgerctl payments terms beta 45
    """
    since = parse_day(resolve_partner_days(first_day, home, partner), "--from") if first_day else None
    start = {"counts_from": "closing"} if is_from_closing else {}
    named = [resolve_partner_days(name.strip(), home, partner) for name in closed_periods.split(",") if name]
    path = f"/v1/payment-terms/{quote(partner, safe='')}"
    saved = post(home, path, days=days, first_day=since, closed_periods=named, **start)
    print_line(f"Payment terms with {partner}: net {days}{' from the closing' * is_from_closing}.")
    for row in saved["due_dates"]:
        change = (
            "is now due on {new_due_date} instead of {due_date}" if row["is_changed"] else "stays due on {due_date}"
        )
        print_line(f"Statement {{statement}} for {{period}} {change}.".format(**row))
    if kept := ",".join(row["period"] for row in saved["due_dates"] if not row["is_changed"]):
        print_line(f"To change these too, repeat the command with --closed-periods {kept}")


@payments_app.command()
def journal(
    period: Annotated[str, typer.Argument(help="A month, or any range such as 2027-01-01..2027-12-31.")],
    out: Annotated[
        Path, typer.Argument(metavar="FILE", help="The new file to write: .csv, .xlsx, or .journal for hledger.")
    ],
    balanced: Annotated[
        bool, typer.Option("--balanced", help="Export balanced entries, dated in their periods.")
    ] = False,
    allow_incomplete: Annotated[
        bool, typer.Option("--allow-incomplete", help="Export even if a chain cannot be read.")
    ] = False,
    home: Home = None,
) -> None:
    """Export the journal of all partners for an accounting system, and list the calls that are on no statement yet.

    Example: ledgerctl payments journal 2027-02 journal.csv
    """
    flags = {"allow_incomplete": str(allow_incomplete).lower(), "balanced": str(balanced).lower()}
    days = parse_range(period)
    save_export(home, "/v1/journal", {**days, **flags}, out, suffixes=(".csv", ".xlsx", ".journal"))
    unbilled = connect(home).get(f"/v1/journal/unbilled?{urlencode(days)}")
    if unbilled["amounts"]:
        print_line("The journal lacks these priced calls, which are on no statement yet. Accrue them separately:")
        print_rows(unbilled["amounts"], empty="none")
    if unbilled["problems"]:
        print_line("Not all calls could be read, so the journal may lack further amounts.")
        warn_of(unbilled["problems"])
