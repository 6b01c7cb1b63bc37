"""``ledgerctl books``: notes, fees, write-offs, suppliers' invoices, statements of account, and closing a period.

Source: docs/settle/books.md.
"""

from collections import defaultdict
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal
from urllib.parse import quote, urlencode

import typer

from ledger.errors import ConfigError
from ledger.storage.durable_files import is_present
from ledgerd.base.runtime.count_format import format_count
from ledgerd.cli.carrier.closing_job import run_closing
from ledgerd.cli.carrier.partner_days import resolve_partner_days
from ledgerd.cli.carrier.payments import ReturnedOn, parse_returned_on
from ledgerd.cli.common.books_client import (
    connect,
    parse_day,
    parse_range,
    post,
    print_entry,
    print_warnings,
    save_export,
    warn_of,
)
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.day_names import resolve_days
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import escape_unprintable, print_json, print_line, print_rows

if TYPE_CHECKING:
    from ledger.crypto import PrivateKey
    from ledgerd.carrier.installation.directory import Carrier

books_app = typer.Typer(
    cls=CommandGroup,
    no_args_is_help=True,
    help="Show a statement of account, enter fees and invoices, and close the period.",
)

Partner = Annotated[str, typer.Argument(help="Partner name.")]
Amount = Annotated[str, typer.Argument(help="The amount without tax, e.g. 12.50.")]
PartialAmount = Annotated[str, typer.Option(help="The amount. [default: all that is left]")]
IssuedBy = Annotated[Literal["us", "partner"], typer.Option(help="Who issued it.")]
Reference = Annotated[str, typer.Option(help="The document's number, or the reason.")]
Period = Annotated[str, typer.Option(help="The period that it belongs to, e.g. 2027-01.")]
InvoicedPeriod = Annotated[str, typer.Argument(help="The invoice's period, which must be closed, e.g. 2027-01.")]
Day = Annotated[str, typer.Option("--date", metavar="DATE", help="The date of the entry, e.g. 2027-02-20.")]
Currency = Annotated[str, typer.Option(help="Required if the account has several currencies.")]


def _enter(home: Path | None, partner: str, day: str, *, period: str = "", **fields: str | bool) -> None:
    period, day = (resolve_partner_days(text, home, partner) for text in (period, day))
    date = parse_day(day, "--date")
    print_entry(post(home, "/v1/books/entries", partner=partner, period=period, date=date, **fields))


@books_app.command("show")
def statement(
    partner: Partner,
    period: Annotated[str, typer.Argument(help="A month, or a range such as 2027-01..2027-03. [default: all]")] = "",
    out: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Write a new .csv or .xlsx file for the partner instead.")
    ] = None,
    internal: Annotated[
        bool, typer.Option("--internal", help="Include your reasons and mistakes in the file, for your own use.")
    ] = False,
    home: Home = None,
    as_json: Json = False,
) -> None:
    """Show the statement of account with a partner. A negative balance is owed by you.

    Example: ledgerctl books show beta 2027-01..2027-03
    """
    path = f"/v1/books/accounts/{quote(partner, safe='')}"
    query = parse_range(period) if period else {}
    if out is not None:
        save_export(
            home, f"{path}/export", query | {"internal": str(internal).lower()}, out, suffixes=(".csv", ".xlsx")
        )
        return
    account = connect(home).get(f"{path}?{urlencode(query)}")
    if as_json:
        print_json(account)
        return
    for sums in account["currencies"]:
        print_rows([_statement_row(line) for line in sums["lines"]], empty="no entries")
        print_line(
            f"{sums['currency']}: opening balance {sums['opening_balance']} + charges {sums['charges']} + notes "
            f"{sums['notes']} - payments {sums['payments']} = closing balance {sums['closing_balance']}"
        )
    for held in account["held"]:
        invoices = escape_unprintable(", ".join(held["invoices"]))
        print_line(f"Held back for {held['period']}: {held['amount']} {held['currency']}, from invoice {invoices}")
    if account["monthly_fees"]:
        _print_fees(account)
    warn_of(account["problems"])


@books_app.command()
def balances(
    day: Annotated[str, typer.Argument(help="The last day that counts, e.g. 2026-12-31.")] = "today",
    out: Annotated[Path | None, typer.Option(metavar="FILE", help="Write a new .csv or .xlsx file instead.")] = None,
    home: Home = None,
    as_json: Json = False,
) -> None:
    """Show all partners' balances at the end of a day, by days overdue. A negative amount is owed by you.

    Example: ledgerctl books balances 2026-12-31
    """
    query = {"day": parse_day(resolve_days(day), "DAY")}
    if out is not None:
        save_export(home, "/v1/books/balances/export", query, out, suffixes=(".csv", ".xlsx"))
        return
    aged = connect(home).get(f"/v1/books/balances?{urlencode(query)}")
    if as_json:
        print_json(aged)
        return
    totals = [row | {"partner": "Total"} for row in aged["totals"]]
    print_rows([*aged["partners"], *totals], empty="there are no accounts yet")
    warn_of(aged["problems"])


def _statement_row(line: dict[str, Any]) -> dict[str, str]:
    columns = ("date", "description", "period", "reference", "debit", "credit", "balance", "recorded_by")
    row = {name: line[name] for name in columns} | {"id": line["id"] if line["is_reversible"] else ""}
    return row | {"reference": line["statement"] or line["reference"]}


def _print_fees(result: dict[str, Any]) -> None:
    print_line("Monthly fees:")
    print_rows(result["monthly_fees"], empty="none")


@books_app.command()
def fee(
    partner: Partner,
    amount: Amount,
    issued_by: IssuedBy,
    reference: Reference,
    period: Period = "",
    day: Day = "today",
    currency: Currency = "",
    home: Home = None,
) -> None:
    """Enter a one-off fee.

    Example: ledgerctl books fee beta 150 --issued-by us --reference "Trunk set-up"
    """
    _enter(
        home,
        partner,
        day,
        kind="fee",
        reference=reference,
        currency=currency,
        amount=amount,
        creditor=issued_by,
        period=period,
    )


@books_app.command()
def opening_balance(
    partner: Partner,
    amount: Amount,
    owed_to: Annotated[Literal["us", "partner"], typer.Option(help="Who is owed the amount.")],
    reference: Reference = "Previous books",
    day: Day = "today",
    currency: Currency = "",
    home: Home = None,
) -> None:
    """Enter what was owed before the account began.

    Example: ledgerctl books opening-balance beta 1200 --owed-to us --date 2026-12-31
    """
    _enter(
        home,
        partner,
        day,
        kind="opening_balance",
        reference=reference,
        currency=currency,
        amount=amount,
        creditor=owed_to,
    )


@books_app.command()
def write_off(
    partner: Partner,
    reference: Reference,
    period: Period = "",
    amount: PartialAmount = "",
    bank_charge: Annotated[bool, typer.Option("--bank-charge", help="Book it as a bank charge.")] = False,
    day: Day = "today",
    currency: Currency = "",
    home: Home = None,
) -> None:
    """Write off what is outstanding for a period or, without a period, what is on account.

    Example: ledgerctl books write-off beta --period 2027-01 --bank-charge --reference "Deducted from TR-17"
    """
    _enter(
        home,
        partner,
        day,
        kind="bank_charge" if bank_charge else "write_off",
        reference=reference,
        currency=currency,
        amount=amount,
        period=period,
    )


@books_app.command()
def accept_invoice(
    partner: Partner,
    period: InvoicedPeriod,
    amount: Amount,
    reference: Reference,
    hold_back: Annotated[
        str, typer.Option(help="The disputed amount, or 'difference' for all above your own figure.")
    ] = "",
    replaces: Annotated[
        str, typer.Option(metavar="NUMBER", help="The accepted invoice that this one replaces, by its number or ID.")
    ] = "",
    additional: Annotated[
        bool, typer.Option("--additional", help="It is owed in full, beside the invoice accepted for this period.")
    ] = False,
    day: Day = "today",
    currency: Currency = "",
    home: Home = None,
) -> None:
    """Accept a supplier's invoice at its amount, or hold back the disputed part.

    Example: ledgerctl books accept-invoice gamma 2027-01 1040.20 --reference INV-88 --hold-back difference
    """
    _enter(
        home,
        partner,
        day,
        kind="invoice",
        reference=reference,
        currency=currency,
        amount=amount,
        period=period,
        hold_back=hold_back,
        replaces=replaces,
        additional=additional,
    )


@books_app.command()
def release(
    partner: Partner,
    period: InvoicedPeriod,
    reference: Reference,
    amount: PartialAmount = "",
    day: Day = "today",
    currency: Currency = "",
    home: Home = None,
) -> None:
    """Concede an amount that you held back from an invoice, so that it becomes payable.

    Example: ledgerctl books release gamma 2027-01 --reference "Agreed by e-mail"
    """
    _enter(home, partner, day, kind="release", reference=reference, currency=currency, amount=amount, period=period)


@books_app.command()
def monthly_fee(
    partner: Partner,
    amount: Amount,
    issued_by: IssuedBy,
    reference: Annotated[str, typer.Option(help="What the fee is for.")],
    first_month: Annotated[str, typer.Option("--from", metavar="MONTH", help="The first month, e.g. 2027-01.")],
    currency: Currency = "",
    home: Home = None,
) -> None:
    """Add a fee that is booked whenever a month has ended.

    Example: ledgerctl books monthly-fee beta 25 --issued-by us --from 2027-01 --reference "SIP trunk"
    """
    fields = {"amount": amount, "creditor": issued_by, "reference": reference, "currency": currency}
    fees = post(home, "/v1/books/monthly-fees", partner=partner, first_month=first_month, **fields)
    _print_fees(fees)
    print_warnings(fees)


@books_app.command()
def end_fee(
    fee_id: Annotated[str, typer.Argument(metavar="ID", help="The monthly fee's ID.")],
    month: Annotated[str, typer.Argument(help="The last month to charge.")],
    home: Home = None,
) -> None:
    """End a monthly fee. Any later months that were booked are reversed.

    Example: ledgerctl books end-fee 7be01c44 2027-06
    """
    _print_fees(post(home, f"/v1/books/monthly-fees/{quote(fee_id, safe='')}/end", last_month=month))


@books_app.command()
def reverse(
    entry_id: Annotated[str, typer.Argument(metavar="ID", help="The entry's ID.")],
    reason: Annotated[str, typer.Option(help="Why the entry is reversed.")],
    returned_on: ReturnedOn = "",
    home: Home = None,
) -> None:
    """Reverse an entry. The entry and its reversal both stay in the books.

    Example: ledgerctl books reverse 7be01c44a2f0 --reason "Wrong partner"
    """
    path = f"/v1/books/entries/{quote(entry_id, safe='')}/reversal"
    entry = post(home, path, reason=reason, returned_on=parse_returned_on(returned_on))
    print_line(f"{'Reversed' if entry['is_new'] else 'Already reversed'} entry {entry['id']}: {entry['description']}.")
    print_warnings(entry)


@books_app.command()
def accounts(
    partner: Annotated[str, typer.Argument(help="Partner name. [default: all]")] = "",
    names: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="ROLE=NAME", help="An empty name restores the default. Repeatable."),
    ] = None,
    home: Home = None,
) -> None:
    """Show or rename the accounts of the balanced journal.

    Example: ledgerctl books accounts --set revenue=4400 --set bank=1800
    """
    accounts = connect(home).get(f"/v1/journal/accounts?{urlencode({'partner': partner})}")["names"]
    changes = {}
    for text in names or ():
        role, separator, name = text.partition("=")
        if not separator or role not in accounts:
            raise ConfigError("expected ROLE=NAME", where=text, hint=f"The roles are {', '.join(accounts)}")
        changes[role] = name
    if changes:
        accounts = post(home, "/v1/journal/accounts", names=changes, partner=partner)["names"]
    print_rows([{"role": role, "account": name} for role, name in accounts.items()], empty="no accounts")


@books_app.command()
def close(
    period: Annotated[str, typer.Argument(help="Close all periods up to the end of this month or day, e.g. 2027-01.")],
    preview: Annotated[bool, typer.Option("--preview", help="Only list the periods and their obstacles.")] = False,
    home: Home = None,
    as_json: Json = False,
) -> None:
    """Close the period for all partners. Exits with status 1 if any has an obstacle.

    A partner that runs ledgerd is sent its statement for approval. If you interrupt this command, the closing
    continues in the service.

    Example: ledgerctl books close 2027-01 --preview
    """
    last_day = parse_range(period)["last_day"]
    report = (
        post(home, "/v1/books/closing", last_day=last_day, is_preview=True) if preview else run_closing(home, last_day)
    )
    if as_json:
        print_json(report)
    else:
        for row in report["periods"]:
            asked = {bill["currency"]: bill["payment"] for bill in row["bill"]}
            due = [asked.get(total["currency"], total) for total in row["total"] or row["payments"]]
            payments = ["{pays} pays {to} {amount} {currency}".format(**payment) for payment in due]
            details = "; ".join(payments)
            print_line(f"{row['partner']} {row['period']} {row['state']}: {details or 'nothing to pay'}")
        for cause in report["causes"]:
            _print_cause(cause)
        if not report["periods"] and not report["problems"]:
            print_line("There are no open periods to close.")
        warn_of(report["problems"])
    if report["problems"] or any(row["obstacles"] for row in report["periods"]):
        raise typer.Exit(1)


def _print_cause(cause: dict[str, Any]) -> None:
    amounts = defaultdict[str, Decimal](Decimal)
    for worth in cause["worth"]:
        amounts[worth["currency"]] += Decimal(worth["amount"])
    figures = [format_count(cause["calls"], "call")] if cause["calls"] else []
    figures += [f"about {amount:,} {currency}" for currency, amount in amounts.items()]
    figures.append(format_count(len(cause["periods"]), "period"))
    partners = ", ".join(sorted({period["partner"] for period in cause["periods"]}))
    label = "Obstacle" if cause["stops_closing"] else "Notice"
    print_line(escape_unprintable(f"{label} for {partners}: {cause['text']}. {', '.join(figures)}."))
    if cause["remedy"]:
        print_line(escape_unprintable(f"  {cause['remedy']}."))
    if cause["command"] and cause["stops_closing"]:
        print_line(escape_unprintable(f"  Run: {cause['command']}"))


@books_app.command()
def confirm(
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    account: Annotated[
        str,
        typer.Option(metavar="PARTNER", help="Confirm instead that this account has lost steps that no backup has."),
    ] = "",
    home: Home = None,
) -> None:
    """Show which interval the books may lack after a restore, and confirm that they are complete again.

    No period can be closed until you do.

    Example: ledgerctl books confirm
    """
    from ledgerd.backup.books_gap import JOURNAL_ADVICE, read_books_gap
    from ledgerd.carrier.installation.books_confirmation import confirm_books
    from ledgerd.carrier.installation.directory import Carrier

    carrier = Carrier.open(home)
    if account:
        _confirm_loss(carrier, account, is_confirmed=yes)
        return
    if (gap := read_books_gap(carrier.path)) is None:
        print_line("The books need no confirmation.")
        return
    print_line(f"{gap.text}.")
    if gap.is_of_trunks:
        if not yes:
            typer.confirm("Have you repeated these changes, and applied the trunks to earlier calls?", abort=True)
        confirm_books(carrier)
        print_line("The books are confirmed.")
        return
    print_line(f"{JOURNAL_ADVICE}.")
    if not yes:
        typer.confirm("Have you resent the CDRs of this interval, and repeated its changes and erasures?", abort=True)
    confirm_books(carrier)
    print_line("The books are confirmed. Close the missing periods again, and then record their payments.")


@books_app.command()
def anchor(
    key: Annotated[
        Path | None,
        typer.Option("--governance-key", metavar="FILE", help="[default: govern.pem in the carrier's directory]"),
    ] = None,
    home: Home = None,
) -> None:
    """Anchor the books, rates and batches on a carrier's chain that an earlier release created.

    The service must be running. Earlier releases cannot run the chain afterwards.

    Example: ledgerctl books anchor --governance-key /media/keys/govern.pem
    """
    from ledgerd.base.runtime.keyfile import read_key
    from ledgerd.carrier.installation.checkpoints import adopt_anchors
    from ledgerd.carrier.installation.directory import Carrier

    carrier = Carrier.open(home)
    if not is_present(carrier.own_chain.path):
        print_line("There is nothing to anchor until you add a partner without ledgerd.")
        return

    def read_governance_key() -> PrivateKey:
        if key is None and not is_present(carrier.govern_key):
            hint = "Pass its file with --governance-key"
            raise ConfigError(
                "the governance key is not in the carrier's directory", where=str(carrier.govern_key), hint=hint
            )
        return read_key(key or carrier.govern_key, is_dev=False)

    latest = adopt_anchors(carrier, read_governance_key)
    print_line(f"The books, rates and batches are anchored on {carrier.own_chain.name} (checkpoint {latest.number}).")


def _confirm_loss(carrier: Carrier, partner: str, *, is_confirmed: bool) -> None:
    from ledgerd.base.runtime.keyfile import read_secret
    from ledgerd.carrier.billing.journal.logged_steps import LoggedStep, confirm_loss
    from ledgerd.carrier.billing.journal.own_journal import OwnJournal
    from ledgerd.carrier.installation.books_log import open_books_log
    from ledgerd.carrier.installation.own_chains import ACCOUNTS_DIRECTORY

    if partner not in open_books_log(carrier.path).read().steps:
        raise ConfigError("the books have no such account", where="--account", actual=partner)
    chain = carrier.own_chain
    # If the whole chain is lost, there is nothing to decrypt.
    secret = read_secret(chain.member_secret) if is_present(chain.path) else bytes(32)
    journal = OwnJournal(chain.settlement / ACCOUNTS_DIRECTORY / partner, secret)
    if not (lost := journal.find_lost_steps()):
        print_line(f"The account with {partner} has lost no steps.")
        return
    print_line(f"The account with {partner} has lost these steps:")
    for entry in lost:
        time = datetime.fromtimestamp(entry.time_ms // 1000, UTC)
        print_line(f"  {time:%Y-%m-%d %H:%M} UTC  {entry.decode(LoggedStep).what}  {escape_unprintable(entry.actor)}")
    if not is_confirmed:
        typer.confirm("Continue without them?", abort=True)
    confirm_loss(carrier.path, lost)
    print_line("The loss is recorded. Restart the service, and repeat these steps.")
