"""The routes of the Energy page: the site's country, meter readings, and the monthly report.

Source: docs/reference/energy.md.
"""

from __future__ import annotations

import asyncio
import re
from calendar import monthrange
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
from ledgerd.carrier.books.service.journal_routes import WORKBOOK, download
from ledgerd.carrier.books.table_files import render_csv, render_workbook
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
from ledgerd.carrier.traffic.energy_report import ESTIMATES, CustomerEnergy, energy_table, read_month_energy
from ledgerd.carrier.traffic.report import EnergyByMethod, Omission
from ledgerd.carrier.traffic.service.omissions import find_omissions
from ledgerd.intake.cdr.energy_defaults import SITE_BASIS, describe_assumptions, site_zones
from ledgerd.intake.cdr.energy_profile import EnergyProfile
from ledgerd.intake.config.energy_options import parse_energy_profile
from ledgerd.rating.periods import EPOCH, Days

APPLY_WAIT_S: Final = 30.0
"""How long a request waits for the chains to restart with a new country."""
APPLY_POLL_S: Final = 0.1
_MONTH: Final = re.compile(r"(2[01][0-9]{2})-(0[1-9]|1[0-2])", re.ASCII)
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


class EnergyReport(msgspec.Struct, frozen=True, kw_only=True):
    """The energy of one month in UTC."""

    month: str
    site: EnergySite
    reading: MeterReading | None
    total: CustomerEnergy
    customers: list[CustomerEnergy]
    methods: list[EnergyByMethod]
    """How the estimates of this month were calculated."""
    estimates: str
    """Says which figures are estimates."""
    left_out: list[Omission]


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


def _profile_of(service: CarrierService) -> EnergyProfile | None:
    return parse_energy_profile(service.platform.energy, carbon_basis=SITE_BASIS)


def _site_of(service: CarrierService) -> EnergySite:
    profile = _profile_of(service)
    return EnergySite(
        profile.grid_zone if profile else "", describe_assumptions(profile) if profile else [], site_zones()
    )


async def _read_report(service: CarrierService, month: str) -> EnergyReport:
    days = _parse_month(month := month or f"{now_utc():%Y-%m}")
    omissions = await find_omissions(service, days, is_summed=await service.traffic.catch_up())
    reading = (await asyncio.to_thread(read_meter_readings, service.carrier)).get(month)
    metered = (reading.wh, reading.intensity_mg_per_kwh) if reading else (None, 0)
    energy = await service.traffic.read(lambda table: read_month_energy(table, days, *metered))
    return EnergyReport(
        month=month,
        site=_site_of(service),
        reading=reading,
        total=energy.total,
        customers=energy.customers,
        methods=energy.methods,
        estimates=ESTIMATES,
        left_out=[*omissions, *energy.left_out],
    )


def _authorise(request: web.Request, role: str) -> CarrierService:
    request.app[SERVICE].tokens.require(request, role)
    return request.app[SERVICE]


async def get_energy(request: web.Request) -> EnergyReport:
    """Return a month's energy by customer."""
    return await _read_report(_authorise(request, "settle-read"), read_query(request, _ReportQuery).month)


async def get_energy_export(request: web.Request) -> web.Response:
    """Return a month's energy by customer as a file."""
    service = _authorise(request, "settle-read")
    query = read_query(request, _ExportQuery)
    report = await _read_report(service, query.month)
    notes = [report.estimates, *(each.text for each in report.left_out), *(each.describe() for each in report.methods)]
    render = render_csv if query.format == "csv" else partial(render_workbook, "Energy")
    body = await asyncio.to_thread(lambda: render(*energy_table(report.customers, " ".join(notes))))
    return download(body, f"energy-{report.month}", query.format)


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
    return await _read_report(service, entered.month)


_MONTH_PARAMETER: Final = Parameter("month", str, "In UTC. Defaults to the current month.", example="2027-01")
ENERGY_ROUTES: Final = (
    Route(
        "GET",
        "/v1/energy",
        get_energy,
        "getEnergy",
        "Get a month's energy and CO2e by customer",
        parameters=[_MONTH_PARAMETER],
        roles=["settle-read"],
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/energy/export",
        get_energy_export,
        "getEnergyExport",
        "Download a month's energy and CO2e by customer",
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
