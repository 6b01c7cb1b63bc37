"""The route for the margin on transit calls across all partners.

Source: docs/operate/separate-services.md, "Transit calls".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

import msgspec
from aiohttp import web

from ledger.errors import StoreError
from ledgerd.base.http.routes import Parameter, Route
from ledgerd.base.runtime.clock import now_utc
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.transit_margin import MONTHS_MAX, TransitRoute, read_transit_routes
from ledgerd.carrier.billing.sums.overview import read_recent_months
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.rating.periods import format_period, parse_period_days


class TransitMargin(msgspec.Struct, frozen=True):
    """The revenue, cost and margin of transit calls in a period, across all partners."""

    period: str
    months: list[str]
    """The latest months that have calls."""
    routes: list[TransitRoute]
    missing_chains: list[str]
    """The chains whose calls are left out, because they are closed, stopped or still starting."""


def _read_margin(chains: Sequence[DatabaseReader], period: str, missing: list[str]) -> TransitMargin:
    import duckdb

    try:
        months = sorted({month for tables in chains for month in read_recent_months(tables, MONTHS_MAX)}, reverse=True)
        days = parse_period_days(period or next(iter(months), f"{now_utc():%Y-%m}"))
        return TransitMargin(format_period(days), months[:MONTHS_MAX], read_transit_routes(chains, days), missing)
    except duckdb.Error as error:
        raise StoreError(f"cannot read the settlement databases: {str(error).splitlines()[0]}") from None


async def get_transit(request: web.Request) -> TransitMargin:
    """Return the margin on transit calls."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle-read")
    chains = {
        name: follower.tables
        for name, runner in service.chains.items()
        if (follower := runner.settlement.follower) is not None and follower.caught_up.is_set()
    }
    missing = sorted(
        {*service.closed, *(name for name, runner in service.chains.items() if runner.partners)} - {*chains}
    )
    with as_invalid_input():
        return await asyncio.to_thread(_read_margin, [*chains.values()], request.query.get("period", ""), missing)


TRANSIT_ROUTES: Final = (
    Route(
        "GET",
        "/v1/transit",
        get_transit,
        "getTransit",
        "Get the margin on transit calls across all partners",
        parameters=[Parameter("period", str, "A period in UTC. Defaults to the latest month.", example="2027-01")],
        roles=["settle-read"],
        errors=[503],
    ),
)
