"""Endpoints ``/v1/energy``: a member's energy by month and grid zone, and the meter readings of the node's own.

Source: docs/reference/energy.md, "On a node".
"""

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, Literal, NamedTuple

import msgspec
from aiohttp import hdrs, web

from ledger.errors import FieldError
from ledger.models.tables import INTENSITY_MG_PER_KWH
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.month_blocks import month_span_ms
from ledgerd.base.http.access import PRIVATE_ROLE
from ledgerd.base.http.errors import NotConfigured, NotFound
from ledgerd.base.http.request_bodies import read_body
from ledgerd.base.http.routes import Binary, Content, Parameter, Route
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.schemas.types import MemberName
from ledgerd.base.tables.rendering import render_csv, render_workbook
from ledgerd.governance.levels.energy_report import (
    EnergyByMethod,
    EnergySums,
    GroupSums,
    MonthEnergy,
    MonthTotal,
    add_months,
    describe_meter_gaps,
    month_energy,
    months_table,
)
from ledgerd.governance.levels.energy_sources import METHOD, describe_tables
from ledgerd.governance.levels.meter_readings import (
    READINGS_FILE,
    MeteredMonth,
    MeterReading,
    enter_reading,
    parse_months,
    read_meter_readings,
)
from ledgerd.governance.levels.tally import month_of
from ledgerd.node.api.context import CONTEXT, Context
from ledgerd.node.api.records.columns import ENERGY_MJ, TALK_MS
from ledgerd.node.api.records.record_endpoints import QUERIES, TABLE
from ledgerd.node.api.records.table.connections import Session
from ledgerd.records.energy.energy_defaults import describe_assumptions

BODY_BYTES_MAX: Final = 1_024
ESTIMATES: Final = (
    "Only a meter reading is a measurement. All other energy is estimated from each call's duration and traffic, and "
    "all CO2e from the grid's yearly average. The metered and the estimated figure for your own servers are "
    "alternatives: do not add them."
)
_MEDIA_TYPES: Final = {"csv": "text/csv", "xlsx": "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"}


class ZoneEnergy(EnergySums, frozen=True, kw_only=True):
    """The energy of the calls whose records claim one grid. A part is null if no call has it."""

    grid_zone: str
    """Empty for calls without energy."""


class MemberEnergy(msgspec.Struct, frozen=True, kw_only=True):
    """A member's energy in a month, a year or a range of months, in UTC."""

    member_id: MemberName
    month: str
    """The period, as it was requested."""
    total: EnergySums
    zones: list[ZoneEnergy]
    months: list[MonthTotal]
    months_without_reading: list[str]
    methods: list[EnergyByMethod]
    estimates: str
    """Says which figures are estimates."""
    assumptions: list[str]
    """The method, the mean powers and the grids in the records of this period, and the sources of their tables."""
    new_calls: list[str] | None
    """How this node estimates new calls; empty until its country is set. Null for another member."""
    left_out: list[str]


class _Row(NamedTuple):
    """The sums of a member's records with one method and grid. Those without energy have null for both."""

    grid_zone: str | None
    intensity_mg_per_kwh: int | None
    method: str | None
    boundary: str | None
    answered: int
    talk_ms: int
    energy_mj: int
    co2_ug: int
    device_mj: int
    network_mj: int
    server_mj: int

    @property
    def table_id(self) -> str:
        """Return the newest table with this intensity, because the records table lacks the record's own."""
        known = INTENSITY_MG_PER_KWH.items()
        return max((table for (table, zone), mg in known if (zone, mg) == self[:2]), default="")

    def group_sums(self) -> GroupSums:
        """Return the sums for the report."""
        # The last part, the class of device, is unknown here.
        method = f"{self.method},{self.boundary},{self.grid_zone},{self.table_id}," if self.method else ""
        return GroupSums(
            group=self.grid_zone or "",
            method=method,
            seconds=round(self.talk_ms / 1_000),
            answered=self.answered,
            energy_mj=self.energy_mj,
            co2_ug=self.co2_ug,
            server_mj=self.server_mj,
        )


def _read_month(member_id: str, month: str, session: Session) -> list[_Row]:
    from_ms, until_ms = month_span_ms(month)
    if not (files := session.snapshot.between(from_ms, until_ms)):
        return []
    amounts = "(answer_ms > 0)::INTEGER", TALK_MS, ENERGY_MJ, "co2_ug", "device_mj", "network_mj", "server_mj"
    sums = ", ".join(f"coalesce(sum({amount}), 0)::HUGEINT" for amount in amounts)
    query = f"""SELECT grid_zone, intensity_mg_per_kwh, energy_method, energy_boundary, {sums}
        FROM {session.source(files)} WHERE counts AND member_id = ? AND setup_ms >= ? AND setup_ms < ?
        GROUP BY ALL ORDER BY ALL"""  # noqa: S608 - names only
    rows = map(_Row._make, session.rows(query, (member_id, from_ms, until_ms)))
    return [row for row in rows if row.answered or row.energy_mj]


def _describe_records(rows: Iterable[_Row]) -> list[str]:
    """Return the method, a sentence on each kind of estimate in some records, and the sources."""
    kinds: dict[tuple[object, ...], list[_Row]] = {}
    for row in rows:
        if row.method and row.talk_ms:
            kinds.setdefault(row[:4], []).append(row)
    return [METHOD, *map(_describe_kind, kinds.values()), *describe_tables(same[0].table_id for same in kinds.values())]


def _describe_kind(rows: Sequence[_Row]) -> str:
    first = rows[0]

    def watts(part: str) -> str:
        return f"{sum(getattr(row, part) for row in rows) / sum(row.talk_ms for row in rows):,.2f} W"

    calls = format_count(sum(row.answered for row in rows), "answered call")
    network = f"method {first.method}, boundary {first.boundary}".replace("_", " ")
    return (
        f"Grid {first.grid_zone}, at {(first.intensity_mg_per_kwh or 0) / 1_000:.0f} g CO2e per kWh: {calls}, with a "
        f"mean of {watts('device_mj')} for the device, {watts('network_mj')} for the network ({network}), and "
        f"{watts('server_mj')} for own servers including cooling."
    )


def _readings_path(context: Context) -> Path | None:
    """Return the file with the readings. It is in the vault's directory, so that every backup has it."""
    return None if context.parts.vault is None else context.parts.vault.directory / READINGS_FILE


async def _read_readings(request: web.Request, member_id: str) -> tuple[dict[str, MeterReading], list[str]]:
    """Return the readings that a request may see, and a sentence if there are others."""
    context = request.app[CONTEXT]
    path = _readings_path(context)
    if path is None or member_id != context.node.member_id:
        return {}, []
    readings = await asyncio.to_thread(read_meter_readings, path)
    # Unlike the records, the readings are not on the chain.
    if readings and PRIVATE_ROLE not in (context.tokens.roles_of(request) or ()):
        return {}, ["Meter readings are shown only to a token with the private role."]
    return readings, []


async def read_member_energy(
    request: web.Request, period: str, member_id: str | None
) -> tuple[MemberEnergy, dict[str, MonthEnergy]]:
    """Return the report of a month, a year or a range, and the energy of each of its months. Raises LedgerError."""
    context = request.app[CONTEXT]
    final = context.node.engine.final
    member_id = member_id or context.node.member_id
    if not member_id:
        raise FieldError("a member is required, because this node has none", where="member")
    if all(key.member_id != member_id for key in final.chain.state.keys.values()):
        raise NotFound("unknown member", where="member", actual=member_id)
    current_month = month_of(context.parts.now_ms() // DAY_MS)
    period = period.replace(" ", "") or current_month
    months = parse_months(period, current_month)
    readings, left_out = await _read_readings(request, member_id)
    queries = request.app[QUERIES]
    await queries.require_height(final.height)
    # A query for each month stays within the time limit of one.
    rows = {month: await queries.run(partial(_read_month, member_id, month)) for month in months}
    by_month = {
        month: month_energy([row.group_sums() for row in rows[month]], readings.get(month), is_by_zone=True)
        for month in months
    }
    energy = add_months(list(by_month.values()))
    without_reading = [month for month in months if month not in readings]
    if energy.total.own_servers_metered is not None:
        left_out += describe_meter_gaps(without_reading)
    if (first_height := request.app[TABLE].progress.from_height) > 1:
        left_out.append(f"This node has no records from before block {first_height:,}, so earlier calls are missing.")
    profile = context.parts.profile and context.parts.profile.energy
    is_own = member_id == context.node.member_id and context.parts.profile is not None
    report = MemberEnergy(
        member_id=member_id,
        month=period,
        total=energy.total,
        zones=[ZoneEnergy(grid_zone=zone, **msgspec.structs.asdict(sums)) for zone, sums in energy.groups.items()],
        months=[MonthTotal(month, readings.get(month), by_month[month].total) for month in months],
        months_without_reading=without_reading,
        methods=energy.methods,
        estimates=ESTIMATES,
        assumptions=_describe_records(row for month in months for row in rows[month]),
        new_calls=(describe_assumptions(profile) if profile else []) if is_own else None,
        left_out=[*left_out, *energy.left_out],
    )
    return report, by_month


async def get_energy(request: web.Request) -> MemberEnergy:
    """Return a member's energy by month and grid zone. A token with the `private` role also gets the meter readings."""
    return (await read_member_energy(request, request.query.get("month", ""), request.query.get("member")))[0]


async def get_energy_export(request: web.Request) -> web.Response:
    """Return a member's energy as a file, with a row for each month and grid zone."""
    kind = request.query.get("format", "csv")
    if kind not in _MEDIA_TYPES:
        raise FieldError("unknown format", where="format", expected=" | ".join(_MEDIA_TYPES), actual=kind[:40])
    report, by_month = await read_member_energy(request, request.query.get("month", ""), request.query.get("member"))
    notes = " ".join([report.estimates, *report.left_out, *report.assumptions])
    columns, rows = months_table("grid_zone", by_month, report.total, notes)
    render = render_csv if kind == "csv" else partial(render_workbook, "Energy")
    body = await asyncio.to_thread(render, ["member", *columns], [[report.member_id, *row] for row in rows])
    name = f"{report.member_id}-energy-{report.month.replace('..', '-to-')}.{kind}"
    headers = {hdrs.CONTENT_DISPOSITION: f'attachment; filename="{name}"', hdrs.CACHE_CONTROL: "no-store"}
    return web.Response(body=body, content_type=_MEDIA_TYPES[kind], headers=headers)


async def post_metered(request: web.Request) -> MemberEnergy:
    """Enter or remove a month's meter reading."""
    context = request.app[CONTEXT]
    context.tokens.require(request, PRIVATE_ROLE)
    body = await read_body(request, content_type="application/json", bytes_max=BODY_BYTES_MAX)
    try:
        entered = msgspec.json.decode(body, type=MeteredMonth)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise FieldError(f"invalid request: {error}", where="body") from None
    if (path := _readings_path(context)) is None:
        raise NotConfigured("this node records no calls, so it stores no meter readings", where="member_secret")
    profile = context.parts.profile.energy if context.parts.profile else None
    await asyncio.to_thread(enter_reading, path, entered, profile, month_of(context.parts.now_ms() // DAY_MS))
    return (await read_member_energy(request, entered.month, None))[0]


_PARAMETERS: Final = (
    Parameter(
        "month",
        str,
        "In UTC; also a year, or a range such as `2026-04..2027-03`. Defaults to the current month.",
        example="2027-01",
    ),
    Parameter("member", str, "By default, the node's own."),
)
ROUTES: Final = (
    Route(
        "GET",
        "/v1/energy",
        get_energy,
        "getMemberEnergy",
        "Get a member's energy and CO2e by month and grid zone",
        parameters=_PARAMETERS,
        errors=[404, 503],
    ),
    Route(
        "GET",
        "/v1/energy/export",
        get_energy_export,
        "getMemberEnergyExport",
        "Download a member's energy and CO2e by month and grid zone",
        parameters=[*_PARAMETERS, Parameter("format", Literal["csv", "xlsx"], "The kind of file.", default="csv")],
        responses={200: Content(Binary, "See docs/reference/energy.md.", media_types=list(_MEDIA_TYPES.values()))},
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/energy/metered",
        post_metered,
        "postMemberMetered",
        "Enter a month's metered energy; an empty amount removes it",
        body=Content(MeteredMonth, example={"month": "2026-01", "kwh": ""}),
        roles=["private"],
        errors=[503],
    ),
)
