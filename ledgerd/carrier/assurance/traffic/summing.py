"""Sums the periods whose legs are not those that were summed last.

A period is a day or, on the last two or three days, an hour. The attempts of these hours are kept, so that new legs
can be added to them, and for the alarms. They reach the sums in large batches, and views add the rest.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Mapping
from functools import reduce
from threading import Lock
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.assurance.detectors.findings import RECENT_MS
from ledgerd.carrier.assurance.detectors.history_sums import HISTORY_SUMS, KEPT_MS, history_sql
from ledgerd.carrier.assurance.traffic.additions import add_new_legs, add_to_sums, hours_sql, store_factors
from ledgerd.carrier.assurance.traffic.conversion import prepare_cost_factors
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRates
from ledgerd.carrier.assurance.traffic.leg_reader import STEP_LEGS, Source, Sources, Span, current_sources
from ledgerd.carrier.assurance.traffic.stamps import CHECKSUMS, Stamp, latest_run, read_stamps
from ledgerd.carrier.assurance.traffic.sums import (
    ADDED,
    SUM_TABLES,
    UNSUMMED,
    current_sql,
    keys_of,
    losses_sql,
    moves_sql,
    summing_sql,
)
from ledgerd.carrier.assurance.traffic.table import TrafficDatabase, TrafficTable
from ledgerd.carrier.billing.legs.bulk_insert import json_rows

QUIET_S: Final = 60.0
"""Unless a view or a check needs it, a period is summed only when its legs have not changed for this long."""
UNSUMMED_MAX: Final = 150_000
"""With more such attempts, views would become slow."""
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
    summed_id: int
    """What ``last_id`` was when the sums were last updated."""
    added: Mapping[Span, Stamp]
    """Of the legs since then."""


class _Comparison(NamedTuple):
    """What the sums were last compared with."""

    chains: Mapping[str, _Stamped]
    stamps: Mapping[Span, _ByChain]
    rates: ExchangeRates
    hours_from_ms: int


class Summer:
    """Keeps the sums of a database current. Its methods raise StoreError.

    One thread at a time may call ``sum_latest`` or ``compact``. While it works on days, which can take minutes,
    another can update hours.
    """

    def __init__(self, database: TrafficDatabase) -> None:
        self._database = database
        self._lock = Lock()
        self._known = _Comparison({}, {}, ExchangeRates(), 0)
        self._outdated: dict[Span, float] = {}
        """When the legs of each last changed."""
        self._growing = set[Span]()
        """The outdated hours that lack only the added legs."""
        self._compacted_max: int | None = None
        """What ``compact`` left unsummed at most; None if the attempts or the periods have changed since."""

    @property
    def hours_from_ms(self) -> int:
        """The midnight from which periods are hours."""
        return self._known.hours_from_ms

    @property
    def is_current(self) -> bool:
        """Whether all periods that ``find_outdated`` found have been summed."""
        return not self._outdated

    def stamp_of(self, span: Span) -> Stamp:
        """Return the stamp of all legs in the periods that overlap a span."""
        periods = (own for period, own in self._known.stamps.items() if span.overlaps(period))
        return reduce(Stamp.plus, (stamp for own in periods for stamp in own.values()), Stamp())

    def find_outdated_days(self, span: Span) -> set[Span]:
        """Return the outdated days that overlap a span."""
        return {period for period in self._outdated if span.overlaps(period) and period.from_ms < self.hours_from_ms}

    def find_outdated(self, sources: Sources, rates: ExchangeRates, now_ms: int) -> None:
        """Compare the sums with the legs. A chain that is missing or not current outdates none of them."""
        with self._lock:
            self._compare(sources, rates, now_ms)

    def _compare(self, sources: Sources, rates: ExchangeRates, now_ms: int) -> None:
        known = self._known
        with self._database.transaction({}) as table:
            hours_from_ms = max((now_ms - RECENT_MS) // DAY_MS * DAY_MS, table.read_days_until_ms())
            _merge_hours(table, hours_from_ms, rates)
            summed = table.fetch_rows("FROM stamp")
            factors = table.fetch_rows("SELECT start_ms, cost_currency, revenue_currency, day, factor FROM used_factor")
        chains = {
            chain: _stamp(chain, source, known.chains.get(chain), hours_from_ms)
            for chain, source in current_sources(sources).items()
        }
        stamps = defaultdict[Span, _ByChain](dict)
        stored = defaultdict[Span, _ByChain](dict)
        for chain, stamped in chains.items():
            for period, stamp in stamped.stamps.items():
                stamps[period][chain] = stamp
        for start_ms, until_ms, chain, legs, checksum in summed:
            if chain in chains or chain not in sources:
                stored[Span(start_ms, until_ms)][chain] = Stamp(legs, checksum)
        starts = [period.from_ms for period in {*stamps, *stored} if stamps.get(period) != stored.get(period)]
        converted = {start_ms for start_ms, *pair, factor in factors if rates.factor(*pair) != factor}
        found_s = time.monotonic()
        self._outdated = {
            period: self._outdated.get(period, found_s) if stamps.get(period) == known.stamps.get(period) else found_s
            for period in {_period_of(start_ms, hours_from_ms) for start_ms in (*starts, *converted)}
        }
        growing = {
            period
            for period in self._outdated
            if period.from_ms >= hours_from_ms and period.from_ms not in converted
            if _is_growing(period, stored[period], chains)
        }
        # A new hour is summed as a whole, unless the end of the previous one would then have to be paired again.
        ends_ms = {hour.until_ms for hour in growing if stored[hour]}
        self._growing = {hour for hour in growing if stored[hour] or hour.from_ms in ends_ms}
        self._known = _Comparison(chains, dict(stamps), rates, hours_from_ms)
        if hours_from_ms != known.hours_from_ms:
            self._compacted_max = None

    def find_quiet(self, now_ms: int) -> list[Span]:
        """Return the outdated periods that are unlikely to change again."""
        quiet_s = time.monotonic() - QUIET_S
        return [
            period
            for period, changed_s in self._outdated.items()
            if changed_s <= quiet_s and period.until_ms <= now_ms - HOUR_MS
        ]

    def sum_hours(self, sources: Sources, before_step: Callable[[], None] = lambda: None) -> None:
        """Update all outdated hours."""
        with self._lock:
            self._add_new_legs(sources, before_step)
            while hours := self._select_hours(self._outdated):
                self._note_summed(self._sum_run(self._known, hours, sources, before_step))

    def sum_latest(
        self, sources: Sources, periods: Collection[Span] = (), before_step: Callable[[], None] = lambda: None
    ) -> set[Span]:
        """Sum the latest of some outdated periods, and as many earlier ones as fit in a step. Defaults to all.

        First, the new legs are added to all hours that lack nothing else. Returns the days that were summed.
        """
        with self._lock:
            self._add_new_legs(sources, before_step)
            known = self._known
            periods = self._outdated.keys() & (periods or self._outdated)
            if hours := self._select_hours(periods):
                self._note_summed(self._sum_run(known, hours, sources, before_step))
            if hours or not periods:
                return set()
        days = self._sum_run(known, periods, sources, before_step)
        with self._lock:
            now = self._known
            changed = {
                day
                for day in days
                if (known.stamps.get(day), known.rates.rates) != (now.stamps.get(day), now.rates.rates)
            }
            others = {period: since for period, since in self._outdated.items() if period not in days}
            self._outdated = others | dict.fromkeys(changed, time.monotonic())
        return days

    def compact(self, unsummed_max: int = UNSUMMED_MAX) -> bool:
        """Do a step of the work that changes no result; return whether there was any.

        The attempts of a past day are replaced by what the alarms need of them. If too many attempts are unsummed,
        those of the fullest hour are added to the sums.
        """
        with self._lock:
            if self._compacted_max is not None and self._compacted_max <= unsummed_max:
                return False
            with self._database.transaction({}) as table:
                hours = table.fetch_rows(f"SELECT count(*), start_ms // {HOUR_MS} FROM {UNSUMMED} GROUP BY 2")
                if sum(calls for calls, _ in hours) > unsummed_max:
                    sizes = {_period_of(hour * HOUR_MS, 0): calls for calls, hour in hours}
                    fullest = max(sizes, key=sizes.__getitem__)
                    run = latest_run([hour for hour in sizes if hour <= fullest], sizes, UNSUMMED_MAX)
                    add_to_sums(table, run, self._known.rates)
                    return True
                query = f"SELECT min(start_ms) FROM recent_call WHERE start_ms < {self.hours_from_ms}"
                if (first_ms := table.fetch_rows(query)[0][0]) is None:
                    self._compacted_max = unsummed_max
                    return False
        day = _period_of(first_ms, self.hours_from_ms)
        with self._database.transaction({}) as table:
            _store_history(table, day, f"(FROM recent_call WHERE {day.condition})")
            table.fetch_rows(f"DELETE FROM recent_call WHERE {day.condition}")
        return True

    def _select_hours(self, periods: Collection[Span]) -> set[Span]:
        return {period for period in periods if period.from_ms >= self.hours_from_ms}

    def _add_new_legs(self, sources: Sources, before_step: Callable[[], None]) -> None:
        if not (hours := self._growing):
            return
        after_ids = {chain: stamped.summed_id for chain, stamped in self._known.chains.items()}
        outdated = f"start_ms < {self.hours_from_ms} OR {hours_sql(self._select_hours(self._outdated) - hours)}"
        with self._database.transaction(sources, before_step) as table:
            add_new_legs(table, hours, after_ids, self._known.rates, outdated=outdated)
            _store_spellings(table)
            _store_stamps(table, self._known, hours, hours_sql(hours), sources=sources)
        self._note_summed(hours)

    def _sum_run(
        self, known: _Comparison, periods: Collection[Span], sources: Sources, before_step: Callable[[], None]
    ) -> set[Span]:
        """Sum the latest periods that fit in a step, and return them with those between them."""
        sizes = {period: sum(each.legs for each in own.values()) for period, own in known.stamps.items()}
        span = latest_run(periods, sizes, STEP_LEGS)
        summed = set(filter(span.contains, {*sizes, *periods, *self._outdated}))
        with self._database.transaction(sources, before_step) as table:
            _replace_sums(table, known, span)
            _store_spellings(table)
            _store_stamps(table, known, summed, span.condition, sources=sources)
        return summed

    def _note_summed(self, hours: Collection[Span]) -> None:
        chains = {chain: own._replace(summed_id=own.last_id, added={}) for chain, own in self._known.chains.items()}
        self._known = self._known._replace(chains=chains)
        self._growing = set()
        self._compacted_max = None
        self._outdated = {period: since for period, since in self._outdated.items() if period not in hours}


def _replace_sums(table: TrafficTable, known: _Comparison, span: Span) -> None:
    """Pair the legs of some days or of some hours, and replace all that was derived from them."""
    calls = table.legs.calls_sql(span)
    hours_from_ms = known.hours_from_ms
    for name in (*SUM_TABLES, "loss_sums", "moved_sums", "used_factor", "recent_call"):
        table.fetch_rows(f"DELETE FROM {name} WHERE {span.condition}")
    if span.from_ms >= hours_from_ms:
        table.fetch_rows(f"INSERT INTO recent_call SELECT *, false FROM {calls}")
        return
    for name in reversed(SUM_TABLES):
        table.fetch_rows(f"INSERT INTO {name} {summing_sql(name, calls, span.condition, hours_from_ms)}")
    prepare_cost_factors(table, span.condition, known.rates)
    table.fetch_rows(f"""INSERT INTO loss_sums {losses_sql(calls, hours_from_ms)};
        INSERT INTO moved_sums {moves_sql(calls)}""")
    store_factors(table, span.condition)
    _store_history(table, span, calls)


def _store_history(table: TrafficTable, days: Span, calls: str) -> None:
    """Replace what the alarms know of some days, and delete what they no longer need."""
    # The latest day is used instead of the clock, which may be wrong.
    from_ms = max(days.until_ms, table.read_days_until_ms()) - KEPT_MS
    if from_ms < days.until_ms:
        kept = f"(FROM {calls} WHERE start_ms >= {from_ms})"
        for name in HISTORY_SUMS:
            table.fetch_rows(f"""DELETE FROM {name} WHERE {days.condition} OR start_ms < {from_ms};
                INSERT INTO {name} {history_sql(name, kept)} ORDER BY ALL""")


def _store_stamps(
    table: TrafficTable, known: _Comparison, summed: Collection[Span], condition: str, *, sources: Sources
) -> None:
    """Note what was summed. A chain that was not current gets stamps that no legs have."""
    stamped = known.chains.keys() & current_sources(sources).keys()
    stamps = [
        (period, chain, stamp)
        for period in summed
        for chain, stamp in known.stamps.get(period, {}).items()
        if chain in stamped
    ]
    if unstamped := sources.keys() - stamped:
        starts = table.fetch_rows(f"SELECT DISTINCT start_ms FROM {current_sql('sums')} WHERE {condition}")
        periods = {_period_of(start_ms, known.hours_from_ms) for (start_ms,) in starts}
        stamps += [(period, chain, _UNKNOWN) for period in periods for chain in unstamped]
    rows = [dict(zip(_STAMP_COLUMNS, (*period, chain, *stamp), strict=True)) for period, chain, stamp in stamps]
    with json_rows(_STAMP_COLUMNS, rows) as source:
        table.fetch_rows(f"DELETE FROM stamp WHERE {condition}; INSERT INTO stamp FROM {source}")


def _store_spellings(table: TrafficTable) -> None:
    # Simultaneous transactions may both add a name.
    ((known,),) = table.fetch_rows("SELECT count(DISTINCT position) FROM spelling")
    if names := [{"position": at, "name": name} for at, name in enumerate(table.legs.spellings.names())][known:]:
        with json_rows({"position": "BIGINT", "name": "VARCHAR"}, names) as rows:
            table.fetch_rows(f"INSERT INTO spelling FROM {rows}")


def _is_growing(hour: Span, stored: _ByChain, chains: Mapping[str, _Stamped]) -> bool:
    """Return whether an hour lacks only the added legs, and these are too few to be worth summing all of it."""
    added = {chain: stamped.added.get(hour, Stamp()) for chain, stamped in chains.items()}
    return (
        stored.keys() <= chains.keys()
        and sum(each.legs for each in added.values()) <= max(STEP_LEGS, sum(each.legs for each in stored.values()))
        and all(
            stored.get(chain, Stamp()).plus(added[chain]) == stamped.stamps.get(hour, Stamp())
            for chain, stamped in chains.items()
        )
    )


def _merge_hours(table: TrafficTable, until_ms: int, rates: ExchangeRates) -> None:
    """Turn the hours before some midnight into days. A day's stamp is the sum of theirs."""
    midnight = f"start_ms - start_ms % {DAY_MS}"
    query = f"SELECT min({midnight}) FROM stamp WHERE start_ms < {until_ms} AND until_ms - start_ms = {HOUR_MS}"
    if (from_ms := table.fetch_rows(query)[0][0]) is None:
        return
    condition = Span(from_ms, until_ms).condition
    add_to_sums(table, Span(from_ms, until_ms), rates)
    merged = {name: (keys_of(name), ADDED) for name, columns in SUM_TABLES.items() if columns}
    merged["stamp"] = f"start_ms, start_ms + {DAY_MS}, chain", f"sum(legs), sum(checksum) % {CHECKSUMS}"
    for name, (keys, values) in merged.items():
        table.fetch_rows(f"""CREATE OR REPLACE TEMP TABLE merged AS SELECT {keys}, {values}
                FROM (SELECT * REPLACE ({midnight} AS start_ms) FROM {name} WHERE {condition}) GROUP BY ALL;
            DELETE FROM {name} WHERE {condition}; INSERT INTO {name} FROM merged ORDER BY ALL""")


def _period_of(time_ms: int, hours_from_ms: int) -> Span:
    length_ms = DAY_MS if time_ms < hours_from_ms else HOUR_MS
    return Span(time_ms - time_ms % length_ms, time_ms - time_ms % length_ms + length_ms)


def _stamp(chain: str, source: Source, before: _Stamped | None, hours_from_ms: int) -> _Stamped:
    """Return the stamps of a chain. Within an edition, only the legs with a higher ``id`` than before are read."""
    is_same = before is not None and (before.edition, before.hours_from_ms) == (source.edition, hours_from_ms)
    if before is not None and is_same and before.version == source.version:
        return before
    with source.reading(chain) as tables:
        last_id = tables.read_position().last_id
        summed_id = last_id if before is None else before.summed_id
        if before is not None and is_same:
            new = read_stamps(tables, f"id > {before.last_id}", hours_from_ms)
            stamps = _combine(before.stamps, new)
            added = _combine(before.added, new)
        else:
            stamps, added = (read_stamps(tables, each, hours_from_ms) for each in ("true", f"id > {summed_id}"))
    return _Stamped(source.edition, source.version, hours_from_ms, last_id, stamps, summed_id=summed_id, added=added)


def _combine(stamps: Mapping[Span, Stamp], new: Mapping[Span, Stamp]) -> dict[Span, Stamp]:
    return {**stamps, **{period: stamps.get(period, Stamp()).plus(stamp) for period, stamp in new.items()}}
