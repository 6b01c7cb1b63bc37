"""Endpoint ``/v1/records/figures``: totals and voice quality of the records that match filters, also by group.

MOS values of different methods, kinds and bands are not comparable, so each scale has its own figures. Responses are
cached until the table grows.

Source: docs/settle/records.md, "Figures".
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from aiohttp import web

from ledger.errors import FieldError
from ledger.models.rounding import divide_half_up
from ledger.models.tables import CODECS
from ledger.util.caches import drop_oldest
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.spelling import suggest_name
from ledgerd.base.schemas import records as schemas
from ledgerd.base.tables.sql import bind_sql
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.records.columns import IS_USER_RECORD
from ledgerd.node.api.records.filters import Filters
from ledgerd.node.api.records.record_endpoints import QUERIES, TABLE, filters_of, sync_heights
from ledgerd.node.api.records.table.connections import Session
from ledgerd.node.api.records.table.sums import AGGREGATES, BIN_MILLI, BINS, MOS_MILLI_MIN, sums_sql

GROUPS_MAX: Final = 1_000
"""Maximum number of groups in a response: the latest ones if grouped by time, otherwise the largest."""
RESPONSES_CACHED_MAX: Final = 50
POOR_MOS_MILLI: Final = 3_600
"""A MOS below 3.6 is poor: many users are dissatisfied (ITU-T G.107, Annex B)."""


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
    return Grouping((f"start_ms // {width_ms} * {width_ms}",), lambda start_ms: {"start_ms": start_ms}, width_ms)


GROUPINGS: Final = {
    "carrier": Grouping(("member_id",), lambda name: {"member_id": name}),
    "route": Grouping(("member_id", "leg"), lambda name, leg: {"member_id": name, "leg": leg}),
    "codec": Grouping(("codec",), lambda row: {"codec": CODECS[row].name if row in CODECS else "unknown"}),
    "sip": Grouping(("sip_code",), lambda code: {"sip_code": code}),
    "zone": Grouping(("grid_zone",), lambda zone: {"grid_zone": zone}),
    "minute": _by_time(60_000),
    "hour": _by_time(HOUR_MS),
    "day": _by_time(DAY_MS),
}
"""The groupings that a request can name. ``route`` groups by carrier and leg, such as calls that end at a carrier."""

_SUMS: Final = {
    **{name: AGGREGATES[name] for name in ("records", "answered", "talk_ms", "billed_s", "octets")},
    **{name: AGGREGATES[name] for name in ("device_mj", "network_mj", "server_mj", "co2_ug")},
    # A record has a grid zone if and only if it has energy, and the stored sums are kept apart by zone.
    **{f"{name}_without_energy": f"sum({name}) FILTER (grid_zone IS NULL)" for name in ("records", "talk_ms")},
}
_SCALE: Final = ("mos_method", "mos_kind", "mos_band")
_MEANS: Final = ("loss_ppm", "jitter_us", "rtt_us")
_MOS: Final = {
    "sum_milli": AGGREGATES["sum_milli"],
    "minimum_milli": AGGREGATES["minimum_milli"],
    "poor": f"sum(CASE WHEN mos_bin < {(POOR_MOS_MILLI - MOS_MILLI_MIN) // BIN_MILLI} THEN records ELSE 0 END)",
    **{name: AGGREGATES[name] for name in _MEANS},
}
_FIGURES_SQL: Final = ", ".join([*(f"coalesce({sql}, 0)" for sql in _SUMS.values()), *_SCALE, *_MOS.values()])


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
        scale = tuple(values[len(_SUMS) :][:3])
        mos_values = values[len(_SUMS) + 3 :]
        if scale[0] is None:
            return
        figures = dict(zip(_MOS, map(int, mos_values), strict=True)) | {"count": sums["records"]}
        previous = self.mos.get(scale)
        if previous is not None:
            least = min(previous["minimum_milli"], figures["minimum_milli"])
            figures = {name: previous[name] + value for name, value in figures.items()} | {"minimum_milli": least}
        self.mos[scale] = figures

    def view(self) -> dict[str, Any]:
        """Return the fields of ``RecordSums``."""
        scales = []
        for (method, kind, band), figures in sorted(self.mos.items()):
            means = {name: divide_half_up(figures[name], figures["count"]) for name in _MEANS}
            values: dict[str, Any] = figures | means
            scales.append(schemas.ScaleFigures(method, kind, band, **values))
        return {**self.sums, "mos": scales}


class ComputedFigures(NamedTuple):
    """The figures of a search, and the blocks that they cover."""

    from_height: int
    to_height: int
    total: schemas.Figures
    groups: dict[str, schemas.Groups]


class FiguresCache:
    """Caches the responses of ``get_figures`` that were requested last. Equal requests share one computation."""

    def __init__(self) -> None:
        self._responses: OrderedDict[Hashable, asyncio.Future[ComputedFigures]] = OrderedDict()

    async def get_or_compute(self, key: Hashable, compute: Callable[[], Awaitable[ComputedFigures]]) -> ComputedFigures:
        """Return the cached response for ``key``, or compute it. Failures are not cached."""

        def forget_failure(done: asyncio.Future[ComputedFigures]) -> None:
            if done.cancelled() or done.exception() is not None:
                self._responses.pop(key, None)

        if key not in self._responses:
            self._responses[key] = asyncio.ensure_future(compute())
            self._responses[key].add_done_callback(forget_failure)
        self._responses.move_to_end(key)
        drop_oldest(self._responses, RESPONSES_CACHED_MAX)
        return await asyncio.shield(self._responses[key])

    def clear(self) -> None:
        """Forget all responses."""
        self._responses.clear()


FIGURES_CACHE: web.AppKey[FiguresCache] = web.AppKey("figures", FiguresCache)


async def get_figures(request: web.Request) -> schemas.FiguresAnswer:
    """Return the figures of the records that match the filters; ``?by=`` names groupings."""
    filters = filters_of(request)
    by = _parse_groupings(request.query.get("by"))
    table = request.app[TABLE]
    queries = request.app[QUERIES]
    cache = request.app[FIGURES_CACHE]
    await queries.catch_up()
    figures = await cache.get_or_compute(
        (filters.conditions, by, table.progress.from_height, table.progress.height),
        lambda: queries.run(lambda session: compute_figures(session, filters, by)),
    )
    heights = sync_heights(request)
    if heights["unverified_height"]:
        # They may come from an edited file, and must not outlast its repair.
        cache.clear()
    basis = request.app[CONTEXT].node.engine.head.chain.state.parameters.carbon_basis
    return schemas.FiguresAnswer(
        **heights,
        carbon_basis=basis,
        from_height=figures.from_height,
        to_height=figures.to_height,
        total=figures.total,
        groups=figures.groups,
    )


def _parse_groupings(text: str | None) -> tuple[str, ...]:
    names = () if text is None else tuple(dict.fromkeys(text.split(",")))
    for name in names:
        if name not in GROUPINGS:
            raise FieldError("unknown grouping", where="by", expected=suggest_name(name, GROUPINGS), actual=name[:100])
    return names


def compute_figures(session: Session, filters: Filters, by: Sequence[str]) -> ComputedFigures:
    """Return the figures of all matching records, and of each group. Raises StoreError."""
    total = Figures()
    times = list[int]()
    bins = dict[tuple[Any, ...], list[int]]()
    user_records = 0
    keys = "mos_bin", AGGREGATES["first_ms"], AGGREGATES["last_ms"]
    for is_users, mos_bin, first_ms, last_ms, *row in _read_sums(session, filters, keys, DAY_MS):
        if is_users:
            user_records += int(row[0])
            continue
        total.add(row)
        times += first_ms, last_ms
        if mos_bin is not None:
            bins.setdefault(tuple(row[len(_SUMS) :][:3]), [0] * BINS)[mos_bin] += int(row[0])
    view = schemas.Figures(
        **total.view(), from_ms=min(times, default=None), until_ms=max(times, default=None), user_records=user_records
    )
    for scale in view.mos:
        scale.bins = bins[scale.method, scale.kind, scale.band]
    groups = {name: _group_figures(session, filters, GROUPINGS[name], view.until_ms) for name in by}
    progress = session.snapshot.progress
    return ComputedFigures(from_height=progress.from_height, to_height=progress.height, total=view, groups=groups)


def _group_figures(session: Session, filters: Filters, by: Grouping, last_ms: int | None) -> schemas.Groups:
    """Return the figures of each group, sorted by time or size."""
    if last_ms is None:
        return schemas.Groups([], 0)
    first_ms = max(0, (last_ms // by.width_ms - GROUPS_MAX + 1) * by.width_ms) if by.width_ms else 0
    groups: dict[tuple[Any, ...], tuple[dict[str, Any], Figures]] = {}
    size = len(by.columns)
    for is_users, *row in _read_sums(session, filters.since(first_ms), by.columns, by.width_ms or DAY_MS):
        if is_users:
            continue
        key = by.key(*row[:size])
        groups.setdefault(tuple(key.values()), (key, Figures()))[1].add(row[size:])
    rows = [{**key, **figures.view()} for key, figures in groups.values()]
    rows.sort(key=lambda row: row["start_ms"] if by.width_ms else (-row["records"], str(next(iter(row.values())))))
    return schemas.Groups([schemas.GroupFigures(**row) for row in rows[:GROUPS_MAX]], first_ms)


def _read_sums(session: Session, filters: Filters, keys: Sequence[str], width_ms: int) -> Iterator[tuple[Any, ...]]:
    """Yield rows: whether they are of users' records, the keys, and the values for ``Figures.add``.

    A group may have several rows.
    """
    columns = ", ".join([IS_USER_RECORD, *keys, _FIGURES_SQL])
    for sums in sums_sql(session, filters, width_ms):
        yield from session.rows(*bind_sql(t"SELECT {columns:sql} FROM ({sums}) GROUP BY ALL"))
