"""Adds new legs to the recent attempts, without pairing their hours again.

An attempt depends only on the legs with its start, unless it is *loose*: then it also depends on nearby legs to its
block of numbers. The attempts that new legs change are replaced. They are added to the sums later, many at once.
"""

from collections.abc import Collection, Mapping
from typing import Final

from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.assurance.traffic.conversion import prepare_cost_factors
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRates
from ledgerd.carrier.assurance.traffic.leg_reader import SLOT_MS, Span
from ledgerd.carrier.assurance.traffic.legs import CALL_COLUMNS
from ledgerd.carrier.assurance.traffic.sums import (
    ADDED,
    MEASURES,
    SUM_TABLES,
    UNSUMMED,
    keys_of,
    losses_sql,
    moves_sql,
    summing_sql,
)
from ledgerd.carrier.assurance.traffic.table import TrafficTable

_SLOT: Final = f"start_ms // {SLOT_MS}"
_WIDEST: Final = next(reversed(SUM_TABLES))
_SIGNED: Final = ", ".join(f"-{name} AS {name}" for name in MEASURES)
_CHECKSUM: Final = f"hash({', '.join(f'{name}::{kind}' for name, kind in CALL_COLUMNS.items())})"


def hours_sql(hours: Collection[Span]) -> str:
    """Return the condition for the rows of some hours."""
    if not hours:
        return "false"
    numbers = ", ".join(str(hour.from_ms // HOUR_MS) for hour in hours)
    return f"({_cover(hours).condition} AND start_ms // {HOUR_MS} IN ({numbers}))"


def add_new_legs(
    table: TrafficTable, hours: Collection[Span], after_ids: Mapping[str, int], rates: ExchangeRates, *, outdated: str
) -> None:
    """Update some recent hours that lack only new legs.

    Args:
        table: has their attempts and sums.
        hours: at least one.
        after_ids: by chain, the ``id`` of the last leg that they have.
        rates: those by which they were summed.
        outdated: the condition for the times whose attempts are missing or outdated for another reason.
    """
    span = _cover(hours)
    legs = table.legs
    new = legs.find(span.with_margin, lambda chain: f"id > {after_ids[chain]:d}" if chain in after_ids else "false")
    calls = legs.calls_around(span.with_margin, f"(SELECT start_ms, NULL::BIGINT AS block FROM {new})")
    is_touched = f"start_ms IN (SELECT start_ms FROM {new})"
    loose = f"""SELECT block, {_SLOT} AS slot FROM recent_call WHERE is_loose AND {span.with_margin.condition}
        UNION ALL SELECT block, {_SLOT} FROM {calls} WHERE is_loose"""
    parts = {is_touched: calls}
    adjacent = f"(SELECT start_ms + {SLOT_MS} * unnest([-1, 0, 1]) AS start_ms FROM {new})"
    # Unless an attempt nearby is loose or unknown, only the starts of the new legs can have changed.
    if table.fetch_rows(f"SELECT 1 FROM ({loose}) UNION ALL SELECT 1 FROM {adjacent} WHERE {outdated} LIMIT 1"):
        touched = legs.find(span.with_margin, lambda _: is_touched)
        table.fetch_rows(f"""CREATE TEMP TABLE near AS
                SELECT DISTINCT block, {_SLOT} AS own_slot, own_slot + unnest([-1, 0, 1]) AS slot FROM {touched};
            CREATE TEMP TABLE region AS SELECT DISTINCT block, slot FROM near SEMI JOIN (
                FROM near SEMI JOIN ({loose}) loose USING (block, slot)
                UNION ALL SELECT * EXCLUDE (start_ms) FROM (SELECT *, slot * {SLOT_MS} AS start_ms FROM near)
                    WHERE {outdated}
            ) affected USING (block, own_slot)""")
        if table.fetch_rows("FROM region LIMIT 1"):
            seeds = legs.share(table.cursor, f"SELECT slot * {SLOT_MS} AS start_ms, block FROM region")
            is_near = f"(is_loose AND block IS NOT NULL AND (block, {_SLOT}) IN (FROM region))"
            parts = {f"{is_touched} AND NOT {is_near}": calls, is_near: legs.calls_around(span, seeds)}
    _replace_calls(table, parts, hours, rates)


def add_to_sums(table: TrafficTable, span: Span, rates: ExchangeRates) -> None:
    """Add the attempts of some hours to the sums that lack them."""
    calls = f"(FROM {UNSUMMED} WHERE {span.condition})"
    _update_sums(table, span, summing_sql(_WIDEST, calls, "true", 0))
    prepare_cost_factors(table, span.condition, rates)
    table.fetch_rows(f"""INSERT INTO loss_sums {losses_sql(calls, 0)}; INSERT INTO moved_sums {moves_sql(calls)};
        UPDATE recent_call SET is_summed = true WHERE is_summed = false AND {span.condition}""")
    store_factors(table, span.condition)


def store_factors(table: TrafficTable, condition: str) -> None:
    """Note that the losses of some periods were chosen by ``cost_factor``, besides any earlier factors."""
    table.fetch_rows(f"""INSERT INTO used_factor SELECT start_ms, cost_factor.*
            FROM sums JOIN cost_factor USING (day, revenue_currency, cost_currency)
            WHERE {condition} AND revenue_currency <> cost_currency
        EXCEPT FROM used_factor""")


def _cover(hours: Collection[Span]) -> Span:
    return Span(min(hours).from_ms, max(hours).until_ms)


def _replace_calls(
    table: TrafficTable, parts: Mapping[str, str], hours: Collection[Span], rates: ExchangeRates
) -> None:
    """Replace attempts of some hours, unless they are unchanged. parts: by condition, where the new ones are."""
    within = hours_sql(hours)
    columns = f"rowid AS place, is_summed, {_CHECKSUM} AS checksum"
    stale = " UNION ALL ".join(f"SELECT {columns} FROM recent_call WHERE {within} AND {test}" for test in parts)
    fresh = " UNION ALL ".join(f"FROM {calls} WHERE {within} AND {test}" for test, calls in parts.items())
    table.fetch_rows(f"""CREATE TEMP TABLE stale AS {stale};
        CREATE TEMP TABLE fresh AS SELECT *, {_CHECKSUM} AS checksum FROM ({fresh});
        CREATE TEMP TABLE changed AS SELECT checksum FROM (
            SELECT checksum, 1 AS step FROM fresh UNION ALL SELECT checksum, -1 FROM stale
        ) GROUP BY 1 HAVING sum(step) <> 0;
        INSERT INTO recent_call SELECT * EXCLUDE (checksum), false FROM fresh SEMI JOIN changed USING (checksum)
            ORDER BY start_ms""")
    gone = "stale SEMI JOIN changed USING (checksum)"
    summed = {is_summed for (is_summed,) in table.fetch_rows(f"SELECT DISTINCT is_summed FROM {gone}")}
    is_gone = f"{within} AND rowid IN (SELECT place FROM {gone})"
    if True in summed:
        table.fetch_rows(f"CREATE TEMP TABLE removed AS FROM recent_call WHERE is_summed AND {is_gone}")
        prepare_cost_factors(table, _cover(hours).condition, rates)
    if summed:
        table.fetch_rows(f"DELETE FROM recent_call WHERE {is_gone}")
    if True in summed:
        _subtract_removed(table, hours)


def _subtract_removed(table: TrafficTable, hours: Collection[Span]) -> None:
    span = _cover(hours)
    condition = hours_sql(hours)
    _update_sums(table, span, f"SELECT * REPLACE ({_SIGNED}) FROM ({summing_sql(_WIDEST, 'removed', 'true', 0)})")
    for name, query_of in (("loss_sums", lambda calls: losses_sql(calls, 0)), ("moved_sums", moves_sql)):
        # The worst call of a sum cannot be subtracted.
        if table.fetch_rows(f"FROM ({query_of('removed')}) LIMIT 1"):
            table.fetch_rows(f"""DELETE FROM {name} WHERE {condition};
                INSERT INTO {name} {query_of(f"(FROM recent_call WHERE is_summed AND {condition})")}""")


def _update_sums(table: TrafficTable, span: Span, difference: str) -> None:
    """Change each table of sums by some rows for the widest. A sum that has no attempts left is deleted."""
    table.fetch_rows(f"CREATE OR REPLACE TEMP TABLE difference AS {difference}")
    for name in SUM_TABLES:
        keys = keys_of(name)
        table.fetch_rows(f"""CREATE OR REPLACE TEMP TABLE earlier AS
                FROM (SELECT rowid AS place, * FROM {name} WHERE {span.condition}) SEMI JOIN difference USING ({keys});
            DELETE FROM {name} WHERE rowid IN (SELECT place FROM earlier);
            INSERT INTO {name} FROM (
                SELECT {keys}, {ADDED} FROM (FROM earlier UNION ALL BY NAME FROM difference) GROUP BY ALL
            ) WHERE attempts > 0""")
