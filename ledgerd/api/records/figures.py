"""Endpoint ``/v1/records/figures``: totals and voice quality of the records that match filters, also by group.

MOS values of different methods, kinds and bands are not comparable, so each scale has its own figures. Responses are
cached until the table grows.

Source: docs/settle/records.md, "Figures".
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from aiohttp import web

from ledger.errors import FieldError
from ledger.models.rounding import divide_half_up
from ledger.models.tables import CODECS
from ledgerd.api.context import CONTEXT
from ledgerd.api.records.columns import BLOCK_BITS, TALK_MS
from ledgerd.api.records.filters import Condition, Filters
from ledgerd.api.records.record_endpoints import TABLE, TABLE_LOCK, catch_up, filters_of
from ledgerd.api.records.record_table import RecordTable
from ledgerd.http.json_responses import json_response
from ledgerd.runtime.spelling import suggest_name

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

GROUPS_MAX: Final = 1_000
"""Maximum number of groups in a response: the latest ones if grouped by time, otherwise the largest."""
RESPONSES_CACHED_MAX: Final = 50
POOR_MOS_MILLI: Final = 3_600
"""A MOS below 3.6 is poor: many users are dissatisfied (ITU-T G.107, Annex B)."""
MOS_MILLI_MIN: Final = 1_000
BIN_MILLI: Final = 100
BINS: Final = 40
"""Number of bins in a histogram from MOS 1.0 to 5.0. The last bin includes 5.0."""


class Grouping(NamedTuple):
    """How records are grouped.

    Attributes:
        columns: SQL expressions to group by.
        key: converts the values of the columns to the JSON that identifies a group.
        width_ms: length of the time interval; 0 if records are not grouped by time.
    """

    columns: tuple[str, ...]
    key: Callable[..., dict[str, Any]]
    width_ms: int = 0


def _by_time(width_ms: int) -> Grouping:
    return Grouping((f"setup_ms // {width_ms} * {width_ms}",), lambda start_ms: {"start_ms": start_ms}, width_ms)


GROUPINGS: Final = {
    "carrier": Grouping(("member_id",), lambda name: {"member_id": name}),
    "route": Grouping(("member_id", "leg"), lambda name, leg: {"member_id": name, "leg": leg}),
    "codec": Grouping(("codec",), lambda row: {"codec": CODECS[row].name if row in CODECS else "unknown"}),
    "sip": Grouping(("sip_code",), lambda code: {"sip_code": code}),
    "zone": Grouping(("grid_zone",), lambda zone: {"grid_zone": zone}),
    "minute": _by_time(60_000),
    "hour": _by_time(3_600_000),
    "day": _by_time(86_400_000),
}
"""The groupings that a request can name. ``route`` groups by carrier and leg, such as calls that end at a carrier."""

_SUMS: Final = {
    "records": "count(*)",
    "answered": "count(*) FILTER (answer_ms > 0)",
    "talk_ms": f"sum({TALK_MS})",
    "billed_s": f"sum(({TALK_MS} + 999) // 1000)",
    "octets": "sum(octets_sent + octets_received)",
    "device_mj": "coalesce(sum(device_mj), 0)",
    "network_mj": "coalesce(sum(network_mj), 0)",
    "server_mj": "coalesce(sum(server_mj), 0)",
    "co2_ug": "coalesce(sum(co2_ug), 0)",
}
_SCALE: Final = ("mos_method", "mos_kind", "mos_band")
_MOS: Final = {
    "sum_milli": "sum(mos_milli)",
    "minimum_milli": "min(mos_milli)",
    "poor": f"count(*) FILTER (mos_milli < {POOR_MOS_MILLI})",
    "loss_ppm": "sum(loss_ppm)",
    "jitter_us": "sum(jitter_us)",
    "rtt_us": "sum(rtt_us)",
}
_MEANS: Final = ("loss_ppm", "jitter_us", "rtt_us")


@dataclass(slots=True)
class Figures:
    """Totals and voice quality of some records."""

    sums: dict[str, int] = field(default_factory=lambda: dict.fromkeys(_SUMS, 0))
    mos: dict[tuple[str, str, str], dict[str, int]] = field(default_factory=dict)

    def add(self, values: Sequence[Any]) -> None:
        """Add a row of an SQL result: the sums of all records with one MOS scale, or of all records without a MOS."""
        sums = dict(zip(_SUMS, values, strict=False))
        for name, value in sums.items():
            self.sums[name] += int(value)
        scale, mos_values = tuple(values[len(_SUMS) :][:3]), values[len(_SUMS) + 3 :]
        if scale[0] is None:
            return
        figures = dict(zip(_MOS, map(int, mos_values), strict=True)) | {"count": sums["records"]}
        previous = self.mos.get(scale)
        if previous is not None:
            least = min(previous["minimum_milli"], figures["minimum_milli"])
            figures = {name: previous[name] + value for name, value in figures.items()} | {"minimum_milli": least}
        self.mos[scale] = figures

    def view(self) -> dict[str, Any]:
        """Return the figures as JSON."""
        scales = []
        for (method, kind, band), figures in sorted(self.mos.items()):
            means = {name: divide_half_up(figures[name], figures["count"]) for name in _MEANS}
            scales.append({"method": method, "kind": kind, "band": band, **figures, **means})
        return {**self.sums, "mos": scales}


class FiguresCache:
    """Caches the responses of ``get_figures`` that were requested last."""

    def __init__(self) -> None:
        self._responses: OrderedDict[Hashable, dict[str, Any]] = OrderedDict()

    async def get_or_compute(self, key: Hashable, compute: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        """Return the cached response for ``key``, or compute it in a thread."""
        if key not in self._responses:
            self._responses[key] = await asyncio.to_thread(compute)
        self._responses.move_to_end(key)
        while len(self._responses) > RESPONSES_CACHED_MAX:
            self._responses.popitem(last=False)
        return self._responses[key]


FIGURES_CACHE: web.AppKey[FiguresCache] = web.AppKey("figures", FiguresCache)


async def get_figures(request: web.Request) -> web.Response:
    """Return the figures of the records that match the filters; ``?by=`` names groupings."""
    filters, by = filters_of(request), _parse_groupings(request.query.get("by"))
    table = request.app[TABLE]
    async with request.app[TABLE_LOCK]:
        await catch_up(table)
        unverified_height = table.unverified_height
        key = filters.conditions, by, table.height, unverified_height
        answer = await request.app[FIGURES_CACHE].get_or_compute(key, lambda: compute_figures(table, filters, by))
    engine = request.app[CONTEXT].node.engine
    basis = engine.head.chain.state.parameters.carbon_basis
    context = {
        "from_height": table.unseen_height + 1,
        "final_height": engine.final.height,
        "unverified_height": unverified_height,
        "carbon_basis": basis,
    }
    return json_response({**context, **answer})


def _parse_groupings(text: str | None) -> tuple[str, ...]:
    names = () if text is None else tuple(dict.fromkeys(text.split(",")))
    for name in names:
        if name not in GROUPINGS:
            raise FieldError(
                "nothing to group by", where="by", expected=suggest_name(name, GROUPINGS), actual=name[:100]
            )
    return names


def compute_figures(table: RecordTable, filters: Filters, by: Sequence[str]) -> dict[str, Any]:
    """Return the figures of all matching records, and of each group. Raises StoreError."""
    to_height = table.height
    if not to_height:
        none = {name: {"rows": [], "from_ms": 0} for name in by}
        return {"to_height": 0, "total": {**Figures().view(), "from_ms": None, "until_ms": None}, "groups": none}
    # The table may grow between one query and the next.
    filters = Filters((*filters.conditions, Condition("position < ?", ((to_height + 1) << BLOCK_BITS,))))
    with table.cursor() as cursor:
        where, parameters = filters.where()
        ((first_ms, last_ms),) = cursor.execute(
            f"SELECT min(setup_ms), max(setup_ms) FROM record WHERE {where}", parameters
        ).fetchall()
        total: Figures | None = None
        groups: dict[str, Any] = {}
        for name in by:
            groups[name], sum_of_groups = _group_figures(cursor, filters, GROUPINGS[name], last_ms)
            if groups[name]["from_ms"] <= (first_ms or 0):
                # Every record is in a group, so the sum of the groups is the total.
                total = sum_of_groups
        if total is None:
            total = Figures()
            for row in _read_sums(cursor, (), where, parameters):
                total.add(row)
        view = total.view()
        _add_bins(cursor, view["mos"], where, parameters)
    return {"to_height": to_height, "total": {**view, "from_ms": first_ms, "until_ms": last_ms}, "groups": groups}


def _group_figures(
    cursor: DuckDBPyConnection, filters: Filters, by: Grouping, last_ms: int | None
) -> tuple[dict[str, Any], Figures]:
    """Return the figures of each group, sorted by time or size, and the figures of all groups together."""
    conditions, first_ms = [], 0
    if by.width_ms and last_ms is not None:
        first_ms = max(0, (last_ms // by.width_ms - GROUPS_MAX + 1) * by.width_ms)
        conditions.append(Condition("setup_ms >= ?", (first_ms,)))
    where, parameters = filters.where(*conditions)
    groups: dict[tuple[Any, ...], tuple[dict[str, Any], Figures]] = {}
    total, size = Figures(), len(by.columns)
    for row in _read_sums(cursor, by.columns, where, parameters):
        key = by.key(*row[:size])
        groups.setdefault(tuple(key.values()), (key, Figures()))[1].add(row[size:])
        total.add(row[size:])
    rows = [{**key, **figures.view()} for key, figures in groups.values()]
    rows.sort(key=lambda row: row["start_ms"] if by.width_ms else (-row["records"], str(next(iter(row.values())))))
    return {"rows": rows[:GROUPS_MAX], "from_ms": first_ms}, total


def _add_bins(
    cursor: DuckDBPyConnection, scales: list[dict[str, Any]], where: str, parameters: tuple[Any, ...]
) -> None:
    """Add a histogram of the MOS values, in steps of 0.1, to each scale."""
    rows = cursor.execute(
        f"SELECT {', '.join(_SCALE)}, (mos_milli - {MOS_MILLI_MIN}) // {BIN_MILLI}, count(*) FROM record "
        f"WHERE {where} AND mos_milli IS NOT NULL GROUP BY ALL",
        parameters,
    ).fetchall()
    bins = {(scale["method"], scale["kind"], scale["band"]): [0] * BINS for scale in scales}
    for method, kind, band, bin_index, count in rows:
        bins[method, kind, band][min(max(bin_index, 0), BINS - 1)] += count
    for scale, counts in zip(scales, bins.values(), strict=True):
        scale["bins"] = counts


def _read_sums(
    cursor: DuckDBPyConnection, keys: Sequence[str], where: str, parameters: tuple[Any, ...]
) -> list[tuple[Any, ...]]:
    columns = ", ".join([*keys, *_SUMS.values(), *_SCALE, *_MOS.values()])
    return cursor.execute(f"SELECT {columns} FROM record WHERE {where} GROUP BY ALL", parameters).fetchall()
