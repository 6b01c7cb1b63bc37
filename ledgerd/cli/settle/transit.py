"""``ledger-settle transit``: shows the margin on calls that went from one partner to another.

Source: docs/operate/separate-services.md, "Transit calls".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from ledgerd.base.runtime.clock import now_utc
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.day_names import resolve_days
from ledgerd.cli.common.options import Json, TokenFile, read_token
from ledgerd.cli.settle.balance import open_tables
from ledgerd.cli.settle.run import Folder
from ledgerd.rating.periods import parse_period_days
from ledgerd.setup.carrier_location import CHAIN_VARIABLE, is_in_use

if TYPE_CHECKING:
    from ledgerd.carrier.billing.legs.transit_margin import TransitRoute
    from ledgerd.carrier.installation.directory import Carrier

TIMEOUT_S: Final = 120.0


def transit(
    context: typer.Context,
    period: Annotated[
        str, typer.Argument(help="A period in UTC, e.g. 2027-01 or yesterday. [default: this month]")
    ] = "",
    folder: Folder = Path("ledger-settle"),
    as_json: Json = False,
    *,
    home: Home = None,
    chain: Annotated[
        str,
        typer.Option(
            "--chain", metavar="NAME", envvar=CHAIN_VARIABLE, help="Cover only this chain. [default: all chains]"
        ),
    ] = "",
    token_file: TokenFile = "",
) -> None:
    """Show the revenue, cost and margin of transit calls from one partner to another.

    Without --chain, it covers all of your carrier's chains. If there are several, the service must be running.

    Example: ledger-settle transit 2027-01
    """
    import msgspec

    from ledgerd.carrier.billing.legs.transit_margin import read_transit_routes
    from ledgerd.carrier.installation.directory import Carrier
    from ledgerd.cli.common.output import print_json

    period = resolve_days(period) or f"{now_utc():%Y-%m}"
    days = parse_period_days(period)
    sources = {name: getattr(context.get_parameter_source(name), "name", "") for name in ("folder", "chain")}
    uses_carrier = sources["folder"] == "DEFAULT" and (sources["chain"] == "COMMANDLINE" or is_in_use(home))
    carrier = Carrier.open(home) if uses_carrier else None
    has_several_chains = carrier is not None and sum(not each.is_closed for each in carrier.chains()) > 1
    if carrier is not None and has_several_chains and not chain:
        routes, missing = _request_routes(carrier, period, token_file)
    else:
        with open_tables(folder if carrier is None else carrier.chain(chain).settlement) as tables:
            routes = read_transit_routes([tables], days)
            missing = []
    if as_json:
        print_json({"period": period, "routes": msgspec.to_builtins(routes), "missing_chains": missing})
        return
    _print_routes(routes, period)
    if missing:
        typer.echo(f"The margin excludes calls on chains that are closed or not running: {', '.join(missing)}.")
    if has_several_chains and chain:
        typer.echo(f"This covers only calls between two partners on the chain {chain}. For all calls, omit --chain.")


def _request_routes(carrier: Carrier, period: str, token_file: str) -> tuple[list[TransitRoute], list[str]]:
    """Return the routes across all chains, and the chains that are left out, from the running service."""
    from urllib.parse import urlencode

    import msgspec

    from ledgerd.carrier.billing.legs.transit_margin import TransitRoute
    from ledgerd.remote import Client

    token = read_token("", token_file) or carrier.read_admin_token()
    with Client(carrier.api_url, token, timeout_s=TIMEOUT_S) as service:
        margin = service.get(f"/v1/transit?{urlencode({'period': period})}")
    return msgspec.convert(margin["routes"], list[TransitRoute]), margin["missing_chains"]


def _print_routes(routes: list[TransitRoute], period: str) -> None:
    from ledgerd.base.runtime.count_format import format_count
    from ledgerd.carrier.statements.files.statement_rows import minutes_of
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
