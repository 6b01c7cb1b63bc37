"""Calculates the margin on transit calls: the charge to the partner that sent a call, less the next partner's charge.

Source: docs/settle/transit.md, "The margin".
"""

from __future__ import annotations

from decimal import Decimal
from typing import Final

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.rating.money import format_total, to_call_units
from ledgerd.rating.periods import Days
from ledgerd.settlement.calls.call_database import DatabaseReader

MONTHS_MAX: Final = 6
"""Number of months that the page offers."""
_LEGS: Final = """WITH leg AS (
        SELECT * FROM book.call_row WHERE transit_key IS NOT NULL AND outcome <> 'duplicate'
            AND start_ms >= ? AND start_ms < ? AND (seconds_ours > 0 OR price_ours > 0)
    ), transit AS (
        SELECT a.start, a.partner AS source, b.partner AS target, a.seconds_ours AS seconds,
            coalesce(nullif(a.destination, ''), nullif(b.destination, ''), a.prefix, '') AS destination,
            a.price_ours AS revenue, coalesce(a.currency, '') AS revenue_currency,
            b.price_ours AS cost, coalesce(b.currency, '') AS cost_currency,
            a.price_ours IS NOT NULL AND b.price_ours IS NOT NULL AS is_priced
        FROM leg a JOIN leg b ON a.transit_key = b.transit_key AND a.partner <> b.partner
        WHERE a.direction = 'incoming' AND b.direction = 'outgoing'
    )"""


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


def read_transit_routes(tables: DatabaseReader, days: Days) -> list[TransitRoute]:
    """Return the transit calls of some days in UTC by route, the lowest margin first."""
    rows = tables.fetch_rows(
        f"""{_LEGS} SELECT source, target, destination, revenue_currency, cost_currency, count(*), sum(seconds),
                coalesce(sum(revenue) FILTER (is_priced), 0), coalesce(sum(cost) FILTER (is_priced), 0),
                count(*) FILTER (revenue_currency = cost_currency AND cost > revenue),
                count(*) FILTER (NOT is_priced), coalesce(sum(seconds) FILTER (NOT is_priced), 0)
            FROM transit GROUP BY ALL ORDER BY ALL""",
        [days[0] * DAY_MS, (days[1] + 1) * DAY_MS],
    )
    routes = []
    for source, target, destination, earned_in, paid_in, calls, seconds, earned, paid, losses, *unpriced in rows:
        revenue, cost = format_total(to_call_units(earned)), format_total(to_call_units(paid))
        margin = str(Decimal(revenue) - Decimal(cost)) if earned_in == paid_in else None
        amounts = revenue, earned_in, cost, paid_in, margin
        routes.append(TransitRoute(source, target, destination, calls, seconds, *amounts, losses, *unpriced))
    return sorted(routes, key=lambda route: Decimal(route.margin or "Infinity"))
