"""The routes of the Energy page: the site's country, meter readings, and the monthly report.

Source: docs/reference/energy.md.
"""

from __future__ import annotations

import asyncio
import re
from calendar import monthrange
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import date
from functools import partial
from threading import Lock
from typing import Final, Literal

import msgspec
from aiohttp import web

from ledger.errors import FieldError
from ledger.models.carbon import intensity_mg_per_kwh
from ledger.texts import Setting
from ledgerd.base.http.routes import Binary, Content, Parameter, Route
from ledgerd.base.runtime.clock import now_utc
from ledgerd.carrier.assurance.traffic.energy_report import (
    ESTIMATES,
    CustomerEnergy,
    MonthEnergy,
    add_months,
    energy_table,
    months_table,
    read_month_energy,
)
from ledgerd.carrier.assurance.traffic.report import EnergyByMethod, Omission
from ledgerd.carrier.assurance.traffic.service.omissions import find_omissions
from ledgerd.carrier.assurance.traffic.service.traffic_upkeep import TRAFFIC, TrafficService
from ledgerd.carrier.assurance.traffic.table import TrafficTable
from ledgerd.carrier.backoffice.payments.journal_routes import WORKBOOK, download
from ledgerd.carrier.billing.books.table_files import render_csv, render_workbook
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.site_energy import (
    MeterReading,
    parse_kwh,
    read_meter_readings,
    save_meter_readings,
    set_country,
)
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.json_requests import as_invalid_input, read_json, read_query
from ledgerd.intake.cdr.energy_defaults import SITE_BASIS, describe_assumptions, site_zones
from ledgerd.intake.cdr.energy_profile import EnergyProfile
from ledgerd.intake.config.energy_options import parse_energy_profile
from ledgerd.rating.periods import EPOCH, Days

APPLY_WAIT_S: Final = 30.0
"""How long a request waits for the chains to restart with a new country."""
APPLY_POLL_S: Final = 0.1
_MONTH: Final = re.compile(r"(2[01][0-9]{2})-(0[1-9]|1[0-2])", re.ASCII)
_MONTH_OR_YEAR: Final = re.compile(r"(2[01][0-9]{2})(?:-(0[1-9]|1[0-2]))?", re.ASCII)
MONTHS_MAX: Final = 120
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


class MeteredMonth(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What the carrier's own servers used in a month, including cooling."""

    month: str
    kwh: str
    """Empty to remove the reading."""


class EnergyMonth(msgspec.Struct, frozen=True):
    """One month of a report."""

    month: str
    reading: MeterReading | None
    total: CustomerEnergy


class EnergyReport(msgspec.Struct, frozen=True, kw_only=True):
    """The energy of a month, a year or a range of months, in UTC."""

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


def _parse_month(text: str) -> Days:
    if (match := _MONTH.fullmatch(text)) is None:
        raise FieldError("invalid month", where=Setting("month"), expected="e.g. 2027-01", actual=text[:40])
    year, month = map(int, match.groups())
    first_day = (date(year, month, 1) - EPOCH).days
    return first_day, first_day + monthrange(year, month)[1] - 1


def _parse_months(period: str, current_month: str) -> list[str]:
    """Return the months of a month, a year, or a range of either. Raises FieldError.

    Months that have not begun are left out, unless none has.
    """
    ends = [_MONTH_OR_YEAR.fullmatch(end) for end in period.split("..", 1)]
    first = ends[0]
    last = ends[-1]
    if first is None or last is None:
        expected = "a month, a year or a range, e.g. 2027-01, 2026 or 2026-04..2027-03"
        raise FieldError("invalid month", where=Setting("month"), expected=expected, actual=period[:40])
    numbers = range(12 * int(first[1]) + int(first[2] or 1) - 1, 12 * int(last[1]) + int(last[2] or 12))
    if not numbers:
        raise FieldError("the last month is before the first", where=Setting("month"), actual=period[:40])
    if len(numbers) > MONTHS_MAX:
        raise FieldError(f"a report covers at most {MONTHS_MAX} months", where=Setting("month"), actual=period[:40])
    months = [f"{number // 12}-{number % 12 + 1:02}" for number in numbers]
    return [month for month in months if month <= current_month] or months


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
    months = _parse_months(period, current_month)
    days = _parse_month(months[0])[0], _parse_month(months[-1])[1]
    omissions = await find_omissions(service, traffic, days)
    readings = await asyncio.to_thread(read_meter_readings, service.carrier)

    def read_month(table: TrafficTable, month: str) -> MonthEnergy:
        reading = readings.get(month)
        metered = (reading.wh, reading.intensity_mg_per_kwh) if reading else (None, 0)
        return read_month_energy(table, _parse_month(month), *metered)

    by_month = await traffic.read(lambda table: {month: read_month(table, month) for month in months})
    without_reading = [month for month in months if month not in readings]
    is_one_month = period in by_month
    if is_one_month:
        energy = by_month[period]
    else:
        energy = add_months(list(by_month.values()))
        omissions += _describe_meter_gaps(by_month, without_reading)
    report = EnergyReport(
        month=period,
        site=_site_of(service),
        reading=readings.get(period),
        total=energy.total,
        customers=energy.customers,
        methods=energy.methods,
        estimates=ESTIMATES,
        left_out=[*omissions, *energy.left_out],
        months=[EnergyMonth(month, readings.get(month), by_month[month].total) for month in months],
        months_without_reading=without_reading,
    )
    return report, by_month


def _describe_meter_gaps(by_month: Mapping[str, MonthEnergy], without_reading: Sequence[str]) -> list[Omission]:
    unallocated = [
        month for month, energy in by_month.items() if energy.total.own_servers_metered and not energy.total.seconds
    ]
    gaps = (
        ("The metered total excludes these months, which have no reading", without_reading),
        ("The readings of these months are in the total, but are not allocated for lack of minutes", unallocated),
    )
    return [Omission("energy", f"{text}: {', '.join(months)}.") for text, months in gaps if months]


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
        columns, rows = energy_table(report.customers, " ".join(notes))
    else:
        columns, rows = months_table(by_month, report.total, " ".join(notes))
    body = await asyncio.to_thread(render, columns, rows)
    return download(body, f"energy-{report.month.replace('..', '-to-')}", query.format)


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


def _save_reading(carrier: Carrier, month: str, wh: int | None, profile: EnergyProfile | None) -> None:
    with _SAVING:
        readings = read_meter_readings(carrier)
        if wh is None:
            readings.pop(month, None)
        elif profile is None:
            raise FieldError(
                "the site's country is required for the emissions", where=Setting("kwh"), hint="Set it first"
            )
        else:
            intensity = intensity_mg_per_kwh(profile.intensity_table, profile.grid_zone) or 0
            readings[month] = MeterReading(wh, profile.grid_zone, profile.intensity_table, intensity)
        save_meter_readings(carrier, readings)


async def post_metered(request: web.Request) -> EnergyReport:
    """Enter or remove a month's meter reading."""
    service = _authorise(request, "settle")
    entered = await read_json(request, MeteredMonth)
    if _parse_month(entered.month)[0] > (now_utc().date() - EPOCH).days:
        raise FieldError("the month has not begun", where=Setting("month"), actual=entered.month)
    wh = parse_kwh(entered.kwh) if entered.kwh else None
    await asyncio.to_thread(_save_reading, service.carrier, entered.month, wh, _profile_of(service))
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
