"""``ledger-settle transit``: shows the margin on calls that went from one partner to another.

Source: docs/operate/settlement-service.md, "Transit calls".
"""

from collections import defaultdict
from collections.abc import Iterable
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from ledger.errors import ConfigError
from ledgerd.base.runtime.clock import now_utc
from ledgerd.cli.common.day_names import resolve_days
from ledgerd.cli.common.options import Json
from ledgerd.cli.settle.balance import open_tables
from ledgerd.cli.settle.run import Folder
from ledgerd.rating.periods import parse_period_days
from ledgerd.setup.carrier_location import is_initialised

if TYPE_CHECKING:
    from ledgerd.carrier.billing.legs.transit_margin import TransitRoute


def transit(
    period: Annotated[
        str, typer.Argument(help="A period in UTC, e.g. 2027-01 or yesterday. [default: this month]")
    ] = "",
    folder: Folder = Path("ledger-settle"),
    as_json: Json = False,
) -> None:
    """Show the revenue, cost and margin of transit calls from one partner to another.

    For a carrier that runs ledgerd serve, use ledgerctl traffic.

    Example: ledger-settle transit 2027-01
    """
    import msgspec

    from ledgerd.carrier.billing.legs.transit_margin import read_transit_routes
    from ledgerd.cli.common.output import print_json

    # Its partners may be on several chains, of which this would read only one.
    if is_initialised(folder.resolve().parent.parent.parent):
        raise ConfigError("this is a carrier's directory", where=str(folder), hint="Use ledgerctl traffic")
    period = resolve_days(period) or f"{now_utc():%Y-%m}"
    days = parse_period_days(period)
    with open_tables(folder) as tables:
        routes = read_transit_routes([tables], days)
    if as_json:
        print_json({"period": period, "routes": msgspec.to_builtins(routes)})
    else:
        _print_routes(routes, period)


def _print_routes(routes: list[TransitRoute], period: str) -> None:
    from ledgerd.base.runtime.count_format import format_count
    from ledgerd.carrier.billing.statements.files.statement_rows import minutes_of
    from ledgerd.cli.common.output import print_rows

    rows = [
        {"from": route.source, "to": route.target, "destination": route.destination, "calls": f"{route.calls:,}"}
        | {"minutes": f"{minutes_of(route.seconds):,}", **_format_amounts(route)}
        for route in routes
    ]
    print_rows(rows, empty=f"no transit calls in {period}")
    margins: dict[str, Decimal] = defaultdict(Decimal)
    for route in routes:
        if route.margin is not None and route.unpriced < route.calls:
            margins[route.revenue_currency] += Decimal(route.margin)
    for currency, margin in sorted(margins.items()):
        typer.echo(f"Margin in {period}: {margin} {currency}.")
    if unpriced := sum(route.unpriced for route in routes):
        minutes = minutes_of(sum(route.unpriced_seconds for route in routes))
        typer.echo(f"Excluded because one side has no price: {format_count(unpriced, 'call')}, {minutes:,} minutes.")
        revenue = _format_sums((route.excluded_revenue, route.revenue_currency) for route in routes)
        cost = _format_sums((route.excluded_cost, route.cost_currency) for route in routes)
        typer.echo(f"Excluded revenue: {revenue}. Excluded cost: {cost}.")
    if unknown := sum(route.unknown_number for route in routes):
        calls = format_count(unknown, "call")
        typer.echo(f"The called number of {calls} is erased, sensitive or not in international form.")


def _format_amounts(route: TransitRoute) -> dict[str, str]:
    if route.unpriced == route.calls:
        return {"revenue": "-", "cost": "-", "margin": "unpriced"}
    return {
        "revenue": f"{route.revenue} {route.revenue_currency}",
        "cost": f"{route.cost} {route.cost_currency}",
        "margin": route.margin or "two currencies",
    }


def _format_sums(amounts: Iterable[tuple[str, str]]) -> str:
    sums: dict[str, Decimal] = defaultdict(Decimal)
    for amount, currency in amounts:
        sums[currency] += Decimal(amount)
    return " and ".join(f"{total} {currency}" for currency, total in sorted(sums.items()) if total) or "none priced"
