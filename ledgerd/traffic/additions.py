"""Adds new legs to the recent attempts and their sums, without pairing their hours again.

An attempt depends only on the legs with its start, unless it is *loose*: then it also depends on nearby legs to its
block of numbers. The attempts that new legs can change are replaced, and the sums change by the difference.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from ledger.util.time_units import HOUR_MS
from ledgerd.traffic.conversion import prepare_cost_factors
from ledgerd.traffic.exchange_rates import ExchangeRates
from ledgerd.traffic.leg_reader import SLOT_MS, Span
from ledgerd.traffic.sums import ADDED, MEASURES, SUM_TABLES, keys_of, losses_sql, moves_sql, summing_sql
from ledgerd.traffic.table import TrafficTable

_SLOT: Final = f"start_ms // {SLOT_MS}"
_TOUCHED: Final = "start_ms IN (SELECT start_ms FROM touched)"
_SIGNED: Final = ", ".join(f"-{name} AS {name}" for name in MEASURES)


def hours_sql(hours: Collection[Span]) -> str:
    """Return the condition for the rows of some hours."""
    if not hours:
        return "false"
    numbers = ", ".join(str(hour.from_ms // HOUR_MS) for hour in hours)
    return f"({_cover(hours).condition} AND start_ms // {HOUR_MS} IN ({numbers}))"


def add_new_legs(
    table: TrafficTable, hours: Collection[Span], after_ids: Mapping[str, int], rates: ExchangeRates, *, unsummed: str
) -> None:
    """Update some recent hours that lack only new legs.

    Args:
        table: has their attempts and sums.
        hours: at least one.
        after_ids: by chain, the ``id`` of the last leg that they have.
        rates: those by which they were summed.
        unsummed: the condition for the times whose attempts are missing or outdated for another reason.
    """
    span, legs = _cover(hours), table.legs
    new = legs.find(span.with_margin, lambda chain: f"id > {after_ids[chain]:d}" if chain in after_ids else "false")
    touched = legs.find(span.with_margin, lambda _: f"start_ms IN (SELECT start_ms FROM {new})")
    starts = f"SELECT start_ms, NULL::BIGINT AS block FROM {new}"
    calls = legs.calls_around(span.with_margin, f"({starts})")
    table.fetch_rows(f"""CREATE TEMP TABLE touched AS FROM {touched};
        CREATE TEMP TABLE near AS
            SELECT DISTINCT block, {_SLOT} AS own_slot, own_slot + unnest([-1, 0, 1]) AS slot FROM touched;
        CREATE TEMP TABLE region AS SELECT DISTINCT block, slot FROM near SEMI JOIN (
            FROM near SEMI JOIN (
                SELECT block, {_SLOT} AS slot FROM recent_call WHERE is_loose AND {span.with_margin.condition}
                UNION ALL SELECT block, {_SLOT} FROM {calls} WHERE is_loose
            ) loose USING (block, slot)
            UNION ALL SELECT * EXCLUDE (start_ms) FROM (SELECT *, slot * {SLOT_MS} AS start_ms FROM near)
                WHERE {unsummed}
        ) affected USING (block, own_slot)""")
    changed = [_TOUCHED]
    if table.fetch_rows("FROM region LIMIT 1"):
        seeds = legs.share(table.cursor, f"{starts} UNION ALL SELECT slot * {SLOT_MS}, block FROM region")
        calls = legs.calls_around(span, seeds)
        changed.append(f"is_loose AND NOT {_TOUCHED} AND (block, {_SLOT}) IN (FROM region)")
    _replace_calls(table, calls, [f"{hours_sql(hours)} AND {condition}" for condition in changed])
    has_removed = bool(table.fetch_rows("FROM removed LIMIT 1"))
    _update_sums(table, span, has_removed=has_removed)
    prepare_cost_factors(table, span.condition, rates)
    for name, query_of in (("loss_sums", lambda calls: losses_sql(calls, 0)), ("moved_sums", moves_sql)):
        # The worst call of a sum cannot be subtracted.
        if has_removed and table.fetch_rows(f"FROM ({query_of('removed')}) LIMIT 1"):
            table.fetch_rows(f"""DELETE FROM {name} WHERE {hours_sql(hours)};
                INSERT INTO {name} {query_of(f"(FROM recent_call WHERE {hours_sql(hours)})")}""")
        else:
            table.fetch_rows(f"INSERT INTO {name} {query_of('added')}")


def _cover(hours: Collection[Span]) -> Span:
    return Span(min(hours).from_ms, max(hours).until_ms)


def _replace_calls(table: TrafficTable, calls: str, conditions: Collection[str]) -> None:
    """Replace the attempts that meet one of some conditions, and put the difference into ``added`` and ``removed``."""
    stale = " UNION ALL ".join(f"SELECT rowid AS place, * FROM recent_call WHERE {each}" for each in conditions)
    fresh = " UNION ALL ".join(f"FROM {calls} WHERE {each}" for each in conditions)
    table.fetch_rows(f"""CREATE TEMP TABLE stale AS {stale}; CREATE TEMP TABLE fresh AS {fresh};
        DELETE FROM recent_call WHERE rowid IN (SELECT place FROM stale); ALTER TABLE stale DROP place;
        INSERT INTO recent_call FROM fresh ORDER BY start_ms;
        CREATE TEMP TABLE added AS FROM fresh EXCEPT ALL FROM stale;
        CREATE TEMP TABLE removed AS FROM stale EXCEPT ALL FROM fresh""")


def _update_sums(table: TrafficTable, span: Span, *, has_removed: bool) -> None:
    """Change each table of sums by the difference. A sum that has no attempts left is deleted."""
    widest = next(reversed(SUM_TABLES))
    difference = f"FROM ({summing_sql(widest, 'added', 'true', 0)})"
    if has_removed:
        difference += f" UNION ALL SELECT * REPLACE ({_SIGNED}) FROM ({summing_sql(widest, 'removed', 'true', 0)})"
    table.fetch_rows(f"CREATE TEMP TABLE difference AS {difference}")
    for name in SUM_TABLES:
        keys = keys_of(name)
        table.fetch_rows(f"""CREATE OR REPLACE TEMP TABLE earlier AS
                FROM (SELECT rowid AS place, * FROM {name} WHERE {span.condition}) SEMI JOIN difference USING ({keys});
            DELETE FROM {name} WHERE rowid IN (SELECT place FROM earlier);
            INSERT INTO {name} FROM (
                SELECT {keys}, {ADDED} FROM (FROM earlier UNION ALL BY NAME FROM difference) GROUP BY ALL
            ) WHERE attempts > 0""")
