"""The routes of the Energy page: the site's country, meter readings, and the monthly report.

Source: docs/reference/energy.md.
"""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import starmap
from threading import Lock
from typing import Final, Literal

import msgspec
from aiohttp import web

from ledger.errors import FieldError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.month_blocks import month_span_ms
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Binary, Content, Parameter, Route
from ledgerd.base.runtime.clock import now_utc
from ledgerd.base.tables.rendering import render_csv, render_workbook
from ledgerd.carrier.assurance.traffic.report import Omission
from ledgerd.carrier.assurance.traffic.selection import Selection
from ledgerd.carrier.assurance.traffic.service.omissions import find_omissions
from ledgerd.carrier.assurance.traffic.service.traffic_upkeep import TRAFFIC, TrafficService
from ledgerd.carrier.assurance.traffic.table import TrafficTable
from ledgerd.carrier.backoffice.payments.journal_routes import WORKBOOK, download
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.site_energy import set_country
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.json_requests import as_invalid_input, read_query
from ledgerd.governance.levels.energy_report import (
    EnergyByMethod,
    EnergySums,
    GroupSums,
    MonthEnergy,
    add_months,
    describe_meter_gaps,
    energy_table,
    month_energy,
    months_table,
)
from ledgerd.governance.levels.meter_readings import (
    MeteredMonth,
    MeterReading,
    enter_reading,
    parse_months,
    read_meter_readings,
)
from ledgerd.rating.periods import Days
from ledgerd.records.energy.energy_defaults import SITE_BASIS, describe_assumptions, site_zones
from ledgerd.records.energy.energy_profile import EnergyProfile
from ledgerd.setup.config.energy_options import parse_energy_profile

APPLY_WAIT_S: Final = 30.0
"""How long a request waits for the chains to restart with a new country."""
APPLY_POLL_S: Final = 0.1
ESTIMATES: Final = (
    "Only the metered total is a measurement. Each customer's share of it is allocated by minutes. All other energy "
    "is estimated from each call's duration and traffic, and all CO2e from the grid's yearly average. The metered and "
    "the estimated figure for your own servers are alternatives: do not add them."
)
_SAVING: Final = Lock()


class SiteCountry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Where the carrier's servers are."""

    country: str
    """Such as ``DE``, or a US state such as ``US-CA``."""


class EnergySite(msgspec.Struct, frozen=True):
    """How the energy of new calls is estimated."""

    country: str
    """Empty until it is set. Calls are then recorded without energy."""
    assumptions: list[str]
    countries: list[str]
    """Those that can be chosen."""


class CustomerEnergy(EnergySums, frozen=True, kw_only=True):
    """The energy of one customer's calls, or of all. A part is null if no call has it."""

    customer: str
    """Empty for calls that came from no partner, and in the total."""


class EnergyMonth(msgspec.Struct, frozen=True):
    """One month of a report."""

    month: str
    reading: MeterReading | None
    total: CustomerEnergy


class EnergyReport(msgspec.Struct, frozen=True, kw_only=True):
    """The energy of a month, a year or a range of months, in UTC."""

    member_id: str
    """The carrier's name."""
    month: str
    """The period, as it was requested."""
    site: EnergySite
    reading: MeterReading | None
    """Null for a year or a range, whose readings are in ``months``."""
    total: CustomerEnergy
    customers: list[CustomerEnergy]
    methods: list[EnergyByMethod]
    """How the estimates of this period were calculated."""
    estimates: str
    """Says which figures are estimates."""
    left_out: list[Omission]
    months: list[EnergyMonth]
    months_without_reading: list[str]
    """The metered total leaves these out."""


class _ReportQuery(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    month: str = ""


class _ExportQuery(_ReportQuery, frozen=True):
    format: Literal["csv", "xlsx"] = "csv"


def _days_of(month: str) -> Days:
    from_ms, until_ms = month_span_ms(month)
    return from_ms // DAY_MS, until_ms // DAY_MS - 1


def _read_sums(table: TrafficTable, month: str) -> list[GroupSums]:
    stored = Selection(_days_of(month), {}).stored_sums_sql(table, ["customer"])
    query = f"""SELECT customer, energy_method, sum(seconds), sum(answered), sum(energy_mj), sum(co2_ug), sum(server_mj)
        FROM {stored} WHERE NOT is_failover GROUP BY ALL HAVING sum(answered) > 0 OR sum(energy_mj) > 0 ORDER BY ALL"""
    return list(map(GroupSums._make, table.fetch_rows(query)))


def _of_customer(customer: str, sums: EnergySums) -> CustomerEnergy:
    return CustomerEnergy(customer=customer, **msgspec.structs.asdict(sums))


def _profile_of(service: CarrierService) -> EnergyProfile | None:
    return parse_energy_profile(service.platform.energy, carbon_basis=SITE_BASIS)


def _site_of(service: CarrierService) -> EnergySite:
    profile = _profile_of(service)
    return EnergySite(
        profile.grid_zone if profile else "", describe_assumptions(profile) if profile else [], site_zones()
    )


async def _read_report(
    service: CarrierService, traffic: TrafficService, period: str
) -> tuple[EnergyReport, dict[str, MonthEnergy]]:
    """Return the report of a month, a year or a range, and the energy of each of its months."""
    current_month = f"{now_utc():%Y-%m}"
    period = period.replace(" ", "") or current_month
    months = parse_months(period, current_month)
    omissions = await find_omissions(service, traffic, (_days_of(months[0])[0], _days_of(months[-1])[1]))
    readings = await asyncio.to_thread(read_meter_readings, service.carrier.metered_energy)
    sums = await traffic.read(lambda table: {month: _read_sums(table, month) for month in months})
    by_month = {month: month_energy(sums[month], readings.get(month)) for month in months}
    without_reading = [month for month in months if month not in readings]
    gaps = []
    if period in by_month:
        energy = by_month[period]
    else:
        energy = add_months(list(by_month.values()))
        unallocated = [month for month in months if month in readings and not by_month[month].total.seconds]
        gaps = describe_meter_gaps(without_reading, unallocated)
    report = EnergyReport(
        member_id=service.carrier.name,
        month=period,
        site=_site_of(service),
        reading=readings.get(period),
        total=_of_customer("", energy.total),
        customers=list(starmap(_of_customer, energy.groups.items())),
        methods=energy.methods,
        estimates=ESTIMATES,
        left_out=[*omissions, *(Omission("energy", text) for text in [*gaps, *energy.left_out])],
        months=[EnergyMonth(month, readings.get(month), _of_customer("", by_month[month].total)) for month in months],
        months_without_reading=without_reading,
    )
    return report, by_month


def _authorise(request: web.Request, role: str) -> CarrierService:
    request.app[SERVICE].tokens.require(request, role)
    return request.app[SERVICE]


async def get_energy(request: web.Request) -> EnergyReport:
    """Return the energy of a month, a year or a range by customer."""
    service = _authorise(request, "settle-read")
    report, _ = await _read_report(service, request.app[TRAFFIC], read_query(request, _ReportQuery).month)
    return report


async def get_energy_export(request: web.Request) -> web.Response:
    """Return the energy of a month, a year or a range by customer as a file."""
    service = _authorise(request, "settle-read")
    query = read_query(request, _ExportQuery)
    report, by_month = await _read_report(service, request.app[TRAFFIC], query.month)
    notes = [report.estimates, *(each.text for each in report.left_out), *(each.describe() for each in report.methods)]
    render = render_csv if query.format == "csv" else partial(render_workbook, "Energy")
    if report.month in by_month:
        columns, rows = energy_table("customer", by_month[report.month].groups.items(), " ".join(notes))
    else:
        columns, rows = months_table("customer", by_month, report.total, " ".join(notes))
    body = await asyncio.to_thread(render, columns, rows)
    return download(body, f"{service.carrier.name}-energy-{report.month.replace('..', '-to-')}", query.format)


def _save_country(carrier: Carrier, country: str) -> dict[str, object]:
    with _SAVING:
        return set_country(carrier, country, where=Setting("country"))


async def post_country(request: web.Request) -> EnergySite:
    """Set the site's country, and wait until new calls are recorded with it."""
    service = _authorise(request, "settle")
    site = await read_json(request, SiteCountry)
    with as_invalid_input():
        energy = await asyncio.to_thread(_save_country, service.carrier, site.country)
    service.routes_changed.set()

    def is_applied() -> bool:
        return service.platform.energy == energy and all(
            runner.platform.energy == energy and (runner.running is not None or runner.error)
            for runner in service.chains.values()
        )

    with suppress(TimeoutError):
        async with asyncio.timeout(APPLY_WAIT_S):
            while not is_applied():  # noqa: ASYNC110 - the chains restart one by one
                await asyncio.sleep(APPLY_POLL_S)
    if service.platform.energy != energy:
        hint = "Ask your operator to check the service's settings"
        raise FieldError("the country was saved, but could not be applied", where=Setting("country"), hint=hint)
    return _site_of(service)


async def post_metered(request: web.Request) -> EnergyReport:
    """Enter or remove a month's meter reading."""
    service = _authorise(request, "settle")
    entered = await read_json(request, MeteredMonth)
    path = service.carrier.metered_energy
    await asyncio.to_thread(enter_reading, path, entered, _profile_of(service), f"{now_utc():%Y-%m}")
    report, _ = await _read_report(service, request.app[TRAFFIC], entered.month)
    return report


_MONTH_PARAMETER: Final = Parameter(
    "month",
    str,
    "In UTC; also a year, or a range such as `2026-04..2027-03`. Defaults to the current month.",
    example="2027-01",
)
ENERGY_ROUTES: Final = (
    Route(
        "GET",
        "/v1/energy",
        get_energy,
        "getEnergy",
        "Get the energy and CO2e of a month, a year or a range by customer",
        parameters=[_MONTH_PARAMETER],
        roles=["settle-read"],
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/energy/export",
        get_energy_export,
        "getEnergyExport",
        "Download the energy and CO2e of a month, a year or a range by customer",
        parameters=[_MONTH_PARAMETER, Parameter("format", Literal["csv", "xlsx"], "The kind of file.", default="csv")],
        responses={200: Content(Binary, "See docs/reference/energy.md.", media_types=["text/csv", WORKBOOK])},
        roles=["settle-read"],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/energy/country",
        post_country,
        "postEnergyCountry",
        "Set the site's country, so that new calls have energy and CO2e",
        body=Content(SiteCountry, example={"country": "DE"}),
        roles=["settle"],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/energy/metered",
        post_metered,
        "postEnergyMetered",
        "Enter a month's metered energy; an empty amount removes it",
        body=Content(MeteredMonth, example={"month": "2026-01", "kwh": "1250.5"}),
        roles=["settle"],
        errors=[503],
    ),
)
