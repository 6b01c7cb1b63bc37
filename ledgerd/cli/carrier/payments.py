"""``ledgerctl payments``: lists, records and reverses payments, and exports the journal, through the running service.

Source: docs/settle/payments.md.
"""

from __future__ import annotations

import getpass
from datetime import date
from pathlib import Path
from typing import Annotated, Any, Final
from urllib.parse import quote, urlencode

import msgspec
import typer

from ledger.errors import ConfigError
from ledger.storage.durable_files import store_error_of
from ledger.texts import Setting
from ledgerd.carrier.directory import Carrier
from ledgerd.cli.carrier.partner_days import resolve_partner_days
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.day_names import resolve_days
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import escape_unprintable, print_json, print_line, print_rows
from ledgerd.rating.periods import parse_period
from ledgerd.remote import Client

payments_app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Record payments, and export the journal.")

TIMEOUT_S: Final = 120.0
JOURNAL_BYTES_MAX: Final = 1 << 28
Partner = Annotated[str, typer.Argument(help="Partner name.")]


def _connect(home: Path | None) -> Client:
    carrier = Carrier.open(home)
    return Client(carrier.api_url, carrier.read_admin_token(), timeout_s=TIMEOUT_S)


def _post(home: Path | None, path: str, **fields: Any) -> Any:
    return _connect(home).post(path, msgspec.json.encode({**fields, "person": getpass.getuser()}))


def _parse_day(text: str, option: str) -> date:
    try:
        return date.fromisoformat(text)
    except ValueError:
        raise ConfigError("invalid date", where=option, expected="e.g. 2027-02-20", actual=text) from None


def _describe(payment: dict[str, Any]) -> str:
    verb = "received from" if payment["direction"] == "received" else "sent to"
    return f"{payment['amount']} {payment['currency']} {verb} {payment['partner']} for {payment['period']}"


@payments_app.command("list")
def list_payments(
    partner: Annotated[str, typer.Argument(help="Partner name. [default: all]")] = "",
    home: Home = None,
    as_json: Json = False,
) -> None:
    """List the agreed and closed periods with their due dates, and the payments.

    Example: ledgerctl payments list beta
    """
    books = _connect(home).get(f"/v1/payments?{urlencode({'partner': partner})}")
    if as_json:
        print_json(books)
        return
    print_rows(books["periods"], empty="no period has been agreed or closed yet")
    print_line("")
    columns = ("id", "date", "partner", "period", "direction", "amount", "currency", "reference", "recorded_by")
    rows = [{name: payment[name] for name in (*columns, "reversed_on")} for payment in books["payments"]]
    print_rows(rows, empty="no payments have been recorded yet")
    for problem in books["problems"]:
        typer.echo(escape_unprintable(f"Warning: {problem['chain']}: {problem['text']}"), err=True)


@payments_app.command()
def record(
    partner: Partner,
    period: Annotated[str, typer.Argument(help="An agreed or closed period, e.g. 2027-01.")],
    day: Annotated[
        str, typer.Option("--date", metavar="DATE", help="The day of the payment, e.g. 2027-02-20 or today.")
    ],
    reference: Annotated[str, typer.Option(help="The bank's reference.")],
    amount: Annotated[str, typer.Option(help="The amount of a partial payment. [default: all that is due]")] = "",
    currency: Annotated[str, typer.Option(help="Required if the period is billed in two currencies.")] = "",
    home: Home = None,
) -> None:
    """Record a payment by whichever carrier owes the period's balance. An identical payment is recorded only once.

    Example: ledgerctl payments record beta 2027-01 --date 2027-02-20 --reference TR-17 --amount 100
    """
    period, day = (resolve_partner_days(text, home, partner) for text in (period, day))
    fields = {"partner": partner, "period": period, "reference": reference, "amount": amount, "currency": currency}
    result = _post(home, "/v1/payments", date=_parse_day(day, "--date"), **fields)
    verb, payment = "Recorded" if result["is_new"] else "Already recorded", result["payment"]
    print_line(f"{verb} payment {payment['id']}: {_describe(payment)}.")


@payments_app.command()
def reverse(
    payment_id: Annotated[str, typer.Argument(metavar="ID", help="The payment's ID.")],
    reason: Annotated[str, typer.Option(help="Why the payment is reversed.")],
    home: Home = None,
) -> None:
    """Reverse a payment. The payment and its reversal both stay in the journal.

    Example: ledgerctl payments reverse 3 --reason "Returned by the bank"
    """
    payment = _post(home, f"/v1/payments/{quote(payment_id, safe='')}/reversal", reason=reason)
    print_line(f"Reversed payment {payment['id']}: {_describe(payment)}.")


@payments_app.command()
def terms(
    partner: Partner,
    days: Annotated[int, typer.Argument(min=0, max=366, help="Days from the end of a period to its due date.")],
    first_day: Annotated[
        str, typer.Option("--from", metavar="DATE", help="Apply only to periods that end on or after this day.")
    ] = "",
    home: Home = None,
) -> None:
    """Set the payment terms with a partner. The default is 30 days.

    Example: ledgerctl payments terms beta 45
    """
    since = _parse_day(resolve_partner_days(first_day, home, partner), "--from") if first_day else None
    _post(home, f"/v1/payment-terms/{quote(partner, safe='')}", days=days, first_day=since)
    print_line(f"Payment terms with {partner}: net {days}.")


@payments_app.command()
def journal(
    period: Annotated[str, typer.Argument(help="A month, or any range such as 2027-01-01..2027-12-31.")],
    out: Annotated[Path, typer.Argument(metavar="FILE", help="The new file to write, ending in .csv or .xlsx.")],
    allow_incomplete: Annotated[
        bool, typer.Option("--allow-incomplete", help="Export even if a chain cannot be read.")
    ] = False,
    home: Home = None,
) -> None:
    """Export the journal of all partners for an accounting system.

    Example: ledgerctl payments journal 2027-02 journal.csv
    """
    if out.suffix.lower() not in {".csv", ".xlsx"}:
        raise ConfigError("the file name must end in .csv or .xlsx", where=str(out))
    if out.exists():
        raise ConfigError("the file already exists", where=str(out), hint="Choose another name")
    ends = [parse_period(part, Setting("period", option="PERIOD")) for part in resolve_days(period).split("..", 1)]
    query = {"first_day": ends[0][0], "last_day": ends[-1][1], "format": out.suffix[1:].lower()}
    path = f"/v1/journal?{urlencode(query | {'allow_incomplete': str(allow_incomplete).lower()})}"
    body = _connect(home).get_bytes(path, bytes_max=JOURNAL_BYTES_MAX)
    try:
        out.write_bytes(body)
    except OSError as error:
        raise store_error_of(error, out) from None
    print_line(f"Wrote {out}.")
