"""Keeps the traffic database equal to the legs of all chains.

A new leg has a higher ``id`` than any before, and only the calls with its start time are joined again. Any other
change alters the checksum of its hour, which is then read as a whole.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.billing.bulk_insert import json_rows
from ledgerd.settlement.calls.call_database import DatabaseReader
from ledgerd.traffic.legs import JOIN_LEGS, LEG_COLUMNS, legs_sql
from ledgerd.traffic.separate_cdrs import CHANGED_COLUMNS, attach_failovers, pair_single_legs
from ledgerd.traffic.spellings import unify_spellings
from ledgerd.traffic.table import TrafficDatabase, TrafficTable, among

NEW_LEGS_MAX: Final = 50_000
"""With more new legs, their hours are read as a whole."""
STEP_LEGS: Final = 150_000
QUIET_S: Final = 60.0
"""A day is summed when its calls have not changed for this long."""
_SLICE_MS: Final = 10_000
"""An hour with more than ``STEP_LEGS`` is read in groups of such slices."""
_CHECKSUMS: Final = f"""SELECT start_ms // {HOUR_MS}, count(*),
        bit_xor(hash(id, start_ms, talk_ms, price, partner, direction, trunk, product, destination, prefix IS NULL))
    FROM {{legs}} WHERE {{condition}} GROUP BY 1"""
_HOUR_COLUMNS: Final = {"chain": "VARCHAR", "hour": "BIGINT", "legs": "BIGINT", "checksum": "UBIGINT"}


class Source(NamedTuple):
    """The database of a chain."""

    open: Callable[[], AbstractContextManager[DatabaseReader]]
    """Returns a snapshot."""
    edition: Hashable
    """Differs after legs were changed or removed."""
    version: Hashable
    """Differs after legs were added."""


Sources = Mapping[str, Source | None]
"""By chain; None while its database cannot be read. The calls that were read from it earlier are kept."""


class TrafficUpdater:
    """Brings the database up to date in steps. One thread at a time may use it."""

    def __init__(self, database: TrafficDatabase) -> None:
        self._database = database
        self._read: dict[str, Source] = {}
        self._changed_s: dict[int, float] = {}
        """When the calls of each day last changed."""

    def read_changes(self, sources: Sources) -> bool:
        """Add the new legs, and mark the hours that have changed; return whether there are any. Raises StoreError."""
        starts, stale = set[int](), set[int]()
        with self._database.transaction() as table:
            last_ids = dict(table.fetch_rows("FROM source"))
            for chain in last_ids.keys() - sources.keys():
                stale.update(_store_hours(table, chain, {}, "true"))
                table.fetch_rows("DELETE FROM source WHERE chain = ?", [chain])
            for chain, source in sources.items():
                before = self._read.get(chain)
                if source is None or (before is not None and before[1:] == source[1:]):
                    continue
                with _reading(chain, source) as tables:
                    last_id = last_ids.get(chain, 0)
                    if before is None or before.edition != source.edition:
                        hours = _read_hours(tables, f"coalesce(id, 0) <= {last_id}")
                        stale.update(_store_hours(table, chain, hours, "true"))
                    new_starts, new_hours = _note_new_legs(table, chain, tables, last_id)
                starts |= new_starts
                stale |= new_hours
            if starts:
                self._replace_calls(table, sources, starts, 1)
                stale |= {start_ms // HOUR_MS for start_ms in starts} & _blocked_hours(table, sources)
            if stale:
                table.fetch_rows("INSERT INTO stale_hour SELECT unnest(?) EXCEPT FROM stale_hour", [sorted(stale)])
        self._read = {chain: source for chain, source in sources.items() if source is not None}
        return bool(starts or stale)

    def read_stale_hours(self, sources: Sources) -> bool:
        """Read some of the changed hours, the latest first; return whether there were any. Raises StoreError."""
        query = """SELECT hour, coalesce(sum(legs), 0) FROM stale_hour LEFT JOIN source_hour USING (hour)
            GROUP BY hour ORDER BY hour DESC"""
        with self._database.transaction() as table:
            blocked = _blocked_hours(table, sources)
            hours = _first_step({hour: legs for hour, legs in table.fetch_rows(query) if hour not in blocked})
            if not hours:
                return False
            if (parts := -(-sum(hours.values()) // STEP_LEGS)) <= 1:
                self._replace_calls(table, sources, hours, HOUR_MS)
            else:
                (hour,) = hours
                slices = range(hour * HOUR_MS // _SLICE_MS, (hour + 1) * HOUR_MS // _SLICE_MS)
                size = max(1, len(slices) // parts)
                for first in range(0, len(slices), size):
                    self._replace_calls(table, sources, slices[first : first + size], _SLICE_MS)
            table.fetch_rows(f"DELETE FROM stale_hour WHERE {among('hour', hours)}")
        return True

    def sum_quiet_days(self, today: int) -> bool:
        """Sum some past days that have stopped changing; return whether there were any. Raises StoreError."""
        query = """SELECT day, coalesce(sum(legs), 0) FROM open_day LEFT JOIN source_hour ON hour // 24 = day
            WHERE day < ? GROUP BY day ORDER BY day DESC"""
        quiet_s = time.monotonic() - QUIET_S
        self._changed_s = {day: changed_s for day, changed_s in self._changed_s.items() if changed_s > quiet_s}
        with self._database.transaction() as table:
            sizes = {day: legs for day, legs in table.fetch_rows(query, [today]) if day not in self._changed_s}
            if days := _first_step(sizes):
                table.sum_days(days)
        return bool(days)

    def _replace_calls(self, table: TrafficTable, sources: Sources, slots: Collection[int], width_ms: int) -> None:
        """Join again the calls that began in some slots of time."""
        chosen, days = among("start_ms", slots, width_ms), {slot * width_ms // DAY_MS for slot in slots}
        hours = among("hour", {slot * width_ms // HOUR_MS for slot in slots})
        table.fetch_rows(f"""CREATE OR REPLACE TEMP TABLE changed AS
                SELECT {CHANGED_COLUMNS} FROM single WHERE {chosen};
            DELETE FROM single WHERE {chosen}; DELETE FROM call WHERE {chosen}""")
        path, files = self._database.path, list[str]()
        with TemporaryDirectory(prefix=f"{path.name}.", dir=path.parent) as folder:
            for (chain,) in table.fetch_rows(f"SELECT DISTINCT chain FROM source_hour WHERE {hours} ORDER BY chain"):
                if (source := sources[chain]) is not None:
                    files.append(str(Path(folder, f"{len(files)}.parquet")))
                    with _reading(chain, source) as tables:
                        legs = f"SELECT {_text(chain)} AS chain, {LEG_COLUMNS} FROM {legs_sql(tables)} WHERE {chosen}"
                        tables.fetch_rows(f"COPY ({legs}) TO {_text(files[-1])}")
            if files:
                table.fetch_rows("CREATE TEMP TABLE leg AS FROM read_parquet(?)", [files])
                table.fetch_rows(JOIN_LEGS)
                unify_spellings(table)
                table.fetch_rows(f"""
                    INSERT INTO call BY NAME FROM joined WHERE single_end_ms IS NULL ORDER BY start_ms;
                    INSERT INTO single BY NAME FROM joined WHERE single_end_ms IS NOT NULL ORDER BY start_ms;
                    INSERT INTO changed SELECT {CHANGED_COLUMNS} FROM joined; DROP TABLE leg; DROP TABLE joined""")
        pair_single_legs(table)
        days |= attach_failovers(table) | {day for (day,) in table.fetch_rows("SELECT DISTINCT day FROM changed")}
        table.open_days(days)
        self._changed_s.update(dict.fromkeys(days, time.monotonic()))


_Hours = dict[int, tuple[int, int]]
"""The number of legs and their checksum, by hour."""


@contextmanager
def _reading(chain: str, source: Source) -> Iterator[DatabaseReader]:
    import duckdb

    try:
        with source.open() as tables:
            yield tables
    except duckdb.Error as error:
        raise StoreError(f"cannot read the settlement database: {str(error).splitlines()[0]}", where=chain) from None


def _read_hours(tables: DatabaseReader, condition: str) -> _Hours:
    rows = tables.fetch_rows(_CHECKSUMS.format(legs=legs_sql(tables), condition=condition))
    return {hour: (legs, checksum) for hour, legs, checksum in rows}


def _stored_hours(table: TrafficTable, chain: str, condition: str) -> _Hours:
    rows = table.fetch_rows(f"SELECT hour, legs, checksum FROM source_hour WHERE chain = ? AND {condition}", [chain])
    return {hour: (legs, checksum) for hour, legs, checksum in rows}


def _store_hours(table: TrafficTable, chain: str, hours: _Hours, condition: str) -> set[int]:
    """Replace the checksums of a chain's hours that meet a condition, and return the hours that differ."""
    changed = {hour for hour, _ in hours.items() ^ _stored_hours(table, chain, condition).items()}
    if changed:
        table.fetch_rows(f"DELETE FROM source_hour WHERE chain = ? AND {among('hour', changed)}", [chain])
    if rows := [dict(zip(_HOUR_COLUMNS, (chain, hour, *hours[hour]), strict=True)) for hour in changed & hours.keys()]:
        with json_rows(_HOUR_COLUMNS, rows) as source:
            table.fetch_rows(f"INSERT INTO source_hour FROM {source}")
    return changed


def _note_new_legs(table: TrafficTable, chain: str, tables: DatabaseReader, last_id: int) -> tuple[set[int], set[int]]:
    """Add a chain's new legs to its checksums; return either their start times or, if they are many, their hours."""
    table.fetch_rows("DELETE FROM source WHERE chain = ?", [chain])
    table.fetch_rows("INSERT INTO source VALUES (?, ?)", [chain, tables.read_position().last_id])
    if not (new := _read_hours(tables, f"id > {last_id}")):
        return set(), set()
    stored = defaultdict(lambda: (0, 0), _stored_hours(table, chain, among("hour", new)))
    hours = {hour: (stored[hour][0] + legs, stored[hour][1] ^ checksum) for hour, (legs, checksum) in new.items()}
    _store_hours(table, chain, hours, among("hour", new))
    if sum(legs for legs, _ in new.values()) > NEW_LEGS_MAX:
        return set(), set(new)
    ((starts,),) = tables.fetch_rows(f"SELECT list(start_ms) FROM {legs_sql(tables)} WHERE id > {last_id}")
    return set(starts), set()


def _blocked_hours(table: TrafficTable, sources: Sources) -> set[int]:
    """Return the hours with legs of a chain that cannot be read now."""
    missing = [chain for chain, source in sources.items() if source is None]
    query = "SELECT DISTINCT hour FROM source_hour WHERE list_contains(?, chain)"
    return {hour for (hour,) in table.fetch_rows(query, [missing])} if missing else set()


def _first_step(sizes: Mapping[int, int]) -> dict[int, int]:
    """Return the first hours or days that have at most ``STEP_LEGS`` together, but at least one."""
    step, total = dict[int, int](), 0
    for key, legs in sizes.items():
        total += legs
        if step and total > STEP_LEGS:
            break
        step[key] = legs
    return step


def _text(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"
