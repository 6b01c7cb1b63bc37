"""Sums the periods whose legs are not those that were summed last.

A period is a day or, since yesterday, an hour, so that a new call does not outdate the whole of a busy day.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Hashable, Mapping
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.billing.legs.bulk_insert import json_rows
from ledgerd.traffic.conversion import prepare_cost_factors
from ledgerd.traffic.exchange_rates import ExchangeRates
from ledgerd.traffic.leg_reader import STEP_LEGS, Source, Sources, Span, current_sources
from ledgerd.traffic.stamps import Stamp, latest_run, read_stamps
from ledgerd.traffic.sums import SUM_TABLES, losses_sql, moves_sql, summing_sql
from ledgerd.traffic.table import TrafficDatabase, TrafficTable

QUIET_S: Final = 60.0
"""Unless a view needs it, a period is summed only when its legs have not changed for this long."""
_STAMP_COLUMNS: Final = {
    "start_ms": "BIGINT", "until_ms": "BIGINT", "chain": "VARCHAR", "legs": "BIGINT", "checksum": "BIGINT",
}  # fmt: skip
_UNKNOWN: Final = Stamp(checksum=-1)
_ByChain = dict[str, Stamp]


class _Stamped(NamedTuple):
    """The stamps of a chain, as they were when it had an edition and a version."""

    edition: Hashable
    version: Hashable
    hours_from_ms: int
    last_id: int
    stamps: Mapping[Span, Stamp]


class Summer:
    """Keeps the sums of a database current. One thread at a time may use it. Its methods raise StoreError."""

    def __init__(self, database: TrafficDatabase) -> None:
        self._database = database
        self._chains: dict[str, _Stamped] = {}
        self._stamps: dict[Span, _ByChain] = {}
        self._outdated: dict[Span, float] = {}
        """When the legs of each last changed."""
        self._rates, self._hours_from_ms = ExchangeRates(), 0

    @property
    def is_current(self) -> bool:
        """Whether all periods that ``find_outdated`` found have been summed."""
        return not self._outdated

    def find_outdated(self, sources: Sources, rates: ExchangeRates, now_ms: int) -> None:
        """Compare the sums with the legs. A chain that is missing or not current outdates none of them."""
        with self._database.transaction({}) as table:
            hours_from_ms = max((now_ms // DAY_MS - 1) * DAY_MS, table.read_days_until_ms())
            summed = table.fetch_rows("FROM stamp")
            factors = table.fetch_rows("SELECT start_ms, cost_currency, revenue_currency, day, factor FROM used_factor")
        chains = {
            chain: _stamp(chain, source, self._chains.get(chain), hours_from_ms)
            for chain, source in current_sources(sources).items()
        }
        stamps, stored = defaultdict[Span, _ByChain](dict), defaultdict[Span, _ByChain](dict)
        for chain, stamped in chains.items():
            for period, stamp in stamped.stamps.items():
                stamps[period][chain] = stamp
        for start_ms, until_ms, chain, legs, checksum in summed:
            if chain in chains or chain not in sources:
                stored[Span(start_ms, until_ms)][chain] = Stamp(legs, checksum)
        starts = [period.from_ms for period in {*stamps, *stored} if stamps.get(period) != stored.get(period)]
        starts += [start_ms for start_ms, *pair, factor in factors if rates.factor(*pair) != factor]
        found_s = time.monotonic()
        self._outdated = {
            period: self._outdated.get(period, found_s) if stamps.get(period) == self._stamps.get(period) else found_s
            for period in {_period_of(start_ms, hours_from_ms) for start_ms in starts}
        }
        self._chains, self._stamps, self._rates, self._hours_from_ms = chains, dict(stamps), rates, hours_from_ms

    def find_quiet(self, now_ms: int) -> list[Span]:
        """Return the outdated periods that are unlikely to change again."""
        quiet_s = time.monotonic() - QUIET_S
        return [
            period
            for period, changed_s in self._outdated.items()
            if changed_s <= quiet_s and period.until_ms <= now_ms - HOUR_MS
        ]

    def sum_latest(
        self, sources: Sources, periods: Collection[Span] = (), before_step: Callable[[], None] = lambda: None
    ) -> None:
        """Sum the latest of some outdated periods, and as many earlier ones as fit in a step. Defaults to all."""
        sizes = Counter({period: sum(each.legs for each in own.values()) for period, own in self._stamps.items()})
        span = latest_run(periods or self._outdated, sizes, legs_max=STEP_LEGS, gap_legs_max=STEP_LEGS)
        with self._database.transaction(sources, before_step) as table:
            self._replace_sums(table, span)
            self._store_stamps(table, span, sources)
        self._outdated = {period: since for period, since in self._outdated.items() if not span.contains(period)}

    def _replace_sums(self, table: TrafficTable, span: Span) -> None:
        calls, hours_from_ms = table.legs.calls_sql(span), self._hours_from_ms
        for name in (*SUM_TABLES, "loss_sums", "moved_sums", "used_factor", "stamp"):
            table.fetch_rows(f"DELETE FROM {name} WHERE {span.condition}")
        for name in reversed(SUM_TABLES):
            table.fetch_rows(f"INSERT INTO {name} {summing_sql(name, calls, span.condition, hours_from_ms)}")
        prepare_cost_factors(table, span.condition, self._rates)
        table.fetch_rows(f"""INSERT INTO loss_sums {losses_sql(calls, hours_from_ms)};
            INSERT INTO moved_sums {moves_sql(calls)};
            INSERT INTO used_factor SELECT DISTINCT start_ms, cost_factor.*
                FROM sums JOIN cost_factor USING (day, revenue_currency, cost_currency)
                WHERE {span.condition} AND revenue_currency <> cost_currency""")
        ((known,),) = table.fetch_rows("SELECT count(*) FROM spelling")
        if names := [{"position": at, "name": name} for at, name in enumerate(table.legs.spellings.names())][known:]:
            with json_rows({"position": "BIGINT", "name": "VARCHAR"}, names) as rows:
                table.fetch_rows(f"INSERT INTO spelling FROM {rows}")

    def _store_stamps(self, table: TrafficTable, span: Span, sources: Sources) -> None:
        """Note what was summed. A chain that was not current gets stamps that no legs have."""
        stamped = self._chains.keys() & current_sources(sources).keys()
        stamps = [
            (period, chain, stamp)
            for period, own in self._stamps.items()
            if span.contains(period)
            for chain, stamp in own.items()
            if chain in stamped
        ]
        if unstamped := sources.keys() - stamped:
            starts = table.fetch_rows(f"SELECT DISTINCT start_ms FROM sums WHERE {span.condition}")
            periods = {_period_of(start_ms, self._hours_from_ms) for (start_ms,) in starts}
            stamps += [(period, chain, _UNKNOWN) for period in periods for chain in unstamped]
        rows = [dict(zip(_STAMP_COLUMNS, (*period, chain, *stamp), strict=True)) for period, chain, stamp in stamps]
        with json_rows(_STAMP_COLUMNS, rows) as source:
            table.fetch_rows(f"INSERT INTO stamp FROM {source}")


def _period_of(time_ms: int, hours_from_ms: int) -> Span:
    length_ms = DAY_MS if time_ms < hours_from_ms else HOUR_MS
    return Span(time_ms - time_ms % length_ms, time_ms - time_ms % length_ms + length_ms)


def _stamp(chain: str, source: Source, before: _Stamped | None, hours_from_ms: int) -> _Stamped:
    """Return the stamps of a chain. Within an edition, only the legs with a higher ``id`` than before are read."""
    if before is None or (before.edition, before.hours_from_ms) != (source.edition, hours_from_ms):
        stamps, condition = dict[Span, Stamp](), "true"
    elif before.version == source.version:
        return before
    else:
        stamps, condition = dict(before.stamps), f"id > {before.last_id}"
    with source.reading(chain) as tables:
        for period, stamp in read_stamps(tables, condition, hours_from_ms).items():
            stamps[period] = stamps.get(period, Stamp()).plus(stamp)
        return _Stamped(source.edition, source.version, hours_from_ms, tables.read_position().last_id, stamps)
