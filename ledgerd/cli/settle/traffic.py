"""``ledgerctl account PARTNER PERIOD``: shows a partner's calls and their charges by destination.

Source: docs/settle/balances.md, "See what is owed".
"""

from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any

import typer

from ledgerd.base.runtime.clock import now_utc
from ledgerd.carrier.installation.own_chains import keeps_own_accounts
from ledgerd.cli.common.day_names import resolve_days, stored_billing_today
from ledgerd.rating.periods import parse_period, parse_period_days

if TYPE_CHECKING:
    from ledgerd.carrier.billing.sums.billing_totals import Balance, CarrierTotals, DestinationLine
    from ledgerd.carrier.service.account_api.database_socket import DatabaseResponse


def traffic(partner: str, period: str, folder: Path, as_json: bool) -> None:
    """Show a partner's calls by destination, as each side recorded them, before disputes and adjustments."""
    from ledgerd.carrier.service.account_api.database_socket import DatabaseRequest, request_database
    from ledgerd.cli.settle.run import INCOMPLETE, warn_incomplete

    period = resolve_days(period, lambda: stored_billing_today(folder, partner)) or now_utc().strftime("%Y-%m")
    is_alone = keeps_own_accounts(folder)
    request = DatabaseRequest(partner=partner, days=parse_period_days(period), checks_progress=not is_alone)
    found = request_database(folder, request)
    _print_traffic(found, partner, period, is_alone=is_alone, as_json=as_json)
    if found.incomplete:
        warn_incomplete(found.incomplete)
        raise typer.Exit(INCOMPLETE)


def _print_traffic(found: DatabaseResponse, partner: str, period: str, *, is_alone: bool, as_json: bool) -> None:
    import msgspec

    from ledgerd.carrier.billing.sums.billing_totals import balances_by_currency, line_amounts
    from ledgerd.cli.common.output import print_json, print_rows

    first, last = parse_period(period)
    lines = found.lines
    left_out = found.left_out
    by_side = {side: balances_by_currency(lines, side) for side in ("ours", "theirs")}
    if as_json:
        document = {
            "partner": partner,
            "first_day": str(first),
            "last_day": str(last),
            "balances": by_side,
            "left_out": left_out,
            "gaps": found.gaps,
            "time_zone": found.time_zone,
        }
        print_json(msgspec.to_builtins({**document, "lines": [_line_to_json(line) for line in lines]}))
        return
    typer.echo(f"Calls with {partner} from {first} to {last}, {found.time_zone}")
    amounts = zip(lines, line_amounts(lines, "ours"), line_amounts(lines, "theirs"), strict=True)
    rows = [_table_row(*each) for each in amounts]
    if is_alone:
        rows = [{name: cell for name, cell in row.items() if not name.startswith("their ")} for row in rows]
    print_rows(rows, empty="no answered calls")
    for ours, theirs in zip(by_side["ours"], by_side["theirs"], strict=True):
        sides = ("our records", "ours", ours), ("theirs", "theirs", theirs)
        for name, side, balance in sides[:1] if is_alone else sides:
            unpriced = sum(getattr(line, side).unpriced for line in lines if line.currency == balance.currency)
            typer.echo(f"According to {name}, {_describe_debt(partner, balance, unpriced)}.")
    for gap in found.gaps:
        typer.echo(f"{gap.text}.")


def _line_to_json(line: DestinationLine) -> dict[str, Any]:
    from ledgerd.rating.money import format_price

    sides = {
        name: {
            "calls": sums.calls,
            "seconds": sums.seconds,
            "amount": format_price(sums.units),
            "unpriced": sums.unpriced,
        }
        for name, sums in (("ours", line.ours), ("theirs", line.theirs))
    }
    return {"direction": line.direction, "destination": line.destination, "currency": line.currency, **sides}


def _table_row(line: DestinationLine, ours: str, theirs: str) -> dict[str, Any]:
    return {
        "direction": line.direction or "only theirs",
        "destination": line.destination,
        "calls": f"{line.ours.calls:,}",
        "their calls": f"{line.theirs.calls:,}",
        "seconds": f"{line.ours.seconds:,}",
        "their seconds": f"{line.theirs.seconds:,}",
        "amount": _describe_amount(ours, line.ours),
        "their amount": _describe_amount(theirs, line.theirs),
        "currency": line.currency,
    }


def _describe_amount(amount: str, totals: CarrierTotals) -> str:
    return amount if not totals.unpriced else f"at least {amount}" if totals.units else "unknown"


def _describe_debt(partner: str, balance: Balance, unpriced: int) -> str:
    from ledgerd.base.runtime.count_format import format_count

    amount = f"{balance.owed_to_us} {balance.currency}"
    calls = format_count(unpriced, "call")
    if unpriced and not Decimal(balance.owed_to_us):
        return f"the balance is unknown, because the price is unknown for {calls}"
    debt = f"you owe {partner} {amount[1:]}" if amount.startswith("-") else f"{partner} owes you {amount}"
    return f"{debt}, excluding {calls} whose price is unknown" if unpriced else debt
