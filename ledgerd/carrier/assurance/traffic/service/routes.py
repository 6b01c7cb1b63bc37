"""The routes of the Traffic page.

Source: docs/settle/traffic.md.
"""

import asyncio
import math
import re
from collections.abc import Collection
from datetime import date, timedelta
from decimal import Decimal
from functools import partial
from typing import Annotated, Final, Literal

import msgspec
from aiohttp import web
from msgspec.structs import replace

from ledger.errors import FieldError
from ledger.texts import Setting
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Binary, Content, Parameter, Route
from ledgerd.base.runtime.clock import now_utc
from ledgerd.base.runtime.spelling import suggest_name
from ledgerd.base.tables.rendering import render_csv, render_workbook
from ledgerd.carrier.assurance.traffic.call_list import (
    PAGE_CALLS,
    MosChoice,
    TrafficCall,
    TrafficSide,
    find_attempts,
    list_calls,
    list_rated_calls,
)
from ledgerd.carrier.assurance.traffic.exchange_rate_files import parse_currency
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRates
from ledgerd.carrier.assurance.traffic.losses import TrafficLosses, read_losses
from ledgerd.carrier.assurance.traffic.report import (
    GROUPINGS,
    SORT_KEYS,
    Omission,
    TrafficReport,
    read_names,
    read_report,
)
from ledgerd.carrier.assurance.traffic.report_table import report_table
from ledgerd.carrier.assurance.traffic.selection import FILTERS, Selection
from ledgerd.carrier.assurance.traffic.service.number_search import search_number
from ledgerd.carrier.assurance.traffic.service.omissions import find_omissions
from ledgerd.carrier.assurance.traffic.service.recorded_quality import with_recorded_quality
from ledgerd.carrier.assurance.traffic.service.traffic_upkeep import TRAFFIC, TrafficService
from ledgerd.carrier.assurance.traffic.sums import DIMENSIONS
from ledgerd.carrier.backoffice.payments.journal_routes import WORKBOOK, check_range, download
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.json_requests import read_query
from ledgerd.carrier.service.partner_rates import rates_of
from ledgerd.rating.periods import EPOCH

DEFAULT_DAYS: Final = 7
DEFAULT_GROUPS: Final = 200
GROUPS_MAX: Final = 50_000
NAMES_MAX: Final = 3_000
_LAST_YEAR: Final = 2199
Offset = Annotated[int, msgspec.Meta(ge=0, le=100_000)]
Mos = Annotated[float, msgspec.Meta(ge=1, le=5)]
Limit = Annotated[int, msgspec.Meta(ge=1, le=GROUPS_MAX)]


class _Selected(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    first_day: date | None = None
    last_day: date | None = None
    customer: str = ""
    customer_trunk: str = ""
    product: str = ""
    supplier: str = ""
    supplier_trunk: str = ""
    supplier_product: str = ""
    destination: str = ""
    prefix: str = ""

    def selection(self) -> Selection:
        """Raises FieldError."""
        for name, day in (("first_day", self.first_day), ("last_day", self.last_day)):
            if day is not None and not EPOCH.year < day.year <= _LAST_YEAR:
                raise FieldError("the date is out of range", where=Setting(name), actual=str(day))
        last = self.last_day or now_utc().date()
        first = self.first_day or last - timedelta(DEFAULT_DAYS - 1)
        check_range(first, last)
        filters = {name: value for name in FILTERS if (value := getattr(self, name))}
        if self.prefix:
            if not (digits := re.fullmatch(r"(?:\+|00)?([1-9][0-9]{0,14})", self.prefix.replace(" ", ""))):
                raise FieldError("invalid prefix", where=Setting("prefix"), expected="e.g. +4479")
            filters["prefix"] = digits[1]
        return Selection(((first - EPOCH).days, (last - EPOCH).days), filters)


class _Priced(_Selected, frozen=True, kw_only=True):
    currency: str = ""

    def currency_code(self) -> str:
        return self.currency and parse_currency(self.currency, Setting("currency"))


class _Grouped(_Priced, frozen=True, kw_only=True):
    by: str = ""
    sort: str = "-attempts"

    def groupings(self) -> list[str]:
        names = filter(None, self.by.replace("-", "_").replace(" ", "").lower().split(","))
        return [_check_name(name, GROUPINGS, "by") for name in dict.fromkeys(names)]


class _ReportQuery(_Grouped, frozen=True, kw_only=True):
    limit: Limit = DEFAULT_GROUPS


class _ExportQuery(_Grouped, frozen=True, kw_only=True):
    format: Literal["csv", "xlsx"] = "csv"


class _CallsQuery(_Selected, frozen=True, kw_only=True):
    offset: Offset = 0
    answered: bool = False
    record: Annotated[str, msgspec.Meta(pattern=r"^(?:[0-9a-f]{64}/[0-9]{1,6})?\Z")] = ""
    mos_below: Mos | None = None
    mos_scale: Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9_,]{0,60}\Z")] = ""
    mos_side: Literal["", "customer", "supplier"] = ""
    mos_partner: Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9._-]{0,64}\Z")] = ""
    order: Literal["newest", "worst"] = "newest"

    def mos_choice(self) -> MosChoice | None:
        """Return None if calls without a MOS are listed too."""
        if self.mos_below is None and not (self.mos_scale or self.mos_partner) and self.order == "newest":
            return None
        return MosChoice(
            below_milli=None if self.mos_below is None else math.ceil(Decimal(str(self.mos_below)) * 1000),
            scale=self.mos_scale,
            side=self.mos_side,
            is_worst_first=self.order == "worst",
            partner=self.mos_partner,
        )


class TrafficSearch(_Selected, frozen=True, kw_only=True):
    """A search for the attempts to or from a number. The other fields are the parameters of ``/v1/traffic``."""

    number: str
    offset: Offset = 0


class TrafficCalls(msgspec.Struct, frozen=True):
    """Up to 100 attempts, by default the latest first."""

    calls: list[TrafficCall]
    has_more: bool
    left_out: list[Omission]


class TrafficNames(msgspec.Struct, frozen=True):
    """The values that each filter can have."""

    names: dict[str, list[str]]


def _check_name(name: str, known: Collection[str], setting: str) -> str:
    if name not in known:
        raise FieldError("invalid value", where=Setting(setting), expected=suggest_name(name, known), actual=name[:40])
    return name


def _authorise(request: web.Request) -> tuple[CarrierService, TrafficService]:
    request.app[SERVICE].tokens.require(request, "settle-read")
    return request.app[SERVICE], request.app[TRAFFIC]


async def _read_report(service: CarrierService, traffic: TrafficService, query: _Grouped, limit: int) -> TrafficReport:
    selection = query.selection()
    by = query.groupings()
    currency = query.currency_code()
    _check_name(query.sort.removeprefix("-"), SORT_KEYS, "sort")
    omissions = await find_omissions(service, traffic, selection.days)
    rates = await asyncio.to_thread(ExchangeRates.load, service.carrier.exchange_rates)
    report = await traffic.read(
        lambda table: read_report(table, selection, rates, by=by, currency=currency, sort=query.sort, limit=limit)
    )
    return msgspec.structs.replace(report, left_out=[*omissions, *report.left_out])


async def get_traffic(request: web.Request) -> TrafficReport:
    """Return the figures of the selected calls."""
    service, traffic = _authorise(request)
    query = read_query(request, _ReportQuery)
    return await _read_report(service, traffic, query, query.limit)


async def get_export(request: web.Request) -> web.Response:
    """Return the figures of all groups as a file."""
    service, traffic = _authorise(request)
    query = read_query(request, _ExportQuery)
    report = await _read_report(service, traffic, query, GROUPS_MAX)
    if report.group_count > GROUPS_MAX:
        hint = "Choose fewer groupings or days, or add a filter"
        raise FieldError(f"the export would have more than {GROUPS_MAX:,} rows", where=Setting("by"), hint=hint)
    render = render_csv if query.format == "csv" else partial(render_workbook, "Traffic")
    body = await asyncio.to_thread(lambda: render(*report_table(report, query.groupings())))
    return download(body, f"traffic-{report.first_day}-{report.last_day}", query.format)


async def get_losses(request: web.Request) -> TrafficLosses:
    """Return the destinations that lost money."""
    service, traffic = _authorise(request)
    query = read_query(request, _Priced)
    selection = query.selection()
    currency = query.currency_code()
    omissions = await find_omissions(service, traffic, selection.days)
    rates = await asyncio.to_thread(ExchangeRates.load, service.carrier.exchange_rates)
    losses = await traffic.read(
        lambda table: read_losses(table, selection, rates, partial(rates_of, service), currency=currency)
    )
    return replace(losses, left_out=omissions)


async def get_calls(request: web.Request) -> TrafficCalls:
    """Return the selected attempts."""
    service, traffic = _authorise(request)
    query = read_query(request, _CallsQuery)
    selection = query.selection()
    omissions = await find_omissions(service, traffic, selection.days)
    if query.record:
        read = partial(find_attempts, selection=selection, record=query.record)
    elif (choice := query.mos_choice()) is not None:
        read = partial(list_rated_calls, selection=selection, choice=choice, offset=query.offset)
    else:
        read = partial(list_calls, selection=selection, offset=query.offset, is_answered=query.answered)
    return await _page_of(service, await traffic.read(read), omissions, query.mos_side)


async def post_search(request: web.Request) -> TrafficCalls:
    """Return the attempts to or from a number."""
    service, traffic = _authorise(request)
    service.tokens.require(request, "private")
    search = await read_json(request, TrafficSearch)
    selection = search.selection()
    omissions = await find_omissions(service, traffic, selection.days)
    calls, unsearched = await search_number(service, traffic, search.number, selection, search.offset)
    return await _page_of(service, calls, [*omissions, *unsearched])


async def _page_of(
    service: CarrierService, calls: list[TrafficCall], omissions: list[Omission], mos_side: str = ""
) -> TrafficCalls:
    calls = await asyncio.to_thread(with_recorded_quality, service, calls, mos_side)
    own_chain = service.carrier.own_chain

    def in_view(side: TrafficSide | None) -> TrafficSide | None:
        # Only a partner's view also has the records from before its account moved to the carrier's chain.
        if side is None or side.chain != own_chain.name:
            return side
        return replace(side, chain=own_chain.name_for(side.partner))

    page = [replace(call, customer=in_view(call.customer), supplier=in_view(call.supplier)) for call in calls]
    return TrafficCalls(page[:PAGE_CALLS], len(page) > PAGE_CALLS, omissions)


async def get_names(request: web.Request) -> TrafficNames:
    """Return the customers, suppliers, trunks, products and destinations that have calls."""
    _, traffic = _authorise(request)
    selection = read_query(request, _Selected).selection()
    await traffic.catch_up()
    return TrafficNames(await traffic.read(lambda table: read_names(table, selection, NAMES_MAX)))


def _listed(names: Collection[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


_DAYS: Final = (
    Parameter("first_day", str, "In UTC. Defaults to six days before the last day.", example="2027-02-01"),
    Parameter("last_day", str, "Included. Defaults to today.", example="2027-02-28"),
)
_SELECTION: Final = (
    *_DAYS,
    *(Parameter(name, str, f"Only calls with this {name.replace('_', ' ')}; `-` for none.") for name in DIMENSIONS),
    Parameter("prefix", str, "Only calls to numbers with these first digits.", example="4479"),
)
_PRICED: Final = (
    *_SELECTION,
    Parameter("currency", str, "Defaults to the one in which most calls are sold.", example="EUR"),
)
_GROUPED: Final = (
    *_PRICED,
    Parameter("by", str, f"Any of {_listed(GROUPINGS)}, separated by commas.", example="supplier"),
    Parameter("sort", str, f"One of {_listed(SORT_KEYS)}; after a minus, descending.", default="-attempts"),
)
_reading = partial(Route, "GET", roles=["settle-read"], errors=[503])
TRAFFIC_ROUTES: Final = (
    _reading(
        "/v1/traffic",
        get_traffic,
        "getTraffic",
        "Get quality, margin and energy across all partners",
        parameters=[*_GROUPED, Parameter("limit", Limit, "The most groups.", default=DEFAULT_GROUPS)],
    ),
    _reading(
        "/v1/traffic/export",
        get_export,
        "getTrafficExport",
        "Download the figures of all groups",
        parameters=[*_GROUPED, Parameter("format", Literal["csv", "xlsx"], "The kind of file.", default="csv")],
        responses={200: Content(Binary, "See docs/settle/traffic.md.", media_types=["text/csv", WORKBOOK])},
    ),
    _reading("/v1/traffic/losses", get_losses, "getTrafficLosses", "List destinations at a loss", parameters=_PRICED),
    _reading(
        "/v1/traffic/calls",
        get_calls,
        "getTrafficCalls",
        "List attempts with both their sides",
        parameters=[
            *_SELECTION,
            Parameter("offset", Offset, "How many attempts to skip.", default=0),
            Parameter("answered", bool, "Only answered calls.", default=False),
            Parameter("mos_below", Mos, "Only answered calls with a MOS below this value.", example="3.6"),
            Parameter("mos_scale", str, "Only calls with a MOS on this `scale` of the figures."),
            Parameter(
                "mos_side",
                Literal["customer", "supplier"],
                "Filter and sort by the MOS of this side, where it is known. Defaults to that of the whole call.",
            ),
            Parameter("mos_partner", str, "Only calls with a MOS from or to this partner, by that of its own side."),
            Parameter(
                "order",
                Literal["newest", "worst"],
                "`worst` lists the lowest MOS first, and omits calls without one.",
                default="newest",
            ),
            Parameter("record", str, "Instead of the filters, the attempts of the call with this `TX_ID/INDEX`."),
        ],
    ),
    _reading("/v1/traffic/names", get_names, "getTrafficNames", "List the values of the filters", parameters=_DAYS),
    Route(
        "POST",
        "/v1/traffic/search",
        post_search,
        "postTrafficSearch",
        "Find the attempts to or from a number",
        body=Content(
            TrafficSearch, example={"number": "+442071838750", "first_day": "2027-02-01", "last_day": "2027-02-01"}
        ),
        roles=["settle-read", "private"],
        errors=[503],
    ),
)
