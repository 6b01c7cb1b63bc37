"""Calculates the margin on transit calls: the charge to the partner that sent a call, less the next partner's charge.

Source: docs/operate/settlement-service.md, "Transit calls".
"""

from collections.abc import Sequence
from decimal import Decimal
from hashlib import blake2b
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.leg_pairs import PAIRING_COLUMNS, pairs_sql
from ledgerd.rating.money import format_total, to_call_units
from ledgerd.rating.periods import Days

MONTHS_MAX: Final = 6
"""Number of months that the page offers."""
# A leg whose number is unknown has no price either, so pairing it wrongly does not change the margin.
_LEGS: Final = f"""SELECT {PAIRING_COLUMNS}, prefix IS NULL AND price IS NULL AS is_unknown, partner, price, prefix,
        coalesce(currency, '') AS currency, nullif(destination, '') AS destination
    FROM {{legs}} WHERE transit_key IS NOT NULL AND start_ms >= {{from_ms:d}} AND start_ms < {{until_ms:d}}
        AND (talk_ms > 0 OR price > 0)"""
_ROUTES: Final = f"""WITH leg AS MATERIALIZED (SELECT row_number() OVER () AS number, * FROM ({{legs}})),
    {pairs_sql(with_shifted=True)}, transit AS (
        SELECT a.partner AS source, b.partner AS target, a.seconds,
            coalesce(a.destination, b.destination, a.prefix, b.prefix, '') AS destination,
            a.price AS revenue, a.currency AS revenue_currency, b.price AS cost, b.currency AS cost_currency,
            a.price IS NOT NULL AND b.price IS NOT NULL AS is_priced, a.is_unknown OR b.is_unknown AS is_unknown
        FROM pair JOIN leg a ON a.number = sold JOIN leg b ON b.number = bought WHERE a.partner <> b.partner
    )
    SELECT source, target, destination, revenue_currency, cost_currency, count(*), sum(seconds),
        coalesce(sum(revenue) FILTER (is_priced), 0), coalesce(sum(cost) FILTER (is_priced), 0),
        coalesce(sum(revenue) FILTER (NOT is_priced), 0), coalesce(sum(cost) FILTER (NOT is_priced), 0),
        count(*) FILTER (revenue_currency = cost_currency AND cost > revenue),
        count(*) FILTER (NOT is_priced), coalesce(sum(seconds) FILTER (NOT is_priced), 0), count(*) FILTER (is_unknown)
    FROM transit GROUP BY ALL ORDER BY ALL"""


class TransitRoute(msgspec.Struct, frozen=True):
    """The answered calls from one partner to another for one destination, according to your records."""

    source: str
    target: str
    destination: str
    calls: int
    seconds: int
    revenue: str
    revenue_currency: str
    cost: str
    cost_currency: str
    margin: str | None
    """Null if revenue and cost are in different currencies."""
    loss_calls: int
    """Calls that cost more than they earned."""
    unpriced: int
    """Calls without a price on one side. They are excluded from both revenue and cost."""
    unpriced_seconds: int
    unknown_number: int = 0
    """Of the unpriced calls, those whose called number is erased, sensitive or not in international form."""
    excluded_revenue: str = "0.00"
    """With ``excluded_cost``, what the unpriced calls are charged on the side that has a price."""
    excluded_cost: str = "0.00"


def transit_key_of(setup_ms: int, talk_ms: int, block: int) -> int:
    """Return what both legs of a transit call have in common, even if they are on different chains.

    block: a checksum of the called number without its last four digits, so that the key cannot reveal an erased number.
    """
    return int.from_bytes(blake2b(b"%d %d %d" % (setup_ms, talk_ms, block), digest_size=8).digest()) >> 1


def _read_rows(chains: Sequence[DatabaseReader], days: Days) -> list[Any]:
    def legs_in(tables: DatabaseReader) -> str:
        return _LEGS.format(from_ms=days[0] * DAY_MS, until_ms=(days[1] + 1) * DAY_MS, legs=tables.legs_sql)

    if len(chains) < 2:
        return [row for tables in chains for row in tables.fetch_rows(_ROUTES.format(legs=legs_in(tables)))]
    with TemporaryDirectory(prefix="ledgerd-transit-") as folder:
        files = [str(Path(folder, f"{index}.parquet")) for index in range(len(chains))]
        for tables, file in zip(chains, files, strict=True):
            tables.fetch_rows(render_sql(t"COPY ({legs_in(tables):sql}) TO {file}"))
        return chains[0].fetch_rows(_ROUTES.format(legs="FROM read_parquet(?)"), [files])


def read_transit_routes(chains: Sequence[DatabaseReader], days: Days) -> list[TransitRoute]:
    """Return the transit calls of some days in UTC by route, the lowest margin first.

    chains: the database of each chain; several only if this process has them open.
    """
    rows = _read_rows(chains, days)
    routes = []
    for source, target, destination, earned_in, paid_in, calls, seconds, *sums in rows:
        revenue, cost, *excluded = (format_total(to_call_units(amount)) for amount in sums[:4])
        margin = str(Decimal(revenue) - Decimal(cost)) if earned_in == paid_in else None
        amounts = revenue, earned_in, cost, paid_in, margin
        routes.append(TransitRoute(source, target, destination, calls, seconds, *amounts, *sums[4:], *excluded))
    return sorted(routes, key=lambda route: Decimal(route.margin or "Infinity"))
