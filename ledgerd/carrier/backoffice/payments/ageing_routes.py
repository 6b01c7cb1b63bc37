"""The routes for all partners' balances on a day.

Source: docs/settle/books.md, "Balances on a day".
"""

import asyncio
from datetime import date
from typing import Final, Literal

import msgspec
from aiohttp import web

from ledger.util.time_units import DAY_MS
from ledgerd.base.http.errors import ServiceDown
from ledgerd.base.http.routes import Binary, Content, Parameter, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.tables.rendering import render_csv, render_workbook
from ledgerd.carrier.backoffice.payments.journal_routes import WORKBOOK, download
from ledgerd.carrier.backoffice.payments.money_routes import MONEY
from ledgerd.carrier.billing.books.ageing import AGEING_COLUMNS, age_balances, ageing_rows
from ledgerd.carrier.billing.books.views import AgedBalances
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import read_query
from ledgerd.rating.periods import EPOCH, format_day


class _DayQuery(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    day: date | None = None


class _ExportQuery(_DayQuery, frozen=True):
    format: Literal["csv", "xlsx"] = "csv"


async def _read_balances(request: web.Request, query: _DayQuery) -> AgedBalances:
    keeper = request.app[MONEY]
    day = now_ms() // DAY_MS if query.day is None else (query.day - EPOCH).days
    problems = await keeper.refresh()
    totals, partners = await asyncio.to_thread(
        age_balances, keeper.books.read(), day, keeper.list_accounts(), keeper.open_periods()
    )
    return AgedBalances(format_day(day), totals, partners, problems)


async def get_balances(request: web.Request) -> AgedBalances:
    """Return all partners' balances at the end of a day."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    return await _read_balances(request, read_query(request, _DayQuery))


async def get_balances_file(request: web.Request) -> web.Response:
    """Return all partners' balances as a file."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    query = read_query(request, _ExportQuery)
    balances = await _read_balances(request, query)
    if problems := balances.problems:
        raise ServiceDown(f"the balances may be incomplete: {problems[0].text}", where=problems[0].chain)
    if query.format == "csv":
        body = render_csv(AGEING_COLUMNS, ageing_rows(balances))
    else:
        body = await asyncio.to_thread(render_workbook, "Balances", AGEING_COLUMNS, ageing_rows(balances))
    return download(body, f"balances-{balances.day}", query.format)


_DAY: Final = Parameter("day", str, "The last day that counts. Defaults to today.", example="2026-12-31")
AGEING_ROUTES: Final = (
    Route(
        "GET",
        "/v1/books/balances",
        get_balances,
        "getAgedBalances",
        "Get all partners' balances on a day, with their ageing",
        parameters=[_DAY],
        roles=["settle-read"],
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/books/balances/export",
        get_balances_file,
        "exportAgedBalances",
        "Download all partners' balances on a day, with their ageing",
        parameters=[_DAY, Parameter("format", Literal["csv", "xlsx"], "The file format.", default="csv")],
        responses={200: Content(Binary, "See docs/settle/books.md.", media_types=["text/csv", WORKBOOK])},
        roles=["settle-read"],
        errors=[503],
    ),
)
